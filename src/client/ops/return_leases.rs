//! Ends this mount's leases: those that other mounts want (invariant G2), and those that are not
//! used any more.
//!
//! The operation that gives an inode back follows all operations on that inode in the stream. The
//! client first commits a file's dirty bytes, so that the next mount reads them. When the client
//! gives back a directory, it also gives back the closed files that it created there, so that a
//! listing with attributes on another mount needs only one recall. The locks that the client has
//! kept go to the masters before their file (invariant F6).

use crate::Client;
use crate::cache::held_locks::whole;
use crate::cache::inode::{Inode, InodeState};
use crate::session::Operation;
use crate::writeback::closed::GIVEN_UP_AFTER;
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{self, FileKind};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{fault, guard, mark, shrunk};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Most inodes that one operation gives back.
const INODES_MAX: usize = 1000;
/// Maximum number of unused inodes that one call of `release_idle` gives back. It is high enough to
/// keep up with programs that create files, so that the limit on held inodes does not slow them
/// down.
const IDLE_MAX: usize = 8 * INODES_MAX;
/// The client gives back an inode that it has not changed for this long. While it holds the inode,
/// it opens it without asking the masters. But another mount that needs the inode must wait for a
/// recall, or 10 s if this mount is dead.
const IDLE_KEPT: Duration = Duration::from_secs(20);
/// Replaces `IDLE_KEPT` for closed files while the client holds more than half of the leases that
/// it may hold. This makes room for new leases.
const CROWDED_CLOSED_KEPT: Duration = Duration::from_secs(1);
/// Like `CROWDED_CLOSED_KEPT`, but for open files and for directories.
const CROWDED_KEPT: Duration = Duration::from_secs(5);
/// A closed file whose commit takes longer stays held until it is recalled or idle.
const COMMITTED_WITHIN: Duration = Duration::from_secs(1);

/// Gives back recalled inodes until the client is closed.
pub(crate) async fn run(client: Weak<Client>) {
    loop {
        let Some(session) = client.upgrade().map(|client| client.session.clone()) else { return };
        let wanted = session.leases.next_recalled().await;
        drop(session);
        let Some(client) = client.upgrade() else { return };
        client.give_back(wanted);
    }
}

impl InodeState {
    /// Whether this mount has not used its lease for a while, and nothing is left to commit.
    /// `crowded`: the client holds more than half of the leases that it may hold.
    fn is_idle(&self, now: Mono, crowded: bool) -> bool {
        let Some(used) = self.last_use() else { return false };
        // Check the kind, because `self.file` is also set for a directory that was open for a
        // while.
        let is_file = self.attr.is_some_and(|attr| attr.kind() == FileKind::Regular);
        let closed = is_file && self.file.as_ref().is_none_or(|file| !file.opens.any());
        let kept = match (crowded, closed) {
            (false, _) => IDLE_KEPT,
            (true, true) => CROWDED_CLOSED_KEPT,
            (true, false) => CROWDED_KEPT,
        };
        let busy = self.ahead.early > 0 || self.ahead.unknown > 0 || self.is_dirty();
        !busy && now.since(used) >= kept
    }
}

impl Client {
    /// Begins to give back these inodes.
    fn give_back(self: &Arc<Client>, wanted: Vec<InodeId>) {
        let now = seam::now();
        let mut clean = Vec::new();
        let mut dirty = Vec::new();
        let mut dirs = BTreeSet::new();
        for id in wanted {
            // The masters may record this mount as the holder of an inode that the client has not
            // cached.
            let Some(inode) = self.cache.table.get(id) else {
                clean.push(id.get());
                continue;
            };
            if self.cache.shares.are_granted() && !self.cache.locks.are_local(id) {
                self.session.leases.lends(id, now);
            } else {
                self.session.leases.yields(id, now);
            }
            if self.leave_if_clean(&inode, now) {
                clean.push(id.get());
                dirs.extend(is_dir(&inode).then_some(id));
            } else {
                dirty.push(inode);
            }
        }
        let mut inner = BTreeSet::new();
        self.leave_held_dirs(&dirs, |inode| {
            if self.leave_if_clean(inode, now) {
                clean.push(inode.id.get());
                inner.extend(is_dir(inode).then_some(inode.id));
            } else {
                dirty.push(inode.clone());
            }
        });
        self.leave_held_dirs(&inner, |_| {});
        self.submit_release(clean);
        for inode in dirty {
            self.runtime.spawn(self.clone().give_back_file(inode));
        }
    }

    /// Gives back a file with the rename that is about to move it into a directory which another
    /// mount watches. That mount most likely waits for the file, and so needs no recall.
    pub(super) fn give_back_for_rename(&self, inode: &Inode, dir: InodeId) {
        let now = seam::now();
        let is_held = inode.lock().is_held(now);
        if is_held
            && !is_dir(inode)
            && self.session.leases.is_watched(dir, now)
            && self.leave_if_clean(inode, now)
        {
            mark!("file given back with its rename");
            self.queue_release(&[inode.id.get()]);
        }
    }

    /// Must be called when a file is closed. Gives a new file in a busy directory back as soon as it
    /// is committed. Another mount will most likely read or remove it, and so needs no recall.
    pub(super) fn give_back_if_handed_over(&self, inode: &Arc<Inode>) {
        let now = seam::now();
        let parent = {
            let state = inode.lock();
            state.is_held_since_made(now).then_some(state.found_in)
        };
        let dir = parent.and_then(|id| self.cache.table.peek(id));
        let is_busy = dir.is_some_and(|dir| {
            dir.lock().is_busy_dir(now) || fault!("client: directory seems busy")
        });
        let me = self.me.upgrade().filter(|_| guard!(BUSY_DIR_RECALLS_EACH_FILE, is_busy));
        let Some(me) = me else { return };

        let inode = inode.clone();
        self.runtime.spawn(async move {
            let committed = inode.wait_until(|state| (!state.is_dirty()).then_some(()));
            let is_committed = tokio::time::timeout(COMMITTED_WITHIN, committed).await.is_ok();
            let is_unused = {
                let mut state = inode.lock();
                state.last_use().is_some() && !state.file().opens.any()
            };
            if is_committed && is_unused && me.leave_if_clean(&inode, seam::now()) {
                mark!("file of a busy directory given back");
                me.queue_release(&[inode.id.get()]);
                me.session.go_on();
            }
        });
    }

    /// If the inode has no uncommitted bytes, and no locks that a close is about to end, makes it
    /// ready to be given back, and returns true.
    fn leave_if_clean(&self, inode: &Inode, now: Mono) -> bool {
        let mut state = inode.lock();
        if guard!(LEASE_RETURNED_WHILE_DIRTY, state.is_dirty()) {
            return false;
        }
        if self.cache.locks.is_closing(&whole(inode.id)) {
            return false;
        }
        state.leave(now, self.cache.valid_after_lease(now));
        true
    }

    /// Must be called before directories are given back. From then on other mounts can rename and
    /// remove the files in them. Calls `closed` for each of these files that is held and not open.
    fn leave_held_dirs(&self, dirs: &BTreeSet<InodeId>, closed: impl FnMut(&Arc<Inode>)) {
        if dirs.is_empty() {
            return;
        }
        let mut found = Vec::new();
        self.session.leases.sweep(|inode| {
            let mut state = inode.lock();
            let is_open = state.file.as_ref().is_some_and(|file| file.opens.any());
            if state.leave_held_dir(dirs) && !is_open {
                found.push(inode.clone());
            }
            state.has_hold()
        });
        found.iter().for_each(closed);
    }

    /// Commits the dirty bytes of a file, and gives the file back.
    async fn give_back_file(self: Arc<Client>, inode: Arc<Inode>) {
        // From now on close(2) waits for the commit, because the next mount must see all bytes
        // written before a close.
        inode.lock().end_early_closes();
        let mut errno = Errno::EIO;
        let committed = async {
            self.cache.locks.closed(&whole(inode.id)).await;
            let mut backoff = Backoff::constant(self.limits.retry_pause_max);
            while let Err(failed) = self.writeback.commit_all(&inode).await {
                errno = failed;
                backoff.wait().await;
            }
        };
        // Limit the wait: the masters end the whole session if a recalled inode is not given back
        // within 90 s, and a single write-back may take longer than that to fail.
        if tokio::time::timeout(GIVEN_UP_AFTER, committed).await.is_err() {
            tracing::error!(
                inode = %inode.id,
                %errno,
                "write-back failed for a file whose lease was recalled"
            );
            self.writeback.give_up(&inode, errno);
        }
        // The client commits later writes without a lease.
        let now = seam::now();
        inode.lock().leave(now, self.cache.valid_after_lease(now));
        self.submit_release(vec![inode.id.get()]);
    }

    /// Queues the operations that give back these inodes. The client must have stopped relying on
    /// their leases.
    fn queue_release(&self, inodes: &[u64]) {
        self.session.hand_over(inodes);
        let session = self.session.writing();
        for inodes in inodes.chunks(shrunk!(INODES_MAX)) {
            let release = Op::Release(pb::ReleaseOp { inodes: inodes.to_vec() });
            self.session.submit_lazy(Operation::of(session, release));
        }
    }

    /// [`Client::queue_release`] that sends the operations at once.
    fn submit_release(&self, inodes: Vec<u64>) {
        self.queue_release(&inodes);
        if !inodes.is_empty() {
            self.session.kick();
        }
    }

    /// Gives back inodes that this mount has not used for a while.
    pub(crate) fn release_idle(&self) {
        let leases = &self.session.leases;
        if !leases.any() || leases.current().is_full() {
            return;
        }
        let now = seam::now();
        let crowded = leases.is_crowded();
        let mut idle = Vec::new();
        let mut dirs = BTreeSet::new();
        self.session.leases.sweep(|inode| {
            let mut state = inode.lock();
            if idle.len() < IDLE_MAX && state.is_idle(now, crowded) {
                state.leave(now, self.cache.valid_after_lease(now));
                idle.push(inode.id.get());
                let is_dir = state.attr.is_some_and(|attr| attr.kind() == FileKind::Directory);
                dirs.extend(is_dir.then_some(inode.id));
            }
            state.has_hold()
        });
        self.leave_held_dirs(&dirs, |_| {});
        self.submit_release(idle);
    }
}

fn is_dir(inode: &Inode) -> bool {
    inode.lock().attr.is_some_and(|attr| attr.kind() == FileKind::Directory)
}
