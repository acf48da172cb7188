//! Finds replicas that a chunkserver should hold but did not name in its full report. A round compares a bounded number
//! of rows, because a server may hold millions of replicas, and the master has one thread.
//!
//! Before such a replica counts as missing or too short, the leader asks the server for it. The server may have created
//! or extended the replica after it had sent that page of the report which would name it.

use super::adoption;
use crate::ids::{ChunkId, ServerId};
use crate::master::Shared;
use crate::master::chunks::{bad_replicas, replicas, seals};
use crate::master::leadership::must_lead;
use crate::master::soft::{CompleteReport, NamedReplicas, PagePosition};
use crate::namespace;
use crate::namespace::tables::{Chunks, ServerChunks};
use crate::pb;
use crate::seam;
use crate::tables::{Read, TableError};
use crate::wire::{Outgoing, Refusal, calls};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Rows compared in one round, which takes about 10 ms.
const ROWS: usize = 1024;
/// Deadline of asking a server for the replicas that it did not name.
const DEADLINE: Duration = Duration::from_secs(5);

/// Compares a part of one report with the chunks' rows.
pub(crate) fn round(shared: &Arc<Shared>) -> Result<(), TableError> {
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
    let length = replicas::shard_len(chunk);
    let in_use = matches!(chunk.state(), pb::ChunkState::Open | pb::ChunkState::Sealed);
    if !in_use || length == 0 {
        return Vec::new();
    }
    let here = chunk.stored().filter(|r| r.server == server.get());
    let missing = here.filter(|r| !named.contains(&(chunk.id, r.r#gen, r.shard)));
    missing.map(|replica| (replicas::replica_id(chunk, replica), length)).collect()
}

/// Asks the server for these replicas, and records those that are missing or too short as bad. Returns `false` if the
/// server did not answer.
async fn ask(shared: &Arc<Shared>, server: ServerId, lacking: Vec<(pb::ReplicaId, u64)>) -> bool {
    let Some(address) = replicas::address(shared, server) else { return true };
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
            bad_replicas::found_bad(shared, id);
        }
    }
    true
}

/// Whether the replica has not moved to another server with its disk, while the leader waited for the answer.
fn is_still_on(shared: &Shared, server: ServerId, id: &pb::ReplicaId) -> bool {
    let chunk = shared.raft.view().get::<Chunks>(&ChunkId(id.chunk)).ok().flatten();
    chunk.is_some_and(|it| it.stored().any(|r| r.key() == id.key() && r.server == server.get()))
}

/// Takes one page of a server's full report, and handles the replicas that are corrupt, too short or not sealed yet.
/// After the last page the background rounds look for missing replicas ([`round`]). Replicas that belong to no
/// chunk are left alone: only a committed command deletes a replica (rule A2).
///
/// A replica of an open chunk that is too short may have grown after the server wrote the page. It is treated as if the
/// page did not name it, so that the leader asks the server for it later.
pub(crate) async fn report(
    shared: &std::sync::Arc<Shared>,
    request: pb::ReportRequest,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    adoption::take_over(shared, &request).await?;
    let server = ServerId(request.server);
    let view = shared.raft.view();
    let fatal = |error: TableError| shared.broken(&error);
    let (mut too_short, mut unknown) = (BTreeSet::new(), Vec::new());
    for state in &request.replicas {
        let Some(id) = &state.replica else { continue };
        let Some(chunk) = view.get::<Chunks>(&ChunkId(id.chunk)).map_err(fatal)? else {
            unknown.push(*id);
            continue;
        };
        if !chunk.stored().any(|r| r.key() == id.key() && r.server == server.get()) {
            continue;
        }
        let sealed = chunk.state() == pb::ChunkState::Sealed;
        let short = state.length < replicas::shard_len(&chunk);
        if state.corrupt || (sealed && short) {
            bad_replicas::found_bad(shared, id);
        } else if short {
            too_short.insert((id.chunk, id.r#gen, id.shard));
        } else if sealed && bad_replicas::is_bad(shared, id) {
            bad_replicas::recheck_bad(shared, &chunk, id);
        } else if sealed && !state.sealed {
            seals::send_seal(shared, &chunk);
        }
    }
    delete_foreign(shared, server, unknown);
    let report = (request.incarnation, request.report);
    let named = request.replicas.iter().filter_map(|state| state.replica.as_ref());
    let named = named.map(|r| (r.chunk, r.r#gen, r.shard)).filter(|r| !too_short.contains(r));
    let position = PagePosition { first: request.first, last: request.last };
    shared.soft().reports.add_page(server, report, position, named);
    Ok(Outgoing::new::<calls::Report>(&pb::ReportReply { errno: 0 }))
}

/// Of a server's replicas whose chunks the tables lack, deletes those with the id of an earlier epoch. They belong to
/// the other history: a leader has applied the beginning of its epoch, after which no chunk gets such an id.
pub(crate) fn delete_foreign(
    shared: &Arc<Shared>,
    server: ServerId,
    mut unknown: Vec<pb::ReplicaId>,
) {
    unknown.retain(|id| id.chunk < namespace::first_id(shared.raft.epoch()));
    if unknown.is_empty() || !shared.raft.is_leader_ready() {
        return;
    }
    let shared = shared.clone();
    seam::spawn(async move {
        for id in unknown {
            crate::mark!("replica of another history deleted");
            // The next full report names the rest again.
            if !replicas::delete_at(&shared, server, id).await {
                return;
            }
        }
    });
}
