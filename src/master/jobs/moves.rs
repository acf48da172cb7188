//! What the mover may ask of the master in whose process it runs. Its methods may be called from
//! another thread.

use super::audit::Policies;
use super::{ROUND, balance, pace};
use crate::access::authority;
use crate::chunks::{bad_replicas, replicas, seals};
use crate::leadership::upkeep;
use crate::{Shared, chunkservers};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, ServerId, Term};
use mooseng_core::limits::{Limits, MOVE_BYTES_PER_SECOND};
use mooseng_core::pb::{self, proposal::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::trust::Trust;
use mooseng_core::trust::ticket::Right;
use mooseng_namespace::chunk_info;
use mooseng_namespace::tables::{Chunks, Servers, Sessions};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::{Refusal, calls};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Each server of a new chunk must have room for so many. While freeing is delayed, moves free
/// nothing for a long time, and must stop before the delay gives way.
const ROOM_CHUNKS: u64 = 2;
const ROOM_CHUNKS_DELAYED: u64 = 8;
/// Most jobs of the mover at a time.
const JOBS_MAX: usize = 128;
/// Deadline of one command CopyRuns.
const COPY_DEADLINE: Duration = Duration::from_secs(32);

/// The bytes that wait for the mover, and why they do not move now.
#[derive(Clone, Copy, Default)]
pub struct Backlog {
    pub bytes: u64,
    pub obstacle: &'static str,
}

/// A master, as its mover sees it.
#[derive(Clone)]
pub struct MoverLink {
    pub(crate) shared: Arc<Shared>,
    /// Starts tasks on the master's thread.
    pub(crate) master: mooseng_core::seam::Spawner,
}

impl MoverLink {
    /// The name of the mover's sessions in `mooseng mounts`.
    pub const HOST: &str = "(mover)";

    /// The term in which this master leads a group that knows moves.
    pub fn term(&self) -> Option<Term> {
        let raft = &self.shared.raft;
        let begun = self.shared.leader_state().term;
        let leads = raft.is_leader_ready() && raft.term() == begun;
        (leads && raft.has(Feature::Moves)).then_some(begun)
    }

    pub fn limits(&self) -> &Limits {
        &self.shared.limits
    }

    pub fn view(&self) -> View {
        self.shared.raft.view()
    }

    /// The leader's time, nanoseconds since 1970.
    pub fn clock_ns(&self) -> u64 {
        self.shared.raft.clock_ns()
    }

    /// The addresses of the masters, and this master's credential.
    pub fn way_in(&self) -> (Vec<String>, Arc<Trust>) {
        let members = self.shared.raft.members().into_iter().map(|member| member.address);
        (members.collect(), self.shared.pool.trust().clone())
    }

    /// Ends the master, whose tables cannot be read.
    pub fn broken(&self, error: &TableError) {
        self.shared.broken(error);
    }

    /// Tells `status` what waits.
    pub fn report(&self, backlog: Backlog) {
        self.shared.leader_state().backlog = backlog;
    }

    /// Why no bytes should move into chunks of this layout now.
    pub fn obstacle(&self, layout: Layout) -> Result<Option<&'static str>, TableError> {
        let shared = &self.shared;
        let settings = upkeep(&self.shared);
        let servers = chunkservers::views(shared)?;
        let chunks = if settings.keep_ms() > 0 { ROOM_CHUNKS_DELAYED } else { ROOM_CHUNKS };
        let room = chunks * shared.limits.chunk_bytes as u64;
        let takers = servers.iter().filter(|(id, view)| view.candidate(**id).can_take(room));
        Ok(if pace::limit(shared) == 0 {
            Some("moves are paused")
        } else if !balance::is_calm(shared, &servers) {
            Some("a chunkserver is unreachable, or repair is in progress")
        } else if takers.count() < layout.shards() || shared.raft.space_is_low() {
            Some("too few chunkservers have free space, or the leader's disk is nearly full")
        } else if !shared.leader_state().beats.all().any(|(_, beat)| beat.copies) {
            Some("all chunkservers run an older version")
        } else {
            // Such a mount gives up a read that meets more than 16 chunks that have gone.
            self.may_have_old_mount()?.then_some(
                "a client runs an older version, or has not connected to this leader yet",
            )
        })
    }

    /// Whether a mount has not named its load to this leader. The mover of a former leader never
    /// will.
    fn may_have_old_mount(&self) -> Result<bool, TableError> {
        let leader = self.shared.leader_state();
        let unknown =
            Vec::from_iter(leader.sessions.ids().filter(|id| leader.loads.of(*id).is_none()));
        drop(leader);
        for session in unknown {
            if self.view().get::<Sessions>(&session)?.is_some_and(|row| row.host != Self::HOST) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// How many jobs should run at once. More would wait for each other, or for the limit of speed.
    pub fn jobs(&self) -> usize {
        let paced = (pace::limit(&self.shared) / MOVE_BYTES_PER_SECOND) as usize;
        let leader = self.shared.leader_state();
        let workers = leader.beats.all().filter(|(_, beat)| beat.copies).count();
        (workers / 2).min(paced).clamp(1, JOBS_MAX)
    }

    /// The server that should fill this chunk: one in its region that is not to `avoid`, and that
    /// is least often among the `busy` ones. A server of the chunk need not send its own shard.
    pub fn worker(
        &self,
        chunk: &pb::Chunk,
        avoid: &[u64],
        busy: &[ServerId],
    ) -> Result<Option<ServerId>, TableError> {
        let servers = chunkservers::views(&self.shared)?;
        let own = || chunk.replicas.iter().map(|it| ServerId(it.server));
        let region = |id| servers.get(&id).map(|view| pb::region_of(&view.labels));
        let copies = |id| self.shared.leader_state().beats.get(id).is_some_and(|beat| beat.copies);
        let able = servers.iter().filter(|(id, view)| view.alive && view.counts() && copies(**id));
        Ok(able.map(|(id, _)| *id).min_by_key(|id| {
            let is_far = own().next().and_then(region) != region(*id);
            let jobs = busy.iter().filter(|it| *it == id);
            (is_far, avoid.contains(&id.get()), jobs.count(), own().all(|it| it != *id))
        }))
    }

    /// Sends the command CopyRuns with its sources and the worker's tickets. The error says why
    /// there is no reply.
    pub async fn copy(
        &self,
        worker: ServerId,
        mut request: pb::CopyRequest,
    ) -> Result<pb::CopyReply, String> {
        let shared = &self.shared;
        self.add_sources(worker, &mut request).map_err(|why| why.to_string())?;
        let address = replicas::address(shared, worker).ok_or("the chunkserver is not active")?;
        // The master's other calls share the connection, which must not wait while the mover's
        // thread searches.
        let pool = shared.pool.clone();
        let call = async move {
            pool.call::<calls::CopyRuns>(&address, &request, vec![], COPY_DEADLINE).await
        };
        let answer = self.master.spawn(call).await.map_err(|_| "this master is shutting down")?;
        let (reply, _) = answer.map_err(|error| error.to_string())?;
        reply.corrupt.iter().for_each(|bad| bad_replicas::found_bad(shared, bad));
        Ok(reply)
    }

    fn add_sources(&self, worker: ServerId, request: &mut pb::CopyRequest) -> Result<(), Refusal> {
        let shared = &self.shared;
        let view = self.view();
        for id in BTreeSet::from_iter(request.runs.iter().map(|run| ChunkId(run.chunk))) {
            let is_kept = |it: &pb::ChunkInfo| {
                it.chunk.iter().all(|it| it.state() != pb::ChunkState::Deleting)
            };
            request.sources.extend(chunk_info(&view, id).map_err(shared.stops())?.filter(is_kept));
        }
        for named in request.sources.iter_mut().flat_map(|info| &mut info.servers) {
            named.alive &=
                shared.leader_state().beats.alive(ServerId(named.server), &shared.limits);
        }
        if let Some(key) = authority::ticket_key(shared, &view)? {
            let holder =
                view.get::<Servers>(&worker).map_err(shared.stops())?.unwrap_or_default().key;
            authority::add_tickets(&key, &holder, &mut request.sources, Right::Read);
            authority::add_tickets(&key, &holder, request.target.as_mut_slice(), Right::Write);
        }
        Ok(())
    }

    /// Whether the chunk is sealed, and has all its shards and copies where they survive what they
    /// should.
    pub fn is_safe(&self, id: ChunkId) -> Result<bool, TableError> {
        let view = self.view();
        let servers = chunkservers::views(&self.shared)?;
        let Some(chunk) = view.get::<Chunks>(&id)? else { return Ok(false) };
        let policies = Policies::read(&self.shared, &view)?;
        let bad = bad_replicas::known_bad(&self.shared, &chunk);
        let regions = policies.of(&chunk, &servers);
        Ok(chunk.state() == pb::ChunkState::Sealed
            && mooseng_placement::health(&chunk, &servers, &bad).missing == 0
            && regions.behind(&chunk, &bad).next().is_none()
            && !(regions.policy.survive_region && regions.is_misplaced(&chunk)))
    }

    /// Whether the chunk has enough good shards to be read.
    pub fn is_readable(&self, chunk: &pb::Chunk) -> Result<bool, TableError> {
        let bad = self.shared.leader_state().bad.lost(chunk.id);
        Ok(mooseng_placement::health(chunk, &chunkservers::views(&self.shared)?, &bad).spare >= 0)
    }

    /// Waits until the limit of speed allows so many bytes. ECANCELED if moves are paused, or the
    /// term has ended.
    pub async fn pace(&self, term: Term, bytes: u64) -> Result<(), Errno> {
        loop {
            let limit = pace::limit(&self.shared);
            if limit == 0 || self.term() != Some(term) {
                return Err(Errno::ECANCELED);
            }
            if self.shared.leader_state().pace.is_open(limit) {
                self.shared.leader_state().pace.charge(bytes);
                return Ok(());
            }
            tokio::time::sleep(ROUND / 4).await;
        }
    }

    /// Seals a chunk that a mount keeps open. The leader's rounds tell its servers.
    pub async fn seal(&self, id: ChunkId) -> Result<(), Errno> {
        if pace::limit(&self.shared) > 0 {
            seals::expect_seals(&self.shared, &[id]);
            self.commit(Kind::SealChunk(pb::SealChunkCmd { chunk: id.get() })).await?;
        }
        Ok(())
    }

    /// Commits a command. Returns the number in its outcome.
    pub async fn commit(&self, kind: Kind) -> Result<u64, Errno> {
        let (_, _, outcome) = self.shared.propose(kind).await.map_err(|_| Errno::EAGAIN)?;
        Errno::check(outcome.errno)?;
        Ok(if let Some(pb::outcome::Kind::Id(number)) = outcome.kind { number } else { 0 })
    }
}
