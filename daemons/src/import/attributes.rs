//! Copies and compares all of an inode but its bytes. Unlike `clone`, an import fails where it cannot keep an attribute.

use super::tally::changed;
use mooseng::posix::acl;
use mooseng::seam::paths::{Stat, system};
use mooseng::trees::{self, Xattrs};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use std::io;
use std::path::Path;

/// On the top of a target into which files were moved.
pub const MOVED: &str = "user.mooseng.moved";

/// The error of a comparison.
pub fn differs(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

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
    let mut all = match trees::xattrs(path) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Xattrs::new(),
        all => all?,
    };
    all.retain(|name, _| is_kept(name));
    // Filesystems write one ACL in several ways, and some show the mode as one.
    let kinds = usize::from(!found.is_symlink()) + usize::from(found.is_dir());
    for name in [acl::ACCESS, acl::DEFAULT].into_iter().take(kinds) {
        // MooseFS does not list ACLs among the attributes.
        let value = match all.remove(name).map_or_else(|| system().xattr(path, name), Ok) {
            Err(error)
                if matches!(
                    Errno::from_io_error(&error),
                    Some(Errno::NODATA | Errno::OPNOTSUPP)
                ) =>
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

/// Gives the target, whose attributes are `is`, those of the source. `is_bare` says that it has no extended attribute.
pub fn copy(
    (source, found): (&Path, &Stat),
    (target, is): (&Path, &Stat),
    is_bare: bool,
) -> io::Result<()> {
    // A new owner clears setuid and capabilities.
    if (is.uid, is.gid) != (found.uid, found.gid) {
        let remedy = |error| {
            io::Error::other(format!(
                "cannot keep its owner: {error}; import as root, through an export with --root"
            ))
        };
        system().chown(target, Some(found.uid), Some(found.gid)).map_err(remedy)?;
    }
    let (wanted, present) =
        (xattrs(source, found)?, if is_bare { Xattrs::new() } else { xattrs(target, is)? });
    for name in present.keys().filter(|name| !wanted.contains_key(*name)).chain(wanted.keys().rev())
    {
        if wanted.get(name) != present.get(name) {
            let named = |error| {
                io::Error::other(format!(
                    "cannot keep {}, one of {} attributes: {error}",
                    String::from_utf8_lossy(name),
                    wanted.len()
                ))
            };
            system().set_xattr(target, name, wanted.get(name).map(Vec::as_slice)).map_err(named)?;
        }
    }
    if !found.is_symlink() {
        system().chmod(target, found.mode)?;
    }
    system().set_times(target, found)
}

/// Fails unless the source's own server still shows these attributes.
pub fn vet_unchanged(source: &Path, found: &Stat) -> io::Result<()> {
    let now = statx(
        CWD,
        source,
        AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC,
        StatxFlags::BASIC_STATS,
    )?;
    let [ctime_ns, mtime_ns] = [now.stx_ctime, now.stx_mtime]
        .map(|it| it.tv_sec.saturating_mul(1_000_000_000).saturating_add(it.tv_nsec.into()));
    let is_same = (now.stx_ino, ctime_ns, mtime_ns) == (found.ino, found.ctime_ns, found.mtime_ns)
        && (found.is_dir() || now.stx_size == found.size);
    if is_same { Ok(()) } else { Err(changed()) }
}
