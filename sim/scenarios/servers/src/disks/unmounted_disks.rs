//! A chunkserver and a master boot without their disks, long after the server was declared dead.
//! Their mount points are empty, and their settings would let them join. Then the disks are
//! mounted.
//!
//! Checked: the cluster gets no new server and no new master, and both come back as what they were
//! (O5, O7). Not checked: a server that lacks only one of several disks (`moved_disks`).

use mooseng_core::ids::ServerId;
use mooseng_namespace::tables::Servers;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{make, read};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_tables::Read;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "unmounted_disks",
    about: "daemons boot on empty mount points, and replace none that the cluster knows",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[REFUSED],
    run: |seed| Box::pin(run(seed)),
};

const REFUSED: &str = "empty mount points refused";

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(3).prepare();
    let Day { world, cluster, .. } = &day;
    Administrator::of(world, cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    let makes = |machine: Machine| async move { make(&machine.mount().await, "f").await };
    day.program(1, makes).ends(CONVERGED, "the file is not made").await;
    let known = async || {
        let leader = cluster.get(&day.leader().await).expect("it runs");
        let servers = leader.view().range::<Servers>(&ServerId(0), None).count();
        (Vec::from_iter(leader.members().iter().map(|member| member.node)), servers)
    };
    let before = known().await;
    let mut rng = world.rng("unmounted");
    let names = ["m", "s"].map(|role| format!("{role}{}", 1 + rng.below(3)));
    world.newcomers.are_unattended.store(true, Ordering::Relaxed);
    day.kill(&names);
    sleep(world.limits().server_dead * 2).await;
    let disks = names.each_ref().map(|name| world.empty_disk(name, seed));
    // The service manager starts them again and again.
    for _ in 0..3 {
        for name in &names {
            world.disk_was_lost(name);
            world.restart(name).await;
        }
        sleep(Duration::from_secs(5)).await;
        day.kill(&names);
    }
    let found = known().await;
    if found != before {
        violation(
            Oracle::RaftSafety,
            format!("masters and servers were {before:?}, and are now {found:?}"),
        );
    }
    stats::count(REFUSED);
    names.iter().zip(disks).for_each(|(name, disk)| _ = world.replace_disk(name, 0, disk));
    day.restart(&names).await;
    cluster.converge(world).await;
    let reads = |machine: Machine| async move { read(&machine.mount().await, "f").await };
    day.program(2, reads).ends(CONVERGED, "the file is not read").await;
}
