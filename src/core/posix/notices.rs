//! What an applied operation means for the caches of mounts: which shares it grants to its own
//! session, and which it breaks for the others (rules S).

use crate::ids::{InodeId, LogIndex};
use crate::pb::{Attr, Notice, OpResult, op::Op};
use std::collections::VecDeque;

/// Most changes that [`RecentChanges`] remembers.
const RECENT_MAX: usize = 4096;

/// Stands in a notice for all snapshots that the session shares. No inode has this number.
pub const SNAPSHOTS: InodeId = InodeId(1 << 62);

/// Whether the operation grants a share of the inode in [`OpResult::attr`]. Every operation grants
/// shares of the directories in its result. A file that only gains or loses a name may be held by
/// another session, and a commit grants nothing, so that two mounts which write one file send each
/// other no notices.
pub fn grants_subject(op: &Op, result: &OpResult) -> bool {
    result.errno == 0 && matches!(op, Op::Create(_) | Op::Hold(_))
}

/// The inodes whose shares the operation grants to its session.
pub fn granted<'a>(op: &Op, result: &'a OpResult) -> impl Iterator<Item = &'a Attr> + use<'a> {
    let subject = result.attr.as_ref().filter(|_| grants_subject(op, result));
    [subject, result.parent.as_ref(), result.new_parent.as_ref()].into_iter().flatten()
}

/// What the operation, applied at `index`, makes out of date in the caches of other mounts.
pub fn caused(op: &Op, result: &OpResult, index: LogIndex) -> impl Iterator<Item = Notice> + use<> {
    use Op::*;
    let changed = |attr: Option<Attr>| {
        attr.map(|attr| Notice { inode: attr.inode, index: index.get(), ..Notice::default() })
    };
    let lost = |attr, parent, name: &bytes::Bytes| {
        changed(attr).map(|notice| Notice { parent, name: name.clone(), ..notice })
    };
    let attr = result.attr;
    let victim = result.victim;
    let dir = changed(result.parent);
    let notices = match op {
        _ if result.errno != 0 => Default::default(),
        Create(_) => [dir, None, None, None],
        Link(op) => [dir, changed(attr), lost(victim, op.parent, &op.name), None],
        Object(op) => [dir, changed(attr), lost(victim, op.parent, &op.name), None],
        Unlink(op) => [dir, lost(victim.or(attr), op.parent, &op.name), None, None],
        Rmdir(op) => [dir, lost(victim.or(attr), op.parent, &op.name), None, None],
        Rename(op) => {
            let moved = lost(attr, op.parent, &op.name);
            [dir, changed(result.new_parent), moved, lost(victim, op.new_parent, &op.new_name)]
        }
        Setattr(_) | Commit(_) | Clone(_) | Setxattr(_) | Removexattr(_) | SetAcl(_)
        | Configure(_) | MakeVolume(_) => [changed(attr), None, None, None],
        Hold(_) => [changed(attr).map(|notice| Notice { held: true, ..notice }), None, None, None],
        Pin(_) | Unpin(_) | AllocInodes(_) | Reserve(_) | Discard(_) | SealOwn(_) | Rewrite(_)
        | Refused(_) | Lock(_) | Unlock(_) | SetLocks(_) | Release(_) | Close(_) => {
            Default::default()
        }
    };
    notices.into_iter().flatten()
}

/// The latest changes of inodes. An answer and a later change travel on different ways, so the
/// change may be known first. Such an answer must not be cached (invariant S2).
#[derive(Debug, Default)]
pub struct RecentChanges {
    /// Indexes never fall.
    changes: VecDeque<(LogIndex, InodeId)>,
    /// Changes up to this index may be missing.
    forgotten: LogIndex,
}

impl RecentChanges {
    /// Records a change.
    pub fn add(&mut self, index: LogIndex, inode: InodeId) {
        let index = self.changes.back().map_or(index, |(last, _)| index.max(*last));
        self.changes.push_back((index, inode));
        let most = if crate::fault!("recent changes forgotten") { 0 } else { RECENT_MAX };
        while self.changes.len() > most
            && let Some((oldest, _)) = self.changes.pop_front()
        {
            self.forgotten = self.forgotten.max(oldest);
        }
    }

    /// Records that any inode may have changed up to this index.
    pub fn forget(&mut self, index: LogIndex) {
        self.changes.clear();
        self.forgotten = index;
    }

    /// Whether the inode may have changed after this index.
    pub fn has(&self, after: LogIndex, inode: InodeId) -> bool {
        let mut later = self.changes.iter().rev().take_while(|(index, _)| *index > after);
        after < self.forgotten || later.any(|(_, changed)| *changed == inode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_that_was_forgotten_may_concern_any_inode() {
        let mut recent = RecentChanges::default();
        recent.add(LogIndex(5), InodeId(1));
        assert!(recent.has(LogIndex(4), InodeId(1)));
        assert!(!recent.has(LogIndex(5), InodeId(1)) && !recent.has(LogIndex(4), InodeId(2)));
        (0..RECENT_MAX).for_each(|_| recent.add(LogIndex(6), InodeId(3)));
        assert!(recent.has(LogIndex(4), InodeId(2)) && !recent.has(LogIndex(5), InodeId(2)));
        assert_eq!(recent.changes.len(), RECENT_MAX);
    }
}
