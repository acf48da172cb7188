//! Copies and compares all of an inode but its bytes. Unlike `clone`, an import fails where it
//! cannot keep an attribute.

use crate::tally::changed;
use mooseng_core::guard;
use mooseng_core::posix::{CAPABILITY, acl};
use mooseng_core::seam::paths::{OpenFile, Stat, system};
use mooseng_trees::Xattrs;
use std::io;
use std::path::Path;

/// On each directory into which files were moved, because a mount may show none of those above it.
pub const MOVED: &str = "user.mooseng.moved";

/// The error of a comparison.
pub fn differs(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Whether `--move` has worked on this directory.
pub fn is_moved(dir: &Path) -> io::Result<bool> {
    Ok(system().xattr_names(dir)?.iter().any(|name| name == MOVED.as_bytes()))
}

/// Whether this extended attribute belongs to the file, and not to its filesystem or mount.
pub fn is_kept(name: &[u8]) -> bool {
    acl::is_acl(name)
        || !["system.", "security.selinux", "ceph.", "lustre.", "btrfs.", MOVED]
            .iter()
            .any(|it| name.starts_with(it.as_bytes()))
}

pub fn xattrs(path: &Path, found: &Stat) -> io::Result<Xattrs> {
    let mut all = match mooseng_trees::xattrs(path) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Xattrs::new(),
        all => all?,
    };
    all.retain(|name, _| is_kept(name));
    mooseng_trees::drop_s3_settings(&mut all, found);
    with_acls(all, path, found)
}

/// Whether two inodes of one mode have the same ACLs.
pub fn has_same_acls(source: (&Path, &Stat), target: (&Path, &Stat)) -> io::Result<bool> {
    let acls = |(path, found)| with_acls(Xattrs::new(), path, found);
    Ok(acls(source)? == acls(target)?)
}

/// Gives these attributes of an inode its ACLs in one form.
fn with_acls(mut all: Xattrs, path: &Path, found: &Stat) -> io::Result<Xattrs> {
    // Filesystems write one ACL in several ways, and some show the mode as one.
    let kinds = usize::from(!found.is_symlink()) + usize::from(found.is_dir());
    for name in [acl::ACCESS, acl::DEFAULT].into_iter().take(kinds) {
        // MooseFS does not list ACLs among the attributes.
        let value = match all.remove(name).map_or_else(|| system().xattr(path, name), Ok) {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::ENODATA | libc::EOPNOTSUPP)) =>
            {
                None
            }
            value => Some(value?),
        };
        let parsed = value
            .map_or(Ok(None), |it| acl::Acl::parse(&it))
            .map_err(|_| io::Error::other("its ACL is malformed"))?;
        let is_needed = |it: &acl::Acl| {
            name == acl::DEFAULT || it.value() != acl::Acl::of_mode(found.mode).value()
        };
        all.extend(parsed.filter(is_needed).map(|it| (name.to_vec(), it.value().to_vec())));
    }
    Ok(all)
}

/// What stat(2) shows of the content.
pub fn shape(it: &Stat) -> impl PartialEq {
    (it.mode >> 12, it.rdev, it.is_file().then_some(it.size), it.mtime_ns)
}

pub fn looks_alike(one: &Stat, other: &Stat) -> bool {
    shape(one) == shape(other)
        && (one.uid, one.gid) == (other.uid, other.gid)
        && (one.mode == other.mode || one.is_symlink())
}

/// Changes the target's attributes from the first pair to the second.
pub fn set(
    target: &Path,
    (is, present): (&Stat, &Xattrs),
    (found, wanted): (&Stat, &Xattrs),
) -> io::Result<()> {
    let is_given = (is.uid, is.gid) != (found.uid, found.gid);
    // A new owner clears capabilities, and ACLs are meant for that owner. Other attributes come
    // first, because its quota may be full.
    let comes_first = |name: &[u8]| !acl::is_acl(name) && name != CAPABILITY;
    let names =
        || present.keys().filter(|name| !wanted.contains_key(*name)).chain(wanted.keys().rev());
    let change = |name: &Vec<u8>| {
        let old = present.get(name).filter(|_| !(is_given && name == CAPABILITY));
        if wanted.get(name) == old {
            return Ok(());
        }
        system().set_xattr(target, name, wanted.get(name).map(Vec::as_slice)).map_err(|error| {
            let name = String::from_utf8_lossy(name);
            let count = wanted.len();
            io::Error::other(format!(
                "cannot preserve the extended attribute {name} (one of {count}): {error}"
            ))
        })
    };
    names().filter(|name| comes_first(name)).try_for_each(change)?;
    if is_given {
        system().chown(target, Some(found.uid), Some(found.gid)).map_err(|error| {
            let remedy = match error.kind() {
                io::ErrorKind::QuotaExceeded => format!("raise the quota of group {}", found.gid),
                _ => "run the import as root, on an export with --root".to_owned(),
            };
            io::Error::other(format!("cannot preserve its owner: {error}; {remedy}"))
        })?;
    }
    names().filter(|name| !comes_first(name)).try_for_each(change)?;
    let has_mode = is.mode == found.mode && found.mode & 0o6000 == 0 && wanted == present;
    if !found.is_symlink() && !has_mode {
        system().chmod(target, found.mode)?;
    }
    system().set_times(target, found)
}

/// Fails unless the source's own server still shows these attributes.
pub fn vet_unchanged(source: &Path, found: &Stat) -> io::Result<()> {
    vet_same(&system().stat_exactly(source)?, found)
}

/// The same for an open file.
pub fn vet_open(source: &dyn OpenFile, found: &Stat) -> io::Result<()> {
    vet_same(&source.stat_exactly()?, found)
}

fn vet_same(now: &Stat, found: &Stat) -> io::Result<()> {
    let is_same = (now.ino, now.ctime_ns, now.mtime_ns)
        == (found.ino, found.ctime_ns, found.mtime_ns)
        && (found.is_dir() || now.size == found.size);
    if guard!(IMPORT_NAMES_TORN_COPY, !is_same) { Err(changed()) } else { Ok(()) }
}
