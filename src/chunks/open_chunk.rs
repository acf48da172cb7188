//! A chunk that this client writes: its servers, how much was appended to it, and how much of that
//! is durable.
//!
//! Logical offsets and lengths count the chunk's data. A shard of a k+m chunk with k > 1 has only
//! some cells of the data, so its own offsets and lengths are smaller.

use super::encode::ShardPayload;
use super::waits::{Patience, Waits};
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::backoff::Backoff;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::{ChunkId, Generation, NthSession, ServerId};
use mooseng_core::limits::{CHUNK_BYTES_MAX, Limits};
use mooseng_core::seam::Mutex;
use mooseng_core::{fault, mark, pb};
use mooseng_wire::{Call, CallError, Pool, RefusalCode, calls};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// First pause before a busy server is called again.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// A replica and the server that has it.
#[derive(Clone, Debug)]
pub struct Site {
    /// The server.
    pub server: ServerId,
    /// Its address.
    pub address: String,
    /// The server's incarnation when the leader opened the chunk; 0 if the masters did not name it.
    pub incarnation: u64,
    /// The id of the replica.
    pub replica: pb::ReplicaId,
    /// The ticket for the replica.
    pub ticket: Bytes,
    /// The server's region, or empty.
    pub region: String,
    /// The kind of disk for a new replica.
    pub wish: Option<pb::DiskWish>,
}

#[derive(Debug, Default)]
struct State {
    /// Number of logical bytes that every server has acknowledged, rounded up to where the next
    /// append begins.
    len: u64,
    /// Number of logical bytes that are durable on every server.
    durable: u64,
    /// The incarnation of each server when it acknowledged the appends (invariant A1).
    incarnations: Vec<Option<u64>>,
    /// Whether the client has given the chunk up.
    failed: bool,
    /// Whether a task has started to report the failure to the masters.
    reported: bool,
    /// Whether the chunk takes no more appends, for example because a server's disk is full. The
    /// bytes that were acknowledged before can still be synced and committed.
    full: bool,
    /// Whether a sync is under way.
    syncing: bool,
    /// Number of placements that a commit may still refer to.
    placements: usize,
    /// Whether the client has begun to seal the chunk.
    sealing: bool,
}

/// A chunk opened by this client.
#[derive(Debug)]
pub struct OpenChunk {
    /// Its number.
    pub id: ChunkId,
    /// The epoch of its set of replicas when it was opened. Commits name it (invariant A3).
    pub epoch: u64,
    /// How it is stored.
    pub layout: Layout,
    /// The session that opened it.
    pub session: NthSession,
    /// When the client seals it, however full it is.
    pub seal_at: Option<mooseng_core::seam::Mono>,
    pub patience: Patience,
    sites: Vec<Site>,
    capacity: u64,
    state: Mutex<State>,
    changed: Notify,
}

/// Why a chunk cannot be written any more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChunkFailed {
    /// The servers that failed, each with its error. Empty if the chunk was sealed, or given up
    /// before.
    pub bad: Vec<(ServerId, String)>,
    /// The server that has held the writer up. Its replica has all committed bytes.
    pub slow: Option<ServerId>,
}

impl ChunkFailed {
    fn slow(server: ServerId) -> ChunkFailed {
        ChunkFailed { bad: Vec::new(), slow: Some(server) }
    }
}

/// Why an append was not acknowledged by every server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotAppended {
    /// The chunk is lost, and its uncommitted bytes must be placed in another one.
    Failed(ChunkFailed),
    /// The disks of these servers are full. The chunk takes no more, but keeps the bytes
    /// acknowledged before.
    Full(Vec<ServerId>),
}

impl OpenChunk {
    /// A chunk from the masters' answer; `None` if that is malformed, or if the chunk has been
    /// sealed since.
    pub fn new(info: &pb::ChunkInfo, session: NthSession, limits: &Limits) -> Option<OpenChunk> {
        let chunk = info.chunk.as_ref()?;
        let layout = Layout::try_from(chunk.layout.as_ref()?).ok()?;
        let sites = sites(info, &chunk.replicas);
        let enough = if layout.is_copies() { 1 } else { layout.shards() };
        if sites.len() < enough || chunk.state() != pb::ChunkState::Open {
            return None;
        }
        let state = State { incarnations: vec![None; sites.len()], ..State::default() };
        Some(OpenChunk {
            id: ChunkId(chunk.id),
            epoch: chunk.epoch,
            capacity: if fault!("client: chunk taken for full early") {
                layout.stripe_bytes()
            } else {
                capacity(layout, limits)
            },
            layout,
            session,
            seal_at: None,
            patience: Patience::default(),
            sites,
            state: Mutex::new(state),
            changed: Notify::new(),
        })
    }

    /// Where the next append begins.
    #[expect(clippy::len_without_is_empty, reason = "the length is a position")]
    pub fn len(&self) -> u64 {
        self.state.lock().len
    }

    /// Earlier commands have made so many bytes durable.
    pub fn go_on_at(&self, len: u64) {
        self.state.lock().len = len;
    }

    /// Bytes that still fit.
    pub fn room(&self) -> u64 {
        let state = self.state.lock();
        if state.failed || state.full { 0 } else { self.capacity.saturating_sub(state.len) }
    }

    /// Its servers.
    pub fn sites(&self) -> &[Site] {
        &self.sites
    }

    /// Gives the chunk up, and ends the syncs that wait. Returns `true` for the first call. Its
    /// caller must report the failure to the masters, even if a failed sync has given the chunk up
    /// before, because a sync reports nothing.
    pub fn fail(&self) -> bool {
        let first = {
            let mut state = self.state.lock();
            state.failed = true;
            !std::mem::replace(&mut state.reported, true)
        };
        self.changed.notify_waiters();
        first
    }

    /// The chunk takes no more appends.
    pub fn retire(&self) {
        self.state.lock().full = true;
    }

    /// Counts a placement that a commit will refer to.
    pub fn begin_placement(&self) {
        self.state.lock().placements += 1;
    }

    /// A placement was committed, or its bytes will be placed elsewhere.
    pub fn end_placement(&self) {
        self.state.lock().placements -= 1;
    }

    /// Whether the client must seal the chunk now, because it is full and no placement waits for
    /// its commit. Returns `true` only once.
    pub fn begin_seal(&self) -> bool {
        let full = self.room() < self.layout.stripe_bytes();
        let mut state = self.state.lock();
        let done = full && !state.failed && state.placements == 0 && !state.sealing;
        state.sealing |= done;
        done
    }

    // ---- appends ----

    /// Sends one append to all servers at once. `shards` has one payload for each site, or a single
    /// one for all copies. On success all servers have acknowledged `len` more logical bytes, and
    /// with `sync` made the chunk durable.
    pub async fn append(
        &self,
        (pool, waits): (&Arc<Pool>, &Waits),
        deadline: Duration,
        shards: &[ShardPayload],
        len: u64,
        sync: bool,
    ) -> Result<(), NotAppended> {
        let start = self.len();
        let left = |server| NotAppended::Failed(ChunkFailed::slow(server));
        if start == 0 {
            let dials = self.connect(pool);
            waits.unless_stopped(pool, (&self.sites, &self.patience), dials).await.map_err(left)?;
        }
        let offset = if self.layout.is_copies() { start } else { self.layout.shard_len(start) };
        let end = start + len;
        let calls = self.sites.iter().enumerate().map(|(i, site)| {
            let shard = shards.get(i).unwrap_or(&shards[0]);
            let request = pb::AppendRequest {
                replica: Some(site.replica),
                offset,
                crcs: shard.crcs.clone(),
                ticket: site.ticket.clone(),
                create: offset == 0,
                sync,
                server: site.server.get(),
                // A server that has restarted since the leader opened the chunk refuses to create
                // the replica, because it does not remember which replicas were deleted.
                incarnation: if offset == 0 { site.incarnation } else { 0 },
                wish: site.wish.clone().filter(|_| offset == 0),
            };
            call_again::<calls::Append>(pool, &site.address, request, &shard.payload, deadline)
        });
        let replies = waits.of(pool, (&self.sites, &self.patience), sync, calls).await;
        let replies = replies.map_err(left)?;
        let want = self.layout.shard_len(end);
        let mut bad = Vec::new();
        let mut full = Vec::new();
        let mut sealed = false;
        let mut state = self.state.lock();
        for (i, reply) in replies.into_iter().enumerate() {
            let server = self.sites[i].server;
            match reply {
                Ok(reply) if reply.length < want => {
                    bad.push((server, format!("acknowledged {} of {want} bytes", reply.length)));
                }
                Ok(reply) => {
                    let known = *state.incarnations[i].get_or_insert(reply.incarnation);
                    if known != reply.incarnation {
                        mark!("chunkserver restarted under an open chunk");
                        bad.push((server, "restarted between two appends".into()));
                    }
                }
                Err(error) if is_sealed(&error) => sealed = true,
                Err(error) if error.code() == Some(RefusalCode::NoSpace) => full.push(server),
                Err(error) => bad.push((server, error.to_string())),
            }
        }
        if sealed || !bad.is_empty() {
            return Err(NotAppended::Failed(ChunkFailed { bad, slow: None }));
        }
        if !full.is_empty() {
            state.full = true;
            return Err(NotAppended::Full(full));
        }
        state.len = if self.layout.is_copies() { crate::encode::block_up(end) } else { end };
        if sync {
            state.durable = state.durable.max(state.len);
        }
        Ok(())
    }

    /// Dials all servers before the first one gets bytes. These would fill the queue of a slow
    /// link, and the handshakes with the others would fail. A stripe always fills it, so k+m also
    /// needs the connections for its syncs now.
    async fn connect(&self, pool: &Arc<Pool>) {
        let dials = self.sites.iter().map(|site| async move {
            let for_syncs = async {
                if !self.layout.is_copies() {
                    pool.prepare::<calls::Sync>(&site.address).await;
                }
            };
            tokio::join!(pool.prepare::<calls::Append>(&site.address), for_syncs);
        });
        join_all(dials).await;
    }

    /// Makes at least `up_to` logical bytes durable on every server. Callers that come while a sync
    /// is under way share the next one.
    pub async fn sync(
        &self,
        (pool, waits): (&Arc<Pool>, &Waits),
        deadline: Duration,
        up_to: u64,
    ) -> Result<(), ChunkFailed> {
        let target = loop {
            let changed = self.changed.notified();
            {
                let mut state = self.state.lock();
                if state.failed {
                    return Err(ChunkFailed::default());
                }
                if state.durable >= up_to {
                    return Ok(());
                }
                if !state.syncing {
                    state.syncing = true;
                    break state.len;
                }
            }
            changed.await;
        };
        let outcome = self.sync_all((pool, waits), deadline, target).await;
        {
            let mut state = self.state.lock();
            state.syncing = false;
            match outcome {
                Ok(()) => state.durable = state.durable.max(target),
                Err(_) => state.failed = true,
            }
        }
        self.changed.notify_waiters();
        outcome
    }

    async fn sync_all(
        &self,
        (pool, waits): (&Arc<Pool>, &Waits),
        deadline: Duration,
        target: u64,
    ) -> Result<(), ChunkFailed> {
        let incarnations: Vec<u64> =
            self.state.lock().incarnations.iter().map(|known| known.unwrap_or(0)).collect();
        let up_to = self.layout.shard_len(target);
        let calls = self.sites.iter().zip(incarnations).map(|(site, incarnation)| {
            let request = pb::SyncRequest {
                replica: Some(site.replica),
                up_to,
                incarnation,
                ticket: site.ticket.clone(),
            };
            let call = call_again::<calls::Sync>(pool, &site.address, request, &[], deadline);
            async move { (site.server, call.await) }
        });
        let mut bad = Vec::new();
        let mut sealed = false;
        let replies = waits.of(pool, (&self.sites, &self.patience), true, calls).await;
        for (server, reply) in replies.map_err(ChunkFailed::slow)? {
            match reply {
                Ok(reply) if reply.durable >= up_to => {}
                Ok(reply) => {
                    bad.push((server, format!("synced only {} of {up_to} bytes", reply.durable)));
                }
                Err(error) if is_sealed(&error) => sealed = true,
                Err(error) => bad.push((server, error.to_string())),
            }
        }
        if sealed || !bad.is_empty() { Err(ChunkFailed { bad, slow: None }) } else { Ok(()) }
    }
}

/// Whether the refusal means that the masters have deleted the chunk, or sealed it, which cuts off
/// uncommitted bytes. The server has not failed then. A server that has restarted and may have lost
/// acknowledged bytes refuses the call with WrongIncarnation instead. A ticket that has ended
/// counts the same: the next chunk brings a new one.
fn is_sealed(error: &CallError) -> bool {
    let CallError::Refused(refusal) = error else { return false };
    matches!(
        refusal.code,
        RefusalCode::WrongOffset
            | RefusalCode::NoSuchReplica
            | RefusalCode::NotDurable
            | RefusalCode::Unproven
    )
}

/// Calls a chunkserver. Repeats the call once if the connection was lost, and until the deadline
/// while the server is busy. This is safe, because the server answers a repeated append or sync as
/// done. The pauses double, because each attempt sends the payload again, and a disk that hangs may
/// stay busy for long.
async fn call_again<C: Call>(
    pool: &Arc<Pool>,
    address: &str,
    request: C::Request,
    payload: &[Bytes],
    deadline: Duration,
) -> Result<C::Reply, CallError> {
    let mut backoff = Backoff::new(BUSY_PAUSE, deadline).within(deadline);
    let mut lost = false;
    loop {
        match pool.call::<C>(address, &request, payload.to_vec(), backoff.left()).await {
            Ok((reply, _)) => return Ok(reply),
            Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Busy => {
                mark!("chunkserver was busy");
                let left = backoff.left();
                if left < BUSY_PAUSE * 2 {
                    return Err(CallError::Refused(refusal));
                }
                backoff.wait_at_most(left / 2).await;
            }
            Err(CallError::Lost(_) | CallError::NotSent(_)) if !lost => {
                mark!("chunkserver called again");
                lost = true;
            }
            Err(error) => return Err(error),
        }
    }
}

/// The sites of those of these replicas whose servers are known, in the order of the shards.
pub fn sites<'a>(
    info: &pb::ChunkInfo,
    replicas: impl IntoIterator<Item = &'a pb::Replica>,
) -> Vec<Site> {
    let mut sites = Vec::new();
    let Some(chunk) = &info.chunk else { return sites };
    let data_shards = chunk.layout.map_or(0, |layout| layout.data);
    for replica in replicas {
        let server = info.servers.iter().find(|server| server.server == replica.server);
        let Some(server) = server else { continue };
        sites.push(Site {
            server: ServerId(replica.server),
            address: server.address.clone(),
            incarnation: server.incarnation,
            ticket: server.ticket.clone(),
            region: server.region.clone(),
            wish: server.wish.clone(),
            replica: pb::ReplicaId {
                chunk: chunk.id,
                r#gen: replica.r#gen,
                shard: replica.shard,
                data_shards,
            },
        });
    }
    sites.sort_by_key(|site| site.replica.shard);
    sites
}

/// The replica in the form that reports to the masters need.
pub fn named(site: &Site) -> pb::Replica {
    let generation = Generation(site.replica.r#gen);
    pb::Replica { r#gen: generation.get(), shard: site.replica.shard, server: site.server.get() }
}

/// Most logical bytes that this client puts into a chunk of this layout. They are whole stripes,
/// and at least one.
fn capacity(layout: Layout, limits: &Limits) -> u64 {
    let stripe = layout.stripe_bytes();
    let most = CHUNK_BYTES_MAX as u64 / stripe * stripe;
    (limits.chunk_bytes as u64 / stripe * stripe).max(stripe).min(most)
}

/// Remembers the keys that the servers of a chunk must show, and their other addresses.
pub fn learn_servers(pool: &Pool, info: &pb::ChunkInfo) {
    for server in &info.servers {
        pool.trust().learn_server(server.server, &server.key);
        // A dead server's address may be another one's by now.
        if server.alive {
            pool.trust().routes().learn_server(server.server, &server.address, &server.others);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(data: u32, parity: u32, shards: u64) -> pb::ChunkInfo {
        let replica = |i| pb::Replica { r#gen: 7, shard: i as u32, server: 100 + i };
        let server = |i| pb::ServerAddr {
            server: 100 + i,
            address: format!("h{i}:1"),
            alive: true,
            incarnation: 0,
            ..Default::default()
        };
        let chunk = pb::Chunk {
            id: 7,
            layout: Some(pb::Layout { data, parity }),
            replicas: (0..shards).rev().map(replica).collect(),
            epoch: 3,
            state: pb::ChunkState::Open.into(),
            ..Default::default()
        };
        pb::ChunkInfo {
            chunk: Some(chunk),
            servers: (0..shards).map(server).collect(),
            lent: Vec::new(),
        }
    }

    #[test]
    fn sites_are_in_the_order_of_shards() {
        let limits = Limits::production();
        let chunk = OpenChunk::new(&info(4, 2, 6), NthSession(1), &limits).unwrap();
        let shards: Vec<u32> = chunk.sites().iter().map(|site| site.replica.shard).collect();
        assert_eq!(shards, [0, 1, 2, 3, 4, 5]);
        assert_eq!(chunk.sites()[5].address, "h5:1");
        assert!(
            OpenChunk::new(&info(4, 2, 5), NthSession(1), &limits).is_none(),
            "a shard has no server"
        );
        assert!(
            OpenChunk::new(&info(1, 2, 2), NthSession(1), &limits).is_some(),
            "copies may be fewer"
        );
        assert!(OpenChunk::new(&info(0, 2, 2), NthSession(1), &limits).is_none());
        let mut sealed = info(4, 2, 6);
        sealed.chunk.as_mut().unwrap().set_state(pb::ChunkState::Sealed);
        assert!(
            OpenChunk::new(&sealed, NthSession(1), &limits).is_none(),
            "a sealed chunk is not written"
        );
    }

    #[test]
    fn capacity_is_whole_stripes() {
        let limits = Limits::tiny();
        for (data, parity) in [(1, 1), (4, 2), (8, 3), (3, 1)] {
            let layout = Layout::new(data, parity).unwrap();
            let capacity = capacity(layout, &limits);
            assert!(capacity.is_multiple_of(layout.stripe_bytes()) && capacity > 0);
        }
    }
}
