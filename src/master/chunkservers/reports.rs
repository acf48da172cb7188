//! Takes the reports of chunkservers, and finds replicas that a server should hold but did not
//! name. Other threads read the rows, for a few servers at a time, because a report without digests
//! may name millions of replicas (invariant A13).
//!
//! Before such a replica counts as missing or too short, the leader asks the server for it. The
//! server may have created or extended the replica after it had sent that page of the report which
//! would name it.

use super::{adoption, digests, strays};
use crate::Shared;
use crate::chunks::{bad_replicas, replicas, seals};
use crate::leadership::must_lead;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, pb, shrunk};
use mooseng_namespace::tables::{Chunks, ServerChunks};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// A round compares the rows of so many pages, which takes about 10 ms.
const PAGES_IN_ROUND: usize = 4;
/// Most reports in one round.
const REPORTS_MAX: usize = 64;
/// Most servers that list replicas at a time.
const TURNS_MAX: usize = 4;
/// Most replicas in one question to a server.
const ASKED_MAX: usize = 1024;
/// Deadline of asking a server for the replicas that it did not name.
const DEADLINE: Duration = Duration::from_secs(5);

/// Reports, in which chunkservers list the replicas that they hold.
#[derive(Default)]
pub(crate) struct Reports {
    /// The servers that are listing replicas, and when each loses its turn unless it sends a page.
    turns: BTreeMap<ServerId, Mono>,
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

/// The chunks of which a report names all that the server should hold. The comparison need not read
/// their rows.
type Named = BTreeSet<u64>;

/// Identifies a full report of a server: the server's incarnation, and the report's number.
type ReportId = (u64, u64);

/// A complete report.
struct Listed {
    /// The server agrees with the digests outside of these.
    ranges: Vec<pb::ChunkIds>,
    named: Named,
}

/// A server's newest complete report, and how far the server's chunks have been compared.
#[derive(Clone)]
struct Comparison {
    incarnation: u64,
    listed: Arc<Listed>,
    /// The next chunk to compare.
    next: ChunkId,
    /// Whether the chunks before `next` were compared with an older report, so that another pass
    /// must follow.
    is_repeated: bool,
    /// Whether a task is asking the server for replicas that it did not name. The comparison waits
    /// for the answer.
    asking: bool,
}

impl Reports {
    /// Whether the server may list replicas now. It keeps its turn for this time.
    fn take_turn(&mut self, server: ServerId, time: Duration) -> bool {
        let now = seam::now();
        self.turns.retain(|other, until| now < *until && *other != server);
        self.turns.len() < TURNS_MAX && self.turns.insert(server, now + time).is_none()
    }

    /// Adds one page of a report; the same page may arrive twice. Pages are ignored if the first
    /// page of their report has not arrived. With the last page the report is complete and can be
    /// compared.
    fn add_page(&mut self, page: &pb::ReportRequest, chunks: impl IntoIterator<Item = u64>) {
        let server = ServerId(page.server);
        let report = (page.incarnation, page.report);
        if page.last {
            self.turns.remove(&server);
        }
        let is_new = self.arriving.get(&server).is_none_or(|(current, _)| *current != report);
        if page.first && is_new {
            self.arriving.insert(server, (report, Named::new()));
        }
        let Some((_, named)) =
            self.arriving.get_mut(&server).filter(|(current, _)| *current == report)
        else {
            return;
        };
        named.extend(chunks);
        if page.last {
            let ranges = if page.term == 0 { vec![pb::ChunkIds::ALL] } else { page.ranges.clone() };
            let listed = Arc::new(Listed { ranges, named: std::mem::take(named) });
            self.arriving.remove(&server);
            self.take_complete(server, report.0, listed);
        }
    }

    fn take_complete(&mut self, server: ServerId, incarnation: u64, listed: Arc<Listed>) {
        self.reported.insert(server, incarnation);
        // If each report began the comparison anew, it would never reach the newest chunks of a
        // large server.
        let goes_on = |old: &&mut Comparison| {
            guard!(REPORT_RESTARTS_COMPARISON, old.incarnation == incarnation)
        };
        if let Some(old) = self.complete.get_mut(&server).filter(goes_on) {
            old.listed = listed;
            old.is_repeated = true;
            return;
        }
        let next = ChunkId(0);
        let is_repeated = false;
        let asking = false;
        self.complete.insert(server, Comparison { incarnation, listed, next, is_repeated, asking });
    }

    /// The next report to compare. Reports take turns, so that one whose server does not answer
    /// does not hold up the others.
    fn next_to_compare(&mut self) -> Option<(ServerId, Comparison)> {
        let is_ready = |(_, report): &(&ServerId, &Comparison)| !report.asking;
        let mut after =
            self.complete.range((Bound::Excluded(self.last_compared), Bound::Unbounded));
        let next = after.find(is_ready).or_else(|| self.complete.iter().find(is_ready));
        let (server, report) = next.map(|(server, report)| (*server, report.clone()))?;
        self.last_compared = server;
        Some((server, report))
    }

    /// The comparison `from` goes on at the chunk `next`; `None` ends its pass. Does nothing if
    /// another comparison has begun meanwhile.
    fn advance(&mut self, server: ServerId, from: &Comparison, next: Option<ChunkId>) {
        let is_same =
            |now: &&mut Comparison| (now.incarnation, now.next) == (from.incarnation, from.next);
        let Some(now) = self.complete.get_mut(&server).filter(is_same) else { return };
        now.next = next.unwrap_or_default();
        now.asking = false;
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

/// Compares parts of reports with the chunks' rows. Many short reports share a round, so that a new
/// leader of many servers soon knows them all.
pub(crate) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    let mut rows_left = shared.limits.report_page * shrunk!(PAGES_IN_ROUND, 1);
    for _ in 0..REPORTS_MAX {
        let Some((server, report)) = shared.leader_state().reports.next_to_compare() else { break };
        rows_left -= compare(shared, server, report, rows_left).await?;
        if rows_left == 0 {
            break;
        }
    }
    Ok(())
}

/// What a part of a comparison has found.
#[derive(Default)]
struct Part {
    rows: usize,
    /// Where the comparison goes on; `None` at its end.
    next: Option<ChunkId>,
    lacking: Vec<(pb::ReplicaId, u64)>,
}

impl Comparison {
    /// Compares at most `most` of the server's chunks.
    fn part(&self, view: &View, server: ServerId, most: usize) -> Result<Part, TableError> {
        let mut part = Part::default();
        let mut unnamed = 0;
        let next = self.next.get();
        let rows = self.listed.ranges.iter().filter(|ids| next < ids.end).flat_map(|ids| {
            let [from, end] = [ids.from.max(next), ids.end].map(|id| (server, ChunkId(id)));
            view.range::<ServerChunks>(&from, Some(&end))
        });
        for row in rows {
            let ((_, id), _) = row?;
            if part.rows == most || unnamed == shrunk!(ASKED_MAX) {
                return Ok(Part { rows: most, next: Some(id), ..part });
            }
            part.rows += 1;
            if !self.listed.named.contains(&id.get()) {
                unnamed += 1;
                part.lacking
                    .extend(view.get::<Chunks>(&id)?.iter().flat_map(|it| expected(it, server)));
            }
        }
        Ok(part)
    }
}

/// Compares at most `most` chunks with one report, and returns how many.
async fn compare(
    shared: &Arc<Shared>,
    server: ServerId,
    report: Comparison,
    most: usize,
) -> Result<usize, Refusal> {
    let view = shared.raft.view();
    let same = report.clone();
    let Part { rows, next, lacking } = shared.aside(move || same.part(&view, server, most)).await?;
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

/// The chunk's replicas that this server should hold, each with the least length that it must have.
/// An open chunk has such a length, too, because committed bytes are durable on every server of the
/// chunk.
fn expected(chunk: &pb::Chunk, server: ServerId) -> Vec<(pb::ReplicaId, u64)> {
    let length = replicas::shard_len(chunk);
    let in_use = matches!(chunk.state(), pb::ChunkState::Open | pb::ChunkState::Sealed);
    if !in_use || length == 0 {
        return Vec::new();
    }
    let here = chunk.stored().filter(|r| r.server == server.get());
    here.map(|replica| (replicas::replica_id(chunk, replica), length)).collect()
}

/// Asks the server for these replicas, and records those that are missing or too short as bad.
/// Returns `false` if the server did not answer.
async fn ask(shared: &Arc<Shared>, server: ServerId, lacking: Vec<(pb::ReplicaId, u64)>) -> bool {
    let Some(address) = replicas::address(shared, server) else { return true };
    let replicas = lacking.iter().map(|(id, _)| *id).collect();
    let request = pb::StatRequest { replicas, verify: false, holes: false, kinds: false };
    let reply = shared.pool.call::<calls::Stat>(&address, &request, vec![], DEADLINE).await;
    let Ok((reply, _)) = reply else { return false };
    // The server gives a replica that it does not have the length 0.
    for ((id, length), state) in lacking.iter().zip(&reply.states) {
        if state.replica.as_ref() == Some(id)
            && state.length < *length
            && is_still_on(shared, server, id)
        {
            mark!("replica missing from a full report");
            bad_replicas::found_bad(shared, id);
        }
    }
    true
}

/// Whether the replica has not moved to another server with its disk, while the leader waited for
/// the answer.
fn is_still_on(shared: &Shared, server: ServerId, id: &pb::ReplicaId) -> bool {
    let chunk = shared.raft.view().get::<Chunks>(&ChunkId(id.chunk)).ok().flatten();
    chunk.is_some_and(|it| it.stored().any(|r| r.key() == id.key() && r.server == server.get()))
}

/// Takes the replicas out of a page that are as the tables want them, and returns their chunks.
/// `bad` ascends.
fn take_good(
    view: &View,
    replicas: &mut Vec<pb::ReplicaState>,
    server: u64,
    bad: &[u64],
) -> Result<Vec<u64>, TableError> {
    let mut good = Vec::new();
    for state in std::mem::take(replicas) {
        let id = state.replica.unwrap_or_default();
        let chunk = view.get::<Chunks>(&ChunkId(id.chunk))?.unwrap_or_default();
        let is_good =
            chunk.stored().filter(|it| it.server == server).map(|it| it.key()).eq([id.key()])
                && state.length >= replicas::shard_len(&chunk)
                && (state.sealed || chunk.state() != pb::ChunkState::Sealed)
                && !state.corrupt
                && bad.binary_search(&id.chunk).is_err();
        if is_good { good.push(id.chunk) } else { replicas.push(state) }
    }
    Ok(good)
}

/// Takes one page of a server's report, and handles the replicas that are corrupt, too short or not
/// sealed yet. After the last page the background rounds look for missing replicas ([`step`]).
/// Replicas that belong to no chunk are left alone: only a committed command deletes a replica
/// (invariant A2).
///
/// A replica of an open chunk that is too short may have grown after the server wrote the page. It
/// is treated as if the page did not name it, so that the leader asks the server for it later.
pub(crate) async fn report(
    shared: &std::sync::Arc<Shared>,
    mut request: pb::ReportRequest,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    digests::vet(&request.ranges)?;
    let server = ServerId(request.server);
    let term = shared.raft.term();
    if ![0, term.get()].contains(&request.term) {
        // The digests of an earlier leader may lack replicas that the server has lost.
        return Ok(Outgoing::new::<calls::Report>(&pb::ReportReply { errno: Errno::ESTALE.get() }));
    }
    let last = request.replicas.last().and_then(|state| state.replica);
    if last.is_some()
        && !shared.leader_state().reports.take_turn(server, shared.limits.server_suspect)
    {
        mark!("report waits for its turn");
        return Err(Refusal::new(
            RefusalCode::Busy,
            "the leader is busy with reports from other chunkservers",
        ));
    }
    let view = shared.raft.view();
    let bad = shared.leader_state().bad.chunks();
    let sift = move || Ok((take_good(&view, &mut request.replicas, server.get(), &bad)?, request));
    let (mut named, request) = shared.aside(sift).await?;
    adoption::take_over(shared, &request).await?;
    let view = shared.raft.view();
    let fatal = shared.stops();
    let mut unknown = Vec::new();
    let mut outside = Vec::new();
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
        // A server with an adopted disk may hold two replicas of a chunk. The leader asks for
        // these.
        let is_only = chunk.stored().filter(|r| r.server == server.get()).count() == 1;
        named.extend((is_only && (sealed || !short)).then_some(chunk.id));
        if state.corrupt || (sealed && short) {
            bad_replicas::found(shared, id, state.is_readable && !short);
        } else if sealed && bad_replicas::is_bad(shared, id) {
            bad_replicas::recheck_bad(shared, &chunk, id);
        } else if sealed && !state.sealed {
            seals::send_seal(shared, &chunk);
        }
    }
    strays::count(shared, &view, (&request, last.unwrap_or_default()), &outside).map_err(fatal)?;
    strays::delete_foreign(shared, server, unknown);
    shared.leader_state().reports.add_page(&request, named);
    Ok(Outgoing::new::<calls::Report>(&pb::ReportReply { errno: 0 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_take_turns() {
        let mut reports = Reports::default();
        for server in [1, 2, 3] {
            reports.add_page(
                &pb::ReportRequest { server, first: true, last: true, ..Default::default() },
                [5],
            );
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
        let mut reports = Reports::default();
        let page = |reports: &mut Reports, first, last, named: &[u64]| {
            reports.add_page(
                &pb::ReportRequest { first, last, ..Default::default() },
                named.iter().copied(),
            )
        };
        page(&mut reports, true, false, &[5]);
        assert!(reports.next_to_compare().is_none(), "the last page is missing");
        page(&mut reports, true, false, &[5]);
        page(&mut reports, false, true, &[6]);
        let listed = reports.next_to_compare().expect("the report is complete").1.listed;
        assert_eq!(listed.named, Named::from([5, 6]));
    }
}
