//! What the tables say about backups, the delay of freeing and the speed of moves; and replicas of
//! another history.

use super::first_id;
use super::state::{Outcome, State};
use super::tables::{Cluster, Doomed, PendingReplicas, ServerChunks, Servers, Upkeep};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, Generation, ServerId};
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_tables::Read;

impl State<'_> {
    pub fn upkeep(&mut self, cmd: &pb::UpkeepCmd) -> Outcome<()> {
        let mut row = self.db.get::<Upkeep>(&0)?.unwrap_or_default();
        if row.keep_ms() == 0 {
            row.keep_since_ns = self.counters.steady_ns();
        }
        match cmd.kind.ok_or(Errno::EINVAL)? {
            Kind::KeepMs(ms) => row.keep_ms = Some(ms),
            Kind::DefaultKeepMs(ms) => row.keep_ms = row.keep_ms.or(Some(ms)),
            Kind::BackupNs(ns) => {
                let ns = ns.min(self.counters.time_ns);
                let skew_ns = self.counters.skew_ns;
                if ns.saturating_add_signed(skew_ns.saturating_neg()) > row.backup_steady_ns() {
                    row.backup_ns = ns;
                    row.backup_skew_ns = skew_ns;
                }
            }
            Kind::RepairBytesPerSecond(limit) if self.has(Feature::Disks) => {
                row.repair_bytes_per_second = limit
            }
            Kind::MoveBytesPerSecond(limit) => row.move_bytes_per_second = Some(limit),
            Kind::DefaultMoveLimit(_) if self.has(Feature::DefaultMoveLimit) => {
                row.move_bytes_per_second = None;
            }
            Kind::DefaultMoveLimit(_) | Kind::RepairBytesPerSecond(_) => {
                return Err(Errno::EINVAL.into());
            }
            Kind::FreedEarlyNs(ns) => row.freed_early_ns = row.freed_early_ns.max(ns),
            Kind::Restoring(restoring) => row.restoring = restoring,
        }
        Ok(self.db.put::<Upkeep>(&0, &row)?)
    }

    /// The time from which the delay counts for bytes that this command gives up (invariant U1).
    pub(super) fn given_up(&self) -> pb::SinceRow {
        pb::SinceRow { ns: if self.has(Feature::Upkeep) { self.counters.steady_ns() } else { 0 } }
    }

    /// Puts replicas that masters of an earlier epoch have built in the places of their shards
    /// (invariant U3). Returns how many.
    pub fn inherit_replicas(&mut self, cmd: &pb::AdoptReplicasCmd) -> Outcome<u64> {
        self.vet_server(cmd.to)?;
        let own = first_id(self.db.get::<Cluster>(&0)?.unwrap_or_default().cluster_epoch);
        let mut count = 0;
        for id in cmd.replicas.iter().filter(|id| id.r#gen < own) {
            count += u64::from(self.inherit(id, ServerId(cmd.to))?);
        }
        Ok(count)
    }

    fn inherit(&mut self, id: &pb::ReplicaId, server: ServerId) -> Outcome<bool> {
        let key = ChunkId(id.chunk);
        let generation = Generation(id.r#gen);
        // The deletion of a doomed replica may be under way.
        if !self.is_sealed(key)? || self.db.contains::<Doomed>(&(server, key, generation))? {
            return Ok(false);
        }
        let mut chunk = self.chunk(id.chunk)?;
        let pb::Layout { data, parity } = chunk.layout.unwrap_or_default();
        if id.shard >= data + parity || chunk.stored().any(|it| it.key() == id.key()) {
            return Ok(false);
        }
        if let Some(at) = chunk.replicas.iter().position(|it| it.shard == id.shard) {
            let old = chunk.replicas.remove(at);
            self.unlist(&chunk, old.server)?;
            self.doom(&chunk, old)?;
        }
        if chunk.stored().any(|it| it.server == server.get()) {
            let row = self.db.get::<Servers>(&server)?.unwrap_or_default();
            self.db.put::<Servers>(&server, &pb::ServerRow { has_adopted: true, ..row })?;
        }
        self.db.delete::<PendingReplicas>(&(key, generation))?;
        self.db.put::<ServerChunks>(&(server, key), &pb::EmptyRow {})?;
        chunk.replicas.push(pb::Replica { r#gen: id.r#gen, shard: id.shard, server: server.get() });
        self.changed_set(chunk).map(|_| true)
    }
}
