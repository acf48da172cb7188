//! Creating and removing names.

use super::{Early, When, changes};
use crate::cache::dirs::{CachedName, Target};
use crate::cache::extents::ExtentMap;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::leases::Lease;
use crate::cache::validity::Valid;
use crate::operations::create_op;
use crate::types::NewNode;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{self, Attr, FileKind};
use mooseng_core::posix::effects;
use mooseng_core::seam::Mono;
use std::sync::Arc;

/// What the client knows of a file that loses a name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Victim {
    /// The file loses its last name.
    last: bool,
    /// The attributes that the file has afterwards are known.
    predicted: bool,
    /// A program has the file open, so the masters must pin it.
    pub open: bool,
}

impl InodeState {
    /// The lease under which a name in this directory may be changed early, and the directory's
    /// attributes. `Some` also means that the directory's cached names are current.
    pub(super) fn may_change_names(&self, now: Mono) -> Option<(Arc<Lease>, Attr)> {
        let attr = self.attr.filter(|attr| attr.nlink > 0)?;
        let current = self.dir.as_ref().is_some_and(|names| names.is_of(attr.change));
        Some((self.may_answer(now).filter(|_| current)?, attr))
    }

    /// Records that these names of the directory lead to these inodes now (`None`: that they were
    /// removed), and that the number of subdirectories has changed by `subdirs`.
    pub(super) fn change_names(
        &mut self,
        names: &[(&[u8], Option<Target>)],
        subdirs: i32,
        place: u64,
        when: &When,
    ) {
        let Some(mut attr) = self.attr else { return };
        effects::names_changed(&mut attr, subdirs, when.moment);
        self.set_attr(attr, &when.valid);
        self.dir().own_change(names, attr.change, when.valid.clone());
        self.answered_early(place, true, when.now);
    }

    /// What the client knows of a file that loses its name in the directory `held_dir`. `None` if a
    /// program may use the file afterwards and the client cannot predict the file's state.
    pub(super) fn vet_victim(&self, held_dir: InodeId, now: Mono) -> Option<Victim> {
        if self.file.as_ref().is_some_and(|file| file.uncommitted.is_awaited()) {
            // An earlier rename needs the data that would be dropped.
            return None;
        }
        let last = self.is_only_in(held_dir, now);
        let predicted = last && self.ahead.unknown == 0;
        let open = self.file.as_ref().is_some_and(|file| file.opens.any());
        let known = if open { predicted } else { last || !self.is_dirty() };
        known.then_some(Victim { last, predicted, open })
    }

    /// Records that the file has lost a name. Returns the number of its uncommitted bytes that are
    /// not needed any more.
    pub(super) fn lose_name(
        &mut self,
        victim: Victim,
        lease: &Lease,
        place: u64,
        when: &When,
    ) -> usize {
        if let Some(mut attr) = self.attr.filter(|_| victim.predicted) {
            effects::name_removed(&mut attr, when.moment);
            self.set_attr(attr, &when.valid);
        } else if let Some(attr) = self.attr.as_mut().filter(|_| victim.last) {
            attr.nlink = 0;
        }
        self.answered_early(place, victim.predicted, when.now);
        if victim.last && !victim.open {
            // The masters drop the lease when they remove the last name.
            self.end_hold();
        } else {
            self.set_held_dir(None);
        }
        match &mut self.file {
            Some(file) if victim.open => {
                // The removal carries the request.
                file.opens.request_pin();
                0
            }
            Some(file) if victim.last && !lease.stores_removed(file) => {
                file.uncommitted.discard_dirty()
            }
            _ => 0,
        }
    }
}

impl Early {
    /// Creates an inode in a directory that this mount holds.
    pub fn create(
        &self,
        parent: InodeId,
        name: &[u8],
        new: NewNode,
        target: &[u8],
    ) -> Option<(Arc<Inode>, Attr)> {
        let made = self.make_early(parent, name, new, target)?;
        self.cache.bound_names(parent, 1);
        Some(made)
    }

    fn make_early(
        &self,
        parent: InodeId,
        name: &[u8],
        new: NewNode,
        target: &[u8],
    ) -> Option<(Arc<Inode>, Attr)> {
        let _alone = self.naming.lock();
        let dir = self.cache.table.get(parent)?;
        let mut names = dir.lock();
        let when = &self.when();
        let (lease, dir_attr) = names.may_change_names(when.now)?;
        let is_free = is_name(name) && names.dir().find(name) == CachedName::Absent;
        if !is_free || !self.session.leases.may_grow() || !self.classes.knows(dir_attr.class) {
            return None;
        }
        let mut op = pb::CreateOp { hold: true, ..create_op(parent, name, new, target, false) };
        let mut attr = effects::new_inode(&dir_attr, &op, when.moment).ok()?.attr?;
        let _creating = lease.allowances.begin_create();
        if !self.session.may_add(&lease, &attr, pb::Amount::new(0, 1)) {
            return None;
        }
        op.inode = self.session.take_id(lease.session)?;
        attr.inode = op.inode;
        let inode = self.cache.table.get_or_new(InodeId(attr.inode));
        let mut state = inode.lock();
        let changed = changes([&dir, &inode]);
        let valid = self.cache.valid_when_created(when.now);
        let own_name = (parent, op.name.clone());
        let place = self.session.submit_early(&lease, Op::Create(op), when.at_ns, changed)?;
        let subdirs = i32::from(attr.kind() == FileKind::Directory);
        names.change_names(&[(name, Some(Target::of(&attr)))], subdirs, place, when);
        names.made_name(name);
        state.begin(attr, parent, &lease, when, valid);
        state.answered_early(place, true, when.now);
        state.ahead.made = place;
        state.name = Some(own_name.into());
        state.syncs_at_birth = Some(self.cache.syncs.count());
        drop(state);
        self.session.leases.add(inode.clone());
        Some((inode, attr))
    }

    /// Removes a name of a file from a directory that this mount holds.
    pub fn unlink(&self, parent: InodeId, name: &[u8], writer: u32) -> Option<()> {
        let _alone = self.naming.lock();
        let dir = self.cache.table.get(parent)?;
        let mut names = dir.lock();
        let when = &self.when();
        let (lease, _) = names.may_change_names(when.now)?;
        let target =
            names.dir().target(name).filter(|target| target.kind != FileKind::Directory)?;
        // Tell any concurrent open of the file that the file is losing its name.
        let _removal = self.removals.begin(target.inode);
        let inode = self.cache.table.get(target.inode);
        let mut state = inode.as_ref().map(|inode| inode.lock());
        if self.is_known_elsewhere(&names, state.as_deref(), when.now) {
            return None;
        }
        let victim = match &state {
            Some(state) => Some(state.vet_victim(parent, when.now)?),
            None => None,
        };
        let op = pb::UnlinkOp {
            parent: parent.get(),
            name: Bytes::copy_from_slice(name),
            pin: victim.is_some_and(|victim| victim.open),
            writer,
        };
        let changed = changes(std::iter::once(&dir).chain(&inode));
        let place = self.session.submit_early(&lease, Op::Unlink(op), when.at_ns, changed)?;
        names.change_names(&[(name, None)], 0, place, when);
        let dropped = match (&mut state, victim) {
            (Some(state), Some(victim)) => state.lose_name(victim, &lease, place, when),
            _ => 0,
        };
        drop((state, names));
        self.not_dirty(inode.as_ref(), dropped);
        Some(())
    }

    /// Removes an empty directory. This mount must hold both directories.
    pub fn rmdir(&self, parent: InodeId, name: &[u8], writer: u32) -> Option<()> {
        let _alone = self.naming.lock();
        let dir = self.cache.table.get(parent)?;
        let mut names = dir.lock();
        let when = &self.when();
        let (lease, _) = names.may_change_names(when.now)?;
        let target =
            names.dir().target(name).filter(|target| target.kind == FileKind::Directory)?;
        let inode = self.cache.table.get(target.inode)?;
        let mut state = inode.lock();
        let (_, mut attr) = state.may_change_names(when.now)?;
        // A volume may have snapshots.
        if !state.dir().is_empty() || attr.volume == attr.inode {
            return None;
        }
        let op = pb::RmdirOp { parent: parent.get(), name: Bytes::copy_from_slice(name), writer };
        let changed = changes([&dir, &inode]);
        let place = self.session.submit_early(&lease, Op::Rmdir(op), when.at_ns, changed)?;
        names.change_names(&[(name, None)], -1, place, when);
        effects::name_removed(&mut attr, when.moment);
        state.set_attr(attr, &when.valid);
        state.dir().own_change(&[], attr.change, when.valid.clone());
        state.answered_early(place, true, when.now);
        state.end_hold();
        Some(())
    }
}

impl InodeState {
    /// Initializes the state of a new inode that this mount holds, in the directory `held_dir`.
    fn begin(
        &mut self,
        attr: Attr,
        held_dir: InodeId,
        lease: &Arc<Lease>,
        when: &When,
        valid: Valid,
    ) {
        self.set_first_attr(attr, valid.clone());
        match attr.kind() {
            FileKind::Directory => self.dir().created(held_dir, attr.change, valid),
            FileKind::Regular => self.file().extents = ExtentMap::of_new_file(attr.change),
            _ => {}
        }
        self.no_xattrs();
        self.begin_hold(lease, true, when.now);
        self.set_held_dir(Some(held_dir));
    }
}

/// Whether a directory entry can have this name.
pub(super) fn is_name(name: &[u8]) -> bool {
    let reserved = name == b"." || name == b".." || name.iter().any(|b| matches!(b, b'/' | 0));
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !reserved
}
