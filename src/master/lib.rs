//! The master: a thin shell around the replicated namespace. It answers clients, chunkservers and
//! administrators, and does the background work while it leads.
//!
//! Each part imports only from those before it in this list. All use `Shared` and the leader's
//! state of this file.
//!
//! - `cursor`: where a scan goes on.
//! - `leadership`: whether this master may act as the leader.
//! - `node`: this master's data directory and addresses, and how it recovers.
//! - `chunks`: claims, seals and bad replicas.
//! - `access`: who may make which call; keys and tickets.
//! - `chunkservers`: their registration, heartbeats and full reports.
//! - `mounts`: sessions, operations, queries and leases.
//! - `jobs`: the leader's background work.
//! - `admin`: the calls of administrators.
//! - `rpc`: hands each call to its handler.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;
#[cfg(feature = "sim")]
extern crate madsim_tonic as tonic;

mooseng_core::assert_same_world!();

mod access;
pub mod admin;
mod chunks;
mod chunkservers;
mod cursor;
mod jobs;
mod leadership;
mod mounts;
mod node;
mod rpc;

#[cfg(test)]
mod testing;

pub use jobs::moves::{Backlog, MoverLink};
pub use node::alone::{AloneError, go_alone};
pub use node::export::{SaveError, SavedState, export};
pub use node::restore::{RestoreError, RestorePlan, Restored, restore, vet_restore};
pub use node::superblock::{IdentityError, format, found};

use access::authority;
use chunkservers::power_on::PowerOn;
use mooseng_admission::{Admission, Keeper, Keeping, NotAdmitted, Process};
use mooseng_core::ids::{NodeId, Term, Uuid};
use mooseng_core::latency::Latency;
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::{self, BoxFuture, Disk, Mono, Mutex, MutexGuard};
use mooseng_core::trust::credential::Place;
use mooseng_raft::{Done, FatalHook, Observe, ProposeError, RaftConfig, RaftNode};
use mooseng_tables::TableError;
use mooseng_wire::{Departure, Pool, Refusal, RefusalCode, Server, address};
use mounts::directory_readers::DirectoryReaders;
use mounts::lock_waits::Refused;
use mounts::settle::Sharing;
use mounts::watch::Watches;
use node::superblock::{self, Superblock};
use node::{moves, rejoin, survey};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Most threads that read the tables for reports and counts.
const READERS_ASIDE: usize = 3;

/// Configuration of a master.
#[derive(Clone)]
pub struct MasterConfig {
    /// Address to bind, `host:port`; port 0 picks a free one, and the host may be
    /// [`address::DEFAULT_HOST`].
    pub listen: String,
    /// Addresses at which other processes reach this master, separated by commas; the bound ones if
    /// absent.
    pub advertise: Option<String>,
    /// Id of the cluster that the data directory must belong to; any cluster if absent.
    pub cluster: Option<Uuid>,
    /// Masters to ask for admission when the data directory is empty. Later: addresses to which
    /// masters may have moved.
    pub join: Vec<String>,
    /// As typed. Only the first region counts: a mount is in the region of the master that answers
    /// fastest.
    pub labels: Vec<String>,
    /// Whether a master that joins never votes. The data directory remembers that.
    pub observer: bool,
    /// How the master gets its credential. Without this it talks in clear and answers every caller.
    pub admission: Option<Admission>,
    /// Bounds and times.
    pub limits: Arc<Limits>,
    /// Called when this master can not go on, because its log or tables failed. The process must
    /// then end.
    pub fatal: FatalHook,
    /// Gets every applied command (for simulations).
    pub observe: Option<Observe>,
}

/// Why a master did not start: one line that names the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The master may not use this data directory.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The credential cannot be used, or the cluster does not admit this master.
    #[error("{0}")]
    Credential(String),
    /// This master runs already on another copy of its data directory.
    #[error("{0}")]
    Copy(String),
    /// The address can not be bound.
    #[error("cannot listen on {address}: {error}; choose another address with --listen")]
    Listen {
        /// The address.
        address: String,
        /// The system's reason.
        error: std::io::Error,
    },
    /// The log or the tables can not be opened.
    #[error(transparent)]
    Raft(#[from] mooseng_raft::StartError),
}

/// A running master.
pub struct Master {
    shared: Arc<Shared>,
    server: Server,
    leading: JoinHandle<()>,
    checking: JoinHandle<()>,
    following: JoinHandle<()>,
    _keeping: Option<Keeping>,
    _lock: Box<dyn seam::DiskLock>,
}

/// What the master's tasks share.
pub(crate) struct Shared {
    pub(crate) raft: Arc<RaftNode>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) cluster: Uuid,
    region: String,
    encryption: pb::Encryption,
    steady: survey::Steady,
    reach: access::reach::Reach,
    /// [`Server::is_refusing`]
    is_refusing: Arc<std::sync::atomic::AtomicBool>,
    rest: Mutex<node::succession::Rest>,
    places: Mutex<moves::Places>,
    superblock: Arc<Superblock>,
    fatal: FatalHook,
    leader_state: Mutex<LeaderState>,
    watches: Arc<Watches>,
    sharing: Arc<Sharing>,
    /// Notified when this master has applied an entry of the log.
    applied: Arc<tokio::sync::Notify>,
    readers: Arc<DirectoryReaders>,
    /// One permit for each thread that may read for background work.
    readers_aside: tokio::sync::Semaphore,
    reading: mounts::reading::Reading,
    refused_locks: Refused,
    monitor: admin::monitor::Monitor,
    power_on: Mutex<PowerOn>,
    latencies: Latencies,
    neighbours: Mutex<mounts::fairness::Neighbours>,
    backups: admin::Backups,
    taking: jobs::snapshots::Taking,
    new_quotas: jobs::new_quotas::NewQuotas,
    volume_work: jobs::volumes::Work,
    /// Held while a change of the roster is under way.
    roster_turn: tokio::sync::Mutex<()>,
}

/// How long this master has taken to answer mounts.
#[derive(Debug, Default)]
pub struct Latencies {
    /// Batches of operations, until they were applied.
    pub batches: Latency,
    /// Calls with queries.
    pub queries: Latency,
}

/// What the leader knows beyond the log: when it last heard from each chunkserver and session, and
/// what its jobs have found out. Each part belongs to the file that declares its type.
///
/// A new term begins with an empty state. All times to live then start anew, so that a new leader
/// does not expire a session that the old one has just kept alive (invariant B2).
#[derive(Default)]
struct LeaderState {
    /// Raft term in which this state was collected; it is discarded when the term changes.
    term: Term,
    stalls: leadership::Stalls,
    bad: chunks::bad_replicas::BadReplicas,
    claims: chunks::claims::Claims,
    due: chunks::due::Due,
    leaving: chunks::leaving::Leaving,
    unsent_seals: chunks::seals::UnsentSeals,
    succession: node::succession::Succession,
    outdone: node::succession::Outdone,
    newest_key: access::authority::NewestKey,
    signed: access::gate::Signed,
    beats: chunkservers::beats::Beats,
    holders: chunkservers::clones::Holders,
    reports: chunkservers::reports::Reports,
    strays: chunkservers::strays::Strays,
    silent_regions: chunkservers::silent_regions::SilentRegions,
    sessions: mounts::sessions::LiveSessions,
    departures: mounts::departures::Departures,
    terms: mounts::terms::KnownTerms,
    cleared: mounts::recall::Cleared,
    room: mounts::space::Room,
    loads: mounts::loads::Loads,
    parts: mounts::rates::Parts,
    logged: mounts::logged::Logged,
    /// `None` before the first audit.
    audited: Option<jobs::audit::Findings>,
    repair: jobs::repair::RepairState,
    balance: jobs::balance::Balance,
    tiering: jobs::tiers::Tiering,
    backlog: Backlog,
    streams: mounts::open_chunk::Streams,
    pace: jobs::pace::Pace,
    links: jobs::transfer::Links,
    garbage: jobs::garbage::GarbageState,
    history: jobs::history::HistoryState,
    demand: mounts::space::Demand,
    room_made: jobs::room::RoomState,
    summed: jobs::usage::Summed,
    punch: jobs::punch::PunchState,
    waiting: admin::Waiting,
    counting: admin::monitor::census::Counting,
}

impl LeaderState {
    /// Replaces the state of an earlier term by that of a new one.
    fn begin(&mut self, term: Term) {
        let now = leadership::clock();
        // This leader may have answered calls before its first background round. Seals that those
        // calls have left to the background work must not get lost.
        let unsent_seals = self.unsent_seals.carry_over();
        let stalls = self.stalls;
        let newest_key = self.newest_key;
        *self = LeaderState { term, stalls, unsent_seals, newest_key, ..LeaderState::default() };
        self.stalls.confirmed(now);
        self.restart_clocks(now);
    }

    /// Starts the times to live of all servers and sessions anew (invariant B2).
    fn restart_clocks(&mut self, now: Mono) {
        self.beats.restart_clocks(now);
        self.sessions.restart_clocks(now);
    }
}

impl Shared {
    /// Starts Raft as the member that the superblock names.
    async fn start(
        config: &MasterConfig,
        disk: &Arc<dyn Disk>,
        member: &pb::MasterSuperblock,
        server: &Server,
        pool: &Arc<Pool>,
    ) -> Result<Arc<Shared>, StartError> {
        let cluster = Uuid::from_bytes(&member.cluster).ok_or(IdentityError::Corrupt {
            dir: disk.describe(),
            what: "the cluster id is not 16 bytes long".to_owned(),
        })?;
        let incarnation = superblock::incarnation(disk, member)?;
        server.set_identity(superblock::on_the_wire(member));
        pool.set_identity(superblock::on_the_wire(member));
        let superblock = Superblock::new(disk.clone(), member.clone());
        let running = Arc::new(OnceLock::new());
        let fatal = noting_damage(config.fatal.clone(), superblock.clone(), running.clone());
        let watches = Arc::new(Watches::default());
        let readers = Arc::new(DirectoryReaders::new(&config.limits));
        let sharing = Arc::new(Sharing::default());
        let observers = (watches.clone(), sharing.clone(), readers.clone(), config.observe.clone());
        let blocks_max = config.limits.share_blocks_max;
        let applied = Arc::new(tokio::sync::Notify::new());
        let feed_readers = applied.clone();
        let observe: Observe = Arc::new(move |applied| {
            let (watches, sharing, readers, other) = &observers;
            // A grant of a lock must not overtake the notices of its entry (invariant F8).
            sharing.applied(applied, blocks_max);
            watches.applied(applied);
            readers.applied(applied);
            feed_readers.notify_waiters();
            other.iter().for_each(|observe| observe(applied));
        });
        let raft_config = RaftConfig {
            fatal: fatal.clone(),
            observe: Some(observe),
            ..raft_config(config, member, cluster, incarnation, disk)
        };
        let raft = RaftNode::start(raft_config, pool.clone()).await?;
        _ = running.set(Arc::downgrade(&raft));
        let pool = pool.clone();
        let limits = config.limits.clone();

        Ok(Arc::new(Shared {
            raft,
            pool,
            limits,
            cluster,
            region: pb::region_of(&config.labels).to_owned(),
            encryption: disk.device().encryption,
            steady: survey::Steady::default(),
            reach: Default::default(),
            is_refusing: server.is_refusing(),
            rest: Mutex::default(),
            places: Mutex::default(),
            superblock,
            fatal,
            leader_state: Mutex::default(),
            watches,
            sharing,
            applied,
            readers,
            readers_aside: tokio::sync::Semaphore::new(READERS_ASIDE),
            reading: Default::default(),
            refused_locks: Refused::default(),
            monitor: Default::default(),
            power_on: Mutex::default(),
            latencies: Latencies::default(),
            neighbours: Mutex::default(),
            backups: Default::default(),
            taking: Default::default(),
            new_quotas: Default::default(),
            volume_work: Default::default(),
            roster_turn: Default::default(),
        }))
    }

    fn leader_state(&self) -> MutexGuard<'_, LeaderState> {
        self.leader_state.lock()
    }

    /// Commits a command, and waits until this master has applied it. Returns the entry's term and
    /// index, and the outcome.
    fn propose(
        &self,
        kind: pb::proposal::Kind,
    ) -> impl Future<Output = Result<Done, ProposeError>> {
        self.raft.propose(pb::Proposal { kind: Some(kind) })
    }

    /// Reads the tables for background work, on another thread. After an error of the tables this
    /// master serves no more.
    async fn aside<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, TableError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let _turn = self.readers_aside.acquire().await;
        let stopping = || Refusal::new(RefusalCode::ShuttingDown, "this master is shutting down");
        self.raft.read_aside(read).await.ok_or_else(stopping)?.map_err(self.stops())
    }

    /// Quarantines or ends this master, because its tables could not be read. The error itself is
    /// never sent as a reply (invariant C2).
    pub(crate) fn broken(&self, error: &TableError) -> Refusal {
        self.raft.tables_failed(error);
        let text =
            "this master has stopped serving because its metadata database failed: see its log";
        Refusal::new(RefusalCode::ShuttingDown, text)
    }

    /// [`Shared::broken`] for `map_err`.
    pub(crate) fn stops(&self) -> impl Fn(TableError) -> Refusal + Copy {
        move |error| self.broken(&error)
    }
}

impl Master {
    /// Starts on a data directory that [`format()`] prepared, or on an empty one if there are
    /// masters to join. Its tasks run on the current runtime.
    pub fn start(
        config: MasterConfig,
        disk: Arc<dyn Disk>,
    ) -> BoxFuture<'static, Result<Master, StartError>> {
        Box::pin(Master::open(config, disk))
    }

    async fn open(mut config: MasterConfig, disk: Arc<dyn Disk>) -> Result<Master, StartError> {
        let lock = superblock::lock(&disk)?;
        let mut member = superblock::load(&disk, &config)?;
        if member.set_aside {
            rejoin::start_empty(&disk, &mut member, &config.limits)?;
        }
        let (pool, keeping) = enter(&config, &disk, &member).await?;
        config.labels = superblock::settle_labels(&disk, &mut member, &config.labels)?;
        pool.set_region(pb::region_of(&config.labels));
        let trust = pool.trust();
        moves::refuse_copy(&config, &disk, &member, &pool).await?;
        // The port is bound first, because the other masters are told the bound address. Calls that
        // arrive before Raft has started are refused as NotLeader.
        let known = superblock::on_the_wire(&member);
        let listen = address::to_bind(&config.listen, trust);
        let failed = |error| StartError::Listen { address: listen.clone(), error };
        let router = rpc::Router::new(trust.clone(), pool.region(), config.limits.network_threads);
        let router = Arc::new(router.map_err(failed)?);
        let server = Server::start(&listen, known, config.limits.clone(), router.clone());
        let server = server.await.map_err(failed)?;
        let advertise = config.advertise.as_deref().unwrap_or_default();
        let mut own = address::Own::new(advertise, server.local_addr());
        let addresses = take_address(&config, &disk, &mut member, &pool, &mut own).await?;
        // Damage was found while the master last ran. It asks the group once to admit it under a
        // new number. If no master answers, it starts with its own files, which may still be
        // usable. The next start asks again, because the group may have admitted it although the
        // reply was lost.
        if !member.damage.is_empty() {
            let why = member.damage.clone();
            rejoin::rejoin(&disk, &mut member, &config, trust, &why, Duration::ZERO).await?;
        }
        // A copy of the tables needs one sound master, and a new number needs a leader. The other
        // masters may still be booting, so both are tried in turns.
        let give_up = seam::now() + rejoin::PATIENCE;
        let shared = loop {
            let error = match Shared::start(&config, &disk, &member, &server, &pool).await {
                Err(StartError::Raft(error)) if error.is_damage() => error,
                started => break started?,
            };
            let why = error.to_string();
            if rejoin::rejoin(&disk, &mut member, &config, trust, &why, rejoin::TURN).await? {
                break Shared::start(&config, &disk, &member, &server, &pool).await?;
            }
            if seam::now() >= give_up || rejoin::peers(&member, &config).is_empty() {
                return Err(error.into());
            }
        };
        shared.places.lock().own = moves::Presence::new(addresses);
        // If the tables cannot be read, `Shared::broken` has dealt with that.
        let _ = authority::follow(&shared);
        router.open(shared.clone());
        let leading = seam::spawn(jobs::run(shared.clone()));
        let following = seam::spawn(moves::Follower::new(shared.clone(), own, config.join).run());
        let checked = shared.clone();
        let checking = seam::spawn(async move {
            let monitoring = admin::monitor::run(checked.clone());
            tokio::join!(biased; monitoring, mounts::space::promise_room(&checked));
        });
        Ok(Master { shared, server, leading, checking, following, _keeping: keeping, _lock: lock })
    }

    /// The address that clients and chunkservers use; the first one if there are several.
    pub fn address(&self) -> String {
        let first = self.shared.places.lock().own.addresses.first().cloned();
        first.unwrap_or_else(|| self.shared.superblock.member().address)
    }

    /// What this master believes about its cluster.
    pub fn trust(&self) -> &Arc<mooseng_core::trust::Trust> {
        self.shared.pool.trust()
    }

    /// This master's id in the group.
    pub fn node(&self) -> NodeId {
        self.shared.raft.node()
    }

    /// The cluster's id.
    pub fn cluster(&self) -> Uuid {
        self.shared.cluster
    }

    /// The Raft node, for administration and simulations.
    pub fn raft(&self) -> &Arc<RaftNode> {
        &self.shared.raft
    }

    /// On the leader: how far the copies in each region were behind a short while ago.
    pub fn copies_behind(&self) -> Vec<pb::RegionStatus> {
        self.shared.leader_state().audited.iter().flat_map(|it| it.lag.regions()).collect()
    }

    /// How long this master has taken to answer mounts.
    pub fn latencies(&self) -> &Latencies {
        &self.shared.latencies
    }

    /// The administration of the cluster through this master.
    pub fn admin(&self) -> admin::Admin {
        admin::Admin::new(self.shared.clone())
    }

    /// What `mover::run` needs. Without a mover the cluster neither compacts nor converts while
    /// this master leads. Stop it before the master.
    pub fn mover_link(&self) -> MoverLink {
        MoverLink { shared: self.shared.clone(), master: seam::Spawner::current() }
    }

    /// Must be called if this is the master's first start since its host has booted.
    pub fn note_power_on(&self) {
        *self.shared.power_on.lock() = PowerOn::Leaderless(self.shared.raft.applied());
    }

    /// The wait that comes before an orderly [`Master::stop`].
    pub fn departure(&self) -> Departure {
        let voters = self.shared.raft.members().into_iter().filter(|member| member.voter);
        let masters = voters.map(|member| member.address).collect();
        Departure { pool: self.shared.pool.clone(), masters, quorum: self.shared.raft.quorum() }
    }

    /// Stops answering and closes the log. Every acknowledged operation is durable already.
    pub async fn stop(self) {
        self.leading.abort();
        self.checking.abort();
        self.following.abort();
        self.shared.watches.stop();
        self.server.stop().await;
        self.shared.raft.shutdown().await;
    }
}

/// Loads the master's credential. A new master waits here until it is admitted. Returns the pool
/// for its calls.
async fn enter(
    config: &MasterConfig,
    disk: &Arc<dyn Disk>,
    member: &pb::MasterSuperblock,
) -> Result<(Arc<Pool>, Option<Keeping>), StartError> {
    let mut known = superblock::on_the_wire(member);
    let limits = config.limits.clone();
    let Some(admission) = config.admission.clone() else {
        return Ok((Pool::new(known, limits), None));
    };
    known.cluster = known.cluster.or(config.cluster);
    let mut process = Process::new(known, rejoin::peers(member, config), limits);
    let incarnation = member.incarnation.clone();
    (process.claim, process.places) =
        (Arc::new(move || incarnation.clone()), vec![Place::on(disk)]);
    let mut keeper = Keeper::load(admission, process).map_err(StartError::Credential)?;
    if member.node == 0 {
        let refused = |why| {
            StartError::Credential(format!("this master was not admitted to the cluster: {why}"))
        };
        // The first reason goes to the log, because the start would otherwise be silent for a
        // minute.
        match keeper.enter(superblock::JOIN_DEADLINE / 12).await {
            Err(why @ NotAdmitted::Unreachable(_)) => {
                tracing::warn!("this master has not been admitted to the cluster yet: {why}");
                keeper.enter(superblock::JOIN_DEADLINE).await
            }
            decided => decided,
        }
        .map_err(refused)?;
    }
    Ok((keeper.pool().clone(), Some(keeper.spawn())))
}

/// Returns the master's addresses. A new master joins its group under the first one. Any other
/// keeps the address that its group knows in `member`, until the group has recorded a new one.
async fn take_address(
    config: &MasterConfig,
    disk: &Arc<dyn Disk>,
    member: &mut pb::MasterSuperblock,
    pool: &Arc<Pool>,
    own: &mut address::Own,
) -> Result<Vec<String>, IdentityError> {
    let in_group = !member.peers.is_empty() || !member.founder;
    // The configuration of an only master names that master itself, mostly as 127.0.0.1. The route
    // to this "peer" would put the loopback address into the first tokens.
    let peers = match in_group {
        true => [rejoin::peers(member, config), pool.trust().addresses()].concat(),
        false => Vec::new(),
    };
    let addresses = moves::look(own, &member.address, in_group, &peers).await;
    let first = addresses.first().cloned().unwrap_or_else(|| own.loopback());
    if member.node == 0 {
        superblock::join(disk, member, config, pool, &first).await?;
    } else if member.address.is_empty() {
        member.address = first;
        superblock::store(disk, member)?;
    }
    pool.trust().routes().set_displaced(in_group && !addresses.contains(&member.address));
    Ok(addresses)
}

/// Makes the hook that is called when this master can not go on. If its log or tables are damaged,
/// the hook first records that in the superblock, so that the next start asks the group to admit
/// this master anew ([`rejoin`]). `running` is the Raft node once it has started.
fn noting_damage(
    fatal: FatalHook,
    superblock: Arc<Superblock>,
    running: Arc<OnceLock<Weak<RaftNode>>>,
) -> FatalHook {
    Arc::new(move |why| {
        let raft = running.get().and_then(Weak::upgrade);
        if let Some(what) = raft.and_then(|raft| raft.corruption()) {
            superblock.note_damage(&what);
        }
        fatal(why);
    })
}

fn raft_config(
    config: &MasterConfig,
    member: &pb::MasterSuperblock,
    cluster: Uuid,
    incarnation: Uuid,
    disk: &Arc<dyn Disk>,
) -> RaftConfig {
    RaftConfig {
        node: NodeId(member.node),
        cluster,
        incarnation,
        address: member.address.clone(),
        peers: rejoin::peers(member, config),
        limits: config.limits.clone(),
        disk: disk.clone(),
        bootstrap: member.founder,
        epoch: member.epoch,
        began_epoch: member.began_epoch,
        restore: member.restore.clone(),
        fatal: config.fatal.clone(),
        observe: config.observe.clone(),
    }
}
