//! Modes, owners and ACLs. Each ACL in the model has an entry for a named user, and therefore a mask.

use super::Model;
use bytes::Bytes;
use mooseng_core::pb;

/// The extended attributes of an access ACL and a default ACL.
pub const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// The tags of an ACL's entries, as Linux numbers them.
const OWNER: u8 = 1;
const USER: u8 = 2;
const GROUP: u8 = 4;
const MASK: u8 = 16;
const OTHERS: u8 = 32;

/// An ACL that stands for `mode`, and gives `user` the permissions of the group.
pub fn acl_with_user(mode: u32, user: u32) -> Bytes {
    let group = mode >> 3;
    let entries =
        [(OWNER, mode >> 6), (USER, group), (GROUP, group), (MASK, group), (OTHERS, mode)];
    let words = entries.into_iter().flat_map(|(tag, bits)| {
        [u32::from(tag) | (bits & 7) << 16, if tag == USER { user } else { u32::MAX }]
    });

    let version = 2;
    std::iter::once(version).chain(words).flat_map(u32::to_le_bytes).collect()
}

/// Changes the entries that mirror the mode. `combine` gets an entry's permissions and the mode's.
fn with_mode(acl: &[u8], mode: u32, combine: fn(u8, u8) -> u8) -> Bytes {
    let mut acl = acl.to_vec();
    for entry in acl[4..].chunks_mut(8) {
        let shift = match entry[0] {
            OWNER => 6,
            MASK => 3,
            OTHERS => 0,
            _ => continue,
        };
        entry[2] = combine(entry[2], (mode >> shift & 7) as u8);
    }
    acl.into()
}

impl Model {
    /// Takes an inode's mode and owner from the answer to an operation that has changed it.
    pub(super) fn follow_rights(&mut self, ino: u64, result: &pb::OpResult) {
        let Some(attr) = result.attr.filter(|attr| attr.inode == ino) else { return };
        let node = self.now.tree.node(ino);

        // An unchanged node stays shared with the snapshots, which the oracle of `diff` relies on.
        if (node.mode, node.owner) != (attr.mode, attr.owner()) {
            let node = self.now.tree.change(ino);
            node.mode = attr.mode;
            node.owner = attr.owner();
        }
    }

    /// A chmod changes the access ACL too.
    pub(super) fn chmod_acl(&mut self, ino: u64, mode: u32) {
        let Some(acl) = self.now.tree.node(ino).xattrs.get(ACLS[0]) else { return };
        let changed = with_mode(acl, mode, |_, new| new);
        self.set_xattr(ino, ACLS[0].to_owned(), Some(changed));
    }

    /// Gives a new inode the default ACL of its directory, which replaces the umask.
    pub(super) fn inherit_acls(&mut self, op: &pb::CreateOp) {
        let default = self.now.tree.node(op.parent).xattrs.get(ACLS[1]).cloned();
        let Some(default) = default.filter(|_| op.kind() != pb::FileKind::Symlink) else { return };

        let access = with_mode(&default, op.mode | op.umasked, |given, asked| given & asked);
        self.set_xattr(op.inode, ACLS[0].to_owned(), Some(access));
        if op.kind() == pb::FileKind::Directory {
            self.set_xattr(op.inode, ACLS[1].to_owned(), Some(default));
        }
    }
}
