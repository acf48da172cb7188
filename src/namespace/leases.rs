//! Leases (invariants G1 to G5): a session holds an inode. Until it gives the inode back or ends,
//! operations and queries of other sessions about the inode are refused, and change nothing.
//!
//! The holder is stored in the inode's row, which every operation reads anyway. So a check reads no
//! other row, unless another session is the holder.

use super::state::{Fault, Inode, Outcome, State};
use super::tables::{Inodes, Sessions};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb::{self, FileKind, OpResult};
use mooseng_core::posix::Feature;
use mooseng_core::{debug_invariant, guard, mark};
use mooseng_tables::{Read, TableError};

/// Most inodes that one operation gives back.
const RELEASED_MAX: usize = 1024;

/// The session that holds the inode, if there is one.
pub fn holder(read: &impl Read, inode: InodeId) -> Result<Option<SessionId>, TableError> {
    let holder = read.get::<Inodes>(&inode)?.map_or(0, |row| row.holder);
    Ok(is_held(read, holder, SessionId(0))?.then_some(SessionId(holder)))
}

/// Whether an inode with this holder in its row is held by another session than `asker`. The lease
/// of a session that has ended is void. Session ids are never used twice, so a session without a
/// row has ended.
pub(super) fn is_held(read: &impl Read, holder: u64, asker: SessionId) -> Result<bool, TableError> {
    if holder == 0 || holder == asker.get() {
        return Ok(false);
    }
    let session = read.get::<Sessions>(&SessionId(holder))?;
    Ok(!guard!(ENDED_SESSION_KEEPS_LEASES, session.is_none_or(|row| row.ended)))
}

/// Fails with `Fault::Held` if a session other than `asker` holds the inode.
pub(super) fn vet_holder(read: &impl Read, inode: &Inode, asker: SessionId) -> Outcome<()> {
    if is_held(read, inode.row.holder, asker)? {
        mark!("held inode refused to another session");
        return Err(Fault::Held(inode.id()));
    }
    Ok(())
}

/// Number of open sessions. When the rules rise to those with leases, all of these count as lacking
/// lease support.
pub(super) fn open_sessions(read: &impl Read) -> Result<u64, TableError> {
    let mut open = 0;
    for row in read.range::<Sessions>(&SessionId(0), None) {
        open += u64::from(!row?.1.ended);
    }
    Ok(open)
}

impl Inode {
    /// Called when the session removes a name of the inode without pinning it, or unpins it. If no
    /// name is left, the client forgets the inode, so the session's lease ends without a Release.
    pub fn forgotten_by(&mut self, session: SessionId) {
        if self.attr.nlink == 0 && self.row.holder == session.get() {
            self.row.holder = 0;
        }
    }
}

impl State<'_> {
    /// Loads the inode for an operation that needs its names, content or attributes. Fails if
    /// another session holds it.
    pub fn unheld(&self, id: u64) -> Outcome<Inode> {
        let mut inode = self.inode(id)?;
        vet_holder(self.db, &inode, self.session)?;
        if inode.row.holder != self.session.get() {
            // Clear the lease of an ended session, so that once the row is saved, no operation
            // looks that session up.
            inode.row.holder = 0;
        }
        Ok(inode)
    }

    /// Gives the session the lease of the inode. Returns whether the session holds the inode now;
    /// the caller saves it.
    ///
    /// While a mount without lease support is connected, a session gets leases only for inodes that
    /// it creates in a directory that it still holds (`holds_parent`), because its client may
    /// already have given early answers about them. The older mount has to wait until nothing is
    /// held any more (invariant G5).
    pub fn begin_lease(&mut self, inode: &mut Inode, holds_parent: bool) -> bool {
        debug_invariant!(
            [0, self.session.get()].contains(&inode.row.holder),
            "{} takes the lease of session {}",
            self.session,
            inode.row.holder
        );
        let are_given = self.counters.old_sessions == 0 || holds_parent;
        let possible = self.has(Feature::Leases) && are_given;
        if possible {
            inode.row.holder = self.session.get();
            self.counters.holds += 1;
        }
        possible
    }

    pub fn hold(&mut self, op: &pb::HoldOp) -> Outcome<OpResult> {
        let mut inode = self.unheld(op.inode)?;
        refuse_if(inode.attr.nlink == 0, Errno::ESTALE)?;
        // The holder of a file decides alone about its locks (invariant F6).
        let keeps_locks = self.has(Feature::LocalLocks) && inode.attr.kind() == FileKind::Regular;
        let is_used = keeps_locks && self.is_used_by_others(inode.id())?;
        if is_used || !self.begin_lease(&mut inode, false) {
            return Err(Errno::EBUSY.into());
        }
        let attr = Some(self.save(inode)?);
        Ok(OpResult { attr, holds: true, ..OpResult::default() })
    }

    pub fn release(&mut self, op: &pb::ReleaseOp) -> Outcome<OpResult> {
        refuse_if(op.inodes.len() > RELEASED_MAX, Errno::E2BIG)?;
        self.write_dir()?;
        for id in &op.inodes {
            let id = InodeId(*id);
            if let Some(mut row) = self.db.get::<Inodes>(&id)?
                && row.holder == self.session.get()
            {
                row.holder = 0;
                self.write(Inode::from_row(row))?;
            }
        }
        Ok(OpResult::default())
    }

    /// Whether the client has answered this operation early, and the operation has failed
    /// (invariant G4). ESTALE from a change of a file does not count: another mount has removed the
    /// file and the masters have freed it, so no program can notice the loss. SetLocks always
    /// counts as answered early (invariant F6).
    pub fn is_broken_promise(&self, op: &pb::Op, result: &OpResult) -> bool {
        use pb::op::Op;
        let has_granted = self.has(Feature::LocalLocks) && matches!(op.op, Some(Op::SetLocks(_)));
        let on_file = has_granted
            || matches!(
                op.op,
                Some(Op::Setattr(_) | Op::Commit(_) | Op::Setxattr(_) | Op::Removexattr(_))
            );
        let file_is_gone = on_file && result.errno == Errno::ESTALE.get();
        (op.early || has_granted) && self.has(Feature::Leases) && result.errno != 0 && !file_is_gone
    }

    /// Whether the operation has failed and the rest of its batch depends on it. For example, a
    /// rename must not be applied without the preceding commit of the file's data (invariant B5).
    pub fn is_missing(&self, op: &pb::Op, result: &OpResult) -> bool {
        op.needed && self.has(Feature::Leases) && result.errno != 0
    }
}
