//! The system calls of the steps, apart from those that move bytes.

use super::program::Verb;
use rustix::fs::{self, Advice, FallocateFlags, FlockOperation, Mode, OFlags, SeekFrom};
use rustix::io::{Errno, Result};
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd};
use std::path::Path;

/// The result of a call of the C library that sets errno.
pub fn checked(result: isize) -> Result<usize> {
    let errno = || Errno::from_io_error(&std::io::Error::last_os_error()).expect("an errno");
    usize::try_from(result).map_err(|_| errno())
}

pub fn open(path: &Path, flags: i32) -> Result<OwnedFd> {
    fs::open(path, OFlags::from_bits_retain(flags.cast_unsigned()), Mode::from_raw_mode(0o644))
}

pub fn close(fd: OwnedFd) -> Result<()> {
    // SAFETY: the descriptor is owned, and is not used again.
    checked(unsafe { libc::close(fd.into_raw_fd()) } as isize).map(drop)
}

/// The flags that fcntl(2) can change.
pub const SETTABLE: i32 = libc::O_APPEND | libc::O_DIRECT;

pub fn set_flags(fd: &OwnedFd, flags: i32) -> Result<()> {
    fs::fcntl_setfl(fd, OFlags::from_bits_retain((flags & SETTABLE).cast_unsigned()))
}

pub fn size(fd: &OwnedFd) -> Result<usize> {
    Ok(fs::fstat(fd)?.st_size as usize)
}

pub fn seek(fd: &OwnedFd, to: SeekFrom) -> Result<usize> {
    Ok(fs::seek(fd, to)? as usize)
}

pub fn drop_cache(fd: &OwnedFd) -> Result<()> {
    fs::fadvise(fd, 0, None, Advice::DontNeed)
}

pub fn allocate(fd: &OwnedFd, verb: Verb, at: usize, len: usize) -> Result<()> {
    let mode = match verb {
        Verb::KeepSize => FallocateFlags::KEEP_SIZE,
        Verb::PunchHole => FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        Verb::ZeroRange => FallocateFlags::ZERO_RANGE,
        _ => FallocateFlags::empty(),
    };
    fs::fallocate(fd, mode, at as u64, len as u64)
}

/// Waits for a lock of the whole file: an exclusive one, unless the descriptor is read-only.
pub fn lock(fd: &OwnedFd, kind: Verb) -> Result<()> {
    let only_reads = fs::fcntl_getfl(fd)? & OFlags::ACCMODE == OFlags::RDONLY;
    match only_reads {
        true => change_lock(fd, kind, FlockOperation::LockShared, libc::F_RDLCK),
        false => change_lock(fd, kind, FlockOperation::LockExclusive, libc::F_WRLCK),
    }
}

pub fn unlock(fd: &OwnedFd, kind: Verb) -> Result<()> {
    change_lock(fd, kind, FlockOperation::Unlock, libc::F_UNLCK)
}

fn change_lock(fd: &OwnedFd, kind: Verb, change: FlockOperation, l_type: i32) -> Result<()> {
    match kind {
        Verb::Flock => fs::flock(fd, change),
        Verb::PosixLock => fs::fcntl_lock(fd, change),
        _ => {
            let l_type = l_type as i16;
            let range = libc::flock { l_type, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
            // SAFETY: the command reads one `flock`.
            let result = unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_OFD_SETLKW, &range) };
            checked(result as isize).map(drop)
        }
    }
}
