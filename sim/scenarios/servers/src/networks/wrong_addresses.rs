//! Each chunkserver advertises three addresses: one that no machine reaches, one at which another
//! chunkserver answers, and its own. Then one of them is lost.
//!
//! Checked: mounts write and read, and the leader has the lost replicas rebuilt, so all of them
//! find the address that leads to the right server (O3, O7). A mount that is cut off from all
//! chunkservers finds that out, and no other one claims it. Not checked: masters with several
//! addresses.

use super::address_changes;
use mooseng_namespace::tables::Servers;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, makes_and_reads};
use mooseng_sim_world::cluster::chunkserver_ip;
use mooseng_sim_world::cluster::rows::chunks_with_data;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "wrong_addresses",
    about: "only one of the addresses that each chunkserver advertises leads to it",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &["files read again"],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let advertise = |day: &Day| {
        for number in 1..=3 {
            let other = chunkserver_ip(number % 3 + 1);
            let own = chunkserver_ip(number);
            let all = format!("10.8.0.{number}:9422,{other}:9422,{own}:9422");
            day.cluster.roaming.set_advertise(&format!("s{number}"), all);
        }
    };
    let day = address_changes::begin(CalmDay::new(seed), advertise).await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads(machine, 4));
    steps.wait_for(MADE).await;
    let probes = day.program(2, |machine| async move {
        let before = machine.mount().await.unreachable_servers().await;
        let world = machine.world();
        world.cut(std::slice::from_ref(&machine.context.name), &world.names(Role::Chunkserver));
        let after = machine.mount().await.unreachable_servers().await;
        if before.is_some() || after.is_none() {
            violation(
                Oracle::Availability,
                format!("a mount says {before:?}, and when it is cut off {after:?}"),
            );
        }
    });
    probes.ends(CONVERGED, "a mount has not tried the chunkservers").await;
    let view = cluster.calm_view(world);
    let (_, homes) = chunks_with_data(&view).pop_first().expect("files were synced");
    let row = view.get::<Servers>(&homes[0]).expect("tables").expect("a registered server");
    let number = row.address.trim_start_matches("10.8.0.").trim_end_matches(":9422");
    world.kill(&format!("s{number}"));
    cluster.repaired(world, homes[0]).await;
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    cluster.check_tables(world);
}
