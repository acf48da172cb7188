//! The error with which a filesystem call fails.

use std::fmt;

/// A Linux errno, never 0. It is chosen where the fault is known and reaches the kernel unchanged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Errno(i32);

macro_rules! errnos {
    ($($name:ident),* $(,)?) => {
        #[allow(missing_docs)]
        impl Errno {
            $(pub const $name: Errno = Errno(libc::$name);)*
        }

        impl fmt::Debug for Errno {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.0 {
                    $(libc::$name => f.write_str(stringify!($name)),)*
                    other => write!(f, "errno {other}"),
                }
            }
        }
    };
}

errnos!(
    EPERM,
    ENOENT,
    E2BIG,
    EINTR,
    EIO,
    ENXIO,
    EBADF,
    EAGAIN,
    ENOMEM,
    EACCES,
    EBUSY,
    EEXIST,
    EXDEV,
    ENOTDIR,
    EISDIR,
    EINVAL,
    EFBIG,
    ENOSPC,
    EROFS,
    EMLINK,
    ERANGE,
    ENAMETOOLONG,
    ENOSYS,
    ENOTEMPTY,
    ELOOP,
    ENODATA,
    EPROTO,
    EOVERFLOW,
    EOPNOTSUPP,
    ETIMEDOUT,
    ESTALE,
    EDQUOT,
    ECANCELED,
    EDEADLK,
    ENOLCK,
    EALREADY,
    EINPROGRESS,
);

impl Errno {
    /// From the number that a message or the kernel gives for a failed call. 0 and below are no
    /// errno and become EIO.
    pub fn new(value: i32) -> Errno {
        if value > 0 { Errno(value) } else { Errno::EIO }
    }

    /// The positive Linux number.
    pub fn get(self) -> i32 {
        self.0
    }

    /// The outcome that an `errno` field of a message states: 0 is success.
    pub fn check(value: i32) -> Result<(), Errno> {
        if value == 0 { Ok(()) } else { Err(Errno::new(value)) }
    }

    /// The number that states an outcome in an `errno` field of a message.
    pub fn code<T>(outcome: &Result<T, Errno>) -> i32 {
        outcome.as_ref().err().map_or(0, |e| e.0)
    }
}

impl fmt::Display for Errno {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", std::io::Error::from_raw_os_error(self.0))
    }
}

impl std::error::Error for Errno {}

impl From<std::io::Error> for Errno {
    fn from(error: std::io::Error) -> Errno {
        Errno::new(error.raw_os_error().unwrap_or(libc::EIO))
    }
}

impl From<Errno> for std::io::Error {
    fn from(errno: Errno) -> std::io::Error {
        std::io::Error::from_raw_os_error(errno.0)
    }
}

/// Fails with `errno` if the condition holds.
pub fn refuse_if(refused: bool, errno: Errno) -> Result<(), Errno> {
    if refused { Err(errno) } else { Ok(()) }
}
