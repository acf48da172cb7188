//! The directory underneath a mount. It is made immutable, so that a program which runs without the mount
//! gets an error instead of filling the root disk.

use mooseng_process::fail::Fail;
use rustix::fs::{CWD, Dir, IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};
use std::os::fd::OwnedFd;
use std::path::Path;

/// Opens the directory, also while something is mounted on it.
fn open(dir: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let (parent, name) = dir.parent().zip(dir.file_name()).ok_or(Errno::INVAL)?;
    if mooseng_fuse::mountinfo::at(dir).is_ok_and(|mounted| mounted.is_none()) {
        return rustix::fs::open(dir, flags, Mode::empty());
    }

    // A clone of the parent's mount has no mounts below it.
    let clone = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    rustix::fs::openat(open_tree(CWD, parent, clone)?, name, flags, Mode::empty())
}

/// Whether the directory is missing, or is mutable on a filesystem that has such flags.
pub fn can_be_locked(dir: &Path) -> bool {
    match open(dir).and_then(ioctl_getflags) {
        Ok(flags) => !flags.contains(IFlags::IMMUTABLE),
        Err(error) => error == Errno::NOENT,
    }
}

/// Creates the directory if it is missing, and makes it immutable.
pub fn lock(dir: &Path) -> Result<(), Fail> {
    if open(dir).is_err_and(|error| error == Errno::NOENT) {
        std::fs::create_dir_all(dir).map_err(|error| Fail::at(dir, error))?;
    }

    let locked = open(dir).and_then(|bare| {
        ioctl_setflags(&bare, ioctl_getflags(&bare)? | IFlags::IMMUTABLE)?;
        Ok(Dir::read_from(&bare)?.count().saturating_sub(2))
    });
    let dir = dir.display();
    match locked {
        Ok(0) => {}
        Ok(names) => eprintln!(
            "warning: the mount hides {names} files that were written to {dir} while it was not mounted; \
             to see them, run `systemctl stop {dir}`"
        ),
        Err(error) => eprintln!(
            "warning: cannot make {dir} immutable ({error}), so files can be written to it while \
             it is not mounted"
        ),
    }
    Ok(())
}

/// Makes the directory an ordinary one again, if it is still there.
pub fn unlock(dir: &Path) {
    _ = open(dir)
        .and_then(|bare| ioctl_setflags(&bare, ioctl_getflags(&bare)? - IFlags::IMMUTABLE));
}
