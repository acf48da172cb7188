//! A mount gets a lock while the notice of the previous owner's write is still under way. It has the
//! file cached, and in even rounds polls for the lock instead of waiting.
//!
//! Checked (O20): the new owner reads that write (invariant F8). Not checked: other faults meanwhile
//! (`locks`).

use mooseng_core::errno::Errno;
use mooseng_core::pb::LockKind;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{FileLock, Kernel, LockCall, O_CREAT, O_RDWR};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_wire::{Call, calls};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "lock_before_notice",
    about: "a mount gets a lock before it has heard of the previous owner's write",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[stats::OPERATIONS],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(true).begin().await;
            let program = day.program(1, pass_lock);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
};

const LOCK: FileLock =
    FileLock { call: LockCall::Process, kind: Some(LockKind::Exclusive), start: 0, last: u64::MAX };
const UNLOCK: FileLock = FileLock { kind: None, ..LOCK };

async fn pass_lock(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let mut writer = Kernel::new(machine.mount().await, ttl, machine.rng("writer")).process();
    let mut reader = Kernel::new(machine.mount().await, ttl, machine.rng("reader")).process();
    let written = calm(writer.open("counter", O_CREAT | O_RDWR).await);
    let read = calm(reader.open("counter", O_RDWR).await);

    for round in 0..12 {
        sleep(Duration::from_secs(3)).await;
        calm(writer.lock(written, LOCK, true).await);
        calm(reader.pread(read, 0, 1).await);

        let deaf_for = Duration::from_millis(800);
        machine.world().frames.deafen(&machine.context.name, calls::Watch::METHOD, deaf_for);
        sleep(Duration::from_millis(10)).await;
        let writes = async {
            calm(writer.pwrite(written, 0, &[round]).await);
            calm(writer.lock(written, UNLOCK, false).await);
        };
        let reads = async {
            while reader.lock(read, LOCK, round % 2 == 1).await == Err(Errno::EAGAIN) {
                sleep(Duration::from_millis(5)).await;
            }
            calm(reader.pread(read, 0, 1).await)
        };

        let ((), found) = tokio::join!(biased; writes, reads);
        if found != [round] {
            violation(Oracle::CacheCoherence, format!("round {round} reads {found:?}"));
        }
        calm(reader.lock(read, UNLOCK, false).await);
        stats::count(stats::OPERATIONS);
    }
}
