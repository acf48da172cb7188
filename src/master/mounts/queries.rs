//! Answers the queries of mounts: the leader from the present state, a follower from one of known
//! age (invariant L3).

use super::reading::Asked;
use super::{directory_readers, recall, settle, statfs};
use crate::Shared;
use crate::access::{authority, gate};
use crate::leadership::{Answer, refusal};
use crate::node::alone;
use mooseng_core::ids::{LogIndex, ServerId, SessionId, Term};
use mooseng_core::trust::ticket::Right;
use mooseng_core::{fault, mark, pb};
use mooseng_wire::{Outgoing, Peer, Refusal, RefusalCode, calls};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// Most queries in one call.
const QUERIES_MAX: usize = 1024;

/// Answers queries from one view.
pub(crate) async fn query(shared: &Shared, peer: &Peer, request: pb::QueryRequest) -> Answer {
    if request.queries.len() > QUERIES_MAX {
        return Err(Refusal::new(
            RefusalCode::BadRequest,
            format!(
                "the request has {} queries, but the limit is {QUERIES_MAX}",
                request.queries.len()
            ),
        ));
    }
    shared.raft.queried();
    let at_least = request.at_least.unwrap_or_default();
    alone::vet_epoch(shared, at_least.epoch)?;
    // Only the leader knows how much space the chunkservers have.
    let needs_leader = || request.queries.iter().any(statfs::asks);
    // An index of an earlier epoch means nothing in this one.
    let index = LogIndex(if at_least.epoch == shared.raft.epoch() { at_least.index } else { 0 });
    let age_max =
        request.age_ms.filter(|_| !needs_leader()).map(|ms| Duration::from_millis(ms.into()));
    if let Some(age_max) = age_max.filter(|_| !shared.raft.is_leader()) {
        let age = shared.raft.follow(index, age_max).await.map_err(refusal)?;
        let (reply, _) = answer(shared, peer, &Arc::new(request)).await?;
        let reply = pb::QueryReply { time_ns: 0, ..reply };
        return Ok(dated(reply, shared.raft.term(), age));
    }
    let (term, age) = match age_max.and_then(|most| shared.raft.without_lease(index, most)) {
        Some(aged) => aged,
        None => (shared.raft.read_index().await.map_err(refusal)?.0, Duration::ZERO),
    };
    if needs_leader() {
        statfs::await_heartbeats(shared).await?;
    }
    let session = SessionId(request.session);
    let request = Arc::new(request);
    let (mut reply, held) = loop {
        let (reply, held) = answer(shared, peer, &request).await?;
        if directory_readers::tell(shared, session, &reply.results) {
            break (reply, held);
        }
        mark!("query answered anew, because of a new lease");
    };
    settle::grant(shared, session, &mut reply)?;
    recall::begin(shared, session, &held)?;
    if fault!("master: answer overtaken") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(dated(reply, term, age))
}

fn dated(reply: pb::QueryReply, term: Term, age: Duration) -> Outgoing {
    let age_ms = age.as_nanos().div_ceil(1_000_000) as u32;
    Outgoing::new::<calls::Query>(&pb::QueryReply { term: term.get(), age_ms, ..reply })
}

/// The answer to queries from the current state, without the term, and the held inodes that the
/// session needs.
async fn answer(
    shared: &Shared,
    peer: &Peer,
    request: &Arc<pb::QueryRequest>,
) -> Result<(pb::QueryReply, Vec<u64>), Refusal> {
    let (index, view) = shared.raft.view_at();
    // The caller is judged after the view was taken, so that the answer holds nothing from after its
    // rights have changed.
    let asked = &Asked::new(gate::mount(shared, peer, request.session).await?, request.clone());
    let mut results = shared.reading.results(shared, asked, &view).await?;
    let mut held = Vec::new();
    let mut bytes = 0;
    let mut kept = 0;
    for result in &mut results {
        // Tickets make the results longer than they were read.
        if bytes >= shared.limits.query_reply_bytes {
            break;
        }
        if result.held != 0 {
            held.push(result.held);
            held.extend(&result.also_held);
        }
        mark_alive(shared, result);
        if let chunks @ [_, ..] = chunks_in(result)
            && let Some(key) = authority::ticket_key(shared, &view)?
        {
            authority::add_tickets(&key, &asked.pass.key, chunks, Right::Read);
        }
        statfs::fill(shared, &view, result)?;
        bytes += result.encoded_len();
        kept += 1;
    }
    results.truncate(kept);
    // After the clock was set back a little, commands keep the time from before (invariant B3), and
    // so must the clients.
    let latest = mooseng_namespace::time_ns(&view).map_err(shared.stops())?;
    let clock_ns = shared.raft.clock_ns();
    let is_set_back = shared.raft.has(mooseng_core::posix::Feature::Clocks)
        && clock_ns.saturating_add_signed(mooseng_core::posix::SET_BACK_NS) < latest;
    let time_ns = if is_set_back { clock_ns } else { latest.max(clock_ns) };
    Ok((pb::QueryReply { index: index.get(), results, time_ns, ..Default::default() }, held))
}

/// Marks the servers that are alive, so that the client reads from those first. A follower gets no
/// heartbeats, and knows only which servers were declared dead.
pub(crate) fn mark_alive(shared: &Shared, result: &mut pb::QueryResult) {
    let chunks @ [_, ..] = chunks_in(result) else { return };
    if !shared.raft.is_leader() {
        return;
    }
    let leader = shared.leader_state();
    for info in chunks {
        for server in &mut info.servers {
            server.alive = leader.beats.alive(ServerId(server.server), &shared.limits);
        }
    }
}

fn chunks_in(result: &mut pb::QueryResult) -> &mut [pb::ChunkInfo] {
    match &mut result.result {
        Some(pb::query_result::Result::Extents(extents)) => &mut extents.chunks,
        Some(pb::query_result::Result::Chunks(chunks)) => &mut chunks.chunks,
        _ => result.content.as_mut().map_or(&mut [], |content| &mut content.chunks),
    }
}
