//! Commands of the masters' background work: purges, deletions, repair and holes. Applications must
//! not notice them.

use super::{Answer, Machine, Proposal, SERVERS};
use crate::Draw;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, ChunkState};
use mooseng_namespace::{dead_ranges, tables};
use mooseng_tables::Read;

/// The bytes of holes are replaced by this value. No file may have them, so the comparison with the
/// model would fail if one did.
const PUNCHED: u8 = 0xee;

impl Machine {
    /// The keys of a table, each converted by `read`.
    pub(super) fn keys<T: mooseng_tables::Table, R>(&self, read: impl Fn(&T::Key) -> R) -> Vec<R>
    where
        T::Key: Default,
    {
        let first = T::Key::default();
        let rows = self.ns.db().range::<T>(&first, None);
        rows.map(|row| read(&row.expect("tables").0)).collect()
    }

    /// Sends one purge for each inode that has something to purge. A command frees at most
    /// `max_extents` extents.
    pub fn purge(&mut self, max_extents: u32) {
        for inode in self.keys::<tables::Orphans, _>(|key| key.get()) {
            let row = self.ns.db().get::<tables::Inodes>(&InodeId(inode)).expect("tables");
            if row.is_some_and(|row| row.lingers) {
                self.purged.push(inode);
            }
            let cmd = pb::PurgeInodeCmd { inode, max_extents, lingering: true };
            self.propose(Proposal::PurgeInode(cmd));
        }
    }

    /// Deletes a chunk and its bytes, unless the state machine refuses.
    pub(super) fn delete(&mut self, chunk: u64) {
        if self.propose(Proposal::DeleteChunk(pb::DeleteChunkCmd { chunk })).errno == 0 {
            self.bytes.remove(&chunk);
        }
    }

    /// Deletes an unreferenced chunk, and reports that a chunkserver has deleted a replica of a
    /// deleted chunk.
    pub(super) fn collect_garbage(&mut self, draw: &mut impl Draw) {
        if let Some(&chunk) = draw.pick(&self.keys::<tables::Deletable, _>(|key| key.get())) {
            self.delete(chunk);
        }
        let deleting = self.keys::<tables::Deleting, _>(|key| *key);
        if let Some(id) = draw.pick(&deleting) {
            let row = self.ns.db().get::<tables::Chunks>(id).expect("tables").expect("a chunk");
            let gone = draw.pick(&row.replicas).copied().into_iter().collect();
            let cmd = pb::ForgetReplicasCmd { chunk: id.get(), gone };
            self.propose(Proposal::ForgetReplicas(cmd));
        }
    }

    /// Replaces or adds a replica of a chunk, as a repair does. Sometimes the repair has a wrong
    /// epoch, or the replica is dropped before or afterwards.
    pub(super) fn repair(&mut self, draw: &mut impl Draw) {
        let chunks = self.keys::<tables::Chunks, _>(|key| *key);
        let Some(id) = draw.pick(&chunks) else { return };
        let chunk = self.ns.db().get::<tables::Chunks>(id).expect("tables").expect("a chunk");
        let server = 1 + draw.below(SERVERS);
        let shard = draw.below(2) as u32;
        let cmd = pb::AllocReplicaCmd { chunk: id.get(), shard, server };
        let Some(Answer::Id(r#gen)) = self.propose(Proposal::AllocReplica(cmd)).kind else {
            return;
        };
        let old = chunk.replicas.iter().find(|r| r.shard == shard).copied();
        // A wrong epoch stands for a repair that began before another change of the chunk's
        // replicas.
        let epoch = chunk.epoch + u64::from(draw.chance(1, 8));
        let replace = Proposal::ReplaceReplica(pb::ReplaceReplicaCmd {
            chunk: id.get(),
            epoch,
            old_gen: old.map_or(0, |old| old.r#gen),
            replica: Some(pb::Replica { r#gen, shard, server }),
            copy: false,
        });
        let drop_replica = |epoch| {
            Proposal::DropReplica(pb::DropReplicaCmd { chunk: id.get(), epoch, r#gen, shard })
        };
        if draw.chance(1, 6) {
            self.propose(drop_replica(chunk.epoch));
            let late = self.propose(replace);
            assert_ne!(late.errno, 0, "a dropped replica was added to {chunk:?}");
            return;
        }
        self.propose(replace);
        // The replacement has raised the epoch by 1.
        let drops = drop_replica(epoch + u64::from(draw.chance(7, 8)));
        if draw.chance(1, 2) {
            self.propose(drops);
        }
    }

    /// Turns the unreferenced ranges of a chunk into holes, and overwrites their bytes. Sometimes
    /// the command has a wrong version of the map of holes, or a hole beyond the committed bytes.
    /// Then it must be refused.
    pub(super) fn punch(&mut self, draw: &mut impl Draw) {
        let chunks = self.keys::<tables::Chunks, _>(|key| *key);
        let Some(id) = draw.pick(&chunks) else { return };
        let db = self.ns.db();
        let chunk = db.get::<tables::Chunks>(id).expect("tables").expect("a chunk");
        let known = db.get::<tables::Holes>(id).expect("tables").unwrap_or_default();
        let mut holes = dead_ranges(db, &chunk).expect("tables");
        let fault = draw.below(8);
        if fault == 0 {
            holes.push(pb::Hole { from: chunk.committed_len, end: chunk.committed_len + 100 });
        }
        let version = known.version + u64::from(fault == 1);
        let cmd = pb::PunchChunkCmd { chunk: id.get(), version, holes: holes.clone(), garbage: 9 };
        let outcome = self.propose(Proposal::PunchChunk(cmd));
        if fault < 2 || chunk.state() != ChunkState::Sealed {
            assert_ne!(outcome.errno, 0, "these holes must be refused: {holes:?} of {chunk:?}");
            return;
        }
        let Some(Answer::Id(version)) = outcome.kind else { panic!("{}", outcome.errno) };
        let bytes = self.bytes.entry(id.get()).or_default();
        for hole in &holes {
            let end = (hole.end as usize).min(bytes.len());
            bytes[(hole.from as usize).min(end)..end].fill(PUNCHED);
        }
        let epoch = chunk.epoch + u64::from(draw.chance(1, 4));
        let punched = pb::PunchedCmd { chunk: id.get(), epoch, version };
        self.propose(Proposal::Punched(punched));
    }
}
