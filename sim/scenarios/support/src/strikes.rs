//! Faults that several scenarios cause, and the wait for the newest rules.

use super::calm_day::Day;
use mooseng_core::limits::RULES;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::world::NetOptions;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;

/// The leader must have raised the rules to the newest ones within this time.
const RAISED: Duration = Duration::from_secs(10);

/// Waits until the masters follow the newest rules. A mount that connects earlier does not use the
/// features that these rules add.
pub async fn masters_know_rules(day: &Day) {
    let raised = || match day.cluster.leader(&day.world).map_or(0, |leader| leader.rules()) {
        RULES => Ok(()),
        old => Err(format!("the group still follows rules {old}")),
    };
    within("ms until the masters knew the newest rules", RAISED, trace::now_ns(), raised).await;
}

/// Draws how often frames of these calls are lost, doubled and late.
pub fn disturb(net: &mut NetOptions, calls: &[&str], rng: &mut Rng) {
    let mut one_in = |least: u64| Ratio::one_in(rng.range(least, 4 * least) as u32);
    net.lose = one_in(5);
    net.duplicate = one_in(10);
    net.delay = one_in(5);
    net.cut = one_in(20);
    net.cancel = one_in(10);
    net.delay_ms_max = 500;
    net.losses_max = 4;
    net.only = calls.iter().map(|call| (*call).to_owned()).collect();
}

/// Kills the leader, or cuts it off from all other machines, up to `times` times. Calls
/// `note(true)` when such an outage begins, and `note(false)` when it ends.
pub async fn strike_leaders(day: &Day, times: u64, rng: &mut Rng, note: impl Fn(bool)) {
    let Day { world, cluster, .. } = day;
    for _ in 0..times {
        tokio::time::sleep(Duration::from_millis(rng.range(1_000, 4_000))).await;
        let Some(leader) = cluster.leader_name(world) else { continue };
        let time = Duration::from_millis(rng.range(200, 3_000));
        if rng.chance(1, 2) && plan::strikes(FaultClass::Kill) {
            stats::count("fault: leader killed");
            note(true);
            world.kill(&leader);
            tokio::time::sleep(time).await;
            world.restart(&leader).await;
            note(false);
        } else if plan::strikes(FaultClass::Isolation) {
            stats::count("fault: leader cut off");
            note(true);
            let mut others = world.all_names();
            others.retain(|name| *name != leader);
            world.cut(std::slice::from_ref(&leader), &others);
            tokio::time::sleep(time).await;
            world.join(&[leader], &others);
            note(false);
        }
    }
}

/// Draws how often single frames and handlers fail. Each kind of fault is off in a third of the
/// runs, so that the others have more effect.
pub fn frequent_frame_faults(rng: &mut Rng, usual: &NetOptions) -> NetOptions {
    let mut ratio = |most: u64| {
        let on = rng.chance(2, 3);
        if on { Ratio::one_in(rng.range(most, most * 10) as u32) } else { Ratio::NEVER }
    };
    let lose = ratio(12);
    let duplicate = ratio(5);
    let delay = ratio(5);
    let cut = ratio(20);
    let cancel = ratio(10);
    NetOptions { lose, duplicate, delay, cut, cancel, ..usual.clone() }
}
