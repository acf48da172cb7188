//! This mount's lease of one inode: how it begins and ends, and what it lets the mount do without
//! the masters.

use super::{Fact, Valid};
use crate::cache::Cache;
use crate::cache::dirs::Dir;
use crate::cache::inode::InodeState;
use crate::cache::leases::{Lease, Leases};
use crate::cache::unsaved::Name;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::pb::{Attr, FileKind, op};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{fault, guard};
use std::collections::BTreeSet;
use std::sync::Arc;

/// This mount's lease of one inode.
#[derive(Debug)]
pub(super) struct Hold {
    /// State shared by all leases of the session that holds the inode.
    lease: Arc<Lease>,
    /// Whether this mount created the inode and has held it ever since.
    born: bool,
    /// Whether close(2) need not wait for the commit.
    closes_early: bool,
    /// Other mounts may share the inode until this batch is settled; see [`Lease::is_settled`].
    taken_in: u64,
    /// Until when other mounts may have cached names of this directory for a time to live.
    seen_until: Mono,
    /// The directory that has the only name of this file, if this mount holds that directory too.
    /// Then no other mount can rename or remove the file.
    held_dir: Option<InodeId>,
    /// Whether the cached attributes are those that the masters have when all queued operations are
    /// applied.
    pub predicted: bool,
    /// The client is giving the inode back.
    leaving: bool,
    /// When this mount last changed the inode.
    used: Mono,
}

impl Hold {
    /// Whether the other mounts have dropped what they had cached of the inode (invariant S6).
    fn is_known(&self) -> bool {
        !guard!(EARLY_ANSWER_BEFORE_HOLD_SETTLED, !self.lease.is_settled(self.taken_in))
    }

    /// Until when the lease makes the cached state of the inode valid.
    pub fn serves_until(&self) -> Mono {
        if self.predicted && !self.leaving { self.lease.until() } else { Mono(0) }
    }

    /// Whether no other mount can have changed the inode. If the leader has not answered for long,
    /// it may have ended the session.
    fn is_alone(&self) -> bool {
        !self.leaving && seam::now() < self.lease.until()
    }
}

impl InodeState {
    /// Whether this mount holds the inode, and may rely on that.
    pub fn is_held(&self, now: Mono) -> bool {
        self.validity.hold.as_ref().is_some_and(|hold| now < hold.serves_until())
    }

    /// Whether only this mount can change the attributes. Another mount can change the link count
    /// and ctime of a held file if it can reach one of the file's names.
    pub fn is_changed_alone(&self) -> bool {
        let is_dir = |attr: &Attr| attr.kind() == FileKind::Directory;
        let has_held_dir = self.validity.hold.as_ref().is_some_and(|hold| hold.held_dir.is_some());
        self.attr.is_some_and(|attr| is_dir(&attr) || (attr.nlink == 1 && has_held_dir))
    }

    /// Whether this mount holds the file and the directory `held_dir`, which has its only name.
    /// Then no other mount can change the file in any way.
    pub fn is_only_in(&self, held_dir: InodeId, now: Mono) -> bool {
        let there = self.validity.hold.as_ref().is_some_and(|hold| hold.held_dir == Some(held_dir));
        there && self.is_held(now) && self.attr.is_some_and(|attr| attr.nlink == 1)
    }

    /// Whether this name of the directory leads to the file, and only this mount can change that.
    pub fn keeps_name(&self, name: &[u8], file: InodeId) -> bool {
        let is_current = |names: &&Dir| self.attr.is_some_and(|attr| names.is_of(attr.change));
        let names = self.dir.as_deref().filter(is_current);
        self.is_alone()
            && self.ahead.unknown == 0
            && names.and_then(|it| it.hint(name)) == Some(file)
    }

    /// The lease under which an operation that changes this inode may be answered early; `None` if
    /// the operation must wait for the masters.
    pub fn may_answer(&self, now: Mono) -> Option<Arc<Lease>> {
        let lease = &self.validity.hold.as_ref().filter(|hold| hold.is_known())?.lease;
        let unsure = guard!(EARLY_ANSWER_AFTER_UNKNOWN_OP, self.ahead.unknown > 0);
        let late = fault!("client: nothing answered early");
        let may = self.is_held(now) && lease.has_space() && !unsure && !late;
        may.then(|| lease.clone())
    }

    /// Whether no other mount can have changed the inode, because this mount relies on its lease.
    pub(in crate::cache) fn is_alone(&self) -> bool {
        self.validity.hold.as_ref().is_some_and(Hold::is_alone)
    }

    /// Whether the inode is held, and its cached attributes are those that the masters have when
    /// all queued operations are applied.
    pub(in crate::cache) fn is_predicted(&self) -> bool {
        self.validity.hold.as_ref().is_some_and(|hold| hold.predicted)
    }

    /// Whether a lease of the inode is recorded, even one that the client may not rely on now.
    pub fn has_hold(&self) -> bool {
        self.validity.hold.is_some()
    }

    /// The session that holds the inode.
    pub fn holding_session(&self) -> Option<NthSession> {
        self.validity.hold.as_ref().map(|hold| hold.lease.session)
    }

    /// Whether other mounts may have cached names of this directory.
    pub fn may_be_cached_elsewhere(&self, now: Mono) -> bool {
        self.validity.hold.as_ref().is_none_or(|hold| now < hold.seen_until)
    }

    /// Whether close(2) need not wait for the commit: other mounts must recall the file before they
    /// use it, and the masters have space.
    pub fn may_close_early(&self) -> bool {
        let may = |hold: &Hold| hold.closes_early && hold.is_known() && hold.lease.has_space();
        self.validity.hold.as_ref().is_some_and(may) && self.is_held(seam::now())
    }

    /// Whether this mount has held the inode since creating it, so that no other mount has ever
    /// seen it.
    pub fn is_held_since_made(&self, now: Mono) -> bool {
        self.validity.hold.as_ref().is_some_and(|hold| hold.born) && self.is_held(now)
    }

    /// Whether no other mount can use the file before bytes are committed that are written now in
    /// `session`: that session has held the file since creating it, and has not begun to give it
    /// back.
    pub fn keeps_others_out(&self, session: NthSession) -> bool {
        self.validity.hold.as_ref().is_some_and(|hold| {
            let is_recalled = guard!(APPEND_PLACED_DURING_RECALL, !hold.born);
            !is_recalled && !hold.leaving && hold.lease.session == session
        })
    }

    /// When this mount last changed the inode; `None` if it does not hold the inode, or is giving
    /// it back.
    pub fn last_use(&self) -> Option<Mono> {
        self.validity.hold.as_ref().filter(|hold| !hold.leaving).map(|hold| hold.used)
    }

    // ---- changes ----

    /// Records that the masters have granted this mount the inode's lease. The cached attributes
    /// must be current.
    pub fn begin_hold(&mut self, lease: &Arc<Lease>, born: bool, now: Mono) {
        self.validity.made_here |= born;
        self.validity.hold = Some(Hold {
            lease: lease.clone(),
            born,
            closes_early: born,
            taken_in: 0,
            seen_until: Mono(0),
            held_dir: None,
            predicted: true,
            leaving: false,
            used: now,
        });
    }

    /// The client is about to give the inode back. The cached attributes and names stay valid as if
    /// the client had just fetched them.
    pub fn leave(&mut self, now: Mono, valid: impl Into<Valid>) {
        if now < self.reasons(Fact::Attributes).lease {
            let valid = valid.into();
            if let Some(dir) = &mut self.dir {
                dir.renew(valid.clone());
            }
            self.validity.attr.extend(valid);
        }
        if let Some(hold) = &mut self.validity.hold {
            hold.leaving = true;
        }
    }

    /// Drops the lease, because its session is over or the masters did not grant it. Other mounts
    /// may have changed the file since.
    pub fn lose_hold(&mut self) {
        if self.validity.hold.take().is_some()
            && let Some(file) = &mut self.file
        {
            let change = file.extents.change;
            file.extents.reset(change);
        }
    }

    /// Forgets the lease and keeps the extents. The masters have ended the lease, or the caller
    /// invalidates the cache.
    pub fn end_hold(&mut self) {
        self.validity.hold = None;
    }

    /// Records that this mount has changed or locked the held inode.
    pub fn use_hold(&mut self, now: Mono) {
        if let Some(hold) = &mut self.validity.hold {
            hold.used = now;
        }
    }

    /// Records the held directory that has the only name of this held file; `None` if there is
    /// none.
    pub fn set_held_dir(&mut self, held_dir: Option<InodeId>) {
        if let Some(hold) = &mut self.validity.hold {
            hold.held_dir = held_dir;
        }
    }

    /// Forgets the file's held directory if it is one of `dirs`. Returns true if it was, and the
    /// client is not giving the file back already.
    pub fn leave_held_dir(&mut self, dirs: &BTreeSet<InodeId>) -> bool {
        let Some(hold) = &mut self.validity.hold else { return false };
        hold.held_dir.take_if(|held_dir| dirs.contains(held_dir)).is_some() && !hold.leaving
    }

    /// Makes close(2) wait for the commit from now on, and appends float.
    pub fn end_early_closes(&mut self) {
        if let Some(hold) = &mut self.validity.hold {
            hold.born = false;
            hold.closes_early = false;
        }
    }
}

impl Cache {
    /// Records the lease that the masters have granted in answer to `op`, on the inode with these
    /// attributes. `seen` is true for a directory whose names other mounts may have cached for a
    /// time to live. `batch` is the number of the answer if it has left notices open, and
    /// otherwise 0.
    pub fn held(&self, op: &op::Op, attr: &Attr, (seen, batch): (bool, u64), leases: &Leases) {
        let id = InodeId(attr.inode);
        let lease = leases.current();
        let now = seam::now();
        let inode = self.table.get_or_new(id);
        let old_name = match op {
            op::Op::Hold(_) if attr.nlink == 1 => inode.lock().name.clone(),
            _ => None,
        };
        let parent = match op {
            _ if attr.kind() == FileKind::Directory => None,
            op::Op::Create(op) => self.table.get(InodeId(op.parent)),
            _ => old_name.as_ref().and_then(|name| self.table.get(name.0)),
        };
        // While the directory is locked, the client does not begin to give it back.
        let dir = parent.as_ref().map(|parent| parent.lock());
        let mut state = inode.lock();
        if state.validity.hold.as_ref().is_some_and(|hold| hold.lease.session == lease.session) {
            return;
        }
        if let Some(names) = &mut state.dir {
            // Drop the cached names if another mount has changed the directory since.
            names.observe(attr.change, self.valid_after_lease(now));
        }
        let born = matches!(op, op::Op::Create(_));
        if let op::Op::Create(op) = op {
            state.found_in = InodeId(op.parent);
        }
        state.begin_hold(&lease, born, now);
        if !born && state.ahead.early > 0 {
            // A file may be renamed early without a lease. Then the cache has not taken these
            // attributes, and may lack another mount's change.
            state.outdate();
            state.file.iter_mut().for_each(|file| file.extents.reset(attr.change));
        }
        if !born {
            state.drop_older_xattrs(attr.change);
        }

        let is_own = state.is_own();
        // The directory's lease is older than the file's, so no other mount has moved the file since
        // the masters counted its links.
        let has_name = |dir: &InodeState| {
            let is_there = |name: &Name| dir.keeps_name(&name.1, id) && state.ahead.early == 0;
            old_name.as_deref().is_none_or(is_there)
        };
        let in_held_dir = dir.as_deref().is_some_and(|dir| dir.is_alone() && has_name(dir))
            && state.ahead.unknown == 0;
        if let Some(hold) = &mut state.validity.hold {
            hold.held_dir = parent.as_ref().filter(|_| in_held_dir).map(|parent| parent.id);
            hold.closes_early |= is_own && self.shares.are_granted();
            hold.taken_in = if hold.born { 0 } else { batch };
            if seen {
                hold.seen_until = now + self.limits.name_use_max();
            }
            // If the first answer to `op` was lost, a recall may have arrived before this one. Then
            // the client is already giving the inode back.
            hold.leaving = leases.is_wanted(id);
        }
        drop(state);
        leases.add(inode);
    }

    /// The masters have taken these inodes back.
    pub fn released(&self, inodes: &[u64]) {
        for inode in inodes.iter().filter_map(|id| self.table.get(InodeId(*id))) {
            let mut state = inode.lock();
            if state.validity.hold.as_ref().is_some_and(|hold| hold.leaving) {
                state.validity.hold = None;
            }
        }
    }
}
