//! A program appends through the page cache of an old kernel, while others on its mount read the
//! end of the file and a second mount appends too.
//!
//! Checked (O19): no record is torn, and no reader finds one at the kernel's outdated end of the
//! file. Not checked: faults.

use super::{PATH, content, kernel_of};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::kernel::{Kernel, O_APPEND, O_CREAT, O_RDONLY, O_RDWR, O_WRONLY};
use mooseng_sim_world::oracles::appends::{Appended, HEAD_BYTES};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use std::cell::Cell;
use std::sync::Arc;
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

/// Records that each mount appends.
const RECORDS: u64 = 100;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).shares(true).latency_us(100, 1_000).begin().await;
    masters_know_rules(&day).await;
    day.program(1, use_log).ends(Duration::from_secs(200), "the programs do not end").await;
}

async fn use_log(machine: Machine) -> [Arc<Kernel>; 2] {
    let ttl = machine.config.limits.attr_ttl;
    let old = Kernel::with_version(machine.mount().await, ttl, machine.rng("old kernel"), true);
    let other = kernel_of(&machine, machine.mount().await, "other");
    let log = Appended::default();
    let is_over = Cell::new(false);

    let append = async |mount: u32, kernel: &Arc<Kernel>, access: i32, bytes_max: u64| {
        let mut rng = machine.rng(&format!("writer {mount}"));
        let mut process = kernel.process();
        let fd = calm(process.open(PATH, access | O_APPEND | O_CREAT).await);
        for _ in 0..RECORDS {
            let (id, record) = log.begin(mount, rng.range(HEAD_BYTES as u64, bytes_max) as usize);
            calm(process.write(fd, &record).await);
            log.written(id);
            calm(process.fsync(fd).await);
            log.synced(id);
            sleep(Duration::from_millis(rng.below(20))).await;
        }
        is_over.set(true);
    };
    let follow = async |mut rng: Rng| {
        let mut process = old.process();
        let fd = calm(process.open(PATH, O_RDONLY | O_CREAT).await);
        while !is_over.get() {
            let size = calm(process.fstat(fd).await).size;
            let off = size.saturating_sub(rng.below(6_000));
            let found = calm(process.pread(fd, off, 500).await);
            if !found.is_empty() {
                log.read(0, off, found);
            }
            sleep(Duration::from_millis(rng.below(4))).await;
        }
    };
    tokio::join!(
        append(0, &old, O_RDWR, 12_000),
        append(1, &other, O_WRONLY, 6_000),
        follow(machine.rng("first reader")),
        follow(machine.rng("second reader")),
    );

    log.check(&content(&other, PATH).await);
    [old, other]
}
