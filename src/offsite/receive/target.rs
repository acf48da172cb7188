//! Carries out the steps of a restore in a directory.
//!
//! An inode gets its name only when it is complete, so a restore can be repeated after a kill. No path
//! follows a symbolic link below the top, whether the copy or another user has made it.

use super::Step;
use super::attributes::{self, stat_of};
use super::extras::CopiedNames;
use super::journal::Journal;
use super::presence::{Presence, Replacing, check_present, is_own_file};
use crate::{Entry, Error, Harm};
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::posix::xattrs::CLASS;
use mooseng_core::seam::paths::{Entered, OpenFile, Purpose, Stat, system};
use mooseng_core::shrunk;
use mooseng_trees::{is_on_mount, is_private_object, is_public_bucket, mark_private, reach};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The mode of a directory that a restore has made and not finished.
const UNFINISHED: u32 = 0o1700;
/// A file that lacks bytes gets this behind its name.
const PARTIAL: &str = ".partial";
/// The journal records the progress in a file after so many bytes.
const CHECKPOINT_BYTES: u64 = 32 << 20;

/// The name of what is left of a file. A long name loses its end.
fn partial_name(name: &OsStr) -> OsString {
    let room = NAME_BYTES_MAX - PARTIAL.len();
    let end = name.to_str().map_or(room.min(name.len()), |text| text.floor_char_boundary(room));
    let mut partial = OsStr::from_bytes(&name.as_bytes()[..end]).to_owned();
    partial.push(PARTIAL);
    partial
}

/// What a restore has done.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// Names that it has made, and the bytes that it has written.
    pub names: u64,
    pub bytes: u64,
    /// Names that the target had already, with the same size and mtime.
    pub present: u64,
    /// Names under which the target has something else, or a file that cannot be read.
    pub taken: u64,
    /// Names that are lost in whole or in part, or could not be written.
    pub failed: u64,
    /// Names whose owner or extended attributes the caller or the target does not allow.
    pub reduced: u64,
    /// Buckets and objects that had a public ACL, a policy, CORS rules or lifecycle rules.
    pub without_s3_settings: u64,
    /// Directories of the target that are public buckets.
    pub public_buckets: u64,
    /// Names in restored directories that the copy lacks, and the first of them.
    pub extra: u64,
    pub first_extra: Option<PathBuf>,
}

/// The inode that is being written under a temporary name.
struct Unnamed {
    entry: Entry,
    place: Entered,
    file: Option<Box<dyn OpenFile>>,
    /// Why it lacks bytes.
    loss: Option<Error>,
    /// The bytes that it has got, and those of them that the journal knows.
    written: u64,
    recorded: u64,
}

/// What becomes of a directory's attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// It gets those of the copy.
    Restored,
    /// It has those of the copy already, and keeps them although names are added to it.
    Kept,
    /// It is a user's, and stays as it is.
    Untouched,
}

/// A directory that a restore has entered.
struct OpenDir {
    fate: Fate,
    /// The files that lack bytes. They get their names last, because the copy may have such names too.
    partial: Vec<Unnamed>,
    /// The storage class that its new files inherit, by the id in the copy.
    class: u32,
    /// `None` if the directory is new, or lies above the path that is restored.
    copied: Option<CopiedNames>,
}

/// How a restore treats the target.
pub struct Options {
    /// The path that is restored; empty for the whole volume. The directories above it are made if they
    /// are missing, and otherwise stay as they are.
    pub only: PathBuf,
    /// The top was made for this restore, or is empty, and gets the attributes of the volume's root.
    pub is_new: bool,
    pub replacing: Replacing,
    /// For a target on a mount that is to get the copy's volumes and storage classes.
    pub cluster: Option<Cluster>,
}

/// If a directory is the root of a volume, makes that volume unless it exists, and returns true.
pub type MakeVolume = Box<dyn FnMut(&Entry) -> io::Result<bool> + Send>;

/// What a restore needs to make volumes and to choose storage classes.
pub struct Cluster {
    /// Is called before each directory below the top is made.
    pub make_volume: MakeVolume,
    /// The names of the classes in the target's cluster, by their ids in the copy.
    pub classes: BTreeMap<u32, String>,
}

/// The directory that gets a copy.
pub struct Target<T> {
    top: Entered,
    /// The top before the journal has changed its mtime, until it is entered.
    top_before: Option<Stat>,
    options: Options,
    journal: Journal,
    /// An object was not available or a quota was reached, so a later attempt may restore more of this copy.
    is_worth_repeating: bool,
    /// Is told each name that is not restored, and why.
    tell: T,
    /// The innermost open directory.
    dir: Entered,
    open: Vec<OpenDir>,
    /// The directories that will shut the caller out. They wait, because a later hard link may lead
    /// into them.
    closed: Vec<(Entry, Fate)>,
    /// The depth of the steps in a directory that could not be entered.
    skipped: usize,
    unnamed: Option<Unnamed>,
    /// The inodes with several names whose latest attempt has failed.
    broken: BTreeSet<u64>,
    /// For those and the others with several names, the number of the target's inode.
    linked: BTreeMap<u64, u64>,
    pub counts: Counts,
}

impl<T: FnMut(&Path, &str)> Target<T> {
    /// `top` is held by a descriptor. Saves the journal.
    pub fn new(top: Entered, options: Options, mut journal: Journal, tell: T) -> Target<T> {
        if options.is_new {
            // Without the mark the directory keeps its attributes, which is safe.
            let _ = system().chmod(&top.join("."), UNFINISHED);
        }
        let top_before = system().stat(&top.join(".")).ok();
        journal.state.has_ended = false;
        // A user may restore a subdirectory without the right to write to the top.
        if journal.save().is_ok()
            && !journal.is_resumed
            && let Ok(found) = system().stat(&journal.path())
        {
            journal.state.began_ns = found.ctime_ns;
            let _ = journal.save();
        }
        Target {
            top_before,
            dir: top.clone(),
            top,
            options,
            journal,
            is_worth_repeating: false,
            tell,
            open: Vec::new(),
            closed: Vec::new(),
            skipped: 0,
            unnamed: None,
            broken: BTreeSet::new(),
            linked: BTreeMap::new(),
            counts: Counts::default(),
        }
    }

    /// Ends an attempt, which may have been cut short by the store.
    pub fn finish(mut self) -> io::Result<Counts> {
        self.checkpoint()?;
        self.sync_mount()?;
        Ok(self.counts)
    }

    /// Most kernels do not pass syncfs(2) on to a MooseNG mount.
    fn sync_mount(&self) -> io::Result<()> {
        let top = self.top.join(".");
        if is_on_mount(&top) { mooseng_trees::sync(&top) } else { Ok(()) }
    }

    /// Records the progress in the open file.
    fn checkpoint(&mut self) -> io::Result<()> {
        let Some(Unnamed { entry, file: Some(file), loss: None, written, recorded, .. }) =
            &mut self.unnamed
        else {
            return Ok(());
        };

        file.sync()?;
        *recorded = *written;
        self.journal.state.partial_inode = entry.id;
        self.journal.state.partial_bytes = *written;
        // Without the journal the next attempt begins the file again.
        let _ = self.journal.save();
        Ok(())
    }

    /// Fails only if no further step can succeed, as on a full disk.
    pub fn apply(&mut self, step: Step) -> io::Result<()> {
        if self.skipped > 0 {
            match step {
                Step::Enter(_) => self.skipped += 1,
                Step::Leave(_) => self.skipped -= 1,
                Step::Begin(entry) | Step::Resume(entry, _) => self.note_broken(&entry),
                _ => {}
            }
            return Ok(());
        }

        if let Step::Enter(entry)
        | Step::Begin(entry)
        | Step::Resume(entry, _)
        | Step::Link(entry, _)
        | Step::Present(entry, _) = &step
        {
            self.note_name(entry.name().as_ref());
        }
        match step {
            Step::Enter(dir) => self.enter(&dir).or_else(|error| {
                self.skipped = 1;
                self.refused(&dir, error)
            }),
            Step::Leave(dir) => self.leave(&dir),
            Step::Begin(entry) => self.begin(entry),
            Step::Resume(entry, written) => self.resume(entry, written),
            Step::Bytes(at, bytes) => self.write(at, &bytes),
            Step::Lacks(loss) => {
                self.note_loss(&loss);
                self.unnamed.iter_mut().for_each(|it| _ = it.loss.get_or_insert(loss.clone()));
                Ok(())
            }
            Step::End => self.end(),
            Step::Link(entry, first) => {
                self.link(&entry, &first).or_else(|error| self.refused(&entry, error))
            }
            Step::Present(entry, presence) => {
                self.present(&entry, presence);
                Ok(())
            }
            Step::Lost(path, loss) => {
                self.note_loss(&loss);
                self.fail(&path, &loss.to_string());
                Ok(())
            }
        }
    }

    fn note_name(&mut self, name: &OsStr) {
        if let Some(copied) = self.open.last_mut().and_then(|dir| dir.copied.as_mut()) {
            copied.add(name);
        }
    }

    fn note_loss(&mut self, loss: &Error) {
        self.is_worth_repeating |=
            matches!(loss, Error::Lost { harm: Harm::Withheld(_) | Harm::Unreadable(_), .. });
    }

    fn present(&mut self, entry: &Entry, presence: Presence) {
        let checked = match presence {
            Presence::Same => {
                let place = self.dir.join(entry.name());
                check_present(entry, &place).and_then(|()| self.note_link(entry, &place))
            }
            _ => Err("the target has a different file with this name".to_owned()),
        };
        match checked {
            Ok(()) => self.counts.present += 1,
            Err(why) => {
                if presence == Presence::Same {
                    self.note_broken(entry);
                }
                self.counts.taken += 1;
                (self.tell)(&entry.path, &why);
            }
        }
    }

    /// Fails if another name of the copy's inode leads to another inode of the target.
    fn note_link(&mut self, entry: &Entry, place: &Path) -> Result<(), String> {
        let found = (entry.inode.nlink > 1).then(|| system().stat(place).ok()).flatten();
        match found {
            Some(found) if *self.linked.entry(entry.id).or_insert(found.ino) != found.ino => {
                Err("it is a hard link in the backup, but a separate file in the target".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn fail(&mut self, path: &Path, why: &str) {
        self.counts.failed += 1;
        (self.tell)(path, why);
    }

    fn note_broken(&mut self, entry: &Entry) {
        self.broken.extend((entry.inode.nlink > 1).then_some(entry.id));
    }

    /// Notes an error of the target, unless it concerns all names.
    fn refused(&mut self, entry: &Entry, error: io::Error) -> io::Result<()> {
        use ErrorKind::{AlreadyExists, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match error.kind() {
            // The last two mean that the target's mount has died.
            StorageFull
            | ReadOnlyFilesystem
            | ErrorKind::NotConnected
            | ErrorKind::ConnectionAborted => {
                return Err(io::Error::new(
                    error.kind(),
                    format!("/{}: {error}", entry.path.display()),
                ));
            }
            // Other volumes and other users may have room.
            QuotaExceeded => {
                self.is_worth_repeating = true;
                self.fail(&entry.path, &error.to_string());
            }
            AlreadyExists => self.present(entry, Presence::Other),
            _ => self.fail(&entry.path, &error.to_string()),
        }
        Ok(())
    }

    fn enter(&mut self, dir: &Entry) -> io::Result<()> {
        let name = dir.name();
        let place = self.dir.join(if self.open.is_empty() { ".".as_ref() } else { name });
        let overwrites = self.options.replacing == Replacing::Everything
            && dir.path.starts_with(&self.options.only);
        let found = self.top_before.take().map_or_else(|| system().stat(&place), Ok);
        let fate = match &found {
            Ok(found) if found.is_dir() => self.fate_of(dir, found, overwrites),
            _ => Fate::Restored,
        };
        let may_have_extras =
            found.as_ref().is_ok_and(Stat::is_dir) && dir.path.starts_with(&self.options.only);

        match found {
            Ok(found) if found.is_dir() => {
                self.make_volume(dir)?;
                let is_rewritten = matches!(self.options.replacing, Replacing::RestoredSince(_));
                let was_changed = self.journal.state.changed_dir == dir.id;
                if fate == Fate::Restored && (was_changed || is_rewritten) {
                    // After another kill, only this mark tells that the directory is unfinished.
                    let _ = system().chmod(&place, UNFINISHED);
                } else if fate != Fate::Untouched
                    && found.mode & 0o700 != 0o700
                    && system().user() != 0
                {
                    // If this fails, so does each name that is missing in the directory.
                    let _ = system().chmod(&place, found.mode | 0o700);
                }
            }
            found => {
                if found.is_ok() && overwrites {
                    system().remove(&place, false)?;
                }
                self.announce_change(dir);
                if !self.make_volume(dir)? {
                    system().mkdir(&place)?;
                }
                // Some filesystems have no modes.
                let _ = system().chmod(&place, UNFINISHED);
                self.counts.names += 1;
            }
        }

        self.counts.public_buckets += u64::from(is_public_bucket(&place));
        self.dir = system().hold(&self.dir.join("."), name)?;
        if fate == Fate::Restored {
            self.choose_class(dir, &self.dir.join("."));
        }
        self.open.push(OpenDir {
            fate,
            partial: Vec::new(),
            class: dir.inode.class.unwrap_or(0),
            copied: may_have_extras.then(CopiedNames::default),
        });
        Ok(())
    }

    fn fate_of(&self, dir: &Entry, found: &Stat, overwrites: bool) -> Fate {
        let state = &self.journal.state;
        let is_marked = found.mode & 0o5777 == UNFINISHED
            && (found.uid == system().user()
                || (self.journal.is_resumed && found.uid == dir.inode.uid));
        let is_as_in_copy = (found.mode, found.mtime_ns) == (dir.inode.mode, dir.inode.mtime_ns);
        let is_from_last_boot = matches!(self.options.replacing, Replacing::RestoredSince(began_ns)
                if found.born_ns.is_some_and(|born_ns| born_ns >= began_ns));
        // A power cut may have come between mkdir(2) and the mark, and taken the journal's note with it.
        let is_just_made = found.born_ns == Some(found.mtime_ns)
            && (found.mode & 0o5777, found.uid) == (0o700, system().user());
        let is_rewritten = is_from_last_boot && (is_just_made || is_as_in_copy);
        if overwrites || is_marked || is_rewritten || state.changed_dir == dir.id {
            Fate::Restored
        } else if is_as_in_copy
            && dir.path.starts_with(&self.options.only)
            && [0, found.uid].contains(&system().user())
        {
            Fate::Kept
        } else {
            Fate::Untouched
        }
    }

    /// Several system calls make or finish a directory. After a kill between them, only the journal tells
    /// that it is not a user's.
    fn announce_change(&mut self, dir: &Entry) {
        self.journal.state.changed_dir = dir.id;
        let _ = self.journal.write();
    }

    /// Returns whether the directory is the root of a volume now.
    fn make_volume(&mut self, dir: &Entry) -> io::Result<bool> {
        let cluster = self.options.cluster.as_mut().filter(|_| !self.open.is_empty());
        cluster.map_or(Ok(false), |cluster| (cluster.make_volume)(dir))
    }

    /// Gives a new inode its storage class before it gets any bytes, unless it inherits the right one.
    fn choose_class(&mut self, entry: &Entry, place: &Path) {
        let inherited = self.open.last().map_or(0, |dir| dir.class);
        let class = entry.inode.class.filter(|class| *class != inherited);
        let name = self.options.cluster.as_ref().and_then(|it| it.classes.get(&class?));
        if let Some(name) = name
            && let Err(error) = system().set_xattr(place, CLASS.as_bytes(), Some(name.as_bytes()))
        {
            let why = match error.raw_os_error() {
                Some(libc::ERANGE) => "the cluster has too few chunkservers".to_owned(),
                _ => error.to_string(),
            };
            self.fail(&entry.path, &format!("cannot set the storage class {name}: {why}"));
        }
    }

    fn leave(&mut self, dir: &Entry) -> io::Result<()> {
        let OpenDir { fate, partial, mut copied, .. } =
            self.open.pop().expect("a directory is open");
        for file in partial {
            let name = self.name_partial(file);
            copied.iter_mut().for_each(|copied| copied.add(&name));
        }
        if self.journal.is_resumed {
            self.remove_leftovers();
        }
        let place = self.dir.join(".");
        for name in copied.iter().flat_map(|it| it.others(&place)) {
            self.counts.extra += 1;
            self.counts.first_extra.get_or_insert_with(|| dir.path.join(name));
        }

        let Some(parent) = dir.path.parent() else { return self.leave_top(dir, fate) };
        self.dir = system().hold(&self.top.join("."), parent)?;
        if dir.inode.mode & 0o100 == 0 && system().user() != 0 {
            self.closed.push((dir.clone(), fate));
        } else {
            self.finish_dir(dir, &self.dir.join(dir.name()), fate);
        }
        Ok(())
    }

    fn leave_top(&mut self, top: &Entry, fate: Fate) -> io::Result<()> {
        // The journal must stay until all files are durable.
        self.sync_mount()?;
        for (dir, fate) in std::mem::take(&mut self.closed) {
            self.finish_dir(&dir, &reach(&self.top.join("."), &dir.path)?, fate);
        }

        // The top is finished before the journal goes, so that a kill leaves only its mtime wrong.
        let place = self.top.join(".");
        self.finish_dir(top, &place, fate);
        let state = &mut self.journal.state;
        (state.has_ended, state.changed_dir) = (true, 0);
        if self.is_worth_repeating {
            let _ = self.journal.save();
            return Ok(());
        }

        let is_closed = fate != Fate::Untouched && top.inode.mode & 0o300 != 0o300;
        if is_closed && system().user() != 0 {
            system().chmod(&place, top.inode.mode | 0o700)?;
        }
        self.journal.remove()?;
        if fate != Fate::Untouched {
            self.finish_dir(top, &place, Fate::Kept);
        }
        Ok(())
    }

    fn finish_dir(&mut self, dir: &Entry, place: &Path, fate: Fate) {
        match fate {
            Fate::Restored => {
                self.announce_change(dir);
                // The mode replaces the mark, so the times must be right by then.
                let _ = system().set_times(place, &stat_of(dir));
                self.give(dir, place);
                // A user may change the directory from now on.
                self.journal.state.changed_dir = 0;
                let _ = self.journal.write();
            }
            Fate::Kept => {
                if let Err(error) = attributes::put_back(dir, place) {
                    self.fail(&dir.path, &format!("cannot set its attributes: {error}"));
                }
            }
            Fate::Untouched => {}
        }
    }

    /// The file keeps mode 600 and gets another name, so that no program takes it for the whole one.
    /// Returns that name.
    fn name_partial(&mut self, Unnamed { entry, place, loss, .. }: Unnamed) -> OsString {
        let partial = partial_name(entry.name().as_ref());
        let rest = match system().rename(&place, &self.dir.join(&partial), false) {
            Ok(()) => format!("the rest was saved under the same name with the suffix {PARTIAL}"),
            Err(error) => {
                let _ = system().remove(&place, false);
                format!("cannot save the rest with the suffix {PARTIAL}: {error}")
            }
        };
        let loss = loss.expect("the file lacks bytes");
        self.fail(&entry.path, &format!("some data is missing: {loss}; {rest}"));
        partial
    }

    /// Removes the unfinished files that an earlier attempt has left in the open directory.
    fn remove_leftovers(&self) {
        let names = system().open_listing(&self.dir.join(".")).into_iter().flatten();
        let names = names.map_while(Result::ok).map(|entry| entry.name());
        for name in names.filter(|name| self.journal.is_unfinished(name)) {
            let _ = system().remove(&self.dir.join(name), false);
        }
    }

    /// No error ends the restore: ext4 reports a full disk for an attribute that is only too large.
    fn give(&mut self, entry: &Entry, place: &Path) {
        self.counts.without_s3_settings += u64::from(attributes::has_s3_settings(entry));
        match attributes::give(entry, place) {
            Ok(is_whole) => self.counts.reduced += u64::from(!is_whole),
            Err(error) => self.fail(&entry.path, &format!("cannot set its attributes: {error}")),
        }
    }

    /// Runs `make` with a free name in the open directory. A repetition takes the same name again.
    fn temporary<R>(
        &self,
        entry: &Entry,
        make: impl Fn(&Path) -> io::Result<R>,
    ) -> io::Result<(Entered, R)> {
        let place = self.dir.below(&self.journal.unfinished_name(entry.id));
        let made = make(&place).or_else(|error| match error.kind() {
            ErrorKind::AlreadyExists => system().remove(&place, false).and_then(|()| make(&place)),
            _ => Err(error),
        })?;
        Ok((place, made))
    }

    fn begin(&mut self, entry: Entry) -> io::Result<()> {
        let make = |place: &Path| match entry.kind() {
            libc::S_IFREG => system().open(place, Purpose::Create(0o600)).map(Some),
            libc::S_IFLNK => system()
                .symlink(OsStr::from_bytes(&entry.inode.target).as_ref(), place)
                .map(|()| None),
            _ => system().mknod(place, &stat_of(&entry)).map(|()| None),
        };
        self.note_broken(&entry);
        if self.journal.state.partial_inode == entry.id {
            // The journal must not vouch for the bytes of the new, empty file.
            self.journal.state.partial_inode = 0;
            self.journal.save().or_else(|_| self.journal.remove())?;
        }

        match self.temporary(&entry, make) {
            Ok((place, file)) => {
                if file.is_some() {
                    self.choose_class(&entry, &place);
                }
                self.unnamed =
                    Some(Unnamed { entry, place, file, loss: None, written: 0, recorded: 0 });
                Ok(())
            }
            Err(error) => self.refused(&entry, error),
        }
    }

    fn resume(&mut self, entry: Entry, written: u64) -> io::Result<()> {
        self.note_broken(&entry);
        let place = self.dir.below(&self.journal.unfinished_name(entry.id));
        let reopen = || {
            let file = system().open(&place, Purpose::Update)?;
            let replaced =
                || io::Error::other("its temporary file was replaced during the restore");
            is_own_file(&file.stat()?).then_some(file).ok_or_else(replaced)
        };

        match reopen() {
            Ok(file) => {
                let file = Some(file);
                self.unnamed =
                    Some(Unnamed { entry, place, file, loss: None, written, recorded: written });
                Ok(())
            }
            Err(error) => self.refused(&entry, error),
        }
    }

    fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let Some(Unnamed { file: Some(file), written, recorded, .. }) = &mut self.unnamed else {
            return Ok(());
        };

        self.counts.bytes += bytes.len() as u64;
        *written += bytes.len() as u64;
        let is_due = *written - *recorded >= shrunk!(CHECKPOINT_BYTES, 8 << 10);
        let done =
            file.write(at, bytes).and_then(|()| if is_due { self.checkpoint() } else { Ok(()) });
        done.or_else(|error| {
            let Unnamed { entry, place, .. } = self.unnamed.take().expect("a file is open");
            let _ = system().remove(&place, false);
            self.refused(&entry, error)
        })
    }

    fn end(&mut self) -> io::Result<()> {
        let Some(mut unnamed) = self.unnamed.take() else { return Ok(()) };
        match self.complete(&mut unnamed) {
            Ok(()) => {
                let dir = self.open.last_mut().expect("a directory is open");
                dir.partial.extend(unnamed.loss.is_some().then_some(unnamed));
                Ok(())
            }
            Err(error) => {
                let _ = system().remove(&unnamed.place, false);
                self.refused(&unnamed.entry, error)
            }
        }
    }

    fn complete(&mut self, unnamed: &mut Unnamed) -> io::Result<()> {
        let Unnamed { entry, place, file, loss, .. } = unnamed;
        if let Some(file) = file.take() {
            file.set_len(entry.inode.size)?;
            file.close()?;
        }
        if loss.is_some() {
            return Ok(());
        }

        let name = self.dir.join(entry.name());
        let replaces = self.replaces(entry, &name);
        let stays_private = replaces && is_private_object(&name);
        if stays_private {
            entry.inode.mode &= !libc::S_IRWXO;
        }
        self.give(entry, place);
        if stays_private {
            mark_private(place)?;
        }
        system().rename(place, &name, replaces)?;
        self.broken.remove(&entry.id);
        self.linked.remove(&entry.id);
        let _ = self.note_link(entry, &name);
        self.counts.names += 1;
        Ok(())
    }

    fn replaces(&self, entry: &Entry, name: &Path) -> bool {
        match self.options.replacing {
            Replacing::Nothing => false,
            Replacing::Everything => true,
            restored => system().stat(name).is_ok_and(|found| restored.covers(entry, &found)),
        }
    }

    fn link(&mut self, entry: &Entry, first: &Path) -> io::Result<()> {
        if self.broken.contains(&entry.id) {
            return Err(io::Error::other(format!(
                "it is a hard link to {}, which could not be restored",
                first.display()
            )));
        }
        let first = reach(&self.top.join("."), first)?;
        let (place, ()) = self.temporary(entry, |place| system().link(&first, place))?;
        let name = self.dir.join(entry.name());
        let named = system().rename(&place, &name, self.replaces(entry, &name));
        named.inspect_err(|_| _ = system().remove(&place, false))?;
        self.counts.names += 1;
        Ok(())
    }
}
