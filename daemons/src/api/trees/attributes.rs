//! Gives a copy the attributes of its source, and no user more access than the source gave.

use super::paths::XATTR_BYTES_MAX;
use mooseng::posix::acl::{self, Acl};
use rustix::buffer::spare_capacity;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
pub(super) const STICKY: u32 = 0o1000;

/// A short path with its attributes.
pub(super) type Found<'a> = (&'a Path, &'a Metadata);
type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The extended attributes that the caller may read, by their names.
pub(super) fn xattrs(path: &Path) -> io::Result<Xattrs> {
    let (mut list, mut all) = (Vec::with_capacity(XATTR_BYTES_MAX), BTreeMap::new());
    rustix::fs::llistxattr(path, spare_capacity(&mut list))?;
    for name in list.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = Vec::with_capacity(XATTR_BYTES_MAX);
        match rustix::fs::lgetxattr(path, name, spare_capacity(&mut value)) {
            Err(Errno::NODATA) => {}
            Err(Errno::ACCESS | Errno::PERM) if !acl::is_acl(name) => {}
            Err(errno) => return Err(errno.into()),
            Ok(_) => drop(all.insert(name.to_vec(), value)),
        }
    }
    Ok(all)
}

fn acl_in(xattrs: &Xattrs, name: &[u8]) -> io::Result<Option<Acl>> {
    let parsed = xattrs.get(name).map_or(Ok(None), |value| Acl::parse(value));
    parsed.map_err(|_| io::Error::other("its ACL names users that are unknown here"))
}

fn access(xattrs: &Xattrs, found: &Metadata) -> io::Result<Acl> {
    Ok(acl_in(xattrs, acl::ACCESS)?.unwrap_or(Acl::of_mode(found.mode())))
}

/// Whether the first inode lets a user do more than the second one does.
pub(super) fn is_more_open((one, was): Found, (other, is): Found) -> io::Result<bool> {
    let (wider, narrower) = (access(&xattrs(one)?, was)?, access(&xattrs(other)?, is)?);
    let lets_owner_in =
        ![0, is.uid()].contains(&was.uid()) && (was.mode() >> 6) & 5 & !is.mode() != 0;
    Ok(wider.gives_more(was.gid(), (&narrower, is.gid()))
        || is.mode() & !was.mode() & STICKY != 0
        || (lets_owner_in && rustix::process::geteuid().is_root()))
}

pub(super) fn chmod(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7777))
}

/// Gives the caller these permissions of the owner, if they own the inode and lack any. Returns whether the mode has changed.
pub(super) fn open_to_owner((path, found): Found, wanted: u32) -> io::Result<bool> {
    let is_own = found.uid() != 0 && found.uid() == rustix::process::geteuid().as_raw();
    let opens = is_own && found.mode() & wanted != wanted;
    if opens {
        chmod(path, found.mode() | wanted)?;
    }
    Ok(opens)
}

/// Gives `target` the owner and the group, or else the group alone. Returns whether it has each of them.
fn chown(target: &Path, found: &Metadata) -> io::Result<(bool, bool)> {
    let is = target.symlink_metadata()?;
    // A user namespace may lack the id.
    let gives = |uid, gid| match std::os::unix::fs::lchown(target, uid, gid) {
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) =>
        {
            Ok(false)
        }
        given => given.map(|()| true),
    };
    let has_group = is.gid() == found.gid() || gives(None, Some(found.gid()))?;
    Ok((is.uid() == found.uid() || gives(Some(found.uid()), None)?, has_group))
}

/// Gives `target` the owner, extended attributes, mode and times of the source. A new owner clears setuid and capabilities,
/// so it comes first. As with `cp -a`, a user who may not give files away owns the copies.
pub(super) fn copy((source, found): Found, target: &Path) -> io::Result<()> {
    let (mut wanted, mut mode) = (xattrs(source)?, found.mode() & 0o7777);
    let (has_owner, has_group) = chown(target, found)?;
    if !(has_owner && has_group) {
        // The setgid bit of a directory only hands its group down.
        mode &= if found.is_dir() && has_group { !SETUID } else { !(SETUID | SETGID) };
    }
    if !has_group {
        mode = mode & !0o777 | access(&wanted, found)?.for_other_group().mode();
        for name in [acl::ACCESS, acl::DEFAULT] {
            let narrowed = acl_in(&wanted, name)?.map(Acl::for_other_group);
            wanted.extend(narrowed.map(|acl| (name.to_vec(), acl.value().to_vec())));
        }
    }
    set_xattrs(target, &wanted)?;
    if !found.is_symlink() {
        chmod(target, mode)?;
    }
    let time = |tv_sec, tv_nsec| Timespec { tv_sec, tv_nsec };
    let times = Timestamps {
        last_access: time(found.atime(), found.atime_nsec()),
        last_modification: time(found.mtime(), found.mtime_nsec()),
    };
    Ok(rustix::fs::utimensat(CWD, target, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Skips the attributes that the caller may not set, but no ACL: without it the mode would give its mask to the group.
fn set_xattrs(target: &Path, wanted: &Xattrs) -> io::Result<()> {
    if wanted.keys().any(|name| name.starts_with(b"user.")) {
        open_to_owner((target, &target.symlink_metadata()?), 0o600)?;
    }
    // A new inode may have inherited ACLs that the source lacks.
    let present = xattrs(target)?;
    let mut names: Vec<_> =
        wanted.keys().chain(present.keys().filter(|name| !wanted.contains_key(*name))).collect();
    // An ACL may take from the owner the permission that the others need.
    names.sort_by_key(|name| acl::is_acl(name));
    for name in names {
        let done = match wanted.get(name) {
            same if same == present.get(name) => Ok(()),
            Some(value) => rustix::fs::lsetxattr(target, &name[..], value, XattrFlags::empty()),
            None => rustix::fs::lremovexattr(target, &name[..]),
        };
        match done {
            Err(Errno::PERM | Errno::ACCESS | Errno::NOTSUP | Errno::INVAL)
                if !acl::is_acl(name) => {}
            done => done?,
        }
    }
    Ok(())
}
