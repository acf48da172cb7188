//! Gives a copy the attributes of its source, and no user more access than the source gave.

use mooseng_core::guard;
use mooseng_core::posix::acl::{self, Acl};
use mooseng_core::posix::objects::{ABOUT, settings};
use mooseng_core::seam::paths::{Stat, system};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
pub(super) const STICKY: u32 = 0o1000;
/// The errors for an extended attribute that the caller may not set.
const REFUSALS: [i32; 4] = [libc::EPERM, libc::EACCES, libc::ENOTSUP, libc::EINVAL];

/// A short path with its attributes.
pub(super) type Found<'a> = (&'a Path, &'a Stat);
/// Values by their names.
pub type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The extended attributes that the caller may read, by their names.
pub fn xattrs(path: &Path) -> io::Result<Xattrs> {
    let mut all = BTreeMap::new();
    for name in system().xattr_names(path)? {
        match system().xattr(path, &name) {
            Ok(value) => drop(all.insert(name, value)),
            Err(error) => match error.raw_os_error() {
                Some(libc::ENODATA) => {}
                Some(libc::EACCES | libc::EPERM) if !acl::is_acl(&name) => {}
                _ => return Err(error),
            },
        }
    }
    Ok(all)
}

/// Leaves out what a mount would refuse or ignore, because it stores a setting of S3 (invariant W7).
/// Returns whether that has included a policy, CORS rules, lifecycle rules or a public ACL.
pub fn drop_s3_settings(xattrs: &mut Xattrs, found: &Stat) -> bool {
    let had_settings = xattrs.iter().any(|(name, value)| {
        settings::is_hidden(name, false)
            || (name == ABOUT.as_bytes() && settings::public_in(value) != 0)
    });
    xattrs.retain(|name, _| !settings::is_hidden(name, found.is_dir()));
    if let Some(about) = xattrs.get_mut(ABOUT.as_bytes()) {
        *about = settings::for_mounts(ABOUT.as_bytes(), std::mem::take(about).into()).into();
    }
    had_settings
}

fn acl_in(xattrs: &Xattrs, name: &[u8]) -> io::Result<Option<Acl>> {
    let parsed = xattrs.get(name).map_or(Ok(None), |value| Acl::parse(value));
    parsed.map_err(|_| io::Error::other("its ACL refers to users that are unknown on this machine"))
}

fn access(xattrs: &Xattrs, found: &Stat) -> io::Result<Acl> {
    Ok(acl_in(xattrs, acl::ACCESS)?.unwrap_or(Acl::of_mode(found.mode)))
}

/// The permissions that new names get in a directory. Without a default ACL the usual umask decides,
/// and the directory's own mode keeps users out.
fn inherited(xattrs: &Xattrs, dir: &Stat) -> io::Result<Acl> {
    Ok(acl_in(xattrs, acl::DEFAULT)?.unwrap_or(Acl::of_mode(dir.mode & 0o755)))
}

/// Whether the first inode lets a user do more than the second one does, in a directory also with the
/// files that are yet to be made.
pub(super) fn is_more_open((one, was): Found, (other, is): Found) -> io::Result<bool> {
    let [old, new] = [xattrs(one)?, xattrs(other)?];
    let wider = access(&old, was)?;
    let narrower = access(&new, is)?;
    let passes_more_on = was.is_dir()
        && is.is_dir()
        && old.get(acl::DEFAULT) != new.get(acl::DEFAULT)
        && inherited(&old, was)?.gives_more(was.gid, (&inherited(&new, is)?, is.gid));
    let lets_owner_in = ![0, is.uid].contains(&was.uid) && (was.mode >> 6) & 5 & !is.mode != 0;
    Ok(wider.gives_more(was.gid, (&narrower, is.gid))
        || guard!(UNDO_WIDENS_DEFAULT_ACL, passes_more_on)
        || is.mode & !was.mode & STICKY != 0
        || (lets_owner_in && system().user() == 0))
}

/// Gives the caller these permissions of the owner, if they own the inode and lack any. Returns
/// whether the mode has changed.
pub(super) fn open_to_owner((path, found): Found, wanted: u32) -> io::Result<bool> {
    let is_own = found.uid != 0 && found.uid == system().user();
    let opens = is_own && found.mode & wanted != wanted;
    if opens {
        system().chmod(path, found.mode | wanted)?;
    }
    Ok(opens)
}

/// Gives `target` the owner and the group, or else the group alone. Returns whether it has each of
/// them.
fn chown(target: &Path, found: &Stat) -> io::Result<(bool, bool)> {
    let is = system().stat(target)?;
    // A user namespace may lack the id.
    let gives = |uid, gid| match system().chown(target, uid, gid) {
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) =>
        {
            Ok(false)
        }
        given => given.map(|()| true),
    };
    let has_group = is.gid == found.gid || gives(None, Some(found.gid))?;
    Ok((is.uid == found.uid || gives(Some(found.uid), None)?, has_group))
}

/// Gives `target` the owner, extended attributes, mode and times of the source.
pub(super) fn copy((source, found): Found, target: &Path) -> io::Result<()> {
    give_attributes((found, xattrs(source)?), target).map(drop)
}

/// Gives `target` the extended attributes of the source, but keeps its own ACLs. It may change the mode.
pub(super) fn copy_plain_xattrs((source, found): Found, target: &Path) -> io::Result<()> {
    let mut wanted = xattrs(source)?;
    drop_s3_settings(&mut wanted, found);
    wanted.retain(|name, _| !acl::is_acl(name));
    wanted.extend(xattrs(target)?.into_iter().filter(|(name, _)| acl::is_acl(name)));
    set_xattrs(target, &wanted).map(drop)
}

/// Gives `target` this owner, mode and times, and these extended attributes. As with `cp -a`, a user who
/// may not give files away owns the copies. Returns whether the caller was allowed to give all.
pub fn give_attributes((found, mut wanted): (&Stat, Xattrs), target: &Path) -> io::Result<bool> {
    drop_s3_settings(&mut wanted, found);
    let mut mode = found.mode & 0o7777;
    // A new owner clears setuid and capabilities, so it comes first.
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
    let has_xattrs = set_xattrs(target, &wanted)?;
    if !found.is_symlink() {
        system().chmod(target, mode)?;
    }
    system().set_times(target, found)?;
    Ok(has_owner && has_group && has_xattrs)
}

/// Skips the attributes that the caller may not set, but no ACL: without it the mode would give its
/// mask to the group. Returns whether it has set all.
fn set_xattrs(target: &Path, wanted: &Xattrs) -> io::Result<bool> {
    if wanted.keys().any(|name| name.starts_with(b"user.")) {
        open_to_owner((target, &system().stat(target)?), 0o600)?;
    }
    // A new inode may have inherited ACLs that the source lacks.
    let present = xattrs(target)?;
    let mut names: Vec<_> =
        wanted.keys().chain(present.keys().filter(|name| !wanted.contains_key(*name))).collect();
    // An ACL may take from the owner the permission that the others need.
    names.sort_by_key(|name| acl::is_acl(name));
    let mut has_all = true;
    for name in names {
        let value = wanted.get(name);
        if value != present.get(name)
            && let Err(error) = system().set_xattr(target, name, value.map(Vec::as_slice))
        {
            if acl::is_acl(name) || !REFUSALS.map(Some).contains(&error.raw_os_error()) {
                return Err(error);
            }
            has_all &= value.is_none();
        }
    }
    Ok(has_all)
}
