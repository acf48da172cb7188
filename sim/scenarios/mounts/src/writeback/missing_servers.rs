//! Chunkservers are down for minutes. First one of exactly k+m is missing, and a program writes whole
//! stripes. Then all are missing, and it closes a file, renames it, and makes a directory.
//!
//! Checked: no call fails (O7); the stripes survive the loss of m further servers; the file and the
//! directory are there when the servers are back (O3).

use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make_long, read_long};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "missing_servers",
    about: "writes to k+m go on without one server, and a renamed file waits for all of them",
    seeds: 2,
    limit: Duration::from_secs(1800),
    must_count: &["outages survived"],
    run: |seed| Box::pin(run(seed)),
};

const PATIENCE: Duration = Duration::from_secs(600);
const STRIPED_BYTES: usize = 3 << 20;
const RENAMED_BYTES: usize = 20_000;
// Steps of the scenario.
const ONE_DOWN: u8 = 1;
const WRITTEN: u8 = 2;
const THREE_DOWN: u8 = 3;
const READ: u8 = 4;
const ALL_DOWN: u8 = 5;
const RENAMED: u8 = 6;

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).chunkservers(4).layout(2, 2).production_limits();
    let day = calm.patience(PATIENCE).begin().await;
    let Day { world, steps, .. } = &day;
    let mut servers = world.names(Role::Chunkserver);
    world.rng("away").shuffle(&mut servers);
    let writer = day.program(1, writes);

    day.kill(&servers[..1]);
    steps.reach(ONE_DOWN);
    steps.wait_for(WRITTEN).await;
    day.kill(&servers[1..3]);
    steps.reach(THREE_DOWN);
    steps.wait_for(READ).await;

    day.kill(&servers[3..]);
    steps.reach(ALL_DOWN);
    steps.wait_for(RENAMED).await;
    sleep(Duration::from_secs(300)).await;
    day.restart(&servers).await;
    writer.ends(PATIENCE, "the renamed file is not stored").await;
}

async fn writes(machine: Machine) -> Arc<Kernel> {
    let client = machine.mount().await;
    machine.steps.wait_for(ONE_DOWN).await;
    make_long(&client, "striped", STRIPED_BYTES).await;
    calm(client.sync_all().await.map_err(|error| error.errno));
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(THREE_DOWN).await;
    let other = machine.mount().await;
    read_long(&other, "striped", STRIPED_BYTES).await;

    let ttl = machine.config.limits.attr_ttl;
    let kernel = Kernel::new(client, ttl, machine.rng("kernel"));
    let mut process = kernel.process();
    calm(process.mkdir("/job").await);
    calm(process.mkdir("/job/first").await);
    machine.steps.reach(READ);
    machine.steps.wait_for(ALL_DOWN).await;
    let file = calm(process.open("/job/draft", libc::O_CREAT | libc::O_WRONLY).await);
    calm(process.write(file, &[7; RENAMED_BYTES]).await);
    let closed = process.close(file).await;
    if machine.config.limits.inodes_held_max == 0 {
        // Without leases a close waits for its data, and must report the outage.
        if closed.is_ok() {
            violation(Oracle::ErrorReporting, "a close succeeds without chunkservers".to_owned());
        }
        machine.steps.reach(RENAMED);
        return kernel;
    }
    calm(closed);
    calm(process.rename("/job/draft", "/job/result").await);
    calm(process.mkdir("/job/later").await);
    machine.steps.reach(RENAMED);

    while kernel.client().sync_all().await.is_err() {
        sleep(Duration::from_secs(1)).await;
    }
    let reader = Kernel::new(other, ttl, machine.rng("reader")).process();
    let found = [reader.stat("/job/result").await, reader.stat("/job/later").await];
    if !matches!(&found, [Ok(file), Ok(_)] if file.size == RENAMED_BYTES as u64) {
        violation(Oracle::Durability, format!("the outage has left {found:?}"));
    }
    stats::count("outages survived");
    kernel
}
