//! Changing attributes.

use super::{Early, changes};
use crate::cache::inode::{Inode, InodeState};
use crate::operations::setattr_op;
use crate::types::SetAttr;
use mooseng_core::pb::Attr;
use mooseng_core::pb::op::Op;
use mooseng_core::posix::effects;
use std::sync::Arc;

/// The bits of a mode that a write may clear.
const SETID: u32 = libc::S_ISUID | libc::S_ISGID;

impl InodeState {
    /// Whether the client can predict the attributes after this change, and no later commit undoes
    /// the change.
    fn may_set(&self, set: &SetAttr) -> bool {
        let kills = self
            .file
            .as_ref()
            .is_some_and(|file| file.privileges.are_to_clear() || file.kills_priv());
        let clears_setid = kills && set.mode.is_some_and(|mode| mode & SETID != 0);
        self.is_changed_alone() && set.size.is_none() && !clears_setid
    }
}

impl Early {
    /// Changes attributes of an inode that this mount holds.
    pub fn setattr(&self, inode: &Arc<Inode>, set: &SetAttr) -> Option<Attr> {
        let mut state = inode.lock();
        let when = &self.when();
        let lease = state.may_answer(when.now)?;
        let mut attr = state.attr.filter(|_| state.may_set(set))?;
        let Op::Setattr(op) = setattr_op(inode.id, set) else { return None };
        // Capabilities are not cached, so it does not matter whether the file loses them.
        let _ = effects::setattr(&mut attr, &op, when.moment);
        let changed = changes([inode]);
        let place = self.session.submit_early(&lease, Op::Setattr(op), when.at_ns, changed)?;
        state.set_attr(attr, &when.valid);
        if let Some(names) = &mut state.dir {
            names.own_change(&[], attr.change, when.valid.clone());
        }
        state.answered_early(place, true, when.now);
        if let Some(file) = state.file.as_mut().filter(|_| set.mtime.is_some()) {
            file.uncommitted.mtime_was_set();
        }
        state.view()
    }
}
