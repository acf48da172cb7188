//! Gives a chunkserver the digests of the replicas that it should hold, so that it reports only
//! where it differs (invariant A13).

use crate::Shared;
use crate::leadership::{Answer, must_lead, refusal};
use mooseng_core::checksum::{DIGEST_LEVELS, REPORT_RANGES_MAX};
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::posix::Feature;
use mooseng_core::{fault, guard, pb, shrunk};
use mooseng_namespace::chunk_totals;
use mooseng_namespace::tables::{Digests, ServerChunks};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::BTreeMap;

/// Most digests in a reply. The server lists the replicas of all later ranges.
const DIGESTS_MAX: usize = 256 << 10;
/// Chunks that one command counts, which takes about 5 ms.
const COUNTED_AT_ONCE: u32 = 2048;

/// Has the next chunks of an upgraded cluster counted. A new cluster needs one such command.
pub(crate) async fn count_step(shared: &Shared) -> Result<(), Refusal> {
    let is_counted = chunk_totals(&shared.raft.view()).map_err(shared.stops())?.is_some();
    if is_counted || !shared.raft.has(Feature::Digests) || shared.raft.space_is_low() {
        return Ok(());
    }
    // The replicas of the narrowest range fit into a page.
    let range_bits = shared.limits.report_page.ilog2();
    let command = pb::CountChunksCmd { range_bits, most: shrunk!(COUNTED_AT_ONCE, 1) };
    shared.propose(pb::proposal::Kind::CountChunks(command)).await.map(drop).map_err(refusal)
}

/// Refuses ranges that are too many, or that do not ascend.
pub(super) fn vet(ranges: &[pb::ChunkIds]) -> Result<(), Refusal> {
    if ranges.len() <= REPORT_RANGES_MAX
        && ranges.iter().flat_map(|it| [it.from, it.end]).is_sorted()
    {
        return Ok(());
    }
    let why = format!("a report must have at most {REPORT_RANGES_MAX} ranges, in ascending order");
    Err(Refusal::new(RefusalCode::BadRequest, why))
}

/// Answers the call Digests.
pub(crate) async fn answer(shared: &Shared, request: pb::DigestsRequest) -> Answer {
    must_lead(shared)?;
    vet(&request.ranges)?;
    let view = shared.raft.view();
    let term = shared.raft.term().get();
    let totals = chunk_totals(&view).map_err(shared.stops())?;
    let is_given = request.level < DIGEST_LEVELS && !fault!("master: no digests");
    let Some(totals) = totals.filter(|_| guard!(REPORTS_LIST_ALL_REPLICAS, is_given)) else {
        return Ok(Outgoing::new::<calls::Digests>(&pb::DigestsReply {
            term,
            ..Default::default()
        }));
    };
    let bits = totals.bits(request.level);
    let bad = shared.leader_state().bad.chunks();
    let reply = shared.aside(move || read(&view, &request, bits, &bad)).await?;
    Ok(Outgoing::new::<calls::Digests>(&pb::DigestsReply { term, ..reply }))
}

fn read(
    view: &View,
    request: &pb::DigestsRequest,
    bits: u32,
    bad: &[u64],
) -> Result<pb::DigestsReply, TableError> {
    let server = ServerId(request.server);
    let mut sums = BTreeMap::new();
    let mut end = u64::MAX;
    let key = |range| (u64::from(request.level), server, range);
    let within = |ids: &pb::ChunkIds| {
        view.range::<Digests>(&key(ids.from >> bits), Some(&key(ids.end.div_ceil(1 << bits))))
    };
    for row in request.ranges.iter().flat_map(within) {
        let ((.., range), row) = row?;
        if sums.len() == shrunk!(DIGESTS_MAX) {
            end = range << bits;
            break;
        }
        sums.insert(range, row.sum);
    }
    // A replica that counts as bad may be good again, which only its entry in a report shows.
    for chunk in bad {
        if let Some(sum) = sums.get_mut(&(chunk >> bits))
            && view.contains::<ServerChunks>(&(server, ChunkId(*chunk)))?
        {
            *sum = sum.wrapping_add(1);
        }
    }
    let (ranges, sums) = sums.into_iter().unzip();
    Ok(pb::DigestsReply { term: 0, bits, end, ranges, sums })
}
