//! Programs with the library come, read a few files and die without closing, as the workers of a
//! training run do. Meanwhile a mount writes into a directory beside theirs.
//!
//! Checked (O24): the mount keeps its rate and its early answers, and a change of a file that a dead
//! reader has cached waits less than 3 s. The readers' bytes are right (O3). Not checked: faults.

use super::{MEASURED, PATIENCE, judge, measured};
use futures_util::future::join_all;
use mooseng::fs::{Caller, ConnectOptions, Filesystem};
use mooseng_client::{Client, ClientConfig};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::{READ_ONLY, calm, written};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "short_readers",
    about: "2,000 readers come and die beside a writing mount, which keeps its rate",
    seeds: 1,
    limit: PATIENCE,
    must_count: &[MEASURED],
    run: |seed| Box::pin(run(seed)),
};

const READERS: u64 = 2_000;
const READER_EVERY: Duration = Duration::from_millis(10);
/// Files of the data set, and those that each reader reads.
const FILES: u64 = 200;
const READS: u64 = 4;
/// The mount waits for its files after so many.
const SYNCED_EVERY: u64 = 10;
/// Room on the masters' disks, which would not last if each reader reserved some.
const FREE_BYTES: u64 = 1 << 30;
const DIED: &str = "readers that have died";
/// The steps at which the readers begin, and at which the last one has died.
const READING: u8 = 1;
const DEAD: u8 = 2;

async fn run(seed: u64) {
    let day = measured(seed, super::USUAL).begin().await;
    for name in day.world.names(Role::Master) {
        day.world.disks(&name)[0].leave_free(FREE_BYTES, "");
    }
    let writer = day.program(1, write);
    let _readers = day.program(2, read_all);
    writer.ends(PATIENCE, "the writer does not end").await;
}

async fn write(machine: Machine) {
    let done = |result: std::io::Result<()>| calm(result.map_err(Errno::from));
    let client = machine.mount().await;
    let files = Filesystem::over(client.clone(), Caller::new(0, 0));
    done(files.create_dir("data").await);
    done(files.create_dir("out").await);
    for name in (0..FILES).map(|number| number.to_string()) {
        done(files.write(format!("data/{name}"), written(&name)).await);
    }
    let mut next = 0;
    let mut rate = async |goes_on: &dyn Fn(u64) -> bool| {
        let first = next;
        let began_ns = trace::now_ns();
        while goes_on(trace::now_ns() - began_ns) {
            for number in next..next + SYNCED_EVERY {
                done(files.write(format!("out/{number}"), written("out")).await);
            }
            done(files.sync_all().await);
            next += SYNCED_EVERY;
        }
        (next - first) * 1_000_000_000 / (trace::now_ns() - began_ns)
    };
    let alone = rate(&|ns| ns < 5_000_000_000).await;
    machine.steps.reach(READING);
    let beside = rate(&|_| !machine.steps.is_reached(DEAD)).await;
    let began_ns = trace::now_ns();
    done(files.rename("data", "old").await);
    done(files.sync_all().await);
    judge([
        ("files written in a second, alone", alone, 100..u64::MAX),
        ("per cent of that beside the readers", beside * 100 / alone, 90..u64::MAX),
        ("readers", stats::get(DIED), READERS..READERS + 1),
        ("ms that dead readers delay a change", (trace::now_ns() - began_ns) / 1_000_000, 0..3_000),
    ]);
}

async fn read_all(machine: Machine) {
    let options = ConnectOptions::new().cache_bytes(8 << 20).leases(false);
    let limits = Arc::new(options.limits((*machine.config.limits).clone()));
    let config = ClientConfig { limits, ..machine.config.clone() };
    machine.steps.wait_for(READING).await;
    let reader = async |nth: u64| {
        sleep(READER_EVERY * nth as u32).await;
        let connected = Client::connect_with(config.clone(), machine.context.admission()).await;
        let client = connected
            .unwrap_or_else(|why| violation(Oracle::Availability, format!("no session: {why}")));
        for number in nth * READS..(nth + 1) * READS {
            read(&client, &(number * 7 % FILES).to_string()).await;
        }
        // A client that is dropped closes its connections, but not its session.
        drop(client);
        stats::count(DIED);
    };
    join_all((0..READERS).map(&reader)).await;
    machine.steps.reach(DEAD);
}

async fn read(client: &Client, name: &str) {
    calm(client.getattr(client.root()).await);
    let dir = calm(client.lookup(client.root(), b"data").await);
    let file = calm(client.lookup(InodeId(dir.inode), name.as_bytes()).await);
    let handle = calm(client.open(InodeId(file.inode), READ_ONLY).await);
    if calm(client.read(handle, 0, 1 << 20).await).concat() != written(name) {
        violation(Oracle::Durability, format!("a reader finds other bytes in {name}"));
    }
    client.release(handle).await;
}
