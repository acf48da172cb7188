//! One read or write by Linux AIO or io_uring. A process keeps its queues, because the kernel takes
//! long to end one.

use super::calls::checked;
use io_uring::{IoUring, opcode, types::Fd};
use rustix::io::{Errno, Result};
use std::cell::RefCell;
use std::os::fd::RawFd;

thread_local! {
    static RING: RefCell<IoUring> = RefCell::new(
        IoUring::new(2).expect("io_uring is allowed here; if not, set MOOSENG_WITHOUT=Uring"),
    );
    static CONTEXT: u64 = {
        let mut context = 0u64;
        // SAFETY: the call writes one number.
        assert_eq!(unsafe { libc::syscall(libc::SYS_io_setup, 1, &raw mut context) }, 0);
        context
    };
}

fn outcome(result: i64) -> Result<usize> {
    usize::try_from(result).map_err(|_| Errno::from_raw_os_error(-result as i32))
}

/// # Safety
/// A read must be allowed to change `len` bytes at `start`.
pub unsafe fn aio(fd: RawFd, writes: bool, start: *mut u8, len: usize, at: usize) -> Result<usize> {
    // SAFETY: the structure has only integer fields, for which zeros are valid.
    let mut request: libc::iocb = unsafe { std::mem::zeroed() };
    // IOCB_CMD_PREAD is 0, and IOCB_CMD_PWRITE is 1.
    request.aio_lio_opcode = u16::from(writes);
    request.aio_fildes = fd.cast_unsigned();
    request.aio_buf = start as u64;
    request.aio_nbytes = len as u64;
    request.aio_offset = at as i64;
    // `struct io_event`, whose third field is the result.
    let mut event = [0i64; 4];
    let context = CONTEXT.with(|id| *id);
    let forever = std::ptr::null::<libc::timespec>();
    // SAFETY: request, buffer and event live until the request has ended.
    unsafe {
        checked(libc::syscall(libc::SYS_io_submit, context, 1, &[&raw mut request]) as isize)?;
        // Work of io_uring for this thread interrupts the wait.
        while libc::syscall(libc::SYS_io_getevents, context, 1, 1, &raw mut event, forever) != 1 {}
    }
    outcome(event[2])
}

/// # Safety
/// A read must be allowed to change `len` bytes at `start`.
pub unsafe fn uring(
    fd: RawFd,
    writes: bool,
    start: *mut u8,
    len: usize,
    at: usize,
) -> Result<usize> {
    let request = match writes {
        true => opcode::Write::new(Fd(fd), start, len as u32).offset(at as u64).build(),
        false => opcode::Read::new(Fd(fd), start, len as u32).offset(at as u64).build(),
    };
    RING.with_borrow_mut(|ring| {
        // SAFETY: the buffer lives until the request has ended.
        unsafe { ring.submission().push(&request) }.expect("an empty queue");
        loop {
            let _ = ring.submit_and_wait(1);
            if let Some(ended) = ring.completion().next() {
                return outcome(ended.result().into());
            }
        }
    })
}
