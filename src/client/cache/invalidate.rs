//! Invalidates cached attributes, names and extents, so that the client asks the masters again.

use super::Cache;
use super::inode::{Inode, InodeState};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, op};

impl InodeState {
    /// Invalidates the attributes and extents.
    pub(super) fn forget(&mut self) {
        self.outdate();
        let change = self.attr.map_or(0, |attr| attr.change);
        self.file.iter_mut().for_each(|file| file.extents.reset(change));
    }
}

impl Cache {
    /// Invalidates everything that an operation may have changed, because its outcome is unknown.
    pub fn unknown(&self, op: &op::Op) {
        use op::Op::*;
        match op {
            Create(op) => self.forget_dir(InodeId(op.parent)),
            Link(op) => {
                self.forget_name(InodeId(op.parent), &op.name);
                self.forget(InodeId(op.inode));
            }
            Object(op) => {
                self.forget_name(InodeId(op.parent), &op.name);
                self.forget(InodeId(op.inode));
            }
            Unlink(op) => self.forget_name(InodeId(op.parent), &op.name),
            Rmdir(op) => self.forget_name(InodeId(op.parent), &op.name),
            Rename(op) => {
                self.forget_name(InodeId(op.parent), &op.name);
                self.forget_name(InodeId(op.new_parent), &op.new_name);
            }
            Setattr(op) => self.forget(InodeId(op.inode)),
            Commit(op) => self.forget(InodeId(op.inode)),
            Clone(op) => self.forget(InodeId(op.inode)),
            Configure(op) => self.forget(InodeId(op.inode)),
            SetAcl(op) => self.forget(InodeId(op.inode)),
            Setxattr(_) | Removexattr(_) | Pin(_) | Unpin(_) | AllocInodes(_) | Reserve(_)
            | Discard(_) | SealOwn(_) | Rewrite(_) | Refused(_) | Lock(_) | Unlock(_)
            | SetLocks(_) | Hold(_) | Release(_) | MakeVolume(_) | Close(_) => {}
        }
    }

    /// Invalidates the directory's names, and the attributes of the inode that has this name.
    fn forget_name(&self, parent: InodeId, name: &[u8]) {
        if let Some(inode) = self.hint(parent, name) {
            self.forget(inode.id);
        }
        self.forget_dir(parent);
    }

    /// Invalidates the names and attributes of a directory.
    pub fn forget_dir(&self, id: InodeId) {
        if let Some(inode) = self.table.get(id) {
            let mut state = inode.lock();
            if let Some(dir) = &mut state.dir {
                dir.clear();
            }
            state.outdate();
        }
    }

    /// Invalidates the inode's attributes and extents.
    pub fn forget(&self, id: InodeId) {
        if let Some(inode) = self.table.get(id) {
            inode.lock().forget();
        }
    }

    /// Records that the masters have deleted the inode. Cached names that lead to it are looked up
    /// again.
    ///
    /// If a file is open here, its attributes stay in the cache, with a link count of 0. Those of
    /// other kinds of inodes always stay, because this mount cannot tell whether they are in use:
    /// the kernel opens pipes, sockets and devices itself, and a directory may be a working
    /// directory.
    pub fn deleted(&self, inode: &Inode) {
        let mut state = inode.lock();
        state.end_hold();
        state.outdate();
        let is_file = state.attr.is_some_and(|attr| attr.kind() == pb::FileKind::Regular);
        let open = state.file.as_ref().is_some_and(|file| file.opens.any());
        if is_file && !open {
            state.attr = None;
        } else if let Some(attr) = &mut state.attr {
            attr.nlink = 0;
        }
    }

    /// The cluster has begun a new epoch, whose change counters may be lower than the cached ones,
    /// or equal for other content (invariant R4). That counts as a loss, so that the kernel drops
    /// its pages.
    pub fn forget_history(&self) {
        for inode in self.table.all() {
            inode.lock().attr.iter_mut().for_each(|attr| attr.change = 0);
        }
        self.drop_clean();
        self.dirty.lose();
    }

    /// Invalidates everything except uncommitted data.
    pub fn drop_clean(&self) {
        for inode in self.table.all() {
            let mut state = inode.lock();
            state.forget();
            if let Some(dir) = &mut state.dir {
                dir.clear();
            }
        }
    }
}
