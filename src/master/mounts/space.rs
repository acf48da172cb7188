//! What the leader does while disks are nearly full.
//!
//! **The masters' disks.** The leader refuses every operation that grows the metadata. Such an operation
//! fails with ENOSPC, but keeps its place in the session's stream. Files can still be removed,
//! truncated and closed, which makes room again. `raft::space` decides when a disk counts as
//! nearly full. What matters is the leader's disk, and that a quorum has room.
//!
//! **Disks of chunkservers.** While a chunkserver is nearly full, garbage is collected sooner and
//! in smaller amounts.
//!
//! **Early answers.** A client that has told a program that an operation succeeded cannot take that
//! back. So clients answer early only while there is room for twice what all of them may have in
//! flight ([`has_space`]). If space runs out all the same, such operations wait for a few seconds.

use super::statfs;
use crate::Shared;
use crate::chunkservers::beats::Beat;
use crate::leadership::{clock, upkeep};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ServerId, SessionId};
use mooseng_core::pb::{self, op};
use mooseng_core::posix::Feature;
use mooseng_core::seam::Mono;
use mooseng_core::{guard, mark, maybe, posix};
use mooseng_namespace::tables::{Counters, Removals, Sessions, Snapshots};
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Refusal, RefusalCode};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A chunkserver is nearly full when fewer chunks than this fit on it.
pub(crate) const FULL_CHUNKS: u64 = 4;

/// Most operations that a client has answered early and the masters have not applied yet.
const EARLY_OPS_MAX: u64 = 4096;
/// Disk space that such an operation takes on a master at most, in the log and in the tables
/// together.
const OP_BYTES: u64 = 2048;
/// How long [`has_space`] uses a measurement again.
const ROOM_KNOWN_FOR: Duration = Duration::from_millis(200);
/// The headroom covers the worst case of so many clients at once. That of all clients would tie up
/// many gigabytes in a large cluster.
const PROMISED_CLIENTS_MAX: usize = 64;
const SESSIONS_COUNTED_EVERY: Duration = Duration::from_secs(1);
/// Heartbeats for which operations that were answered early wait for room. That is long enough for a
/// blocked checkpoint to be tried.
const EARLY_HELD_BEATS: u32 = 50;

/// A writer waits for history to give way for so many times `server_suspect`.
const PATIENCE: u32 = 20;

/// What the mounts want of the job that lets history give way, and what it has achieved (invariant
/// X9).
#[derive(Default)]
pub(crate) struct Demand {
    /// When a writer last found fewer servers with room than this number.
    pub refused: BTreeMap<usize, Mono>,
    /// History cannot make room on so many servers.
    pub hopeless: Option<usize>,
    /// When history last gave way to writers, and how often their room was doubled by then.
    pub gave_way: Option<(Mono, u32)>,
    /// A user has removed bytes while the leader's disk was nearly full. That frees no rows beside
    /// a snapshot.
    pub has_removal: bool,
}

/// Notes that a writer has found fewer than `needed` servers with room. Returns for how long it
/// should wait if history may make the room.
pub(super) fn refused(shared: &Shared, needed: usize) -> Result<Option<Duration>, TableError> {
    let view = shared.raft.view();
    let patience = shared.limits.server_suspect * PATIENCE;
    let may_hold_room = view.last_before::<Removals>(&u64::MAX)?.is_some()
        || view.get::<Counters>(&0)?.unwrap_or_default().snapshots > 0
        || upkeep(shared).keep_ms() > 0;
    let has_job = shared.raft.has(Feature::History);
    let demand = &mut shared.leader_state().demand;
    let now = clock();
    demand.refused.insert(needed, now);
    let has_hope = may_hold_room || demand.gave_way.is_some_and(|(at, _)| now.since(at) < patience);
    Ok((has_job && has_hope && demand.hopeless.is_none_or(|from| needed < from))
        .then_some(patience))
}

/// What [`has_space`] goes by.
#[derive(Default)]
pub(crate) struct Room {
    /// When the leader last measured its room, and for how many clients that was enough.
    measured: Option<(Mono, u64)>,
    /// Sessions that hold nothing, and so answer nothing early.
    readers: BTreeSet<SessionId>,
    /// When the present shortage of space first met an operation that was answered early.
    holds_since: Option<Mono>,
}

/// Records whether the session holds nothing, and so needs no room.
pub(super) fn set_reader(shared: &Shared, session: SessionId, is_reader: bool) {
    let readers = &mut shared.leader_state().room.readers;
    if guard!(READERS_RESERVE_ROOM, is_reader) {
        readers.insert(session);
    } else {
        readers.remove(&session);
    }
}

/// Whether this master and the chunkservers have room for twice what this client and all that hold
/// inodes may have in flight: dirty bytes, and operations that they have answered early.
pub(super) fn has_space(shared: &Shared, session: SessionId) -> Result<bool, Refusal> {
    let known = shared.leader_state().room.measured;
    let known = known.filter(|(at, _)| clock().since(*at) < ROOM_KNOWN_FOR);
    let clients_max = known.map_or_else(|| measure(shared), |(_, clients)| Ok(clients))?;
    let leader = shared.leader_state();
    let readers = &leader.room.readers;
    let other_readers = readers.len() - usize::from(readers.contains(&session));
    let clients = leader.sessions.ids().len().saturating_sub(other_readers).max(1) as u64;
    maybe!(clients > clients_max, "no room for early answers");
    Ok(clients <= clients_max)
}

/// Keeps this master's headroom large enough for the clients' early answers, so that they stop in
/// time even under a disk quota. Followers need it too, because a quorum must have room.
pub(crate) async fn promise_room(shared: &Shared) {
    loop {
        if !shared.raft.is_quarantined() {
            let view = shared.raft.view();
            let sessions = view.range::<Sessions>(&SessionId(0), None);
            // One more, because a new client may answer early before the next count.
            let clients = 1 + sessions.take(PROMISED_CLIENTS_MAX - 1).count() as u64;
            shared.raft.promise_disk_bytes(clients * EARLY_OPS_MAX * OP_BYTES * 2);
        }
        tokio::time::sleep(SESSIONS_COUNTED_EVERY).await;
    }
}

/// For how many clients there is room.
fn measure(shared: &Shared) -> Result<u64, Refusal> {
    let spare = if shared.raft.space_is_low() { 0 } else { shared.raft.spare_disk_bytes() };
    let free = statfs::free_bytes(shared, &shared.raft.view())?;
    let dirty = shared.limits.dirty_bytes_max as u64;
    let clients = (spare / (EARLY_OPS_MAX * OP_BYTES)).min(free / dirty) / 2;
    let leader = &mut *shared.leader_state();
    leader.room.readers.retain(|session| leader.sessions.contains(*session));
    if spare > 0 {
        leader.room.holds_since = None;
    }
    leader.room.measured = Some((clock(), clients));
    Ok(clients)
}

/// Whether any chunkserver is nearly full.
pub(crate) fn runs_full(shared: &Shared) -> bool {
    !full_servers(shared).is_empty()
}

/// The chunkservers that are nearly full.
pub(crate) fn full_servers(shared: &Shared) -> BTreeSet<ServerId> {
    let chunk_bytes = shared.limits.chunk_bytes as u64;
    // A server whose disks have all failed has no free space either, but collecting garbage would
    // free nothing on it.
    let works = |beat: &Beat| beat.disks().iter().any(|disk| !disk.failed);
    let is_low = |beat: &Beat| {
        beat.chunks_that_fit(chunk_bytes) < FULL_CHUNKS
            || !mooseng_placement::has_room(beat.room_bytes())
    };
    let leader = shared.leader_state();
    leader.beats.all().filter(|(_, beat)| works(beat) && is_low(beat)).map(|(id, _)| *id).collect()
}

/// Whether one of this chunk's servers has no room for new chunks.
pub(crate) fn has_full_server(shared: &Shared, chunk: &pb::Chunk) -> bool {
    let leader = shared.leader_state();
    let mut beats = chunk.replicas.iter().filter_map(|r| leader.beats.get(ServerId(r.server)));
    beats.any(|beat| !mooseng_placement::has_room(beat.room_bytes()))
}

/// Refuses an operation that grows the metadata while the masters' disks are nearly full.
pub(crate) fn vet_growth(shared: &Shared) -> Result<(), Errno> {
    if shared.raft.space_is_low() {
        mark!("master: growth refused");
        return Err(Errno::ENOSPC);
    }
    Ok(())
}

/// While the masters' disks are nearly full, replaces each operation of a batch that grows the
/// metadata by a `RefusedOp`. That one keeps the sequence number, so that the session's stream goes
/// on (invariant B1). If the operation was applied earlier, the client still gets the remembered
/// reply.
pub(super) fn refuse_growth(shared: &Shared, batch: &mut pb::Batch) -> Result<(), Refusal> {
    // While a snapshot keeps the old rows, a removal needs space too.
    let counters = || shared.raft.view().get::<Counters>(&0).ok().flatten().unwrap_or_default();
    let all_grow = shared.raft.space_is_low() && counters().snapshots > 0;
    let mut ops = batch.ops.iter().filter_map(|op| op.op.as_ref());
    let has_removal = all_grow && ops.any(removes);
    let snapshots_give_way = has_removal && are_all_automatic(shared);
    if snapshots_give_way {
        shared.leader_state().demand.has_removal = true;
    }
    // A user's snapshot never gives way. Removals may use the reserve, but leave enough of it to
    // delete the snapshot.
    let has_reserve =
        || guard!(SNAPSHOT_BLOCKS_REMOVALS, shared.raft.room() < pb::DiskRoom::Critical);
    let may_remove = snapshots_give_way || has_removal && has_reserve();
    let changes = |op: &op::Op| {
        !(may_remove && removes(op))
            && posix::touched(op).any(|(_, touch)| touch != posix::Touch::Uses)
    };
    let grows = |op: &pb::Op| {
        op.op.as_ref().is_some_and(|op| posix::describe(op).grows || (all_grow && changes(op)))
    };
    if batch.ops.iter().any(grows) && vet_growth(shared).is_err() {
        if guard!(BRIEF_SHORTAGE_ENDS_SESSION, batch.ops.iter().any(|op| op.early && grows(op))) {
            hold_early(shared)?;
        }

        let refused = pb::RefusedOp { errno: Errno::ENOSPC.get() };
        for op in batch.ops.iter_mut().filter(|op| grows(op)) {
            op.op = Some(op::Op::Refused(refused));
        }
    }
    Ok(())
}

/// Makes the client repeat a batch while there may soon be room again. Refusing an operation that was
/// answered early ends its session (invariant G4), and space is often low only until the next
/// checkpoint, for example after the trash has been emptied.
fn hold_early(shared: &Shared) -> Result<(), Refusal> {
    let now = clock();
    let since = *shared.leader_state().room.holds_since.get_or_insert(now);
    if now.since(since) >= shared.limits.heartbeat * EARLY_HELD_BEATS {
        return Ok(());
    }
    Err(Refusal::new(RefusalCode::Busy, "the masters' disks are nearly full"))
}

fn removes(op: &op::Op) -> bool {
    matches!(
        op,
        op::Op::Unlink(_) | op::Op::Rmdir(_) | op::Op::Setattr(pb::SetattrOp { size: Some(_), .. })
    ) || matches!(op, op::Op::Object(op) if !op.puts())
}

/// Whether all snapshots give way to a removal (invariant X9).
fn are_all_automatic(shared: &Shared) -> bool {
    let view = shared.raft.view();
    let mut all = view.range::<Snapshots>(&(0, 0), None);
    all.all(|row| row.is_ok_and(|(_, one)| one.period() == pb::Period::Automatic))
}
