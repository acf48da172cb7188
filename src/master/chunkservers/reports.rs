//! Finds replicas that a chunkserver should hold but did not name in its full report. A round compares a bounded number
//! of rows, because a server may hold millions of replicas, and the master has one thread.
//!
//! Before such a replica counts as missing or too short, the leader asks the server for it. The server may have created
//! or extended the replica after it had sent that page of the report which would name it.

use super::Shared;
use super::repair;
use super::soft::{CompleteReport, NamedReplicas};
use crate::ids::{ChunkId, ServerId};
use crate::namespace::tables::{Chunks, ServerChunks};
use crate::pb;
use crate::seam;
use crate::tables::{Read, TableError};
use crate::wire::calls;
use std::sync::Arc;
use std::time::Duration;

/// Rows compared in one round, which takes about 10 ms.
const ROWS: usize = 1024;
/// Deadline of asking a server for the replicas that it did not name.
const DEADLINE: Duration = Duration::from_secs(5);

/// Compares a part of one report with the chunks' rows.
pub(super) fn round(shared: &Arc<Shared>) -> Result<(), TableError> {
    let Some((server, report)) = shared.soft().reports.next_to_compare() else { return Ok(()) };
    let view = shared.raft.view();
    let (from, end) = ((server, report.next), (ServerId(server.get() + 1), ChunkId(0)));
    let (mut rows, mut next, mut lacking) = (0, report.next, Vec::new());
    for row in view.range::<ServerChunks>(&from, Some(&end)).take(ROWS) {
        let ((_, id), _) = row?;
        (rows, next) = (rows + 1, ChunkId(id.get() + 1));
        if let Some(chunk) = view.get::<Chunks>(&id)? {
            lacking.extend(unnamed(&chunk, server, &report.named));
        }
    }
    let named = report.named.clone();
    // What is left to compare after this part; `None` at the end of the report.
    let rest = (rows == ROWS).then(|| CompleteReport { next, ..report.clone() });
    if lacking.is_empty() {
        shared.soft().reports.update(server, rest, &named);
        return Ok(());
    }
    let asking = CompleteReport { asking: true, ..report.clone() };
    shared.soft().reports.update(server, Some(asking), &named);
    let shared = shared.clone();
    seam::spawn(async move {
        let answered = ask(&shared, server, lacking).await;
        // Without an answer a later round compares the same part again.
        let rest = if answered { rest } else { Some(report) };
        shared.soft().reports.update(server, rest, &named);
    });
    Ok(())
}

/// The chunk's replicas that this server should hold and did not name, each with the least length that it must have. An
/// open chunk has such a length, too, because committed bytes are durable on every server of the chunk.
fn unnamed(
    chunk: &pb::Chunk,
    server: ServerId,
    named: &NamedReplicas,
) -> Vec<(pb::ReplicaId, u64)> {
    let length = repair::shard_len(chunk);
    let in_use = matches!(chunk.state(), pb::ChunkState::Open | pb::ChunkState::Sealed);
    if !in_use || length == 0 {
        return Vec::new();
    }
    let here = chunk.stored().filter(|r| r.server == server.get());
    let missing = here.filter(|r| !named.contains(&(chunk.id, r.r#gen, r.shard)));
    missing.map(|replica| (repair::replica_id(chunk, replica), length)).collect()
}

/// Asks the server for these replicas, and records those that are missing or too short as bad. Returns `false` if the
/// server did not answer.
async fn ask(shared: &Arc<Shared>, server: ServerId, lacking: Vec<(pb::ReplicaId, u64)>) -> bool {
    let Some(address) = repair::address(shared, server) else { return true };
    let replicas = lacking.iter().map(|(id, _)| *id).collect();
    let request = pb::StatRequest { replicas, verify: false, holes: false };
    let reply = shared.pool.call::<calls::Stat>(&address, &request, vec![], DEADLINE).await;
    let Ok((reply, _)) = reply else { return false };
    // The server gives a replica that it does not have the length 0.
    for ((id, length), state) in lacking.iter().zip(&reply.states) {
        if state.replica.as_ref() == Some(id)
            && state.length < *length
            && is_still_on(shared, server, id)
        {
            crate::mark!("replica missing from a full report");
            repair::found_bad(shared, id);
        }
    }
    true
}

/// Whether the replica has not moved to another server with its disk, while the leader waited for the answer.
fn is_still_on(shared: &Shared, server: ServerId, id: &pb::ReplicaId) -> bool {
    let chunk = shared.raft.view().get::<Chunks>(&ChunkId(id.chunk)).ok().flatten();
    chunk.is_some_and(|it| it.stored().any(|r| r.key() == id.key() && r.server == server.get()))
}
