//! Recognises the names of extended attributes that are not ordinary ones of a file. Some are
//! virtual: the mount itself answers them, and neither stores nor lists them. The others cannot be
//! set on any file. This file also chooses the errno of each request with such a name.

use crate::errno::Errno;
use crate::pb::S3Setting;

/// Read it for JSON with the cluster, the masters and the mount point.
pub const MOUNT: &str = "mooseng.mount";
/// Read it for JSON with the counters of this mount.
pub const STATS: &str = "mooseng.stats";
/// Write any value to make the mount drop its caches, except uncommitted bytes. The kernel's caches
/// stay.
pub const DROP_CACHES: &str = "mooseng.drop_caches";
/// Read it to make all changes of the mount durable. The value is empty, or says what is not
/// durable. For a name in `system.` the kernel checks no permissions, for which it might have to
/// wait for the masters.
pub const SYNC: &str = "system.mooseng.sync";
/// A name that every version refuses at once, without asking the masters.
pub const REFUSED: &str = "system.posix_acl_";

/// Write the name of a storage class to choose it for the file or directory.
pub const CLASS: &str = "mooseng.class";
/// Write the number of a storage class to choose it, and to have the existing bytes converted.
pub const CONVERT: &str = "mooseng.convert";
/// Read it for the storage classes, as the message `AdminAnswer`.
pub const CLASSES: &str = "mooseng.classes";
/// Read it, with an offset at its end, for where the file's next bytes are stored, as the message
/// `AdminAnswer`.
pub const EXTENTS: &str = "mooseng.extents.";
/// Read it, with an offset at its end, to have the mount fetch the file's next bytes from the
/// chunkservers, bypassing its caches. The value is the next offset in decimal, or empty at the end.
pub const CHECK: &str = "mooseng.check.";

/// Names that are not ordinary attributes of a file.
enum Name {
    Mount,
    Stats,
    DropCaches,
    Sync,
    Class,
    Convert,
    Classes,
    Extents(u64),
    Check(u64),
    Computed,
    S3(S3Setting),
    /// Any other name that begins with `mooseng.`.
    Unknown,
    /// A POSIX ACL.
    Acl,
    /// See [`REFUSED`].
    Refused,
    /// A name outside [`NAMESPACES`]. Such attributes cannot be set. Earlier versions of MooseNG
    /// allowed them, so files may still have some, which can be read and removed.
    Foreign,
    /// Only a namespace, without a name after it.
    Bare,
}

/// Namespaces in which files can have attributes.
const NAMESPACES: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];

/// Classifies a name. `None` means an ordinary attribute of a file.
fn parse(name: &[u8]) -> Option<Name> {
    let offset_after =
        |prefix: &str| str::from_utf8(name.strip_prefix(prefix.as_bytes())?).ok()?.parse().ok();
    let with_offset =
        offset_after(EXTENTS).map(Name::Extents).or_else(|| offset_after(CHECK).map(Name::Check));
    let setting = S3Setting::of_explicit_xattr(name);
    match name {
        _ if with_offset.is_some() => with_offset,
        _ if setting.is_some() => setting.map(Name::S3),
        _ if name == CLASS.as_bytes() => Some(Name::Class),
        _ if name == CONVERT.as_bytes() => Some(Name::Convert),
        _ if name == CLASSES.as_bytes() => Some(Name::Classes),
        _ if name == MOUNT.as_bytes() => Some(Name::Mount),
        _ if name == STATS.as_bytes() => Some(Name::Stats),
        _ if name == DROP_CACHES.as_bytes() => Some(Name::DropCaches),
        _ if name == SYNC.as_bytes() => Some(Name::Sync),
        _ if name == crate::posix::SUMS.as_bytes()
            || name.starts_with(crate::posix::CHANGES_SINCE.as_bytes())
            || name.starts_with(crate::posix::feed::XATTR.as_bytes())
            || name.starts_with(crate::posix::trash::REMOVER.as_bytes())
            || name.starts_with(crate::posix::SNAPSHOT_BEFORE.as_bytes()) =>
        {
            Some(Name::Computed)
        }
        _ if name.starts_with(b"mooseng.") => Some(Name::Unknown),
        _ if crate::posix::acl::is_acl(name) => Some(Name::Acl),
        _ if name.starts_with(REFUSED.as_bytes()) => Some(Name::Refused),
        _ if NAMESPACES.contains(&name) => Some(Name::Bare),
        _ if NAMESPACES.iter().any(|space| name.starts_with(space)) => None,
        _ => Some(Name::Foreign),
    }
}

/// What a request to set an attribute does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Set {
    /// Sets an attribute of the file.
    Stored,
    /// Sets an ACL.
    Acl,
    /// See [`DROP_CACHES`].
    DropCaches,
    /// See [`CLASS`].
    Class,
    /// See [`CONVERT`].
    Convert,
    /// Stores a setting of a bucket or object.
    S3(S3Setting),
}

/// Where the value of an attribute comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Get {
    /// From the file.
    Stored(Absent),
    /// See [`MOUNT`].
    Mount,
    /// See [`STATS`].
    Stats,
    /// See [`SYNC`].
    Sync,
    /// See [`CLASSES`].
    Classes,
    /// See [`EXTENTS`]; with the offset.
    Extents(u64),
    /// See [`CHECK`]; with the offset.
    Check(u64),
    /// From the masters, which compute it.
    Computed,
}

/// The error that a program gets if the file has no attribute of the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absent(Errno);

impl Absent {
    /// The error of a call, with this one in place of ENODATA.
    pub fn replace(self, error: Errno) -> Errno {
        if error == Errno::ENODATA { self.0 } else { error }
    }
}

/// What setxattr(2) does with this name, or the error that refuses it.
pub fn to_set(name: &[u8]) -> Result<Set, Errno> {
    match parse(name) {
        None => Ok(Set::Stored),
        Some(Name::DropCaches) => Ok(Set::DropCaches),
        Some(Name::Class) => Ok(Set::Class),
        Some(Name::Convert) => Ok(Set::Convert),
        Some(Name::Acl) => Ok(Set::Acl),
        Some(Name::S3(setting)) => Ok(Set::S3(setting)),
        Some(Name::Refused | Name::Foreign) => Err(Errno::EOPNOTSUPP),
        Some(Name::Bare) => Err(Errno::EINVAL),
        Some(_) => Err(Errno::EPERM),
    }
}

/// What getxattr(2) reads for this name, or the error that refuses it.
pub fn to_get(name: &[u8]) -> Result<Get, Errno> {
    match parse(name) {
        Some(Name::Mount) => Ok(Get::Mount),
        Some(Name::Stats) => Ok(Get::Stats),
        Some(Name::Sync) => Ok(Get::Sync),
        Some(Name::Classes) => Ok(Get::Classes),
        Some(Name::Extents(from)) => Ok(Get::Extents(from)),
        Some(Name::Check(from)) => Ok(Get::Check(from)),
        Some(Name::Computed | Name::S3(_)) => Ok(Get::Computed),
        other => stored(other).map(Get::Stored),
    }
}

/// The error of removexattr(2) if the file lacks this name, or the error that refuses the call.
pub fn to_remove(name: &[u8]) -> Result<Absent, Errno> {
    stored(parse(name))
}

/// Refuses a name that no file can have.
fn stored(name: Option<Name>) -> Result<Absent, Errno> {
    match name {
        None | Some(Name::Acl) => Ok(Absent(Errno::ENODATA)),
        Some(Name::Foreign) => Ok(Absent(Errno::EOPNOTSUPP)),
        Some(Name::Refused) => Err(Errno::EOPNOTSUPP),
        Some(Name::Bare) => Err(Errno::EINVAL),
        Some(_) => Err(Errno::ENODATA),
    }
}
