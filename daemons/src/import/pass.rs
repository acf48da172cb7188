//! One pass over the source: decides which names need work, and makes and finishes the directories.

use super::Args;
use super::attributes::{self, differs, vet_unchanged};
use super::conflicts::Conflicts;
use super::entry::Entry;
use super::excluded::Excluded;
use super::ledger::{Key, Ledger, Record};
use super::moosefs::{self, CHUNK_BYTES};
use super::pace::{Clock, Rate, Room, Turns};
use super::plan::Plan;
use super::tally::Tally;
use mooseng_core::posix::acl;
use mooseng_core::posix::xattrs::CLASS;
use mooseng_core::seam::paths::{Entered, Stat, system};
use mooseng_trees::walk::{self, Dir, Visitor};
use mooseng_trees::{hold, present};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::AtomicU64;

/// How the names of half copies begin.
pub const UNFINISHED: &str = ".mooseng-import-";
/// A larger file does not wait for the others of its batch, bytes.
const LARGE: u64 = 1 << 20;
/// With `--move`, about so many bytes of small files lie on both sides for each thread.
const MOVED_AT_ONCE: u64 = 1 << 20;

pub struct Pass<'a> {
    pub args: &'a Args,
    pub plan: &'a Plan,
    pub ledger: &'a Ledger,
    pub conflicts: Conflicts<'a>,
    pub excluded: &'a Excluded,
    pub clock: &'a Clock,
    /// The tops.
    pub source: &'a Entered,
    pub target: Entered,
    pub tally: Tally,
    pub rate: Rate,
    pub room: Room,
    pub turns: Turns,
    /// Turns of whole moves.
    pub moving: Turns,
    /// [`UNFINISHED`] with this machine's part, and the number that follows.
    pub unfinished: String,
    pub next_name: AtomicU64,
}

/// The copy of a directory.
pub struct Copy {
    pub target: Entered,
    /// The attributes that it is to get.
    pub found: Stat,
    /// The source's class in MooseFS.
    pub class: String,
    /// This pass has made it, so it has none of this machine's names.
    pub is_new: bool,
    /// `--move` has worked on it, or on a directory above.
    pub is_moved: bool,
    pub passes_acl_on: bool,
}

pub type Place = Dir<Copy>;

impl Pass<'_> {
    /// An error ends the pass, because the mount does not say what it has lost.
    pub fn commit(&self) -> io::Result<()> {
        self.ledger.commit(&self.target.path).inspect_err(|error| self.tally.stop(error))
    }

    /// Whether this machine works on what these bytes name.
    pub fn is_mine(&self, name: &[u8]) -> bool {
        let (nth, of) = self.args.part;
        of == 1
            || mooseng_core::trust::fingerprint(name)
                .iter()
                .fold(0, |rest, byte| (rest << 8 | u32::from(*byte)) % of)
                == nth - 1
    }

    /// Prepares the copy of a directory, which exists.
    pub fn enter(
        &self,
        Entry { mut found, class, .. }: Entry,
        target: &Path,
        is_new: bool,
        above: Option<&Copy>,
    ) -> io::Result<Copy> {
        let target = hold(target)?;
        let is = system().stat(&target.path)?;
        let xattrs = system().xattr_names(&target.path)?;
        let has = |name: &[u8]| xattrs.iter().any(|it| it == name);
        let old = self.ledger.get(Key::Copy(is.ino)).unwrap_or_default();
        let class = class
            .or(self.plan.only_class())
            .unwrap_or_else(|| String::from_utf8_lossy(&old.data).into_owned());
        let has_class =
            class.as_bytes() == old.data || is_new && above.is_some_and(|it| it.class == class);
        if let Some(class) =
            self.plan.class_of(&class, &found).filter(|_| !has_class && !self.args.verify)
        {
            system().set_xattr(&target.path, CLASS.as_bytes(), Some(class.as_bytes()))?;
        }
        let mtime_ns = old.mtime_ns.or(self.args.r#move.then_some(found.mtime_ns));
        let new = Record { data: class.clone().into(), mtime_ns, ..old };
        if new != old && !self.args.verify {
            self.ledger.put(Key::Copy(is.ino), new);
        }
        found.mtime_ns = mtime_ns.unwrap_or(found.mtime_ns);
        let is_marked = has(attributes::MOVED.as_bytes());
        if self.args.r#move && !is_marked {
            system().set_xattr(&target.path, attributes::MOVED.as_bytes(), Some(b"1"))?;
        }
        let is_moved = is_marked || self.args.r#move || above.is_some_and(|it| it.is_moved);
        // Another machine may finish the directory first.
        let passes_acl_on = has(acl::DEFAULT) || self.args.part.1 > 1;
        Ok(Copy { target, found, class, is_new, is_moved, passes_acl_on })
    }

    /// What the target has under the entry's name. `--delete` removes it if only one of the two is
    /// a directory.
    pub fn of_same_kind(&self, dir: &Place, entry: &Entry) -> io::Result<Option<Stat>> {
        let target = dir.own.target.path.join(&entry.name);
        match present(&target)? {
            Some(old) if old.dev != system().stat(&self.target.path)?.dev => {
                Err(io::Error::other("the target has a mount point there"))
            }
            Some(old) if old.is_dir() != entry.found.is_dir() => {
                let may_delete = self.args.delete && !dir.own.is_moved;
                if may_delete && self.delete(&dir.path.join(&entry.name), &target, old.dev)? {
                    return Ok(None);
                }
                Err(differs(
                    "the target has another kind of file there: move that away, or use --delete",
                ))
            }
            old => Ok(old),
        }
    }

    /// Asks MooseFS what stat(2) does not tell.
    fn describe(&self, dir: &Place, entries: &mut [Entry]) -> io::Result<()> {
        if self.plan.classes.len() > 1 && !self.args.verify {
            moosefs::add_classes(
                &dir.source.path,
                entries.iter_mut().filter(|it| it.found.is_file() || it.found.is_dir()).collect(),
            )?;
        }
        let least = if self.plan.has_snapshots { super::plan::INLINE_BYTES } else { CHUNK_BYTES };
        let chunked = entries.iter_mut().filter(|it| {
            !self.plan.classes.is_empty() && it.found.is_file() && it.found.size > least
        });
        moosefs::add_chunks(&dir.source.path, chunked.collect())
    }

    /// Copies, compares or moves entries that are no directories.
    fn files(&self, dir: &Place, entries: Vec<Entry>) -> io::Result<()> {
        let mut done = Vec::new();
        for entry in entries.into_iter().take_while(|_| !self.has_stopped()) {
            let outcome = match self.args.verify {
                true => self
                    .compare(
                        (&dir.source.path.join(&entry.name), &entry),
                        &dir.own.target.path.join(&entry.name),
                    )
                    .map(|_| 0),
                false => self.update(dir, &entry),
            };
            self.tally.passed(&entry.found, *outcome.as_ref().unwrap_or(&0));
            match outcome {
                Ok(_) => done.extend(self.args.r#move.then_some(entry)),
                Err(error) => self.failed(&dir.path.join(&entry.name), error),
            }
            if done.iter().map(|it: &Entry| it.found.size).sum::<u64>() >= MOVED_AT_ONCE {
                self.move_out(dir, &std::mem::take(&mut done))?;
            }
        }
        if done.is_empty() { Ok(()) } else { self.move_out(dir, &done) }
    }

    /// The removal of one name changes the ctime of the others, so these are looked at anew, one
    /// after the other.
    fn move_linked(&self, dir: &Place, old: Entry) -> io::Result<()> {
        self.moving.with(&[Key::Linked(old.found.ino, 0)], || {
            let source = dir.source.path.join(&old.name);
            if vet_unchanged(&source, &old.found).is_ok() {
                return self.files(dir, vec![old]);
            }
            let mut new = vec![Entry::new(old.name, system().stat(&source)?)];
            // The mtime tells of a write, and the tick of the old one has passed.
            if attributes::shape(&new[0].found) != attributes::shape(&old.found) {
                return Err(super::tally::changed());
            }
            (new[0].class, new[0].chunks) = (old.class, old.chunks);
            self.files(dir, new)
        })
    }

    /// Whether an entry needs no work. A directory's rights are compared when it is finished.
    fn is_done(&self, dir: &Place, Entry { name, found, .. }: &Entry) -> io::Result<bool> {
        let source = dir.source.path.join(name);
        let target = dir.own.target.path.join(name);
        let is = system().stat(&target)?;
        let is_recorded = self.is_recorded(found, &is);
        if !is_recorded || found.is_dir() {
            return Ok(is_recorded);
        }
        // MooseFS leaves the ctime as it is when an ACL changes.
        Ok(found.nlink == is.nlink && attributes::has_same_acls((&source, found), (&target, &is))?)
    }

    /// Brings the small files up to date. Returns the entries that need a turn of their own.
    fn visit_batch(&self, dir: &Place, entries: Vec<walk::Entry>) -> io::Result<Vec<Entry>> {
        let has_dir = self.is_mine(dir.path.as_os_str().as_bytes());
        let mut due = Vec::new();
        let mut singles = Vec::new();
        for entry in entries.into_iter().map(|it| Entry::new(it.name, it.found)) {
            let found = &entry.found;
            self.clock.saw(found.ctime_ns);
            if self.excluded.has(&dir.path, &entry.name, found.is_dir()) {
                continue;
            }
            let is_mine = found.is_dir()
                || if found.nlink > 1 { self.is_mine(&found.ino.to_le_bytes()) } else { has_dir };
            let may_skip = !(dir.own.is_new || self.args.verify || self.args.r#move);
            match !is_mine || may_skip && self.is_done(dir, &entry).unwrap_or(false) {
                _ if found.dev != dir.own.found.dev && found.is_dir() => self.tally.list(
                    "note",
                    &dir.path.join(&entry.name),
                    "this other filesystem is left out",
                ),
                true if found.is_dir() => singles.push(entry),
                true => self.tally.passed(found, 0),
                false => due.push(entry),
            }
        }
        std::thread::sleep(
            due.iter().map(|it| self.clock.saw(it.found.ctime_ns)).max().unwrap_or_default(),
        );
        self.describe(dir, &mut due)?;
        singles.extend(due.extract_if(.., |it| {
            it.found.is_dir() || it.found.size > LARGE || self.args.r#move && it.found.nlink > 1
        }));
        self.files(dir, due).map(|()| singles)
    }

    /// Brings a file up to date, or prepares the copy of a directory.
    fn visit_single(&self, dir: &Place, entry: Entry) -> io::Result<Option<Copy>> {
        if !entry.found.is_dir() {
            return if self.args.r#move && entry.found.nlink > 1 {
                self.move_linked(dir, entry)
            } else {
                self.files(dir, vec![entry])
            }
            .map(|()| None);
        }
        self.tally.passed(&entry.found, 0);
        let [path, source, target] =
            [&dir.path, &dir.source.path, &dir.own.target.path].map(|it| it.join(&entry.name));
        let is_new = match self.of_same_kind(dir, &entry)? {
            Some(_) => false,
            None if self.args.verify => return Err(differs("the target lacks it")),
            None => system().mkdir(&target).map(|()| true).or_else(|it| {
                if it.kind() == ErrorKind::AlreadyExists { Ok(false) } else { Err(it) }
            })?,
        };
        let copy = self.enter(entry, &target, is_new, Some(&dir.own))?;
        if is_new { Ok(()) } else { self.clean((&path, &source), &copy) }.map(|()| Some(copy))
    }

    /// New entries change a directory's mtime, and would inherit its default ACL. So its attributes
    /// come last.
    fn finish_dir(&self, dir: &Place) -> io::Result<()> {
        let source = &dir.source.path;
        let target = &dir.own.target.path;
        let found = &dir.own.found;
        let is = system().stat(target)?;
        if self.args.verify {
            return self
                .compare((source, &Entry::new(Default::default(), found.clone())), target)
                .map(drop);
        } else if !self.is_recorded(found, &is)
            || !attributes::has_same_acls((source, found), (target, &is))?
        {
            self.conflicts.copy_attributes((source, found), (target, &is))?;
            let old = self.ledger.get(Key::Copy(is.ino)).unwrap_or_default();
            self.ledger.put(
                Key::Copy(is.ino),
                Record { source: found.ino, ctime_ns: found.ctime_ns, ..old },
            );
        }
        if dir.own.is_moved { Ok(()) } else { vet_unchanged(source, found) }
    }
}

/// Does the work in a thread that has listed nothing. MooseFS answers the thread that has opened a
/// listing from that listing, even for AT_STATX_FORCE_SYNC. That makes the first look at its
/// entries quick, but would hide all later changes.
fn afresh<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|it| std::panic::resume_unwind(it))
}

impl Visitor for Pass<'_> {
    type Own = Copy;
    type Single = Entry;

    fn batch(&self, dir: &Place, entries: Vec<walk::Entry>) -> io::Result<Vec<Entry>> {
        afresh(|| self.visit_batch(dir, entries))
    }

    fn single(&self, dir: &Place, entry: Entry) -> io::Result<Option<Copy>> {
        afresh(|| self.visit_single(dir, entry))
    }

    fn finish(&self, dir: &Place) -> io::Result<()> {
        afresh(|| self.finish_dir(dir))
    }

    fn failed(&self, path: &Path, error: io::Error) {
        self.tally.failed(path, error);
    }

    fn is_exact(&self) -> bool {
        self.args.delete || self.args.r#move || self.args.verify || self.args.exact
    }

    fn has_stopped(&self) -> bool {
        self.tally.has_stopped()
    }
}
