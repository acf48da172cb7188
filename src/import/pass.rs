//! One pass over the source: decides which names need work, and makes and finishes the directories.

use crate::attributes::{self, differs, vet_unchanged};
use crate::conflicts::Conflicts;
use crate::excluded::Excluded;
use crate::ledger::{Key, Ledger, Record};
use crate::origin::{Entry, Origin};
use crate::pace::{Clock, Rate, Room, Turns};
use crate::tally::{Counts, Progress, Tally};
use crate::{Import, Manner, Options};
use mooseng_core::posix::acl;
use mooseng_core::posix::xattrs::CLASS;
use mooseng_core::seam::paths::{Entered, Stat, system};
use mooseng_core::seam::{Mono, Mutex, in_new_thread};
use mooseng_core::shrunk;
use mooseng_trees::walk::{self, Dir, Visitor};
use mooseng_trees::{hold, present};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// A larger file does not wait for the others of its batch, bytes.
const LARGE: u64 = 1 << 20;
/// With `--move`, about so many bytes of small files lie on both sides for each thread.
const MOVED_AT_ONCE: u64 = 1 << 20;
/// After a kill, the next pass compares the copies of about this time with their sources.
const RECORDED_EVERY: Duration = Duration::from_secs(1);

pub struct Pass<'a> {
    pub options: Options,
    pub origin: &'a dyn Origin,
    pub ledger: &'a Ledger,
    pub conflicts: Conflicts<'a>,
    pub excluded: &'a Excluded,
    pub clock: &'a Clock,
    /// The tops.
    pub source: &'a Entered,
    pub target: Entered,
    pub tally: Tally<'a>,
    pub rate: Rate,
    pub room: Room,
    pub turns: Turns,
    /// Turns of whole moves.
    pub moving: Turns,
    /// The serial number in the name of the next half copy.
    pub next_name: AtomicU64,
    /// When the ledger was last written. The thread that writes it holds this lock.
    recorded: Mutex<Mono>,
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

impl Import<'_> {
    /// Makes one pass, after [`Import::begin`]. `is_moved` says whether `--move` has worked on a
    /// directory above the target. Fails only at the tops; the counts have all other errors.
    pub fn pass(
        &self,
        origin: &dyn Origin,
        clock: &Clock,
        progress: &dyn Progress,
        is_moved: bool,
    ) -> io::Result<Counts> {
        let Import { options, source, target, excluded, ledger } = *self;
        let pass = Pass {
            options,
            origin,
            ledger,
            conflicts: Conflicts::new(&options, ledger),
            excluded,
            clock,
            source,
            target: hold(target)?,
            tally: Tally::new(progress),
            rate: Rate(options.limit, Mutex::default()),
            room: Room::default(),
            turns: Turns::default(),
            moving: Turns::default(),
            next_name: system().wall_ns().cast_unsigned().into(),
            recorded: Mutex::new(system().now()),
        };
        pass.run(is_moved)?;
        Ok(pass.tally.counts.into_inner())
    }
}

impl Pass<'_> {
    pub fn deletes(&self) -> bool {
        self.options.manner == Manner::Delete
    }

    pub fn moves(&self) -> bool {
        self.options.manner == Manner::Move
    }

    pub fn verifies(&self) -> bool {
        self.options.manner == Manner::Verify
    }

    fn run(&self, is_moved: bool) -> io::Result<()> {
        let mut top = Entry::new(".".into(), system().stat(self.source)?);
        if !self.is_recorded(&top.found, &system().stat(&self.target)?) {
            system().sleep(self.clock.saw(top.found.ctime_ns));
            self.origin.add_classes(self.source, std::slice::from_mut(&mut top))?;
        }
        let mut top = self.enter(top, &self.target, false, None)?;
        top.is_moved |= is_moved;
        self.clean((Path::new(""), self.source), &top)?;
        walk::run(self, self.source, top, self.options.threads)?;
        if !self.tally.has_stopped() {
            // The counts have the error.
            let _ = self.commit();
        }
        Ok(())
    }

    /// Lets one thread write the ledger now and then, while the others go on.
    pub fn commit_if_due(&self) {
        if let Some(mut recorded) = self.recorded.try_lock()
            && system().now().since(*recorded) >= shrunk!(RECORDED_EVERY, Duration::ZERO)
            && self.commit().is_ok()
        {
            self.tally.show_rate();
            *recorded = system().now();
        }
    }

    /// An error ends the pass, because the mount does not say what it has lost.
    pub fn commit(&self) -> io::Result<()> {
        self.ledger.commit(&self.target.path).inspect_err(|error| self.tally.stop(error))
    }

    /// Whether this machine works on what these bytes name.
    pub fn is_mine(&self, name: &[u8]) -> bool {
        let (nth, of) = self.options.part;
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
            .or(self.origin.only_class())
            .unwrap_or_else(|| String::from_utf8_lossy(&old.data).into_owned());
        let has_class =
            class.as_bytes() == old.data || is_new && above.is_some_and(|it| it.class == class);
        if let Some(class) =
            self.origin.class_of(&class, &found).filter(|_| !has_class && !self.verifies())
        {
            system().set_xattr(&target.path, CLASS.as_bytes(), Some(class.as_bytes()))?;
        }
        let mtime_ns = old.mtime_ns.or(self.moves().then_some(found.mtime_ns));
        let new = Record { data: class.clone().into(), mtime_ns, ..old };
        if new != old && !self.verifies() {
            self.ledger.put(Key::Copy(is.ino), new);
        }
        found.mtime_ns = mtime_ns.unwrap_or(found.mtime_ns);
        let is_marked = has(attributes::MOVED.as_bytes());
        if self.moves() && !is_marked {
            system().set_xattr(&target.path, attributes::MOVED.as_bytes(), Some(b"1"))?;
        }
        let is_moved = is_marked || self.moves() || above.is_some_and(|it| it.is_moved);
        // Another machine may finish the directory first.
        let passes_acl_on = has(acl::DEFAULT) || self.options.part.1 > 1;
        Ok(Copy { target, found, class, is_new, is_moved, passes_acl_on })
    }

    /// What the target has under the entry's name. `--delete` removes it if only one of the two is
    /// a directory.
    pub fn of_same_kind(&self, dir: &Place, entry: &Entry) -> io::Result<Option<Stat>> {
        let target = dir.own.target.path.join(&entry.name);
        match present(&target)? {
            Some(old) if old.dev != system().stat(&self.target.path)?.dev => {
                Err(io::Error::other("the target path is a mount point"))
            }
            Some(old) if old.is_dir() != entry.found.is_dir() => {
                let may_delete = self.deletes() && !dir.own.is_moved;
                if may_delete && self.delete(&dir.path.join(&entry.name), &target, old.dev)? {
                    return Ok(None);
                }
                Err(differs(match self.deletes() {
                    true => {
                        "the target has a different type of file at this path, which --delete \
                         cannot remove: move it out of the way"
                    }
                    false => {
                        "the target has a different type of file at this path: move it out of the \
                         way, or use --delete"
                    }
                }))
            }
            old => Ok(old),
        }
    }

    /// Asks MooseFS what stat(2) does not tell.
    fn describe(&self, dir: &Place, entries: &mut [Entry]) -> io::Result<()> {
        if !self.verifies() {
            self.origin.add_classes(&dir.source, entries)?;
        }
        self.origin.add_chunks(&dir.source, entries)
    }

    /// Copies, compares or moves entries that are no directories.
    fn files(&self, dir: &Place, entries: Vec<Entry>) -> io::Result<()> {
        let mut done = Vec::new();
        for entry in entries.into_iter().take_while(|_| !self.has_stopped()) {
            let outcome = match self.verifies() {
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
                Ok(_) => done.extend(self.moves().then_some(entry)),
                Err(error) => self.failed(&dir.path.join(&entry.name), error),
            }
            if done.iter().map(|it: &Entry| it.found.size).sum::<u64>()
                >= shrunk!(MOVED_AT_ONCE, 4096)
            {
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
                return Err(crate::tally::changed());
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
        self.commit_if_due();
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
            let may_skip = !(dir.own.is_new || self.verifies() || self.moves());
            match !is_mine || may_skip && self.is_done(dir, &entry).unwrap_or(false) {
                _ if found.dev != dir.own.found.dev && found.is_dir() => self.tally.list(
                    "note",
                    &dir.path.join(&entry.name),
                    "skipped because it is on a different filesystem",
                ),
                true if found.is_dir() => singles.push(entry),
                true => self.tally.passed(found, 0),
                false => due.push(entry),
            }
        }
        system().sleep(
            due.iter().map(|it| self.clock.saw(it.found.ctime_ns)).max().unwrap_or_default(),
        );
        self.describe(dir, &mut due)?;
        singles.extend(due.extract_if(.., |it| {
            it.found.is_dir() || it.found.size > LARGE || self.moves() && it.found.nlink > 1
        }));
        self.files(dir, due).map(|()| singles)
    }

    /// Brings a file up to date, or prepares the copy of a directory.
    fn visit_single(&self, dir: &Place, entry: Entry) -> io::Result<Option<Copy>> {
        if !entry.found.is_dir() {
            return if self.moves() && entry.found.nlink > 1 {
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
            None if self.verifies() => return Err(differs("missing from the target")),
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
        if self.verifies() {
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

/// The work is done in threads that have listed nothing. MooseFS answers the thread that has opened a
/// listing from that listing, even for AT_STATX_FORCE_SYNC. That makes the first look at its
/// entries quick, but would hide all later changes.
impl Visitor for Pass<'_> {
    type Own = Copy;
    type Single = Entry;

    fn batch(&self, dir: &Place, entries: Vec<walk::Entry>) -> io::Result<Vec<Entry>> {
        in_new_thread(|| self.visit_batch(dir, entries))
    }

    fn single(&self, dir: &Place, entry: Entry) -> io::Result<Option<Copy>> {
        in_new_thread(|| self.visit_single(dir, entry))
    }

    fn finish(&self, dir: &Place) -> io::Result<()> {
        in_new_thread(|| self.finish_dir(dir))
    }

    fn failed(&self, path: &Path, error: io::Error) {
        self.tally.failed(path, error);
    }

    fn is_exact(&self) -> bool {
        self.options.manner != Manner::Copy || self.options.exact
    }

    fn has_stopped(&self) -> bool {
        self.tally.has_stopped()
    }
}
