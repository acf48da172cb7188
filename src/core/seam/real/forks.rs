//! For a library in a process that forks.

use std::io;

/// Has each later fork(3) of this process call these functions on the forking thread: the first one
/// before the fork, and the others afterwards.
pub fn at_fork(
    before: extern "C" fn(),
    in_parent: extern "C" fn(),
    in_child: extern "C" fn(),
) -> io::Result<()> {
    // SAFETY: the call only stores the pointers, and libc forgets them when their library is unloaded.
    match unsafe { libc::pthread_atfork(Some(before), Some(in_parent), Some(in_child)) } {
        0 => Ok(()),
        errno => Err(io::Error::from_raw_os_error(errno)),
    }
}
