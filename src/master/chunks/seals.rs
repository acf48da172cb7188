//! Seals fix the length of a chunk. The leader commits a seal, and sends it to the servers until
//! each has confirmed it.

use super::bad_replicas::found_bad;
use super::claims::claim_chunk;
use super::replicas::{address, replica_id, shard_len};
use crate::Shared;
use crate::cursor::Cursor;
use crate::leadership::{is_restoring, refusal};
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::{guard, mark, pb, seam, shrunk};
use mooseng_namespace::tables::Chunks;
use mooseng_tables::Read;
use mooseng_wire::{CallError, Refusal, RefusalCode, calls};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most chunks with an unsent seal that are remembered.
const UNSENT_MAX: usize = 16 << 10;

/// Chunks whose servers may not have heard that the chunk is sealed.
#[derive(Default)]
pub(crate) struct UnsentSeals {
    chunks: BTreeSet<u64>,
    next: Cursor<u64>,
}

impl UnsentSeals {
    /// Takes out at most `most` chunks whose seal is to be sent again. Each call goes on where the
    /// last one stopped.
    pub(crate) fn take_some(&mut self, most: usize) -> Vec<u64> {
        let found = self.next.next_ids(most, |ids| self.chunks.range(ids));
        for id in &found {
            self.chunks.remove(id);
        }
        found
    }

    /// Hands the chunks to the state of a new term, whose rounds begin with the first one.
    pub(crate) fn carry_over(&mut self) -> UnsentSeals {
        UnsentSeals { chunks: std::mem::take(&mut self.chunks), next: Cursor::default() }
    }
}

/// Seals an open chunk at its committed length, and tells its servers to cut off the bytes beyond.
pub(crate) async fn seal(shared: &Arc<Shared>, chunk: &pb::Chunk) -> Result<(), Refusal> {
    expect_seals(shared, &[ChunkId(chunk.id)]);
    let command = pb::SealChunkCmd { chunk: chunk.id };
    let (_, _, outcome) =
        shared.propose(pb::proposal::Kind::SealChunk(command)).await.map_err(refusal)?;
    mark!("chunk sealed by the master");
    if let Some(pb::outcome::Kind::Chunk(sealed)) = outcome.kind {
        send_seal(shared, &sealed);
    }
    Ok(())
}

/// Must be called before a command is proposed that seals these chunks. The task that proposes the
/// command may end before it sends the seals to the servers; then the background rounds send them.
pub(crate) fn expect_seals(shared: &Shared, chunks: &[ChunkId]) {
    chunks.iter().for_each(|id| send_seal_later(shared, id.get()));
}

/// Sends the seals of those of the chunks that are sealed. The background rounds look at the others
/// again.
pub(crate) fn send_seals(shared: &Arc<Shared>, chunks: &[ChunkId]) {
    let view = shared.raft.view();
    for id in chunks {
        // If a table can not be read, the next access that reports the error ends this master. The
        // next leader learns from full reports which seals are missing.
        let Ok(Some(chunk)) = view.get::<Chunks>(id) else { continue };
        match chunk.state() {
            pb::ChunkState::Open => send_seal_later(shared, chunk.id),
            pb::ChunkState::Sealed => send_seal(shared, &chunk),
            _ => {}
        }
    }
}

/// Tells the servers of a sealed chunk its final length. If one of them does not confirm it, the
/// background rounds send the seal again. A new leader learns from full reports which servers have
/// not received a seal.
pub(crate) fn send_seal(shared: &Arc<Shared>, chunk: &pb::Chunk) {
    // A seal cuts the replica. The servers report anew when the restore is finished.
    if guard!(RESTORE_CUTS_OPEN_CHUNKS, is_restoring(shared)) {
        return;
    }
    let Some(claim) = claim_chunk(shared, chunk.id) else {
        send_seal_later(shared, chunk.id);
        return;
    };
    shared.leader_state().unsent_seals.chunks.remove(&chunk.id);
    let shared = shared.clone();
    let chunk = chunk.clone();
    seam::spawn(async move {
        for replica in &chunk.replicas {
            let server = ServerId(replica.server);
            let Some(address) = address(&shared, server) else { continue };
            if !shared.leader_state().beats.alive(server, &shared.limits) {
                send_seal_later(&shared, chunk.id);
                continue;
            }
            let length = shard_len(&chunk);
            let id = replica_id(&chunk, replica);
            let request =
                pb::SealRequest { replica: Some(id), length, term: shared.raft.term().get() };
            let deadline = shared.limits.chunk_write_deadline;
            match shared.pool.call::<calls::Seal>(&address, &request, vec![], deadline).await {
                // The server's next full report shows this too (`reports::report`), but that may
                // take ten minutes.
                Ok((reply, _)) if reply.length < length => found_bad(&shared, &id),
                Ok(_) => {}
                // Masters of an earlier epoch have sealed the replica at a greater length.
                Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::BadRequest => {}
                Err(error) => {
                    tracing::debug!(
                        chunk = chunk.id,
                        %error,
                        "seal not delivered, sending it again later"
                    );
                    send_seal_later(&shared, chunk.id);
                }
            }
        }
        drop(claim);
    });
}

fn send_seal_later(shared: &Shared, chunk: u64) {
    let mut leader = shared.leader_state();
    // A seal beyond the bound is sent when the full report of a server shows that it is missing
    // there.
    if leader.unsent_seals.chunks.len() < shrunk!(UNSENT_MAX) {
        mark!("seal to be told again");
        leader.unsent_seals.chunks.insert(chunk);
    }
}
