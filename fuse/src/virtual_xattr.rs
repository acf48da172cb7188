//! Recognises the names of extended attributes that are not ordinary ones of a file. Some are virtual: the mount itself
//! answers them, and neither stores nor lists them. The others cannot be set on any file.

/// Read it for JSON with the cluster, the masters and the mount point.
pub const MOUNT: &str = "mooseng.mount";
/// Read it for JSON with the counters of this mount.
pub const STATS: &str = "mooseng.stats";
/// Write any value to make the mount drop its caches, except uncommitted bytes. The kernel's caches stay.
pub const DROP_CACHES: &str = "mooseng.drop_caches";
/// Read it to make all changes of the mount durable. The value is empty, or says what is not durable. For a name in
/// `system.` the kernel checks no permissions, for which it might have to wait for the masters.
pub(crate) const SYNC: &str = "system.mooseng.sync";
/// A name that every version refuses at once, without asking the masters.
pub(crate) const REFUSED: &str = "system.posix_acl_";

/// Write the name of a storage class to choose it for the file or directory.
pub const CLASS: &str = "mooseng.class";
/// Read it for the storage classes, as the message `AdminAnswer`.
pub const CLASSES: &str = "mooseng.classes";
/// Read it, with an offset at its end, for where the file's next bytes are stored, as the message `AdminAnswer`.
pub const EXTENTS: &str = "mooseng.extents.";

/// Names that are not ordinary attributes of a file.
pub(crate) enum Name {
    Mount,
    Stats,
    DropCaches,
    Sync,
    Class,
    Classes,
    Extents(u64),
    /// Any other name that begins with `mooseng.`.
    Unknown,
    /// POSIX ACLs, which are not supported.
    Acl,
    /// A name outside [`NAMESPACES`]. Such attributes cannot be set. Earlier versions of MooseNG allowed them, so files
    /// may still have some, which can be read and removed.
    Foreign,
    /// Only a namespace, without a name after it.
    Bare,
}

/// Namespaces in which files can have attributes.
const NAMESPACES: [&[u8]; 3] = [b"user.", b"trusted.", b"security."];

/// Classifies a name. `None` means an ordinary attribute of a file.
pub(crate) fn parse(name: &[u8]) -> Option<Name> {
    let offset = name
        .strip_prefix(EXTENTS.as_bytes())
        .and_then(|rest| str::from_utf8(rest).ok()?.parse().ok());
    match name {
        _ if offset.is_some() => offset.map(Name::Extents),
        _ if name == CLASS.as_bytes() => Some(Name::Class),
        _ if name == CLASSES.as_bytes() => Some(Name::Classes),
        _ if name == MOUNT.as_bytes() => Some(Name::Mount),
        _ if name == STATS.as_bytes() => Some(Name::Stats),
        _ if name == DROP_CACHES.as_bytes() => Some(Name::DropCaches),
        _ if name == SYNC.as_bytes() => Some(Name::Sync),
        _ if name.starts_with(b"mooseng.") => Some(Name::Unknown),
        _ if name.starts_with(b"system.posix_acl_") => Some(Name::Acl),
        _ if NAMESPACES.contains(&name) => Some(Name::Bare),
        _ if NAMESPACES.iter().any(|space| name.starts_with(space)) => None,
        _ => Some(Name::Foreign),
    }
}
