//! The chunkserver: stores the bytes of chunks on its disks.
//!
//! It is a shell around one [`Store`] for each disk. It answers the calls of clients and masters ([`handler`]), reports
//! to the leading master ([`link`]), builds replicas from others ([`rebuild`]) and reads its own to find rot
//! ([`scrub`]). It decides nothing about chunks: the masters' committed state says which replicas exist, how long they
//! are and which are deleted.

mod draining;
mod handler;
mod link;
mod masters;
mod outage;
mod paused;
mod rebuild;
mod report;
mod scrub;
mod term;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
mod tickets;

pub use link::REFUSED_PAUSE;

use crate::admission::{Admission, Keeper, Keeping, NotAdmitted, Process};
use crate::ids::{Incarnation, ServerId, Uuid};
use crate::latency::{Histogram, Latency};
use crate::limits::{Limits, REQUEST_BODY_BYTES_MAX, REQUEST_PAYLOAD_BYTES_MAX};
use crate::pb;
use crate::seam::{self, BoxFuture, Disk, Mutex, rng, work::JoinHandle};
use crate::store::{
    ADOPT_FLAG, Append, Assembled, Claimed, DiskError, ReplicaId, Store, StoreError, Writer, adopt,
    assemble,
};
use crate::trust::Stage;
use crate::trust::credential::Place;
use crate::wire::{Identity, Memory, Pool, Role, Server, address};
use masters::Masters;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use term::Terms;
use tokio::sync::{Semaphore, watch};

/// Configuration of a chunkserver.
#[derive(Clone, Debug)]
pub struct ChunkserverConfig {
    /// Address on which the server listens, `host:port`; port 0 takes a free one, and the host may be
    /// [`address::DEFAULT_HOST`].
    pub listen: String,
    /// Addresses at which masters, clients and other chunkservers reach the server, separated by commas; empty for
    /// those on which it listens.
    pub advertise: String,
    /// Addresses of masters. One that answers is enough to find the leader.
    pub masters: Vec<String>,
    /// Failure domains (rack, room) over which placement spreads the replicas of a chunk.
    pub labels: Vec<String>,
    /// Bounds and intervals.
    pub limits: Arc<Limits>,
    /// The cluster that the server must belong to; `None` accepts that of the masters at the first registration.
    pub cluster: Option<Uuid>,
    /// Registered disks that are lost for good. Any other registered disk that is missing aborts the start.
    pub forget_disks: Vec<Uuid>,
    /// Disks of other servers of the cluster that join this one with their replicas. Unknown ids are ignored.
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
            forget_disks: Vec::new(),
            adopt_disks: Vec::new(),
            admission: None,
        }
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
    #[error("a chunkserver needs at least one data directory: name it under data_dirs")]
    NoDisk,
}

/// A running chunkserver. If it is dropped without [`Chunkserver::stop`], its tasks end a little later.
pub struct Chunkserver {
    shared: Arc<Shared>,
    server: Arc<Server>,
    stop: watch::Sender<bool>,
    refused: watch::Receiver<Option<String>>,
    tasks: Vec<JoinHandle<()>>,
    keeping: Option<Keeping>,
}

/// The state that all parts of a chunkserver share.
struct Shared {
    limits: Arc<Limits>,
    incarnation: Incarnation,
    uuid: Uuid,
    writers: Vec<Arc<Writer>>,
    /// Disks of the replicas whose first append or rebuild is beginning.
    placing: Mutex<BTreeMap<ReplicaId, usize>>,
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
    /// One for each disk.
    scrubs: Vec<Mutex<scrub::Progress>>,
    draining: Mutex<draining::Draining>,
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
    /// Claims the disks and recovers them, while heartbeats tell the masters that the server is starting. Then the
    /// server listens and serves its replicas, and registers with the leader in the background.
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
        if disks.is_empty() {
            return Err(StartError::NoDisk);
        }
        let Assembled { uuid, server, cluster: found, disks } = claim(&config, disks).await?;
        let known = Known { cluster: config.cluster.or(found), server };
        let incarnation = Incarnation(rng::random_u64() | 1);
        let identity = known.identity(incarnation);
        let (refuse, refused) = watch::channel(None);
        let (pool, keeping) = enter(&mut config, identity, uuid, &disks, refuse.clone()).await?;
        let mut masters = Masters::new(&config, pool.clone(), refuse);
        let opening: Vec<_> = disks.iter().map(|d| (d.describe(), d.pulse().clone())).collect();
        let limits = config.limits.clone();
        let announcing = masters.announce_start(server, incarnation, &config.limits, &opening);
        let writers = tokio::select! {
            biased;
            opened = seam::blocking(move || open(disks, &limits)) => opened?,
            never = announcing => match never {},
        };
        pool.set_region(pb::region_of(&crate::placement::labels::settle(&config.labels, &[], &[])));
        let shared = Arc::new(Shared {
            limits: config.limits.clone(),
            incarnation,
            uuid,
            terms: Terms::load(writers[0].store()),
            tickets: tickets::Tickets::default(),
            scrubs: writers.iter().map(|_| Mutex::default()).collect(),
            writers,
            placing: Mutex::default(),
            draining: Mutex::default(),
            pool,
            known: Mutex::new(known),
            rebuilds: Semaphore::new(config.limits.rebuilds_at_once),
            copies: Semaphore::new(config.limits.rebuilds_at_once),
            listens: OnceLock::new(),
            paused: paused::Paused::default(),
            counters: Counters::default(),
        });
        let handler = Arc::new(handler::Answers(shared.clone()));
        let for_disks = shared.writers.len() * (REQUEST_BODY_BYTES_MAX + REQUEST_PAYLOAD_BYTES_MAX);
        let receive_bytes_max = config.limits.receive_bytes_max + for_disks;
        let limits = Arc::new(Limits { receive_bytes_max, ..(*config.limits).clone() });
        let listen = address::to_bind(&config.listen, shared.pool.trust());
        let server = Arc::new(Server::start(&listen, identity, limits, handler).await?);
        _ = shared.listens.set(server.local_addr());
        let (stop, stopped) = watch::channel(false);
        let link = link::Link::new(shared.clone(), &config, server.clone(), masters);
        let mut tasks = vec![seam::spawn(until(stopped.clone(), link.run()))];
        for disk in 0..shared.writers.len() {
            let scrub = scrub::run(shared.clone(), disk);
            tasks.push(seam::spawn(until(stopped.clone(), scrub)));
        }
        Ok(Chunkserver { shared, server, stop, refused, tasks, keeping })
    }

    /// Waits until the masters refuse this server for a reason that waiting does not cure. Returns one line that names
    /// the reason and the remedy. Until it is stopped, the server goes on serving and trying to register.
    pub async fn refused(&self) -> String {
        let mut refused = self.refused.clone();
        let why = match refused.wait_for(Option::is_some).await {
            Ok(why) => why.clone(),
            // The server was stopped, so no refusal will come.
            Err(_) => std::future::pending().await,
        };
        let ids: Vec<String> =
            self.shared.writers.iter().map(|it| it.store().uuid().to_string()).collect();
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
    pub fn trust(&self) -> &crate::trust::Trust {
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
            syncs: self.shared.writers.iter().map(|writer| writer.store().syncs()).sum(),
            pending: self.shared.pending(),
            scrubbed_bytes: value(&counters.scrubbed_bytes),
            latencies: counters.latencies.each_ref().map(Latency::histogram),
        }
    }

    /// The state of each disk.
    pub fn disks(&self) -> Vec<pb::DiskStatus> {
        self.shared.disks()
    }

    /// Answers the requests under way, makes everything durable, and releases the disks.
    pub async fn stop(self) {
        let _ = self.stop.send(true);
        drop(self.keeping);
        for task in self.tasks {
            let _ = task.await;
        }
        // The tasks that held the server have ended, so this is its last reference.
        if let Some(server) = Arc::into_inner(self.server) {
            server.stop().await;
        }
        self.shared.pool.close();
        self.shared.terms.settle().await;
        for writer in &self.shared.writers {
            writer.close().await;
        }
        let stores: Vec<Weak<Store>> =
            self.shared.writers.iter().map(|writer| Arc::downgrade(writer.store())).collect();
        let patience = self.shared.limits.drain_max * 2 + Duration::from_secs(1);
        drop(self.shared);
        let released = async {
            while stores.iter().any(|store| store.strong_count() > 0) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        // Work that no task waits for, such as a read whose caller has gone, may still use a disk.
        if tokio::time::timeout(patience, released).await.is_err() {
            tracing::warn!("stopped while work under way still holds the disks");
        }
    }
}

/// Adopts and forgets disks as configured, and claims all.
async fn claim(
    config: &ChunkserverConfig,
    disks: Vec<Arc<dyn Disk>>,
) -> Result<Assembled, DiskError> {
    let (cluster, moved) = (config.cluster, config.adopt_disks.clone());
    // An adopted disk has a new id, so its old one is missing if it returns to its own server.
    let forget = [&config.forget_disks[..], &moved].concat();
    let has_token = config.admission.as_ref().is_some_and(|it| it.token.is_some());
    let knows_masters = has_token || !config.masters.is_empty();
    seam::blocking(move || {
        adopt(&disks, cluster, &moved, knows_masters)?;
        assemble(disks, cluster, &forget)
    })
    .await
}

/// Loads the server's credential, and keeps it up to date. Returns the pool for the server's calls.
async fn enter(
    config: &mut ChunkserverConfig,
    identity: Identity,
    uuid: Uuid,
    disks: &[Claimed],
    refuse: watch::Sender<Option<String>>,
) -> Result<(Arc<Pool>, Option<Keeping>), StartError> {
    let limits = config.limits.clone();
    let Some(admission) = config.admission.clone() else {
        return Ok((Pool::new(identity, limits), None));
    };
    let process = Process {
        claim: Arc::new(move || uuid.bytes()),
        places: disks.iter().map(|disk| Place::on(disk.disk())).collect(),
        disks: disks.iter().map(Claimed::uuid).collect(),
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
                tracing::warn!("no master has answered for {} s: {why}", patience.as_secs())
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

/// Recovers all disks at the same time.
fn open(disks: Vec<Claimed>, limits: &Arc<Limits>) -> Result<Vec<Arc<Writer>>, DiskError> {
    let open = |disk| Store::open(disk, limits.clone()).map(|s| Writer::new(Arc::new(s)));
    seam::concurrently(disks.len(), disks, open).into_iter().collect()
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

    /// The disk that has this replica.
    fn writer_of(&self, id: ReplicaId) -> Option<&Arc<Writer>> {
        self.disk_of(id).map(|disk| &self.writers[disk])
    }

    fn disk_of(&self, id: ReplicaId) -> Option<usize> {
        self.writers.iter().position(|writer| writer.store().status(id).is_some())
    }

    fn found(&self, id: ReplicaId) -> Result<&Arc<Writer>, StoreError> {
        self.writer_of(id).ok_or(StoreError::NoSuchReplica(id))
    }

    /// Appends to the disk that has the replica, or creates the replica on a disk with room. `memory` is the request's
    /// share of the server's memory, which is freed when the bytes are in the queue of the disk.
    async fn append(&self, append: Append, sync: bool, memory: &Memory) -> Result<u64, StoreError> {
        let id = append.id();
        if let Some(writer) = self.writer_of(id) {
            return append_to(writer, append, sync, memory).await;
        }
        let (writer, _placed) = self.place(id, append.creates().then(|| id.len_max()))?;
        append_to(writer, append, sync, memory).await
    }

    /// The disk that has the replica or is getting it, so that a repeated request puts none on a second disk. Otherwise a disk
    /// with room for `new_bytes`, which counts as getting the replica while the [`Placed`] lives.
    fn place(
        &self,
        id: ReplicaId,
        new_bytes: Option<u64>,
    ) -> Result<(&Arc<Writer>, Option<Placed<'_>>), StoreError> {
        let mut placing = self.placing.lock();
        // A build ends only after its replica is listed, so the builds are searched first.
        let builds = self.writers.iter().position(|writer| writer.store().is_building(id));
        let coming = placing.get(&id).copied().or(builds);
        let coming = coming.filter(|_| crate::guard!(REPEAT_TAKES_SECOND_DISK, true));
        if let Some(disk) = coming.or_else(|| self.disk_of(id)) {
            return Ok((&self.writers[disk], None));
        }
        let disk = self.disk_with_room(new_bytes.ok_or(StoreError::NoSuchReplica(id))?)?;
        placing.insert(id, disk);
        Ok((&self.writers[disk], Some(Placed { shared: self, id })))
    }

    /// A disk for a new replica, chosen at random, weighted by free space. The choice is among the disks that answer
    /// promptly and have `wanted` bytes free. If there are none, it is among all disks with that much room, and if
    /// there are none of these either, among all with any room.
    fn disk_with_room(&self, wanted: u64) -> Result<usize, StoreError> {
        let free =
            |disk| if self.is_draining(disk) { 0 } else { self.writers[disk].store().load().free };
        let free: Vec<u64> = (0..self.writers.len()).map(free).collect();
        let roomy: Vec<u64> = free.iter().map(|f| if *f >= wanted { *f } else { 0 }).collect();
        let answers = |disk: usize| !self.writers[disk].store().lags();
        let prompt = roomy.iter().enumerate().map(|(i, free)| if answers(i) { *free } else { 0 });
        let choices = [prompt.collect(), roomy, free];
        let any = |weights: &Vec<u64>| weights.iter().any(|free| *free > 0);
        let weights = choices.into_iter().find(any).unwrap_or_default();
        // In units of 1 MiB, so that the sum cannot overflow.
        let weights: Vec<u64> = weights.iter().map(|free| free.div_ceil(1 << 20)).collect();
        let sum: u64 = weights.iter().sum();
        if sum == 0 {
            let alive = self.writers.iter().find(|writer| !writer.store().failed());
            let name = self.writers[0].store().describe();
            return Err(match alive {
                Some(writer) => StoreError::NoSpace(writer.store().describe()),
                None => StoreError::DiskFailed(name),
            });
        }
        let mut at = if self.writers.len() > 1 { rng::random_range(0, sum) } else { 0 };
        for (disk, weight) in weights.iter().enumerate() {
            match at.checked_sub(*weight) {
                Some(rest) => at = rest,
                None => return Ok(disk),
            }
        }
        Ok(weights.len() - 1)
    }

    fn disks(&self) -> Vec<pb::DiskStatus> {
        let status = |(disk, writer): (usize, &Arc<Writer>)| {
            let (load, scrub) = (writer.store().load(), *self.scrubs[disk].lock());
            pb::DiskStatus {
                disk: load.disk.0.to_vec().into(),
                total_bytes: load.total,
                free_bytes: load.free,
                failed: load.failed,
                replicas: load.replicas,
                path: writer.store().describe(),
                draining: self.is_draining(disk),
                scrubbed: scrub.checked.unwrap_or(0),
                scrubbing: scrub.checked.is_some(),
                scrub_age_ms: scrub.ended.map(|at| seam::now().since(at).as_millis() as u64),
            }
        };
        self.writers.iter().enumerate().map(status).collect()
    }

    fn pending(&self) -> u64 {
        self.writers.iter().map(|writer| writer.pending() as u64).sum()
    }
}

/// Moves the bytes into the disk's queue, which holds a bounded number of them. From then on they do not count against
/// the server's memory for long requests, so a slow disk leaves that memory to the others.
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

/// Keeps the disk of a new replica in `placing` until that disk knows it, or the request is dropped.
struct Placed<'a> {
    shared: &'a Shared,
    id: ReplicaId,
}

impl Drop for Placed<'_> {
    fn drop(&mut self) {
        self.shared.placing.lock().remove(&self.id);
    }
}
