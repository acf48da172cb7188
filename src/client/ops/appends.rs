//! Which appends float, and what other calls do about floating bytes: these have no offsets yet, so
//! a call that needs offsets commits them first (invariant K3).

use crate::Client;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::uncommitted::Placing;
use crate::cause::{Cause, Wait};
use crate::handles::OpenFile;
use crate::handles::reported_errors::Reporter;
use crate::types::Handle;
use mooseng_core::errno::Errno;
use mooseng_core::posix::Feature;
use mooseng_core::{guard, mark};
use std::sync::Arc;

/// While this exists, one kind of write to a file waits. Otherwise a busy writer could keep a call
/// waiting for ever that needs the end of its bytes.
pub(super) struct Bar<'a>(&'a Inode, Placing);

impl Bar<'_> {
    fn new(inode: &Inode, placing: Placing) -> Bar<'_> {
        inode.lock().file().uncommitted.bar(placing);
        Bar(inode, placing)
    }
}

impl Drop for Bar<'_> {
    fn drop(&mut self) {
        self.0.lock().file().uncommitted.unbar(self.1);
        self.0.changed.notify_waiters();
    }
}

impl Client {
    /// Whether the masters put appends at the end of the file.
    pub(crate) fn masters_append(&self) -> bool {
        self.session.masters_have(Feature::Appends)
    }

    /// How a new append finds its place. The client chooses the offset only while no other mount
    /// can write before the commit (invariant K4).
    pub(crate) fn placing_of_append(&self, state: &InodeState) -> Placing {
        let is_alone = || state.keeps_others_out(self.session.writing());
        let floats = state.floats() || (!is_alone() && self.masters_append());
        if guard!(APPEND_PLACED_BY_MOUNT, floats) { Placing::Floating } else { Placing::Fixed }
    }

    /// Waits until the dirty map may take a write that it has just refused. The caller keeps the
    /// result until it has tried again.
    pub(super) async fn make_way<'a>(
        &self,
        open: &'a OpenFile,
        placing: Placing,
    ) -> Result<Option<Bar<'a>>, Errno> {
        let inode = &open.inode;
        let present = inode.lock().file().uncommitted.placing();
        if let Some(other) = present.filter(|present| *present != placing) {
            mark!("write waited for bytes of the other kind");
            let bar = Bar::new(inode, other);
            if let Err(errno) = self.writeback.commit_all(inode).await {
                // The write reports the failure, so that a later fsync does not repeat it.
                return open.failure(&inode.lock(), Reporter::SyncOrWrite).and(Err(errno));
            }
            return Ok(Some(bar));
        }
        let has_changed = |state: &mut InodeState| {
            let uncommitted = &state.file().uncommitted;
            (uncommitted.takes(placing) || uncommitted.placing() != present).then_some(None)
        };
        // A call that bars writes waits for a commit, which has this deadline.
        let deadline = self.limits.operation_deadline * 3;
        let waited = self.masters.pool.clock().timeout(deadline, inode.wait_until(has_changed));
        waited.await.ok_or_else(|| Cause::Timeout(Wait::WriteBack).into())
    }

    /// Commits the floating bytes if they may come to lie before the offset `end`. No new ones come
    /// while the caller keeps the result.
    pub(super) async fn land_before<'a>(
        &self,
        inode: &'a Arc<Inode>,
        end: u64,
    ) -> Result<Option<Bar<'a>>, Errno> {
        if !inode.lock().floats_before(end) {
            return Ok(None);
        }
        mark!("floating bytes committed for a reader");
        let bar = Bar::new(inode, Placing::Floating);
        self.writeback.commit_all(inode).await.map(|()| Some(bar))
    }

    /// Commits the floating bytes of an open file, so that its size shows where they lie. If that
    /// fails, the read of these bytes and the writers' descriptors report it.
    pub(crate) async fn land(&self, handle: Handle) {
        if let Ok(open) = self.handles.get(handle) {
            let _ = self.land_before(&open.inode, u64::MAX).await;
        }
    }

    /// Commits the floating bytes before the file gets this size. No new ones come while the caller
    /// keeps the result.
    pub(super) async fn land_for_resize<'a>(
        &self,
        inode: &'a Arc<Inode>,
        size: u64,
    ) -> Result<Bar<'a>, Errno> {
        let bar = Bar::new(inode, Placing::Floating);
        if guard!(TRUNCATE_OVERTAKES_APPEND, inode.lock().floats()) {
            let committed = self.writeback.commit_all(inode).await;
            // Bytes that the truncation would cut off anyway must not prevent it, for example while
            // disks are full.
            if inode.lock().floats_before(size) {
                committed?;
            }
        }
        Ok(bar)
    }

    /// The kernel has no write through this open file under way, or with `None` through any. So the
    /// last append was a whole record (invariant K5).
    pub(super) fn finish_record(&self, inode: &Arc<Inode>, through: Option<Handle>) {
        if inode.lock().file().uncommitted.finish_record(through) {
            self.writeback.advance(inode);
        }
    }
}
