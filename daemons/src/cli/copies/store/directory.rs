//! A directory as a store.
//!
//! New files and folders get the owner and the permissions of the store's directory, whatever the caller
//! and its umask are. So a command that root runs by hand does not lock out the user of a timer.

use async_trait::async_trait;
use bytes::Bytes;
use mooseng_core::seam::{self, rng::random_u64};
use mooseng_offsite::store::{Failure, Store};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, RenameFlags};
use rustix::io::Errno;
use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Follows the name of an object that is being written.
const UNFINISHED: char = '#';

#[derive(Clone)]
pub(in crate::cli::copies) struct Directory {
    /// Absolute, and without links.
    pub path: Arc<PathBuf>,
}

impl Directory {
    pub fn open(path: &Path) -> io::Result<Directory> {
        Ok(Directory { path: Arc::new(path.join(".").canonicalize()?) })
    }

    /// Removes the files that killed commands have left, for manifests up to this number.
    pub fn remove_unfinished(&self, upto: u64) {
        for folder in ["packs", "mirrors", "copies", "prunes", "ballots"] {
            let Ok(dir) = self.folder(folder) else { continue };
            for name in names_in(&dir).unwrap_or_default() {
                // Only a rival of this `prune` could still be writing a pruning.
                let is_pruning = folder == "prunes" || name.starts_with("prunes-");
                let digits = name.trim_start_matches("copies-").get(..10);
                let number = digits.and_then(|digits| digits.parse::<u64>().ok());
                if name.contains(UNFINISHED) && (is_pruning || number.is_some_and(|it| it <= upto))
                {
                    let _ = rustix::fs::unlinkat(&dir, name, AtFlags::empty());
                }
            }
        }
    }

    fn folder(&self, name: &str) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(rustix::fs::open(self.path.join(name), flags, Mode::empty())?.into())
    }

    fn create(&self, name: &str, parts: &[Bytes]) -> io::Result<()> {
        let (folder, name) = name.split_once('/').ok_or(ErrorKind::InvalidInput)?;
        let top = self.folder(".")?;
        let like = top.metadata()?;
        match rustix::fs::mkdirat(&top, folder, Mode::RWXU) {
            Ok(()) => sync_folder(&top)?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        // The store's owner must not get a directory elsewhere by making the folder a link to it.
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        if let Ok(own) = rustix::fs::openat(&top, folder, flags, Mode::empty()).map(File::from)
            && own.metadata()?.uid() == rustix::process::geteuid().as_raw()
        {
            adapt(&own, &like, 0o2775);
        }

        let dir = self.folder(folder)?;
        let unfinished = format!("{name}{UNFINISHED}{}", random_u64());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(&dir, &unfinished, flags, Mode::RUSR)?);
        adapt(&file, &like, 0o664);

        let written = parts.iter().try_for_each(|part| file.write_all(part));
        let named = written
            .and_then(|()| file.sync_all())
            .and_then(|()| Ok(give_name(&dir, &unfinished, name)?));
        let _ = rustix::fs::unlinkat(&dir, &unfinished, AtFlags::empty());
        named.and_then(|()| sync_folder(&dir))
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        let mut file = File::open(self.path.join(name))?;
        file.seek(SeekFrom::Start(range.start))?;
        let len = range.end - range.start;
        let mut bytes = Vec::with_capacity(len as usize);
        file.take(len).read_to_end(&mut bytes)?;
        Ok(bytes.into())
    }

    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let dir = match self.folder(folder) {
            // The store's disk may have been unmounted.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return self.folder(".").map(|_| Vec::new());
            }
            other => other?,
        };

        let mut listed = Vec::new();
        for name in names_in(&dir)? {
            let path = format!("{folder}/{name}");
            if path.as_str() <= after || name.contains(UNFINISHED) {
                continue;
            }
            match rustix::fs::statat(&dir, &name, AtFlags::empty()) {
                Ok(found) if FileType::from_raw_mode(found.st_mode) == FileType::RegularFile => {
                    listed.push((path, found.st_size.cast_unsigned()));
                }
                Ok(_) | Err(Errno::NOENT) => {}
                // One inode on a bad sector must not hide the other objects. It counts as cut short.
                Err(Errno::IO | Errno::UCLEAN | Errno::BADMSG) => listed.push((path, 0)),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(listed)
    }
}

fn names_in(dir: &File) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(dir)? {
        names.extend(entry?.file_name().to_str().map(str::to_owned));
    }
    Ok(names)
}

/// Gives the owner, the group and those permissions of `like` that are in `mask`. Only root may give a
/// file away, and some filesystems have no owners, so errors do not count.
fn adapt(file: &File, like: &Metadata, mask: u32) {
    let _ = fchown(file, Some(like.uid()), Some(like.gid()))
        .or_else(|_| fchown(file, None, Some(like.gid())));
    let _ = file.set_permissions(Permissions::from_mode(like.mode() & mask | mask & 0o700));
}

/// Gives a file its name, unless that is taken.
fn give_name(dir: &File, from: &str, to: &str) -> Result<(), Errno> {
    let unless_taken = |error| if error == Errno::EXIST { Err(error) } else { Ok(()) };
    // NFS has only links, exFAT has only renames, and some FUSE filesystems have neither kind.
    let Err(error) = rustix::fs::linkat(dir, from, dir, to, AtFlags::empty()) else {
        return Ok(());
    };
    unless_taken(error)?;
    let Err(error) = rustix::fs::renameat_with(dir, from, dir, to, RenameFlags::NOREPLACE) else {
        return Ok(());
    };
    unless_taken(error)?;
    rustix::fs::renameat(dir, from, dir, to)
}

/// Some network filesystems cannot sync a directory, and need not.
fn sync_folder(dir: &File) -> io::Result<()> {
    dir.sync_all().or_else(|error| match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

fn failure(error: &io::Error) -> Failure {
    use ErrorKind::*;
    let with = |remedy| format!("{error}; {remedy}");
    match error.kind() {
        NotFound => Failure::Missing,
        AlreadyExists => Failure::Exists,
        StorageFull | QuotaExceeded => {
            Failure::Full(with("free up space on the repository's disk"))
        }
        PermissionDenied => Failure::Withheld(with("check the repository's permissions")),
        TimedOut
        | StaleNetworkFileHandle
        | HostUnreachable
        | NetworkUnreachable
        | NetworkDown
        | NotConnected
        | ConnectionReset
        | ConnectionAborted => Failure::Unreachable(with("check the connection to the repository")),
        _ if is_bad_medium(error) => Failure::Unreadable(with("check the repository's disk")),
        _ => Failure::Other(with("check the repository and run the command again")),
    }
}

fn is_bad_medium(error: &io::Error) -> bool {
    let errors = [Errno::IO, Errno::UCLEAN, Errno::BADMSG, Errno::NODATA, Errno::ILSEQ];
    Errno::from_io_error(error).is_some_and(|errno| errors.contains(&errno))
}

#[async_trait]
impl Store for Directory {
    async fn create(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Failure> {
        let (dir, name) = (self.clone(), name.to_owned());
        seam::blocking(move || dir.create(&name, &parts)).await.map_err(|error| failure(&error))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, Failure> {
        let (dir, name) = (self.clone(), name.to_owned());
        seam::blocking(move || dir.read(&name, range)).await.map_err(|error| failure(&error))
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<(String, u64)>, Failure> {
        let (dir, folder, after) = (self.clone(), folder.to_owned(), after.to_owned());
        let listed = seam::blocking(move || dir.list(&folder, &after)).await;
        listed.map_err(|error| match failure(&error) {
            Failure::Missing => Failure::Other(format!("{error}; mount the repository's disk")),
            other => other,
        })
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.path.join(name);
        match seam::blocking(move || std::fs::remove_file(path)).await {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(failure(&error)),
            _ => Ok(()),
        }
    }
}
