//! The chunkserver: stores the bytes of chunks on its disks.
//!
//! It is a shell around one [`Store`] for each disk. It answers the calls of clients and masters
//! ([`handler`]), reports to the leading master ([`link`]), builds replicas from others
//! ([`rebuild`]) and reads its own to find rot ([`scrub`]). It decides nothing about chunks: the
//! masters' committed state says which replicas exist, how long they are and which are deleted.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod changes;
mod drives;
mod handler;
mod link;
mod masters;
mod outage;
mod paused;
mod probing;
mod rebuild;
mod report;
mod scrub;
mod spreading;
mod starting;
mod term;
#[cfg(test)]
mod tests;
mod tickets;

pub use link::REFUSED_PAUSE;
pub use starting::Opener;

use drives::{Drives, New};
use masters::Masters;
use mooseng_admission::{Admission, ChangedDisks, Keeper, Keeping, NotAdmitted, Process};
use mooseng_core::ids::{Incarnation, ServerId, Uuid};
use mooseng_core::latency::{Histogram, Latency};
use mooseng_core::limits::{Limits, REQUEST_BODY_BYTES_MAX, REQUEST_PAYLOAD_BYTES_MAX};
use mooseng_core::pb;
use mooseng_core::seam::{self, BoxFuture, Disk, Mutex, rng, work::JoinHandle};
use mooseng_core::trust::Stage;
use mooseng_core::trust::credential::Place;
use mooseng_store::{Append, Assembled, DiskError, DiskList, Store, StoreError, Writer};
use mooseng_wire::ADOPT_FLAG;
use mooseng_wire::{Identity, Memory, Pool, Role, Server, address};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use term::Terms;
use tokio::sync::{Semaphore, watch};

/// Configuration of a chunkserver.
#[derive(Clone, Debug)]
pub struct ChunkserverConfig {
    /// Address on which the server listens, `host:port`; port 0 takes a free one, and the host may
    /// be [`address::DEFAULT_HOST`].
    pub listen: String,
    /// Addresses at which masters, clients and other chunkservers reach the server, separated by
    /// commas; empty for those on which it listens.
    pub advertise: String,
    /// Addresses of masters. One that answers is enough to find the leader.
    pub masters: Vec<String>,
    /// Failure domains (rack, room) over which placement spreads the replicas of a chunk.
    pub labels: Vec<String>,
    /// Bounds and intervals.
    pub limits: Arc<Limits>,
    /// The cluster that the server must belong to; `None` accepts that of the masters at the first
    /// registration.
    pub cluster: Option<Uuid>,
    /// The data directories, unless [`Chunkserver::start`] gets open disks.
    pub dirs: Vec<PathBuf>,
    /// Opens these, and those that an administrator adds later.
    pub opener: Option<Opener>,
    /// Says with the remedy why a directory that an administrator adds is no place for replicas. It
    /// may block.
    pub unfit: Option<fn(&Path) -> Option<String>>,
    /// The kinds of the disks in these directories. An empty path stands for all others.
    pub kinds: Vec<(PathBuf, String)>,
    /// The same for all chunkservers of one machine; empty if that is not known.
    pub machine: String,
    /// Registered disks that are lost for good.
    pub forget_disks: Vec<Uuid>,
    /// Disks of other servers of the cluster that join this one with their replicas. Unknown ids
    /// are ignored.
    pub adopt_disks: Vec<Uuid>,
    /// How the server gets its credential. Without this it talks in clear and answers every caller.
    pub admission: Option<Admission>,
}

impl Default for ChunkserverConfig {
    fn default() -> ChunkserverConfig {
        ChunkserverConfig {
            listen: "127.0.0.1:9422".into(),
            advertise: String::new(),
            masters: vec!["127.0.0.1:9420".into()],
            labels: Vec::new(),
            limits: Arc::new(Limits::production()),
            cluster: None,
            dirs: Vec::new(),
            opener: None,
            unfit: None,
            kinds: Vec::new(),
            machine: String::new(),
            forget_disks: Vec::new(),
            adopt_disks: Vec::new(),
            admission: None,
        }
    }
}

impl ChunkserverConfig {
    /// The kind that the settings give this directory, or with "" all others.
    fn kind_of(&self, dir: &str) -> Option<&str> {
        self.kinds.iter().rfind(|(named, _)| named == Path::new(dir)).map(|(_, kind)| kind.as_str())
    }
}

/// Why a chunkserver did not start, in one line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A disk cannot be used.
    #[error("{0}")]
    Disk(#[from] DiskError),
    /// The port cannot be listened on.
    // The error begins with "listen on".
    #[error("cannot {0}; choose another address with --listen")]
    Listen(#[from] std::io::Error),
    /// The credential cannot be used, or the cluster does not admit this server.
    #[error("{0}")]
    Credential(String),
    /// No data directory was given.
    #[error("a chunkserver needs at least one data directory: set data_dirs")]
    NoDisk,
}

/// A running chunkserver. If it is dropped without [`Chunkserver::stop`], its tasks end a little
/// later.
pub struct Chunkserver {
    shared: Arc<Shared>,
    server: Arc<Server>,
    stop: watch::Sender<bool>,
    refused: watch::Receiver<Option<String>>,
    keeping: Option<Keeping>,
}

/// The state that all parts of a chunkserver share.
struct Shared {
    limits: Arc<Limits>,
    incarnation: Incarnation,
    uuid: Uuid,
    config: ChunkserverConfig,
    drives: Arc<Mutex<Arc<Drives>>>,
    /// Locked during a change of the disks.
    list: tokio::sync::Mutex<DiskList>,
    credential_places: ChangedDisks,
    placing: Mutex<drives::Placing>,
    has_tiers: AtomicBool,
    /// The background tasks, which end when this says so.
    stopped: watch::Receiver<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    pool: Arc<Pool>,
    terms: Terms,
    tickets: tickets::Tickets,
    known: Mutex<Known>,
    /// One permit for each further rebuild that may run.
    rebuilds: Semaphore,
    /// The same for the mover's copies, which must not keep a repair waiting.
    copies: Semaphore,
    /// The address at which the server listens.
    listens: OnceLock<SocketAddr>,
    paused: paused::Paused,
    counters: Counters,
}

/// Cluster and number of this server; `None` until it has registered for the first time.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    cluster: Option<Uuid>,
    server: Option<ServerId>,
}

#[derive(Default)]
struct Counters {
    appends: AtomicU64,
    appended_bytes: AtomicU64,
    reads: AtomicU64,
    read_bytes: AtomicU64,
    /// Reads answered from memory, on the connection's task.
    resident_reads: AtomicU64,
    rebuilds: AtomicU64,
    scrubbed_bytes: AtomicU64,
    /// Of appends, syncs and reads.
    latencies: [Latency; 3],
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Appends acknowledged.
    pub appends: u64,
    /// Bytes appended.
    pub appended_bytes: u64,
    /// Reads answered.
    pub reads: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Reads answered from memory, without waiting for a disk.
    pub resident_reads: u64,
    /// Replicas rebuilt here.
    pub rebuilds: u64,
    /// fdatasyncs of replicas.
    pub syncs: u64,
    /// Requests waiting for a disk.
    pub pending: u64,
    /// Bytes that scrubs have checked.
    pub scrubbed_bytes: u64,
    /// How long appends, syncs and reads have taken.
    pub latencies: [Histogram; 3],
}

fn add(counter: &AtomicU64, by: usize) {
    counter.fetch_add(by as u64, Ordering::Relaxed);
}

impl Chunkserver {
    /// Claims the disks and recovers them, while heartbeats tell the masters that the server is
    /// starting. Then the server listens and serves its replicas, and registers with the leader in
    /// the background.
    pub fn start(
        config: ChunkserverConfig,
        disks: Vec<Arc<dyn Disk>>,
    ) -> BoxFuture<'static, Result<Chunkserver, StartError>> {
        Box::pin(Chunkserver::open(config, disks))
    }

    async fn open(
        mut config: ChunkserverConfig,
        disks: Vec<Arc<dyn Disk>>,
    ) -> Result<Chunkserver, StartError> {
        if disks.is_empty() && config.dirs.is_empty() {
            return Err(StartError::NoDisk);
        }
        let found = starting::claim(&config, disks).await?;
        let known = Known { cluster: config.cluster.or(found.cluster), server: found.server };
        let incarnation = Incarnation(rng::random_u64() | 1);
        let identity = known.identity(incarnation);
        let (refuse, refused) = watch::channel(None);
        let changed = ChangedDisks::default();
        let (pool, keeping) =
            enter(&mut config, identity, (&found, &changed), refuse.clone()).await?;
        let Assembled { uuid, server, disks, mut missing, list, .. } = found;
        let mut masters = Masters::new(&config, pool.clone(), refuse);
        let opening: Vec<_> = disks.iter().map(|d| (d.describe(), d.pulse().clone())).collect();
        let announcing = masters.announce_start(server, incarnation, &config.limits, &opening);
        let (open, late) = tokio::select! {
            biased;
            opened = starting::open(&config, &list, disks) => opened?,
            never = announcing => never,
        };
        pool.set_region(pb::region_of(&mooseng_core::labels::settle(&config.labels, &[], &[])));
        let sought = Vec::from_iter(missing.iter().map(|disk| disk.path.clone()));
        missing.extend(late.iter().map(|(disk, _)| disk.clone()));
        for disk in &missing {
            tracing::error!("{}: starting without this disk: {}", disk.path, disk.why);
        }
        let (stop, stopped) = watch::channel(false);
        let drives = Arc::new(Mutex::new(Arc::new(Drives { open, missing, version: 0 })));
        let shared = Arc::new(Shared {
            limits: config.limits.clone(),
            incarnation,
            uuid,
            terms: Terms::load(drives.clone()),
            tickets: tickets::Tickets::default(),
            drives,
            list: list.into(),
            credential_places: changed,
            placing: Mutex::default(),
            has_tiers: false.into(),
            stopped,
            tasks: Mutex::default(),
            pool,
            known: Mutex::new(known),
            rebuilds: Semaphore::new(config.limits.rebuilds_at_once),
            copies: Semaphore::new(config.limits.rebuilds_at_once),
            listens: OnceLock::new(),
            paused: paused::Paused::default(),
            counters: Counters::default(),
            config,
        });
        let server = listen(&shared, identity).await?;
        shared.spawn(link::Link::new(shared.clone(), server.clone(), masters).run());
        shared.drives().open.iter().for_each(|drive| shared.tend(drive));
        sought.into_iter().for_each(|path| shared.spawn(changes::look_for(shared.clone(), path)));
        late.into_iter()
            .for_each(|(_, it)| shared.spawn(changes::await_opening(shared.clone(), it)));
        Ok(Chunkserver { shared, server, stop, refused, keeping })
    }

    /// Waits until the masters refuse this server for a reason that waiting does not cure. Returns
    /// one line that names the reason and the remedy. Until it is stopped, the server goes on
    /// serving and trying to register.
    pub async fn refused(&self) -> String {
        let mut refused = self.refused.clone();
        let why = match refused.wait_for(Option::is_some).await {
            Ok(why) => why.clone(),
            // The server was stopped, so no refusal will come.
            Err(_) => std::future::pending().await,
        };
        let ids = Vec::from_iter(self.shared.drives().stores().map(|it| it.uuid().to_string()));
        why.unwrap_or_default().replace(ADOPT_FLAG, &format!("--adopt-disk {}", ids.join(",")))
    }

    /// The address on which the server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// The server's number; `None` until it has registered for the first time.
    pub fn server_id(&self) -> Option<ServerId> {
        self.shared.known().server
    }

    /// The random number of this start, which syncs must name.
    pub fn incarnation(&self) -> Incarnation {
        self.shared.incarnation
    }

    /// What this server believes about its cluster.
    pub fn trust(&self) -> &mooseng_core::trust::Trust {
        self.shared.pool.trust()
    }

    /// The counters of this server.
    pub fn metrics(&self) -> Metrics {
        let counters = &self.shared.counters;
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Metrics {
            appends: value(&counters.appends),
            appended_bytes: value(&counters.appended_bytes),
            reads: value(&counters.reads),
            read_bytes: value(&counters.read_bytes),
            resident_reads: value(&counters.resident_reads),
            rebuilds: value(&counters.rebuilds),
            syncs: self.shared.drives().stores().map(|store| store.syncs()).sum(),
            pending: self.shared.pending(),
            scrubbed_bytes: value(&counters.scrubbed_bytes),
            latencies: counters.latencies.each_ref().map(Latency::histogram),
        }
    }

    /// The state of each disk.
    pub fn disks(&self) -> Vec<pb::DiskStatus> {
        self.shared.drives().statuses()
    }

    /// The wait that comes before an orderly [`Chunkserver::stop`].
    pub fn departure(&self) -> mooseng_wire::Departure {
        let pool = self.shared.pool.clone();
        let mut roster = pool.trust().credential().roster().clone();
        roster.masters.retain(|master| master.voter);
        let listed = Some(roster.addresses()).filter(|listed| !listed.is_empty());
        let masters = listed.unwrap_or_else(|| self.shared.config.masters.clone());
        mooseng_wire::Departure { pool, quorum: masters.len() / 2 + 1, masters }
    }

    /// Answers the requests under way, makes everything durable, and releases the disks.
    pub async fn stop(self) {
        let _ = self.stop.send(true);
        drop(self.keeping);
        let tasks = std::mem::take(&mut *self.shared.tasks.lock());
        for task in tasks {
            let _ = task.await;
        }
        // The tasks that held the server have ended, so this is its last reference.
        if let Some(server) = Arc::into_inner(self.server) {
            server.stop().await;
        }
        self.shared.pool.close();
        self.shared.terms.settle().await;
        for drive in self.shared.drives().open.clone() {
            drive.writer.close().await;
            if !self.shared.limits.probe_period.is_zero() && !drive.store().hangs() {
                // The next start goes on with the scrub.
                seam::blocking(move || drive.probe(None, 1)).await;
            }
        }
        let stores: Vec<Weak<Store>> = self.shared.drives().stores().map(Arc::downgrade).collect();
        let patience = self.shared.limits.drain_max * 2 + Duration::from_secs(1);
        drop(self.shared);
        let released = async {
            while stores.iter().any(|store| store.strong_count() > 0) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        // Work that no task waits for, such as a read whose caller has gone, may still use a disk.
        if tokio::time::timeout(patience, released).await.is_err() {
            tracing::warn!("stopped while unfinished operations were still using the disks");
        }
    }
}

async fn listen(shared: &Arc<Shared>, identity: Identity) -> std::io::Result<Arc<Server>> {
    let handler = Arc::new(handler::Answers(shared.clone()));
    let for_disks =
        shared.drives().ids().len() * (REQUEST_BODY_BYTES_MAX + REQUEST_PAYLOAD_BYTES_MAX);
    let receive_bytes_max = shared.limits.receive_bytes_max + for_disks;
    let limits = Arc::new(Limits { receive_bytes_max, ..(*shared.limits).clone() });
    let listen = address::to_bind(&shared.config.listen, shared.pool.trust());
    let server = Server::start(&listen, identity, limits, handler).await?;
    _ = shared.listens.set(server.local_addr());
    Ok(Arc::new(server))
}

/// Loads the server's credential, and keeps it up to date. Returns the pool for the server's calls.
async fn enter(
    config: &mut ChunkserverConfig,
    identity: Identity,
    (found, changed): (&Assembled, &ChangedDisks),
    refuse: watch::Sender<Option<String>>,
) -> Result<(Arc<Pool>, Option<Keeping>), StartError> {
    let limits = config.limits.clone();
    let Some(admission) = config.admission.clone() else {
        return Ok((Pool::new(identity, limits), None));
    };
    let uuid = found.uuid;
    let missing = found.missing.iter().map(|disk| disk.id);
    let process = Process {
        claim: Arc::new(move || uuid.bytes()),
        places: found.disks.iter().map(|disk| Place::on(disk.disk())).collect(),
        disks: found.disks.iter().map(|disk| disk.uuid()).chain(missing).collect(),
        changed: changed.clone(),
        ..Process::new(identity, config.masters.clone(), limits)
    };
    let mut keeper = seam::blocking(|| Keeper::load(admission, process))
        .await
        .map_err(StartError::Credential)?;
    if config.masters.is_empty() {
        config.masters = keeper.masters();
    }
    let pool = keeper.pool().clone();
    // The default address depends on whether the cluster refuses strangers.
    let mut patience = REFUSED_PAUSE;
    while config.listen.starts_with(address::DEFAULT_HOST) && pool.trust().stage() == Stage::Waiting
    {
        match keeper.enter(patience).await {
            Err(NotAdmitted::Refused(why)) => return Err(StartError::Credential(why)),
            Err(why) => {
                tracing::warn!("no master has responded for {} s: {why}", patience.as_secs())
            }
            Ok(()) => {}
        }
        patience = Duration::from_secs(60);
    }
    Ok((pool, Some(keeper.spawn_with(Box::new(move |why| _ = refuse.send_replace(Some(why)))))))
}

/// Runs `work` until it ends or the chunkserver is stopped or dropped.
async fn until(mut stopped: watch::Receiver<bool>, work: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stop| *stop) => {}
        () = work => {}
    }
}

impl Known {
    fn identity(self, incarnation: Incarnation) -> Identity {
        Identity {
            cluster: self.cluster,
            role: Role::Chunkserver,
            node: self.server.map_or(0, |server| server.0),
            incarnation: incarnation.0,
        }
    }
}

impl Shared {
    fn known(&self) -> Known {
        *self.known.lock()
    }

    fn set_known(&self, known: Known) {
        *self.known.lock() = known;
    }

    /// Starts a task that ends with the server.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.lock().push(seam::spawn(until(self.stopped.clone(), work)));
    }

    /// Appends to the disk that has the replica, or creates the replica on a disk with room.
    /// `memory` is the request's share of the server's memory, which is freed when the bytes are in
    /// the queue of the disk.
    async fn append(
        &self,
        (append, wish): (Append, pb::DiskWish),
        sync: bool,
        memory: &Memory,
    ) -> Result<u64, StoreError> {
        let id = append.id();
        if let Some(writer) = self.writer_of(id) {
            return append_to(&writer, append, sync, memory).await;
        }
        let new = append.creates().then(|| New { bytes: id.len_max(), wish, from: None });
        let (writer, _placed) = self.place(id, new)?;
        append_to(&writer, append, sync, memory).await
    }

    fn pending(&self) -> u64 {
        self.drives().open.iter().map(|drive| drive.writer.pending() as u64).sum()
    }
}

/// Moves the bytes into the disk's queue, which holds a bounded number of them. From then on they
/// do not count against the server's memory for long requests, so a slow disk leaves that memory to
/// the others.
async fn append_to(
    writer: &Arc<Writer>,
    append: Append,
    sync: bool,
    memory: &Memory,
) -> Result<u64, StoreError> {
    let admitted = writer.admit(append)?;
    memory.pass_on();
    writer.append(admitted, sync).await
}
