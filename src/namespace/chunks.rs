//! The life of a chunk: a session opens it, it is sealed, repair replaces replicas, and it is
//! deleted in the end.
//!
//! The replicas that make up a chunk are its *set*. Each change of the set of a chunk in use raises
//! the chunk's epoch. The command that creates replicas gives them a generation, a number that is
//! never given again, so that their names stay unique (invariant A2).

mod adoption;
mod copies;
pub(super) mod loans;
mod moves;
pub(super) mod totals;

use super::state::{Outcome, State};
use super::tables::{
    ChunkRequests, Chunks, Degraded, Deletable, Deleting, Doomed, OpenChunks, PendingReplicas,
    ServerChunks, Servers, Sessions,
};
use super::{CHUNK_REQUESTS_KEPT, PENDING_REPLICAS_MAX};
use crate::Covers;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, Generation, ServerId, SessionId};
use mooseng_core::limits::{DATA_SHARDS_MAX, SHARDS_MAX};
use mooseng_core::pb::{
    self, Chunk, ChunkState, EmptyRow, Layout, OpResult, PendingReplicaRow, Replica, ServerState,
};
use mooseng_core::posix::{Feature, OPEN_CHUNKS_MAX};
use mooseng_core::{guard, mark};
use mooseng_tables::Read;

/// The number of shards of a layout; EINVAL if the layout is missing or not possible.
pub(super) fn vet_layout(layout: Option<&Layout>) -> Result<usize, Errno> {
    let layout = layout.ok_or(Errno::EINVAL)?;
    let data = layout.data as usize;
    let shards = data.saturating_add(layout.parity as usize);
    let good = (1..=DATA_SHARDS_MAX).contains(&data) && shards <= SHARDS_MAX;
    if good { Ok(shards) } else { Err(Errno::EINVAL) }
}

fn shards_of(chunk: &Chunk) -> usize {
    chunk.layout.map_or(0, |layout| (layout.data + layout.parity) as usize)
}

/// Whether the chunk has fewer replicas than its layout asks for.
pub(super) fn is_degraded(chunk: &Chunk) -> bool {
    chunk.state() != ChunkState::Deleting && chunk.replicas.len() < shards_of(chunk)
}

/// The row of a replica that is not in its chunk's set, because it is unfinished or doomed. It
/// holds all parts of the replica id, because it may outlive the chunk's row.
fn pending_row(chunk: &Chunk, replica: Replica) -> PendingReplicaRow {
    let data_shards = chunk.layout.map_or(0, |layout| layout.data);
    PendingReplicaRow { replica: Some(replica), data_shards, since_ns: 0 }
}

impl State<'_> {
    pub fn chunk(&self, id: u64) -> Outcome<Chunk> {
        Ok(self.db.get::<Chunks>(&ChunkId(id))?.ok_or(Errno::ENOENT)?)
    }

    pub fn is_sealed(&self, id: ChunkId) -> Outcome<bool> {
        let chunk = self.db.get::<Chunks>(&id)?;
        Ok(chunk.is_some_and(|chunk| chunk.state() == ChunkState::Sealed))
    }

    /// Writes a chunk's row, and updates the totals and the index of degraded chunks.
    fn put_chunk(&mut self, chunk: &Chunk) -> Outcome<()> {
        let id = ChunkId(chunk.id);
        self.recount(id, Some(chunk))?;
        self.db.put::<Chunks>(&id, chunk)?;
        match (is_degraded(chunk), self.db.contains::<Degraded>(&id)?) {
            (true, false) => self.db.put::<Degraded>(&id, &EmptyRow {})?,
            (false, true) => self.db.delete::<Degraded>(&id)?,
            _ => {}
        }
        Ok(())
    }

    // ---- life of a chunk ----

    /// Opens a chunk on the given servers, one for each shard in order. A repeated request gets the
    /// chunk that the first one opened; EPROTO if that is forgotten. Copies may be fewer than the
    /// layout asks for, but at least two, or one if it asks for one; k+m chunks need all shards
    /// (invariant A8).
    pub fn open_chunk(&mut self, cmd: &pb::OpenChunkCmd) -> Outcome<Chunk> {
        let id = SessionId(cmd.session);
        let mut session = self.db.get::<Sessions>(&id)?.ok_or(Errno::ESTALE)?;
        refuse_if(session.ended, Errno::ESTALE)?;
        if let Some(known) = self.db.get::<ChunkRequests>(&(id, cmd.request))? {
            mark!("chunk opened again by request");
            return self.chunk(known.id);
        }
        let floor = session.last_chunk_request.saturating_sub(CHUNK_REQUESTS_KEPT);
        refuse_if(cmd.request <= floor, Errno::EPROTO)?;
        let grant = session.grant.unwrap_or_default();
        refuse_if(grant.read_only, Errno::EROFS)?;
        refuse_if(!grant.covers(self.db, cmd.volume)?, Errno::EACCES)?;
        self.vet_servers(cmd)?;
        refuse_if(self.chunks_of(id)?.len() >= OPEN_CHUNKS_MAX, Errno::EBUSY)?;
        let chunk = self.new_chunk(cmd);
        for replica in &chunk.replicas {
            let key = (ServerId(replica.server), ChunkId(chunk.id));
            self.db.put::<ServerChunks>(&key, &EmptyRow {})?;
        }
        self.db.put::<OpenChunks>(&(id, ChunkId(chunk.id)), &EmptyRow {})?;
        self.put_chunk(&chunk)?;
        self.db.put::<ChunkRequests>(&(id, cmd.request), &pb::IdRow { id: chunk.id })?;
        session.last_chunk_request = session.last_chunk_request.max(cmd.request);
        self.forget_requests(id, session.last_chunk_request)?;
        self.db.put::<Sessions>(&id, &session)?;
        Ok(chunk)
    }

    fn new_chunk(&mut self, cmd: &pb::OpenChunkCmd) -> Chunk {
        let id = self.next_id();
        let servers = (0..).zip(&cmd.servers);
        Chunk {
            id,
            layout: cmd.layout,
            replicas: servers
                .map(|(shard, &server)| Replica { r#gen: id, shard, server })
                .collect(),
            state: ChunkState::Open.into(),
            epoch: 1,
            committed_len: 0,
            session: cmd.session,
            class: cmd.class,
            volume: cmd.volume,
            copies: Vec::new(),
            opened_ns: if self.has(Feature::Regions) { self.counters.time_ns } else { 0 },
        }
    }

    fn vet_servers(&self, cmd: &pb::OpenChunkCmd) -> Outcome<()> {
        self.vet_class(cmd.class)?;
        let shards = vet_layout(cmd.layout.as_ref())?;
        let data = cmd.layout.map_or(0, |layout| layout.data);
        let fewest = if data == 1 { shards.min(2) } else { shards };
        refuse_if(!(fewest..=shards).contains(&cmd.servers.len()), Errno::ENOSPC)?;
        for (i, &server) in cmd.servers.iter().enumerate() {
            refuse_if(cmd.servers[..i].contains(&server), Errno::EINVAL)?;
            self.vet_server(server)?;
        }
        Ok(())
    }

    /// Refuses a server that can not be given replicas: an unknown one (EINVAL), a dead or removed
    /// one (EAGAIN).
    pub(super) fn vet_server(&self, server: u64) -> Outcome<()> {
        let row = self.db.get::<Servers>(&ServerId(server))?.ok_or(Errno::EINVAL)?;
        match row.state() {
            ServerState::Active | ServerState::Draining => Ok(()),
            _ => Err(Errno::EAGAIN.into()),
        }
    }

    /// Forgets the requests that are [`CHUNK_REQUESTS_KEPT`] or more before the last one.
    fn forget_requests(&mut self, session: SessionId, last: u64) -> Outcome<()> {
        let floor = last.saturating_sub(CHUNK_REQUESTS_KEPT);
        let from = (session, 0);
        let to = (session, floor + 1);
        let rows = self.db.range::<ChunkRequests>(&from, Some(&to));
        let old = rows.map(|row| row.map(|r| r.0)).collect::<Result<Vec<_>, _>>()?;
        for key in old {
            self.db.delete::<ChunkRequests>(&key)?;
        }
        Ok(())
    }

    pub fn seal_chunk(&mut self, cmd: &pb::SealChunkCmd) -> Outcome<Chunk> {
        self.chunk(cmd.chunk)?;
        self.seal(ChunkId(cmd.chunk))?;
        self.chunk(cmd.chunk)
    }

    /// Seals a chunk at its committed length, if it is open. Bytes that its servers hold beyond
    /// this length never become part of a file (invariant A3).
    pub fn seal(&mut self, id: ChunkId) -> Outcome<()> {
        let mut chunk = self.chunk(id.get())?;
        if chunk.state() != ChunkState::Open {
            return Ok(());
        }
        chunk.set_state(ChunkState::Sealed);
        self.db.delete::<OpenChunks>(&(SessionId(chunk.session), id))?;
        if !self.is_referenced(id)? {
            self.db.put::<Deletable>(&id, &EmptyRow {})?;
        }
        self.put_chunk(&chunk)
    }

    /// Seals a chunk that this session opened.
    pub fn seal_own(&mut self, session: SessionId, op: &pb::SealOwnOp) -> Outcome<OpResult> {
        refuse_if(self.chunk(op.chunk)?.session != session.get(), Errno::EINVAL)?;
        self.seal(ChunkId(op.chunk))?;
        Ok(OpResult::default())
    }

    /// Begins to delete a sealed chunk. EBUSY if the reverse index still has a reference to it
    /// (invariant A6). Unfinished repair replicas are deleted too.
    pub fn delete_chunk(&mut self, cmd: &pb::DeleteChunkCmd) -> Outcome<Chunk> {
        let id = ChunkId(cmd.chunk);
        let mut chunk = self.chunk(cmd.chunk)?;
        match chunk.state() {
            ChunkState::Deleting => return Ok(chunk),
            ChunkState::Sealed => {}
            _ => return Err(Errno::EBUSY.into()),
        }
        if guard!(REFERENCED_CHUNK_DELETED, self.is_referenced(id)?) {
            mark!("deletion of a referenced chunk refused");
            return Err(Errno::EBUSY.into());
        }
        chunk.set_state(ChunkState::Deleting);
        chunk.epoch += 1;
        for pending in self.pending_of(id)? {
            self.db.delete::<PendingReplicas>(&(id, Generation(pending.r#gen)))?;
            self.doom(&chunk, pending)?;
        }
        while let Some(copy) = chunk.copies.last().copied() {
            self.remove_copy(&mut chunk, copy.r#gen)?;
        }
        self.db.delete::<Deletable>(&id)?;
        self.forget_holes(id)?;
        self.db.put::<Deleting>(&id, &self.given_up())?;
        self.put_chunk(&chunk)?;
        self.forget_if_no_replicas(&chunk)?;
        Ok(chunk)
    }

    /// Records that servers have deleted these replicas: doomed ones, or those of a chunk that is
    /// being deleted. The chunk's row is deleted with its last replica. Returns how many replicas
    /// the chunk still has.
    pub fn forget_replicas(&mut self, cmd: &pb::ForgetReplicasCmd) -> Outcome<u64> {
        let id = ChunkId(cmd.chunk);
        for gone in &cmd.gone {
            let key = (ServerId(gone.server), id, Generation(gone.r#gen));
            if self.db.contains::<Doomed>(&key)? {
                self.db.delete::<Doomed>(&key)?;
            }
        }
        let Some(mut chunk) = self.db.get::<Chunks>(&id)? else { return Ok(0) };
        if chunk.state() == ChunkState::Deleting {
            let gone: Vec<Replica> =
                chunk.replicas.extract_if(.., |one| cmd.gone.contains(one)).collect();
            gone.iter().try_for_each(|gone| self.unlist(&chunk, gone.server))?;
            if !gone.is_empty() {
                self.put_chunk(&chunk)?;
                self.forget_if_no_replicas(&chunk)?;
            }
        }
        Ok(chunk.replicas.len() as u64)
    }

    /// Takes a dead server's replicas out of a chunk that is being deleted, so that the deletion
    /// does not wait for that server. They are listed as doomed, and will be deleted if the server
    /// comes back. EBUSY if the chunk is not being deleted.
    pub(super) fn doom_on_server(&mut self, id: ChunkId, server: ServerId) -> Outcome<()> {
        let chunk = self.chunk(id.get())?;
        refuse_if(chunk.state() != ChunkState::Deleting, Errno::EBUSY)?;
        let there = chunk.replicas.iter().filter(|replica| replica.server == server.get());
        let gone: Vec<Replica> = there.copied().collect();
        self.forget_replicas(&pb::ForgetReplicasCmd { chunk: chunk.id, gone: gone.clone() })?;
        gone.into_iter().try_for_each(|replica| self.doom(&chunk, replica))
    }

    /// Forgets at most `most` doomed replicas of a removed server, which will never delete them.
    /// Returns how many.
    pub(super) fn forget_doomed(&mut self, server: ServerId, most: usize) -> Outcome<usize> {
        let first = |server| (server, ChunkId(0), Generation(0));
        let from = first(server);
        let to = first(ServerId(server.0 + 1));
        let doomed = self.db.first_rows::<Doomed>(&from, Some(&to), most)?;
        for (key, _) in &doomed {
            self.db.delete::<Doomed>(key)?;
        }
        Ok(doomed.len())
    }

    fn forget_if_no_replicas(&mut self, chunk: &Chunk) -> Outcome<()> {
        if chunk.replicas.is_empty() {
            self.db.delete::<Deleting>(&ChunkId(chunk.id))?;
            self.recount(ChunkId(chunk.id), None)?;
            self.db.delete::<Chunks>(&ChunkId(chunk.id))?;
        }
        Ok(())
    }

    // ---- repair ----

    /// Lists a new replica of a sealed chunk as unfinished, before a server builds it, and returns
    /// its generation.
    pub fn alloc_replica(&mut self, cmd: &pb::AllocReplicaCmd) -> Outcome<u64> {
        let chunk = self.chunk(cmd.chunk)?;
        refuse_if(chunk.state() != ChunkState::Sealed, Errno::EBUSY)?;
        refuse_if(cmd.shard as usize >= shards_of(&chunk), Errno::EINVAL)?;
        self.vet_server(cmd.server)?;
        let id = ChunkId(cmd.chunk);
        refuse_if(self.pending_of(id)?.len() >= PENDING_REPLICAS_MAX, Errno::EBUSY)?;
        let replica = Replica { r#gen: self.next_id(), shard: cmd.shard, server: cmd.server };
        let row = pending_row(&chunk, replica);
        self.db.put::<PendingReplicas>(&(id, Generation(replica.r#gen)), &row)?;
        Ok(replica.r#gen)
    }

    /// The chunk's unfinished repair replicas.
    fn pending_of(&self, id: ChunkId) -> Outcome<Vec<Replica>> {
        let from = (id, Generation(0));
        let to = (ChunkId(id.0 + 1), Generation(0));
        let rows = self.db.range::<PendingReplicas>(&from, Some(&to));
        let rows = rows.map(|row| row.map(|r| r.1)).collect::<Result<Vec<_>, _>>()?;
        Ok(rows.into_iter().filter_map(|row| row.replica).collect())
    }

    /// Lists a replica that has left its chunk's set, or was never finished, as doomed: its server
    /// is to delete it. A removed server deletes nothing any more, so its replicas are not listed.
    pub(super) fn doom(&mut self, chunk: &Chunk, replica: Replica) -> Outcome<()> {
        let server = self.db.get::<Servers>(&ServerId(replica.server))?;
        if server.is_none_or(|row| row.state() == ServerState::Removed) {
            return Ok(());
        }
        let key = (ServerId(replica.server), ChunkId(chunk.id), Generation(replica.r#gen));
        // A backup finds a replica that has moved in its new place, so only those of a deleted
        // chunk wait.
        let since_ns = if chunk.state() == ChunkState::Deleting { self.given_up().ns } else { 0 };
        Ok(self
            .db
            .put::<Doomed>(&key, &PendingReplicaRow { since_ns, ..pending_row(chunk, replica) })?)
    }

    /// Adds a verified repair replica to the set of a sealed chunk (invariant A7). It takes the
    /// place of the replica with the same shard and the generation `old_gen`. If `old_gen` is 0,
    /// the set must not have this shard yet.
    ///
    /// - EBUSY: the chunk is not sealed.
    /// - ESTALE: the set has changed since the caller read it, or the new replica is not listed as
    ///   unfinished. If it was dropped from that list, its server may have deleted it already.
    /// - EEXIST: `old_gen` is 0, but the set has this shard.
    /// - EAGAIN, EINVAL: the server of the new replica is dead or removed, or has another shard of
    ///   the chunk.
    pub fn replace_replica(&mut self, cmd: &pb::ReplaceReplicaCmd) -> Outcome<Chunk> {
        let id = ChunkId(cmd.chunk);
        let mut chunk = self.chunk(cmd.chunk)?;
        let new = cmd.replica.ok_or(Errno::EINVAL)?;
        refuse_if(chunk.state() != ChunkState::Sealed, Errno::EBUSY)?;
        if chunk.epoch != cmd.epoch {
            mark!("replacement refused by epoch");
            return Err(Errno::ESTALE.into());
        }
        let pending = (id, Generation(new.r#gen));
        if self.db.get::<PendingReplicas>(&pending)? != Some(pending_row(&chunk, new)) {
            return Err(Errno::ESTALE.into());
        }
        self.vet_server(new.server)?;
        if cmd.copy {
            return self.add_copy(chunk, new, cmd.old_gen);
        }
        let slot = chunk.replicas.iter().position(|r| r.shard == new.shard);
        let old = slot.map(|at| chunk.replicas[at]);
        if cmd.old_gen != old.map_or(0, |old| old.r#gen) {
            return Err(if cmd.old_gen == 0 { Errno::EEXIST } else { Errno::ESTALE }.into());
        }
        let others = chunk.replicas.iter().filter(|r| r.shard != new.shard);
        refuse_if(others.chain(&chunk.copies).any(|r| r.server == new.server), Errno::EINVAL)?;
        self.db.delete::<PendingReplicas>(&pending)?;
        if let Some(old) = old {
            chunk.replicas.retain(|r| r.shard != new.shard);
            self.unlist(&chunk, old.server)?;
            self.doom(&chunk, old)?;
        }
        self.db.put::<ServerChunks>(&(ServerId(new.server), id), &EmptyRow {})?;
        chunk.replicas.push(new);
        self.changed_set(chunk)
    }

    /// Saves a chunk whose replicas or copies have changed. A new one may lack holes that the
    /// others have.
    pub(super) fn changed_set(&mut self, mut chunk: Chunk) -> Outcome<Chunk> {
        chunk.replicas.sort_by_key(|r| r.shard);
        chunk.epoch += 1;
        self.put_chunk(&chunk)?;
        self.punch_again(ChunkId(chunk.id))?;
        Ok(chunk)
    }

    /// Takes a bad or surplus replica or copy out of the chunk, or drops an unfinished repair
    /// replica. It is doomed then. EBUSY if the set would have too few replicas left to read the
    /// chunk.
    pub fn drop_replica(&mut self, cmd: &pb::DropReplicaCmd) -> Outcome<Chunk> {
        let id = ChunkId(cmd.chunk);
        let mut chunk = self.chunk(cmd.chunk)?;
        let pending = (id, Generation(cmd.r#gen));
        if let Some(row) = self.db.get::<PendingReplicas>(&pending)? {
            self.db.delete::<PendingReplicas>(&pending)?;
            if let Some(replica) = row.replica {
                self.doom(&chunk, replica)?;
            }
            return Ok(chunk);
        }
        refuse_if(chunk.epoch != cmd.epoch, Errno::ESTALE)?;
        if chunk.copies.iter().any(|copy| copy.r#gen == cmd.r#gen) {
            self.remove_copy(&mut chunk, cmd.r#gen)?;
            return self.changed_set(chunk);
        }
        let found =
            chunk.replicas.iter().position(|r| r.r#gen == cmd.r#gen && r.shard == cmd.shard);
        let at = found.ok_or(Errno::ENOENT)?;
        let needed = chunk.layout.map_or(1, |layout| layout.data as usize);
        if chunk.state() == ChunkState::Deleting || chunk.replicas.len() <= needed {
            return Err(Errno::EBUSY.into());
        }
        let old = chunk.replicas.remove(at);
        self.unlist(&chunk, old.server)?;
        self.doom(&chunk, old)?;
        chunk.epoch += 1;
        self.put_chunk(&chunk)?;
        Ok(chunk)
    }
}
