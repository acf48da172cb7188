//! The operations of a disk. Calls are synchronous, because redb needs that. Asynchronous code runs
//! them through [`super::blocking`], or inline followed by [`super::settle`].
//!
//! Paths are relative to the disk's directory, separated by `/`, without `.` or `..`. Durability
//! follows POSIX: bytes are durable after [`DiskFile::sync_data`], names after [`Disk::sync_dir`]
//! of their directory. A power loss may keep all other changes, lose them, or keep only parts of
//! them, even of a single write.

use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// Alignment of the memory, the offset and the length of a direct write, bytes.
pub const DIRECT_ALIGN: usize = 4096;

/// How [`Disk::open`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Existing file, for reading.
    Read,
    /// Existing file, for reading and writing.
    Write,
    /// For reading and writing; created if it does not exist.
    Create,
    /// For reading and writing; fails with `AlreadyExists` if it exists.
    CreateNew,
}

/// Space of the file system that holds the disk's directory, bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub total: u64,
    /// Space that an unprivileged process may still use.
    pub free: u64,
    /// Number of files that can still be made; `None` if only the bytes limit it.
    pub free_inodes: Option<u64>,
}

/// What the operating system tells about the device of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Device {
    /// `ssd` or `hdd`; empty if that is not known.
    pub kind: String,
    /// The same for all directories of one file system, and another one on each machine; 0 if it is
    /// not known.
    pub filesystem: u64,
    /// What encrypts the directory.
    pub encryption: crate::pb::Encryption,
    /// The name of its block device, such as `sdb1`; empty if that is not known.
    pub name: String,
    /// The serial numbers of the disks below that device, separated by commas.
    pub serial: String,
    /// The directory lies on the root filesystem.
    pub is_root: bool,
    /// The filesystem is copy-on-write, so even an overwrite or a truncation needs some free space.
    pub is_copy_on_write: bool,
}

/// Whether the disk is full or the quota of its owner is used up.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether opening a file failed because the process or the machine has run out of file descriptors
/// or memory. The disk is unchanged, and the same call may succeed a moment later.
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM))
}

/// A directory on one disk. Errors are those of the operating system (`raw_os_error` is set for EIO
/// and ENOSPC).
pub trait Disk: Send + Sync + 'static {
    /// Opens a file. Its parent directory must exist.
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Whether a file or directory of this name exists.
    fn exists(&self, path: &str) -> io::Result<bool>;
    /// Whether only its owner may read or write the file. Files that [`Disk::open`] creates are
    /// private.
    fn is_private(&self, _path: &str) -> io::Result<bool> {
        Ok(true)
    }
    /// Names in a directory, sorted. `""` is the disk's own directory.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;
    /// Creates a directory and its missing parents; succeeds if it exists.
    fn create_dir(&self, dir: &str) -> io::Result<()>;
    /// Asks the file system to overwrite in place the files that are created from now on. Only a
    /// file system that writes each change to a new location (btrfs) needs this request: without it
    /// a full disk refuses even to overwrite existing blocks. A hint.
    fn keep_blocks(&self) {}
    fn remove(&self, path: &str) -> io::Result<()>;
    /// [`Disk::remove`] for a file that may be missing.
    fn remove_if_present(&self, path: &str) -> io::Result<()> {
        match self.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
    /// Renames a file and atomically replaces `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Makes the names in `dir` durable. If [`is_out_of_files`] holds for the error, the directory
    /// could not be opened: nothing was synced, and the call may be repeated. The root is always
    /// open, so it needs no descriptor.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    fn space(&self) -> io::Result<Space>;
    /// Takes the exclusive lock file `path` until the handle is dropped. Fails with `WouldBlock` if
    /// a live process holds it.
    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>>;
    fn device(&self) -> Device {
        Device::default()
    }
    /// The location of the disk, for messages.
    fn describe(&self) -> String;
    /// The absolute path by which other processes of this machine find the disk; empty if there is
    /// none.
    fn location(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// A lock that is held until this value is dropped.
pub trait DiskLock: Send + Sync {}

/// An open file. All calls take explicit offsets, so that threads can share one handle.
pub trait DiskFile: Send + Sync + 'static {
    /// Current length, bytes.
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// The disk space that the file takes, without its holes, bytes.
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }
    /// Reads up to `buf.len()` bytes; fewer only at the end of the file. Reads with pread, not from
    /// a mapping, so that a media error is an error and not a signal.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Reads exactly `buf.len()` bytes or fails with `UnexpectedEof`.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if self.read_at(offset, buf)? == buf.len() {
            return Ok(());
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
    /// As [`read_exact_at`](DiskFile::read_exact_at), but from the disk, whatever the page cache
    /// holds.
    fn read_uncached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(offset, buf)
    }
    /// Writes all of `buf` and extends the file as needed.
    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()>;
    /// Writes the buffers one after another, in one system call where possible, and extends the
    /// file as needed.
    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()>;
    /// As [`write_at`](DiskFile::write_at), but bypasses the page cache (O_DIRECT) if the file
    /// system supports that and memory, offset and length are multiples of [`DIRECT_ALIGN`].
    /// Durable after [`sync_data`](DiskFile::sync_data).
    fn write_direct_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        self.write_at(offset, buf)
    }
    /// fdatasync: makes the bytes and the length written so far durable. After an error the state
    /// of unsynced bytes is unknown: the caller must fence the disk and never try again.
    fn sync_data(&self) -> io::Result<()>;
    /// Starts to write back a range, without waiting. A hint.
    fn writeback_hint(&self, offset: u64, len: u64);
    /// Drops the clean pages of the file from the page cache, so that the next read comes from the
    /// disk. A hint.
    fn forget_cached(&self) {}
    /// Shortens the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Reserves blocks for `[0, len)` without changing the length, so that later writes do not fail
    /// for lack of space.
    fn reserve(&self, len: u64) -> io::Result<()>;
    /// Frees the blocks of a range, which then reads as zeros.
    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()>;
    /// Maps the range into memory and loads its pages. The result is shorter if the file ends
    /// within the range. Mapped bytes must never change or be cut off; the data of sealed replicas
    /// never does.
    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes>;
    /// Reads only what is in the page cache (`RWF_NOWAIT`); `None` if the read would block.
    fn read_resident(&self, offset: u64, len: usize) -> Option<Bytes>;
}

/// Fails with `InvalidInput` unless `path` is relative and has no empty, `.` or `..` parts.
pub fn check_path(path: &str) -> io::Result<()> {
    let is_name =
        |part: &str| !part.is_empty() && part != "." && part != ".." && !part.contains('\0');
    if path.split('/').all(is_name) {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("not a path inside the disk: {path:?}"),
    ))
}
