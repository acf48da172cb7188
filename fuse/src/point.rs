//! Mount points: which can be mounted on, and how mounts of other processes are removed from them.

use crate::attach;
use crate::mount::{KIND, MountError};
use crate::mountinfo::{self, MountEntry};
use crate::syncing::{self, Synced};
use mooseng_core::posix::xattrs::REFUSED;
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, UnmountFlags};
use std::fs::OpenOptions;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Filesystems of the kernel that programs need, this one among them. Covering one of them is taken
/// for a mistake.
const NEVER_COVERED: [&str; 6] = ["proc", "sysfs", "devtmpfs", "devpts", "cgroup", "cgroup2"];
/// A mount that does not answer within this time is not dead: the kernel refuses requests to a dead
/// one at once.
const PROBE: Duration = Duration::from_secs(1);

/// The absolute path of a mount point without symbolic links, also if a dead mount is there.
pub fn real_point(dir: &Path) -> io::Result<PathBuf> {
    match std::fs::canonicalize(dir) {
        // The mount point itself cannot be resolved, but its parent can.
        Err(e) if e.kind() == io::ErrorKind::NotConnected => {
            let absolute = std::path::absolute(dir)?;
            let parent = absolute.parent().unwrap_or(Path::new("/"));
            let name = absolute.file_name().unwrap_or_default();
            Ok(std::fs::canonicalize(parent)?.join(name))
        }
        outcome => outcome,
    }
}

/// Checks whether `dir` can be mounted on. Returns its absolute path without symbolic links. Needs
/// no cluster, so a program can call this before it connects.
///
/// `dir` may be a mount point already: of an automounter, of a container's volume, or of a dead
/// MooseNG mount.
pub fn check_mount_point(dir: &Path) -> Result<PathBuf, MountError> {
    let refused = |dir: &Path, e: io::Error| match e.kind() {
        io::ErrorKind::NotFound => MountError::Missing(dir.to_owned()),
        io::ErrorKind::NotConnected => MountError::LeftOver(dir.to_owned()),
        _ => MountError::Failed(dir.to_owned(), e.to_string()),
    };
    let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let real = real_point(dir).map_err(|e| refused(&absolute, e))?;
    let top = attach::open(&real).map_err(|e| refused(&real, e.into()))?;
    let entry = mountinfo::of(&top).map_err(|e| refused(&real, e))?;
    match entry.filter(|entry| entry.point == real) {
        Some(entry) if entry.kind == KIND && has_ended(&top) => {}
        Some(MountEntry { kind, is_whole, .. })
            if (kind == KIND && is_whole) || NEVER_COVERED.contains(&kind.as_str()) =>
        {
            return Err(MountError::Busy(real, kind));
        }
        _ if std::fs::metadata(&real).map_err(|e| refused(&real, e))?.is_dir() => {}
        _ => return Err(MountError::NotDirectory(real)),
    }
    check_rights()?;
    Ok(real)
}

fn check_rights() -> Result<(), MountError> {
    OpenOptions::new().read(true).write(true).open("/dev/fuse").map_err(MountError::NoDevice)?;
    let root = rustix::process::geteuid().is_root();
    let helper = || Command::new("fusermount3").arg("-V").output().is_ok();
    if root || helper() { Ok(()) } else { Err(MountError::NoRights) }
}

/// Removes the dead MooseNG mounts at `dir`. Below a new mount they would pile up, and show again
/// after its unmount.
pub(crate) fn clear_dead(dir: &Path) -> Result<(), MountError> {
    let dead = || open_mooseng(dir).ok().filter(|(root, _)| has_ended(root));
    while let Some((root, entry)) = dead() {
        // Another process that mounts here may remove the same mount first.
        let _ = attach::detach(&root, dir);
        if dead().is_some_and(|(_, still)| still.id == entry.id) {
            return Err(MountError::LeftOver(dir.to_owned()));
        }
        tracing::info!(dir = %dir.display(), "removed a stale mount whose process had died");
    }
    Ok(())
}

/// Whether the process that served the mount at `dir` has ended.
pub fn is_dead(dir: &Path) -> bool {
    attach::open(dir).is_ok_and(|root| has_ended(&root))
}

/// Whether the process that served the mount with this root has ended. stat(2) cannot tell: the
/// kernel may answer it from its cache, and a running mount may wait for its masters.
fn has_ended(root: &OwnedFd) -> bool {
    let Ok(root) = root.try_clone() else { return false };
    let (send, answer) = std::sync::mpsc::channel();
    // A process that is stopped does not answer.
    std::thread::spawn(move || {
        let outcome = rustix::fs::getxattr(attach::path_of(&root), REFUSED, &mut [0_u8; 1][..]);
        drop(root);
        let _ = send.send(outcome);
    });
    matches!(answer.recv_timeout(PROBE), Ok(Err(Errno::NOTCONN | Errno::CONNABORTED)))
}

/// Unmounts the mount at `dir` (absolute, without symbolic links), and does not wait for its data.
/// Fails if this is no MooseNG mount. With `lazy` the mount disappears from the directory tree at
/// once, even if files are open or its process has ended.
pub fn unmount(dir: &Path, lazy: bool) -> io::Result<()> {
    Unmounting::open(dir)?.unmount(lazy, false).map(drop)
}

/// A MooseNG mount that is being unmounted. It does not end while this value exists.
pub struct Unmounting {
    dir: PathBuf,
    root: OwnedFd,
}

impl Unmounting {
    /// Fails if no MooseNG mount is at `dir` (absolute, without symbolic links).
    pub fn open(dir: &Path) -> io::Result<Unmounting> {
        Ok(Unmounting { dir: dir.to_owned(), root: open_mooseng(dir)?.0 })
    }

    /// Asks the mount to make everything durable, and waits for its answer.
    pub fn sync(&self) -> io::Result<Synced> {
        syncing::ask(&self.root)
    }

    /// Unmounts as [`unmount`] does. With `aborts` all requests of programs fail first, as with
    /// `umount -f`, which only root may do. Returns a value for a last [`Unmounting::sync`], unless
    /// this user cannot keep the mount for it.
    pub fn unmount(self, lazy: bool, aborts: bool) -> io::Result<Option<Unmounting>> {
        if lazy && !aborts {
            return attach::detach(&self.root, &self.dir).map(|()| Some(self));
        }
        // An open descriptor keeps the mount busy, but not one of a copy of the mount.
        let Unmounting { dir, root } = self;
        let copying = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let copy = rustix::mount::open_tree(&root, "", copying | OpenTreeFlags::AT_EMPTY_PATH).ok();
        drop(root);
        let mut flags = UnmountFlags::NOFOLLOW;
        flags.set(UnmountFlags::FORCE, aborts);
        flags.set(UnmountFlags::DETACH, lazy);
        match rustix::mount::unmount(&dir, flags) {
            Err(Errno::PERM) => attach::unmount_by_helper(&dir, lazy)?,
            outcome => outcome?,
        }
        Ok(copy.map(|root| Unmounting { dir, root }))
    }
}

/// Opens the root of the mount at `dir`. Fails if this is no MooseNG mount.
pub(crate) fn open_mooseng(dir: &Path) -> io::Result<(OwnedFd, MountEntry)> {
    let root = attach::open(dir)?;
    match mountinfo::of(&root)? {
        Some(entry) if entry.point != dir => Err(io::Error::other("nothing is mounted there")),
        Some(entry) if entry.kind == KIND => Ok((root, entry)),
        Some(MountEntry { kind, .. }) => {
            Err(io::Error::other(format!("{kind} is mounted there, not MooseNG")))
        }
        None => Err(io::Error::other("not in the mount table")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_mount_point_and_the_reason() {
        let missing = check_mount_point(Path::new("/no/such/place")).unwrap_err();
        assert_eq!(missing.to_string(), "/no/such/place: no such directory");
        let busy = check_mount_point(Path::new("/proc")).unwrap_err();
        assert_eq!(busy.to_string(), "/proc: busy: proc is mounted there");
        let file = check_mount_point(Path::new("/bin/sh")).unwrap_err();
        assert!(matches!(file, MountError::NotDirectory(_)), "{file}");
    }
}
