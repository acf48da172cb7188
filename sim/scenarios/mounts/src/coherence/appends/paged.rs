//! A program appends through the page cache of an old kernel, while others on its mount read the
//! file and a second mount appends too.
//!
//! Checked (O19): no record is torn, and no reader finds one at the kernel's outdated end of the
//! file. Not checked: faults.

use super::{content, kernel_of};
use futures_util::future::join_all;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::kernel::{Kernel, O_APPEND, O_CREAT, O_RDONLY, O_RDWR, O_WRONLY};
use mooseng_sim_world::oracles::appends::Appended;
use mooseng_sim_world::scenario::Scenario;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "paged_appends",
    about: "appends through the page cache meet readers and another mount's appends",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["O19 records checked", "O19 reads checked"],
    run: |seed| Box::pin(run(seed)),
};

/// How long each part of a record takes from the old kernel to its mount, milliseconds.
const PART_LATE_MS: u64 = 60;
const PAGE: usize = 4096;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).shares(true).latency_us(100, 1_000).begin().await;
    masters_know_rules(&day).await;
    day.program(1, use_log).ends(Duration::from_secs(200), "the programs do not end").await;
}

async fn use_log(machine: Machine) -> [Arc<Kernel>; 2] {
    let ttl = machine.config.limits.attr_ttl;
    let old = Kernel::with_version(machine.mount().await, ttl, machine.rng("old kernel"), true);
    let other = kernel_of(&machine, machine.mount().await, "other");
    old.write_late_ms.store(PART_LATE_MS, Ordering::Relaxed);

    for delay_ms in (0..2 * PART_LATE_MS).step_by(10) {
        race(&old, &other, delay_ms).await;
    }
    [old, other]
}

/// The old kernel splits a record at the end of its first page. The other mount appends `delay_ms`
/// after that record has begun.
async fn race(old: &Arc<Kernel>, other: &Arc<Kernel>, delay_ms: u64) {
    let path = format!("log {delay_ms}");
    let log = Appended::default();
    let mut writers = Vec::new();
    for (kernel, access) in [(old, O_RDWR), (other, O_WRONLY)] {
        let mut process = kernel.process();
        let fd = calm(process.open(&path, access | O_APPEND | O_CREAT).await);
        writers.push((process, fd));
    }

    let append = async |mount: usize, len: usize| {
        let (process, fd) = &writers[mount];
        let (id, record) = log.begin(mount as u32, len);
        calm(process.write(*fd, &record).await);
        log.written(id);
        calm(process.fsync(*fd).await);
        log.synced(id);
    };
    append(1, 100).await;

    // Between the two parts, a read of the first page requests a commit, and the later pages hold
    // the rest of the record.
    let reads = (0..3).map(async |page| {
        let mut process = old.process();
        let fd = calm(process.open(&path, O_RDONLY).await);
        sleep(Duration::from_millis(PART_LATE_MS + 10 + 15 * page)).await;
        let off = page * PAGE as u64;
        let found = calm(process.pread(fd, off, 100).await);
        if !found.is_empty() {
            log.read(0, off, found);
        }
    });
    tokio::join!(append(0, 3 * PAGE), join_all(reads), async {
        sleep(Duration::from_millis(delay_ms)).await;
        append(1, 3 * PAGE).await;
    });

    log.check(&content(other, &path).await);
}
