//! Replicas whose disk has moved to another chunkserver (invariant A11). They keep their names and
//! change their server.

use crate::state::{Outcome, State};
use crate::tables::{Chunks, Doomed, PendingReplicas, ServerChunks, Servers};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, Generation, ServerId};
use mooseng_core::pb::{self, Chunk, EmptyRow, PendingReplicaRow, Replica};
use mooseng_tables::Read;

impl State<'_> {
    /// Records that the server `to` has replicas that the server `from` had; skips those that
    /// `from` no longer has. If `from` is 0, dooms those of the replicas that can never belong to a
    /// chunk again. Returns how many replicas it has changed. EAGAIN if `to` is dead or removed.
    pub fn adopt_replicas(&mut self, cmd: &pb::AdoptReplicasCmd) -> Outcome<u64> {
        self.vet_server(cmd.to)?;
        let mut changed = 0;
        for id in &cmd.replicas {
            let chunk = self.db.get::<Chunks>(&ChunkId(id.chunk))?.unwrap_or_default();
            let holder = chunk.stored().find(|one| one.key() == id.key()).map(|one| one.server);
            changed += u64::from(match holder {
                Some(holder) if holder == cmd.from => self.hand_over(id, cmd.to).map(|()| true)?,
                None if cmd.from == 0 => self.doom_stray(id, cmd.to)?,
                _ => false,
            });
        }
        let row = self.db.get::<Servers>(&ServerId(cmd.to))?.ok_or(Errno::EINVAL)?;
        if !row.has_adopted {
            let row = pb::ServerRow { has_adopted: true, ..row };
            self.db.put::<Servers>(&ServerId(cmd.to), &row)?;
        }
        Ok(changed)
    }

    /// The server `to` may hold another shard of the chunk already. Both count, until repair has
    /// moved one away.
    fn hand_over(&mut self, id: &pb::ReplicaId, to: u64) -> Outcome<()> {
        // The writer of an open chunk would go on appending at the former server.
        self.seal(ChunkId(id.chunk))?;
        let mut chunk = self.chunk(id.chunk)?;
        let mut stored = chunk.replicas.iter_mut().chain(&mut chunk.copies);
        let replica = stored.find(|one| one.key() == id.key()).ok_or(Errno::ENOENT)?;
        let from = std::mem::replace(&mut replica.server, to);
        self.unlist(&chunk, from)?;
        self.db.put::<ServerChunks>(&(ServerId(to), ChunkId(chunk.id)), &EmptyRow {})?;
        self.changed_set(chunk).map(drop)
    }

    /// Dooms a replica that is in no chunk. No generation is given twice, so one that was given and
    /// is not unfinished has left its chunk for good.
    fn doom_stray(&mut self, id: &pb::ReplicaId, server: u64) -> Outcome<bool> {
        let chunk = ChunkId(id.chunk);
        let generation = Generation(id.r#gen);
        let key = (ServerId(server), chunk, generation);
        if id.chunk.max(id.r#gen) >= self.counters.next_id
            || self.db.contains::<PendingReplicas>(&(chunk, generation))?
            || self.db.contains::<Doomed>(&key)?
        {
            return Ok(false);
        }
        let replica = Some(Replica { r#gen: id.r#gen, shard: id.shard, server });
        let row = PendingReplicaRow { replica, data_shards: id.data_shards, since_ns: 0 };
        self.db.put::<Doomed>(&key, &row)?;
        Ok(true)
    }

    /// A replica has left `chunk` on this server. Takes the chunk out of the server's index, unless
    /// an adopted disk has brought the server another one.
    pub(crate) fn unlist(&mut self, chunk: &Chunk, server: u64) -> Outcome<()> {
        if chunk.stored().all(|replica| replica.server != server) {
            self.db.delete::<ServerChunks>(&(ServerId(server), ChunkId(chunk.id)))?;
        }
        Ok(())
    }
}
