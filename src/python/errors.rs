//! Turns the library's errors into `OSError`, which chooses its subclass by the errno.

use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use std::io::{self, ErrorKind};
use std::path::Path;

/// The exception for a call with these paths, of which there are at most two.
pub fn os_error(error: &io::Error, paths: &[&Path]) -> PyErr {
    let errno = error.raw_os_error().unwrap_or(match error.kind() {
        ErrorKind::NotFound => libc::ENOENT,
        ErrorKind::PermissionDenied => libc::EACCES,
        ErrorKind::TimedOut => libc::ETIMEDOUT,
        ErrorKind::InvalidData | ErrorKind::InvalidFilename => libc::EINVAL,
        ErrorKind::OutOfMemory => libc::ENOMEM,
        _ => libc::EIO,
    });
    let text = error.to_string().replace(&format!(" (os error {errno})"), "");
    let name = |nth: usize| paths.get(nth).map(|path| path.as_os_str().to_owned());
    // The fourth argument is the error code of Windows.
    PyOSError::new_err((errno, text, name(0), None::<i32>, name(1)))
}
