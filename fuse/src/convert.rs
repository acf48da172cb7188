//! Converts between types of the client and types of fuser.

use fuser::{FileAttr, FileType, FopenFlags, INodeNo, Mode, StatxAttr, TimeOrNow};
use mooseng_client::kernel::{Cacheable, OpenedFile};
use mooseng_client::{SetTime, with_umask};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Preferred I/O size in stat(2): the largest kernel request.
const BLKSIZE: u32 = 1 << 20;
/// The same for a file that has bytes. Buffered readers fetch so much after each seek, while the
/// kernel's read-ahead serves those that do not seek.
const BLKSIZE_FILLED: u32 = 16 << 10;

/// The root directory of a mount. The kernel gives it the number 1, also if it is the root of a
/// volume.
#[derive(Clone, Copy)]
pub(crate) struct Root(pub(crate) InodeId);

impl Root {
    /// The client's number for an inode of the kernel.
    pub(crate) fn inner(self, ino: INodeNo) -> InodeId {
        if ino == INodeNo::ROOT { self.0 } else { InodeId(ino.0) }
    }

    /// The kernel's number for an inode of the client.
    pub(crate) fn outer(self, ino: InodeId) -> INodeNo {
        if ino == self.0 { INodeNo::ROOT } else { INodeNo(ino.get()) }
    }

    /// Attributes that may be those of the root, with the kernel's number.
    pub(crate) fn shown(self, found: Result<Cacheable, Errno>) -> Result<Cacheable, Errno> {
        let mut found = found?;
        found.attr.inode = self.outer(InodeId(found.attr.inode)).0;
        Ok(found)
    }
}

pub(crate) fn errno(error: Errno) -> fuser::Errno {
    fuser::Errno::from_i32(error.get())
}

pub(crate) fn file_type(kind: FileKind) -> FileType {
    match kind {
        FileKind::Directory => FileType::Directory,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::NamedPipe,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
        FileKind::Regular | FileKind::Unspecified => FileType::RegularFile,
    }
}

/// The type of file that mknod(2) asks for. `None` if mknod cannot create this type.
pub(crate) fn kind_of_node(kind: FileType) -> Option<FileKind> {
    match kind {
        FileType::RegularFile => Some(FileKind::Regular),
        FileType::NamedPipe => Some(FileKind::Fifo),
        FileType::Socket => Some(FileKind::Socket),
        FileType::CharDevice => Some(FileKind::CharDevice),
        FileType::BlockDevice => Some(FileKind::BlockDevice),
        FileType::Directory | FileType::Symlink => None,
    }
}

/// The mode of a new inode, as the client takes it.
pub(crate) fn new_mode(mode: Mode, umask: Mode) -> u32 {
    with_umask(mode.bits().into(), umask.bits().into())
}

pub(crate) fn file_attr(attr: &Attr) -> FileAttr {
    FileAttr {
        ino: INodeNo(attr.inode),
        size: attr.size,
        blocks: attr.allocated.div_ceil(512),
        atime: time(attr.atime_ns),
        mtime: time(attr.mtime_ns),
        ctime: time(attr.ctime_ns),
        crtime: UNIX_EPOCH,
        kind: file_type(attr.kind()),
        perm: (attr.mode & 0o7777) as u16,
        nlink: attr.nlink,
        uid: attr.uid,
        gid: attr.gid,
        rdev: attr.rdev,
        blksize: if attr.kind() == FileKind::Regular && attr.size > 0 {
            BLKSIZE_FILLED
        } else {
            BLKSIZE
        },
        flags: 0,
    }
}

pub(crate) fn statx_attr(attr: &Attr) -> StatxAttr {
    let mut shown = StatxAttr::from(file_attr(attr));
    shown.btime = (attr.btime_ns != 0).then(|| time(attr.btime_ns));
    shown
}

fn time(ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(ns.unsigned_abs());
    if ns < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

/// Converts a time that an application sets. A time outside the years 1677 to 2262 does not fit
/// into 64 bits of nanoseconds and becomes the nearest one that does.
pub(crate) fn set_time(time: TimeOrNow) -> SetTime {
    let at = match time {
        TimeOrNow::Now => return SetTime::Now,
        TimeOrNow::SpecificTime(at) => match at.duration_since(UNIX_EPOCH) {
            Ok(after) => after.as_nanos() as i128,
            Err(before) => -(before.duration().as_nanos() as i128),
        },
    };
    SetTime::At(at.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64)
}

pub(crate) fn open_flags(file: &OpenedFile) -> FopenFlags {
    let mut out = FopenFlags::empty();
    if file.direct {
        out |= FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
    }
    if !file.flushes {
        out |= FopenFlags::FOPEN_NOFLUSH;
    }
    if file.keep_pages {
        out |= FopenFlags::FOPEN_KEEP_CACHE;
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_before_and_after_1970_are_converted() {
        let set = |at| set_time(TimeOrNow::SpecificTime(at));
        let far = Duration::from_secs(1 << 40);
        assert_eq!(set(UNIX_EPOCH + Duration::new(1, 5)), SetTime::At(1_000_000_005));
        assert_eq!(set(UNIX_EPOCH - Duration::new(1, 0)), SetTime::At(-1_000_000_000));
        assert_eq!(set(UNIX_EPOCH - Duration::new(5, 1)), SetTime::At(-5_000_000_001));
        assert_eq!(set(UNIX_EPOCH + far), SetTime::At(i64::MAX));
        assert_eq!(set(UNIX_EPOCH - far), SetTime::At(i64::MIN));
        assert_eq!(time(-1), UNIX_EPOCH - Duration::from_nanos(1));
    }

    #[test]
    fn mknod_creates_no_directory() {
        assert_eq!(kind_of_node(FileType::RegularFile), Some(FileKind::Regular));
        assert_eq!(kind_of_node(FileType::NamedPipe), Some(FileKind::Fifo));
        assert_eq!(kind_of_node(FileType::Directory), None);
    }
}
