//! O23 for whole volumes: a clone is ready only when it equals its snapshot, and the leader removes
//! only what it was told to.

use super::{Model, Tree};
use crate::stats;
use mooseng_core::pb::{self, VolumeStage, op::Op};

/// The counters of volumes that the leader has filled, and of those that it has removed.
pub const CLONED: &str = "volumes cloned";
pub const REMOVED: &str = "volumes removed";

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
        if stage == VolumeStage::Ready {
            let snapshot =
                self.now.history.snapshots.get(&old.filling.unwrap_or_default().snapshot);
            // The deletion of the snapshot may have been under way when the clone began.
            snapshot.inspect(|it| {
                self.vet_clone(volume, &it.tree, old.descent.unwrap_or_default().volume)
            });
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
            let [found, right] = [self.now.tree.node(*ino), past.node(*old)]
                .map(|it| (it.is_dir, it.names, &it.xattrs, it.content.bytes()));
            if found != right {
                self.wrong(
                    *ino,
                    &format!("{path} of a clone differs from its source, inode {old}"),
                );
            }
        }
        stats::count(CLONED);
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
