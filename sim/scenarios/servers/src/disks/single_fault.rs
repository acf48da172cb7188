//! The matrix of single faults on the disks of a small cluster. The seed is the number of the case.
//!
//! - Resting: each file of each machine is damaged at one of four places (a bit flipped, a sector
//!   zeroed) while the machine has no power.
//! - Running: a fault (EIO on a read, a write or an fsync, a misdirected write or read) is aimed at
//!   each structure on the disk, at several moments. If no call meets the fault within three
//!   seconds, the process is killed and started again, and the new process may meet it. Afterwards
//!   the machine loses power once, so that it reads everything again.
//!
//! Checked: no other machine is affected. The damaged one may refuse to start. Every file can be
//! read all the time with its synced bytes, new files can be written, and if the damaged machine
//! runs, every chunk becomes fully redundant again (O6). The oracles of the log hold (O5, O13).
//! They do not hold the damaged machine responsible for data that rot or a misdirected write
//! destroyed. The disk counts the faults that struck; cases without one are counted too. Not
//! checked: several faults at the same time (`damage_chaos`).

use crate::chaos::cluster_chaos::audit;
use mooseng_client::{Client, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::seam;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::disk::{Faults, SECTOR, SimDisk};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::ledger::{BLOCK, Ledger, Look};
use mooseng_sim_world::oracles::log::Log;
use mooseng_sim_world::oracles::persist_chunks::PersistChunks;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{Options, Power, World};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const MACHINES: [&str; 6] = ["m1", "m2", "m3", "s1", "s2", "s3"];
/// The dimensions of the resting cases: files of a disk, places in a file, and two kinds of damage.
const FILES: u64 = 8;
const PLACES: u64 = 4;
const RESTING: u64 = FILES * PLACES * 2;
/// The structures at which faults of a running disk are aimed: paths that contain this text, or
/// directories if it ends in `/`.
const OF_MASTERS: [&str; 7] =
    ["superblock", "wal/vote", ".log", "tables.redb", "reserve", "/", "wal/"];
const OF_SERVERS: [&str; 5] = ["superblock", "term", ".dat", "/", "chunks/"];
const STRUCTURES: u64 = OF_MASTERS.len() as u64;
/// Number of moments at which a fault is set, and the time between them, milliseconds.
const MOMENTS: u64 = 3;
const MOMENT_MS: u64 = 60;
const RUNNING: u64 = STRUCTURES * Kind::ALL.len() as u64 * MOMENTS;
/// Number of cases.
pub const CASES: u64 = MACHINES.len() as u64 * (RESTING + RUNNING);
/// Time in which the running process may meet the fault, and after a restart the new one,
/// milliseconds.
const REACHED_WITHIN_MS: u64 = 3_000;

pub const SCENARIO: Scenario = Scenario {
    name: "single_fault",
    about: "one fault on one disk of a small cluster: every file, structure, place and kind",
    seeds: 80,
    limit: Duration::from_secs(400),
    must_count: &[
        "struck: bit flipped",
        "struck: sector zeroed",
        "struck: EIO on read",
        "struck: EIO on write",
        "struck: EIO on fsync",
        "struck: misdirected write",
        "struck: misdirected read",
        "nothing to strike",
        "blocks checked",
        "O13 commits checked",
        "O13 chunk syncs checked",
        "files read under the fault",
        "machines that refuse to start",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Faults of a running disk.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Read,
    Write,
    Sync,
    Misdirect,
    Misread,
}

impl Kind {
    const ALL: [Kind; 5] = [Kind::Read, Kind::Write, Kind::Sync, Kind::Misdirect, Kind::Misread];

    fn name(self) -> &'static str {
        match self {
            Kind::Read => "EIO on read",
            Kind::Write => "EIO on write",
            Kind::Sync => "EIO on fsync",
            Kind::Misdirect => "misdirected write",
            Kind::Misread => "misdirected read",
        }
    }

    /// Sets the fault for the next call on files whose path contains `at`.
    fn arm(self, faults: &mut Faults, at: &str) {
        let next = match self {
            Kind::Read => &mut faults.next_read_eio,
            Kind::Write => &mut faults.next_write_eio,
            Kind::Sync => &mut faults.next_sync_eio,
            Kind::Misdirect => &mut faults.next_misdirect,
            Kind::Misread => &mut faults.next_misread,
        };
        *next = 1;
        faults.only = Some(at.to_owned());
    }

    /// How often this kind of fault struck the disk.
    fn struck(self, disk: &SimDisk) -> u64 {
        let counters = disk.counters();
        match self {
            Kind::Read => counters.read_eio,
            Kind::Write => counters.write_eio,
            Kind::Sync => counters.sync_eio,
            Kind::Misdirect => counters.misdirected,
            Kind::Misread => counters.misread,
        }
    }
}

/// The fault of a case. A resting file is damaged at one of [`PLACES`]; a fault of a running disk
/// is aimed at the structure `at`.
#[derive(Debug)]
enum Fault {
    Resting { file: u64, place: u64, zero: bool },
    Running { kind: Kind, at: &'static str, after_ms: u64 },
}

#[derive(Debug)]
struct Case {
    machine: &'static str,
    /// `None` if the machine does not have the structure.
    fault: Option<Fault>,
}

impl Case {
    fn of(seed: u64) -> Case {
        // Seeds go through the cases in steps of 629. As this has no common divisor with the number
        // of cases, they reach all of them. Steps near the golden section of that number spread
        // neighbouring seeds best.
        let number = (seed.wrapping_sub(1) % CASES) * 629 % CASES;
        let machine = MACHINES[(number % MACHINES.len() as u64) as usize];
        let rest = number / MACHINES.len() as u64;
        let fault = match rest.checked_sub(RESTING) {
            None => {
                let file = rest / 2 / PLACES;
                let place = rest / 2 % PLACES;
                Some(Fault::Resting { file, place, zero: rest % 2 == 1 })
            }
            Some(rest) => Case::running(machine, rest),
        };
        Case { machine, fault }
    }

    fn running(machine: &str, number: u64) -> Option<Fault> {
        let rest = number / MOMENTS;
        let after_ms = number % MOMENTS * MOMENT_MS;
        let at = structures(machine).get((rest % STRUCTURES) as usize)?;
        let kind = Kind::ALL[(rest / STRUCTURES) as usize];
        // Directories are synced, but not read or written as files.
        let possible = !at.ends_with('/') || matches!(kind, Kind::Sync);
        possible.then_some(Fault::Running { kind, at, after_ms })
    }
}

fn structures(machine: &str) -> &'static [&'static str] {
    if machine.starts_with('m') { &OF_MASTERS } else { &OF_SERVERS }
}

/// Records whether the fault struck, in the timeline and in the counters.
fn record(machine: &str, struck: bool, kind: &str, at: &str) {
    let what = if struck { "struck" } else { "nothing to strike" };
    trace::line(machine, &format!("{what}: {kind} of {at}"));
    stats::count(if struck { "struck" } else { "nothing to strike" });
    stats::count(&format!("{what}: {kind}"));
    let role = if machine.starts_with('m') { "master" } else { "chunkserver" };
    stats::count(&format!("{what}: {kind}, {role}: {at}"));
}

async fn run(seed: u64) {
    let case = Case::of(seed);
    let Some(fault) = &case.fault else { return stats::count("no such structure") };
    let masters = 3;
    let chunkservers = 3;
    let tiny = true;
    let drawn = Options { masters, chunkservers, parity: 1, tiny, ..Options::draw(seed) };
    let world = World::new(drawn.calm());
    let cluster = Cluster::default();
    let ledger = Ledger::default();
    cluster.appliers.add(Arc::new(ledger.clone()));
    Log::watch(&world, &cluster);
    world.frames.watch(PersistChunks::new(&world));
    cluster.add(&world);
    cluster.form(&world).await;
    seam::spawn(world.clone().supervise());
    trace::line("world", &format!("{case:?}"));
    let written = Arc::new(AtomicU64::new(0));
    add_writer(&world, &ledger, &written);
    writes_more(&written, 6).await;
    match fault {
        Fault::Resting { file, place, zero } => {
            resting(&world, case.machine, (*file, *place, *zero)).await;
            writes_more(&written, 6).await;
        }
        Fault::Running { kind, at, after_ms } => {
            tokio::time::sleep(Duration::from_millis(*after_ms)).await;
            running(&world, case.machine, *kind, at).await;
            writes_more(&written, 6).await;
            world.power_loss(case.machine);
            tokio::time::sleep(Duration::from_millis(50)).await;
            world.restart(case.machine).await;
            writes_more(&written, 3).await;
        }
    }
    _ = world.heal().await;
    world.kill("c1");
    audit(&world, &cluster, &ledger, 100).await;
    if keeps_running(&world, case.machine).await {
        cluster.converge(&world).await;
        chunks::check(&world, &cluster).await;
    } else {
        stats::count("machines that refuse to start");
    }
}

/// Whether a machine's process has started for good. If it refuses to start, the supervisor tries
/// it again and again, and only an operator could replace the disk.
async fn keeps_running(world: &World, machine: &str) -> bool {
    let starts = world.incarnation(machine);
    tokio::time::sleep(Duration::from_secs(2)).await;
    world.power(machine) == Power::Up && world.incarnation(machine) == starts
}

/// Adds a client that writes and syncs files of three sizes one after another, and reads an older
/// file after each.
fn add_writer(world: &Arc<World>, ledger: &Ledger, written: &Arc<AtomicU64>) {
    let ledger = ledger.clone();
    let written = written.clone();
    mount(world, 1, move |context, config| {
        let ledger = ledger.clone();
        let written = written.clone();
        Box::pin(async move {
            let client = connect(&context, &config).await;
            let blocks = |number: usize| 1 + number % 3 * 40;
            for number in 0usize.. {
                let new = format!("c1-{number}");
                let old = format!("c1-{}", number / 2);
                if let Err(errno) = store(&client, &ledger, &new, blocks(number)).await {
                    violation(
                        Oracle::Availability,
                        format!("writing {new} fails: {errno:?}, with one fault on one disk"),
                    );
                }
                if let Err(errno) = read_back(&client, &ledger, &old, blocks(number / 2)).await {
                    violation(
                        Oracle::Durability,
                        format!("reading {old} fails: {errno:?}, with one fault on one disk"),
                    );
                }
                written.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        })
    });
}

async fn read_back(
    client: &Arc<Client>,
    ledger: &Ledger,
    name: &str,
    blocks: usize,
) -> Result<(), Errno> {
    client.drop_caches();
    let floors = ledger.floors(name);
    let attr = client.lookup(ROOT, name.as_bytes()).await?;
    let handle = client.open(InodeId(attr.inode), 0).await?;
    let read = client.read(handle, 0, blocks * BLOCK).await;
    client.release(handle).await;
    let bytes = read?.concat();
    if bytes.len() != blocks * BLOCK {
        let expected = blocks * BLOCK;
        let read = bytes.len();
        violation(
            Oracle::DataIntegrity,
            format!("{name} has {expected} bytes, but a read ends at {read}"),
        );
    }
    let look = Look { first: 0, asked: blocks, bytes: &bytes, floors: &floors, own: true };
    ledger.check("c1", name, &look);
    stats::count("files read under the fault");
    Ok(())
}

async fn store(
    client: &Arc<Client>,
    ledger: &Ledger,
    name: &str,
    blocks: usize,
) -> Result<(), Errno> {
    ledger.creating(name);
    let new = NewFile { mode: 0o644, flags: 2, ..NewFile::default() };
    let (_, handle) = client.create(ROOT, name.as_bytes(), new).await?;
    ledger.created(name);
    let bytes = ledger.write(name, 0, blocks);
    client.write(handle, 0, bytes.into()).await?;
    let position = ledger.position(name);
    client.fsync(handle, false).await?;
    ledger.synced(name, position);
    client.release(handle).await;
    Ok(())
}

/// O7: waits until the client has written this many more files.
async fn writes_more(written: &AtomicU64, files: u64) {
    let until = written.load(Ordering::Relaxed) + files;
    for _ in 0..1_200 {
        if written.load(Ordering::Relaxed) >= until {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let now = written.load(Ordering::Relaxed);
    stuck(
        Oracle::Availability,
        format!("after 60 s {now} files are written, not {until}, with one fault on one disk"),
    );
}

/// Damages a file while the machine has no power, and starts the machine again.
async fn resting(world: &Arc<World>, machine: &str, (file, place, zero): (u64, u64, bool)) {
    let disk = world.disks(machine)[0].clone();
    complete(machine, &disk).await;
    world.power_loss(machine);
    let mut paths = disk.paths();
    paths.retain(|path| !path.ends_with("LOCK"));
    if paths.len() as u64 > FILES {
        violation(
            Oracle::CaseCoverage,
            format!("{machine} has {} files, but the matrix only {FILES}", paths.len()),
        );
    }
    let kind = if zero { "sector zeroed" } else { "bit flipped" };
    let before = disk.counters().rotten;
    if let Some(path) = paths.get(file as usize) {
        damage(&disk, path, place, zero);
        let struck = disk.counters().rotten > before;
        record(machine, struck, kind, structure(machine, path));
    } else {
        record(machine, false, kind, "no such file");
    }
    tokio::time::sleep(Duration::from_millis(50)).await;
    world.restart(machine).await;
}

/// Waits until the disk holds a file of every structure, including the first checkpoint.
async fn complete(machine: &str, disk: &SimDisk) {
    for _ in 0..1_000 {
        let paths = disk.paths();
        let held = |part: &&str| part.ends_with('/') || paths.iter().any(|p| p.contains(*part));
        if structures(machine).iter().all(held) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let paths = disk.paths();
    violation(
        Oracle::CaseCoverage,
        format!("the disk of {machine} lacks a structure, it has {paths:?}"),
    );
}

/// The structure that a path belongs to.
fn structure(machine: &str, path: &str) -> &'static str {
    let found =
        structures(machine).iter().find(|part| !part.ends_with('/') && path.contains(**part));
    found.unwrap_or_else(|| {
        violation(Oracle::CaseCoverage, format!("{machine}: {path} belongs to no known structure"))
    })
}

/// Flips a bit or zeros a sector at the beginning, at a quarter, in the middle or near the end.
fn damage(disk: &SimDisk, path: &str, place: u64, zero: bool) {
    let bytes = disk.written(path).unwrap_or_default();
    let at = match place {
        0 => 17.min(bytes.len().saturating_sub(1)),
        3 => bytes.len().saturating_sub(40),
        place => bytes.len() * place as usize / 4,
    };
    if !zero {
        disk.rot(path, at as u64, 0x20);
        return;
    }
    let from = at / SECTOR * SECTOR;
    for (nth, byte) in bytes.iter().enumerate().skip(from).take(SECTOR) {
        if *byte != 0 {
            disk.rot(path, nth as u64, *byte);
        }
    }
}

/// Aims a fault at the running process. If the process does not meet it, it is killed, and the next
/// one may meet it.
async fn running(world: &Arc<World>, machine: &str, kind: Kind, at: &str) {
    let disk = world.disks(machine)[0].clone();
    let before = kind.struck(&disk);
    disk.set_faults(|faults| kind.arm(faults, at));
    let mut struck = strikes(&disk, kind, before).await;
    if !struck {
        world.kill(machine);
        tokio::time::sleep(Duration::from_millis(50)).await;
        world.restart(machine).await;
        struck = strikes(&disk, kind, before).await;
    }
    disk.set_faults(|faults| *faults = Faults::default());
    record(machine, struck, kind.name(), at);
}

/// Waits a while for the fault, and returns whether it struck.
async fn strikes(disk: &SimDisk, kind: Kind, before: u64) -> bool {
    for _ in 0..REACHED_WITHIN_MS / 10 {
        if kind.struck(disk) > before {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    false
}
