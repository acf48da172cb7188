//! A directory of the local file system. All access is relative to its open descriptor, so renaming
//! the directory or mounting something over it does not redirect a running process.

use super::super::disk::{Device, Disk, DiskFile, DiskLock, OpenMode, Space, check_path};
use super::file::RealFile;
use rustix::fs::{AtFlags, Dir, FileType, FlockOperation, Gid, IFlags, Mode, OFlags, Uid};
use rustix::io::Errno;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Credentials, logs and tables hold private keys.
const FILE_MODE: Mode = Mode::from_raw_mode(0o600);
const DIR_MODE: Mode = Mode::from_raw_mode(0o750);

pub struct RealDisk {
    root: OwnedFd,
    path: PathBuf,
    /// Other users may be able to make files in the directory.
    is_shared: bool,
    /// The user and the group that get the files which root makes here.
    owner: Option<(Uid, Gid)>,
    /// The file system may compress the files.
    is_compressed: bool,
}

impl RealDisk {
    /// Opens an existing directory. A missing one is an error (`NotFound`) and is never created,
    /// because an unmounted disk must not look like an empty one.
    pub fn open(path: impl AsRef<Path>) -> io::Result<Arc<RealDisk>> {
        let path = path.as_ref().to_path_buf();
        let root = rustix::fs::open(
            &path,
            OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        Ok(Arc::new(RealDisk { root, path, is_shared: false, owner: None, is_compressed: false }))
    }

    /// Creates the directory and its missing parents durably, then opens it. Succeeds if it exists.
    pub fn create(path: impl AsRef<Path>) -> io::Result<Arc<RealDisk>> {
        make_durable_dir(path.as_ref())?;
        RealDisk::open(path)
    }

    /// [`RealDisk::create`] for a directory in which other users may make files. It opens no file
    /// that another user could have open, or that has a second name (`PermissionDenied`).
    pub fn create_shared(path: impl AsRef<Path>) -> io::Result<Arc<RealDisk>> {
        let made = RealDisk::create(path)?;
        Ok(Arc::new(RealDisk {
            root: made.root.try_clone()?,
            path: made.path.clone(),
            is_shared: true,
            owner: None,
            is_compressed: false,
        }))
    }

    /// The same directory as that of a daemon. If root runs the daemon there, new files belong to
    /// the directory's owner, so that the service can open them later. btrfs compresses neither
    /// files that overwrite in place nor direct writes, so a disk that `is_compressed` has none.
    pub fn for_its_owner(&self, is_compressed: bool) -> io::Result<Arc<RealDisk>> {
        let owner = owner_to_keep(&rustix::fs::fstat(&self.root)?);
        let root = self.root.try_clone()?;
        let path = self.path.clone();
        Ok(Arc::new(RealDisk { root, path, is_shared: false, owner, is_compressed }))
    }

    /// The same directory, for replacing this file, which need not exist. If root replaces it, it
    /// keeps its owner, so that the owner can still read it.
    pub fn for_owner_of(&self, name: &str) -> io::Result<Arc<RealDisk>> {
        let stat = rustix::fs::statat(&self.root, name, AtFlags::SYMLINK_NOFOLLOW);
        let owner = stat.ok().as_ref().and_then(owner_to_keep);
        let root = self.root.try_clone()?;
        Ok(Arc::new(RealDisk { root, path: self.path.clone(), owner, ..*self }))
    }

    /// A failure is no error, because some file systems let not even root change owners.
    fn hand_over(&self, new: &OwnedFd) {
        if let Some((user, group)) = self.owner {
            _ = rustix::fs::fchown(new, Some(user), Some(group));
        }
    }

    /// Opens a file, and judges what was opened, because the name may lead to another file a moment
    /// later.
    fn open_file(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        check_path(path)?;
        let flags = flags | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let open = |flags| rustix::fs::openat(&self.root, path, flags, FILE_MODE);
        // A chunkserver's start reads every replica, and their new access times would hold up all
        // syncs of the file system.
        let fd = match open(flags | OFlags::NOATIME) {
            // Only a file's owner may keep its access time.
            Err(Errno::PERM) => open(flags),
            opened => opened,
        }?;
        let stat = rustix::fs::fstat(&fd)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(Errno::ISDIR.into());
        }
        // The owner of the directory must not get a file of root's by linking it here.
        if flags.contains(OFlags::CREATE) && (stat.st_uid, stat.st_size, stat.st_nlink) == (0, 0, 1)
        {
            self.hand_over(&fd);
        }
        let is_own =
            || stat.st_uid == rustix::process::geteuid().as_raw() && stat.st_mode & 0o077 == 0;
        if self.is_shared && !(is_own() && stat.st_nlink == 1) {
            let why = format!(
                "{path} is owned by another user, is accessible to other users, or has more than \
                 one hard link"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        Ok(fd)
    }

    fn open_dir(&self, dir: &str) -> io::Result<OwnedFd> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let name = if dir.is_empty() { "." } else { dir };
        Ok(rustix::fs::openat(&self.root, name, flags, Mode::empty())?)
    }
}

fn make_durable_dir(path: &Path) -> io::Result<()> {
    let parent = match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => return Ok(()),
    };
    match rustix::fs::mkdir(path, DIR_MODE) {
        Ok(()) => {}
        Err(Errno::EXIST) => return Ok(()),
        Err(Errno::NOENT) => {
            make_durable_dir(parent)?;
            rustix::fs::mkdir(path, DIR_MODE)?;
        }
        Err(error) => return Err(error.into()),
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::fsync(rustix::fs::open(parent, flags, Mode::empty())?)?;
    Ok(())
}

/// The owner of a file, if that is another user and this process is root.
fn owner_to_keep(stat: &rustix::fs::Stat) -> Option<(Uid, Gid)> {
    (rustix::process::geteuid().is_root() && stat.st_uid != 0)
        .then(|| (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid)))
}

impl Disk for RealDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let flags = match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::Write => OFlags::RDWR,
            OpenMode::Create => OFlags::RDWR | OFlags::CREATE,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        };
        let writes_directly = mode != OpenMode::Read && !self.is_compressed;
        Ok(Arc::new(RealFile::new(self.open_file(path, flags)?, writes_directly)))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        check_path(path)?;
        match rustix::fs::statat(&self.root, path, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn is_private(&self, path: &str) -> io::Result<bool> {
        check_path(path)?;
        Ok(rustix::fs::statat(&self.root, path, AtFlags::empty())?.st_mode & 0o077 == 0)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        check_dir(dir)?;
        let mut names = Vec::new();
        for entry in Dir::read_from(self.open_dir(dir)?)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name != "." && name != ".." {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, dir: &str) -> io::Result<()> {
        check_path(dir)?;
        let ends = dir.match_indices('/').map(|(at, _)| at).chain([dir.len()]);
        for end in ends {
            match rustix::fs::mkdirat(&self.root, &dir[..end], DIR_MODE) {
                Ok(()) if self.owner.is_some() => {
                    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                    self.hand_over(&rustix::fs::openat(
                        &self.root,
                        &dir[..end],
                        flags,
                        Mode::empty(),
                    )?);
                }
                Ok(()) | Err(Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.open_dir(dir).map(drop)
    }

    fn keep_blocks(&self) {
        let in_place = !self.is_compressed;
        if let Err(error) = self.open_dir("").and_then(|root| keep_blocks(&root, in_place)) {
            tracing::debug!(%error, "{}: cannot set whether files overwrite in place", self.describe());
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        check_path(path)?;
        Ok(rustix::fs::unlinkat(&self.root, path, AtFlags::empty())?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_path(from)?;
        check_path(to)?;
        Ok(rustix::fs::renameat(&self.root, from, &self.root, to)?)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        check_dir(dir)?;
        let opened = (!dir.is_empty()).then(|| self.open_dir(dir)).transpose()?;
        // Callers repeat a call that failed with ENOMEM, because then the directory was not opened
        // (`is_out_of_files`). A failed fsync must not be repeated, so it gives another error.
        rustix::fs::fsync(opened.as_ref().unwrap_or(&self.root)).map_err(|error| match error {
            Errno::NOMEM => Errno::IO.into(),
            error => error.into(),
        })
    }

    fn space(&self) -> io::Result<Space> {
        let stat = rustix::fs::fstatvfs(&self.root)?;
        Ok(Space {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            free_inodes: (stat.f_files > 0).then_some(stat.f_ffree),
        })
    }

    fn device(&self) -> Device {
        let Ok(stat) = rustix::fs::fstat(&self.root) else { return Device::default() };
        let kind =
            super::host::is_rotational(stat.st_dev).map_or("", |is| if is { "hdd" } else { "ssd" });
        let boot = super::boot_id().replace('-', "");
        let boot = boot.get(..16).and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let (name, serial) = super::host::name_and_serial(stat.st_dev);
        Device {
            name,
            serial,
            is_root: rustix::fs::stat("/").is_ok_and(|root| root.st_dev == stat.st_dev),
            is_copy_on_write: is_btrfs(&self.root),
            kind: kind.to_owned(),
            filesystem: boot.map_or(0, |boot| boot ^ stat.st_dev),
            encryption: super::encryption::of(&self.root),
        }
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        let fd = match self.open_file(path, OFlags::RDWR | OFlags::CREATE) {
            // A lock needs no right to write.
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
                self.open_file(path, OFlags::RDONLY).map_err(|_| error)
            }
            opened => opened,
        }?;
        rustix::fs::flock(&fd, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock { _fd: fd }))
    }

    fn describe(&self) -> String {
        self.path.display().to_string()
    }

    fn location(&self) -> Vec<u8> {
        self.path.canonicalize().unwrap_or_default().into_os_string().into_encoded_bytes()
    }
}

/// Sets or clears the flag NOCOW on a directory and all directories below. New files inherit it; a
/// file that has content already keeps its own.
fn keep_blocks(dir: &OwnedFd, in_place: bool) -> io::Result<()> {
    let changed = rustix::fs::ioctl_getflags(dir).and_then(|flags| {
        if flags.contains(IFlags::NOCOW) == in_place {
            return Ok(false);
        }
        // A file cannot be both compressed and NOCOW.
        let (off, on) = match in_place {
            true => (IFlags::COMPRESSED, IFlags::NOCOW),
            false => (IFlags::NOCOW, IFlags::empty()),
        };
        rustix::fs::ioctl_setflags(dir, (flags - off) | on)?;
        // Some file systems accept the flag and do not store it.
        Ok(rustix::fs::ioctl_getflags(dir)?.contains(IFlags::NOCOW) == in_place)
    });
    match changed {
        Ok(true) => {}
        Ok(false) => return Ok(()),
        // File systems that overwrite in place do not know the flag and do not need it.
        Err(Errno::NOTTY | Errno::OPNOTSUPP | Errno::INVAL | Errno::NOSYS) => return Ok(()),
        Err(error) => return Err(error.into()),
    }
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if entry.file_type() == FileType::Directory && name != c"." && name != c".." {
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            keep_blocks(&rustix::fs::openat(dir, name, flags, Mode::empty())?, in_place)?;
        }
    }
    Ok(())
}

fn is_btrfs(dir: &OwnedFd) -> bool {
    const MAGIC: u32 = 0x9123_683e;
    rustix::fs::fstatfs(dir).is_ok_and(|stat| stat.f_type as u32 == MAGIC)
}

fn check_dir(dir: &str) -> io::Result<()> {
    if dir.is_empty() { Ok(()) } else { check_path(dir) }
}

/// A flock(2) lock. The kernel releases it with the descriptor, even when the process is killed.
struct RealLock {
    _fd: OwnedFd,
}

impl DiskLock for RealLock {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, clippy::disallowed_types)]
    fn a_read_leaves_the_access_time() {
        let name = format!("mooseng-atime-{:x}", crate::seam::rng::random_u64());
        let path = std::env::temp_dir().join(name);
        let disk = RealDisk::create(&path).unwrap();
        std::fs::write(path.join("file"), "x").unwrap();
        let old = std::fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH);
        std::fs::File::open(path.join("file")).unwrap().set_times(old).unwrap();
        disk.open("file", OpenMode::Read).unwrap().read_exact_at(0, &mut [0]).unwrap();
        let accessed = std::fs::metadata(path.join("file")).unwrap().accessed().unwrap();
        std::fs::remove_dir_all(path).unwrap();
        assert_eq!(accessed, std::time::UNIX_EPOCH);
    }

    /// With TMPDIR on btrfs this tests that new files get the flag; on other file systems, that the
    /// call does no harm.
    #[test]
    #[allow(clippy::disallowed_methods)]
    fn new_files_overwrite_in_place() {
        let name = format!("mooseng-in-place-{:x}", crate::seam::rng::random_u64());
        let path = std::env::temp_dir().join(name);
        let disk = RealDisk::create(&path).unwrap();
        disk.create_dir("old/older").unwrap();
        disk.keep_blocks();
        disk.create_dir("new").unwrap();
        let is_btrfs = is_btrfs(&disk.root);
        for path in ["file", "old/older/file", "new/file"] {
            let file = disk.open(path, OpenMode::CreateNew).unwrap();
            file.write_at(0, b"bytes").unwrap();
            let open = rustix::fs::openat(&disk.root, path, OFlags::RDONLY, Mode::empty()).unwrap();
            let flags = rustix::fs::ioctl_getflags(&open);
            let in_place = flags.is_ok_and(|flags| flags.contains(IFlags::NOCOW));
            assert!(in_place || !is_btrfs, "{path}");
        }
        std::fs::remove_dir_all(&path).unwrap();
    }
}
