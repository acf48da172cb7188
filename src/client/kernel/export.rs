//! Lookups for open_by_handle_at(2), which NFS servers use to open files without a path.
//!
//! If the kernel has dropped the file's inode from its cache, it looks up the name `.` in this
//! inode, even if the inode is no directory. To find the parent of a directory, the kernel looks up
//! `..`.

use crate::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;

/// Whether a lookup with this name is for a file handle. While it resolves a path, the kernel never
/// sends these names.
pub fn is_dots(name: &[u8]) -> bool {
    matches!(name, b"." | b"..")
}

pub async fn lookup(client: &Client, ino: InodeId, dots: &[u8]) -> Result<Attr, Errno> {
    let found = if dots == b".." { client.parent_of(ino).await } else { client.getattr(ino).await };
    // This mount may still cache the attributes of a removed file, which must not be opened again.
    found.and_then(|attr| if attr.nlink == 0 { Err(Errno::ESTALE) } else { Ok(attr) })
}
