//! Everything of a mount except FUSE: sessions, caches, write-back, striping, retries.
//!
//! Methods named `*_cached` and `*_buffered` never wait, so a kernel thread may call them directly.
//! The others are asynchronous, each with a deadline. No lock is held across an await.
//!
//! **Floors:** each part imports only from parts before it: `types`, `cause`, `attempts`, `operations`,
//! `masters`, `cache`, `session`, `chunks`, `handles`, `loader`, `writeback`, `early`, `ops`,
//! `kernel`. Only `ops` and this file have methods of [`Client`].

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod attempts;
mod cache;
mod cause;
mod chunks;
pub mod connection;
mod early;
mod handles;
pub mod kernel;
mod loader;
mod masters;
mod operations;
mod ops;
mod session;
#[cfg(test)]
mod tests;
mod types;
mod writeback;

pub use attempts::{Attempt, Way};
pub use cause::{Cause, Wait};
pub use masters::caller::Caller;
pub use masters::caller::as_user;
pub use masters::meter::{Actor, Program};
pub use masters::throttle::{Turn, Use, as_visitor, uncharged};
pub use ops::commands::volumes::{QUOTA, SNAPSHOTS_AFTER, VERDICT, VolumeQuestion};
pub use ops::listing::{ListedEntry, OpenDir};
pub use ops::locks::{LockFound, LockRequest};
pub use ops::moving::{Destination, Donor};
pub use ops::objects::{EnsuredDir, commit_window};
pub use ops::syncing::NotDurable;
pub use types::*;

use cache::Cache;
use cache::closed_extents::bound_open;
use cause::{ErrorLog, Failure, with_cause};
use chunks::disk_cache::DiskCache;
use chunks::fetch::Fetcher;
use chunks::writers::Writers;
use early::Early;
use handles::Handles;
use handles::found_dirs::FoundDirs;
use handles::removals::Removals;
use loader::Loader;
use masters::classes::Classes;
use masters::query::Queries;
use masters::{MasterError, Masters};
use mooseng_admission::{Admission, Keeper, Keeping, NotAdmitted, Process};
use mooseng_core::errno::Errno;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::pb::Greeting;
use mooseng_core::seam;
use mooseng_core::seam::Mutex;
use mooseng_wire::{Identity, Pool, Role};
use session::Session;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use writeback::{Mount, WriteBack};

/// How often the client looks for inodes that it holds and does not use.
const RELEASED_EVERY: Duration = Duration::from_millis(500);
/// How long [`Client::connect`] waits for the first session.
const CONNECT_DEADLINE: Duration = Duration::from_secs(30);
/// Most small objects that are stored at once, with those whose requests were given up.
const SMALL_OBJECTS_MAX: usize = 1024;

/// The client side of one mount.
pub struct Client {
    me: Weak<Client>,
    early: Early,
    writeback: Arc<WriteBack>,
    loader: Arc<Loader>,
    limits: Arc<Limits>,
    runtime: seam::Spawner,
    pool: Arc<Pool>,
    masters: Arc<Masters>,
    cache: Arc<Cache>,
    session: Arc<Session>,
    queries: Arc<Queries>,
    writers: Arc<Writers>,
    fetcher: Arc<Fetcher>,
    handles: Handles,
    removals: Arc<Removals>,
    found_dirs: FoundDirs,
    classes: Arc<Classes>,
    rescues: ops::rescue::Reports,
    errors: ErrorLog,
    /// The last inode whose open has asked the masters.
    last_loaded: AtomicU64,
    walk: Mutex<ops::walks::TreeWalk>,
    /// Whether close(2) waits for the commit in any case.
    sync_close: AtomicBool,
    /// Where the client is mounted.
    dir: OnceLock<String>,
    /// Bounds the small objects whose bytes are on their way.
    small_objects: Arc<tokio::sync::Semaphore>,
    /// The directory that takes the place of the export's root.
    subdir: OnceLock<mooseng_core::ids::InodeId>,
    tasks: Mutex<Vec<tokio::task::JoinHandle<()>>>,
    keeping: Mutex<Option<Keeping>>,
    cluster: Uuid,
}

impl Client {
    /// Finds the leader and opens a session. Background tasks run on the calling tokio runtime.
    ///
    /// The client uses a credential that this user has for the cluster. Without one it logs the
    /// `mooseng admit` that lets it in, and waits for that.
    pub async fn connect(config: ClientConfig) -> Result<Arc<Client>, ConnectError> {
        #[cfg(not(any(feature = "sim", test)))]
        let admission =
            Some(Admission { shelf: mooseng_admission::Shelf::of_user(), ..Admission::default() });
        #[cfg(any(feature = "sim", test))]
        let admission = None;
        Client::connect_with(config, admission).await
    }

    /// [`Client::connect`] with a credential or another way into the cluster. Without any the
    /// client talks in clear.
    pub fn connect_with(
        config: ClientConfig,
        admission: Option<Admission>,
    ) -> seam::BoxFuture<'static, Result<Arc<Client>, ConnectError>> {
        Client::connect_after(config, admission, None)
    }

    /// [`Client::connect_with`] for the successor of a mount's process. If that still runs, the
    /// client joins its session, and must do nothing until [`kernel::Frontend::take_over`]. The
    /// greeting of a process that has crashed has no nonce.
    pub fn connect_after(
        mut config: ClientConfig,
        admission: Option<Admission>,
        predecessor: Option<Greeting>,
    ) -> seam::BoxFuture<'static, Result<Arc<Client>, ConnectError>> {
        Box::pin(async move {
            let (pool, keeper) = enter(&mut config, admission).await?;
            let Greeting { root, crashes, .. } = predecessor.unwrap_or_default();
            let inherited = predecessor.filter(|it| it.nonce != 0);
            let client = Client::connect_over(config, pool, keeper, inherited).await?;
            client.queries.views.follow_crashes(crashes);
            if inherited.is_some() && root != client.root().get() {
                client.subdir.get_or_init(|| mooseng_core::ids::InodeId(root));
            }
            Ok(client)
        })
    }

    /// Connects with the credential of the daemon in whose process the client runs.
    pub async fn connect_as(
        config: ClientConfig,
        trust: Arc<mooseng_core::trust::Trust>,
    ) -> Result<Arc<Client>, ConnectError> {
        let pool = Pool::with_trust(identity(&config), config.limits.clone(), trust);
        Client::connect_over(config, pool, None, None).await
    }

    async fn connect_over(
        config: ClientConfig,
        pool: Arc<Pool>,
        keeper: Option<Keeper>,
        inherited: Option<Greeting>,
    ) -> Result<Arc<Client>, ConnectError> {
        let limits = config.limits.clone();
        let nonce_of: Arc<OnceLock<Weak<Session>>> = Arc::default();
        let keeping = keeper.map(|keeper| keep(keeper, nonce_of.clone()));
        let addresses = config.masters.clone();
        let masters = Arc::new(Masters::new(pool.clone(), limits.clone(), addresses));
        let cache = Arc::new(Cache::new(limits.clone()));
        let until = seam::now() + CONNECT_DEADLINE;
        let unreachable = |error: MasterError| match error {
            MasterError::Refused(why) | MasterError::Denied(why) => ConnectError::Refused(why),
            other => ConnectError::Unreachable {
                masters: config.masters.join(", "),
                reason: other.to_string(),
            },
        };
        let session =
            Session::open(masters.clone(), cache.clone(), (config.host.clone(), inherited), until);
        let session = session.await.map_err(unreachable)?;
        let _ = nonce_of.set(Arc::downgrade(&session));
        let queries = Queries::new(masters.clone());
        let peer = pool.identify(&masters.target(), limits.connect_deadline).await;
        let cluster = peer.ok().and_then(|peer| peer.identity.cluster).or(config.cluster);
        let cluster = cluster.unwrap_or(Uuid([0; 16]));
        let client = Arc::new_cyclic(|me| {
            Client::new(me, masters, cache, session, queries, keeping, cluster)
        });
        if inherited.is_none() {
            client.start();
        }
        let ready = client.classes.refresh(&client.queries).await;
        ready.map_err(|errno| {
            let reason = format!("cannot read storage classes: {errno}");
            match errno {
                Errno::EIO => {
                    ConnectError::Unreachable { masters: config.masters.join(", "), reason }
                }
                _ => ConnectError::Refused(reason),
            }
        })?;
        masters::nearest::locate(&client.masters).await;
        Ok(client)
    }

    /// Builds the owners of the client's state, each from those that it uses.
    fn new(
        me: &Weak<Client>,
        masters: Arc<Masters>,
        cache: Arc<Cache>,
        session: Arc<Session>,
        queries: Arc<Queries>,
        keeping: Option<Keeping>,
        cluster: Uuid,
    ) -> Client {
        let writers = Writers::new(masters.clone(), session.clone());
        let fetcher = Fetcher::new(masters.clone(), queries.clone());
        let classes = Arc::<Classes>::default();
        let removals = Arc::<Removals>::default();
        let loader =
            Arc::new(Loader::new(cache.clone(), session.clone(), queries.clone(), fetcher.clone()));
        let writeback = Arc::new(WriteBack::new(
            me.clone(),
            masters.clone(),
            cache.clone(),
            session.clone(),
            writers.clone(),
            classes.clone(),
            loader.clone(),
        ));
        let early = Early::new(
            masters.clone(),
            cache.clone(),
            session.clone(),
            classes.clone(),
            removals.clone(),
            writeback.clone(),
        );
        Client {
            me: me.clone(),
            early,
            writeback,
            loader,
            limits: masters.limits.clone(),
            runtime: seam::Spawner::current(),
            pool: masters.pool.clone(),
            masters,
            cache,
            session,
            queries,
            writers,
            fetcher,
            handles: Handles::default(),
            removals,
            found_dirs: FoundDirs::default(),
            classes,
            rescues: Default::default(),
            errors: ErrorLog::default(),
            last_loaded: AtomicU64::new(0),
            walk: Mutex::default(),
            sync_close: AtomicBool::new(false),
            dir: OnceLock::new(),
            small_objects: Arc::new(tokio::sync::Semaphore::new(SMALL_OBJECTS_MAX)),
            subdir: OnceLock::new(),
            tasks: Mutex::default(),
            keeping: Mutex::new(keeping),
            cluster,
        }
    }

    fn start(self: &Arc<Client>) {
        let me = self.me.clone();
        let report = move || me.upgrade().map(|client| client.report());
        let me = self.me.clone();
        let flush = move || -> futures_util::future::BoxFuture<'static, bool> {
            let me = me.upgrade();
            Box::pin(async move {
                let Some(client) = me else { return false };
                client.write_back_all().await.is_ok()
            })
        };
        let (masters, session) = (self.masters.clone(), self.session.clone());
        let watch = move || {
            session::watch::run(masters.clone(), session.clone(), report.clone(), flush.clone())
        };
        let (masters, cache, interval) =
            (self.masters.clone(), self.cache.clone(), self.tick_interval());
        let guard_shares = move || {
            let cache = cache.clone();
            async move { cache.shares.guard().await }
        };
        *self.tasks.lock() = vec![
            seam::spawn(seam::keep_running("watch", watch)),
            self.keep_running("leases", ops::return_leases::run),
            self.keep_running("housekeeping", move |client| housekeeping(client, interval)),
            seam::spawn(seam::keep_running("nearest master", move || {
                masters::nearest::run(masters.clone())
            })),
            seam::spawn(seam::keep_running("shares", guard_shares)),
            self.keep_running("far shares", ops::far_shares::run),
            self.keep_running("rescue", ops::rescue::run),
        ];
    }

    /// Starts a long-lived task, and starts it again after a panic.
    fn keep_running<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        task: impl Fn(Weak<Client>) -> F + Send + 'static,
    ) -> seam::work::JoinHandle<()> {
        let me = self.me.clone();
        seam::spawn(seam::keep_running(name, move || task(me.clone())))
    }

    /// Writes everything back, closes the session and stops. Returns the first error of a
    /// write-back, or EIO if the masters did not answer all operations in time.
    pub async fn shutdown(&self) -> Result<(), Errno> {
        let written = self.writeback.commit_at_end().await.and(self.await_rescues().await);
        self.writeback.tidy_at_end().await;
        let answered = self.session.barrier().await;
        self.session.settled().await;
        self.session.close();
        self.cache.shares.end();
        let until = seam::now() + self.limits.operation_deadline.min(Duration::from_secs(10));
        if self.rescues.all().1 > 0 {
            self.session.send_last_report(self.report(), until).await;
        }
        if let Err(error) = self.session.end(until).await {
            tracing::debug!(%error, "cannot close the session; the masters end it when it expires");
        }
        self.stop();
        written.and(answered)
    }

    fn stop(&self) {
        self.session.close();
        self.masters.close();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(tokio::task::JoinHandle::abort);
        self.keeping.lock().take();
        self.pool.close();
    }

    /// Runs work to its end, also if the returned future is dropped or no longer polled.
    pub fn detached<T: Send + 'static, W: Future<Output = Result<T, Errno>> + Send + 'static>(
        &self,
        work: W,
    ) -> impl Future<Output = Result<T, Errno>> + use<T, W> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let work = async move { _ = tell.send(work.await.map_err(Failure::of)) };
        self.runtime.spawn_eager(with_cause(Box::pin(work)));
        async { Ok(told.await.map_err(|_| Cause::Closed)??) }
    }

    /// The cluster that this client is connected to; all zeros if neither a master nor the
    /// configuration has named it.
    pub fn cluster(&self) -> Uuid {
        self.cluster
    }

    /// Whether the masters keep locks on files. Those of version 0.1.0 do not, nor do newer ones in
    /// a group with them.
    pub fn has_locks(&self) -> bool {
        self.session.masters_have(mooseng_core::posix::Feature::Locks)
    }

    /// Lets the nearest master answer at an open, from a state that is at most so old. Then an open
    /// may miss what another mount has created or closed in that time. By default it is zero, and
    /// the leader answers.
    pub fn set_open_age(&self, age: Duration) {
        self.cache.timed.followers.set_open_age(age.min(self.limits.attr_ttl));
    }

    /// Starts a thread that receives the replies to short reads while streams keep the client's own
    /// threads busy (invariant N5).
    pub fn start_thread_for_short_reads(&self) -> std::io::Result<seam::Spawner> {
        self.masters.pool.start_thread_for_short_calls(self.runtime.clone())
    }

    /// Whether a read of this length should run on that thread.
    pub fn is_short_read_beside_stream(&self, len: usize) -> bool {
        len < mooseng_wire::LONG_BYTES && self.masters.pool.has_stream()
    }

    /// Forbids answers with a time to live: the client then uses only what it shares or holds, and
    /// asks no follower.
    pub fn set_exact(&self) {
        self.cache.timed.forbid();
    }

    /// Keeps the data that the client reads on this disk too, at most `bytes_max` of it. Fails with
    /// `WouldBlock` if another client uses the disk for that. Only the first call that succeeds has
    /// an effect.
    pub async fn set_cache(
        &self,
        disk: Arc<dyn seam::Disk>,
        bytes_max: u64,
    ) -> std::io::Result<()> {
        let cluster = self.cluster;
        let cache = seam::blocking(move || DiskCache::open(&*disk, bytes_max, cluster)).await?;
        self.fetcher.disk.get_or_init(|| Arc::new(cache));
        Ok(())
    }

    /// Takes the cache on a disk from a stopped client of this process, which gives its memory up.
    pub fn inherit_cache(&self, stopped: &Client) {
        stopped.drop_caches();
        if let Some(disk) = stopped.fetcher.disk.get() {
            self.fetcher.disk.get_or_init(|| disk.clone());
        }
    }

    /// Sets whether every change waits for the masters, and so is durable when its call returns.
    /// Written bytes still need fsync.
    pub fn set_sync_names(&self, waits: bool) {
        self.masters.answers_late.store(waits, Ordering::Relaxed);
    }

    /// Drops all cached attributes, names, extents and data except uncommitted bytes, for
    /// measurements and tests with cold caches.
    pub fn drop_caches(&self) {
        self.cache.drop_clean();
        self.fetcher.drop_cache();
    }

    /// How many chunks the client keeps open for further writes.
    pub fn open_chunks(&self) -> usize {
        self.writers.open_chunks()
    }

    /// How often written bytes were lost before their commit. The kernel's page cache may still
    /// hold the lost bytes.
    pub fn losses(&self) -> u64 {
        self.cache.dirty.losses()
    }

    /// Names the directory on which this client is mounted, for `mooseng mounts`.
    pub fn set_mount_point(&self, dir: &str) {
        self.dir.get_or_init(|| dir.to_owned());
    }

    /// While `is_stopping` says that the host is shutting down, the servers of stopping hosts wait for the
    /// end of this client.
    pub fn watch_host(&self, is_stopping: impl Fn() -> bool + Send + Sync + 'static) {
        self.masters.is_host_stopping.get_or_init(|| Box::new(is_stopping));
    }

    /// Fixes the client's region. By default it is that of the master that answers fastest.
    pub async fn set_region(&self, region: &str) {
        self.masters.nearest.fix(region);
        masters::nearest::locate(&self.masters).await;
    }

    /// Number of open files.
    pub fn open_files(&self) -> usize {
        self.handles.inodes().len()
    }

    /// What the leader is told about this mount.
    fn report(&self) -> mooseng_core::pb::MountReport {
        let Stats {
            operations, queries, read_bytes, written_bytes, dirty_bytes, lost_bytes, ..
        } = self.stats();
        let (unsaved, unsaved_count) = self.rescues.all();
        mooseng_core::pb::MountReport {
            unsaved,
            unsaved_count,
            version: mooseng_core::limits::VERSION.to_owned(),
            dir: self.dir.get().cloned().unwrap_or_default(),
            usage: self.masters.meter.report(self.masters.grant()),
            is_gateway: self.masters.is_gateway.load(Ordering::Relaxed),
            open_files: self.open_files() as u64,
            dirty_bytes,
            lost_bytes,
            load: Some(mooseng_core::pb::Load { operations, queries, read_bytes, written_bytes }),
            waits: self.writers.counts.waits.take(),
        }
    }

    /// Counters since the start.
    pub fn stats(&self) -> Stats {
        let (operations, batches, sessions) = self.session.counts();
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            operations,
            answered_early: self.session.early(),
            batches,
            sessions,
            sessions_lost: self.session.lost(),
            queries: self.queries.sent(),
            appends: count(&self.writers.counts.appends),
            syncs: count(&self.writers.counts.syncs),
            chunks_lost: count(&self.writers.counts.chunks_lost),
            written_bytes: count(&self.writers.counts.bytes),
            reads: count(&self.fetcher.replicas.counts.reads),
            read_bytes: count(&self.fetcher.replicas.counts.bytes),
            corrupt_reads: count(&self.fetcher.replicas.counts.corrupt),
            degraded_bytes: count(&self.fetcher.replicas.counts.degraded),
            retries: self.masters.retries(),
            dirty_bytes: self.cache.dirty.bytes() as u64,
            failed_writebacks: count(&self.cache.dirty.failed),
            lost_bytes: count(&self.cache.dirty.lost),
            cache_size: self.fetcher.disk.get().map_or(0, |disk| disk.bytes_max),
            cache_read_bytes: self.fetcher.disk.get().map_or(0, |disk| count(&disk.read_bytes)),
            cache_dropped_bytes: self.fetcher.disk.get().map_or(0, |it| count(&it.dropped_bytes)),
            inodes_cached: self.cache.table.len() as u64,
        }
    }

    /// How often housekeeping runs: a quarter of the age at which dirty data is written back,
    /// within bounds.
    fn tick_interval(&self) -> Duration {
        (self.limits.dirty_age_max / 4).clamp(Duration::from_millis(50), Duration::from_millis(250))
    }
}

/// How a new client introduces itself.
fn identity(config: &ClientConfig) -> Identity {
    let incarnation = seam::rng::random_u64();
    Identity { cluster: config.cluster, role: Role::Client, node: 0, incarnation }
}

/// Gets the client's credential, and adds the masters that it names to the configuration.
async fn enter(
    config: &mut ClientConfig,
    admission: Option<Admission>,
) -> Result<(Arc<Pool>, Option<Keeper>), ConnectError> {
    if config.masters.is_empty()
        && admission.as_ref().is_none_or(|given| given.credential.is_none())
    {
        return Err(ConnectError::NoMasters);
    }
    let identity = identity(config);
    let limits = config.limits.clone();
    let Some(admission) = admission else { return Ok((Pool::new(identity, limits), None)) };
    let process = Process::new(identity, config.masters.clone(), limits);
    let mut keeper = Keeper::load(admission, process).map_err(ConnectError::Refused)?;
    if keeper.masters().is_empty() {
        return Err(ConnectError::NoMasters);
    }
    keeper.enter(CONNECT_DEADLINE).await.map_err(|error| match error {
        NotAdmitted::Unreachable(reason) => {
            ConnectError::Unreachable { masters: keeper.masters().join(", "), reason }
        }
        other => ConnectError::Refused(other.to_string()),
    })?;
    config.masters = keeper.masters();
    Ok((keeper.pool().clone(), Some(keeper)))
}

/// Keeps the credential up to date. If the cluster gets its identity later, the masters know the
/// client by its session.
fn keep(mut keeper: Keeper, session: Arc<OnceLock<Weak<Session>>>) -> Keeping {
    keeper.process.claim = Arc::new(move || {
        let nonce = session.get().and_then(Weak::upgrade).map_or(0, |session| session.nonce());
        nonce.to_le_bytes().to_vec().into()
    });
    keeper.spawn()
}

impl Client {
    /// Logs the cause of an EIO that the present task has got, and that a program is about to get.
    pub fn log_error<D: Display>(&self, errno: Errno, operation: &str, file: impl FnOnce() -> D) {
        if errno == Errno::EIO {
            self.errors.log(operation, file);
        }
    }

    /// Runs a call for a program, and logs the cause if it fails with EIO.
    pub async fn logged<T>(
        &self,
        operation: &str,
        file: impl Display,
        call: impl Future<Output = Result<T, Errno>>,
    ) -> Result<T, Errno> {
        let log = |errno: &Errno| self.log_error(*errno, operation, || file);
        with_cause(Box::pin(async { call.await.inspect_err(log) })).await
    }
}

impl Mount for Client {
    fn write_back(&self) -> &WriteBack {
        &self.writeback
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Writes back old data, pins files that stay open, gives back what is not used, and sends queued
/// operations that no caller waits for.
async fn housekeeping(client: Weak<Client>, interval: Duration) {
    let mut released = seam::now();
    loop {
        tokio::time::sleep(interval).await;
        let Some(client) = client.upgrade() else { return };
        client.writeback.advance_all();
        client.writeback.tidy();
        client.writeback.tell_closes();
        client.pin_open_files();
        bound_open(&client.handles.inodes(), client.limits.data_cache_bytes / 2);
        client.writers.retire_due();
        if seam::now().since(released) >= RELEASED_EVERY {
            released = seam::now();
            client.release_idle();
        }
        client.session.kick();
    }
}
