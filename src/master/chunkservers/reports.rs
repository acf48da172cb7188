//! Takes the full reports of chunkservers, and finds replicas that a server should hold but did not name. A round
//! compares a bounded number of rows, because a server may hold millions of replicas, and the master has one thread.
//!
//! Before such a replica counts as missing or too short, the leader asks the server for it. The server may have created
//! or extended the replica after it had sent that page of the report which would name it.

use super::{adoption, strays};
use crate::ids::{ChunkId, ServerId};
use crate::master::Shared;
use crate::master::chunks::{bad_replicas, replicas, seals};
use crate::master::leadership::must_lead;
use crate::namespace::tables::{Chunks, ServerChunks};
use crate::pb;
use crate::seam;
use crate::tables::{Read, TableError};
use crate::wire::{Outgoing, Refusal, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A round compares the rows of so many pages, which takes about 10 ms.
const PAGES_IN_ROUND: usize = 4;
/// Most reports in one round.
const REPORTS_MAX: usize = 32;
/// Most replicas in one question to a server.
const ASKED_MAX: usize = 1024;
/// Deadline of asking a server for the replicas that it did not name.
const DEADLINE: Duration = Duration::from_secs(5);

/// Full reports, in which chunkservers list the replicas that they hold.
#[derive(Default)]
pub(crate) struct Reports {
    /// Reports that are still arriving, by server, with the chunks named so far.
    arriving: BTreeMap<ServerId, (ReportId, Named)>,
    /// Complete reports that are being compared with the replicas that each server should hold.
    complete: BTreeMap<ServerId, Comparison>,
    /// The incarnation in which each server has sent its last complete report.
    reported: BTreeMap<ServerId, u64>,
    /// The incarnation in which all chunks of each server were compared.
    compared: BTreeMap<ServerId, u64>,
    /// The server whose report was compared last.
    last_compared: ServerId,
}

/// The chunks of which a report names all that the server should hold. The comparison need not read their rows.
type Named = BTreeSet<u64>;

/// Identifies a full report of a server: the server's incarnation, and the report's number.
type ReportId = (u64, u64);

/// Whether a page is the first or the last of its report; the only page of a short report is both.
#[derive(Clone, Copy)]
struct PagePosition {
    first: bool,
    last: bool,
}

/// A server's newest complete report, and how far the server's chunks have been compared.
#[derive(Clone)]
struct Comparison {
    incarnation: u64,
    named: Arc<Named>,
    /// The next chunk to compare.
    next: ChunkId,
    /// Whether the chunks before `next` were compared with an older report, so that another pass must follow.
    is_repeated: bool,
    /// Whether a task is asking the server for replicas that it did not name. The comparison waits for the answer.
    asking: bool,
}

impl Reports {
    /// Adds one page of a report; the same page may arrive twice. Pages are ignored if the first page of their report
    /// has not arrived. With the last page the report is complete and can be compared.
    fn add_page(
        &mut self,
        server: ServerId,
        report: ReportId,
        position: PagePosition,
        chunks: impl IntoIterator<Item = u64>,
    ) {
        let is_new = self.arriving.get(&server).is_none_or(|(current, _)| *current != report);
        if position.first && is_new {
            self.arriving.insert(server, (report, Named::new()));
        }
        let Some((_, named)) =
            self.arriving.get_mut(&server).filter(|(current, _)| *current == report)
        else {
            return;
        };
        named.extend(chunks);
        if position.last {
            let named = Arc::new(std::mem::take(named));
            self.arriving.remove(&server);
            self.take_complete(server, report.0, named);
        }
    }

    fn take_complete(&mut self, server: ServerId, incarnation: u64, named: Arc<Named>) {
        self.reported.insert(server, incarnation);
        // If each report began the comparison anew, it would never reach the newest chunks of a large server.
        let goes_on = |old: &&mut Comparison| {
            crate::guard!(REPORT_RESTARTS_COMPARISON, old.incarnation == incarnation)
        };
        if let Some(old) = self.complete.get_mut(&server).filter(goes_on) {
            (old.named, old.is_repeated) = (named, true);
            return;
        }
        let (next, is_repeated, asking) = (ChunkId(0), false, false);
        self.complete.insert(server, Comparison { incarnation, named, next, is_repeated, asking });
    }

    /// The next report to compare. Reports take turns, so that one whose server does not answer does not hold up the
    /// others.
    fn next_to_compare(&mut self) -> Option<(ServerId, Comparison)> {
        let is_ready = |(_, report): &(&ServerId, &Comparison)| !report.asking;
        let mut after =
            self.complete.range((Bound::Excluded(self.last_compared), Bound::Unbounded));
        let next = after.find(is_ready).or_else(|| self.complete.iter().find(is_ready));
        let (server, report) = next.map(|(server, report)| (*server, report.clone()))?;
        self.last_compared = server;
        Some((server, report))
    }

    /// The comparison `from` goes on at the chunk `next`; `None` ends its pass. Does nothing if another comparison has
    /// begun meanwhile.
    fn advance(&mut self, server: ServerId, from: &Comparison, next: Option<ChunkId>) {
        let is_same =
            |now: &&mut Comparison| (now.incarnation, now.next) == (from.incarnation, from.next);
        let Some(now) = self.complete.get_mut(&server).filter(is_same) else { return };
        (now.next, now.asking) = (next.unwrap_or_default(), false);
        if next.is_none() {
            self.compared.insert(server, from.incarnation);
            if !std::mem::take(&mut now.is_repeated) {
                self.complete.remove(&server);
            }
        }
    }

    /// Whether all chunks of the server were compared with reports of this incarnation.
    pub(crate) fn is_compared(&self, server: ServerId, incarnation: u64) -> bool {
        self.compared.get(&server) == Some(&incarnation)
    }

    /// Whether the server has sent a complete report in this incarnation.
    pub(super) fn has_reported(&self, server: ServerId, incarnation: u64) -> bool {
        self.reported.get(&server) == Some(&incarnation)
    }
}

/// Compares parts of reports with the chunks' rows. Many short reports share a round, so that a new leader of many
/// servers soon knows them all.
pub(crate) fn step(shared: &Arc<Shared>) -> Result<(), TableError> {
    let mut rows_left = shared.limits.report_page * PAGES_IN_ROUND;
    for _ in 0..REPORTS_MAX {
        let Some((server, report)) = shared.leader_state().reports.next_to_compare() else { break };
        rows_left -= compare(shared, server, report, rows_left)?;
        if rows_left == 0 {
            break;
        }
    }
    Ok(())
}

/// Compares at most `most` chunks with one report, and returns how many.
fn compare(
    shared: &Arc<Shared>,
    server: ServerId,
    report: Comparison,
    most: usize,
) -> Result<usize, TableError> {
    let view = shared.raft.view();
    let (from, end) = ((server, report.next), (ServerId(server.get() + 1), ChunkId(0)));
    let (mut rows, mut unnamed, mut next, mut lacking) = (0, 0, None, Vec::new());
    for row in view.range::<ServerChunks>(&from, Some(&end)) {
        let ((_, id), _) = row?;
        if rows == most || unnamed == crate::shrunk!(ASKED_MAX) {
            (rows, next) = (most, Some(id));
            break;
        }
        rows += 1;
        if !report.named.contains(&id.get()) {
            unnamed += 1;
            lacking.extend(view.get::<Chunks>(&id)?.iter().flat_map(|it| expected(it, server)));
        }
    }
    if lacking.is_empty() {
        shared.leader_state().reports.advance(server, &report, next);
        return Ok(rows);
    }
    shared.leader_state().reports.complete.entry(server).and_modify(|now| now.asking = true);
    let shared = shared.clone();
    seam::spawn(async move {
        // Without an answer a later round compares the same part again.
        let next = if ask(&shared, server, lacking).await { next } else { Some(report.next) };
        shared.leader_state().reports.advance(server, &report, next);
    });
    Ok(rows)
}

/// The chunk's replicas that this server should hold, each with the least length that it must have. An open chunk has
/// such a length, too, because committed bytes are durable on every server of the chunk.
fn expected(chunk: &pb::Chunk, server: ServerId) -> Vec<(pb::ReplicaId, u64)> {
    let length = replicas::shard_len(chunk);
    let in_use = matches!(chunk.state(), pb::ChunkState::Open | pb::ChunkState::Sealed);
    if !in_use || length == 0 {
        return Vec::new();
    }
    let here = chunk.stored().filter(|r| r.server == server.get());
    here.map(|replica| (replicas::replica_id(chunk, replica), length)).collect()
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
/// After the last page the background rounds look for missing replicas ([`step`]). Replicas that belong to no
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
    let fatal = shared.stops();
    let (mut named, mut unknown, mut outside) = (Vec::new(), Vec::new(), Vec::new());
    for state in &request.replicas {
        let Some(id) = &state.replica else { continue };
        let Some(chunk) = view.get::<Chunks>(&ChunkId(id.chunk)).map_err(fatal)? else {
            unknown.push(*id);
            outside.push((*id, state.length));
            continue;
        };
        if !chunk.stored().any(|r| r.key() == id.key() && r.server == server.get()) {
            outside.push((*id, state.length));
            continue;
        }
        let sealed = chunk.state() == pb::ChunkState::Sealed;
        let short = state.length < replicas::shard_len(&chunk);
        // A server with an adopted disk may hold two replicas of a chunk. The leader asks for these.
        let is_only = chunk.stored().filter(|r| r.server == server.get()).count() == 1;
        named.extend((is_only && (sealed || !short)).then_some(chunk.id));
        if state.corrupt || (sealed && short) {
            bad_replicas::found_bad(shared, id);
        } else if sealed && bad_replicas::is_bad(shared, id) {
            bad_replicas::recheck_bad(shared, &chunk, id);
        } else if sealed && !state.sealed {
            seals::send_seal(shared, &chunk);
        }
    }
    strays::count(shared, &view, &request, &outside).map_err(fatal)?;
    strays::delete_foreign(shared, server, unknown);
    let report = (request.incarnation, request.report);
    let position = PagePosition { first: request.first, last: request.last };
    shared.leader_state().reports.add_page(server, report, position, named);
    Ok(Outgoing::new::<calls::Report>(&pb::ReportReply { errno: 0 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_take_turns() {
        let mut reports = Reports::default();
        let only = PagePosition { first: true, last: true };
        for server in [1, 2, 3] {
            reports.add_page(ServerId(server), (1, 1), only, [5]);
        }
        let order: Vec<u64> = (0..4)
            .filter_map(|_| reports.next_to_compare())
            .map(|(server, _)| server.get())
            .collect();
        assert_eq!(
            order,
            [1, 2, 3, 1],
            "none was compared to its end, so the first one follows the last"
        );
    }

    #[test]
    fn a_complete_report_has_the_replicas_of_all_its_pages() {
        let (mut reports, server) = (Reports::default(), ServerId(1));
        let page = |reports: &mut Reports, first, last, named: &[u64]| {
            reports.add_page(server, (1, 1), PagePosition { first, last }, named.iter().copied())
        };
        page(&mut reports, true, false, &[5]);
        assert!(reports.next_to_compare().is_none(), "the last page is missing");
        page(&mut reports, true, false, &[5]);
        page(&mut reports, false, true, &[6]);
        let named = reports.next_to_compare().expect("the report is complete").1.named;
        assert_eq!(*named, Named::from([5, 6]));
    }
}
