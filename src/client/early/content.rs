//! Committing the content of small new files. The masters store such content inline, so no
//! chunkserver is involved and the commit is certain to succeed. Neither close(2), nor a change of
//! times, nor a rename needs to wait for the commit.

use super::{Early, changes};
use crate::cache::inode::{Inode, InodeState};
use crate::session::Operation;
use crate::writeback::commit::{commit_op, inline_extents};
use mooseng_core::pb::CommitOp;
use mooseng_core::pb::op::Op;
use mooseng_core::posix::effects;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Early {
    /// Commits the dirty bytes of a small new file that this mount holds. Returns false if the
    /// caller must write them back in the usual way.
    pub fn commit(&self, inode: &Arc<Inode>) -> bool {
        let committed = self.submit_content(inode, &mut inode.lock());
        let Some(bytes) = committed else { return false };
        self.not_dirty(Some(inode), bytes);
        self.cache.closed_extents.closed(inode);
        true
    }

    /// Returns the number of bytes that were committed.
    fn submit_content(&self, inode: &Arc<Inode>, state: &mut InodeState) -> Option<usize> {
        let most = self.writeback.inline_accepted();
        let mut attr = state.attr.filter(|attr| attr.allocated == 0)?;
        let file = state.file.as_mut()?;
        let bytes = file.uncommitted.dirty().bytes() as u64;
        let is_whole = file.uncommitted.dirty().end() == bytes && file.extents.is_complete();
        let is_ready = file.uncommitted.flights().is_empty()
            && !file.uncommitted.is_frozen()
            && !file.uncommitted.floats()
            && !file.privileges.is_clearing();
        if !is_whole || !is_ready || !(1..=most).contains(&bytes) {
            return None;
        }
        let written_in = file.uncommitted.session();
        let pieces: BTreeMap<_, _> = file.uncommitted.dirty_within(0, bytes).into_iter().collect();
        let mtime_ns = Some(file.uncommitted.written_at());
        let keep_mtime = file.uncommitted.keeps_mtime();
        let kill_priv = file.privileges.are_to_clear();
        let actor = file.writer;
        let when = &self.when();
        let lease = state.may_answer(when.now)?;
        if !state.is_changed_alone() || lease.session != written_in || self.session.is_busy() {
            return None;
        }
        if !self.session.promise(state) {
            return None;
        }
        let commit = commit_op(inode, inline_extents(&pieces));
        let op = CommitOp { mtime_ns, keep_mtime, kill_priv, ..commit };
        let extents = op.extents.clone();
        // Capabilities are not cached, so it does not matter that the file loses them.
        let _ = effects::commit(&mut attr, &op, when.moment);
        attr.allocated = bytes;
        let changed = changes([inode]);
        let op = Operation { actor, ..Op::Commit(op).into() };
        let place = self.session.submit_early(&lease, op, when.at_ns, changed)?;
        let file = state.file();
        file.uncommitted.clear();
        file.privileges.take();
        file.extents.commit(&extents);
        state.set_attr(attr, &when.valid);
        state.answered_early(place, true, when.now);
        Some(bytes as usize)
    }
}
