//! Several mounts append records to one file in turns. A mount's turn begins when the record before
//! is committed. The mount then waits until the attributes that it has cached expire, and appends.
//! Meanwhile masters and chunkservers die, disks are slow and the network splits. Each mount keeps
//! its descriptor open all the time. In half of the runs the masters follow rules under which the
//! mounts choose the offsets.
//!
//! Checked: O2 and O3 for O_APPEND: every mount reads each acknowledged record completely and only
//! once, in the order of the turns. Not checked: appends at the same time (`shared_log`); mounts
//! that die or lose their session: after the first append that fails no more turns begin.

use mooseng_client::{Client, Handle, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::posix::RULES_0_2;
use mooseng_core::seam::{self, Mutex, MutexGuard};
use mooseng_sim_support::files::READ_ONLY;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{FaultKind, NodeContext, Options, Role, World};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "append_turns",
    about: "mounts append to one file in turns while servers die and the network splits",
    seeds: 16,
    limit: Duration::from_secs(600),
    must_count: &[
        "records appended",
        "times the file was read",
        "fault: kill",
        "fault: power loss",
        "fault: partition",
    ],
    run: |seed| Box::pin(run(seed)),
};

const NAME: &[u8] = b"log";
/// Open flags: O_RDWR and O_APPEND.
const APPEND: i32 = 0o2002;
/// Longest record, bytes. Short records become inline pieces, long ones take several appends to a
/// chunk.
const RECORD_MAX: u64 = 40_000;

#[derive(Default)]
struct State {
    /// Number of the mount whose turn it is.
    mount: u32,
    /// The acknowledged records, one after the other.
    file: Vec<u8>,
    /// Whether an append has failed. Its bytes may follow the acknowledged records.
    uncertain: bool,
    /// Whether no more turns begin.
    over: bool,
    /// Whether a turn is under way.
    busy: bool,
}

#[derive(Clone, Default)]
struct Turns(Arc<Mutex<State>>);

impl Turns {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Whether it is this mount's turn, which then begins.
    fn begins(&self, mount: u32) -> bool {
        let mut state = self.state();
        let begins = state.mount == mount && !state.over;
        state.busy |= begins;
        begins
    }

    /// Ends a turn. The next one is that of the mount `next`.
    fn pass_to(&self, next: u32) {
        let mut state = self.state();
        state.mount = next;
        state.busy = false;
    }
}

async fn run(seed: u64) {
    let drawn = Options::draw(seed);
    let clients = 2 + drawn.clients % 2;
    let chunkservers = drawn.chunkservers.max(drawn.parity + 2);
    let chaos_ms = drawn.chaos_ms * 3;
    let mut options = Options { clients, chunkservers, chaos_ms, ..drawn };
    // A blackout would end the mounts too. Jumps of wall clocks make no difference to appends.
    options.faults.kinds.retain(|k| !matches!(k, FaultKind::Blackout | FaultKind::ClockStep));
    let world = World::new(options);
    let cluster = Cluster::default();
    let turns = Turns::default();
    if !seed.is_multiple_of(2) {
        let masters = 1..=world.options.masters;
        masters.for_each(|number| cluster.install(&format!("m{number}"), RULES_0_2));
    }
    cluster.add(&world);
    cluster.form(&world).await;
    for number in 0..clients {
        let turns = turns.clone();
        let ttl = world.limits().attr_ttl;
        mount(&world, number + 1, move |context, config| {
            let turns = turns.clone();
            Box::pin(async move {
                let client = connect(&context, &config).await;
                let rng = Rng::new(seed).fork(&context.name);
                Mount { context, client, turns, number, clients, ttl, rng }.run().await
            })
        });
    }
    seam::spawn(world.clone().supervise());
    let time = Duration::from_millis(world.options.chaos_ms);
    let budget = Budget { clients: 0, ..Budget::of(&world) };
    chaos(world.clone(), budget, time).await;
    _ = world.heal().await;
    turns.state().over = true;
    for _ in 0..1500 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if !turns.state().busy {
            return audit(&world, &turns).await;
        }
    }
    stuck(Oracle::Availability, "an append is still under way 150 s after healing");
}

/// A new mount reads the whole file.
async fn audit(world: &Arc<World>, turns: &Turns) {
    let number = world.names(Role::Client).len() as u32 + 1;
    let turns = turns.clone();
    let done = Arc::new(Mutex::new(false));
    let finished = done.clone();
    mount(world, number, move |context, config| {
        let turns = turns.clone();
        let finished = finished.clone();
        Box::pin(async move {
            let client = connect(&context, &config).await;
            while let Err(errno) = read_all(&context, &client, &turns).await {
                context.say(&format!("audit: {errno:?}"));
            }
            *finished.lock() = true;
            std::future::pending().await
        })
    });
    for _ in 0..600 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if *done.lock() {
            return;
        }
    }
    stuck(Oracle::Availability, "the file cannot be read 60 s after healing");
}

/// Reads the file and checks O2: it consists of the acknowledged records. Only after a failed
/// append it may be longer.
async fn read_all(context: &NodeContext, client: &Arc<Client>, turns: &Turns) -> Result<(), Errno> {
    let attr = match client.lookup(ROOT, NAME).await {
        Err(Errno::ENOENT) if turns.state().file.is_empty() => return Ok(()),
        other => other?,
    };
    let handle = client.open(InodeId(attr.inode), READ_ONLY).await?;
    let (wanted, uncertain) = {
        let state = turns.state();
        (state.file.clone(), state.uncertain)
    };
    let read = client.read(handle, 0, wanted.len() + 1).await;
    client.release(handle).await;
    let found = read?.concat();
    let same = found.iter().zip(&wanted).take_while(|(a, b)| a == b).count();
    let longer = found.len() > wanted.len() && !uncertain;
    if same < wanted.len() || longer {
        let what = format!(
            "{} reads {} bytes, and only the first {} match the {} bytes that were appended",
            context.name,
            found.len(),
            same,
            wanted.len()
        );
        violation(Oracle::DataIntegrity, what);
    }
    stats::count("times the file was read");
    Ok(())
}

/// One of the mounts that take turns.
struct Mount {
    context: NodeContext,
    client: Arc<Client>,
    turns: Turns,
    number: u32,
    clients: u32,
    ttl: Duration,
    rng: Rng,
}

impl Mount {
    async fn run(mut self) {
        let mut open = None;
        loop {
            tokio::time::sleep(Duration::from_millis(self.rng.range(2, 20))).await;
            if !self.turns.begins(self.number) {
                continue;
            }
            // Afterwards the file size that this mount cached before the last append has expired.
            // The extra fiftieth allows for the drift of its clock.
            tokio::time::sleep(self.ttl + self.ttl / 50).await;
            let handle = match open {
                Some(handle) => handle,
                None => *open.insert(self.open().await),
            };
            self.append(handle).await;
            if self.rng.chance(1, 3)
                && let Err(errno) = read_all(&self.context, &self.client, &self.turns).await
            {
                self.context.say(&format!("read: {errno:?}"));
            }
            self.turns.pass_to((self.number + 1) % self.clients);
        }
    }

    async fn open(&self) -> Handle {
        loop {
            let opened = match self.client.lookup(ROOT, NAME).await {
                Ok(attr) => self.client.open(InodeId(attr.inode), APPEND).await,
                Err(Errno::ENOENT) => {
                    let new = NewFile { mode: 0o644, flags: APPEND, ..NewFile::default() };
                    self.client.create(ROOT, NAME, new).await.map(|(_, handle)| handle)
                }
                Err(errno) => Err(errno),
            };
            match opened {
                Ok(handle) => return handle,
                Err(errno) => self.context.say(&format!("open: {errno:?}")),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn append(&mut self, handle: Handle) {
        let short = self.rng.chance(1, 2);
        let len = if short { self.rng.range(1, 600) } else { self.rng.range(600, RECORD_MAX) };
        let record: Vec<u8> = (0..len).map(|_| self.rng.u64() as u8).collect();
        let written = self.client.write(handle, 0, record.clone().into()).await;
        let synced = match written {
            Ok(_) => self.client.fsync(handle, false).await,
            Err(errno) => Err(errno),
        };
        let mut state = self.turns.state();
        match synced {
            Ok(()) => {
                state.file.extend(record);
                stats::count("records appended");
            }
            Err(errno) => {
                self.context.say(&format!("append: {errno:?}"));
                state.uncertain = true;
                state.over = true;
                stats::count("records without an answer");
            }
        }
    }
}
