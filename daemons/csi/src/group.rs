//! Gives a volume to the `fsGroup` of a pod, with the modes that the kubelet would set.
//!
//! **Invariant:** the walk follows no symbolic link. It runs as root, and pods on other nodes may
//! change the tree meanwhile.

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags};
use rustix::io::Errno;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

/// New files inherit the group of a directory with these bits.
const OF_DIRECTORY: u32 = 0o2770;
const OF_FILE: u32 = 0o660;
/// The root keeps the bits that the class has given its owner.
const OF_ROOT: u32 = 0o2070;

/// Opens the root to the group. If the root had another group, `with_files` opens all files too. The
/// root changes last, so the next call repeats a walk that has stopped.
pub fn open_to(root: &Path, group: u32, with_files: bool) -> Result<(), Errno> {
    let root = rustix::fs::open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if with_files && rustix::fs::fstat(&root)?.st_gid != group {
        walk(&root, group)?;
    }
    give(&root, group, OF_ROOT).map(drop)
}

fn list(dir: &OwnedFd) -> Result<Dir, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Dir::new(rustix::fs::openat(dir, ".", flags, Mode::empty())?)
}

fn walk(root: &OwnedFd, group: u32) -> Result<(), Errno> {
    let mut open = vec![list(root)?];
    while let Some(dir) = open.last_mut() {
        let Some(entry) = dir.read() else {
            open.pop();
            continue;
        };
        let visit = || {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b"..") {
                return Ok(None);
            }
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = rustix::fs::openat(dir.fd()?, entry.file_name(), flags, Mode::empty())?;
            let is_dir = give(&file, group, OF_DIRECTORY)? == FileType::Directory;
            is_dir.then(|| list(&file)).transpose()
        };
        match visit() {
            Ok(below) => open.extend(below),
            // Another pod has removed the name, or it is a removed volume that only keeps snapshots.
            Err(Errno::NOENT | Errno::STALE | Errno::ROFS) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

/// Changes one inode as far as it needs that, and returns its kind. `bits` are for a directory.
fn give(file: &OwnedFd, group: u32, bits: u32) -> Result<FileType, Errno> {
    let found = rustix::fs::fstat(file)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    let old = found.st_mode & 0o7777;
    let new = old | if kind == FileType::Directory { bits } else { OF_FILE };
    let chmod = || {
        // fchmod(2) takes no descriptor with O_PATH.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::fs::chmod(path, Mode::from_raw_mode(new))
    };
    let is_foreign = found.st_gid != group;
    if is_foreign {
        rustix::fs::chownat(file, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
    }
    // A chown clears setuid and setgid.
    if kind != FileType::Symlink && (new != old || is_foreign && old & 0o6000 != 0) {
        chmod()?;
    }
    Ok(kind)
}
