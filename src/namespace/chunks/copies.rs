//! The copies of a chunk in other regions (invariant R3). They stand beside the chunk's set: no
//! writer knows them, so no sync and no commit counts them.

use crate::state::{Outcome, State};
use crate::tables::{PendingReplicas, ServerChunks};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::{ChunkId, Generation, ServerId};
use mooseng_core::pb::{self, Chunk, ChunkState, EmptyRow, Replica};

impl State<'_> {
    /// Adds a verified repair replica of a data shard to the copies, in the place of the one with
    /// the generation `old_gen` unless that is 0. EINVAL if its server has another part of the
    /// chunk.
    pub(crate) fn add_copy(
        &mut self,
        mut chunk: Chunk,
        new: Replica,
        old_gen: u64,
    ) -> Outcome<Chunk> {
        let is_taken =
            chunk.stored().any(|other| other.server == new.server && other.r#gen != old_gen);
        refuse_if(is_taken || new.shard >= chunk.layout.unwrap_or_default().data, Errno::EINVAL)?;
        if old_gen != 0 {
            self.remove_copy(&mut chunk, old_gen)?;
        }
        let id = ChunkId(chunk.id);
        self.db.delete::<PendingReplicas>(&(id, Generation(new.r#gen)))?;
        self.db.put::<ServerChunks>(&(ServerId(new.server), id), &EmptyRow {})?;
        chunk.copies.push(new);
        self.changed_set(chunk)
    }

    /// Takes a copy out of the chunk and dooms it. The caller saves the chunk. ESTALE if there is
    /// no such copy.
    pub(crate) fn remove_copy(&mut self, chunk: &mut Chunk, generation: u64) -> Outcome<()> {
        let at = chunk.copies.iter().position(|copy| copy.r#gen == generation);
        let old = chunk.copies.remove(at.ok_or(Errno::ESTALE)?);
        self.unlist(chunk, old.server)?;
        self.doom(chunk, old)
    }

    /// Puts a copy into the chunk's set. The replica that the shard had there becomes a copy, so no
    /// byte is moved or deleted. ESTALE if the chunk has changed since the caller read it.
    pub fn promote_copy(&mut self, cmd: &pb::PromoteCopyCmd) -> Outcome<Chunk> {
        let mut chunk = self.chunk(cmd.chunk)?;
        let is_same = chunk.state() == ChunkState::Sealed && chunk.epoch == cmd.epoch;
        let at = chunk.copies.iter().position(|copy| is_same && copy.r#gen == cmd.r#gen);
        let new = chunk.copies.remove(at.ok_or(Errno::ESTALE)?);
        chunk.copies.extend(chunk.replicas.extract_if(.., |old| old.shard == new.shard));
        chunk.replicas.push(new);
        self.changed_set(chunk)
    }
}
