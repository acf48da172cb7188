//! Gives a restored inode its owner, mode, times and extended attributes.

use crate::Entry;
use mooseng_core::posix::acl;
use mooseng_core::seam::paths::{Stat, system};
use mooseng_trees::{Xattrs, drop_s3_settings, give_attributes};
use std::io;
use std::path::Path;

/// With these errors filesystems refuse an extended attribute that is too large for them.
const TOO_LARGE: [i32; 4] = [libc::ENOSPC, libc::E2BIG, libc::ERANGE, libc::EDQUOT];

pub fn stat_of(Entry { inode, .. }: &Entry) -> Stat {
    Stat {
        dev: 0,
        ino: 0,
        mode: inode.mode,
        nlink: inode.nlink.into(),
        uid: inode.uid,
        gid: inode.gid,
        rdev: inode.rdev.into(),
        size: inode.size,
        blocks: 0,
        atime_ns: inode.atime_ns,
        mtime_ns: inode.mtime_ns,
        ctime_ns: 0,
        born_ns: None,
    }
}

/// The extended attributes that a restore sets.
pub fn wanted_xattrs(entry: &Entry) -> Xattrs {
    let mut xattrs = entry.xattrs.clone();
    drop_s3_settings(&mut xattrs, &stat_of(entry));
    xattrs
}

/// Whether the inode has S3 settings, which no restore brings back.
pub fn has_s3_settings(entry: &Entry) -> bool {
    drop_s3_settings(&mut entry.xattrs.clone(), &stat_of(entry))
}

/// Returns whether the caller was allowed to give all attributes. An inode whose ACL is refused stays
/// closed to other users. One with an extended attribute that is too large gets all the others.
pub fn give(entry: &Entry, place: &Path) -> io::Result<bool> {
    let found = stat_of(entry);
    let error = match give_attributes((&found, wanted_xattrs(entry)), place) {
        Err(error) if TOO_LARGE.map(Some).contains(&error.raw_os_error()) => error,
        other => return other,
    };

    // The ACLs get the room first, and then the small attributes.
    let (acls, others): (Xattrs, Xattrs) =
        wanted_xattrs(entry).into_iter().partition(|(name, _)| acl::is_acl(name));
    give_attributes((&found, acls), place)?;
    let mut others = Vec::from_iter(others);
    others.sort_by_key(|(_, value)| value.len());
    others.retain(|(name, value)| system().set_xattr(place, name, Some(value)).is_err());

    let refused = Vec::from_iter(others.iter().map(|(name, _)| name.escape_ascii().to_string()));
    if refused.is_empty() {
        return Ok(true);
    }
    let text = format!(
        "the target has no space for the extended attributes {} ({error})",
        refused.join(", ")
    );
    Err(io::Error::new(error.kind(), text))
}

/// Gives a directory that had the mode and the mtime of the copy those again.
pub fn put_back(dir: &Entry, place: &Path) -> io::Result<()> {
    let found = system().stat(place)?;
    if found.mtime_ns != dir.inode.mtime_ns {
        system().set_times(place, &stat_of(dir))?;
    }
    // Only the owner's bits were opened. The others may be narrower than in the copy on purpose.
    let mode = found.mode & !0o700 | dir.inode.mode & 0o700;
    if mode != found.mode {
        system().chmod(place, mode & 0o7777)?;
    }
    Ok(())
}
