//! The machine of a chunkserver or master is cloned, and the clone starts while the original runs.
//! The seed draws whether the leader has just restarted, whether the clone's network comes up late,
//! and whether the clone advertises the original's address. Or the clone starts while the original
//! is down, and the original is the second. Or a master's clone is out of date by then, and must
//! not take its place.
//!
//! Checked: the second one ends and says why, the first one keeps its place, and all files can be
//! read (O3, O7). A master's refused copy does not start later either. Not checked: a clone that
//! reaches no daemon of the cluster.

use super::address_changes::{self, FOLLOWED};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{MADE, READ, REPAIRED, make, makes_and_reads};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::World;
use mooseng_sim_world::{stats, trace};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "cloned_machines",
    about: "a copy of a chunkserver or master starts while the original runs",
    seeds: 9,
    limit: Duration::from_secs(600),
    must_count: &["cloned chunkservers refused", "cloned masters refused", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

pub const LEADER: Scenario = Scenario {
    name: "cloned_leader",
    about: "an old copy of the leader starts right after the leader has died",
    seeds: 2,
    must_count: &["cloned masters refused"],
    run: |seed| Box::pin(clone_leader(seed)),
    ..SCENARIO
};

async fn clone_leader(seed: u64) {
    let plan = CalmDay::new(seed).masters(3).clocks_off_ms(0).latency_us(100, 500);
    let day = address_changes::begin(plan, |_| {}).await;
    let original = day.followers().remove(0);
    day.world.kill(&original);
    let clone = day.cluster.add_clone(&day.world, &original, 9);

    old_copy_waits(&day, &original, &clone, Leader::Original).await;
    stats::count("cloned masters refused");
}

/// Which master leads whenever an old copy is about to start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leader {
    Any,
    Original,
}

async fn run(seed: u64) {
    let day = address_changes::begin(CalmDay::new(seed).masters(3).drawn_limits(), |_| {}).await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads(machine, 3));
    steps.wait_for(MADE).await;
    let mut rng = world.rng("clone");
    let is_master = seed.is_multiple_of(2);
    let mut original = format!("{}{}", if is_master { "m" } else { "s" }, 1 + rng.below(3));
    let way = seed / 2 % if is_master { 5 } else { 4 };
    if way == 4 {
        original = day.followers().remove(0);
    }
    world.kill(&original);
    let clone = cluster.add_clone(world, &original, 9);
    let old = world.address(&original);
    let new = world.address(&clone);
    if way == 0 {
        // The disks have moved to another machine. Then the old machine starts with what is now the
        // copy.
        world.set_address(&original, Ipv4Addr::new(10, 9, 9, 9));
        world.set_address(&clone, old);
        world.restart(&clone).await;
        sleep(Duration::from_secs(5)).await;
        world.set_address(&clone, new);
        sleep(FOLLOWED / 2).await;
        world.set_address(&original, old);
        world.restart(&original).await;
        refused(world, &original, "is already running").await;
    } else if way == 4 {
        old_copy_waits(&day, &original, &clone, Leader::Any).await;
    } else {
        world.restart(&original).await;
        sleep(Duration::from_millis(rng.range(1_000, 3_000))).await;
        let leader = Vec::from_iter(cluster.leader_name(world).filter(|_| rng.below(2) == 0));
        day.kill(&leader);
        day.restart(&leader).await;
        if way == 1 {
            let port = if is_master { 9420 } else { 9422 };
            cluster.roaming.set_advertise(&clone, format!("{old}:{port}"));
        } else if way == 2 {
            world.unplug(&clone);
        }
        world.restart(&clone).await;
        sleep(Duration::from_millis(rng.range(1, 3_000))).await;
        world.set_address(&clone, new);
        refused(world, &clone, "is already running").await;
        if is_master {
            world.kill(&original);
            world.restart(&clone).await;
            refused(world, &clone, "was refused as a copy").await;
            world.restart(&original).await;
        }
        address_changes::followed(&day).await;
    }
    if let Some(why) = world.take_exit(if way == 0 { &clone } else { &original }) {
        violation(Oracle::Availability, format!("the first of the two has ended: {why}"));
    }
    stats::count(if is_master { "cloned masters refused" } else { "cloned chunkservers refused" });
    steps.reach(REPAIRED);
    steps.wait_for(READ).await;
    cluster.check_tables(world);
}

/// A follower goes on after it was cloned. While it is down again the clone starts, and the group
/// keeps the old address.
async fn old_copy_waits(day: &Day, original: &str, clone: &str, leader: Leader) {
    let world = &day.world;
    let arrange_leader = async || {
        if leader == Leader::Original {
            day.hand_over(original).await;
        }
    };

    world.restart(original).await;
    arrange_leader().await;
    let writer =
        day.program(2, |machine| async move { make(&machine.mount().await, "later").await });
    writer.ends(FOLLOWED, "no file was made").await;
    sleep(Duration::from_secs(2)).await;
    if day.cluster.leader_name(world).is_some_and(|leader| leader == original) {
        old_copy_does_not_vote(day, original, clone).await;
        arrange_leader().await;
        world.restart(clone).await;
    } else {
        world.kill(original);
        world.restart(clone).await;
        sleep(Duration::from_secs(5)).await;
        address_changes::followed(day).await;
        world.restart(original).await;
    }
    refused(world, clone, "is already running").await;
}

/// The original has become the leader. Its followers refuse the clone until one of them leads.
/// Afterwards the original runs again.
async fn old_copy_does_not_vote(day: &Day, original: &str, clone: &str) {
    let world = &day.world;
    world.kill(original);
    world.restart(clone).await;
    sleep(Duration::from_millis(200)).await;
    world.kill(clone);
    if !mooseng_core::marks::hits().contains_key("old copy of a master kept from moving") {
        violation(Oracle::Availability, "the followers have accepted an old copy of their leader");
    }
    sleep(Duration::from_secs(3)).await;
    world.restart(original).await;
    sleep(Duration::from_secs(3)).await;
}

/// O7: the process of this machine ends, and its reason has these words.
async fn refused(world: &World, name: &str, words: &str) {
    within("ms until a copy was refused", FOLLOWED, trace::now_ns(), || {
        match world.take_exit(name) {
            Some(why) if why.contains(words) => Ok(()),
            Some(why) => violation(
                Oracle::Availability,
                format!("{name} has ended for another reason: {why}"),
            ),
            None => Err(format!("{name} still runs")),
        }
    })
    .await;
}
