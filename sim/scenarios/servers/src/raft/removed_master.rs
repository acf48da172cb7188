//! An administrator removes one of three masters while another one is down. After that change no
//! majority would be left, and the change could not even be taken back. When all masters run again,
//! the same removal succeeds.
//!
//! Checked: the leader refuses the first removal, and stays leader (O7). After the second removal
//! the Raft group consists of the other two masters, and the loss of the removed machine changes
//! nothing (O5, O7). Not checked: a removal in the middle of other changes
//! (`membership_half_changed`).

use mooseng_core::ids::NodeId;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::liveness::{LEADER, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "removed_master",
    about: "a master is removed while another one is down, which is refused, and again when all run",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["removals refused", "masters removed"],
    run: |seed| Box::pin(run(seed)),
};

pub const TWO_AT_ONCE: Scenario = Scenario {
    name: "removed_leader",
    about: "the leader removes itself while the removal of another master waits for its turn",
    seeds: 1,
    must_count: &["masters removed"],
    run: |seed| Box::pin(remove_two(seed)),
    ..SCENARIO
};

pub const TWO_BESIDE_DEAD: Scenario = Scenario {
    name: "rival_removals",
    about: "two of four masters are removed at once while a third one is down",
    seeds: 1,
    must_count: &["removals refused"],
    run: |seed| Box::pin(remove_two_beside_dead(seed)),
    ..SCENARIO
};

pub const INTERRUPTED: Scenario = Scenario {
    name: "leaving_leader_restarts",
    about: "the leader of two masters removes itself, and restarts before the other one hears of that",
    seeds: 1,
    must_count: &["masters removed"],
    run: |seed| Box::pin(restart_during_own_removal(seed)),
    ..SCENARIO
};

pub const LAST_VOTER: Scenario = Scenario {
    name: "last_voter",
    about: "the leader of two masters removes itself and stalls: the other one waits out its promise",
    seeds: 4,
    must_count: &["masters removed"],
    run: |seed| Box::pin(stall_after_own_removal(seed)),
    ..SCENARIO
};

/// O5: the removed leader has no lease when the other master leads.
async fn stall_after_own_removal(seed: u64) {
    let day = CalmDay::new(seed).masters(2).latency_us(100, 500).begin().await;
    let Day { world, cluster, .. } = &day;
    let name = day.leader().await;
    let leader = cluster.get(&name).expect("the leader runs");
    let other = cluster.get(&day.followers()[0]).expect("it runs");
    let delay_ms = world.rng("removal").below(1_000);
    tokio::time::sleep(Duration::from_millis(delay_ms)).await;

    let remover = leader.clone();
    let removal = async move { remover.remove_master(remover.node()).await };
    world.run_on(&name, removal).await.expect("it runs").expect("no fault strikes");
    stats::count("masters removed");

    world.pause(&name);
    let leads = || other.is_leader_ready().then_some(()).ok_or("no master leads".to_owned());
    within("ms until the last voter led", LEADER, trace::now_ns(), leads).await;
    world.resume(&name);

    if let Some(term) = world.run_on(&name, async move { leader.lease() }).await.flatten() {
        violation(Oracle::RaftSafety, format!("{name} has a lease in {term} beside a new leader"));
    }
}

/// O7: the other master cannot be elected, because it needs the vote of one with a longer log. So the
/// master that is leaving must lead once more.
async fn restart_during_own_removal(seed: u64) {
    let day = CalmDay::new(seed).masters(2).begin().await;
    let Day { world, cluster, .. } = &day;
    let name = day.leader().await;
    let leader = cluster.get(&name).expect("the leader runs");
    let number = leader.node();

    world.hole(std::slice::from_ref(&name), &day.followers());
    let remover = leader.clone();
    let removal = world.run_on(&name, async move { remover.remove_master(number).await });
    let _ = tokio::time::timeout(Duration::from_secs(5), removal).await;
    let members = leader.members();
    assert!(members.iter().all(|it| it.node != number), "the removal has not begun: {members:?}");
    drop(leader);

    world.kill(&name);
    world.no_holes();
    world.restart(&name).await;
    is_removed(&day, number, 1).await;
    cluster.has_quorum(world, LEADER).await;
}

/// O7: each removal alone leaves a majority, but both would not, so the later one is refused.
async fn remove_two_beside_dead(seed: u64) {
    let day = CalmDay::new(seed).masters(4).begin().await;
    let Day { world, cluster, .. } = &day;
    if !plan::strikes(FaultClass::Kill) {
        return;
    }
    day.leader().await;
    let dead = day.followers().remove(0);
    world.kill(&dead);
    tokio::time::sleep(world.limits().election_max * 8).await;
    day.leader().await;
    let running = day.followers().into_iter().filter(|name| *name != dead);
    let nodes = Vec::from_iter(running.map(|name| cluster.get(&name).expect("it runs").node()));
    let [one, other] = nodes[..] else { panic!("two followers run, not {nodes:?}") };

    let outcomes = tokio::join!(biased; cluster.remove_master(world, one), cluster.remove_master(world, other));
    match &outcomes {
        (Ok(()), Err(why)) | (Err(why), Ok(())) if why.contains("are unreachable") => {
            stats::count("removals refused");
        }
        _ => violation(Oracle::Availability, format!("two removals end with {outcomes:?}")),
    }
    cluster.has_quorum(world, LEADER).await;
}

/// O7: the removed leader leaves the second change to its successor.
async fn remove_two(seed: u64) {
    let day = CalmDay::new(seed).masters(5).begin().await;
    let Day { world, cluster, .. } = &day;
    day.leader().await;
    let leader = cluster.leader(world).expect("a master leads").node();
    let follower = cluster.get(&day.followers()[0]).expect("it runs").node();

    let second = async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        cluster.remove_master(world, follower).await
    };
    let _ = tokio::join!(cluster.remove_master(world, leader), second);

    is_removed(&day, leader, 4).await;
    is_removed(&day, follower, 3).await;
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).begin().await;
    let Day { world, cluster, .. } = &day;
    if !plan::strikes(FaultClass::Kill) {
        return;
    }
    day.leader().await;
    let mut followers = day.followers();
    world.rng("removed").shuffle(&mut followers);
    let [down, removed] = &followers[..] else {
        violation(Oracle::RaftSafety, "a group of three has no leader")
    };
    let number = cluster.get(removed).expect("it runs").node();
    world.kill(down);
    // The leader notices that a master is silent after three election timeouts.
    tokio::time::sleep(world.limits().election_max * 4).await;
    match cluster.remove_master(world, number).await {
        Err(why) if why.contains("are unreachable") => stats::count("removals refused"),
        other => violation(
            Oracle::Availability,
            format!("{down} is down, and the removal of {removed}: {other:?}"),
        ),
    }
    cluster.has_quorum(world, LEADER).await;
    world.restart(down).await;
    is_removed(&day, number, 2).await;
    world.kill(removed);
    cluster.has_quorum(world, LEADER).await;
}

/// Retries the removal until at most so many members are left. The leader refuses it until the restarted master has
/// answered.
async fn is_removed(day: &Day, node: NodeId, members_max: usize) {
    let mut last = Ok(());
    for _ in 0..100 {
        last = day.cluster.remove_master(&day.world, node).await;
        let leader = day.cluster.leader(&day.world);
        if last.is_ok() && leader.is_some_and(|leader| leader.members().len() <= members_max) {
            return stats::count("masters removed");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    stuck(Oracle::Availability, format!("{node} is not removed after 10 s: {last:?}"));
}
