//! Rebuilds between regions. The leader has them made slice by slice, so that it can limit their
//! rate, and so that a slow link or a failure loses one slice only (invariant R3).

use super::repair::{self, Rebuild};
use crate::Shared;
use crate::chunks::claims::Claim;
use crate::chunks::replicas::drop_replica;
use crate::chunks::{bad_replicas, replicas};
use crate::chunkservers;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::{self, region_of};
use mooseng_core::seam::{self, Mono};
use mooseng_core::shrunk;
use mooseng_namespace::tables::{Chunks, RegionSettings};
use mooseng_placement::ServerView;
use mooseng_tables::Read;
use mooseng_wire::{CallError, RefusalCode};
use std::collections::BTreeMap;
use std::time::Duration;

/// Shortest, first and longest slice, bytes.
const SLICE_MIN: u64 = 4 * BLOCK_BYTES as u64;
const SLICE_FIRST: u64 = 64 << 10;
const SLICE_MAX: u64 = 16 << 20;
/// Slices grow while they take less than half of this time, and shrink if they take longer.
const SLICE_TIME: Duration = Duration::from_secs(2);
/// Slices in a row that bring no progress, after which a rebuild gives its turn to other chunks.
const FAILURES_MAX: u32 = 3;

/// The way into each region.
#[derive(Default)]
pub(crate) struct Links(BTreeMap<String, Link>);

impl Links {
    fn to(&mut self, region: &str) -> &mut Link {
        self.0.entry(region.to_owned()).or_default()
    }
}

/// What the leader knows about the way into one region.
#[derive(Default)]
struct Link {
    /// Length of the next slice; 0 before the first.
    slice: u64,
    /// When the region's limit allows the next slice.
    free_at: Mono,
}

impl Link {
    /// Takes the next turn for at most `left` bytes, each of which crosses `times` times. Returns
    /// the length of the slice, and when it may begin.
    fn reserve(&mut self, (left, times): (u64, u64), bytes_per_second: Option<u64>) -> (u64, Mono) {
        if self.slice == 0 {
            self.slice = SLICE_FIRST;
        }
        let Some(rate) = bytes_per_second else { return (self.slice, Mono(0)) };
        let slice = (self.slice.min(rate / times / 2) / SLICE_MIN).max(1) * SLICE_MIN;
        let begin = self.free_at.max(seam::now());
        self.free_at = begin + Duration::from_micros(slice.min(left) * times * 1_000_000 / rate);
        (slice, begin)
    }

    /// A slice of this length has taken this time, or has failed.
    fn adapt(&mut self, slice: u64, took: Option<Duration>) {
        self.slice = match took {
            Some(took) if took < SLICE_TIME / 2 => {
                self.slice.max(slice * 2).min(shrunk!(SLICE_MAX, SLICE_FIRST))
            }
            Some(took) if took < SLICE_TIME => return,
            _ => self.slice.min(slice / 2).max(SLICE_MIN),
        };
    }
}

type Servers = BTreeMap<ServerId, ServerView>;

fn region(servers: &Servers, server: u64) -> &str {
    servers.get(&ServerId(server)).map_or("", |view| region_of(&view.labels))
}

/// The region of the rebuild's target, if that is a copy or reads from another region.
pub(super) fn destination(servers: &Servers, work: &Rebuild) -> Option<String> {
    let to = region(servers, work.target.get());
    let crosses = work.sources.iter().any(|source| region(servers, source.server) != to);
    (crosses || work.is_copy).then(|| to.to_owned())
}

/// An unfinished replica of an earlier attempt, by this leader or another one, that does what the
/// rebuild wants.
pub(crate) fn begun(
    shared: &Shared,
    work: &Rebuild,
    pending: &[pb::Replica],
) -> Option<pb::Replica> {
    let to = work.region.as_ref()?;
    let servers = chunkservers::views(shared).ok()?;
    pending.iter().copied().find(|begun| {
        let id = ServerId(begun.server);
        let is_free =
            id == work.target || work.chunk.stored().all(|other| other.server != begun.server);
        let is_usable = servers.get(&id).is_some_and(|view| view.candidate(id).alive);
        begun.shard == work.shard && region(&servers, begun.server) == to && is_free && is_usable
    })
}

/// Whether the rebuild should wait for a silent server that has an unfinished replica for it. The
/// servers of a region fall silent and return one by one, and another target would start from zero.
pub(super) fn awaits_begun(shared: &Shared, work: &Rebuild, pending: &[pb::Replica]) -> bool {
    let Some(to) = &work.region else { return false };
    let Ok(servers) = chunkservers::views(shared) else { return false };

    pending.iter().any(|begun| {
        let id = ServerId(begun.server);
        let is_silent = servers.get(&id).is_some_and(|view| view.counts() && !view.alive);
        begun.shard == work.shard
            && region(&servers, begun.server) == to
            && is_silent
            && !shared.leader_state().beats.has_outlasted(work.target, id, &shared.limits)
    })
}

/// Has `replica` built in the region `to`. After an error its server keeps what it has, for the
/// next attempt.
pub(super) async fn build(
    shared: &Shared,
    claim: &Claim,
    (work, to): (&Rebuild, &str),
    replica: pb::Replica,
) -> Result<(), String> {
    let length = replicas::shard_len(&work.chunk);
    let mut built = 0;
    let mut failures = 0;
    let has_twin = work.sources.iter().any(|source| source.shard == work.shard);
    let times = if has_twin { 1 } else { work.chunk.layout.unwrap_or_default().data.into() };
    while failures < FAILURES_MAX {
        let settings = shared.raft.view().get::<RegionSettings>(&0);
        let settings = settings.map_err(|error| shared.broken(&error).to_string())?;
        let rate = settings.and_then(|settings| settings.limits.get(to).copied());
        let (slice, begin) =
            shared.leader_state().links.to(to).reserve((length - built, times), rate);
        tokio::time::sleep(seam::now().until(begin)).await;
        if !claim.holds() || !is_current(shared, work) {
            return Err("the chunk or the leader changed".to_owned());
        }
        let began = seam::now();
        let reply = match repair::ask_to_build(shared, claim, work, replica, slice).await? {
            Ok(reply) if reply.length >= length => return Ok(()),
            Ok(reply) if !reply.corrupt.is_empty() => {
                return Err("a source replica is damaged".to_owned());
            }
            Ok(reply) => reply,
            Err(CallError::Refused(refusal)) if refusal.code != RefusalCode::Busy => {
                // The next attempt must not come back to a disk that is full or has failed.
                let _ = drop_replica(shared, &work.chunk, &replica).await;
                return Err(refusal.to_string());
            }
            Err(error) => return Err(error.to_string()),
        };
        let went_on = reply.built > built;
        shared.leader_state().links.to(to).adapt(slice, went_on.then(|| seam::now().since(began)));
        built = reply.built.min(length);
        failures = if went_on { 0 } else { failures + 1 };
    }
    Err(format!("the source replicas are not delivering data; built {built} of {length} bytes"))
}

/// Whether the rebuild's chunk is as it was. A copy also gives way to the repair of the chunk's
/// set.
pub(super) fn is_current(shared: &Shared, work: &Rebuild) -> bool {
    let chunk = shared.raft.view().get::<Chunks>(&ChunkId(work.chunk.id)).ok().flatten();
    let is_whole = |chunk: &pb::Chunk| {
        let bad = bad_replicas::known_bad(shared, chunk);
        chunkservers::views(shared)
            .is_ok_and(|all| mooseng_placement::health(chunk, &all, &bad).missing == 0)
    };
    chunk
        .is_some_and(|chunk| chunk.epoch == work.chunk.epoch && (!work.is_copy || is_whole(&chunk)))
}
