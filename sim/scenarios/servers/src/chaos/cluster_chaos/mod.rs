//! A whole cluster stores files while machines crash, lose power (also all at once) and the network
//! splits. Each client creates, writes, syncs, reads, reopens and removes files of its own. It also
//! reads other clients' files and keeps some of them open while they change. A client that died
//! comes back as a new process, which also reads the files that the old one left.
//!
//! Checked: O2 and O3 (blocks and names), O4, O5, O6 (chunks), O10 (the namespace), O12, O13 (log,
//! votes, chunks), and by O7 that every error has a cause. After healing O7 requires that a master
//! leads, every client is served and all chunks become fully redundant; meanwhile a new mount reads
//! every file. Then all clients work again, now without an error, and each of them writes, syncs
//! and reads a new file from the servers. Everything converges again and is read once more. Not
//! checked: names that two clients write; times.

mod audit;

pub use audit::audit;

use mooseng_chunkserver::REFUSED_PAUSE;
use mooseng_client::{Client, ClientConfig, Handle, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::CELL_BYTES;
use mooseng_core::seam;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::errors::{About, Failed, Since};
use mooseng_sim_world::oracles::ledger::{BLOCK, Floors, Ledger, Look};
use mooseng_sim_world::oracles::liveness::Liveness;
use mooseng_sim_world::oracles::log::Log;
use mooseng_sim_world::oracles::persist_chunks::PersistChunks;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::damage::{DamageKind, damage};
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{NodeContext, Options, Role, World};
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "cluster_chaos",
    about: "a whole cluster stores files through kills, power losses and partitions",
    seeds: 24,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        stats::FSYNCS,
        "states compared",
        "blocks checked",
        "O13 votes checked",
        "O13 commits checked",
        "O13 chunk syncs checked",
        "fault: kill",
        "fault: power loss",
        "fault: blackout",
        "fault: pause",
        "fault: partition",
        "fault: one-way cut",
        "fault: isolation",
        "fault: lag",
        "fault: slow port",
        "fault: slow disk",
        "fault: lost sectors",
        "fault: request lost",
        "fault: reply lost",
        "fault: point",
    ],
    run: |seed| Box::pin(run(seed, None)),
};

pub const LONG: Scenario = Scenario {
    name: "cluster_long",
    about: "cluster_chaos for a minute of simulated time and more",
    seeds: 2,
    must_count: &[stats::OPERATIONS, stats::FSYNCS, "blocks checked", "O6 chunks checked"],
    run: |seed| Box::pin(run(seed, Some(60_000))),
    ..SCENARIO
};

/// Sizes of files and writes, in blocks.
#[derive(Clone, Copy)]
struct Sizes {
    /// The longest file.
    file: usize,
    /// The longest write.
    write: usize,
    /// Whether clients sometimes drop their caches before a read, so that it reaches the servers.
    drops_caches: bool,
}

impl Sizes {
    /// Small sizes for copies. With erasure coding writes are up to two stripes long, because only
    /// whole stripes are erasure-coded.
    fn of(options: &Options) -> Sizes {
        match options.data as usize {
            1 => Sizes { file: 160, write: 80, drops_caches: false },
            data => {
                let stripe = data * CELL_BYTES / BLOCK;
                Sizes { file: 2 * stripe + 160, write: 2 * stripe, drops_caches: true }
            }
        }
    }
}

/// A client works on at most this many files at a time, and keeps at most as many others open for
/// reading.
const OPEN_MAX: usize = 4;
/// Operations that need an answer of the masters, or a lease.
const MASTERS_ANSWER: [&str; 3] = ["create", "reopen", "unlink"];
/// After the faults a client begins one of these operations at least so often.
const ASKS_EVERY_NS: u64 = 1_000_000_000;
/// Open flags.
const READ_WRITE: i32 = 2;
const READ_ONLY: i32 = 0;

async fn run(seed: u64, chaos_ms: Option<u64>) {
    let drawn = options(seed).with_disks().with_ports();
    work(Options { chaos_ms: chaos_ms.unwrap_or(drawn.chaos_ms), ..drawn }).await;
}

/// Options of the run. A quarter of the runs uses erasure coding if there are enough servers; the
/// others keep one to three copies.
pub fn options(seed: u64) -> Options {
    let options = Options::draw(seed).with_points().with_deadline();
    let (data, parity) = match seed % 4 {
        0 => options.draw_layout(),
        _ => (1, options.parity),
    };
    Options { data, parity, ..options }
}

/// The whole run.
pub async fn work(options: Options) {
    work_with(options, |_, _| {}).await;
}

/// The whole run, with the oracles that `more` adds.
pub async fn work_with(options: Options, more: impl FnOnce(&Arc<World>, &Cluster)) {
    let world = World::new(options);
    let cluster = Cluster::default();
    more(&world, &cluster);
    let program = Program::default();
    cluster.appliers.add(Arc::new(program.ledger.clone()));
    let log = Log::watch(&world, &cluster);
    cluster.add(&world);
    world.frames.watch(PersistChunks::new(&world));
    cluster.form(&world).await;
    add_clients(&world, &program);
    let clients = world.names(Role::Client);
    seam::spawn(world.clone().supervise());
    let time = Duration::from_millis(world.options.chaos_ms);
    seam::spawn(damage(world.clone(), Arc::new(log.operator(&world, &cluster)), time));
    chaos(world.clone(), Budget::of(&world), time).await;
    let healed = world.heal().await;
    healed.is_led(|| cluster.leader(&world).is_some()).await;
    let later = until_enough_servers(&world);
    program.liveness.all_served_again(&clients, healed, later).await;
    program.paused.store(true, Ordering::Relaxed);
    tokio::join!(
        audit(&world, &cluster, &program.ledger, 100),
        recovers(&world, &cluster, healed.at_ns)
    );
    work_again(&world, &program, &clients).await;
    for name in world.names(Role::Client) {
        world.kill(&name);
    }
    cluster.converge(&world).await;
    cluster.check_tables(&world);
    chunks::check(&world, &cluster).await;
    audit(&world, &cluster, &program.ledger, 101).await;
    world.count_disk_faults();
}

/// How much longer than usual clients may wait to be served. A machine that lost its disk takes no
/// new chunks until the masters have declared its former server dead and it registers again under a
/// new number. Until then there may be too few servers, if others are being drained.
fn until_enough_servers(world: &World) -> Duration {
    let replaced = [DamageKind::LoseDisk, DamageKind::OldDisk];
    let struck = replaced.iter().any(|kind| stats::get(kind.counter()) > 0);
    if struck { world.limits().server_dead + REFUSED_PAUSE } else { Duration::ZERO }
}

/// Waits until everything is fully redundant again. If a chunkserver is being drained, it must
/// become empty first, and the time for the rest counts from then.
async fn recovers(world: &World, cluster: &Cluster, healed: u64) {
    let since = cluster.empties(world).await.unwrap_or(healed);
    cluster.converge_since(world, since).await;
}

/// All clients work again for a while, and none gets an error.
async fn work_again(world: &World, program: &Program, clients: &[String]) {
    let began = trace::now_ns();
    program.whole_ns.store(began, Ordering::Relaxed);
    program.paused.store(false, Ordering::Relaxed);
    let ms = world.rng("works on").range(200, 1_000);
    tokio::time::sleep(Duration::from_millis(ms)).await;
    program.liveness.all_served(clients, began).await;
    program.proofs.all_served(clients, began).await;
    program.paused.store(true, Ordering::Relaxed);
}

/// The state that all clients share.
#[derive(Clone, Default)]
struct Program {
    ledger: Ledger,
    liveness: Liveness,
    /// Clients that have shown, after everything was fully redundant again, that they can write,
    /// sync and read a new file.
    proofs: Liveness,
    /// The clients do not work while this is set.
    paused: Arc<AtomicBool>,
    /// When everything was fully redundant again; no fault follows. 0 until then.
    whole_ns: Arc<AtomicU64>,
}

fn add_clients(world: &Arc<World>, program: &Program) {
    for number in 1..=world.options.clients {
        let program = program.clone();
        let seed = world.options.seed;
        let sizes = Sizes::of(&world.options);
        mount(world, number, move |context, config| {
            let program = program.clone();
            // The ledger knows each process by its own name.
            let host = format!("{}-{}", context.name, context.incarnation);
            let config = ClientConfig { host, ..config };
            Box::pin(async move {
                program.ledger.lost_unsynced(&format!("{}-", context.name));
                let client = connect(&context, &config).await;
                let name = format!("{} {}", context.name, context.incarnation);
                let rng = Rng::new(seed).fork(&name);
                let looks = Rng::new(seed).fork(&format!("{name} looks"));
                let sync_close = Rng::new(seed).fork(&format!("{name} closes")).chance(1, 3);
                client.set_sync_close(sync_close);
                let open = vec![];
                let held = vec![];
                let files = 0;
                let failures = 0;
                let ledger = program.ledger.clone();
                let ttl = config.limits.attr_ttl;
                let worker = Worker {
                    context,
                    client,
                    ledger,
                    program,
                    rng,
                    looks,
                    looks_until_ns: 0,
                    looked_at: vec![],
                    sync_close,
                    sizes,
                    ttl,
                    open,
                    held,
                    files,
                    failures,
                    proven: false,
                    asked_ns: 0,
                };
                worker.run().await
            })
        });
    }
}

async fn read_whole(
    client: &Arc<Client>,
    inode: InodeId,
    blocks_max: usize,
) -> Result<Vec<u8>, Errno> {
    let handle = client.open(inode, READ_ONLY).await?;
    let read = client.read(handle, 0, blocks_max * BLOCK).await;
    client.release(handle).await;
    Ok(read?.concat())
}

/// A file that this process created and has open.
struct Open {
    name: String,
    inode: InodeId,
    handle: Handle,
    /// The creation or first write that no fsync has confirmed yet.
    unsynced: Option<Since>,
}

/// How an operation ended.
type Ended = Result<(), Failed>;

/// A file, mostly another client's, that is kept open for reading.
struct Held {
    name: String,
    handle: Handle,
    /// The oldest writes that a read may show: those from when it was opened, raised by every read
    /// since.
    floors: Floors,
}

/// The process of a client that works on files.
struct Worker {
    context: NodeContext,
    client: Arc<Client>,
    ledger: Ledger,
    program: Program,
    rng: Rng,
    /// Random numbers for the phases in which it only looks up names.
    looks: Rng,
    /// When the current phase of this kind ends.
    looks_until_ns: u64,
    /// The names that it looks up in this phase.
    looked_at: Vec<String>,
    /// Whether close(2) always waits until the file is durable.
    sync_close: bool,
    sizes: Sizes,
    /// How old cached attributes and entries may be.
    ttl: Duration,
    open: Vec<Open>,
    held: Vec<Held>,
    files: u32,
    /// The last known number of failed write-backs and of losses.
    failures: u64,
    /// Whether it has shown, after everything was fully redundant again, that it can write, sync
    /// and read a new file.
    proven: bool,
    /// When it last began one of [`MASTERS_ANSWER`].
    asked_ns: u64,
}

impl Worker {
    async fn run(mut self) {
        self.context.say("works");
        loop {
            let looks = self.only_looks();
            let pause_ms = if looks { self.looks.range(20, 300) } else { self.rng.range(1, 40) };
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            if self.program.paused.load(Ordering::Relaxed) {
                // A write now would change files while the audit reads them.
                continue;
            }
            if self.context.skips() {
                continue;
            }
            let since = trace::now_ns();
            let (what, ended) = if self.whole_ns().is_some() && !self.proven {
                ("prove", self.prove().await)
            } else if looks {
                ("look", self.look().await)
            } else {
                self.step().await
            };
            if MASTERS_ANSWER.contains(&what) {
                self.asked_ns = since;
            }
            self.note(what, since, ended);
        }
    }

    /// Counts the result of an operation that began at `since`. An error must have a cause.
    fn note(&self, what: &str, since: u64, ended: Ended) {
        let outcome = ended.as_ref().map_err(|failed| failed.errno).copied();
        self.context.did(since, what, &format!("{outcome:?}"));
        match ended {
            Ok(()) => {
                stats::count(stats::OPERATIONS);
                if MASTERS_ANSWER.contains(&what) {
                    self.program.liveness.served_by_mount(&self.context.name, since);
                }
            }
            Err(failed) => {
                stats::count("operations failed");
                self.context.say(&format!("{what} fails: {:?}", failed.errno));
                let world = self.context.world.upgrade().expect("the world outlives its machines");
                failed.judge(&self.context.name, what, &self.client, &world, self.whole_ns());
            }
        }
    }

    /// Whether the client only looks up names now. Sometimes it does so for some seconds, with two
    /// names. The answer to any other request could tell the mount that the directory has changed,
    /// and the mount would drop its old entries. So only such a phase tests how long the mount uses
    /// them.
    fn only_looks(&mut self) -> bool {
        let world = self.context.world.upgrade().expect("the world outlives its machines");
        if world.frames.is_quiet() {
            return false;
        }
        let now = trace::now_ns();
        if now >= self.looks_until_ns && self.looks.chance(1, 60) {
            self.looks_until_ns = now + self.looks.range(1_500, 3_500) * 1_000_000;
            let mut names = self.ledger.newest(8);
            self.looks.shuffle(&mut names);
            names.truncate(2);
            self.looked_at = names;
        }
        now < self.looks_until_ns && !self.looked_at.is_empty()
    }

    async fn look(&mut self) -> Ended {
        let name = self.looks.pick(&self.looked_at).clone();
        self.look_up(&name).await.map(drop)
    }

    /// When everything was fully redundant again; `None` until then.
    fn whole_ns(&self) -> Option<u64> {
        Some(self.program.whole_ns.load(Ordering::Relaxed)).filter(|since| *since > 0)
    }

    fn now(&self) -> Since {
        Since::now(&self.client)
    }

    fn failed(&self, errno: Errno, about: About, name: &str, since: Since) -> Failed {
        let removed = self.ledger.may_be_gone(name);
        Failed { errno, about, name: name.to_owned(), since, removed }
    }

    /// Whether the faults have ended and the client has drawn none of [`MASTERS_ANSWER`] for long.
    /// O7 waits for such an operation, and could not tell a client that asks nothing from one that
    /// is not served.
    fn owes_a_call(&self) -> bool {
        let world = self.context.world.upgrade().expect("the world outlives its machines");
        world.frames.is_quiet() && trace::now_ns() - self.asked_ns > ASKS_EVERY_NS
    }

    async fn step(&mut self) -> (&'static str, Ended) {
        match self.rng.below(100) {
            _ if self.open.is_empty() => ("create", self.create().await),
            _ if self.owes_a_call() => ("reopen", self.reopen().await),
            0..10 if self.open.len() < OPEN_MAX => ("create", self.create().await),
            0..45 => ("write", self.write().await),
            45..65 => ("fsync", self.fsync().await),
            65..80 => ("read", self.read_own().await),
            80..85 => ("read another's", self.read_other().await),
            85..87 => ("hold another's", self.hold_other().await),
            87..90 => ("read what is held", self.read_held().await),
            90..95 => ("reopen", self.reopen().await),
            _ => ("unlink", self.remove().await),
        }
    }

    async fn create(&mut self) -> Ended {
        self.files += 1;
        let name = format!("{}{}", self.own_prefix(), self.files);
        self.ledger.creating(&name);
        let since = self.now();
        let new = NewFile { mode: 0o644, flags: READ_WRITE, ..NewFile::default() };
        let created = self.client.create(ROOT, name.as_bytes(), new).await;
        let (attr, handle) =
            created.map_err(|errno| self.failed(errno, About::Name, &name, since))?;
        self.ledger.created(&name);
        self.open.push(Open { name, inode: InodeId(attr.inode), handle, unsynced: Some(since) });
        Ok(())
    }

    /// Draws one of its open files.
    fn pick(&mut self) -> usize {
        self.rng.index(self.open.len())
    }

    async fn write(&mut self) -> Ended {
        let at = self.pick();
        let short = self.rng.chance(2, 3);
        let (least, end) = if short { (1, 6) } else { (6, self.sizes.write as u64) };
        let count = self.rng.range(least, end) as usize;
        let first = self.rng.index(self.sizes.file - count);
        self.write_at(at, first, count).await
    }

    async fn write_at(&mut self, at: usize, first: usize, count: usize) -> Ended {
        let now = self.now();
        let open = &mut self.open[at];
        let since = *open.unsynced.get_or_insert(now);
        let name = open.name.clone();
        let handle = open.handle;
        let bytes = self.ledger.write(&name, first, count);
        let written = self.client.write(handle, (first * BLOCK) as u64, bytes.into()).await;
        self.stop_using_if_failed(&name, written.map(drop), About::Writing, since)
    }

    async fn fsync(&mut self) -> Ended {
        let at = self.pick();
        self.fsync_of(at).await
    }

    async fn fsync_of(&mut self, at: usize) -> Ended {
        let open = &self.open[at];
        let now = self.now();
        let name = open.name.clone();
        let since = open.unsynced.unwrap_or(now);
        let position = self.ledger.position(&name);
        let synced = self.client.fsync(open.handle, false).await;
        if synced.is_ok() {
            self.ledger.synced(&name, position);
            self.open[at].unsynced = None;
            stats::count(stats::FSYNCS);
        }
        self.stop_using_if_failed(&name, synced, About::Writing, since)
    }

    /// After a failure the client cannot know which un-synced writes are lost, so it stops using
    /// the file.
    fn stop_using_if_failed(
        &mut self,
        name: &str,
        outcome: Result<(), Errno>,
        about: About,
        since: Since,
    ) -> Ended {
        outcome.map_err(|errno| {
            self.ledger.failed(name);
            self.open.retain(|open| open.name != name);
            self.failed(errno, about, name, since)
        })
    }

    async fn read_own(&mut self) -> Ended {
        let at = self.pick();
        let first = self.rng.index(self.sizes.file);
        let count = self.rng.range(1, (self.sizes.file - first) as u64 + 1) as usize;
        self.read_own_at(at, first, count).await
    }

    async fn read_own_at(&mut self, at: usize, first: usize, count: usize) -> Ended {
        let open = &self.open[at];
        let since = self.now();
        let name = open.name.clone();
        let floors = self.ledger.floors(&name);
        let read = self.client.read(open.handle, (first * BLOCK) as u64, count * BLOCK).await;
        let bytes = match read {
            Ok(pieces) => pieces.concat(),
            Err(errno) => {
                return self.stop_using_if_failed(&name, Err(errno), About::Reading, since);
            }
        };
        stats::add("blocks checked", (bytes.len() / BLOCK) as u64);
        self.notice_failures();
        let look = Look { first, asked: count, bytes: &bytes, floors: &floors, own: true };
        self.ledger.check(&self.context.name, &name, &look);
        Ok(())
    }

    /// Writes and syncs a new file and reads it from the servers.
    async fn prove(&mut self) -> Ended {
        let since = trace::now_ns();
        self.create().await?;
        let at = self.open.len() - 1;
        let count = self.sizes.write;
        self.write_at(at, 0, count).await?;
        self.fsync_of(at).await?;
        self.client.drop_caches();
        self.read_own_at(at, 0, count).await?;
        self.proven = true;
        self.program.proofs.served(&self.context.name, since);
        Ok(())
    }

    /// Whether this process wrote the file.
    fn owns(&self, name: &str) -> bool {
        name.starts_with(&self.own_prefix())
    }

    /// How the names of its files begin.
    fn own_prefix(&self) -> String {
        format!("{}-{}-", self.context.name, self.context.incarnation)
    }

    /// Tells the ledger if write-backs have failed since the last call. When a session ends,
    /// un-synced writes are lost at once, before the next fsync reports it.
    fn notice_failures(&mut self) {
        let failures = self.client.stats().failed_writebacks + self.client.losses();
        if std::mem::replace(&mut self.failures, failures) != failures {
            // This includes files that were removed and are still open for reading.
            self.ledger.lost_unsynced(&self.own_prefix());
        }
    }

    async fn read_other(&mut self) -> Ended {
        let names = self.ledger.names();
        let name = self.rng.pick(&names).clone();
        let fresh = self.sizes.drops_caches && self.rng.chance(1, 2);
        if fresh {
            self.client.drop_caches();
        }
        let floors = self.ledger.floors(&name);
        let before = self.ledger.existence(&name);
        let since = self.now();
        let Some(inode) = self.look_up(&name).await? else {
            // If the caches were not dropped, the entry may be as old as its time to live.
            if fresh {
                self.ledger.check_name(&self.context.name, &name, before, false);
            }
            return Ok(());
        };
        let asked = self.sizes.file;
        match read_whole(&self.client, inode, asked).await {
            Ok(bytes) => {
                stats::add("blocks checked", (bytes.len() / BLOCK) as u64);
                self.notice_failures();
                let own = self.owns(&name);
                let look = Look { first: 0, asked, bytes: &bytes, floors: &floors, own };
                self.ledger.check(&self.context.name, &name, &look);
                Ok(())
            }
            Err(Errno::ESTALE | Errno::ENOENT) if self.ledger.may_be_gone(&name) => Ok(()),
            Err(errno) => Err(self.failed(errno, About::Reading, &name, since)),
        }
    }

    /// Looks the name up and checks the result; `None` if it is not found.
    async fn look_up(&mut self, name: &str) -> Result<Option<InodeId>, Failed> {
        let since = self.now();
        let found = match self.client.lookup(ROOT, name.as_bytes()).await {
            Ok(attr) => Some(attr),
            Err(Errno::ENOENT) => None,
            Err(errno) => return Err(self.failed(errno, About::Name, name, since)),
        };
        let who = &self.context.name;
        let size = found.map(|attr| attr.size);
        stats::count("lookups checked");
        self.ledger.check_lookup(who, name, since.ns, size, self.ttl);
        // What a mount has made itself it may find before the masters have applied it.
        if found.is_some() && !self.owns(name) {
            self.ledger.found(name);
        }
        Ok(found.map(|attr| InodeId(attr.inode)))
    }

    async fn hold_other(&mut self) -> Ended {
        if self.held.len() >= OPEN_MAX {
            self.client.release(self.held.remove(0).handle).await;
        }
        let names = self.ledger.names();
        let name = self.rng.pick(&names).clone();
        let floors = self.ledger.floors(&name);
        let Some(inode) = self.look_up(&name).await? else { return Ok(()) };
        let since = self.now();
        let handle = match self.client.open(inode, READ_ONLY).await {
            Ok(handle) => handle,
            Err(Errno::ESTALE | Errno::ENOENT) if self.ledger.may_be_gone(&name) => return Ok(()),
            Err(errno) => return Err(self.failed(errno, About::Name, &name, since)),
        };
        self.held.push(Held { name, handle, floors });
        Ok(())
    }

    /// Reads a file that is kept open. It must show the data from when it was opened or newer, even
    /// if the file has been removed since.
    async fn read_held(&mut self) -> Ended {
        if self.held.is_empty() {
            return Ok(());
        }
        let at = self.rng.index(self.held.len());
        let handle = self.held[at].handle;
        let first = self.rng.index(self.sizes.file);
        let count = self.rng.range(1, (self.sizes.file - first) as u64 + 1) as usize;
        let since = self.now();
        match self.client.read(handle, (first * BLOCK) as u64, count * BLOCK).await {
            Ok(pieces) => {
                let bytes = pieces.concat();
                stats::add("blocks checked", (bytes.len() / BLOCK) as u64);
                self.notice_failures();
                let own = self.owns(&self.held[at].name);
                let held = &mut self.held[at];
                let floors = &held.floors;
                let look = Look { first, asked: count, bytes: &bytes, floors, own };
                let seen = self.ledger.check(&self.context.name, &held.name, &look);
                // This process's own writes may still be lost, so they raise no floor.
                if !own {
                    held.floors.raise(&seen);
                }
                Ok(())
            }
            Err(errno) => {
                // If the session has ended, the pin that kept the file is gone too.
                let held = self.held.remove(at);
                self.client.release(held.handle).await;
                Err(self.failed(errno, About::Reading, &held.name, since))
            }
        }
    }

    async fn reopen(&mut self) -> Ended {
        let at = self.pick();
        let now = self.now();
        let open = &self.open[at];
        let name = open.name.clone();
        let inode = open.inode;
        let handle = open.handle;
        let since = open.unsynced.unwrap_or(now);
        let position = self.ledger.position(&name);
        let flushed = self.client.flush(handle).await;
        match flushed {
            Ok(()) if self.sync_close => self.ledger.synced(&name, position),
            Ok(()) => self.ledger.closed(&name, position),
            Err(_) => {}
        }
        self.client.release(handle).await;
        self.stop_using_if_failed(&name, flushed, About::Writing, since)?;
        let since = self.now();
        match self.client.open(inode, READ_WRITE).await {
            Ok(handle) => {
                let open = &mut self.open[at];
                open.handle = handle;
                if self.sync_close {
                    open.unsynced = None;
                }
                // Otherwise the close may still be writing back, and a later fsync reports if that
                // fails.
                Ok(())
            }
            Err(errno) => self.stop_using_if_failed(&name, Err(errno), About::Name, since),
        }
    }

    async fn remove(&mut self) -> Ended {
        let at = self.pick();
        let Open { name, handle, .. } = self.open.remove(at);
        self.ledger.removing(&name);
        let since = self.now();
        let removed = self.client.unlink(ROOT, name.as_bytes()).await;
        match removed {
            Ok(()) => self.ledger.removed(&name),
            // The name may still exist, but this process never syncs the file again. So its
            // un-synced writes may be lost.
            Err(_) => self.ledger.failed(&name),
        }
        self.client.release(handle).await;
        removed.map_err(|errno| Failed {
            // Only this process removes the file, so its own request is no excuse for ENOENT.
            removed: self.ledger.is_lost(&name),
            ..self.failed(errno, About::Name, &name, since)
        })
    }
}
