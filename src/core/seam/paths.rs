//! The system calls of commands that work through a mount, such as `undo`. Each call blocks, and
//! fails as that of Linux does. None follows a symbolic link at the end of its path, unless it says
//! so.

use super::Mono;
use std::any::Any;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// What lstat(2) returns. Times are nanoseconds since 1970.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Stat {
    pub dev: u64,
    pub ino: u64,
    /// The kind and the permissions.
    pub mode: u32,
    pub nlink: u64,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u64,
    pub size: u64,
    /// Units of 512 bytes.
    pub blocks: u64,
    pub atime_ns: i64,
    pub mtime_ns: i64,
    pub ctime_ns: i64,
    /// Linux knows it from 6.6 on.
    pub born_ns: Option<i64>,
}

#[allow(missing_docs)]
impl Stat {
    pub fn is_dir(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFDIR
    }

    pub fn is_file(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFREG
    }

    pub fn is_symlink(&self) -> bool {
        self.mode & libc::S_IFMT == libc::S_IFLNK
    }
}

/// `join` that adds no slash for an empty rest, because with a slash a link would be followed.
pub fn below(top: &Path, rest: &Path) -> PathBuf {
    if rest.as_os_str().is_empty() { top.to_owned() } else { top.join(rest) }
}

/// A directory gets a descriptor when its path has so many names. In the past the kernel asks the
/// mount about each directory of a path, and the mount checks the caller each time a path passes
/// `.snapshots`.
const NAMES_MAX: usize = 8;

/// A path that may begin at a descriptor, and so holds only while this value lives.
#[derive(Clone)]
pub struct Entered {
    /// The path for system calls.
    pub path: PathBuf,
    /// Keeps the descriptor open.
    pub held: Option<Arc<dyn Send + Sync>>,
}

impl Entered {
    /// A path without a descriptor.
    pub fn plain(path: PathBuf) -> Entered {
        Entered { path, held: None }
    }

    /// The path `rest` below this one.
    pub fn below(&self, rest: &Path) -> Entered {
        Entered { path: below(&self.path, rest), held: self.held.clone() }
    }

    /// This directory by a descriptor of its own, if the process can spare one.
    pub fn enter(self) -> Entered {
        system().enter(&self.path).unwrap_or(self)
    }

    /// Whether the path has so many names that a directory there should be entered.
    pub fn is_long(&self) -> bool {
        self.path.iter().nth(NAMES_MAX).is_some()
    }

    /// [`Entered::enter`] if the path has grown long.
    pub fn descend(self) -> Entered {
        if self.is_long() { self.enter() } else { self }
    }
}

impl std::ops::Deref for Entered {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

/// Why a file is opened.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// To read it.
    Read,
    /// To read it without a change of its atime, where the caller may.
    Peek,
    /// To write a new file of this mode.
    Create(u32),
    /// To write a file that exists, from empty.
    Overwrite,
    /// To write a file that exists, and keep its other bytes.
    Update,
}

/// An open file. Offsets and lengths are bytes.
pub trait OpenFile: Any {
    /// fstat(2).
    fn stat(&self) -> io::Result<Stat>;
    /// The same, for which a network filesystem asks its server instead of its cache.
    fn stat_exactly(&self) -> io::Result<Stat>;
    /// Whether the file is known to have neither an extended attribute nor an ACL. That is quicker
    /// to learn than by a path, for which a mount asks its server about the name again.
    fn has_no_xattrs(&self) -> bool;
    /// Drops the file's clean pages, so that the next read asks the filesystem.
    fn forget_cached(&self) -> io::Result<()>;
    /// The first offset from `at` on that lies in no hole.
    fn next_data(&self, at: u64) -> io::Result<Option<u64>>;
    /// The first offset from `at` on that lies in a hole, or the end.
    fn next_hole(&self, at: u64) -> io::Result<u64>;
    /// Fails if the file ends before the range does.
    fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Writes all of these bytes.
    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// copy_file_range(2) from an offset of this file to one of the target. Returns how many bytes
    /// it has covered.
    fn copy_to(&self, from: u64, target: &dyn OpenFile, to: u64, len: u64) -> io::Result<u64>;
    /// ftruncate(2).
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// fsync(2).
    fn sync(&self) -> io::Result<()>;
    /// close(2), which reports a write-back that has failed. Dropping the file loses that error.
    fn close(self: Box<Self>) -> io::Result<()>;
}

/// What readdir(3) tells about the inode of a name.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Target {
    pub ino: u64,
    pub is_dir: bool,
}

/// A name in a [`Listing`]. It keeps the listing open.
pub trait Listed {
    /// The name.
    fn name(&self) -> OsString;
    /// lstat(2). If it `is_exact`, a network filesystem asks its server instead of its cache.
    fn stat(&self, is_exact: bool) -> io::Result<Stat>;
}

/// An open directory, which is read as the iterator advances.
pub type Listing = Box<dyn Iterator<Item = io::Result<Box<dyn Listed>>> + Send>;

/// The system calls with paths.
pub trait System: Sync {
    /// The caller's effective user id.
    fn user(&self) -> u32;
    /// How many threads may make calls at once, for which the process has descriptors.
    fn threads(&self) -> usize;
    /// [`super::now`] for the thread of a command, which runs beside a simulation's tasks.
    fn now(&self) -> Mono;
    /// [`super::wall_ns`] likewise.
    fn wall_ns(&self) -> i64;
    /// Blocks the thread for this time.
    fn sleep(&self, time: Duration);
    /// The bytes that the directory's filesystem still takes.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
    /// A path that the other calls take, in place of one of any length.
    fn short(&self, path: &Path) -> io::Result<Entered>;
    /// The directory by a descriptor of its own, if the process can spare one.
    fn enter(&self, dir: &Path) -> Option<Entered>;
    /// The directory `rest` below `start`, by a descriptor. Both paths may have any length. Fails
    /// with ENOTDIR if a name of `rest` is a link. A machine without `/proc` gets the joined path,
    /// in which later calls follow links.
    fn hold(&self, start: &Path, rest: &Path) -> io::Result<Entered>;
    /// The path without links and `..`, of which only the beginning need exist. It stays as it is
    /// below a working directory that the caller cannot reach from the root.
    fn real(&self, path: &Path) -> PathBuf;
    /// Whether a directory is `top`, or lies below it.
    fn is_inside(&self, dir: &Path, top: &Stat) -> io::Result<bool>;
    /// lstat(2).
    fn stat(&self, path: &Path) -> io::Result<Stat>;
    /// The same, for which a network filesystem asks its server instead of its cache.
    fn stat_exactly(&self, path: &Path) -> io::Result<Stat>;
    /// stat(2), which follows a link.
    fn stat_target(&self, path: &Path) -> io::Result<Stat>;
    /// The names in a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<(OsString, Target)>>;
    /// opendir(3), for a directory whose names need not fit into memory.
    fn open_listing(&self, dir: &Path) -> io::Result<Listing>;
    /// readlink(2).
    fn read_link(&self, path: &Path) -> io::Result<PathBuf>;
    /// Opens a file. It does not wait if another user has replaced the file by a pipe.
    fn open(&self, path: &Path, purpose: Purpose) -> io::Result<Box<dyn OpenFile>>;
    /// Makes a directory of mode 700.
    fn mkdir(&self, path: &Path) -> io::Result<()>;
    /// Makes a pipe, socket or device of mode 600, which is of the same kind as this one.
    fn mknod(&self, path: &Path, like: &Stat) -> io::Result<()>;
    /// symlink(2).
    fn symlink(&self, target: &Path, path: &Path) -> io::Result<()>;
    /// link(2).
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Unless it `replaces`, the call fails if `to` exists.
    fn rename(&self, from: &Path, to: &Path, replaces: bool) -> io::Result<()>;
    /// rmdir(2) or unlink(2).
    fn remove(&self, path: &Path, is_dir: bool) -> io::Result<()>;
    /// fchmodat(2) with AT_SYMLINK_NOFOLLOW.
    fn chmod(&self, path: &Path, mode: u32) -> io::Result<()>;
    /// lchown(2).
    fn chown(&self, path: &Path, uid: Option<u32>, gid: Option<u32>) -> io::Result<()>;
    /// Sets the atime and the mtime to those of `like`.
    fn set_times(&self, path: &Path, like: &Stat) -> io::Result<()>;
    /// The names of the extended attributes.
    fn xattr_names(&self, path: &Path) -> io::Result<Vec<Vec<u8>>>;
    /// The value of an extended attribute.
    fn xattr(&self, path: &Path, name: &[u8]) -> io::Result<Vec<u8>>;
    /// Sets an extended attribute, or without a value removes it.
    fn set_xattr(&self, path: &Path, name: &[u8], value: Option<&[u8]>) -> io::Result<()>;
}

/// The system calls of Linux.
#[cfg(not(feature = "sim"))]
pub fn system() -> &'static dyn System {
    &super::real::Linux
}

/// The simulator's system calls, which it sets before a command runs.
#[cfg(feature = "sim")]
pub static SIMULATED: std::sync::OnceLock<&'static dyn System> = std::sync::OnceLock::new();

/// The system calls of the simulator's kernel.
#[cfg(feature = "sim")]
pub fn system() -> &'static dyn System {
    *SIMULATED.get().expect("the simulator runs the command")
}
