//! The leader loses power right after a commit, and that entry rots on its disk. Recovery cuts the
//! entry off as a torn tail. The leader is back before its followers miss it.
//!
//! Checked (O5): it does not resume its term, in which it would write another entry at the same
//! index (invariant C1). Not checked: damage elsewhere in the log (`single_fault`).

use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::disk::{Outcome, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::log::Log;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "rotten_last_entry",
    about: "the leader's last log entry rots during a short power loss",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[RESTARTED],
    run: |seed| Box::pin(run(seed)),
};

const RESTARTED: &str = "leaders restarted without their last entry";
/// The last entry creates a storage class. Its name shows where the entry is on the disk.
const CLASS: &str = "about-to-rot";

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(2).clocks_off_ms(0).prepare();
    let Day { world, cluster, .. } = &day;
    Log::watch(world, cluster);
    day.form().await;
    masters_know_rules(&day).await;
    sleep(Duration::from_secs(2)).await;

    let leader = day.leader().await;
    let term = || cluster.get(&leader).map(|master| master.term());
    let old_term = term();
    create_class(&day, CLASS).await;
    world.power_loss_as(&leader, Outcome::DropAll);
    rot_entry(&world.disks(&leader)[0]);
    world.restart(&leader).await;
    sleep(Duration::from_secs(2)).await;

    create_class(&day, "later").await;
    // If a later record was synced in time, the master detects the damage and refuses to start.
    if !world.runs(&leader) {
        return;
    }
    if term() == old_term {
        violation(Oracle::RaftSafety, format!("{leader} has resumed its term after a restart"));
    }
    cluster.converge(world).await;
    stats::count(RESTARTED);
}

async fn create_class(day: &Day, name: &str) {
    let layout = Some(pb::Layout { data: 1, parity: 1 });
    let request = pb::CreateClassRequest { name: name.into(), layout, ..Default::default() };
    crate::upkeep::insist(day, Call::CreateClass(request)).await;
}

/// Flips a bit in the last log record that names [`CLASS`].
fn rot_entry(disk: &SimDisk) {
    for path in disk.paths().iter().filter(|path| path.contains(".log")) {
        let bytes = disk.written(path).unwrap_or_default();
        if let Some(offset) = bytes.windows(CLASS.len()).rposition(|it| it == CLASS.as_bytes()) {
            disk.rot(path, offset as u64, 1);
        }
    }
}
