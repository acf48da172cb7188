//! Carries out the steps of a restore in a directory.
//!
//! An inode gets its name only when it is complete, so a restore can be repeated after a kill. No path
//! follows a symbolic link below the top, whether the copy or another user has made it.

use super::{Presence, Step};
use crate::Entry;
use mooseng_core::seam::paths::{Entered, OpenFile, Purpose, Stat, system};
use mooseng_trees::{
    drop_s3_settings, give_attributes, is_private_object, is_public_bucket, mark_private, reach,
};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The mode of a directory that a restore has made and not finished.
const UNFINISHED: u32 = 0o1700;
/// A file that lacks bytes gets this behind its name.
const PARTIAL: &str = ".partial";

/// What a restore has done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Names that it has made, and the bytes that it has written.
    pub names: u64,
    pub bytes: u64,
    /// Names that the target had already, with the same size and mtime.
    pub present: u64,
    /// Names under which the target has something else.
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
    loss: Option<String>,
}

/// The directory that gets a copy.
pub struct Target<T> {
    top: Entered,
    overwrites: bool,
    /// Is told each name that is not restored, and why.
    tell: T,
    /// The innermost open directory.
    dir: Entered,
    /// For each open directory: whether it gets the copy's attributes.
    is_own: Vec<bool>,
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

fn stat_of(Entry { inode, .. }: &Entry) -> Stat {
    Stat {
        dev: 0,
        ino: 0,
        mode: inode.mode,
        nlink: inode.nlink.into(),
        uid: inode.uid,
        gid: inode.gid,
        rdev: inode.rdev.into(),
        size: inode.size,
        blocks: 0,
        atime_ns: inode.atime_ns,
        mtime_ns: inode.mtime_ns,
        ctime_ns: 0,
        born_ns: None,
    }
}

fn last_name(entry: &Entry) -> &Path {
    entry.path.file_name().unwrap_or_default().as_ref()
}

/// Tells what lies under each name of a copy below `top`.
pub fn presence(top: Entered, overwrites: bool) -> impl FnMut(&Entry) -> Presence {
    let mut last: Option<(PathBuf, Option<Entered>)> = None;
    move |entry| {
        let Some(parent) = entry.path.parent().filter(|_| !overwrites) else {
            return Presence::Wanted;
        };
        last.take_if(|(path, _)| path != parent);
        let (_, dir) =
            last.get_or_insert_with(|| (parent.into(), system().hold(&top.join("."), parent).ok()));
        let version = |it: &Stat| (it.mode & libc::S_IFMT, it.size, it.mtime_ns);
        match dir.as_ref().map(|dir| system().stat(&dir.join(last_name(entry)))) {
            Some(Ok(found)) if version(&found) == version(&stat_of(entry)) => Presence::Same,
            Some(Ok(_)) => Presence::Other,
            _ => Presence::Wanted,
        }
    }
}

impl<T: FnMut(&Path, &str)> Target<T> {
    /// `top` is held by a descriptor. It gets the attributes of the volume's root if it `is_new`.
    pub fn new(top: Entered, is_new: bool, overwrites: bool, tell: T) -> Target<T> {
        if is_new {
            // Without the mark the directory keeps its attributes, which is safe.
            let _ = system().chmod(&top.join("."), UNFINISHED);
        }
        Target {
            dir: top.clone(),
            top,
            overwrites,
            tell,
            is_own: Vec::new(),
            closed: Vec::new(),
            skipped: 0,
            unnamed: None,
            broken: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    /// Fails only if no further step can succeed, as on a full disk.
    pub fn apply(&mut self, step: Step) -> io::Result<()> {
        if self.skipped > 0 {
            match step {
                Step::Enter(_) => self.skipped += 1,
                Step::Leave(_) => self.skipped -= 1,
                Step::Begin(entry) => self.note_broken(&entry),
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
            Step::Bytes(at, bytes) => self.write(at, &bytes),
            Step::Lacks(why) => {
                self.unnamed.iter_mut().for_each(|it| _ = it.loss.get_or_insert(why.clone()));
                Ok(())
            }
            Step::End => self.end(),
            Step::Link(entry, first) => {
                self.link(&entry, &first).or_else(|error| self.refused(&entry, error))
            }
            Step::Present(path, presence) => {
                self.present(&path, presence);
                Ok(())
            }
            Step::Lost(path, loss) => {
                self.fail(&path, &loss.to_string());
                Ok(())
            }
        }
    }

    fn present(&mut self, path: &Path, presence: Presence) {
        if presence == Presence::Same {
            self.counts.present += 1;
        } else {
            self.counts.taken += 1;
            (self.tell)(path, "the target has another file of this name");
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
            AlreadyExists => self.present(&entry.path, Presence::Other),
            _ => self.fail(&entry.path, &error.to_string()),
        }
        Ok(())
    }

    fn enter(&mut self, dir: &Entry) -> io::Result<()> {
        let name = last_name(dir);
        let place = self.dir.join(if self.is_own.is_empty() { ".".as_ref() } else { name });
        let is_own = match system().stat(&place) {
            Ok(found) if found.is_dir() => {
                if self.overwrites && found.mode & 0o700 != 0o700 {
                    system().chmod(&place, found.mode | 0o700)?;
                }
                self.overwrites || (found.mode & 0o5777, found.uid) == (UNFINISHED, system().user())
            }
            found => {
                if found.is_ok() && self.overwrites {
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
        self.is_own.push(is_own);
        Ok(())
    }

    fn leave(&mut self, dir: &Entry) -> io::Result<()> {
        let is_own = self.is_own.pop() == Some(true);
        let Some(parent) = dir.path.parent() else {
            for closed in std::mem::take(&mut self.closed) {
                self.give(&closed, &reach(&self.top.join("."), &closed.path)?)?;
            }
            return if is_own { self.give(dir, &self.top.join(".")) } else { Ok(()) };
        };
        self.dir = system().hold(&self.top.join("."), parent)?;
        if is_own && dir.inode.mode & 0o100 == 0 && system().user() != 0 {
            self.closed.push(dir.clone());
        } else if is_own {
            self.give(dir, &self.dir.join(last_name(dir)))?;
        }
        Ok(())
    }

    /// An inode whose attributes are refused stays closed to other users.
    fn give(&mut self, entry: &Entry, place: &Path) -> io::Result<()> {
        let found = stat_of(entry);
        let mut xattrs = entry.xattrs.clone();
        self.counts.without_s3_settings += u64::from(drop_s3_settings(&mut xattrs, &found));

        match give_attributes((&found, xattrs), place) {
            Ok(is_whole) => {
                self.counts.reduced += u64::from(!is_whole);
                Ok(())
            }
            Err(error) => {
                let text = format!("its attributes cannot be set: {error}");
                self.refused(entry, io::Error::new(error.kind(), text))
            }
        }
    }

    /// Runs `make` with a free name in the open directory. A repetition takes the same name again.
    fn temporary<R>(
        &self,
        entry: &Entry,
        make: impl Fn(&Path) -> io::Result<R>,
    ) -> io::Result<(Entered, R)> {
        let place = self.dir.below(format!(".mooseng-receiving-{:x}", entry.id).as_ref());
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
        match self.temporary(&entry, make) {
            Ok((place, file)) => self.unnamed = Some(Unnamed { entry, place, file, loss: None }),
            Err(error) => self.refused(&entry, error)?,
        }
        Ok(())
    }

    fn write(&mut self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let Some(Unnamed { file: Some(file), .. }) = &self.unnamed else { return Ok(()) };
        self.counts.bytes += bytes.len() as u64;
        file.write(at, bytes).or_else(|error| {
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

    fn complete(&mut self, Unnamed { entry, place, file, loss }: &mut Unnamed) -> io::Result<()> {
        if let Some(file) = file.take() {
            file.set_len(entry.inode.size)?;
            file.close()?;
        }
        let name = self.dir.join(last_name(entry));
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
        let stays_private = self.overwrites && is_private_object(&name);
        if stays_private {
            entry.inode.mode &= !libc::S_IRWXO;
        }
        self.give(entry, place)?;
        if stays_private {
            mark_private(place)?;
        }
        system().rename(place, &name, self.overwrites)?;
        self.broken.remove(&entry.id);
        self.counts.names += 1;
        Ok(())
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
        let named = system().rename(&place, &self.dir.join(last_name(entry)), self.overwrites);
        named.inspect_err(|_| _ = system().remove(&place, false))?;
        self.counts.names += 1;
        Ok(())
    }
}
