//! System calls and their results.

use crate::ops::{Ino, Kind, Stat};
use std::fmt;

/// Open flags, with the numbers of x86-64.
pub const O_RDONLY: i32 = 0;
/// See [`O_RDONLY`].
pub const O_WRONLY: i32 = 1;
/// See [`O_RDONLY`].
pub const O_RDWR: i32 = 2;
/// The bits that choose between reading and writing.
pub const O_ACCMODE: i32 = 3;
/// See [`O_RDONLY`].
pub const O_CREAT: i32 = 0o100;
/// See [`O_RDONLY`].
pub const O_EXCL: i32 = 0o200;
/// See [`O_RDONLY`].
pub const O_TRUNC: i32 = 0o1000;
/// See [`O_RDONLY`].
pub const O_APPEND: i32 = 0o2000;
/// See [`O_RDONLY`].
pub const O_DIRECTORY: i32 = 0o200_000;
/// See [`O_RDONLY`].
pub const O_NOFOLLOW: i32 = 0o400_000;
/// A flag of renameat2(2).
pub const RENAME_NOREPLACE: u32 = 1;
/// A flag of renameat2(2).
pub const RENAME_EXCHANGE: u32 = 2;

/// One system call.
///
/// - The program numbers its descriptors itself (`file`, `copy`), before the call that opens them.
///   If the call fails, the number stays unused.
/// - Paths begin at the process' working directory. The path `/` is the program's directory, where
///   all processes begin.
/// - `Dup` gives the process `to`, which may be the caller, another descriptor for the same open
///   file.
/// - `Write` and `Pwrite` write the same byte `len` times.
/// - `Readdir` reads the next `count` entries, or all that are left. One getdents(2) may return
///   fewer, so it may take several. No name is longer than four bytes.
/// - `Seekdir` goes to the position after the descriptor's `part`-th `Readdir`. Part 0 is the
///   directory's beginning.
/// - `Utimens` sets both times.
/// - `Wait` is no system call: the process waits for [`super::WAIT`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Call {
    Open { path: String, flags: Flags, file: u32 },
    Close { file: u32 },
    Dup { file: u32, to: usize, copy: u32 },
    Read { file: u32, len: usize },
    Pread { file: u32, off: u64, len: usize },
    Write { file: u32, len: usize, byte: u8 },
    Pwrite { file: u32, off: u64, len: usize, byte: u8 },
    Ftruncate { file: u32, size: u64 },
    Fsync { file: u32 },
    Fstat { file: u32 },
    Fchmod { file: u32, mode: Mode },
    Readdir { file: u32, count: usize },
    Seekdir { file: u32, part: usize, position: Position },
    Mkdir { path: String },
    Rmdir { path: String },
    Unlink { path: String },
    Rename { path: String, to: String, flags: u32 },
    Link { path: String, to: String },
    Symlink { target: String, path: String },
    Readlink { path: String },
    Stat { path: String },
    Lstat { path: String },
    Truncate { path: String, size: u64 },
    Chmod { path: String, mode: Mode },
    Utimens { path: String, seconds: i64 },
    Chdir { path: String },
    Wait,
}

/// The result of a call that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The call returns nothing else.
    Done,
    /// The number of bytes that were written.
    Written(usize),
    /// The bytes that were read.
    Data(Vec<u8>),
    /// The target of a symbolic link.
    Target(String),
    /// Attributes.
    Stat(Stat),
    /// Entries of a directory in their order, and the position after them.
    Entries(Vec<Entry>, Position),
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Entry {
    pub name: String,
    pub ino: Ino,
    pub kind: Kind,
}

/// Flags of open(2).
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Flags(pub i32);

impl Flags {
    /// Whether this flag is set.
    pub fn has(self, flag: i32) -> bool {
        self.0 & flag != 0
    }
}

impl fmt::Debug for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 & O_ACCMODE {
            O_RDONLY => "RDONLY",
            O_WRONLY => "WRONLY",
            _ => "RDWR",
        })?;
        let names = [
            (O_CREAT, "|CREAT"),
            (O_EXCL, "|EXCL"),
            (O_TRUNC, "|TRUNC"),
            (O_APPEND, "|APPEND"),
            (O_DIRECTORY, "|DIRECTORY"),
            (O_NOFOLLOW, "|NOFOLLOW"),
        ];
        names.iter().filter(|(flag, _)| self.has(*flag)).try_for_each(|(_, name)| f.write_str(name))
    }
}

/// Permission bits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Mode(pub u32);

impl fmt::Debug for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:o}", self.0)
    }
}

/// A position in a directory, as telldir(3) returns it. Traces do not show it, because only the
/// filesystem knows what it means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Position(pub u64);

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("_")
    }
}
