//! Copies trees. It follows no link, leaves the directories of other mounts empty, and goes on
//! after an error that concerns one name.
//!
//! It does not use [`crate::walk`], which holds a descriptor for each level and has no fixed order.
//! A copy must manage any depth, and its order decides which of several hard links is kept.

use super::attributes::{self, Found, is_more_open, open_to_owner};
use super::buckets::{self, Fresh, Settings, Source, Successor};
use super::compare::{Version, is_equal, is_unchanged, version};
use super::paths::{self, directory_of};
use super::place::Place;
use super::{Report, What, files, journals};
use mooseng_core::guard;
use mooseng_core::seam::paths::{Stat, system};
use mooseng_core::shrunk;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};

/// A file with more bytes that may have changed is cloned again, which is quicker than reading it
/// twice.
const COMPARED_MAX: u64 = 16 << 20;

/// Each clone waits for a commit, and those of several threads share one. So many threads work on
/// so many names of a directory.
const THREADS: usize = 16;
const BATCH: usize = 256;

/// With a number: where a name is made before it takes its place. A later undo goes on with what an
/// interrupted one has left there.
pub(super) const UNFINISHED: &str = ".mooseng-undo";

/// A source and its target.
pub(super) type Pair = (Place, Place);
/// The entries of a source directory by the names of their copies.
pub(super) type Entries = BTreeMap<OsString, OsString>;

/// What becomes of the names that the target has already.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Existing {
    /// The target must not exist.
    #[default]
    Refused,
    /// The source is the target's past. Files that have changed since are replaced, and newer names
    /// stay.
    Replaced,
    /// The same, but newer names are removed.
    Deleted,
}

/// How to copy.
#[derive(Default)]
pub(super) struct Job {
    pub existing: Existing,
    /// A directory gets its permissions back although it was closed since.
    pub reopens: bool,
    /// Nothing is changed.
    pub is_dry: bool,
    /// For sources in the trash: the entries that count, by the entry of their directory.
    pub chosen: Option<BTreeMap<OsString, Entries>>,
    pub settings: Settings,
}

impl Job {
    fn source(&self) -> Source {
        match self.existing {
            Existing::Refused => Source::Present,
            _ if self.chosen.is_some() => Source::Trash,
            _ => Source::Snapshot,
        }
    }
}

/// A directory that still lacks its attributes.
struct Dir {
    source: Place,
    target: Place,
    found: Stat,
    entries: Entries,
    /// The target's attributes, if it was there before.
    old: Option<Stat>,
    /// Whether the source is open to more users than that.
    is_closed: bool,
    /// How many names the job had made before its entries.
    names_before: u64,
}

impl Dir {
    /// Restores the extended attributes, and leaves the target with its ACLs and this mode.
    fn keep_closed(&self, mode: u32) -> io::Result<()> {
        let target = self.target.reach()?;
        let copied = attributes::copy_plain_xattrs((&self.source.reach()?, &self.found), &target);
        if self.target.stat()?.mode != mode {
            system().chmod(&target, mode)?;
        }
        copied
    }
}

/// The work that is left, the next step last.
enum Step {
    /// Names that may be copied at the same time. `is_new` tells that their directory was missing.
    Names {
        pairs: Vec<Pair>,
        is_new: bool,
    },
    /// A directory, or a file with several names.
    Name {
        pair: Pair,
        is_new: bool,
    },
    Finish(Box<Dir>),
}

pub(super) struct Copier<'a> {
    job: &'a Job,
    /// Of the mount.
    device: u64,
    report: Report,
    steps: Vec<Step>,
    has_stopped: bool,
    /// The first target of each inode that has several names.
    linked: BTreeMap<Version, Place>,
    /// The inodes with several names that the target has kept.
    kept: BTreeSet<u64>,
}

/// Copies each source to its target. Also returns whether the report's last error has stopped the
/// work.
pub(super) fn run(pairs: Vec<Pair>, job: &Job) -> (Report, bool) {
    let Some((source, target)) = pairs.first().cloned() else { return Default::default() };
    let mut copier = Copier::new(job, source.stat().map_or(0, |found| found.dev));
    copier.add(pairs, false);
    while copier.step() {}
    let is_dir = target.stat().is_ok_and(|it| it.is_dir());
    let target = target.path();
    // The mount's root has no parent on the mount.
    let dir = if is_dir { &target } else { directory_of(&target) };
    if !copier.has_stopped
        && let Err(error) = paths::sync(dir)
    {
        copier.report.failed(&target, &error);
        copier.has_stopped = true;
    }
    (copier.report, copier.has_stopped)
}

/// The bytes of a file without its holes, to a block.
fn allocated(found: &Stat) -> u64 {
    if found.is_file() { found.size.min(found.blocks * 512) } else { 0 }
}

impl<'a> Copier<'a> {
    pub fn new(job: &'a Job, device: u64) -> Copier<'a> {
        let (report, steps, linked, kept) = Default::default();
        Copier { job, device, report, steps, has_stopped: false, linked, kept }
    }

    pub fn add(&mut self, mut pairs: Vec<Pair>, is_new: bool) {
        while !pairs.is_empty() {
            self.steps.push(Step::Names {
                pairs: pairs.split_off(pairs.len().saturating_sub(shrunk!(BATCH, 2))),
                is_new,
            });
        }
    }

    /// Takes the next step. Returns false if the work has ended.
    pub fn step(&mut self) -> bool {
        let Some(step) = self.steps.pop().filter(|_| !self.has_stopped) else { return false };
        match step {
            Step::Names { pairs, is_new } => self.at_once(&pairs, is_new),
            Step::Name { pair, is_new } => self.attempt(&pair.1, |it| it.one(&pair, is_new, true)),
            Step::Finish(dir) => self.attempt(&dir.target, |it| it.finish(&dir)),
        }
        true
    }

    /// Does the work for one target, and reports its error. Only an error that all others would
    /// meet too stops them.
    fn attempt(&mut self, target: &Place, work: impl FnOnce(&mut Self) -> io::Result<()>) {
        use ErrorKind::{NotConnected, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        if !self.has_stopped
            && let Err(error) = work(self)
        {
            self.has_stopped = matches!(
                error.kind(),
                NotConnected | QuotaExceeded | ReadOnlyFilesystem | StorageFull
            );
            self.report.failed(&target.path(), &error);
        }
    }

    fn at_once(&mut self, pairs: &[Pair], is_new: bool) {
        let job = self.job;
        let device = self.device;
        let work = move |part: &[Pair]| {
            let mut copier = Copier::new(job, device);
            part.iter().for_each(|pair| copier.attempt(&pair.1, |it| it.one(pair, is_new, false)));
            copier
        };
        let parts = pairs.chunks(pairs.len().div_ceil(system().threads().clamp(1, THREADS)));
        let mut done = mooseng_core::seam::concurrently(THREADS, parts.collect(), work);
        done.sort_by_key(|part| part.has_stopped);
        self.steps.extend(done.iter_mut().rev().flat_map(|part| part.steps.drain(..).rev()));
        for part in done {
            self.has_stopped |= part.has_stopped;
            self.report.add(part.report);
        }
    }

    /// Copies one name. Directories and hard links wait until no other thread works: until this one
    /// `is_alone`.
    fn one(&mut self, pair: &Pair, is_new: bool, is_alone: bool) -> io::Result<()> {
        let source = pair.0.reach()?;
        let found = system().stat(&source)?;
        let is_first = self.job.existing == Existing::Refused || is_new;
        let mut old = if is_first { None } else { pair.1.find()?.map(|(_, old)| old) };
        if !is_alone && (found.is_dir() || found.nlink > 1) {
            self.steps.push(Step::Name { pair: pair.clone(), is_new });
            return Ok(());
        }
        if old.as_ref().is_some_and(|old| old.dev != self.device) {
            self.report.note(&pair.1.path(), What::Mount);
            return Ok(());
        }
        if old.take_if(|old| old.is_dir() != found.is_dir()).is_some() {
            if self.job.existing != Existing::Deleted {
                return Err(io::Error::other(
                    "it is now a different type of file; move it out of the way, or use --delete \
                     to replace it",
                ));
            }
            self.delete(&pair.1)?;
        }
        if self.job.is_dry && !is_first && old.is_none() {
            self.report.note(&pair.1.path(), What::Missing);
        }
        if found.is_dir() {
            return self.enter(pair, (&source, &found), old);
        }
        match old {
            None => {
                self.make((&source, &found), &pair.1)?;
                self.give_settings((&source, &found), &pair.1, &pair.1, Successor::New)?;
            }
            Some(old) if self.keeps((&source, &found), (&pair.1.reach()?, &old)) => {}
            Some(old) => self.replace((&source, &found), (&pair.1, &old))?,
        }
        if guard!(CLONE_SPLITS_HARD_LINKS, found.nlink > 1) {
            self.linked.entry(version(&found)).or_insert_with(|| pair.1.clone());
        }
        Ok(())
    }

    fn delete(&mut self, target: &Place) -> io::Result<()> {
        if !self.job.is_dry {
            files::remove(target, self.device)?;
        }
        self.report.note(&target.path(), What::Deleted);
        Ok(())
    }

    fn entries(&mut self, (source, target): &Pair, (at, found): Found) -> io::Result<Entries> {
        match &self.job.chosen {
            Some(chosen) => {
                let source = source.path();
                Ok(source.file_name().and_then(|it| chosen.get(it)).cloned().unwrap_or_default())
            }
            None if found.dev != self.device => {
                self.report.note(&target.path(), What::Mount);
                Ok(Entries::new())
            }
            None => {
                let mut names = paths::names(at)?;
                // A snapshot may have the half file of an earlier undo, under the name that this
                // one works with.
                let is_past = self.job.existing != Existing::Refused;
                let is_half =
                    |name: &OsString| name.as_encoded_bytes().starts_with(UNFINISHED.as_bytes());
                names.retain(|name| !guard!(UNDO_RESTORES_HALF_FILE, is_past && is_half(name)));
                Ok(names.into_iter().map(|name| (name.clone(), name)).collect())
            }
        }
    }

    /// Makes or opens the copy of a directory, and plans the rest of it.
    fn enter(&mut self, pair: &Pair, (at, found): Found, old: Option<Stat>) -> io::Result<()> {
        let source = pair.0.descend();
        let target = pair.1.clone();
        let entries = match self.entries(pair, (at, found)) {
            // As with `cp -a`, the copy of a closed directory is empty.
            Err(error) if self.job.existing == Existing::Refused => {
                self.report.failed(&target.path(), &error);
                Entries::new()
            }
            entries => entries?,
        };
        let mut is_closed = false;
        if let Some(old) = &old {
            is_closed =
                !is_unchanged(found, old) && is_more_open((at, found), (&target.reach()?, old))?;
        }
        if !self.job.is_dry {
            let to = target.reach()?;
            if old.is_none() {
                system().mkdir(&to)?;
            }
            // Even a new directory may be closed to its owner, by the umask or a default ACL.
            let made = system().stat(&to)?;
            open_to_owner((&to, &made), 0o700)?;
            if self.job.source() == Source::Trash {
                self.job.settings.enter(found, &made);
            }
        }
        self.report.names += u64::from(old.is_none());
        let pairs =
            entries.iter().map(|(name, entry)| (source.join(entry), target.join(name))).collect();
        let is_new = old.is_none();
        let found = found.clone();
        self.steps.push(Step::Finish(Box::new(Dir {
            source,
            target,
            found,
            entries,
            old,
            is_closed,
            names_before: self.report.names,
        })));
        self.add(pairs, is_new);
        Ok(())
    }

    /// New entries change a directory's mtime, and need a mode that allows them. So its attributes
    /// come last.
    fn finish(&mut self, dir: &Dir) -> io::Result<()> {
        let copy = || attributes::copy((&dir.source.reach()?, &dir.found), &dir.target.reach()?);
        // Undo from the trash builds under another name, so there an old directory is its own.
        if dir.old.is_none() || self.job.source() == Source::Trash {
            let source = dir.source.reach()?;
            self.give_settings((&source, &dir.found), &dir.target, &dir.target, Successor::New)?;
        } else if self.report.names > dir.names_before
            && buckets::is_public((&dir.target.reach()?, &dir.target.stat()?))?
        {
            self.report.note(&dir.target.path(), What::PublicBucket);
        }

        let Some(old) = &dir.old else { return if self.job.is_dry { Ok(()) } else { copy() } };
        let has_newer = self.newer_names(dir)?;
        let reopens = self.job.reopens || (self.job.existing == Existing::Deleted && !has_newer);
        if dir.is_closed {
            self.report
                .note(&dir.target.path(), if reopens { What::Opened } else { What::StaysClosed });
        }
        let is = dir.target.stat()?;
        let set = match dir.is_closed && !reopens {
            _ if self.job.is_dry || is_unchanged(&dir.found, &is) => Ok(()),
            true => dir.keep_closed(old.mode),
            false => copy(),
        };
        // A user may get files back in a directory that belongs to another one.
        set.or_else(
            |error| if error.kind() == ErrorKind::PermissionDenied { Ok(()) } else { Err(error) },
        )
    }

    /// Removes or reports the names that the source lacks. Returns whether any stay.
    fn newer_names(&mut self, dir: &Dir) -> io::Result<bool> {
        let names = match dir.target.reach().and_then(|at| paths::names(&at)) {
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && self.job.existing != Existing::Deleted =>
            {
                return Ok(true);
            }
            names => names?,
        };
        let mut any_stay = false;
        for name in names.into_iter().filter(|name| !dir.entries.contains_key(name)) {
            let place = dir.target.join(&name);
            let mut stays = true;
            if guard!(UNDO_KEEPS_NEWER_NAMES, self.job.existing == Existing::Deleted) {
                self.attempt(&place, |it| it.delete(&place).map(|()| stays = false));
            } else {
                let path = place.path();
                self.report.note(&path, What::Newer);
                if journals::database_of(&name).is_some_and(|db| dir.entries.contains_key(db)) {
                    self.report.failure =
                        self.report.failure.take().or_else(|| journals::warning(&path));
                }
            }
            any_stay |= stays;
        }
        Ok(any_stay)
    }

    /// Whether the target's file can stay: it equals the source, and is a hard link of the same
    /// names so far.
    fn keeps(&mut self, source: Found, target: Found) -> bool {
        let found = source.1;
        let old = target.1;
        if let Some(first) = self.linked.get(&version(found)) {
            return first.stat().is_ok_and(|first| first.ino == old.ino)
                && (!self.job.is_dry || self.kept.contains(&old.ino));
        }
        let is_same = is_unchanged(found, old)
            || (allocated(found).max(allocated(old)) <= COMPARED_MAX
                && old.nlink <= found.nlink
                && is_equal(source, target).unwrap_or(false));
        is_same && (old.nlink == 1 || self.kept.insert(old.ino))
    }

    /// Makes anything but a directory.
    fn make(&mut self, source: Found, target: &Place) -> io::Result<()> {
        let first = self.linked.get(&version(source.1));
        self.report.bytes += match (first, self.job.is_dry) {
            (Some(_), true) => 0,
            (Some(first), false) => system().link(&first.reach()?, &target.reach()?).map(|()| 0)?,
            (None, true) if source.1.is_file() => {
                files::open(source.0).map(|_| allocated(source.1))?
            }
            (None, true) => 0,
            (None, false) => files::make(source, &target.reach()?)?,
        };
        self.report.names += 1;
        Ok(())
    }

    /// Gives the copy at `made`, which will have the name `target`, its settings of S3.
    fn give_settings(
        &mut self,
        source: Found,
        made: &Place,
        target: &Place,
        successor: Successor,
    ) -> io::Result<()> {
        let at = if self.job.is_dry { None } else { Some(made.reach()?) };
        let copy = Fresh { source, target: at.as_deref(), path: &target.path() };
        self.job.settings.give(self.job.source(), &copy, successor, &mut self.report)
    }

    /// Puts a copy of the source in the target's place. If the caller may write the file but not
    /// its directory, only the content changes.
    fn replace(&mut self, source: Found, (target, old): (&Place, &Stat)) -> io::Result<()> {
        let successor = Successor::of(source, (&target.reach()?, old))?;
        let mut found = source.1.clone();
        if successor == Successor::StaysPrivate {
            found.mode &= !libc::S_IRWXO;
        }
        let source = (source.0, &found);

        let before = (self.report.names, self.report.bytes);
        let opens =
            !found.is_symlink() && is_more_open(source, (&target.reach()?, old)).unwrap_or(false);
        let new = target.with_file_name(format!("{UNFINISHED}-{}", found.ino as u32));
        let replaced = if self.job.is_dry {
            self.make(source, target)
                .and_then(|()| self.give_settings(source, target, target, successor))
        } else {
            files::remove(&new, self.device)?;
            let renamed = self
                .make(source, &new)
                .and_then(|()| self.give_settings(source, &new, target, successor))
                .and_then(|()| system().rename(&new.reach()?, &target.reach()?, true));
            // A rename between two names of one inode leaves both.
            renamed.and(files::remove(&new, self.device))
        };
        if let Err(error) = replaced {
            (self.report.names, self.report.bytes) = before;
            let at = target.reach()?;
            let fits = found.is_file() && old.is_file() && old.nlink <= found.nlink;
            if error.kind() != ErrorKind::PermissionDenied
                || self.job.is_dry
                || !fits
                || is_more_open((&at, old), source)?
            {
                return Err(error);
            }
            self.report.bytes += files::overwrite(source, &at)?;
            self.report.names += 1;
        }
        self.report.note(
            &target.path(),
            What::Replaced { present_ns: old.mtime_ns, version_ns: found.mtime_ns },
        );
        if opens {
            self.report.note(&target.path(), What::Opened);
        }
        Ok(())
    }
}
