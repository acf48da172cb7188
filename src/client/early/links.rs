//! Giving a file another name.

use super::names::is_name;
use super::{Early, changes};
use crate::cache::dirs::{CachedName, Target};
use crate::cache::inode::{Inode, InodeState};
use mooseng_core::guard;
use mooseng_core::ids::{InodeId, NthSession};
use mooseng_core::limits::LINKS_MAX;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{Attr, FileKind, LinkOp};
use mooseng_core::posix::effects;
use std::sync::Arc;

impl Early {
    /// Links a held file into a held directory. One of the file's names must be in a held directory
    /// too, so that no other mount can remove the file first. If `session` is given, the link
    /// belongs to that one.
    pub fn link(
        &self,
        inode: &Arc<Inode>,
        op: &LinkOp,
        session: Option<NthSession>,
    ) -> Option<Attr> {
        // A program may go on to sync the directory, as after a rename (invariant G8).
        let is_synced = guard!(SYNCED_FILE_LINKED_EARLY, self.cache.syncs.may_include(inode.id));
        if is_synced || op.replaces || !is_name(&op.name) {
            return None;
        }

        let attr = self.link_early(inode, op, session)?;
        self.cache.bound_names(InodeId(op.parent), 1);
        Some(attr)
    }

    fn link_early(
        &self,
        inode: &Arc<Inode>,
        op: &LinkOp,
        session: Option<NthSession>,
    ) -> Option<Attr> {
        let _alone = self.naming.lock();
        let (old_parent, old_name) = {
            let state = inode.lock();
            state.attr.filter(|attr| attr.kind() != FileKind::Directory)?;
            *state.name.clone()?
        };
        let old_dir = self.cache.table.get(old_parent)?;
        let dir = self.cache.table.get(InodeId(op.parent)).filter(|dir| dir.id != inode.id)?;

        let old_names = (old_dir.id != dir.id).then(|| old_dir.lock());
        let mut names = dir.lock();
        let when = &self.when();
        let (lease, dir_attr) = names.may_change_names(when.now)?;
        let old: &InodeState = old_names.as_deref().unwrap_or(&names);
        let may_vanish = guard!(REMOVABLE_FILE_LINKED_EARLY, !old.keeps_name(&old_name, inode.id));
        let is_late = session.is_some_and(|session| session != lease.session);
        if may_vanish || is_late || names.dir().find(&op.name) != CachedName::Absent {
            return None;
        }

        let mut state = inode.lock();
        state.may_answer(when.now)?;
        let can_link = |it: &Attr| it.volume == dir_attr.volume && it.nlink < LINKS_MAX;
        let mut attr = state.attr.filter(|attr| can_link(attr) && !state.is_dirty())?;
        let changed = changes([&dir, inode]);
        let place = self.session.submit_early(&lease, Op::Link(op.clone()), when.at_ns, changed)?;

        names.change_names(&[(&op.name, Some(Target::of(&attr)))], 0, place, when);
        names.made_name(&op.name);
        // Other mounts may have removed further names of the file, so its attributes are fetched
        // again before they are used.
        effects::name_added(&mut attr, when.moment);
        state.attr.iter_mut().for_each(|known| known.nlink = attr.nlink);
        state.set_held_dir(None);
        state.answered_early(place, false, when.now);
        Some(attr)
    }
}
