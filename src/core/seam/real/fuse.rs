//! Calls to the kernel's FUSE driver that no safe function can express.

use rustix::fs::{Mode, OFlags};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

const FUSE_NOTIFY_STORE: u32 = 4;

/// Makes the kernel take the file with the number `node` for at least `size` bytes long, which must
/// be above 0.
///
/// FUSE_NOTIFY_STORE raises the size before it copies its bytes into the pages. Here that copy
/// fails, so no page changes, and the caller need not know the last byte. The error is ENOENT if
/// the kernel has not cached the inode.
pub fn raise_fuse_size(device: BorrowedFd, node: u64, size: u64) -> io::Result<()> {
    let pair = |first: u32, second: u32| [first.to_ne_bytes(), second.to_ne_bytes()].concat();
    let word = |value: u64| value.to_ne_bytes().to_vec();
    // `fuse_out_header` and `fuse_notify_store_out` have 40 bytes, and one byte of content follows.
    let head =
        [pair(41, FUSE_NOTIFY_STORE), word(0), word(node), word(size - 1), pair(1, 0)].concat();
    let parts = [
        libc::iovec { iov_base: head.as_ptr().cast_mut().cast(), iov_len: head.len() },
        libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 1 },
    ];
    // SAFETY: the kernel only reads `parts` and `head`, and refuses the null pointer with EFAULT.
    if unsafe { libc::writev(device.as_raw_fd(), parts.as_ptr(), 2) } >= 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() == Some(libc::EFAULT) { Ok(()) } else { Err(error) }
}

/// Another descriptor of a mount's connection. The connection lasts while one is open. When a
/// descriptor is closed, the kernel fails the unanswered requests that were read from it.
pub fn clone_fuse_device(device: BorrowedFd) -> io::Result<OwnedFd> {
    let new = rustix::fs::open("/dev/fuse", OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())?;
    let fuse_dev_ioc_clone = libc::_IOR::<u32>(229, 0);
    let old = device.as_raw_fd();
    // SAFETY: the kernel reads the four bytes of `old`.
    let is_done = unsafe { libc::ioctl(new.as_raw_fd(), fuse_dev_ioc_clone, &raw const old) } == 0;
    if is_done { Ok(new) } else { Err(io::Error::last_os_error()) }
}

/// Makes the descriptor `old` refer to the file of `new`, for an owner that offers no way to
/// exchange it.
pub fn replace_descriptor(old: BorrowedFd, new: OwnedFd) -> io::Result<()> {
    // SAFETY: the call takes no pointers, and `old` is open at every moment.
    let is_done = unsafe { libc::dup3(new.as_raw_fd(), old.as_raw_fd(), libc::O_CLOEXEC) } >= 0;
    if is_done { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Makes the mount of a descriptor from open_tree(2) read-only, before any path leads to it.
pub fn protect_mount(mount: BorrowedFd) -> io::Result<()> {
    let change = libc::mount_attr {
        attr_set: libc::MOUNT_ATTR_RDONLY,
        attr_clr: 0,
        propagation: 0,
        userns_fd: 0,
    };
    let call = libc::SYS_mount_setattr;
    let mount = mount.as_raw_fd();
    let size = size_of_val(&change);
    // SAFETY: the kernel reads the empty path, and `size` bytes of `change`.
    let outcome = unsafe {
        libc::syscall(call, mount, c"".as_ptr(), libc::AT_EMPTY_PATH, &raw const change, size)
    };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
