//! A mount has opened a file several times and writes to it, but the write-back fails. Either the
//! mount is frozen until its session has expired, or all chunkservers are away or cut off for
//! longer than an operation may take. In the scenario `fsync_errors` an fdatasync fails on every
//! disk, or on one.
//!
//! Checked: each open file description reports a failed write-back once (O11). An fsync does not
//! succeed while there is no chunkserver, nor if the fdatasync failed on every disk. If a disk has
//! failed an fdatasync, its server does not ask it for another one until the server has restarted.
//! After a successful fsync another mount reads the synced bytes, also after later failures, and
//! without the disk if only one failed. Not checked: whether an fsync reports the failure of a
//! single chunkserver. It need not; if it does, each description reports the failure once.

use mooseng_client::{Client, Handle};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::Limits;
use mooseng_sim_support::admin_calls::without_resumption;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, READ_WRITE, calm, create, open};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::reporting::Description;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "error_reporting",
    about: "write-backs fail, and every open file description reports it once",
    seeds: 8,
    limit: Duration::from_secs(4000),
    must_count: &[
        "O11 calls checked",
        "O11 failures told",
        "O11 reports of a close repeated",
        "sessions lost with dirty data",
        "write-backs without servers",
        "write-backs that failed under a waiting write",
    ],
    run: |seed| Box::pin(run(seed, Loss::SessionOrServers)),
};

pub const FSYNC_ERRORS: Scenario = Scenario {
    name: "fsync_errors",
    about: "one disk or all fail an fsync: errors are reported once, no synced byte is lost",
    seeds: 2,
    limit: Duration::from_secs(4000),
    must_count: &[
        "O11 calls checked",
        "O11 failures told",
        "fsyncs that failed on every disk",
        "fsyncs that failed on one disk",
        "fault: EIO on fsync",
    ],
    run: |seed| Box::pin(run(seed, Loss::Disks)),
};

/// What the mount loses in the runs of a scenario.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    SessionOrServers,
    Disks,
}

impl Loss {
    /// How many files the mount writes.
    fn files(self) -> u64 {
        match self {
            Loss::SessionOrServers => 4,
            Loss::Disks => 25,
        }
    }

    /// The mount's limits. If disks fail, the mount gives up soon, because no server comes back
    /// while it tries.
    fn limits(self, of: &Limits) -> Limits {
        match self {
            Loss::SessionOrServers => of.clone(),
            Loss::Disks => Limits { operation_deadline: Duration::from_secs(10), ..of.clone() },
        }
    }
}

// What the writer requests of the scenario: nothing; to freeze the writer's machine until its
// session has expired; to end the run.
const NOTHING: u8 = 0;
const FREEZE: u8 = 1;
const END: u8 = 2;

async fn run(seed: u64, loss: Loss) {
    let masters = if seed.is_multiple_of(2) { 1 } else { 3 };
    let day = CalmDay::new(seed).masters(masters).drawn_clients().begin().await;
    let world = &day.world;
    let request = Arc::new(AtomicU8::new(NOTHING));
    let requests = request.clone();
    day.program(1, move |machine| writes_files(machine, loss, requests.clone()));
    let mut is_first_freeze = true;
    for _ in 0..3_000_000 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        match request.load(Ordering::Relaxed) {
            FREEZE => {
                world.pause("c1");
                let replaces_leader = std::mem::take(&mut is_first_freeze) && masters > 1;
                tokio::join!(without_resumption(&day, outlast_session(&day)), async {
                    if replaces_leader {
                        replace_leader(&day).await;
                    }
                });
                request.store(NOTHING, Ordering::Relaxed);
                world.resume("c1");
            }
            END => return world.count_disk_faults(),
            _ => {}
        }
    }
    stuck(Oracle::Availability, "the writer does not end");
}

/// Waits until the session of a frozen mount has expired. Each new leader starts its time to live
/// anew.
async fn outlast_session(day: &Day) {
    let term = || day.cluster.leader(&day.world).map(|leader| leader.term());
    let mut before = None;
    while before.is_none() || before != term() {
        mooseng_core::maybe!(before.is_some(), "leader changes while a mount is frozen");
        before = term();
        tokio::time::sleep(day.world.limits().session_ttl + Duration::from_secs(2)).await;
    }
}

/// Kills the leader before it can expire the session of a mount that has just been frozen.
async fn replace_leader(day: &Day) {
    let half_ttl = day.world.limits().session_ttl / 2;
    tokio::time::sleep(half_ttl).await;
    let leader = [day.leader().await];
    day.kill(&leader);

    tokio::time::sleep(half_ttl).await;
    day.restart(&leader).await;
}

async fn writes_files(mut machine: Machine, loss: Loss, request: Arc<AtomicU8>) -> Writer {
    machine.config.limits = Arc::new(loss.limits(&machine.config.limits));
    let client = machine.mount().await;
    let rng = machine.rng("files");
    let disks = machine.rng("disks that fail");
    let mut writer = Writer { machine, client, rng, disks, request, loss, synced: Vec::new() };
    for number in 0..loss.files() {
        writer.file(number).await;
    }
    for (name, bytes) in &writer.synced {
        writer.compare(name, bytes).await;
    }
    writer.request.store(END, Ordering::Relaxed);
    writer
}

struct Writer {
    machine: Machine,
    client: Arc<Client>,
    rng: Rng,
    /// Draws which disks fail.
    disks: Rng,
    request: Arc<AtomicU8>,
    loss: Loss,
    /// Files, each with the bytes that a successful fsync has made durable.
    synced: Vec<(String, Vec<u8>)>,
}

/// An open file description, with the oracle that knows which failures it has reported.
struct Open {
    handle: Handle,
    oracle: Description,
}

impl Writer {
    /// How many write-backs of the mount have failed so far.
    fn failed(&self) -> u64 {
        self.client.stats().failed_writebacks
    }

    /// Opens a file several times, writes it, makes the write-back fail, and writes it again.
    async fn file(&mut self, number: u64) {
        let name = format!("f{number}");
        let (attr, handle) = create(&self.client, &name).await;
        // Without this the name could be lost with the session.
        calm(self.client.fsync_dir(ROOT).await);
        let inode = InodeId(attr.inode);
        let oracle = Description::new(&format!("{name}:0"), self.failed());
        let mut open = vec![Open { handle, oracle }];
        for nth in 1..self.rng.range(1, 4) {
            open.push(self.open(inode, &format!("{name}:{nth}")).await);
        }
        let len = self.rng.range(20_000, 60_000) as usize;
        let bytes = vec![number as u8 + 1; len];
        match (self.loss, self.rng.chance(1, 2)) {
            (Loss::Disks, _) if self.disks.chance(1, 2) => {
                self.fail_one_disk(&name, &mut open, &bytes).await;
            }
            (Loss::Disks, _) => self.fail_disks(&name, &mut open, &bytes).await,
            (_, true) if plan::strikes(FaultClass::ClientFrozen) => {
                self.lose_session(&mut open, &bytes).await;
            }
            (_, false) if self.rng.chance(1, 2) && plan::strikes(FaultClass::Partition) => {
                self.write_on_while_cut_off(&mut open[0], &bytes).await;
            }
            (_, false) if plan::strikes(FaultClass::Kill) => {
                self.lose_servers(&name, &mut open, &bytes).await;
            }
            // The run leaves this kind of fault out.
            _ => {
                calm(self.client.write(open[0].handle, 0, bytes.clone().into()).await);
            }
        }
        self.rng.shuffle(&mut open);
        for one in &mut open {
            self.fsync_or_close(one).await;
            self.fsync_or_close(one).await;
        }
        // A description that is opened after the failure has none to report. After its fsync the
        // bytes are durable.
        let mut late = self.open(inode, &format!("{name}:late")).await;
        calm(self.client.write(late.handle, 0, bytes.clone().into()).await);
        self.fsync_or_close(&mut late).await;
        self.compare(&name, &bytes).await;
        self.synced.push((name, bytes));
        for one in open.into_iter().chain([late]) {
            self.client.release(one.handle).await;
        }
    }

    async fn open(&mut self, inode: InodeId, name: &str) -> Open {
        let handle = calm(self.client.open(inode, READ_WRITE).await);
        Open { handle, oracle: Description::new(name, self.failed()) }
    }

    /// Calls fsync, or does the write-back of close(2), and checks the result.
    async fn fsync_or_close(&mut self, one: &mut Open) {
        if self.rng.chance(2, 3) {
            let outcome = self.client.fsync(one.handle, false).await;
            one.oracle.answered("fsync", outcome, self.failed());
        } else {
            let outcome = self.client.flush(one.handle).await;
            one.oracle.closed(outcome, self.failed());
        }
    }

    /// Writes to the file, and has the mount frozen until its session has expired.
    async fn lose_session(&mut self, open: &mut [Open], bytes: &[u8]) {
        let sessions = self.client.stats().sessions;
        calm(self.client.write(open[0].handle, 0, bytes.to_vec().into()).await);
        let before = self.failed();
        self.request.store(FREEZE, Ordering::Relaxed);
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if self.client.stats().sessions > sessions {
                self.machine.context.say("has another session");
                let lost = self.failed() > before;
                stats::add("sessions lost with dirty data", u64::from(lost));
                return;
            }
        }
        stuck(Oracle::Availability, "no new session within 60 s of the end of the old one");
    }

    /// Writes to the file while there is no chunkserver, so the fsync must fail. Then the servers
    /// return, and a later fsync must store the bytes.
    async fn lose_servers(&mut self, name: &str, open: &mut [Open], bytes: &[u8]) {
        let world = self.machine.world();
        let servers = world.names(Role::Chunkserver);
        servers.iter().for_each(|name| world.kill(name));
        calm(self.client.write(open[0].handle, 0, bytes.to_vec().into()).await);
        let outcome = self.client.fsync(open[0].handle, false).await;
        if outcome.is_ok() {
            violation(Oracle::ErrorReporting, "an fsync succeeds while there is no chunkserver");
        }
        stats::count("write-backs without servers");
        open[0].oracle.answered("fsync", outcome, self.failed());
        self.recovers(name, &mut open[0], bytes).await;
    }

    /// Writes until the mount has no room for more, while it reaches no chunkserver. The write-back
    /// fails, and the servers are back in time for the write that waits. That write or the next
    /// fsync must report the failure.
    async fn write_on_while_cut_off(&mut self, open: &mut Open, bytes: &[u8]) {
        let world = self.machine.world();
        let limits = &self.machine.config.limits;
        let mount = ["c1".to_owned()];
        let servers = world.names(Role::Chunkserver);
        let before = self.failed();
        world.cut(&mount, &servers);
        calm(self.client.write(open.handle, 0, bytes.to_vec().into()).await);
        tokio::time::sleep(limits.operation_deadline / 2).await;
        let writes = async {
            for off in (0..2 * limits.dirty_bytes_max).step_by(bytes.len()) {
                self.client.write(open.handle, off as u64, bytes.to_vec().into()).await?;
            }
            self.client.fsync(open.handle, false).await
        };
        let heals = async {
            while self.failed() == before {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            world.join(&mount, &servers);
        };
        let (outcome, ()) = futures_util::future::join(writes, heals).await;
        stats::count("write-backs that failed under a waiting write");
        open.oracle.answered("write or fsync", outcome, self.failed());
    }

    /// Starts all servers again, and checks that a later fsync stores what was written before.
    async fn recovers(&mut self, name: &str, open: &mut Open, bytes: &[u8]) {
        let world = self.machine.world();
        for name in world.names(Role::Chunkserver) {
            world.restart(&name).await;
        }
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let outcome = self.client.fsync(open.handle, false).await;
            open.oracle.answered("fsync", outcome, self.failed());
            if outcome.is_ok() {
                return self.compare(name, bytes).await;
            }
        }
        stuck(Oracle::Availability, "no fsync succeeds within 600 s of the servers' return");
    }

    /// Writes to the file, and lets the next fdatasync of every disk fail. A second fdatasync would
    /// succeed although the bytes are gone, so no server may call it.
    async fn fail_disks(&mut self, name: &str, open: &mut [Open], bytes: &[u8]) {
        let world = self.machine.world();
        let servers = world.names(Role::Chunkserver);
        let disks: Vec<_> = servers.iter().map(|name| world.disks(name)[0].clone()).collect();
        calm(self.client.write(open[0].handle, 0, bytes.to_vec().into()).await);
        disks.iter().for_each(|disk| disk.set_faults(|faults| faults.next_sync_eio = 1));
        let outcome = self.client.fsync(open[0].handle, false).await;
        if outcome.is_ok() {
            violation(Oracle::ErrorReporting, "an fsync succeeds although it failed on every disk");
        }
        stats::count("fsyncs that failed on every disk");
        open[0].oracle.answered("fsync", outcome, self.failed());
        let mut failed = disks.clone();
        failed.retain(|disk| disk.faults().next_sync_eio == 0);
        are_not_synced(&failed).await;
        for (name, disk) in servers.iter().zip(&disks) {
            disk.set_faults(|faults| faults.next_sync_eio = 0);
            world.kill(name);
        }
        self.recovers(name, &mut open[0], bytes).await;
    }

    /// Writes to the file, and lets the next fdatasync of one disk fail. The client may store the
    /// bytes on other disks. If the fsync succeeds, the bytes can be read without the failed disk.
    async fn fail_one_disk(&mut self, name: &str, open: &mut [Open], bytes: &[u8]) {
        let world = self.machine.world();
        let server = self.disks.pick(&world.names(Role::Chunkserver)).clone();
        let disk = world.disks(&server)[0].clone();
        calm(self.client.write(open[0].handle, 0, bytes.to_vec().into()).await);
        disk.set_faults(|faults| faults.next_sync_eio = 1);
        let outcome = self.client.fsync(open[0].handle, false).await;
        open[0].oracle.answered("fsync", outcome, self.failed());
        if disk.faults().next_sync_eio == 0 {
            stats::count("fsyncs that failed on one disk");
            are_not_synced(std::slice::from_ref(&disk)).await;
        } else {
            stats::count("disks that no fsync asked");
        }
        disk.set_faults(|faults| faults.next_sync_eio = 0);
        world.kill(&server);
        match outcome {
            Ok(()) => self.compare(name, bytes).await,
            Err(_) => stats::count("fsyncs that one disk made fail"),
        }
        self.recovers(name, &mut open[0], bytes).await;
    }

    /// O3: another mount reads the bytes that were synced.
    async fn compare(&self, name: &str, bytes: &[u8]) {
        let other = self.machine.mount().await;
        let handle = open(&other, name, READ_ONLY).await;
        let read = calm(other.read(handle, 0, bytes.len()).await).concat();
        if read != bytes {
            violation(
                Oracle::Durability,
                format!("{name} does not hold the bytes that a successful fsync stored"),
            );
        }
        calm(other.shutdown().await);
    }
}

/// O11: no server calls fdatasync again on a disk that has failed one.
async fn are_not_synced(failed: &[Arc<SimDisk>]) {
    let syncs = || failed.iter().map(|disk| disk.counters().syncs);
    let before: Vec<u64> = syncs().collect();
    tokio::time::sleep(Duration::from_secs(1)).await;
    if syncs().ne(before) {
        violation(Oracle::ErrorReporting, "a disk whose fsync failed is synced again");
    }
}
