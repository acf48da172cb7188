//! Mappings. The kernel touches them, by copying to or from a file in memory. That causes the same
//! page faults as the program's own loads and stores, but a fault that would raise SIGBUS gives
//! EFAULT.

use super::calls::checked;
use super::transfer::memory_file;
use rustix::io::{self, Errno, Result};
use rustix::mm::{self, Advice, MapFlags, MsyncFlags, ProtFlags};
use std::ffi::c_void;
use std::os::fd::{AsRawFd, OwnedFd};

/// More than any file of a program has.
const BYTES: usize = 128 << 20;

pub struct Mapping {
    start: *mut c_void,
    pub is_shared: bool,
    pub is_writable: bool,
}

impl Mapping {
    /// Maps the file from its start. `flags` are those of the descriptor.
    pub fn new(fd: &OwnedFd, flags: i32, is_shared: bool) -> Result<Mapping> {
        let is_writable = !is_shared || flags & libc::O_ACCMODE == libc::O_RDWR;
        let rights = if is_writable { ProtFlags::READ | ProtFlags::WRITE } else { ProtFlags::READ };
        let kind = if is_shared { MapFlags::SHARED } else { MapFlags::PRIVATE };
        // SAFETY: the kernel chooses a free address.
        let start = unsafe { mm::mmap(std::ptr::null_mut(), BYTES, rights, kind, fd, 0) }?;
        Ok(Mapping { start, is_shared, is_writable })
    }

    pub fn load(&self, at: usize, len: usize) -> Result<Vec<u8>> {
        let memory = memory_file(&[]);
        let mut bytes = vec![0; len];
        // SAFETY: the call changes no memory.
        let copied = unsafe { libc::pwrite(memory.as_raw_fd(), self.address(at, len), len, 0) };
        whole(copied, len)?;
        assert_eq!(io::pread(&memory, &mut bytes[..], 0), Ok(len));
        Ok(bytes)
    }

    /// A private mapping forgets the bytes again, because POSIX leaves open what its copies of
    /// pages show later.
    pub fn store(&self, at: usize, bytes: &[u8]) -> Result<()> {
        let memory = memory_file(bytes);
        let len = bytes.len();
        // SAFETY: the range is inside the mapping, into which no reference points.
        let copied = unsafe { libc::pread(memory.as_raw_fd(), self.address(at, len), len, 0) };
        let stored = whole(copied, len);
        if !self.is_shared {
            // SAFETY: as above.
            unsafe { mm::madvise(self.start, BYTES, Advice::LinuxDontNeed) }?;
        }
        stored
    }

    pub fn sync(&self) -> Result<()> {
        // SAFETY: the range is the mapping.
        unsafe { mm::msync(self.start, BYTES, MsyncFlags::SYNC) }
    }

    fn address(&self, at: usize, len: usize) -> *mut c_void {
        assert!(at + len <= BYTES);
        self.start.wrapping_byte_add(at)
    }
}

fn whole(copied: isize, len: usize) -> Result<()> {
    if checked(copied)? == len { Ok(()) } else { Err(Errno::FAULT) }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: no reference points into the mapping.
        unsafe { mm::munmap(self.start, BYTES) }.unwrap();
    }
}
