//! O23 for whole volumes: a clone is ready only when it equals its snapshot, or the volume that
//! it brings back from the trash. The leader removes only what it was told to.

use super::{Model, Node, ROOT, Tree};
use crate::sequences::{self, Event, Object};
use crate::{stats, trace};
use mooseng_core::pb::{self, VolumeStage, op::Op};
use std::sync::Arc;

/// The counters of volumes that the leader has filled, and of those that it has removed.
pub const CLONED: &str = "volumes cloned";
pub const REMOVED: &str = "volumes removed";
/// The counter of volumes that have come back from the trash with all their names.
pub const RETURNED: &str = "volumes back from the trash";

/// A volume at the beginning of its removal.
#[derive(Clone, Debug)]
pub struct Removed {
    pub path: String,
    tree: Arc<Tree>,
    /// When the first master applied that, simulated nanoseconds.
    began_ns: u64,
}

/// Whether an inode has all that a clone takes from its source, except for the number of names.
fn is_copy(copy: &Node, source: &Node) -> bool {
    let state = |it: &Node| (it.is_dir, it.mode, it.owner, it.target.clone(), it.plain_xattrs());
    state(copy) == state(source) && copy.content.bytes() == source.content.bytes()
}

impl Model {
    pub(super) fn make_volume(&mut self, op: &pb::MakeVolumeOp) -> String {
        let volume = op.inode;
        let now = &mut self.now;
        let around = std::mem::replace(&mut now.tree.change(volume).volume, volume);
        now.tree.volumes.entry(volume).or_insert(around);
        if let Some(row) = op.like.as_deref() {
            now.history.settings.insert(volume, row.history());
            now.unready.extend((row.stage() != VolumeStage::Ready).then(|| (volume, row.clone())));
        }
        if let Some(pb::Amount { bytes, inodes }) = op.limit {
            now.accounts.set_limit(
                &pb::LimitCmd {
                    volume,
                    bytes: Some(bytes),
                    inodes: Some(inodes),
                    lenient: true,
                    owner: None,
                },
                true,
            );
        }
        "makes a volume".to_owned()
    }

    pub(super) fn set_stage(&mut self, command: &pb::StageCmd) {
        let volume = command.volume;
        let stage = command.stage();
        let old = self.now.unready.remove(&volume).unwrap_or_default();
        let source = old.descent.clone().unwrap_or_default();
        if stage == VolumeStage::Removing && old.stage() == VolumeStage::Ready {
            sequences::record(Object::Volume(volume), Event::Removed);
            self.note_removal(volume);
        }
        if stage == VolumeStage::Ready && source.removed.is_some() {
            self.vet_return(volume, source.volume);
        } else if stage == VolumeStage::Ready {
            let snapshot =
                self.now.history.snapshots.get(&old.filling.unwrap_or_default().snapshot);
            // The deletion of the snapshot may have been under way when the clone began.
            if let Some(snapshot) = snapshot {
                self.vet_clone(volume, &snapshot.tree, source.volume);
                self.record_copy(volume, &snapshot.tree, source.volume, Event::ClonedFrom);
                stats::count(CLONED);
            }
        } else {
            self.now.unready.insert(
                volume,
                pb::VolumeRow { stage: command.stage, filling: command.filling, ..old },
            );
        }
        let history = &mut self.now.history;
        if stage != VolumeStage::Filling {
            history.snapshots.retain(|_, it| it.name != format!("for-clone-{volume}"));
        }
        if stage == VolumeStage::Removing {
            history.schedules.remove(&volume);
            history.settings.entry(volume).and_modify(|it| *it = pb::History::Removals.min(*it));
        }
    }

    fn vet_clone(&self, volume: u64, past: &Tree, source: u64) {
        let found = self.now.tree.paths(volume);
        let right = past.paths(source);
        if !found.iter().map(|it| &it.0).eq(right.iter().map(|it| &it.0)) {
            self.wrong(volume, &format!("a clone has {found:?}, and its source {right:?}"));
        }
        for ((path, ino), (_, old)) in found.iter().zip(&right) {
            let [found, right] = [self.now.tree.node(*ino), past.node(*old)];
            if found.names != right.names || !is_copy(found, right) {
                self.wrong(
                    *ino,
                    &format!("{path} of a clone differs from its source, inode {old}"),
                );
            }
        }
    }

    fn note_removal(&mut self, volume: u64) {
        let now = &mut self.now;
        let path = now.tree.paths(ROOT).into_iter().find(|it| it.1 == volume);
        if let Some((path, _)) = path.filter(|_| now.history.has_trash(&now.tree, volume)) {
            let tree = Arc::new(now.tree.clone());
            now.removed.insert(volume, Removed { path, tree, began_ns: trace::now_ns() });
        }
    }

    /// The volume must have all that the trash still has of its source. It may lack other names, but
    /// none of its files may differ.
    fn vet_return(&self, volume: u64, source: u64) {
        let now = &self.now;
        let Some(Removed { tree: past, began_ns, .. }) = now.removed.get(&source) else {
            self.wrong(volume, "a volume comes back that had no trash");
        };
        let is_kept = |(path, ino): &(String, u64)| {
            let (dir, name) = path.rsplit_once('/').expect("a path begins with a slash");
            let key = (past.find(source, dir), name, *ino);
            let mut trash = now.history.trash.values().filter(|it| it.removed_ns >= *began_ns);
            trash.any(|it| (Some(it.dir), &it.name[..], it.ino) == key)
        };
        if past.paths(source).iter().all(is_kept) {
            self.vet_clone(volume, past, source);
            self.record_copy(volume, past, source, Event::Returned);
            return stats::count(RETURNED);
        }
        for (path, ino) in now.tree.paths(volume) {
            let old = past.find(source, &path).map(|old| past.node(old));
            if !old.is_some_and(|old| is_copy(now.tree.node(ino), old)) {
                self.wrong(ino, &format!("{path} has come back from the trash as it never was"));
            }
        }
    }

    pub(super) fn is_removing(&self, volume: u64) -> bool {
        self.now.unready.get(&volume).is_some_and(|it| it.stage() == VolumeStage::Removing)
    }

    /// The removal of a volume spares each snapshot that a clone or a view uses.
    pub(super) fn vet_deletion(&self, command: &pb::SnapshotCmd, snapshot: u64) {
        let unready = &self.now.unready;
        let is_removal = matches!(command.kind, Some(pb::snapshot_cmd::Kind::Delete(_)))
            && self.is_removing(command.volume)
            && self
                .now
                .history
                .snapshots
                .get(&snapshot)
                .is_some_and(|it| it.period != pb::Period::Unspecified);
        let uses = |it: &pb::VolumeRow| it.filling.is_some_and(|it| it.snapshot == snapshot);
        if is_removal && unready.values().any(uses) {
            self.wrong(command.volume, "a removal deletes a snapshot that another volume uses");
        }
    }

    /// Must be called before an operation is followed.
    pub(super) fn vet_removal(&self, session: u64, op: &Op) {
        let (Op::Unlink(pb::UnlinkOp { parent, name, .. })
        | Op::Rmdir(pb::RmdirOp { parent, name, .. })) = op
        else {
            return;
        };
        let now = &self.now;
        let Some(ino) = now.tree.find(*parent, &super::files::text(name)) else { return };
        let is_asked = self.is_removing(now.tree.node(ino).volume);
        let is_asked =
            is_asked || self.removes_empty_volumes && now.tree.volumes.contains_key(&ino);
        if now.sessions[&session].host == "administration" && !is_asked {
            self.wrong(ino, "the leader removes a name in a volume that is to stay");
        }
        if is_asked
            && now
                .history
                .snapshots
                .values()
                .any(|it| it.volume == ino && it.period == pb::Period::Unspecified)
        {
            self.wrong(ino, "the leader removes a volume with its snapshots");
        }
    }
}
