//! Writes by the kernel's asynchronous I/O. `aio_write` of the C library would use threads instead.

use std::fs::File;
use std::os::fd::AsRawFd;

const IOCB_CMD_PWRITE: u16 = 1;

/// `struct io_event` of the kernel, which the crate libc does not have.
#[repr(C)]
#[derive(Default)]
struct Event {
    data: u64,
    request: u64,
    result: i64,
    result2: i64,
}

/// Writes the bytes with one request and waits until it is done. Returns the number of bytes
/// written, or a negative errno.
pub fn write(file: &File, bytes: &[u8]) -> i64 {
    let mut context = 0u64;
    // SAFETY: the structure has only integer fields, for which zeros are valid.
    let mut request: libc::iocb = unsafe { std::mem::zeroed() };
    request.aio_lio_opcode = IOCB_CMD_PWRITE;
    request.aio_fildes = file.as_raw_fd().cast_unsigned();
    request.aio_buf = bytes.as_ptr() as u64;
    request.aio_nbytes = bytes.len() as u64;
    let mut event = Event::default();
    let no_timeout = std::ptr::null::<libc::timespec>();
    // SAFETY: request, bytes and event live until the request has ended.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_io_setup, 1, &raw mut context), 0);
        assert_eq!(libc::syscall(libc::SYS_io_submit, context, 1, &[&raw mut request]), 1);
        let events =
            libc::syscall(libc::SYS_io_getevents, context, 1, 1, &raw mut event, no_timeout);
        assert_eq!(events, 1);
        libc::syscall(libc::SYS_io_destroy, context);
    }
    event.result
}
