//! A mount closes new files while its network is gone, for 15 s or for 10 minutes. Meanwhile another
//! mount lists their directory or makes a file in it, or the mount is evicted, or it loses a lock.
//!
//! Checked: every closed file is in its place if the others have only looked, and otherwise in the
//! rescue directory and nowhere else; the other mount's file stays (O3). Of several programs that
//! rename a file and sync the directory, none is told that a lost rename is durable (O11). A file
//! whose creation is lost accepts no more writes (O3).

use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_core::pb::LockKind;
use mooseng_core::posix::RESCUE_DIR;
use mooseng_sim_support::admin_calls::{evict, without_resumption};
use mooseng_sim_support::calm_day::{CalmDay, Machine, silence_client};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, FileLock, Kernel, LockCall, Process};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "network_gaps",
    about: "files that a mount closes during a gap of its network end up in place or rescued",
    seeds: 10,
    limit: Duration::from_secs(1800),
    must_count: &["closed files found"],
    run: |seed| Box::pin(run(seed)),
};

const PATIENCE: Duration = Duration::from_secs(900);
const FILES: usize = 12;
/// Programs that rename a file and sync its directory.
const SAVERS: usize = 4;
// Steps of the scenario.
const MOUNTED: u8 = 1;
const CLOSED: u8 = 2;
const STORED: u8 = 3;

/// What happens during the gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Nothing,
    Listing,
    Conflict,
    Eviction,
    LostLock,
}

/// Every second file needs a chunk.
fn content(file: usize) -> Vec<u8> {
    vec![file as u8 + 1; if file.is_multiple_of(2) { 100 } else { 20_000 }]
}

async fn kernel(machine: &Machine) -> Arc<Kernel> {
    Kernel::new(machine.mount().await, machine.config.limits.attr_ttl, machine.rng("kernel"))
}

async fn store(process: &mut Process, path: &str, bytes: &[u8], syncs: bool) -> Result<(), Errno> {
    let file = process.open(path, libc::O_CREAT | libc::O_WRONLY).await?;
    process.write(file, bytes).await?;
    if syncs {
        process.fsync(file).await?;
    }
    process.close(file).await
}

async fn load(process: &mut Process, path: &str) -> Option<Vec<u8>> {
    let opened = process.open(path, libc::O_RDONLY).await;
    let file = calm(Some(opened).filter(|opened| *opened != Err(Errno::ENOENT))?);
    let bytes = calm(process.read(file, 64 << 10).await);
    calm(process.close(file).await);
    Some(bytes)
}

async fn run(seed: u64) {
    use Event::*;
    let event = [Nothing, Listing, Conflict, Eviction, LostLock][seed as usize % 5];
    let gap = Duration::from_secs(if seed.is_multiple_of(2) { 15 } else { 600 });
    let day = CalmDay::new(seed).clients(2).production_limits().patience(PATIENCE).begin().await;
    let closed = Arc::new(AtomicUsize::new(0));
    let counted = closed.clone();
    let writer = day.program(1, move |machine| writes(machine, event, counted.clone()));
    let other = day.program(2, move |machine| looks(machine, event, closed.clone()));

    day.steps.wait_for(CLOSED).await;
    match event {
        // The eviction comes after the session has expired.
        Eviction if gap > day.world.limits().session_ttl => {
            without_resumption(&day, sleep(gap)).await
        }
        Eviction => _ = tokio::join!(evict(&day, "c1"), sleep(gap)),
        _ => sleep(gap).await,
    }
    day.world.no_holes();
    writer.ends(PATIENCE, "the writer's mount does not store its files").await;
    other.ends(PATIENCE, "the files are not read").await;
}

async fn writes(machine: Machine, event: Event, closed: Arc<AtomicUsize>) -> Arc<Kernel> {
    machine.steps.wait_for(MOUNTED).await;
    let kernel = kernel(&machine).await;
    let mut process = kernel.process();
    if event == Event::LostLock {
        let file = calm(process.open("/lock", libc::O_RDWR).await);
        let kind = Some(LockKind::Exclusive);
        let lock = FileLock { call: LockCall::Flock, kind, start: 0, last: u64::MAX };
        calm(process.lock(file, lock, false).await);
    }
    calm(process.mkdir("/job").await);
    for saver in 0..SAVERS {
        calm(store(&mut process, &format!("/job/draft{saver}"), b"saved", saver == 0).await);
    }
    let mut savers = Vec::new();
    for saver in 0..SAVERS {
        let mut process = kernel.process();
        let dir = if saver == 0 { None } else { Some(calm(process.opendir("/job").await)) };
        savers.push(saves(process, saver, dir));
    }
    let _ = kernel.client().sync_all().await;

    silence_client(&machine.world());
    // Where the seed has made the mount's bounds small, a call soon waits for the masters.
    let mut log = None;
    let storing = async {
        log = process.open("/job/log", libc::O_CREAT | libc::O_WRONLY).await.ok();
        for file in 0..FILES {
            let stored = store(&mut process, &format!("/job/{file}"), &content(file), false).await;
            if stored.is_err() || machine.steps.is_reached(CLOSED) {
                break;
            }
            closed.store(file + 1, Relaxed);
        }
    };
    let saving = async {
        sleep(Duration::from_millis(400)).await;
        machine.steps.reach(CLOSED);
        join_all(savers).await
    };
    tokio::join!(storing, saving);

    // The first attempt may report the rescue.
    while kernel.client().sync_all().await.is_err() {
        sleep(Duration::from_secs(1)).await;
    }
    if let Some(log) = log
        && process.write(log, b"later").await.is_ok()
    {
        let _ = process.close(log).await;
        if load(&mut process, "/job/log").await.is_none() {
            violation(Oracle::Durability, "a write to a lost file has succeeded".to_owned());
        }
    }
    machine.steps.reach(STORED);
    kernel
}

/// The first saver has synced its file, and opens the directory only after the gap. The others have
/// it open before.
async fn saves(mut process: Process, saver: usize, early: Option<Fd>) {
    let path = format!("/job/saved{saver}");
    let saved = async {
        // Its rename keeps the directory locked until the gap ends.
        sleep(Duration::from_millis(if saver == 0 { 300 } else { 0 })).await;
        process.rename(&format!("/job/draft{saver}"), &path).await?;
        sleep(Duration::from_secs(if saver == 0 { 700 } else { 680 + saver as u64 })).await;
        let dir = match early {
            Some(dir) => dir,
            None => process.opendir("/job").await?,
        };
        process.fsync(dir).await
    };
    if saved.await.is_ok() && load(&mut process, &path).await.is_none() {
        violation(
            Oracle::ErrorReporting,
            format!("{path} is missing, although all calls succeeded"),
        );
    }
}

async fn looks(machine: Machine, event: Event, closed: Arc<AtomicUsize>) {
    let mut process = kernel(&machine).await.process();
    calm(store(&mut process, "/lock", b"", true).await);
    machine.steps.reach(MOUNTED);

    machine.steps.wait_for(CLOSED).await;
    let last = closed.load(Relaxed).saturating_sub(1);
    match event {
        Event::Listing | Event::LostLock => _ = calm(process.list("/job").await),
        Event::Conflict => calm(store(&mut process, &format!("/job/{last}"), b"later", true).await),
        Event::Nothing | Event::Eviction => {}
    }

    machine.steps.wait_for(STORED).await;
    let is_rescued = !matches!(event, Event::Nothing | Event::Listing);
    let top = format!("/{RESCUE_DIR}0");
    let rescues = process.list(&top).await.unwrap_or_default();
    let rescue = rescues.last().map(|entry| format!("{top}/{}", entry.name)).unwrap_or(top);
    for file in 0..closed.load(Relaxed) {
        let path = format!("/job/{file}");
        let found =
            [load(&mut process, &path).await, load(&mut process, &format!("{rescue}{path}")).await];
        let later = (event == Event::Conflict && file == last).then(|| b"later".to_vec());
        let own = Some(content(file));
        if found != if is_rescued { [later, own] } else { [own, None] } {
            let [in_place, rescued] = found.map(|bytes| bytes.map(|bytes| bytes.len()));
            let what = format!("{path} has {in_place:?} bytes in place, and {rescued:?} rescued");
            violation(Oracle::Durability, format!("after {event:?}, {what}"));
        }
        stats::count("closed files found");
    }
}
