//! The system calls with paths, on Linux.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the seam itself")]

use crate::limits::XATTR_VALUE_BYTES_MAX;
use crate::posix::acl;
use crate::seam::Mono;
use crate::seam::paths::{
    Entered, Listed, Listing, OpenFile, Purpose, Stat, System, Target, below,
};
use rustix::buffer::spare_capacity;
use rustix::fs::{
    Advice, AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, SeekFrom, StatxFlags,
    StatxTimestamp, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::any::Any;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// A longer path is walked once, not by each system call; bytes.
const SHORT_MAX: usize = 512;
/// Linux takes no longer path; bytes.
const PATH_MAX: usize = 4095;
const SECOND_NS: i64 = 1_000_000_000;

/// How many descriptors the process may have, after it has asked for all that it can get.
static DESCRIPTORS: LazyLock<usize> = LazyLock::new(|| {
    let limit = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    raised.map_or(limit.current, |()| limit.maximum).map_or(usize::MAX, |most| most as usize)
});

static HAS_PROC: LazyLock<bool> = LazyLock::new(|| Path::new("/proc/self/fd").is_dir());

/// How many descriptors the paths from [`System::enter`] hold.
static ENTERED: AtomicUsize = AtomicUsize::new(0);

struct Held(OwnedFd);

impl Drop for Held {
    fn drop(&mut self) {
        ENTERED.fetch_sub(1, Relaxed);
    }
}

fn open_path(from: Option<&OwnedFd>, path: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(from.map_or(CWD, AsFd::as_fd), path, flags, Mode::empty())?)
}

/// Follows a link at the end of the path.
fn open_dir(from: Option<&OwnedFd>, path: &[u8]) -> io::Result<OwnedFd> {
    open_path(from, path, OFlags::DIRECTORY)
}

/// Fails with ENOTDIR for a link at the end of the path.
fn open_real_dir(from: Option<&OwnedFd>, path: &OsStr) -> io::Result<OwnedFd> {
    open_path(from, path.as_bytes(), OFlags::DIRECTORY | OFlags::NOFOLLOW)
}

/// Keeps a system call from following a link at the end of its path: `/proc/self/fd` leads to the
/// link itself, and no further.
fn unfollowed<T>(path: &Path, call: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if !*HAS_PROC {
        return call(path);
    }
    let inode = open_path(None, path.as_os_str().as_bytes(), OFlags::NOFOLLOW)?;
    call(format!("/proc/self/fd/{}", inode.as_raw_fd()).as_ref())
}

fn through(dir: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}/.", dir.as_raw_fd()).into()
}

fn ns(seconds: i64, ns: i64) -> i64 {
    let whole = i128::from(seconds) * i128::from(SECOND_NS) + i128::from(ns);
    whole.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// An empty path names `start` itself.
fn stat_exactly(start: impl AsFd, path: &Path) -> io::Result<Stat> {
    let how = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
    let found = rustix::fs::statx(start, path, how, StatxFlags::BASIC_STATS)?;
    let time = |it: StatxTimestamp| ns(it.tv_sec, it.tv_nsec.into());
    Ok(Stat {
        dev: rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor),
        ino: found.stx_ino,
        mode: found.stx_mode.into(),
        nlink: found.stx_nlink.into(),
        uid: found.stx_uid,
        gid: found.stx_gid,
        rdev: rustix::fs::makedev(found.stx_rdev_major, found.stx_rdev_minor),
        size: found.stx_size,
        blocks: found.stx_blocks,
        atime_ns: time(found.stx_atime),
        mtime_ns: time(found.stx_mtime),
        ctime_ns: time(found.stx_ctime),
        born_ns: None,
    })
}

fn stat(found: Metadata) -> Stat {
    let born = found.created().ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
    Stat {
        dev: found.dev(),
        ino: found.ino(),
        mode: found.mode(),
        nlink: found.nlink(),
        uid: found.uid(),
        gid: found.gid(),
        rdev: found.rdev(),
        size: found.size(),
        blocks: found.blocks(),
        atime_ns: ns(found.atime(), found.atime_nsec()),
        mtime_ns: ns(found.mtime(), found.mtime_nsec()),
        ctime_ns: ns(found.ctime(), found.ctime_nsec()),
        born_ns: born.map(|since| since.as_nanos() as i64),
    }
}

impl From<Metadata> for Stat {
    fn from(found: Metadata) -> Stat {
        stat(found)
    }
}

/// An entry of a listing, with the path of its directory.
struct Named(fs::DirEntry, Arc<Path>);

impl Listed for Named {
    fn name(&self) -> OsString {
        self.0.file_name()
    }

    fn stat(&self, is_exact: bool) -> io::Result<Stat> {
        if is_exact {
            // This call only refreshes the cache. The next one reports errors.
            _ = stat_exactly(CWD, &self.1.join(self.name()));
        }
        self.0.metadata().map(stat)
    }
}

impl OpenFile for File {
    fn stat(&self) -> io::Result<Stat> {
        self.metadata().map(stat)
    }

    fn stat_exactly(&self) -> io::Result<Stat> {
        stat_exactly(self, Path::new(""))
    }

    fn has_no_xattrs(&self) -> bool {
        // No name fits into one byte, so any gives ERANGE. For an empty buffer rustix would always
        // report 0 bytes. MooseFS does not list ACLs.
        rustix::fs::flistxattr(self, &mut [0]) == Ok(0)
            && matches!(
                rustix::fs::fgetxattr(self, acl::ACCESS, &mut [0]),
                Err(Errno::NODATA | Errno::OPNOTSUPP)
            )
    }

    fn forget_cached(&self) -> io::Result<()> {
        Ok(rustix::fs::fadvise(self, 0, None, Advice::DontNeed)?)
    }

    fn next_data(&self, at: u64) -> io::Result<Option<u64>> {
        match rustix::fs::seek(self, SeekFrom::Data(at)) {
            Err(Errno::NXIO) => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    fn next_hole(&self, at: u64) -> io::Result<u64> {
        Ok(rustix::fs::seek(self, SeekFrom::Hole(at))?)
    }

    fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; len];
        self.read_exact_at(&mut piece, at).map(|()| piece)
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn copy_to(&self, from: u64, target: &dyn OpenFile, to: u64, len: u64) -> io::Result<u64> {
        let target: &File = (target as &dyn Any).downcast_ref().expect("a file of Linux");
        let from = Some(&mut { from });
        let to = Some(&mut { to });
        Ok(rustix::fs::copy_file_range(self, from, target, to, len as usize)? as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }

    fn close(self: Box<Self>) -> io::Result<()> {
        // SAFETY: the file has given up its descriptor, which is closed only here.
        let is_closed = unsafe { libc::close(self.into_raw_fd()) } == 0;
        if is_closed { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

/// The calls of this process.
pub struct Linux;

impl System for Linux {
    fn user(&self) -> u32 {
        rustix::process::geteuid().as_raw()
    }

    fn threads(&self) -> usize {
        *DESCRIPTORS / 16
    }

    fn now(&self) -> Mono {
        crate::seam::now()
    }

    fn wall_ns(&self) -> i64 {
        crate::seam::wall_ns().cast_signed()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let room = rustix::fs::statvfs(dir)?;
        Ok(room.f_bavail * room.f_frsize)
    }

    fn short(&self, path: &Path) -> io::Result<Entered> {
        let mut rest = path.as_os_str().as_bytes();
        let mut dir = None;
        let is_long = rest.len() > SHORT_MAX && *HAS_PROC;
        while is_long && let Some(slash) = rest.iter().take(PATH_MAX).rposition(|it| *it == b'/') {
            dir = Some(open_dir(dir.as_ref(), &rest[..=slash])?);
            rest = &rest[slash..];
            rest = &rest[rest.iter().take_while(|byte| **byte == b'/').count()..];
        }
        let rest = OsStr::from_bytes(rest);
        Ok(match dir {
            Some(dir) => Entered { path: through(&dir).join(rest), held: Some(Arc::new(dir)) },
            None => Entered::plain(rest.into()),
        })
    }

    fn enter(&self, dir: &Path) -> Option<Entered> {
        // The threads that copy need the remaining descriptors.
        let has_room = *HAS_PROC && ENTERED.load(Relaxed) < *DESCRIPTORS / 8;
        let dir = has_room.then(|| self.short(dir))?.ok()?;
        let held = Held(open_real_dir(None, dir.as_os_str()).ok()?);
        ENTERED.fetch_add(1, Relaxed);
        Some(Entered { path: through(&held.0), held: Some(Arc::new(held)) })
    }

    fn hold(&self, start: &Path, rest: &Path) -> io::Result<Entered> {
        if !*HAS_PROC {
            return Ok(Entered::plain(below(start, rest)));
        }
        let start = if start.as_os_str().is_empty() { Path::new(".") } else { start };
        let mut dir = open_real_dir(None, self.short(start)?.as_os_str())?;
        for name in rest {
            dir = open_real_dir(Some(&dir), name)?;
        }
        Ok(Entered { path: through(&dir), held: Some(Arc::new(dir)) })
    }

    fn real(&self, path: &Path) -> PathBuf {
        // The user may have removed the shell's own directory.
        let by_shell = || std::path::absolute(Path::new(&std::env::var_os("PWD")?).join(path)).ok();
        let resolved = std::path::absolute(path).ok().or_else(by_shell).and_then(|whole| {
            for dir in whole.ancestors() {
                let found = if dir == whole { dir.symlink_metadata() } else { dir.metadata() };
                match found.map_err(|error| error.kind()) {
                    Ok(found) if found.is_dir() => {
                        return Some(dir.canonicalize().ok()?.join(whole.strip_prefix(dir).ok()?));
                    }
                    Ok(_) | Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                    Err(_) => break,
                }
            }
            None
        });
        resolved.unwrap_or_else(|| Path::new(".").join(path)).components().collect()
    }

    fn is_inside(&self, dir: &Path, top: &Stat) -> io::Result<bool> {
        let mut at = open_dir(None, self.short(dir)?.as_os_str().as_bytes())?;
        let mut before = None;
        loop {
            let found = rustix::fs::fstat(&at).map(|it| (it.st_dev, it.st_ino))?;
            if found == (top.dev, top.ino) {
                return Ok(true);
            }
            match open_dir(Some(&at), b"..") {
                Ok(parent) if before != Some(found) => (at, before) = (parent, Some(found)),
                _ => return Ok(false),
            }
        }
    }

    fn stat(&self, path: &Path) -> io::Result<Stat> {
        path.symlink_metadata().map(stat)
    }

    fn stat_exactly(&self, path: &Path) -> io::Result<Stat> {
        stat_exactly(CWD, path)
    }

    fn stat_target(&self, path: &Path) -> io::Result<Stat> {
        path.metadata().map(stat)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Target)>> {
        let named = |entry: fs::DirEntry| {
            let ino = std::os::unix::fs::DirEntryExt::ino(&entry);
            Ok((entry.file_name(), Target { ino, is_dir: entry.file_type()?.is_dir() }))
        };
        unfollowed(dir, Path::read_dir)?.map(|entry| named(entry?)).collect()
    }

    fn open_listing(&self, dir: &Path) -> io::Result<Listing> {
        let entries = unfollowed(dir, Path::read_dir)?;
        let dir = Arc::<Path>::from(dir);
        Ok(Box::new(entries.map(move |entry| Ok(Box::new(Named(entry?, dir.clone())) as _))))
    }

    fn read_link(&self, path: &Path) -> io::Result<PathBuf> {
        path.read_link()
    }

    fn open(&self, path: &Path, purpose: Purpose) -> io::Result<Box<dyn OpenFile>> {
        let open = |flags, mode| {
            let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            rustix::fs::open(path, flags, Mode::from_raw_mode(mode))
        };
        let file = match purpose {
            Purpose::Read => open(OFlags::RDONLY, 0),
            Purpose::Peek => open(OFlags::NOATIME, 0).or_else(|_| open(OFlags::RDONLY, 0)),
            Purpose::Create(mode) => open(OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, mode),
            Purpose::Overwrite => open(OFlags::WRONLY | OFlags::TRUNC, 0),
            Purpose::Update => open(OFlags::WRONLY, 0),
        };
        Ok(Box::new(File::from(file?)))
    }

    fn mkdir(&self, path: &Path) -> io::Result<()> {
        Ok(rustix::fs::mkdir(path, Mode::RWXU)?)
    }

    fn mknod(&self, path: &Path, like: &Stat) -> io::Result<()> {
        let kind = FileType::from_raw_mode(like.mode);
        Ok(rustix::fs::mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, like.rdev)?)
    }

    fn symlink(&self, target: &Path, path: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(target, path)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path, replaces: bool) -> io::Result<()> {
        let flags = if replaces { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        Ok(rustix::fs::renameat_with(CWD, from, CWD, to, flags)?)
    }

    fn remove(&self, path: &Path, is_dir: bool) -> io::Result<()> {
        if is_dir { fs::remove_dir(path) } else { fs::remove_file(path) }
    }

    fn chmod(&self, path: &Path, mode: u32) -> io::Result<()> {
        unfollowed(path, |path| Ok(rustix::fs::chmod(path, Mode::from_raw_mode(mode & 0o7777))?))
    }

    fn chown(&self, path: &Path, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
        std::os::unix::fs::lchown(path, uid, gid)
    }

    fn set_times(&self, path: &Path, like: &Stat) -> io::Result<()> {
        let [last_access, last_modification] = [like.atime_ns, like.mtime_ns].map(|ns| Timespec {
            tv_sec: ns.div_euclid(SECOND_NS),
            tv_nsec: ns.rem_euclid(SECOND_NS),
        });
        let times = Timestamps { last_access, last_modification };
        Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn xattr_names(&self, path: &Path) -> io::Result<Vec<Vec<u8>>> {
        // Linux bounds the list as it bounds a value.
        let mut list = Vec::with_capacity(XATTR_VALUE_BYTES_MAX);
        rustix::fs::llistxattr(path, spare_capacity(&mut list))?;
        Ok(list.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(Vec::from).collect())
    }

    fn xattr(&self, path: &Path, name: &[u8]) -> io::Result<Vec<u8>> {
        let mut value = Vec::with_capacity(XATTR_VALUE_BYTES_MAX);
        rustix::fs::lgetxattr(path, name, spare_capacity(&mut value))?;
        Ok(value)
    }

    fn set_xattr(&self, path: &Path, name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        Ok(match value {
            Some(value) => rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()),
            None => rustix::fs::lremovexattr(path, name),
        }?)
    }
}
