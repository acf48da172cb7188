//! Carries out the steps of a restore in a directory.
//!
//! An inode gets its name only when it is complete, so a restore can be repeated after a kill. No path
//! follows a symbolic link below the top, whether the copy or another user has made it.

use super::Step;
use super::attributes::{self, stat_of};
use super::journal::Journal;
use super::presence::{Presence, Replacing, check_present, is_own_file};
use crate::{Entry, Error, Harm};
use mooseng_core::posix::xattrs::CLASS;
use mooseng_core::seam::paths::{Entered, OpenFile, Purpose, system};
use mooseng_trees::{is_private_object, is_public_bucket, mark_private, reach};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The mode of a directory that a restore has made and not finished.
const UNFINISHED: u32 = 0o1700;
/// A file that lacks bytes gets this behind its name.
const PARTIAL: &str = ".partial";
/// The journal records the progress in a file after so many bytes.
const CHECKPOINT_BYTES: u64 = 32 << 20;

/// What a restore has done.
#[derive(Clone, Copy, Debug, Default)]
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

/// A directory that a restore has entered.
struct OpenDir {
    /// It gets the copy's attributes.
    is_own: bool,
    /// The storage class that its new files inherit, by the id in the copy.
    class: u32,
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

/// If a directory is the root of a volume, makes that volume, and returns whether it is still empty.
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
    options: Options,
    journal: Journal,
    /// The store has not handed out some object, so a later attempt may restore more of this copy.
    is_worth_repeating: bool,
    /// Is told each name that is not restored, and why.
    tell: T,
    /// The innermost open directory.
    dir: Entered,
    open: Vec<OpenDir>,
    /// The directories that will shut the caller out. They wait, because a later hard link may lead
    /// into them.
    closed: Vec<Entry>,
    /// The depth of the steps in a directory that could not be entered.
    skipped: usize,
    unnamed: Option<Unnamed>,
    /// The inodes with several names whose latest attempt has failed.
    broken: BTreeSet<u64>,
    pub counts: Counts,
}

impl<T: FnMut(&Path, &str)> Target<T> {
    /// `top` is held by a descriptor. Saves the journal.
    pub fn new(top: Entered, options: Options, journal: Journal, tell: T) -> Target<T> {
        if options.is_new {
            // Without the mark the directory keeps its attributes, which is safe.
            let _ = system().chmod(&top.join("."), UNFINISHED);
        }
        // A user may restore a subdirectory without the right to write to the top.
        let _ = journal.save();
        Target {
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
            counts: Counts::default(),
        }
    }

    /// Records the progress in the open file, for a restore that cannot go on now.
    pub fn checkpoint(&mut self) -> io::Result<()> {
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

    fn note_loss(&mut self, loss: &Error) {
        self.is_worth_repeating |=
            matches!(loss, Error::Lost { harm: Harm::Withheld(_) | Harm::Unreadable(_), .. });
    }

    fn present(&mut self, entry: &Entry, presence: Presence) {
        let checked = match presence {
            Presence::Same => check_present(entry, &self.dir.join(entry.name())),
            _ => Err("the target has another file of this name".to_owned()),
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
            StorageFull | QuotaExceeded | ReadOnlyFilesystem => return Err(error),
            AlreadyExists => self.present(entry, Presence::Other),
            _ => self.fail(&entry.path, &error.to_string()),
        }
        Ok(())
    }

    fn enter(&mut self, dir: &Entry) -> io::Result<()> {
        let name = dir.name();
        let place = self.dir.join(if self.open.is_empty() { ".".as_ref() } else { name });
        if let Some(cluster) = self.options.cluster.as_mut().filter(|_| !self.open.is_empty())
            && (cluster.make_volume)(dir)?
        {
            system().chmod(&place, UNFINISHED)?;
            self.counts.names += 1;
        }

        let overwrites = self.options.replacing == Replacing::Everything
            && dir.path.starts_with(&self.options.only);
        let is_own = match system().stat(&place) {
            Ok(found) if found.is_dir() => {
                if overwrites && found.mode & 0o700 != 0o700 {
                    system().chmod(&place, found.mode | 0o700)?;
                }
                overwrites || (found.mode & 0o5777, found.uid) == (UNFINISHED, system().user())
            }
            found => {
                if found.is_ok() && overwrites {
                    system().remove(&place, false)?;
                }
                system().mkdir(&place)?;
                // Some filesystems have no modes.
                let _ = system().chmod(&place, UNFINISHED);
                self.counts.names += 1;
                true
            }
        };
        self.counts.public_buckets += u64::from(is_public_bucket(&place));
        self.dir = system().hold(&self.dir.join("."), name)?;
        if is_own {
            self.choose_class(dir, &self.dir.join("."));
        }
        self.open.push(OpenDir { is_own, class: dir.inode.class.unwrap_or(0) });
        Ok(())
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
            self.fail(&entry.path, &format!("it cannot get the storage class {name}: {why}"));
        }
    }

    fn leave(&mut self, dir: &Entry) -> io::Result<()> {
        let is_own = self.open.pop().is_some_and(|dir| dir.is_own);
        if self.journal.is_resumed {
            self.remove_leftovers();
        }

        let Some(parent) = dir.path.parent() else {
            if !self.is_worth_repeating {
                self.journal.remove()?;
            }
            for closed in std::mem::take(&mut self.closed) {
                self.give(&closed, &reach(&self.top.join("."), &closed.path)?);
            }
            // With the journal in it, the top is finished by the attempt that removes that.
            if is_own && !self.is_worth_repeating {
                self.give(dir, &self.top.join("."));
            }
            return Ok(());
        };
        self.dir = system().hold(&self.top.join("."), parent)?;
        if is_own && dir.inode.mode & 0o100 == 0 && system().user() != 0 {
            self.closed.push(dir.clone());
        } else if is_own {
            self.give(dir, &self.dir.join(dir.name()));
        }
        Ok(())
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
            Err(error) => self.fail(&entry.path, &format!("its attributes cannot be set: {error}")),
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
            let replaced = || io::Error::other("its unfinished file was replaced");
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
        let is_due = *written - *recorded >= CHECKPOINT_BYTES;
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
        self.complete(&mut unnamed).or_else(|error| {
            let _ = system().remove(&unnamed.place, false);
            self.refused(&unnamed.entry, error)
        })
    }

    fn complete(&mut self, unnamed: &mut Unnamed) -> io::Result<()> {
        let Unnamed { entry, place, file, loss, .. } = unnamed;
        if let Some(file) = file.take() {
            file.set_len(entry.inode.size)?;
            file.close()?;
        }
        let name = self.dir.join(entry.name());
        if let Some(loss) = loss {
            // The file keeps mode 600 and gets another name, so that no program takes it for the whole one.
            let mut partial = name.into_os_string();
            partial.push(PARTIAL);
            let rest = match system().rename(place, partial.as_ref(), false) {
                Ok(()) => format!("; the rest is in the file with {PARTIAL} behind its name"),
                Err(_) => system().remove(place, false).map(|()| String::new())?,
            };
            self.fail(&entry.path, &format!("it lacks bytes: {loss}{rest}"));
            return Ok(());
        }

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
                "it is a hard link of {}, which has failed",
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
