//! O14: what is left of a program's work after its mount was lost. Source: the program's system
//! calls, and what another mount shows afterwards.
//!
//! - The surviving names and attributes are the result of a prefix of the program's calls. If
//!   several programs used the mount, all their prefixes end at the same moment.
//! - Each file's content is the result of a prefix of its writes. If a rename or a new link of the
//!   file survives, so do all earlier writes to the file. Only a write that returns after the end
//!   of the session may survive earlier ones.
//! - A successful fsync makes the file's content and all earlier calls of the mount durable. A
//!   close that waits for the commit makes the file and its content durable.
//!
//! As long as the mount lives, other mounts see its work with the delay that their caches may have
//! ([`Journal::may_lead_to`]).
//!
//! Not checked: the order in which the contents of different files are stored; bytes of one write
//! that are stored in parts; extended attributes, owners and atime; ctime.

mod tree;

pub use tree::{Change, Contents, Number, Seen, TARGET, Tree, View, parent};

use crate::failure::{Oracle, violation};
use crate::{stats, trace};
use mooseng_core::pb::FileKind;
use mooseng_core::seam::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A call that changes names or attributes.
struct Step {
    change: Change,
    /// The newest version of the file when the call began.
    version: usize,
    began_ns: u64,
    /// `None` if the program did not hear that the call has succeeded.
    ended_ns: Option<u64>,
}

impl Step {
    fn is_make(&self) -> bool {
        matches!(self.change, Change::Make(..))
    }
}

#[derive(Default)]
struct State {
    /// The session that the mount had when the first of the steps began.
    session: u64,
    /// The mount had a later session when it was killed.
    outlived: bool,
    /// How often the journal was restarted. Each restart numbers the versions of files anew.
    restarts: u64,
    /// The tree before these steps.
    before: Tree,
    /// Number of inodes that were certainly made before that session.
    old: usize,
    steps: Vec<Step>,
    /// Length of the prefix of `steps` that is durable.
    durable: usize,
    /// The tree after all steps that have succeeded.
    now: Tree,
    contents: Contents,
}

/// What one program has done.
pub struct Journal {
    /// The program's name. It is a prefix of every name that the program creates.
    pub program: String,
    /// The machine of its mount.
    pub host: String,
    state: Mutex<State>,
}

/// Where the work of a program was cut off.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct End {
    /// Start time of the last call that has certainly survived.
    pub kept_began_ns: Option<u64>,
    /// End time of the first call that is certainly lost.
    pub lost_ended_ns: Option<u64>,
    /// The directory in which that lost call changed names.
    pub lost_names_in: Option<String>,
}

/// For each lost session: where the work of each of its programs was cut off.
#[derive(Default)]
pub struct Ends(Mutex<BTreeMap<u64, Vec<End>>>);

impl Ends {
    /// O14: the work of all programs on a mount is cut off at the same moment. If a call survives,
    /// so does every call that ended before it began.
    pub fn add(&self, session: u64, end: &End) {
        let mut ends = self.0.lock();
        let others = ends.entry(session).or_default();
        if others.iter().any(|other| end.contradicts(other) || other.contradicts(end)) {
            let what = "a call is lost, although a later one of another program is not";
            violation(
                Oracle::EarlyAnswers,
                format!("session {session}: {what}: {end:?}, {others:?}"),
            );
        }
        others.push(end.clone());
    }
}

impl End {
    /// Whether a surviving call of `self` began after a lost call of `other` had ended.
    fn contradicts(&self, other: &End) -> bool {
        let pair = self.kept_began_ns.zip(other.lost_ended_ns);
        pair.is_some_and(|(kept, lost)| kept > lost)
    }
}

impl Journal {
    pub fn new(program: &str, host: &str) -> Journal {
        let program = program.to_owned();
        let host = host.to_owned();
        Journal { program, host, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The mount has this session from now on.
    pub fn begins_in(&self, session: u64) {
        self.state().session = session;
    }

    /// The session in which the program has worked since it began, or since the last
    /// [`Journal::recovers`].
    pub fn session(&self) -> u64 {
        self.state().session
    }

    /// How often [`Journal::recovers`] was called. That also happens within a session, after
    /// ENOSPC.
    pub fn restarts(&self) -> u64 {
        self.state().restarts
    }

    /// The mount is killed in this session. If the program has not recovered from the end of an
    /// earlier one yet, the mount may have carried out its last call in this session.
    pub fn is_killed_in(&self, session: u64) {
        let mut state = self.state();
        state.outlived |= state.session != session;
    }

    /// The tree after all calls that have succeeded.
    pub fn tree(&self) -> Tree {
        self.state().now.clone()
    }

    /// The type of what the program has made under this path.
    pub fn kind(&self, path: &str) -> Option<FileKind> {
        self.state().now.kind(path)
    }

    /// Names that the program has used lately, in the directories that always exist.
    pub fn known_names(&self) -> Vec<String> {
        let state = self.state();
        let used = state.steps.iter().map(|step| step.change.path());
        let used = used.chain(state.now.paths().map(String::as_str));
        let names: BTreeSet<&str> = used.filter(|path| !parent(path).contains('/')).collect();
        names.into_iter().map(str::to_owned).collect()
    }

    // ---- calls of the program ----

    /// The program is about to make a call.
    pub fn begins(&self, change: Change) {
        let mut state = self.state();
        let version = state.version_of(change.path());
        let began_ns = trace::now_ns();
        state.steps.push(Step { change, version, began_ns, ended_ns: None });
    }

    /// The call has succeeded.
    pub fn ends(&self) {
        let mut state = self.state();
        let State { steps, now, .. } = &mut *state;
        let Some(step) = steps.last_mut() else { return };
        step.ended_ns = Some(trace::now_ns());
        let is_possible = now.apply(&step.change, step.version);
        assert!(is_possible, "{:?} cannot succeed", step.change);
    }

    /// The program is about to write or truncate a file. `change` turns the present content into
    /// the new one. Returns the file's number and its new version.
    pub fn writes(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) -> (Number, usize) {
        let mut state = self.state();
        let file = state.now.get(path).expect("the program writes to files that it has made");
        let mut bytes = state.contents.bytes(file).to_vec();
        change(&mut bytes);
        state.contents.add(file, bytes);
        (file, state.contents.newest(file))
    }

    /// The program's last write has succeeded, but the mount's session had ended by then. So that
    /// write belongs to the next session, and survives the earlier ones.
    pub fn wrote_after_loss(&self, file: Number, off: usize, data: &[u8]) {
        self.state().contents.add_after_loss(file, off, data);
    }

    /// The bytes of the newest version.
    pub fn bytes(&self, path: &str) -> Vec<u8> {
        let state = self.state();
        state.now.get(path).map_or_else(Vec::new, |file| state.contents.bytes(file).to_vec())
    }

    /// The program has closed the file after it had written this version. If the file is older than
    /// the mount's session, the mount has waited until the version was durable.
    pub fn closed(&self, (file, version): (Number, usize)) {
        let is_old = file < self.state().old;
        if is_old {
            self.is_durable((file, version));
        } else {
            self.state().contents.closed(file, version);
        }
    }

    /// This version of a file is durable, and so is the call that has made the file.
    pub fn is_durable(&self, (file, version): (Number, usize)) {
        let mut state = self.state();
        state.contents.synced(file, version);
        let nth = file.checked_sub(state.before.made());
        let mut made = state.steps.iter().enumerate().filter(|(_, step)| step.is_make());
        let steps = nth.and_then(|nth| made.nth(nth)).map_or(0, |(at, _)| at + 1);
        state.durable = state.durable.max(steps);
    }

    /// A program on this mount began an fsync at `began_ns` in this session, and the fsync has
    /// succeeded. Marks the calls that had ended before `began_ns` as durable.
    pub fn synced(&self, session: u64, began_ns: u64) {
        let mut state = self.state();
        if state.session == session {
            let ended = |step: &&Step| step.ended_ns.is_some_and(|ended| ended < began_ns);
            state.durable = state.steps.iter().take_while(ended).count().max(state.durable);
        }
    }

    // ---- after the mount was lost ----

    /// O14: checks the surviving state, `view`, and restarts the journal from that state in
    /// `session`. `may_be_late` says that the mount has outlived its old session, and so may have
    /// carried out the last call in the new one.
    pub fn recovers(&self, view: &View, session: u64, may_be_late: bool) -> End {
        let mut state = self.state();
        let Some((first, last, mut left)) = state.survivors(view, may_be_late) else {
            let program = &self.program;
            let durable = state.durable;
            let steps = state.steps.len();
            let why = state.difference(view);
            let what = format!("{program}: what is left is the state after none of {steps} calls");
            violation(
                Oracle::EarlyAnswers,
                format!("{what}, of which {durable} are durable:{why}"),
            );
        };
        let (kept, lost) = state.steps.split_at(last);
        // The first lost call, if the program was told that it had succeeded.
        let told = lost.first().filter(|step| step.ended_ns.is_some());
        let end = End {
            kept_began_ns: kept[..first].last().map(|step| step.began_ns),
            lost_ended_ns: told.and_then(|step| step.ended_ns),
            lost_names_in: told.and_then(|step| step.change.directory()).map(str::to_owned),
        };
        stats::count("O14 programs cut off");
        stats::add("O14 calls lost with their session", lost.len() as u64);
        let is_old = |step: &&Step| step.is_make() && step.ended_ns.is_some();
        let made = state.before.made() + kept.iter().filter(is_old).count();
        // After ENOSPC the session goes on, and still holds the files that it has made.
        let old = if session == state.session { state.old } else { made };
        let contents = left.settle(view);
        let before = left.clone();
        let restarts = state.restarts + 1;
        *state = State { session, restarts, before, old, now: left, contents, ..State::default() };
        end
    }

    /// O3: `who` sees exactly what the program has done, because its mount lives.
    pub fn is_complete(&self, who: &str, view: &View) {
        let state = self.state();
        if let Err(why) = state.now.agrees(&state.contents.newest_only(), view) {
            violation(
                Oracle::Durability,
                format!("{who} does not see the work of program {}: {why}", self.program),
            );
        }
    }

    // ---- while the mount lives ----

    /// The newest closed version of each file.
    pub fn closed_versions(&self) -> BTreeMap<Number, usize> {
        self.state().contents.all_closed()
    }

    /// The inodes to which a path may resolve in a call that began at `began_ns` and ends now. The
    /// set contains `None` if the path may be absent. Cached names may be stale by up to `age`.
    pub fn may_lead_to(
        &self,
        path: &str,
        began_ns: u64,
        age: Duration,
    ) -> BTreeSet<Option<Number>> {
        let state = self.state();
        let seen_ns = began_ns.saturating_sub(age.as_nanos() as u64);
        let is_seen = |step: &Step| step.ended_ns.is_some_and(|ended| ended < seen_ns);
        let mut tree = state.before.clone();
        let mut found = BTreeSet::from([tree.get(path)]);
        for step in &state.steps {
            tree.apply(&step.change, step.version);
            if is_seen(step) {
                found.clear();
            }
            found.insert(tree.get(path));
        }
        found
    }

    /// Whether a file may have these bytes for a program that opened it when its newest closed
    /// version was `closed`.
    pub fn may_have(&self, file: Number, closed: usize, bytes: &[u8]) -> bool {
        let contents = &self.state().contents;
        // As on ext4, a read takes the size and the bytes in two steps. Only a write after that
        // close can come between.
        let is_whole = contents.find(file, closed, bytes).is_some();
        is_whole || contents.may_be_cut(file, closed, bytes)
    }
}

impl State {
    fn version_of(&self, path: &str) -> usize {
        self.now.get(path).map_or(0, |file| self.contents.newest(file))
    }

    /// Finds the prefixes of the program's calls whose result matches `view`. Returns the lengths
    /// of the shortest and the longest one, and the tree after the longest.
    fn survivors(&self, view: &View, may_be_late: bool) -> Option<(usize, usize, Tree)> {
        let agrees = |tree: &Tree| tree.agrees(&self.contents, view).is_ok();
        let late = self.steps.last().filter(|_| may_be_late || self.outlived);
        let mut tree = self.before.clone();
        let mut found: Option<(usize, usize, Tree)> = None;
        for count in 0..=self.steps.len() {
            if let Some(step) = count.checked_sub(1).map(|last| &self.steps[last]) {
                tree.apply(&step.change, step.version);
            }
            if count < self.durable {
                continue;
            }
            let with_late = || {
                let mut tree = tree.clone();
                let step = late?;
                (tree.apply(&step.change, step.version) && agrees(&tree)).then_some(tree)
            };
            let state = if agrees(&tree) { Some(tree.clone()) } else { with_late() };
            if let Some(state) = state {
                let first = found.as_ref().map_or(count, |(first, ..)| *first);
                found = Some((first, count, state));
            }
        }
        found
    }

    /// How the state after each call that may be the last one differs from `view`, one line each.
    fn difference(&self, view: &View) -> String {
        let mut tree = self.before.clone();
        let lines = self.steps.iter().map(|Step { change, version, began_ns, .. }| {
            tree.apply(change, *version);
            let why = tree.agrees(&self.contents, view).err().unwrap_or_default();
            format!("\n  after {change:?} at {} ms: {why}", began_ns / 1_000_000)
        });
        lines.collect::<Vec<_>>()[self.durable.saturating_sub(1)..].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::pb::FileKind::{Directory, Regular};

    fn make(kind: FileKind, path: &str) -> Change {
        Change::Make(kind, path.to_owned())
    }

    /// A program that makes a directory with a file, writes the file, and gives it another name.
    fn journal() -> Journal {
        let journal = Journal::new("a", "c1");
        for change in [make(Directory, "t/a1"), make(Regular, "t/a1/a2")] {
            journal.begins(change);
            journal.ends();
        }
        journal.writes("t/a1/a2", |bytes| bytes.push(7));
        journal.begins(Change::Rename("t/a1/a2".into(), "t/a3".into()));
        journal.ends();
        journal
    }

    fn seen(inode: u64, kind: FileKind, content: &[u8]) -> Seen {
        Seen { inode, kind, mode: 0o755, nlink: 1, mtime_ns: 5, content: content.to_vec() }
    }

    fn view(paths: &[(&str, Seen)]) -> View {
        paths.iter().map(|(path, seen)| ((*path).to_owned(), seen.clone())).collect()
    }

    /// How many calls have survived if a mount shows the paths in `left`.
    fn survived(journal: &Journal, left: &[(&str, Seen)]) -> Option<usize> {
        journal.state().survivors(&view(left), false).map(|(_, last, _)| last)
    }

    #[test]
    fn a_read_beside_a_longer_overwrite_may_end_at_the_old_size() {
        let journal = journal();
        let (file, old) = journal.writes("t/a3", |bytes| *bytes = vec![1; 2]);
        let (_, new) = journal.writes("t/a3", |bytes| *bytes = vec![2; 4]);

        assert!(journal.may_have(file, old, &[2; 2]));
        assert!(!journal.may_have(file, old, &[2; 3]), "the file never had this size");
        assert!(!journal.may_have(file, new, &[2; 2]), "the overwrite ended before the open");
    }

    #[test]
    fn what_is_lost_is_the_end_of_the_work() {
        let journal = journal();
        let dir = ("t/a1", seen(1, Directory, b""));
        let old = ("t/a1/a2", seen(2, Regular, b""));
        let new = ("t/a3", seen(2, Regular, b"\x07"));
        assert_eq!(survived(&journal, &[]), Some(0));
        assert_eq!(survived(&journal, std::slice::from_ref(&dir)), Some(1));
        assert_eq!(survived(&journal, &[dir.clone(), old.clone()]), Some(2));
        assert_eq!(survived(&journal, &[dir.clone(), new.clone()]), Some(3));
        assert_eq!(survived(&journal, &[new]), None, "the directory is missing");
        assert_eq!(survived(&journal, &[dir.clone(), ("t/a3", old.1)]), None, "an empty file");
        journal.synced(0, u64::MAX);
        assert_eq!(survived(&journal, &[dir]), None, "the file was synced");
    }

    #[test]
    fn only_a_mount_with_a_later_session_may_have_carried_out_the_last_call_alone() {
        let journal = journal();
        journal.begins(make(Directory, "t/a4"));
        let left = [("t/a4", seen(3, Directory, b""))];
        journal.is_killed_in(0);
        assert_eq!(survived(&journal, &left), None);
        journal.is_killed_in(1);
        assert_eq!(survived(&journal, &left), Some(0));
    }

    #[test]
    fn a_file_has_the_bytes_of_one_version() {
        let journal = journal();
        let version = journal.writes("t/a3", |bytes| bytes.extend([8, 9]));
        let dir = ("t/a1", seen(1, Directory, b""));
        let left = |bytes: &[u8]| [dir.clone(), ("t/a3", seen(2, Regular, bytes))];
        assert_eq!(survived(&journal, &left(&[7])), Some(3));
        assert_eq!(survived(&journal, &left(&[7, 8, 9])), Some(3));
        assert_eq!(survived(&journal, &left(&[7, 8])), None);
        journal.is_durable(version);
        assert_eq!(survived(&journal, &left(&[7])), None);
        assert_eq!(survived(&journal, std::slice::from_ref(&dir)), None, "the file is missing");
    }

    /// Regression: a mount was stopped between two writes, and its session
    /// ended meanwhile.
    #[test]
    fn only_a_write_of_the_next_session_survives_an_earlier_one() {
        let journal = journal();
        journal.writes("t/a3", |bytes| bytes.push(8));
        let (file, _) = journal.writes("t/a3", |bytes| bytes.push(9));
        let left = [("t/a1", seen(1, Directory, b"")), ("t/a3", seen(2, Regular, &[7, 0, 9]))];
        assert_eq!(survived(&journal, &left), None);
        journal.wrote_after_loss(file, 2, &[9]);
        assert_eq!(survived(&journal, &left), Some(3));
    }

    #[test]
    fn a_time_that_was_set_stays_until_the_file_is_written() {
        let journal = journal();
        journal.begins(Change::Touch("t/a3".into(), 6));
        journal.ends();
        let dir = ("t/a1", seen(1, Directory, b""));
        let mut file = seen(2, Regular, &[7]);
        assert_eq!(survived(&journal, &[dir.clone(), ("t/a3", file.clone())]), Some(3));
        file.mtime_ns = 6;
        assert_eq!(survived(&journal, &[dir.clone(), ("t/a3", file.clone())]), Some(4));
        journal.writes("t/a3", |bytes| bytes.push(8));
        let file = seen(2, Regular, &[7, 8]);
        assert_eq!(survived(&journal, &[dir, ("t/a3", file)]), Some(4));
    }

    #[test]
    fn programs_of_one_mount_end_together() {
        let end = |kept: u64, lost: u64| End {
            kept_began_ns: Some(kept),
            lost_ended_ns: Some(lost),
            ..End::default()
        };
        assert!(!end(5, 9).contradicts(&end(7, 8)));
        assert!(end(9, 12).contradicts(&end(3, 8)));
        assert!(!end(9, 12).contradicts(&End::default()));
    }
}
