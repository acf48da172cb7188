//! An open file of the local file system.

use super::super::disk::{DIRECT_ALIGN, DiskFile};
use bytes::Bytes;
use memmap2::{Advice, Mmap, MmapOptions};
use rustix::fs::{FallocateFlags, Mode, OFlags};
use rustix::io::{Errno, ReadWriteFlags};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::OnceLock;

/// Most buffers that one pwritev takes (Linux: UIO_MAXIOV).
const VECTORS_MAX: usize = 1024;

pub(super) struct RealFile {
    fd: OwnedFd,
    writes_directly: bool,
    /// The same file opened with O_DIRECT, at the first direct write; `None` if that is not
    /// possible.
    direct: OnceLock<Option<OwnedFd>>,
}

impl RealFile {
    pub(super) fn new(fd: OwnedFd, writes_directly: bool) -> RealFile {
        RealFile { fd, writes_directly, direct: OnceLock::new() }
    }

    fn direct(&self) -> Option<&OwnedFd> {
        let open = || self.writes_directly.then(|| self.open_direct(OFlags::WRONLY))?;
        self.direct.get_or_init(open).as_ref()
    }

    fn open_direct(&self, access: OFlags) -> Option<OwnedFd> {
        let again = format!("/proc/self/fd/{}", self.fd.as_raw_fd());
        rustix::fs::open(again, access | OFlags::DIRECT | OFlags::CLOEXEC, Mode::empty()).ok()
    }

    /// Reads the whole aligned blocks around a range with O_DIRECT. `None` if the file system
    /// refuses that.
    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> Option<io::Result<()>> {
        let direct = self.open_direct(OFlags::RDONLY)?;
        let before = offset as usize % DIRECT_ALIGN;
        let len = (before + buf.len()).next_multiple_of(DIRECT_ALIGN);
        let mut room = vec![0; len + DIRECT_ALIGN];
        let start = room.as_ptr().align_offset(DIRECT_ALIGN);
        let blocks = &mut room[start..start + len];
        match retry(|| rustix::io::pread(&direct, &mut *blocks, offset - before as u64)) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => None,
            Err(error) => Some(Err(error)),
            Ok(got) if got < before + buf.len() => Some(Err(io::ErrorKind::UnexpectedEof.into())),
            Ok(_) => {
                buf.copy_from_slice(&blocks[before..before + buf.len()]);
                Some(Ok(()))
            }
        }
    }

    /// Replaces hole punching where the file system has none: the range reads as zeros, but its
    /// blocks are not freed.
    fn write_zeros(&self, offset: u64, len: u64) -> io::Result<()> {
        let zeros = [0; 16 << 10];
        let end = offset.saturating_add(len).min(self.len()?);
        let mut at = offset;
        while at < end {
            let step = (end - at).min(zeros.len() as u64);
            self.write_at(at, &zeros[..step as usize])?;
            at += step;
        }
        Ok(())
    }
}

/// Repeats a call that a signal interrupted.
fn retry<T>(call: impl FnMut() -> rustix::io::Result<T>) -> io::Result<T> {
    Ok(rustix::io::retry_on_intr(call)?)
}

fn wrote_nothing() -> io::Error {
    io::ErrorKind::WriteZero.into()
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(u64::try_from(rustix::fs::fstat(&self.fd)?.st_size).unwrap_or(0))
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(u64::try_from(rustix::fs::fstat(&self.fd)?.st_blocks).unwrap_or(0) * 512)
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match retry(|| rustix::io::pread(&self.fd, &mut buf[done..], offset + done as u64))? {
                0 => break,
                got => done += got,
            }
        }
        Ok(done)
    }

    fn read_uncached_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_direct(offset, buf).unwrap_or_else(|| {
            self.forget_cached();
            self.read_exact_at(offset, buf)
        })
    }

    fn write_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match retry(|| rustix::io::pwrite(&self.fd, &buf[done..], offset + done as u64))? {
                0 => return Err(wrote_nothing()),
                put => done += put,
            }
        }
        Ok(())
    }

    fn write_vectored_at(&self, offset: u64, bufs: &[&[u8]]) -> io::Result<()> {
        let mut at = offset;
        for group in bufs.chunks(VECTORS_MAX) {
            let mut slices: Vec<IoSlice<'_>> = group.iter().map(|buf| IoSlice::new(buf)).collect();
            let mut rest = slices.as_mut_slice();
            IoSlice::advance_slices(&mut rest, 0); // skips empty buffers at the front
            while !rest.is_empty() {
                match retry(|| rustix::io::pwritev(&self.fd, rest, at))? {
                    0 => return Err(wrote_nothing()),
                    put => {
                        at += put as u64;
                        IoSlice::advance_slices(&mut rest, put);
                    }
                }
            }
        }
        Ok(())
    }

    fn write_direct_at(&self, offset: u64, buf: &[u8]) -> io::Result<()> {
        let aligned = |at: usize| at.is_multiple_of(DIRECT_ALIGN);
        let mut done = 0;
        while done < buf.len() {
            let rest = &buf[done..];
            let at = offset + done as u64;
            let fits = aligned(rest.as_ptr().addr()) && aligned(rest.len()) && aligned(at as usize);
            let Some(direct) = self.direct().filter(|_| fits) else {
                return self.write_at(at, rest);
            };
            match retry(|| rustix::io::pwrite(direct, rest, at)) {
                Ok(0) => return Err(wrote_nothing()),
                Ok(put) => done += put,
                // The file system accepts O_DIRECT at open and refuses the write.
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                    return self.write_at(at, rest);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        // Not repeated after EINTR: after any failure it is unknown which pages are still dirty.
        Ok(rustix::fs::fdatasync(&self.fd)?)
    }

    fn writeback_hint(&self, offset: u64, len: u64) {
        let (Ok(offset), Ok(len)) = (i64::try_from(offset), i64::try_from(len)) else { return };
        // SAFETY: a system call on a descriptor that `self` keeps open; it accesses no memory of
        // this process. Its result is ignored, because the call is a hint.
        unsafe {
            libc::sync_file_range(self.fd.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE);
        }
    }

    fn forget_cached(&self) {
        // The result is ignored, because the call is a hint.
        let _ = rustix::fs::fadvise(&self.fd, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        retry(|| rustix::fs::ftruncate(&self.fd, len))
    }

    fn reserve(&self, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        match rustix::fs::fallocate(&self.fd, FallocateFlags::KEEP_SIZE, 0, len) {
            // A file system without reservations reports a full disk only at a later write.
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn punch_hole(&self, offset: u64, len: u64) -> io::Result<()> {
        if len == 0 {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match rustix::fs::fallocate(&self.fd, flags, offset, len) {
            Ok(()) => Ok(()),
            Err(Errno::OPNOTSUPP) => self.write_zeros(offset, len),
            Err(error) => Err(error.into()),
        }
    }

    fn map(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let within = self.len()?.saturating_sub(offset);
        let len = usize::try_from(within).unwrap_or(usize::MAX).min(len);
        if len == 0 {
            return Ok(Bytes::new());
        }
        // SAFETY: mapped bytes must not change or be cut off while the mapping lives.
        // `DiskFile::map` requires that of its callers: they map only replica data, which is never
        // rewritten, and a file that readers may hold is removed, never truncated.
        let mapping = unsafe { MmapOptions::new().offset(offset).len(len).map(&self.fd) };
        let loaded = |mapping: &Mmap| mapping.advise(Advice::PopulateRead).is_ok();
        if let Some(mapping) = mapping.ok().filter(loaded) {
            return Ok(Bytes::from_owner(mapping));
        }
        // A page cannot be read, or the kernel cannot load the pages of a mapping (Linux before
        // 5.14), or the file system cannot map. A bad sector in a mapping would raise SIGBUS,
        // whereas a copy gets the error.
        let mut copy = vec![0; len];
        let got = self.read_at(offset, &mut copy)?;
        copy.truncate(got);
        Ok(copy.into())
    }

    fn read_resident(&self, offset: u64, len: usize) -> Option<Bytes> {
        let mut buf = vec![0; len];
        let mut into = [IoSliceMut::new(&mut buf)];
        let got = rustix::io::preadv2(&self.fd, &mut into, offset, ReadWriteFlags::NOWAIT).ok()?;
        // A short read that does not end at the end of the file ends at a page that is not in the
        // page cache.
        if got < len && offset + got as u64 != self.len().ok()? {
            return None;
        }
        buf.truncate(got);
        Some(Bytes::from(buf))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From now on madvise fails with EINVAL in this thread, as MADV_POPULATE_READ does before
    /// Linux 5.14. Returns `false` if the kernel has no seccomp.
    fn forget_madvise() -> bool {
        let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut steps = [
            step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
            step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, libc::SYS_madvise as u32),
            step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
            step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
        // SAFETY: the kernel copies the filter, which lives until the calls return.
        unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
                && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &filter) == 0
        }
    }

    #[test]
    fn a_read_past_the_page_cache_takes_any_range() {
        let flags = OFlags::RDWR | OFlags::TMPFILE;
        let fd = rustix::fs::open(std::env::temp_dir(), flags, Mode::RWXU).unwrap();
        let file = RealFile::new(fd, true);
        let bytes = Vec::from_iter((0..10_000).map(|at| (at % 251) as u8));
        file.write_at(0, &bytes).unwrap();
        for range in [0..4096, 1..2, 4000..8200, 8192..10_000] {
            let mut found = vec![0; range.len()];
            file.read_uncached_at(range.start as u64, &mut found).unwrap();
            assert!(found == bytes[range]);
        }
        let error = file.read_uncached_at(9_000, &mut [0; 1_001]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn pages_that_the_kernel_cannot_load_ahead_are_copied() {
        let fd = rustix::fs::memfd_create("replica", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let file = RealFile::new(fd, true);
        file.write_at(0, &[7; 16 << 10]).unwrap();
        let read = || forget_madvise().then(|| file.map(4096, 8192).unwrap());
        let bytes = std::thread::scope(|scope| scope.spawn(read).join().unwrap());
        let bytes = bytes.expect("this test needs a kernel with seccomp");
        // Like a bad sector, a page beyond the end raises SIGBUS in a mapping.
        file.set_len(0).unwrap();
        assert_eq!(bytes, [7; 8192][..]);
    }
}
