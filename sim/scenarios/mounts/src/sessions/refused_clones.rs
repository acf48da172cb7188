//! A program clones with wrong descriptors, within one file, just after a truncation, and with a
//! lock that its session has taken along.
//!
//! Checked: each mistake gets its error; no clone goes beyond the source's end or shows cut bytes
//! (O2); a descriptor that has lost its lock neither gives nor takes bytes (O15). Not checked:
//! clones under faults (`everything`).

use mooseng_client::{Client, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::LockKind;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{FILE_BYTES, calm, create, make, open, written};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{FileLock, Kernel, LockCall, O_RDONLY, O_RDWR, O_WRONLY};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "refused_clones",
    about: "clones meet wrong descriptors, their own source, a truncation and a lost lock",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[CHECKED],
    run: |seed| Box::pin(run(seed)),
};

const CHECKED: &str = "results of clones checked";
const LEN: u64 = FILE_BYTES as u64;
/// A shorter copy would read and write the bytes.
const CLONED: u64 = 1 << 20;
// Steps: a file is locked; the session has ended.
const LOCKED: u8 = 1;
const EXPIRED: u8 = 2;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, clones);
    day.steps.wait_for(LOCKED).await;
    day.world.pause("c1");
    tokio::time::sleep(day.world.limits().session_ttl + Duration::from_secs(2)).await;
    day.world.resume("c1");
    tokio::time::sleep(Duration::from_secs(3)).await;
    day.steps.reach(EXPIRED);
    program.ends(CONVERGED, "the clones do not end").await;
}

fn expect(what: &str, found: Result<u64, Errno>, right: Result<u64, Errno>) {
    if found != right {
        violation(
            Oracle::DataIntegrity,
            format!("a clone {what} gives {found:?}, where {right:?} is right"),
        );
    }
    stats::count(CHECKED);
}

async fn clones(machine: Machine) {
    let client = machine.mount().await;
    without_kernel(&client).await;
    let mut process =
        Kernel::new(client, machine.config.limits.attr_ttl, machine.rng("kernel")).process();
    let locked = calm(process.open("/a", O_RDWR).await);
    let free = calm(process.open("/b", O_RDWR).await);
    for fd in [locked, free] {
        calm(process.ftruncate(fd, CLONED).await);
        calm(process.fsync(fd).await);
    }
    let lock = FileLock {
        call: LockCall::Flock,
        kind: Some(LockKind::Exclusive),
        start: 0,
        last: u64::MAX,
    };
    calm(process.lock(locked, lock, true).await);
    machine.steps.reach(LOCKED);
    machine.steps.wait_for(EXPIRED).await;
    for (from, to) in [(locked, free), (free, locked)] {
        expect(
            "with a lost lock",
            process.copy_range((from, 0), (to, 0), CLONED).await,
            Err(Errno::EIO),
        );
    }
}

async fn without_kernel(client: &Arc<Client>) {
    make(client, "a").await;
    make(client, "b").await;
    let reading = open(client, "a", O_RDONLY).await;
    let writing = open(client, "a", O_WRONLY).await;
    let (attr, both) = create(client, "b").await;
    let clone = async |from, to| client.clone_range((from, 0), to, 9 * LEN, false).await;
    expect("from a file that is only written", clone(writing, (both, 0)).await, Err(Errno::EBADF));
    expect("into a file that is only read", clone(both, (reading, 0)).await, Err(Errno::EBADF));
    calm(client.read(both, 0, FILE_BYTES).await);
    calm(
        client
            .setattr_by(InodeId(attr.inode), SetAttr { size: Some(0), ..SetAttr::default() }, 1)
            .await,
    );
    expect(
        "after a truncation",
        client.clone_range((reading, 0), (both, 0), 9, false).await,
        Ok(9),
    );
    if calm(client.read_pages(both, 0, FILE_BYTES, 2).await).pieces.concat() != written("a")[..9] {
        violation(
            Oracle::DataIntegrity,
            "another thread reads bytes that were cut off before a clone",
        );
    }
    expect("of a whole file", clone(reading, (both, 0)).await, Ok(LEN));
    // The last one takes several steps, each of which moves the source's end.
    for size in [LEN, 2 * LEN, 4 * LEN] {
        expect("to its source's end", clone(both, (both, size)).await, Ok(size));
    }
    expect(
        "of a part, in steps",
        client.clone_range((both, 0), (writing, 0), 5 * LEN, false).await,
        Ok(5 * LEN),
    );
    calm(client.write(writing, 5 * LEN, vec![1].into()).await);
    expect("of bytes that were just written", clone(reading, (both, 0)).await, Ok(5 * LEN + 1));
    for handle in [reading, writing, both] {
        client.release(handle).await;
    }
}
