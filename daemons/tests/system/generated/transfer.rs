//! Every way to move bytes through a descriptor.

use super::calls::{checked, seek};
use super::program::{PAGE, Way};
use super::queues;
use rustix::fs::{self, MemfdFlags, SeekFrom};
use rustix::io::{self, Errno, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::ptr::null_mut;

/// The name of the call, for traces.
pub fn name(way: Way, writes: bool) -> &'static str {
    let names = match way {
        Way::Positioned => ["pread", "pwrite"],
        Way::Plain => ["read", "write"],
        Way::Vector => ["readv", "writev"],
        Way::PositionedVector => ["preadv", "pwritev"],
        Way::RwfAppend => ["preadv", "pwritev2_append"],
        Way::Aio => ["aio_read", "aio_write"],
        Way::Uring => ["uring_read", "uring_write"],
        Way::Sendfile => ["sendfile_from", "sendfile_to"],
        Way::Splice => ["splice_from", "splice_to"],
    };
    names[usize::from(writes)]
}

pub fn read(fd: &OwnedFd, way: Way, at: usize, len: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; len];
    let raw = fd.as_raw_fd();
    let start = bytes.as_mut_ptr();
    let offset = at as i64;
    let parts = parts(start, len);
    let count = parts.len() as i32;
    seek(fd, SeekFrom::Start(at as u64))?;
    // SAFETY: each call writes at most `len` bytes at `start`, and has ended when it returns.
    let found = unsafe {
        match way {
            Way::Positioned => checked(libc::pread(raw, start.cast(), len, offset)),
            Way::Plain => checked(libc::read(raw, start.cast(), len)),
            Way::Vector => checked(libc::readv(raw, parts.as_ptr(), count)),
            Way::PositionedVector | Way::RwfAppend => {
                checked(libc::preadv(raw, parts.as_ptr(), count, offset))
            }
            Way::Aio => queues::aio(raw, false, start, len, at),
            Way::Uring => queues::uring(raw, false, start, len, at),
            Way::Sendfile => {
                let memory = memory_file(&[]);
                let sent = repeat(len, |done| fs::sendfile(&memory, fd, None, len - done))?;
                io::pread(&memory, &mut bytes[..sent], 0)
            }
            Way::Splice => {
                let (from, to) = std::io::pipe().unwrap();
                repeat(len, |done| {
                    let moved = splice(raw, to.as_raw_fd(), len - done)?;
                    if moved == 0 { Ok(0) } else { io::read(&from, &mut bytes[done..]) }
                })
            }
        }
    };
    bytes.truncate(found?);
    Ok(bytes)
}

pub fn write(fd: &OwnedFd, way: Way, at: usize, bytes: &[u8]) -> Result<usize> {
    match way {
        Way::Sendfile => {
            let memory = memory_file(bytes);
            seek(fd, SeekFrom::Start(at as u64))?;
            repeat(bytes.len(), |done| fs::sendfile(fd, &memory, None, bytes.len() - done))
        }
        Way::Splice => {
            seek(fd, SeekFrom::Start(at as u64))?;
            repeat(bytes.len(), |done| {
                let (from, to) = std::io::pipe().unwrap();
                io::ioctl_fionbio(&to, true)?;
                splice(from.as_raw_fd(), fd.as_raw_fd(), io::write(&to, &bytes[done..])?)
            })
        }
        _ => write_from(fd, way, at, bytes.as_ptr(), bytes.len()),
    }
}

/// Only the kernel reads at `start`, so the address may be bad.
fn write_from(fd: &OwnedFd, way: Way, at: usize, start: *const u8, len: usize) -> Result<usize> {
    let raw = fd.as_raw_fd();
    let offset = at as i64;
    let parts = parts(start.cast_mut(), len);
    let list = parts.as_ptr();
    let count = parts.len() as i32;
    seek(fd, SeekFrom::Start(at as u64))?;
    // SAFETY: these calls change no memory, and have ended when they return.
    unsafe {
        match way {
            Way::Positioned => checked(libc::pwrite(raw, start.cast(), len, offset)),
            Way::Plain => checked(libc::write(raw, start.cast(), len)),
            Way::Vector => checked(libc::writev(raw, list, count)),
            Way::PositionedVector => checked(libc::pwritev(raw, list, count, offset)),
            Way::RwfAppend => checked(libc::pwritev2(raw, list, count, offset, libc::RWF_APPEND)),
            Way::Aio => queues::aio(raw, true, start.cast_mut(), len, at),
            Way::Uring => queues::uring(raw, true, start.cast_mut(), len, at),
            Way::Sendfile | Way::Splice => unreachable!("{way:?} takes no buffer"),
        }
    }
}

/// Writes from a buffer of which only the first `good` bytes can be read.
pub fn write_bad_buffer(
    fd: &OwnedFd,
    way: Way,
    at: usize,
    bytes: &[u8],
    good: usize,
) -> Result<usize> {
    let edge = good.next_multiple_of(PAGE);
    let bad = bytes.len().next_multiple_of(PAGE);
    let mut buffer = memmap2::MmapMut::map_anon(edge + bad).unwrap();
    buffer[edge - good..edge].copy_from_slice(&bytes[..good]);
    let edge = buffer.as_mut_ptr().wrapping_add(edge);
    // SAFETY: the range is the end of the buffer, which this process does not touch again.
    assert_eq!(unsafe { libc::mprotect(edge.cast(), bad, libc::PROT_NONE) }, 0);
    write_from(fd, way, at, edge.wrapping_sub(good), bytes.len())
}

/// Makes the call while this process may write only below this offset.
pub fn with_size_limit<T>(limit: usize, call: impl FnOnce() -> T) -> T {
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    let before = getrlimit(Resource::Fsize);
    setrlimit(Resource::Fsize, Rlimit { current: Some(limit as u64), ..before }).unwrap();
    let result = call();
    setrlimit(Resource::Fsize, before).unwrap();
    result
}

pub fn copy(from: (&OwnedFd, usize), to: (&OwnedFd, usize), len: usize) -> Result<usize> {
    let mut source = from.1 as u64;
    let mut target = to.1 as u64;
    repeat(len, |done| {
        fs::copy_file_range(from.0, Some(&mut source), to.0, Some(&mut target), len - done)
    })
}

/// The whole content of a file, through a new descriptor.
pub fn content(path: &std::path::Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| Errno::from_io_error(&error).expect("an errno"))
}

/// A file in memory with this content, positioned at its start.
pub fn memory_file(bytes: &[u8]) -> OwnedFd {
    let file = fs::memfd_create("bytes", MemfdFlags::empty()).unwrap();
    assert_eq!(io::pwrite(&file, bytes, 0), Ok(bytes.len()));
    file
}

/// Repeats a call that may move fewer bytes than it is asked to, until it has moved `len` or moves
/// none.
fn repeat(len: usize, mut call: impl FnMut(usize) -> Result<usize>) -> Result<usize> {
    let mut done = 0;
    while done < len {
        match call(done)? {
            0 => break,
            moved => done += moved,
        }
    }
    Ok(done)
}

fn splice(from: RawFd, to: RawFd, len: usize) -> Result<usize> {
    // SAFETY: the call gets no addresses.
    checked(unsafe { libc::splice(from, null_mut(), to, null_mut(), len, 0) })
}

/// Cuts a buffer into three parts, or for some lengths into more than one request of the kernel
/// takes.
fn parts(start: *mut u8, len: usize) -> Vec<libc::iovec> {
    let size = len.div_ceil(if len % 4 == 3 { 300 } else { 3 }).max(1);
    let part = |at: usize| libc::iovec {
        iov_base: start.wrapping_add(at).cast(),
        iov_len: size.min(len - at),
    };
    (0..len).step_by(size).map(part).collect()
}
