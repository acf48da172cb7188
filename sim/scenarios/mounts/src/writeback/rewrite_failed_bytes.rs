//! A program writes a file again while its write-back fails: first the whole file, then parts of
//! it, from two tasks and through two descriptors. In one round all chunkservers are down, so the
//! bytes cannot be stored, and the program also truncates the file. In two rounds the masters are
//! down, so the client gives its first commit up. In one of these the masters carry that commit out
//! when they are back; in the other it waits behind another operation, and is never sent.
//!
//! Checked: while write-backs fail, the mount reads the newest bytes from its memory. After an
//! fsync another mount reads them as well, although older bytes were put back, stored again or
//! committed late (O3). Each description reports a failure once (O11). A write clears setuid
//! although its first commit failed (O1). Afterwards all chunks are whole, and no garbage is left
//! (O6). Not checked: bytes that are lost with their session (`error_reporting`,
//! `expired_session_writes`); a truncation that is given up (`late_truncate`).

use mooseng_client::{Client, Handle, SetAttr, SetTime};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, READ_WRITE, calm, create, open};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::reporting::Description;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "rewrite_failed_bytes",
    about: "a program writes bytes again while their write-back fails: the newest ones stay",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &[
        "write-backs that failed",
        "writes after a failed write-back",
        "reads from memory",
        "truncations while write-backs fail",
        "O11 failures told",
    ],
    run: |seed| Box::pin(run(seed)),
};

const NAME: &str = "file";
/// A write-back fails after this time.
const DEADLINE_S: u64 = 4;
/// Length of the file: more than one append takes, so the two lanes of the mount store it in two
/// chunks. The mount may have several times as many dirty bytes before a write waits.
const BYTES: usize = 100_000;
/// Most bytes of a part that is written again.
const PART: u64 = 40_000;
/// Most parts that one task writes in a row.
const WRITES: u64 = 60;
/// The mode bit that a write clears.
const SETUID: u32 = 0o4000;
/// Longest time that the program may take.
const PATIENCE: Duration = Duration::from_secs(600);
/// How often the program tries to sync the file when all machines run again, once a second.
const SYNCS: u64 = 60;

/// What is down in a round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Away {
    /// The chunkservers.
    Servers,
    /// The masters. They carry the first commit out when they are back.
    Masters,
    /// The masters, and the first commit waits behind another operation. The client gives it up
    /// before it is sent.
    MastersAndStream,
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).deadline_s(DEADLINE_S).begin().await;
    let program = day.program(1, writes);
    program.ends(PATIENCE, "the file is not written").await;
    day.cluster.converge(&day.world).await;
    chunks::check(&day.world, &day.cluster).await;
}

async fn writes(machine: Machine) -> Writer {
    let client = machine.mount().await;
    let (attr, first) = create(&client, NAME).await;
    let second = open(&client, NAME, READ_WRITE).await;
    let failed = client.stats().failed_writebacks;
    let opened = |name, handle| Open { handle, oracle: Description::new(name, failed) };
    let mut writer = Writer {
        rng: machine.rng("writes"),
        inode: InodeId(attr.inode),
        open: [opened("first", first), opened("second", second)],
        newest: Mutex::default(),
        client,
        machine,
    };
    writer.write(first, 0..BYTES).await;
    calm(writer.client.fsync(first, false).await);
    let mut rounds = [Away::Servers, Away::Masters, Away::MastersAndStream];
    writer.rng.shuffle(&mut rounds);
    for away in rounds {
        writer.round(away).await;
    }
    writer
}

/// An open file description, with the oracle that knows which failures it has reported.
struct Open {
    handle: Handle,
    oracle: Description,
}

/// What the file must hold.
#[derive(Default)]
struct Newest {
    /// The newest byte that was written at each place.
    bytes: Vec<u8>,
    /// Number of writes so far.
    writes: u64,
}

struct Writer {
    client: Arc<Client>,
    machine: Machine,
    rng: Rng,
    inode: InodeId,
    open: [Open; 2],
    newest: Mutex<Newest>,
}

impl Writer {
    /// How many write-backs of the mount have failed so far.
    fn failed(&self) -> u64 {
        self.client.stats().failed_writebacks
    }

    /// Writes the file while write-backs fail, and syncs it when all machines run again.
    async fn round(&mut self, away: Away) {
        let world = self.machine.world();
        let set = SetAttr { mode: Some(SETUID | 0o755), ..SetAttr::default() };
        calm(self.client.setattr(self.inode, set).await);
        let role = if away == Away::Servers { Role::Chunkserver } else { Role::Master };
        let machines = world.names(role);
        if plan::strikes(FaultClass::Kill) {
            machines.iter().for_each(|name| world.kill(name));
        }
        let before = self.failed();
        let tasks = self.tasks();
        tokio::join!(self.keeps_stream_busy(away), self.writes_all(tasks));
        if away == Away::Servers {
            self.truncates().await;
            let tasks = self.tasks();
            self.both_write(tasks).await;
        }
        stats::add("write-backs that failed", self.failed() - before);
        for name in &machines {
            world.restart(name).await;
        }
        self.syncs().await;
        self.is_read_elsewhere().await;
    }

    /// The random numbers of two tasks.
    fn tasks(&mut self) -> [Rng; 2] {
        [Rng::new(self.rng.u64()), Rng::new(self.rng.u64())]
    }

    /// Sends the masters an operation that they do not answer. Later ones wait behind it in the
    /// session's stream.
    async fn keeps_stream_busy(&self, away: Away) {
        if away == Away::MastersAndStream {
            let set = SetAttr { atime: Some(SetTime::Now), ..SetAttr::default() };
            let _ = self.client.setattr(self.inode, set).await;
        }
    }

    /// Writes the whole file, and then parts of it. The first write comes from a process without
    /// privileges, so it clears setuid.
    async fn writes_all(&self, tasks: [Rng; 2]) {
        let handle = self.open[0].handle;
        self.client.kill_priv(handle);
        self.write(handle, 0..BYTES).await;
        self.both_write(tasks).await;
    }

    /// Two tasks write parts of the file at the same time, until another write-back has failed and
    /// a little longer.
    async fn both_write(&self, [one, other]: [Rng; 2]) {
        let failed = self.failed();
        let [first, second] = &self.open;
        tokio::join!(
            self.write_parts(first.handle, one, failed),
            self.write_parts(second.handle, other, failed),
        );
    }

    async fn write_parts(&self, handle: Handle, mut rng: Rng, failed: u64) {
        for _ in 0..WRITES {
            let from = rng.index(BYTES);
            let end = BYTES.min(from + rng.range(1, PART) as usize);
            self.write(handle, from..end).await;
            self.is_read_from_memory(handle);
            tokio::time::sleep(Duration::from_millis(rng.range(50, 350))).await;
            if self.failed() > failed {
                if rng.chance(1, 4) {
                    return;
                }
                stats::count("writes after a failed write-back");
            }
        }
    }

    /// Writes new bytes to this range of the file.
    async fn write(&self, handle: Handle, range: Range<usize>) {
        let number = {
            let mut newest = self.newest.lock();
            newest.writes += 1;
            newest.writes
        };
        let bytes = content(number, range.clone());
        calm(self.client.write(handle, range.start as u64, bytes.clone().into()).await);
        // The client returns without a pause when it has taken the bytes. So writes of both tasks
        // are recorded here in the order in which the client took them.
        let mut newest = self.newest.lock();
        let len = newest.bytes.len().max(range.end);
        newest.bytes.resize(len, 0);
        newest.bytes[range].copy_from_slice(&bytes);
    }

    /// Truncates the file. Before that the client waits for the write-backs that are under way, and
    /// these fail.
    async fn truncates(&mut self) {
        let size = self.rng.range(10_000, 90_000);
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        calm(self.client.setattr(self.inode, set).await);
        self.newest.lock().bytes.truncate(size as usize);
        stats::count("truncations while write-backs fail");
    }

    /// O7, O11: an fsync through the first description soon succeeds. Until then, and at the close
    /// of the second one, each of them reports the failures.
    async fn syncs(&mut self) {
        for _ in 0..SYNCS {
            let synced = self.client.fsync(self.open[0].handle, false).await;
            let failed = self.failed();
            self.open[0].oracle.answered("fsync", synced, failed);
            if synced.is_ok() {
                let closed = self.client.flush(self.open[1].handle).await;
                let failed = self.failed();
                self.open[1].oracle.closed(closed, failed);
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        stuck(
            Oracle::Availability,
            format!("all machines run, and {SYNCS} calls of fsync have failed"),
        );
    }

    /// O3: if the mount has the whole file in memory, it returns the newest bytes.
    fn is_read_from_memory(&self, handle: Handle) {
        if let Some(found) = self.client.read_cached(handle, 0, BYTES) {
            self.compare("the mount that writes", &found.concat());
            stats::count("reads from memory");
        }
    }

    /// O1, O3: another mount sees the newest bytes, and a mode without setuid.
    async fn is_read_elsewhere(&self) {
        let other = self.machine.mount().await;
        let attr = calm(other.lookup(ROOT, NAME.as_bytes()).await);
        if attr.mode & SETUID != 0 {
            violation(
                Oracle::Linearizability,
                format!("{NAME} was written and still has the mode {:o}", attr.mode),
            );
        }
        let handle = open(&other, NAME, READ_ONLY).await;
        let found = calm(other.read(handle, 0, BYTES).await).concat();
        self.compare("another mount", &found);
        calm(other.shutdown().await);
    }

    fn compare(&self, reader: &str, found: &[u8]) {
        let newest = self.newest.lock();
        if found == newest.bytes.as_slice() {
            return;
        }
        let len = found.len();
        let wanted = newest.bytes.len();
        let differs = found.iter().zip(&newest.bytes).position(|(found, newest)| found != newest);
        violation(
            Oracle::Durability,
            format!(
                "{reader} reads {len} bytes of {wanted}; the first one that is not the newest is at \
                 {differs:?}"
            ),
        );
    }
}

/// The bytes of a write. Those of successive writes differ at every place, and so do those of
/// neighbouring blocks.
fn content(number: u64, range: Range<usize>) -> Vec<u8> {
    range.map(|at| (number + at as u64 % 251) as u8).collect()
}
