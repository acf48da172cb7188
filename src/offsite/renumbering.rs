//! All copies of a store have one number for the volume's root, because readers of version 0.5.0 expect
//! that. If another volume has taken the store over, its root and that number change places.

use mooseng_core::pb::{ChangesQuery, ChangesResult};

/// Translates the numbers of inodes between a cluster and a store, in either direction.
#[derive(Clone, Copy)]
pub struct Renumbering {
    /// The root's number in the store, and in the cluster.
    pub top: u64,
    pub source_top: u64,
}

impl Renumbering {
    pub fn of(self, inode: u64) -> u64 {
        match inode {
            _ if inode == self.top => self.source_top,
            _ if inode == self.source_top => self.top,
            _ => inode,
        }
    }

    pub fn query(self, query: &mut ChangesQuery) {
        query.inode = self.of(query.inode);
        query.wanted.iter_mut().for_each(|place| place.inode = self.of(place.inode));
    }

    pub fn result(self, result: &mut ChangesResult) {
        let renumber = |inode: &mut u64| *inode = self.of(*inode);
        result.inodes.iter_mut().for_each(renumber);
        for lost in &mut result.names {
            renumber(&mut lost.dir);
            renumber(&mut lost.was);
            lost.now.iter_mut().for_each(|new| renumber(&mut new.inode));
        }
        for delta in &mut result.deltas {
            delta.attr.iter_mut().for_each(|attr| renumber(&mut attr.inode));
            delta.names.iter_mut().for_each(|new| renumber(&mut new.inode));
            delta.next.iter_mut().for_each(|place| renumber(&mut place.inode));
        }
    }
}
