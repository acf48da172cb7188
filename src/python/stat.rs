//! The attributes of a file for Python.
#![expect(clippy::disallowed_types, reason = "the library has the times of std")]

use mooseng::fs::{FileType, Metadata};
use std::os::unix::fs::PermissionsExt;
use std::time::{SystemTime, UNIX_EPOCH};

/// Mode, inode, links, user, group and size, and then atime, mtime and ctime in nanoseconds.
pub type Stat = (u32, u64, u64, u32, u32, u64, i128, i128, i128);

pub fn nanoseconds(time: SystemTime) -> i128 {
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    }
}

pub fn stat(found: &Metadata) -> Stat {
    let kind = match found.file_type() {
        FileType::File => libc::S_IFREG,
        FileType::Dir => libc::S_IFDIR,
        FileType::Symlink => libc::S_IFLNK,
        FileType::Fifo => libc::S_IFIFO,
        FileType::Socket => libc::S_IFSOCK,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
    };
    let mode = kind | found.permissions().mode();
    let times = [found.accessed(), found.modified(), found.changed()];
    let [atime, mtime, ctime] = times.map(nanoseconds);
    (mode, found.ino(), found.nlink(), found.uid(), found.gid(), found.len(), atime, mtime, ctime)
}
