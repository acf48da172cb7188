//! Empties the caches of the mount and of the kernel.

use super::Place;
use std::fs::File;
use std::path::Path;

/// Which caches [`drop_all`] empties, for the report.
pub(super) fn describe() -> &'static str {
    match std::fs::OpenOptions::new().write(true).open("/proc/sys/vm/drop_caches") {
        Ok(_) => "mount's caches and all kernel caches of this machine dropped",
        Err(_) => "mount's caches dropped; without root the kernel drops only file pages",
    }
}

/// Writes everything back, then empties all caches of this machine that may hold data of `place`
/// and `files`.
pub(super) fn drop_all(place: &Place, files: &[&Path]) {
    rustix::fs::sync();
    // Other filesystems refuse this attribute. They have no caches but those of the kernel.
    let no_flags = rustix::fs::XattrFlags::empty();
    let _ = rustix::fs::setxattr(&place.work, mooseng_fuse::DROP_CACHES, b"1", no_flags);
    for path in files {
        if let Ok(file) = File::open(path) {
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
    }
    let _ = std::fs::write("/proc/sys/vm/drop_caches", "3");
    // The opens above may have filled the mount's caches again.
    let _ = rustix::fs::setxattr(&place.work, mooseng_fuse::DROP_CACHES, b"1", no_flags);
}
