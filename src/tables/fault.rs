//! The first error of a file. Every later call fails with the same error, because nothing in the
//! file can be trusted.

use super::TableError;
use mooseng_core::seam::Mutex;
use std::io;

/// Shared by all readers and writers of one file.
pub(super) struct Fault {
    file: String,
    first: Mutex<Option<Cause>>,
}

#[derive(Clone)]
struct Cause {
    /// The file is damaged; otherwise a call of the disk failed.
    corrupt: bool,
    /// The operating system's error code.
    os: Option<i32>,
    text: String,
}

impl Fault {
    pub(super) fn new(file: String) -> Fault {
        Fault { file, first: Mutex::new(None) }
    }

    /// Path of the file.
    pub(super) fn file(&self) -> &str {
        &self.file
    }

    /// Fails if an earlier call failed.
    pub(super) fn check(&self) -> io::Result<()> {
        self.first().map_or(Ok(()), |cause| Err(cause.io()))
    }

    /// Returns the result of a call of the disk. An error is remembered, if it is the first of the
    /// file.
    pub(super) fn note<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            let os = error.raw_os_error();
            self.keep_first(Cause { corrupt: false, os, text: error.to_string() });
        })
    }

    /// Remembers that the file is damaged, if that is its first error, and returns an error for the
    /// caller.
    pub(super) fn corrupt(&self, detail: String) -> io::Error {
        self.keep_first(Cause { corrupt: true, os: None, text: detail.clone() });
        io::Error::new(io::ErrorKind::InvalidData, detail)
    }

    /// The error for the caller of the tables: the first error of the file, or else that of redb.
    pub(super) fn error(&self, error: impl Into<redb::Error>) -> TableError {
        let file = self.file.clone();
        match (self.first(), error.into()) {
            (Some(cause), _) if cause.corrupt => TableError::Corrupt { file, detail: cause.text },
            (Some(cause), _) => TableError::Io { file, error: cause.io() },
            (None, redb::Error::Io(error)) if error.kind() != io::ErrorKind::InvalidData => {
                TableError::Io { file, error }
            }
            (None, other) => TableError::Corrupt { file, detail: other.to_string() },
        }
    }

    /// Describes the damage if the first error was damage.
    pub(super) fn corruption(&self) -> Option<String> {
        let cause = self.first().filter(|cause| cause.corrupt)?;
        Some(format!("{} is corrupt: {}", self.file, cause.text))
    }

    fn first(&self) -> Option<Cause> {
        self.first.lock().clone()
    }

    fn keep_first(&self, cause: Cause) {
        self.first.lock().get_or_insert(cause);
    }
}

impl Cause {
    fn io(&self) -> io::Error {
        match self.os {
            Some(code) => io::Error::from_raw_os_error(code),
            None if self.corrupt => io::Error::new(io::ErrorKind::InvalidData, self.text.clone()),
            None => io::Error::other(self.text.clone()),
        }
    }
}
