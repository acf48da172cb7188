//! The operations of applications on a filesystem, and their results.

use mooseng_core::pb::Attr;
pub use mooseng_core::pb::FileKind as Kind;

/// An inode number of the model. A test of a real filesystem maps it to that filesystem's number.
pub type Ino = u64;

/// One call. It has the numbers that new inodes and handles get. No number is used twice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum FsOp {
    Lookup {
        parent: Ino,
        name: Vec<u8>,
    },
    Getattr {
        ino: Ino,
    },
    /// Fails if the name exists. The new inode gets the number `ino`.
    Create {
        parent: Ino,
        name: Vec<u8>,
        ino: Ino,
        kind: Kind,
        mode: u32,
        uid: u32,
        gid: u32,
        target: Vec<u8>,
    },
    Link {
        ino: Ino,
        parent: Ino,
        name: Vec<u8>,
    },
    Unlink {
        parent: Ino,
        name: Vec<u8>,
    },
    Rmdir {
        parent: Ino,
        name: Vec<u8>,
    },
    /// Flags of renameat2(2): 1 is RENAME_NOREPLACE, 2 is RENAME_EXCHANGE.
    Rename {
        parent: Ino,
        name: Vec<u8>,
        new_parent: Ino,
        new_name: Vec<u8>,
        flags: u32,
    },
    Chmod {
        ino: Ino,
        mode: u32,
    },
    Chown {
        ino: Ino,
        uid: Option<u32>,
        gid: Option<u32>,
    },
    Truncate {
        ino: Ino,
        size: u64,
    },
    /// Times in nanoseconds. `None` leaves a time unchanged.
    Utimens {
        ino: Ino,
        atime: Option<i64>,
        mtime: Option<i64>,
    },
    Open {
        client: usize,
        ino: Ino,
        handle: u64,
    },
    Close {
        handle: u64,
    },
    Read {
        handle: u64,
        off: u64,
        len: u64,
    },
    Write {
        handle: u64,
        off: u64,
        data: Vec<u8>,
    },
    Fsync {
        handle: u64,
    },
    Readdir {
        ino: Ino,
    },
    Readlink {
        ino: Ino,
    },
    /// Flags of setxattr(2): 1 is XATTR_CREATE, 2 is XATTR_REPLACE.
    Setxattr {
        ino: Ino,
        name: Vec<u8>,
        value: Vec<u8>,
        flags: u32,
    },
    Getxattr {
        ino: Ino,
        name: Vec<u8>,
    },
    Listxattr {
        ino: Ino,
    },
    Removexattr {
        ino: Ino,
        name: Vec<u8>,
    },
}

/// Result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum FsOut {
    Unit,
    Stat(Stat),
    Data(Vec<u8>),
    /// Entries of a directory, sorted by name, without "." and "..".
    Entries(Vec<(Vec<u8>, Ino, Kind)>),
    /// Names of extended attributes, sorted.
    Names(Vec<Vec<u8>>),
}

/// Attributes as stat(2) returns them, with times in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Stat {
    pub ino: Ino,
    pub kind: Kind,
    pub mode: u32,
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
}

impl Stat {
    /// Converts attributes of MooseNG. The model's number of the inode is `ino`.
    pub fn of(ino: Ino, attr: &Attr) -> Stat {
        Stat {
            ino,
            kind: attr.kind(),
            mode: attr.mode,
            nlink: attr.nlink,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            atime: attr.atime_ns,
            mtime: attr.mtime_ns,
            ctime: attr.ctime_ns,
        }
    }
}

impl FsOut {
    /// The result without times, for comparisons with a filesystem that has another clock.
    pub fn timeless(self) -> FsOut {
        match self {
            FsOut::Stat(stat) => FsOut::Stat(Stat { atime: 0, mtime: 0, ctime: 0, ..stat }),
            other => other,
        }
    }
}
