//! Programs on two mounts take turns with a file, as those do that use HDF5: each locks it with
//! flock(2) without waiting, closes it without an unlock, and then tells the other one. Both mounts
//! are busy with other work.
//!
//! Checked: no program is refused its lock, although the kernel reports a close only after close(2)
//! has returned (invariant F7), and each reads what the other one wrote (O3). Not checked: faults
//! and far mounts, with which the lock may stay.

use mooseng_client::Client;
use mooseng_core::pb::LockKind;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Fd, FileLock, Kernel, LockCall, O_CREAT, O_RDONLY, O_RDWR, Process,
};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::oracles::locks::Locks;
use mooseng_sim_world::plan;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;

pub const SCENARIO: Scenario = Scenario {
    name: "flock_after_close",
    about: "a file that one mount has closed can be locked at once on another",
    seeds: 6,
    limit: Duration::from_secs(300),
    must_count: &["locks taken after a close elsewhere", "O15 leases of existing inodes"],
    run: |seed| Box::pin(run(seed)),
};

const TURNS: u64 = 60;
/// The programs use each file for so many turns. The first of them makes it.
const TURNS_OF_FILE: u64 = 5;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).shares(true).latency_us(100, 8_000).prepare();
    Locks::watch(&day.cluster);
    day.form().await;
    masters_know_rules(&day).await;
    plan::choose_point("client: lease wanted for one lock", Ratio::one_in(3));
    let turn = watch::Sender::new(0);
    let programs = [1, 2].map(|number| {
        let turn = turn.clone();
        day.program(number, move |machine| {
            takes_turns(machine, u64::from(number - 1), turn.clone())
        })
    });
    for program in programs {
        program.ends(CONVERGED, "the programs do not end").await;
    }
    day.cluster.converge(&day.world).await;
}

async fn takes_turns(machine: Machine, first: u64, turn: watch::Sender<u64>) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng(&format!("turns {first}"));
    let kernel = Kernel::new(client.clone(), machine.config.limits.attr_ttl, rng.fork("kernel"));
    let mut process = kernel.process();
    let mut other = kernel.process();
    let turns = async {
        let mut next = None;
        for nth in (first..TURNS).step_by(2) {
            let _ = turn.subscribe().wait_for(|now| *now == nth).await;
            let fd = match next.take() {
                Some(fd) => fd,
                None => calm(process.open(&path(nth), O_RDWR | O_CREAT).await),
            };
            if path(nth + 2) == path(nth) && rng.chance(2, 3) {
                // With a descriptor that is open already, the next turn begins with its lock.
                let flags = if writes(nth + 2) { O_RDWR } else { O_RDONLY };
                next = Some(calm(process.open(&path(nth), flags).await));
            }
            kernel.release_late_ms.store(*rng.pick(&[0, 0, 45]), Relaxed);
            uses(&mut process, fd, nth, &mut rng).await;
            turn.send_replace(nth + 1);
        }
    };
    let keeps_stream_busy = async {
        let fd = calm(other.open(&format!("busy{first}"), O_RDWR | O_CREAT).await);
        while *turn.borrow() < TURNS {
            calm(other.pwrite(fd, 0, b"busy").await);
            calm(other.fsync(fd).await);
        }
    };
    tokio::join!(turns, keeps_stream_busy);
    process.exit().await;
    other.exit().await;
    client
}

fn path(turn: u64) -> String {
    format!("file{}", turn / TURNS_OF_FILE)
}

/// One turn of each file adds nothing. The kernel reports the close of a read-only descriptor by
/// RELEASE alone.
fn writes(turn: u64) -> bool {
    turn % TURNS_OF_FILE != 2
}

/// Locks the file, which has one byte for each turn that has written, and closes it.
async fn uses(process: &mut Process, fd: Fd, turn: u64, rng: &mut Rng) {
    let kind = Some(if writes(turn) { LockKind::Exclusive } else { LockKind::Shared });
    let lock = FileLock { call: LockCall::FlockApart, kind, start: 0, last: u64::MAX };
    if let Err(errno) = process.lock(fd, lock, false).await {
        violation(
            Oracle::Locks,
            format!("turn {turn}: {errno:?}, although the other program has closed"),
        );
    }
    stats::count("locks taken after a close elsewhere");
    let earlier = (turn - turn % TURNS_OF_FILE..turn).filter(|turn| writes(*turn));
    let expected: Vec<u8> = earlier.map(|turn| turn as u8).collect();
    let found = calm(process.pread(fd, 0, 100).await);
    if found != expected {
        violation(
            Oracle::Durability,
            format!("turn {turn} reads {found:?}, expected {expected:?}"),
        );
    }
    if writes(turn) {
        calm(process.pwrite(fd, found.len() as u64, &[turn as u8]).await);
    } else {
        // The lock ends only after the commit of these bytes, for which the close of a read-only
        // descriptor does not wait.
        let writer = calm(process.open(&path(turn), O_RDWR).await);
        calm(process.pwrite(writer, 0, &found).await);
    }
    tokio::time::sleep(Duration::from_millis(rng.below(20))).await;
    calm(process.close(fd).await);
}
