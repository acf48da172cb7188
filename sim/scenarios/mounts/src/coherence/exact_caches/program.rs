//! A program that changes a tree and looks at it.

use super::changes::{BLOCKS, Calls, Fill, Kind, Planned, Planner};
use super::{Cue, Mount, OVER, Round};
use mooseng_core::errno::Errno;
use mooseng_core::pb::FileKind;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Fd, O_CREAT, O_DSYNC, O_EXCL, O_NOFOLLOW, O_RDONLY, O_RDWR, O_WRONLY, Process,
};
use mooseng_sim_world::oracles::exact::{Cell, Content, NAMES, Node, Path, Seen, Tree};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Most descriptors that a program keeps open.
const KEPT_MAX: usize = 2;
/// A mount has pinned a file this long after its open.
const PINNED_NS: u64 = 1_000_000_000;
/// How many changes are drawn until one is possible.
const DRAWS: usize = 6;

/// The ways to look at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Look {
    Stat,
    Readlink,
    /// Opens with these flags, and reads or lists.
    Open(i32),
}

/// A descriptor that stays open.
#[derive(Clone, Copy)]
struct Kept {
    fd: Fd,
    node: Node,
    may_write: bool,
    opened_ns: u64,
}

pub struct Program {
    mount: Arc<Mount>,
    process: Process,
    rng: Rng,
    round: Arc<Round>,
    kept: Vec<Kept>,
    unclosed: Vec<Fd>,
}

impl Program {
    pub fn new(mount: &Arc<Mount>, rng: Rng) -> Program {
        let process = mount.kernel.process();
        let round = mount.shared.round();
        Program {
            mount: mount.clone(),
            process,
            rng,
            round,
            kept: Vec::new(),
            unclosed: Vec::new(),
        }
    }

    /// Works until the scenario is over.
    pub async fn run(mut self) {
        let shared = self.mount.shared.clone();
        let mut cues = shared.cues.subscribe();
        while !self.mount.steps.is_reached(OVER) {
            let pause = Duration::from_millis(1 + self.rng.below(shared.work.pause_ms_max));
            let is_cued = tokio::time::timeout(pause, cues.changed()).await.is_ok();
            let cue = is_cued.then(|| cues.borrow_and_update().clone());
            tokio::time::sleep(shared.idle_for()).await;
            while let Some(fd) = self.unclosed.pop() {
                self.close(fd).await;
            }
            self.follow_round().await;
            match cue {
                Some(Cue::Changed(paths)) if self.rng.chance(1, 2) => self.look_after(&paths).await,
                Some(Cue::Removes(dir)) if self.rng.chance(1, 2) => {
                    if self.change(&[Kind::Remove], Some(&dir)).await {
                        stats::count("names removed beside another removal");
                    }
                }
                _ => self.step().await,
            }
        }
        self.process.exit().await;
    }

    /// Moves on to the newest tree.
    async fn follow_round(&mut self) {
        let round = self.mount.shared.round();
        if !Arc::ptr_eq(&round, &self.round) {
            while !self.kept.is_empty() {
                self.close_kept(0).await;
            }
            self.round = round;
        }
    }

    async fn step(&mut self) {
        let work = self.mount.shared.work.clone();
        let (mut path, _) = self.rng.pick(&self.round.tree.lock().paths()).clone();
        if self.mount.is_resting() {
            self.mount.sync(&self.round).await;
        }
        if !self.rng.chance(1, work.changes_one_in) {
            match self.rng.index(2 * KEPT_MAX) {
                at if at < self.kept.len() => self.look_through(at).await,
                _ => self.look_somehow(&path).await,
            }
        } else if path.len() > 1 && self.rng.hit(work.bursts) {
            path.pop();
            stats::count("bursts of changes");
            for _ in 0..self.rng.range(3, 9) {
                tokio::time::sleep(Duration::from_millis(1)).await;
                self.change(&work.kinds, Some(&path)).await;
            }
        } else {
            self.change(&work.kinds, None).await;
        }
    }

    // ---- looks ----

    /// Looks at what a change has just changed: its path, or the directory above or a name below
    /// that.
    async fn look_after(&mut self, paths: &[Path]) {
        if paths.is_empty() || self.rng.chance(1, 4) {
            for at in (0..self.kept.len()).rev() {
                self.look_through(at).await;
            }
            return;
        }
        let mut path = self.rng.pick(paths).clone();
        match self.rng.below(8) {
            0 | 1 if path.len() > 1 => _ = path.pop(),
            2 => path.push(self.rng.index(NAMES.len())),
            _ => {}
        }
        self.look_somehow(&path).await;
    }

    async fn look_somehow(&mut self, path: &Path) {
        let read = Look::Open(O_RDONLY);
        let write = Look::Open(O_RDWR);
        let look = *self.rng.pick(&[Look::Stat, Look::Stat, Look::Readlink, read, read, write]);
        let keeps = self.rng.hit(self.mount.shared.work.keeps);
        self.look(path, look, keeps).await;
    }

    /// Looks at each name of the tree in each way.
    pub async fn look_at_all(&mut self) {
        self.follow_round().await;
        let paths = self.round.tree.lock().paths();
        for (path, _) in paths {
            for look in [Look::Stat, Look::Readlink, Look::Open(O_RDONLY)] {
                self.look(&path, look, false).await;
            }
        }
    }

    /// Looks at a path. If it `keeps`, a descriptor stays open.
    async fn look(&mut self, path: &Path, look: Look, keeps: bool) {
        let mount = self.mount.clone();
        let text = self.round.tree.lock().text(path);
        let began_ns = trace::now_ns();
        let sight = mount.sights.now();
        let mut opened = None;
        let outcome = match look {
            Look::Stat => {
                let attr = mount.by_path("lstat", self.process.lstat(&text)).await;
                attr.map(|attr| Seen { attr: Some(attr), content: None })
            }
            Look::Readlink => {
                let target = mount.by_path("readlink", self.process.readlink(&text)).await;
                target.map(|target| Seen { attr: None, content: Some(Content::Target(target)) })
            }
            Look::Open(flags) => {
                match mount.by_path("open", self.process.open(&text, flags | O_NOFOLLOW)).await {
                    Ok(fd) => self.read(*opened.insert(fd), true).await,
                    Err(errno) => Err(errno),
                }
            }
        };
        let what = format!("{look:?} of {text}");
        let seen = outcome.as_ref().map_err(|errno| *errno);
        let inode = seen.map(|seen| seen.attr.map(|attr| attr.inode));
        trace::operation(&mount.host, began_ns, &format!("{what}: {inode:?}"));
        if let (Some(fd), Err(Errno::EIO)) = (opened, seen)
            && self.round.tree.lock().may_open_removed(path, sight)
            && self.was_unpinned(began_ns)
        {
            stats::count("files purged before their mount could pin them");
            return self.close(fd).await;
        }
        // A mount that cannot see system calls takes a repeated open for a new call if a permission
        // check precedes it, because that looks like the end of a repeated stat.
        if matches!((look, seen), (Look::Open(_), Err(Errno::ESTALE)))
            && !mount.kernel.shows_calls.load(std::sync::atomic::Ordering::Relaxed)
            && self.round.tree.lock().may_open_removed(path, sight)
        {
            return stats::count("repeated opens of a file that is removed meanwhile");
        }
        let verdict =
            self.round.tree.lock().judge_path((path, matches!(look, Look::Open(_))), sight, seen);
        let node = self.enforce(&what, seen.err(), verdict).flatten();
        match (opened, node) {
            (Some(fd), Some(node)) if keeps => {
                self.kept.push(Kept {
                    fd,
                    node,
                    may_write: look == Look::Open(O_RDWR),
                    opened_ns: began_ns,
                });
                if self.kept.len() > KEPT_MAX {
                    self.close_kept(0).await;
                }
            }
            (Some(fd), _) => self.close(fd).await,
            _ => {}
        }
    }

    /// Looks through a descriptor that stays open.
    async fn look_through(&mut self, at: usize) {
        let Kept { fd, node, .. } = self.kept[at];
        if self.is_lost(self.kept[at], &self.round.tree.lock()) {
            return self.close_kept(at).await;
        }
        if self.rng.hit(self.mount.shared.work.loads) {
            return self.load(self.kept[at]).await;
        }
        let began_ns = trace::now_ns();
        let sight = self.mount.sights.now();
        let with_attr = self.rng.chance(1, 3);
        let outcome = self.read(fd, with_attr).await;
        let what = format!("a look at the open node {node}");
        trace::operation(&self.mount.host, began_ns, &what);
        if outcome.is_err() && self.is_lost(self.kept[at], &self.round.tree.lock()) {
            return self.close_kept(at).await;
        }
        let verdict = match &outcome {
            Ok(seen) => self.round.tree.lock().judge(node, sight, seen),
            Err(errno) => Err(format!("{errno:?}")),
        };
        stats::count("looks through descriptors that stayed open");
        if self.enforce(&what, outcome.err(), verdict).is_none() {
            self.close_kept(at).await;
        }
    }

    /// Whether the masters may have purged an open file, because its mount was struck before it
    /// could pin the file.
    fn is_lost(&self, kept: Kept, tree: &Tree) -> bool {
        tree.newest(Cell::Links(kept.node)) == 0 && self.was_unpinned(kept.opened_ns)
    }

    /// Whether the mount was struck before it could pin a file that it has opened at this time.
    fn was_unpinned(&self, opened_ns: u64) -> bool {
        let struck =
            self.mount.shared.struck.lock().get(&self.mount.host).cloned().unwrap_or_default();
        let is_unpinned = |away: &Range<u64>| {
            (away.start.saturating_sub(PINNED_NS)..away.end).contains(&opened_ns)
        };
        struck.iter().any(is_unpinned)
    }

    /// Reads a byte through a mapping.
    async fn load(&mut self, kept: Kept) {
        let Kept { fd, node, .. } = kept;
        let mount = &self.mount;
        let block = self.rng.below(BLOCKS);
        let began_ns = trace::now_ns();
        let sight = mount.sights.now();
        let off = block * self.round.tree.lock().block_bytes;
        if !self.round.tree.lock().has_block(node, block, sight) {
            return;
        }
        let outcome = mount.timed("a page fault", self.process.load(fd, off)).await;
        let what = format!("a load of block {block} of node {node}");
        trace::operation(&mount.host, began_ns, &format!("{what}: {outcome:?}"));
        let tree = self.round.tree.lock();
        let verdict = match outcome {
            Ok(_) if !tree.has_block(node, block, sight) => Ok(()),
            Ok(byte) => {
                stats::count("bytes judged in mappings");
                let content = Some(Content::Bytes { off, len: 1, found: vec![byte] });
                tree.judge(node, sight, &Seen { attr: None, content })
            }
            // The file may have been removed while the load waited for the masters.
            Err(_) if self.is_lost(kept, &tree) => Ok(()),
            Err(errno) => Err(format!("{errno:?}")),
        };
        self.enforce(&what, outcome.err(), verdict);
    }

    /// Reads blocks of a file, or lists a directory. The attributes come last: asking for them
    /// might make the kernel drop outdated content.
    async fn read(&mut self, fd: Fd, with_attr: bool) -> Result<Seen, Errno> {
        let bytes = self.round.tree.lock().block_bytes;
        let is_whole = self.mount.steps.is_reached(OVER) || self.rng.chance(2, 3);
        let (off, len) = if is_whole {
            (0, BLOCKS * bytes + 1)
        } else {
            (self.rng.below(BLOCKS) * bytes, bytes)
        };
        let began_ns = trace::now_ns();
        let read = self.mount.timed("read", self.process.pread(fd, off, len as usize)).await;
        let content = match read {
            Err(Errno::EISDIR) => self.list(fd).await?,
            found => Content::Bytes { off, len, found: found? },
        };
        let attr = if with_attr {
            Some(self.mount.timed("fstat", self.process.fstat(fd)).await?)
        } else {
            None
        };
        // docs/reference/sharing.md names this race of two changes of size and a read.
        let is_unsure = self.process.has_missed_end(fd, began_ns);
        if is_unsure {
            stats::count("reads not judged beside two changes of size");
        }
        Ok(Seen { attr, content: (!is_unsure).then_some(content) })
    }

    async fn list(&mut self, fd: Fd) -> Result<Content, Errno> {
        self.process.rewinddir(fd).await?;
        let mut entries = Vec::new();
        let count = *self.rng.pick(&[3, usize::MAX]);
        loop {
            match self.mount.by_path("readdir", self.process.readdir(fd, count)).await {
                Ok(found) if !found.is_empty() => entries.extend(found),
                // A removed directory has no names.
                Ok(_) | Err(Errno::ENOENT) => return Ok(Content::Names(entries)),
                Err(errno) => return Err(errno),
            }
        }
    }

    /// Ends the run if the verdict is bad and nothing excuses it. Returns the value of a good
    /// verdict.
    fn enforce<T>(
        &self,
        what: &str,
        error: Option<Errno>,
        verdict: Result<T, String>,
    ) -> Option<T> {
        let is_excused = error == Some(Errno::EIO) && self.mount.has_lost_session();
        match verdict {
            _ if is_excused || self.mount.shared.is_void(&self.round) => None,
            Ok(value) => {
                stats::count("O20 calls judged");
                Some(value)
            }
            Err(why) => {
                violation(Oracle::CacheCoherence, format!("{}: {what}: {why}", self.mount.host))
            }
        }
    }

    async fn close_kept(&mut self, at: usize) {
        let kept = self.kept.remove(at);
        self.close(kept.fd).await;
    }

    async fn close(&mut self, fd: Fd) {
        let closed = self.mount.timed("close", self.process.close(fd)).await;
        self.enforce("close", closed.err(), closed.map_err(|errno| format!("{errno:?}")));
    }

    // ---- changes ----

    /// Makes a change of one of these kinds, in the directory `within` or anywhere. Returns whether
    /// one was possible.
    async fn change(&mut self, kinds: &[Kind], within: Option<&Path>) -> bool {
        let mount = self.mount.clone();
        let round = self.round.clone();
        if !mount.may_change() {
            return false;
        }
        let Some((planned, fd)) = (0..DRAWS).find_map(|_| self.plan(kinds, within)) else {
            return false;
        };
        let Planned { paths, calls, result, change } = planned;
        let path = paths.first().map_or(format!("{fd:?}"), |path| round.tree.lock().text(path));
        let began_ns = trace::now_ns();
        let what = format!("{calls:?} of {path}");
        round.tree.lock().begin(&change);
        mount.begin_change(&round);
        trace::operation(&mount.host, began_ns, &format!("begins {what}: {change:?}"));
        if matches!(calls, Calls::Unlink) && within.is_none() {
            mount.shared.cues.send_replace(Cue::Removes(paths[0][..paths[0].len() - 1].to_vec()));
        }
        let outcome = match fd {
            Some(fd) => self.change_open(fd, &calls).await,
            None => self.change_path(&path, &calls).await,
        };
        trace::operation(&mount.host, began_ns, &format!("{what}: {outcome:?}"));
        mount.end_change();
        if outcome == result {
            round.tree.lock().end(&change);
            stats::count("O20 changes");
            mount.shared.cues.send_replace(Cue::Changed(paths));
        } else {
            self.enforce::<()>(&what, outcome.err(), Err(format!("{outcome:?}, not {result:?}")));
            round.give_up();
        }
        true
    }

    /// Draws a change, and the descriptor if it uses one that stays open.
    fn plan(&mut self, kinds: &[Kind], within: Option<&Path>) -> Option<(Planned, Option<Fd>)> {
        let tree = self.round.tree.lock();
        let kind = *self.rng.pick(kinds);
        let kept = self.kept.get(self.rng.index(KEPT_MAX)).filter(|kept| {
            let alters = matches!(kind, Kind::Chmod | Kind::Truncate | Kind::Write);
            // After the end of its session a mount may have lost a removed file.
            let is_there =
                tree.newest(Cell::Links(kept.node)) > 0 || !self.mount.has_lost_session();
            alters
                && kept.may_write
                && is_there
                && !self.is_lost(**kept, &tree)
                && tree.kind(kept.node) == FileKind::Regular
        });
        let planner = Planner::new(&tree, self.mount.sights.now(), within, &mut self.rng);
        match kept {
            Some(kept) => Some((planner.by_descriptor(kind, kept.node)?, Some(kept.fd))),
            None => Some((planner.by_path(kind)?, None)),
        }
    }

    async fn change_path(&mut self, path: &str, calls: &Calls) -> Result<(), Errno> {
        let mount = &self.mount;
        let process = &self.process;
        match calls {
            Calls::Create(fill) => self.write_file(path, O_CREAT | O_EXCL, *fill).await,
            Calls::Write(fill) => self.write_file(path, 0, Some(*fill)).await,
            Calls::Mkdir => mount.by_path("mkdir", process.mkdir(path)).await,
            Calls::Symlink(target) => mount.by_path("symlink", process.symlink(target, path)).await,
            Calls::Link(to) => mount.by_path("link", process.link(path, to)).await,
            Calls::Unlink => mount.by_path("unlink", process.unlink(path)).await,
            Calls::Rmdir => mount.by_path("rmdir", process.rmdir(path)).await,
            Calls::Rename(to) => mount.by_path("rename", process.rename(path, to)).await,
            Calls::Chmod(mode) => mount.by_path("chmod", process.chmod(path, *mode)).await,
            Calls::Truncate(size) => mount.by_path("truncate", process.truncate(path, *size)).await,
        }
    }

    async fn change_open(&self, fd: Fd, calls: &Calls) -> Result<(), Errno> {
        let mount = &self.mount;
        let process = &self.process;
        stats::count("changes through descriptors that stayed open");
        match calls {
            Calls::Chmod(mode) => mount.timed("fchmod", process.fchmod(fd, *mode)).await,
            Calls::Truncate(size) => mount.timed("ftruncate", process.ftruncate(fd, *size)).await,
            Calls::Write(fill) => {
                self.write(fd, *fill).await?;
                mount.timed("fsync", process.fsync(fd)).await
            }
            other => unreachable!("{other:?} needs a path"),
        }
    }

    /// Opens a file, writes to it and closes it. After a synchronous write the close waits for the
    /// next step.
    async fn write_file(
        &mut self,
        path: &str,
        flags: i32,
        fill: Option<Fill>,
    ) -> Result<(), Errno> {
        let flags = flags | *self.rng.pick(&[O_WRONLY, O_RDWR]);
        let syncs = fill.is_some() && self.rng.hit(self.mount.shared.work.synchronous);
        let flags = if syncs { flags | O_DSYNC } else { flags };
        let fd = self.mount.by_path("open", self.process.open(path, flags)).await?;
        let written = match fill {
            Some(fill) => self.write(fd, fill).await,
            None => Ok(()),
        };
        if syncs {
            self.unclosed.push(fd);
            return written;
        }
        written.and(self.mount.timed("close", self.process.close(fd)).await)
    }

    async fn write(&self, fd: Fd, Fill { off, len, byte }: Fill) -> Result<(), Errno> {
        self.mount.timed("write", self.process.pwrite(fd, off, &vec![byte; len as usize])).await
    }
}
