//! The client's part of a takeover: it makes all changes durable, gives its leases back, and hands
//! over what is left (invariant J1).

use crate::Client;
use crate::cache::dirty::Untold;
use crate::cache::file::{Failures, Pin};
use crate::cache::inode::Inode;
use crate::cache::validity::Valid;
use mooseng_core::ids::{EPOCH_SHIFT, InodeId};
use mooseng_core::pb::{self, Handover};
use mooseng_core::{guard, seam};
use std::sync::Arc;

impl Client {
    /// Calls `record` with the numbers that this client has given to snapshots, and again with each
    /// new one. The call must not wait long.
    pub fn record_views(&self, record: impl FnMut(&Handover) + Send + 'static) {
        self.queries.views.record(Box::new(record));
    }

    /// Gives snapshots the numbers that a crashed predecessor has recorded. Must be called before
    /// this client enters a snapshot.
    pub fn recall_views(&self, recorded: &Handover) {
        self.queries.views.take_over(recorded);
    }

    /// Stores the changes so far, and begins to give all leases back.
    pub(crate) async fn unload(&self) {
        let mut held = Vec::new();
        self.session.leases.sweep(|inode| {
            let is_held = inode.lock().has_hold();
            held.extend(is_held.then_some(inode.id.get()));
            is_held
        });
        self.session.leases.recall(&held);
        // What has failed stays dirty, or is reported by the successor.
        let _ = self.write_back_all().await;
    }

    /// [`Client::unload`] while no program makes requests. It also ends what only this process
    /// could use.
    pub(crate) async fn wind_up(&self) {
        if guard!(SUCCESSOR_LACKS_DIRTY_BYTES, true) {
            self.unload().await;
        }
        self.writers.retire_if(|_| true);
        self.pin_open_files();
        self.session.return_allowances().await;
        let _ = self.session.barrier().await;
        self.session.settled().await;
    }

    /// Stops the client without ending the session with this nonce. `None` if work is left; the
    /// client then goes on.
    pub(crate) fn hand_over(&self, nonce: u64) -> Option<Handover> {
        let leases = &self.session.leases;
        let now = seam::now();
        let mut inodes = self.handles.inodes();
        let is_cut = |inode: &Arc<Inode>| {
            inode.lock().file().cut.as_ref().is_some_and(|it| it.is_needed(now))
        };
        let is_dirty = guard!(SUCCESSOR_LACKS_DIRTY_BYTES, self.cache.dirty.bytes() > 0);
        let is_dirty = is_dirty || !self.cache.unsaved.waiting().is_empty();
        if is_dirty || leases.any() || leases.any_wanted() || inodes.iter().any(is_cut) {
            return None;
        }
        let session = self.session.leave(nonce)?;
        self.stop();
        inodes.extend(self.handles.dirs.recount(now));
        if self.losses() > 0 {
            let is_due = |inode: &Arc<Inode>| {
                inode.lock().file.as_ref().is_some_and(|it| it.failures.is_unreported())
            };
            inodes.extend(self.cache.table.all().into_iter().filter(is_due));
        }
        self.handles
            .all()
            .iter()
            .for_each(|it| self.pass_on_loss(it.inode.id, *it.owes_since.lock()));
        let untold = std::mem::take(&mut *self.cache.dirty.untold.lock());
        let mut all = Handover {
            last_chunk_request: self.writers.next_request(),
            seen: Some(self.masters.nearest.seen()),
            inodes: inodes.iter().map(|inode| handed(inode)).collect(),
            locks: self.cache.locks.all(false),
            doubtful_locks: self.cache.locks.all(true),
            untold_bytes: untold.bytes,
            untold_changes: untold.changes,
            rescues: Some(self.rescues.handed()),
            ..session
        };
        self.handles.hand_over(self.session.current().nth, &mut all);
        self.queries.views.hand_over(&mut all);
        Some(all)
    }

    /// Makes a successor report the loss that a descriptor still owes, if there is one.
    pub(crate) fn pass_on_loss(&self, inode: InodeId, owes_since: seam::Mono) {
        if self.cache.losses.is_owed(inode, owes_since) {
            self.cache.losses.add(inode);
        }
    }

    /// The reverse of [`Client::hand_over`]. The open directories must have been taken over.
    pub(crate) fn take_over(self: &Arc<Client>, from: &Handover) {
        self.cache.syncs.add_unknown();
        let now = seam::now();
        let seen = from.seen.unwrap_or_default();
        self.session.take_over(from);
        self.writers.skip_requests(from.last_chunk_request);
        self.masters.nearest.heard(0, seen.epoch << EPOCH_SHIFT, seen.index);
        self.queries.views.take_over(from);
        // The references keep the inodes in the cache until they are open.
        let _inodes = Vec::from_iter(from.inodes.iter().map(|old| {
            let inode = self.cache.table.get_or_new(InodeId(old.inode));
            let mut state = inode.lock();
            old.attr.iter().for_each(|attr| state.learn(attr, Valid::default()));
            if guard!(SUCCESSOR_FORGETS_FAILURES, true) {
                state.file().failures = Failures::taken(old);
            }
            old.is_pinned.then(|| state.file().opens.pinned());
            drop(state);
            inode
        }));
        self.handles.take_over(self.session.current().nth, from, &self.cache.table, now);
        self.handles.dirs.recount(now);
        from.locks.iter().for_each(|lock| self.cache.locks.inherit(*lock, false));
        from.doubtful_locks.iter().for_each(|lock| self.cache.locks.inherit(*lock, true));
        from.losses.iter().for_each(|inode| self.cache.losses.add(InodeId(*inode)));
        *self.cache.dirty.untold.lock() =
            Untold { bytes: from.untold_bytes, changes: from.untold_changes };
        if let Some(rescues) =
            from.rescues.as_ref().filter(|_| guard!(SUCCESSOR_FORGETS_RESCUES, true))
        {
            self.rescues.take_over(rescues);
        }
        self.start();
    }
}

fn handed(inode: &Inode) -> pb::HandedInode {
    let mut state = inode.lock();
    let attr = state.attr;
    let file = state.file();
    pb::HandedInode {
        inode: inode.id.get(),
        attr,
        is_pinned: file.opens.pin() == Pin::Held,
        ..file.failures.handed()
    }
}
