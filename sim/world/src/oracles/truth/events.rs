//! Tells [`sequences`] what the log does to files, volumes and mounts, and remembers the inodes
//! that it has touched last.

use super::{Model, Tree};
use crate::rng::Rng;
use crate::sequences::{self, Event, Object};
use mooseng_core::pb::{self, op::Op};

/// So many inodes count as recent.
const RECENT_MAX: usize = 6;

/// The event of a successful operation on an inode.
fn event_of(op: &Op) -> Option<Event> {
    Some(match op {
        Op::Create(op) if op.size > 0 => Event::Written,
        Op::Commit(op) if op.append => Event::Appended,
        Op::Commit(_) => Event::Written,
        Op::Setattr(op) if op.size.is_some() => Event::Truncated,
        Op::Clone(op) if op.source == 0 => Event::Punched,
        Op::Clone(_) => Event::ClonedInto,
        Op::Link(_) => Event::Linked,
        Op::Rename(_) => Event::Renamed,
        Op::Unlink(_) => Event::Unlinked,
        Op::Setxattr(_) => Event::XattrSet,
        Op::SetAcl(_) => Event::AclSet,
        Op::Rewrite(_) => Event::Rewritten,
        _ => return None,
    })
}

impl Model {
    /// Half of the time keeps only the candidates that the log has just changed or refused to
    /// change, if there are any. Work on them may still be under way.
    pub fn prefer_recent<T>(&self, all: &mut Vec<T>, inode: impl Fn(&T) -> u64, rng: &mut Rng) {
        let is_recent = |it: &T| self.recent.contains(&inode(it));
        if rng.chance(1, 2) && all.iter().any(is_recent) {
            all.retain(is_recent);
        }
    }

    /// Records a successful operation. `changed` is the inode whose model it has changed.
    pub(super) fn record_events(&mut self, session: u64, op: &Op, changed: Option<u64>) {
        let without_change = match op {
            Op::Setattr(op) if op.class.is_some() => Some((op.inode, Event::ClassChanged)),
            Op::Clone(op) if op.source != 0 => Some((op.source, Event::ClonedFrom)),
            Op::Lock(op) => op.lock.as_ref().map(|lock| (lock.inode, Event::Locked)),
            Op::Hold(op) => Some((op.inode, Event::Leased)),
            _ => None,
        };
        for (ino, event) in without_change.into_iter().chain(changed.zip(event_of(op))) {
            self.happens_to_inode(session, ino, event);
        }
    }

    /// Records that a quota has refused an operation.
    pub(super) fn record_refusal(&mut self, session: u64, op: &pb::Op) {
        let ino = match &op.op {
            Some(Op::Create(op)) => op.parent,
            Some(Op::Commit(op)) => op.inode,
            Some(Op::Clone(op)) => op.inode,
            Some(Op::Setxattr(op)) => op.inode,
            _ => return,
        };
        self.happens_to_inode(session, ino, Event::Refused);
    }

    /// Records an event for the inode, its volume and the mount that has caused it.
    fn happens_to_inode(&mut self, session: u64, ino: u64, event: Event) {
        // A lock or a lease may concern a file of a snapshot.
        let Some(node) = self.now.tree.nodes.get(&ino) else { return };
        if !node.is_dir {
            sequences::record(Object::File(ino), event);
        }
        // A volume counts as cloned only as a whole.
        if event != Event::ClonedFrom {
            sequences::record(Object::Volume(node.volume), event);
        }
        self.happens_to_mount(session, event);

        self.recent.retain(|it| *it != ino);
        self.recent.push_front(ino);
        self.recent.truncate(RECENT_MAX);
    }

    pub(super) fn happens_to_mount(&self, session: u64, event: Event) {
        if let Some(session) = self.now.sessions.get(&session) {
            sequences::record(Object::Mount(session.host.clone()), event);
        }
    }

    /// Records an event for a volume, and for all volumes and named files within it.
    pub(super) fn happens_within(&self, top: u64, event: Event) {
        let tree = &self.now.tree;
        let is_within = |volume: u64| tree.outwards(volume).any(|it| it == top);
        let files = tree.nodes.iter().filter(|(_, it)| !it.is_dir && it.names > 0);

        for (ino, _) in files.filter(|(_, it)| is_within(it.volume)) {
            sequences::record(Object::File(*ino), event);
        }
        for volume in tree.volumes.keys().chain([&0]).filter(|it| is_within(**it)) {
            sequences::record(Object::Volume(*volume), event);
        }
    }

    /// Records that a new volume has become a copy of `source`, as that was in the tree `past`.
    pub(super) fn record_copy(&self, volume: u64, past: &Tree, source: u64, event: Event) {
        sequences::record(Object::Volume(source), event);
        sequences::inherit(Object::Volume(volume), &Object::Volume(source));

        for (path, ino) in self.now.tree.paths(volume) {
            if let Some(old) = past.find(source, &path) {
                sequences::inherit(Object::File(ino), &Object::File(old));
            }
        }
    }
}
