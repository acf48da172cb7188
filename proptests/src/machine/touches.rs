//! Checks that an operation changes inodes only as [`touched`] declares.

use super::{Found, Machine, Op, Query};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Attr, InodeRow};
use mooseng_core::posix::{Target, Touch, touched};
use mooseng_namespace::tables;
use mooseng_tables::Read;
use std::collections::{BTreeMap, BTreeSet};

/// The rows of all inodes before an operation, and how the operation may touch each inode that it
/// names.
pub(super) struct Before {
    rows: BTreeMap<u64, InodeRow>,
    touched: BTreeMap<u64, Touch>,
}

impl Machine {
    fn inode_rows(&self) -> BTreeMap<u64, InodeRow> {
        let rows = self.ns.db().range::<tables::Inodes>(&InodeId(0), None);
        rows.map(|row| row.map(|(id, row)| (id.get(), row)).expect("tables")).collect()
    }

    /// Must be called before the operation is applied.
    pub(super) fn before(&self, op: &Op) -> Before {
        let mut all = BTreeMap::new();
        for (target, touch) in touched(op) {
            let inode = match target {
                Target::Inode(id) => Some(id.get()),
                Target::Entry(dir, name) => self.found(dir, name),
            };
            if let Some(inode) = inode {
                let most = all.entry(inode).or_insert(touch);
                *most = touch.max(*most);
            }
        }
        Before { rows: self.inode_rows(), touched: all }
    }

    /// The inode that has this name.
    fn found(&self, dir: InodeId, name: &[u8]) -> Option<u64> {
        let query = pb::LookupQuery { parent: dir.get(), name: name.to_vec().into() };
        match self.query(Query::Lookup(query)).ok()?.result {
            Some(Found::Attr(attr)) => Some(attr.inode),
            _ => None,
        }
    }

    /// Must be called after the operation was applied.
    pub(super) fn check_touched(&self, op: &Op, before: &Before) {
        let after = self.inode_rows();
        let inodes: BTreeSet<u64> = before.rows.keys().chain(after.keys()).copied().collect();
        for inode in inodes {
            let old = before.rows.get(&inode);
            let new = after.get(&inode);
            if old == new {
                continue;
            }
            let Some(touch) = before.touched.get(&inode) else {
                panic!("inode {inode} is changed by {op:?}, which does not name it");
            };
            let attr = |row: Option<&InodeRow>| row.and_then(|row| row.attr);
            let right = allows(*touch, attr(old), attr(new));
            assert!(right, "inode {inode} is {old:?}, and after {op:?} ({touch:?}) {new:?}");
        }
    }
}

/// Whether an operation that does no more to an inode than `touch` may change its attributes like
/// this.
fn allows(touch: Touch, old: Option<Attr>, new: Option<Attr>) -> bool {
    let (Some(old), Some(new)) = (old, new) else {
        // An inode without names is freed when the last pin goes.
        return old.is_none() == (touch == Touch::Creates);
    };
    // The extents of an inode without names may be freed in steps.
    let allocated = if new.nlink == 0 { new.allocated } else { old.allocated };
    let old = Attr { allocated, ..old };
    let nlink = new.nlink;
    let ctime_ns = new.ctime_ns;
    let change = new.change;
    match touch {
        Touch::Uses => new == old,
        Touch::Name => new == Attr { nlink, ctime_ns, change, ..old },
        Touch::Attributes => (new.size, new.allocated, nlink) == (old.size, allocated, old.nlink),
        Touch::Content => nlink == old.nlink,
        Touch::Names => new.size == old.size,
        Touch::Creates => false,
    }
}
