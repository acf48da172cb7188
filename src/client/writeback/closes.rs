//! Tells feeds that a written file is closed, when all its bytes are committed (invariant X17).

use super::WriteBack;
use crate::cache::inode::Inode;
use crate::session::Operation;
use mooseng_core::guard;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::{self, op::Op};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The closed files whose bytes are on their way, each with the session that has these. The bound
/// of the dirty bytes also bounds them. **Lock order:** before the inodes.
pub(super) type Closing = BTreeMap<InodeId, (Arc<Inode>, NthSession)>;

impl WriteBack {
    /// Must be called when a descriptor that could write has ended, and its write-back has begun.
    pub fn writer_closed(&self, inode: &Arc<Inode>) {
        let was_written = {
            let mut state = inode.lock();
            let file = state.file();
            !file.opens.any_writer() && std::mem::take(&mut file.is_written)
        };
        if was_written && self.masters.has_feed.load(Relaxed) {
            let session = self.session.writing();
            let mut closing = self.closing.lock();
            if !self.tell_close(inode, session) {
                closing.insert(inode.id, (inode.clone(), session));
            }
        }
    }

    /// Must be called when a flight of the inode has ended.
    pub(super) fn tell_close_of(&self, inode: &Inode) {
        let mut closing = self.closing.lock();
        if closing.get(&inode.id).is_some_and(|(_, session)| self.tell_close(inode, *session)) {
            closing.remove(&inode.id);
        }
    }

    /// Tells of all closed files that have no dirty bytes any more.
    pub fn tell_closes(&self) {
        self.closing.lock().retain(|_, (inode, session)| !self.tell_close(inode, *session));
    }

    /// Returns `false` if the close must wait for bytes. A file that has lost bytes gets none, and one
    /// that is being written again gets only its next one.
    fn tell_close(&self, inode: &Inode, session: NthSession) -> bool {
        let actor = {
            let mut state = inode.lock();
            let file = state.file();
            if file.is_written || file.failures.lost().is_some() {
                return true;
            }
            if guard!(CLOSE_TOLD_BEFORE_BYTES, file.is_dirty()) {
                return false;
            }
            file.writer
        };
        let close = Op::Close(pb::CloseOp { inode: inode.id.get() });
        self.session.submit_lazy(Operation { actor, ..Operation::of(session, close) });
        self.session.go_on();
        true
    }
}
