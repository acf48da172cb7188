//! Decides which leases the client requests together with its operations.

use super::queue::{Queued, Stream};
use super::{Operation, Session};
use crate::cache::inode::Inode;
use crate::cache::leases::Leases;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::{self, op};
use mooseng_core::seam;
use std::sync::Arc;

impl Session {
    /// If `op` is a create, makes it request the lease of the new inode. Returns the directories
    /// whose leases the client should request, because this mount keeps changing their entries.
    pub(super) fn lease_with(&self, op: &mut op::Op) -> [Option<InodeId>; 2] {
        use op::Op::*;
        let dirs = match op {
            Create(op) if op.nameless => return [None; 2],
            Create(op) => [op.parent, 0],
            Link(op) => [op.parent, 0],
            Unlink(op) => [op.parent, 0],
            Rmdir(op) => [op.parent, 0],
            Rename(op) if op.parent == op.new_parent => [op.parent, 0],
            Rename(op) => [op.parent, op.new_parent],
            Setattr(_) | Commit(_) | Rewrite(_) | Clone(_) | Setxattr(_) | Removexattr(_)
            | SetAcl(_) | Pin(_) | Unpin(_) | AllocInodes(_) | Reserve(_) | Discard(_)
            | SealOwn(_) | Refused(_) | Lock(_) | Unlock(_) | SetLocks(_) | Hold(_)
            | Release(_) | MakeVolume(_) | Object(_) | Configure(_) | Close(_) => return [None; 2],
        };
        if !self.leases.may_grow() {
            return [None; 2];
        }
        if let Create(create) = op {
            create.hold = true;
        }
        let now = seam::now();
        let is_wanted = |dir: &InodeId| {
            let (is_taken, listed) = self.cache.table.get(*dir).map_or((false, false), |inode| {
                let state = inode.lock();
                let listed = state.dir.as_ref().is_some_and(|names| names.is_listed(now));
                let is_contended = Leases::is_contended(state.last_notice(), now);
                (state.has_hold() || is_contended || state.is_busy_dir(now), listed)
            });
            !is_taken && self.leases.wants(*dir, listed, now)
        };
        dirs.map(|dir| Some(InodeId(dir)).filter(|dir| dir.get() > 0 && is_wanted(dir)))
    }

    /// A close waits for the commit of the file. Requests its lease again if a reader has recalled
    /// a file that this mount has created and keeps writing, so that the next closes need not wait.
    /// That takes shares: only they tell other mounts that the file is held.
    pub fn hold_for_closes(self: &Arc<Session>, inode: &Inode) {
        if inode.lock().is_own() && self.cache.shares.are_granted() {
            self.request_lease_if_busy(self.writing(), inode, || false);
        }
    }

    /// Requests the leases of files with the next batch, after that of their directory if it is given.
    pub fn request_leases(self: &Arc<Session>, dir: Option<InodeId>, files: &[InodeId]) {
        let at_ns = self.masters.clock.now_ns();
        let mut state = self.state.lock();
        if state.closed {
            return;
        }

        dir.inspect(|dir| self.queue_dir_lease(&mut state, *dir, at_ns));
        for file in files {
            let hold = op::Op::Hold(pb::HoldOp { inode: file.get() });
            let hold = Operation::of(state.writing(), hold);
            state.push(Queued::new(hold, None, at_ns));
        }
    }

    pub(super) fn queue_dir_lease(&self, state: &mut Stream, dir: InodeId, at_ns: i64) {
        let hold = op::Op::Hold(pb::HoldOp { inode: dir.get() });
        // This counts the request, and locks no inode.
        let changes = self.cache.begun(&hold);
        let hold = Operation::of(state.writing(), hold);
        state.push(Queued { changes, ..Queued::new(hold, None, at_ns) });
    }

    /// Requests the lease of a file if this mount keeps using it, or if it is wanted `at_once`.
    pub(super) fn request_lease_if_busy(
        self: &Arc<Session>,
        session: NthSession,
        inode: &Inode,
        at_once: impl Fn() -> bool,
    ) {
        let may = self.leases.may_grow() && !inode.lock().has_hold();
        if may && (self.leases.wants(inode.id, false, seam::now()) || at_once()) {
            let hold = op::Op::Hold(pb::HoldOp { inode: inode.id.get() });
            self.submit_lazy(Operation::of(session, hold));
        }
    }
}
