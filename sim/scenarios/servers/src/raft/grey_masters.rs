//! Masters that are neither well nor dead. The seeds take turns with the faults of
//! [`mooseng_sim_support::grey_faults`], which says what is checked, and with these cases:
//!
//! - a client reaches only the followers, and is gone at once: the leader stays;
//! - each master's disk is slow only while it leads: the leadership comes to rest;
//! - each disk stalls now and then: the leader soon stays;
//! - three masters have three different states: none is replaced, and the status says so;
//! - no master can apply an entry: all stop before it, an export has the state there, and a fixed
//!   program goes on with nothing lost;
//! - the leader's log fills up at once while it has no descriptors: it hands over;
//! - the leader's disk is full while a user's snapshot exists: files can be removed, and the snapshot
//!   stays.

use mooseng_core::ids::LogIndex;
use mooseng_core::pb::{self, TablesState, admin_call::Call};
use mooseng_core::seam;
use mooseng_namespace::tables::Counters;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::grey_faults::{GreyFault, Phantoms, SURVIVED, Witness};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "grey_masters",
    about: "a master is slow, full, corrupt or half connected: the cluster serves meanwhile",
    seeds: CASES,
    limit: Duration::from_secs(900),
    must_count: &[SURVIVED],
    run: |seed| Box::pin(run(seed)),
};

pub const DISKS_SLOW_IN_TURN: Scenario = Scenario {
    name: "disks_slow_in_turn",
    about: "the follower's disk becomes as slow as the leader's a moment later: the leader stays",
    seeds: 2,
    run: |seed| Box::pin(disks_slow_in_turn(seed)),
    ..SCENARIO
};

pub const FAULT_DURING_REST: Scenario = Scenario {
    name: "fault_during_rest",
    about: "a master that has handed over leads again, and has another fault: it hands over again",
    seeds: 2,
    run: |seed| Box::pin(fault_during_rest(seed)),
    ..SCENARIO
};

pub const COLD_ROT: Scenario = Scenario {
    name: "cold_rot",
    about: "rows rot in a master's table file that no call reads: its scrub finds and repairs that",
    seeds: 2,
    run: |seed| Box::pin(cold_rot(seed)),
    ..SCENARIO
};

const FAULTS: usize = GreyFault::GENTLE.len() + GreyFault::HARSH.len();
const CASES: u64 = FAULTS as u64 + 4;

async fn run(seed: u64) {
    let case = (seed % CASES) as usize;
    let round = seed / CASES;
    let masters = if round % 4 == 3 && case < FAULTS { 5 } else { 3 };
    let day = CalmDay::new(seed).masters(masters).chunkservers(2).clocks_off_ms(0).prepare();
    if round.is_multiple_of(2) {
        Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    }
    day.form().await;
    seam::spawn(day.world.clone().supervise());
    let witness = Witness::add(&day.world, &day.cluster, 1).await;
    witness.fill_tables().await;

    // Only the leader's clock is then near the median.
    if round % 4 == 1 && case < 2 {
        for (follower, by_ms) in day.followers().iter().zip([-3_600_000, 3_600_000]) {
            day.world.step_clock(follower, by_ms);
        }
    }

    match GreyFault::GENTLE.into_iter().chain(GreyFault::HARSH).nth(case) {
        Some(fault) => witness.strike(fault, &mut day.world.rng("grey fault")).await,
        None if case == FAULTS => {
            short_visit(&day, &witness).await;
            slow_while_leading(&day, &witness).await;
        }
        None if case == FAULTS + 1 => {
            uneven_syncs(&day, &witness).await;
            return no_majority(&day, &witness).await;
        }
        None if case == FAULTS + 2 => poison_entry(&day, &witness).await,
        None => {
            full_beside_snapshot(&day, &witness).await;
            witness.full_log_without_descriptors().await;
        }
    }
    day.cluster.converge(&day.world).await;
}

/// O7: the leader stays, and answers reads during each sync of its only follower.
async fn disks_slow_in_turn(seed: u64) {
    const SYNC_MS: u64 = 2_000;
    let day = CalmDay::new(seed).masters(2).chunkservers(2).clocks_off_ms(0).begin().await;
    let witness = Witness::add(&day.world, &day.cluster, 1).await;
    let leader = witness.leader().await;
    let node = day.cluster.get(&leader).expect("the leader runs");

    let strike = async {
        witness.set_faults(&leader, |faults| faults.sync_ms = SYNC_MS);
        while node.fitness().sync_us < SYNC_MS * 1_000 {
            sleep(Duration::from_millis(1)).await;
        }
        witness.set_faults(&day.followers()[0], |faults| faults.sync_ms = SYNC_MS);

        let term = node.term();
        // The follower's first slow sync surprises it, and blocks its main thread.
        sleep(Duration::from_millis(SYNC_MS) * 3).await;
        let until = seam::now() + Duration::from_secs(15);
        while seam::now() < until && node.term() == term {
            day.cluster.has_quorum(&day.world, day.world.limits().election_max).await;
            sleep(Duration::from_millis(100)).await;
        }

        if node.term() != term {
            violation(
                Oracle::Availability,
                format!("{leader} has yielded to an equally slow disk"),
            );
        }
    };
    let write = async {
        loop {
            witness.is_served(CONVERGED, "on slow disks").await;
        }
    };
    tokio::select! {
        biased;
        () = strike => stats::count(SURVIVED),
        () = write => {}
    }
}

async fn fault_during_rest(seed: u64) {
    let plan = CalmDay::new(seed).masters(3).chunkservers(2).clocks_off_ms(0);
    let day = plan.latency_us(100, 500).prepare();
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    let witness = Witness::add(&day.world, &day.cluster, 1).await;
    let mut rng = day.world.rng("grey fault");
    let leader = witness.leader().await;

    witness.strike(GreyFault::IsolatedLeader, &mut rng).await;
    sleep(day.world.limits().server_dead).await;
    day.hand_over(&leader).await;
    witness.strike(GreyFault::SlowLeader, &mut rng).await;
}

async fn cold_rot(seed: u64) {
    let day = CalmDay::new(seed).masters(3).chunkservers(2).clocks_off_ms(0).begin().await;
    let witness = Witness::add(&day.world, &day.cluster, 1).await;
    witness.fill_tables().await;

    let victim =
        if seed.is_multiple_of(2) { day.leader().await } else { day.followers().remove(0) };
    witness.rot_cold_rows(&victim).await;
    day.cluster.converge(&day.world).await;
}

async fn short_visit(day: &Day, witness: &Witness) {
    let world = &day.world;
    let settled = world.limits().server_dead * 2;
    let visitor = [witness.machine.clone()];
    let masters = witness.voters();
    world.cut(&visitor, &masters);
    sleep(settled).await;

    let leader = witness.leader().await;
    let followers = day.followers();
    let counts_visitor = |name: &String| {
        let callers = day.cluster.get(name).and_then(|node| node.fitness().callers);
        callers.is_some_and(|callers| callers.mounts > 0)
    };
    world.join(&visitor, &followers);
    let give_up = seam::now() + settled;
    while !followers.iter().any(counts_visitor) && seam::now() < give_up {
        sleep(Duration::from_millis(10)).await;
    }
    world.cut(&visitor, &followers);

    sleep(settled).await;
    if witness.leader().await != leader {
        violation(Oracle::Availability, format!("a short visit has deposed {leader}"));
    }
    world.join(&visitor, &masters);
    witness.is_served(CONVERGED, "after a short visit").await;
}

async fn slow_while_leading(day: &Day, witness: &Witness) {
    let masters = witness.voters();
    let mut leaders = vec![witness.leader().await];
    let until = seam::now() + Duration::from_secs(55);
    while seam::now() < until {
        let leader = day.leader().await;
        for name in &masters {
            witness
                .set_faults(name, |faults| faults.sync_ms = if *name == leader { 100 } else { 0 });
        }
        if leaders.last() != Some(&leader) {
            leaders.push(leader);
        }
        witness.is_served(CONVERGED, "while each leader is slow").await;
        sleep(Duration::from_millis(200)).await;
    }

    // Each master hands over once, and then rests.
    if leaders.len() > masters.len() + 1 {
        violation(Oracle::Availability, format!("the leadership flaps: {leaders:?}"));
    }
    masters.iter().for_each(|name| witness.set_faults(name, |faults| faults.sync_ms = 0));
}

async fn uneven_syncs(day: &Day, witness: &Witness) {
    let masters = witness.voters();
    let mut rng = day.world.rng("uneven syncs");
    let mut terms = Vec::new();
    let stall_at_random = async {
        // In the first seconds the masters learn that no disk is better.
        for second in 0..80 {
            for name in &masters {
                let sync_ms = if rng.chance(1, 4) { 1000 } else { 0 };
                witness.set_faults(name, |faults| faults.sync_ms = sync_ms);
            }
            let nodes = masters.iter().filter_map(|name| day.cluster.get(name));
            terms.extend(nodes.map(|node| node.term()).max().filter(|_| second >= 30));
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = stall_at_random => {}
        () = witness.works_until(CONVERGED * 10, || Err(String::new())) => {}
    }

    // A disk that is slow for seconds in a row is a reason to hand over, after which its master rests.
    terms.dedup();
    if terms.len() > masters.len() + 1 {
        violation(Oracle::Availability, format!("uneven syncs have cost the terms {terms:?}"));
    }
    masters.iter().for_each(|name| witness.set_faults(name, |faults| faults.sync_ms = 0));
}

async fn no_majority(day: &Day, witness: &Witness) {
    let masters = witness.voters();
    let nodes = Vec::from_iter(masters.iter().filter_map(|name| day.cluster.get(name)));
    for (len, (name, node)) in (1..).zip(masters.iter().zip(&nodes)) {
        day.cluster.appliers.expect_divergence(name);
        let row = pb::RefRow { len, ..Default::default() };
        node.tamper(|db| db.put::<Phantoms>(&1, &row)).expect("intact tables");
    }

    let until = seam::now() + day.world.limits().scrub_period * 3;
    witness
        .works_until(CONVERGED, || if seam::now() < until { Err(String::new()) } else { Ok(()) })
        .await;
    witness.hears_of("masters_disagree").await;
    for (len, node) in (1..).zip(&nodes) {
        let row = node.view().get::<Phantoms>(&1).expect("intact tables");
        if row.map(|row| row.len) != Some(len) || node.fitness().tables() != TablesState::Disputed {
            violation(
                Oracle::Durability,
                format!("{} has given up its state without a majority", node.node()),
            );
        }
    }
}

async fn poison_entry(day: &Day, witness: &Witness) {
    let Day { world, cluster, .. } = day;
    let masters = witness.voters();
    let leader = cluster.get(&witness.leader().await).expect("the leader runs");
    let (before, view) = leader.view_at();
    let (hash, poison) = (view.hash(), LogIndex(before.0 + 1));
    drop((view, leader));
    cluster.appliers.panic_at(Some(poison));

    let all_halted = || {
        let names_entry = |name: &&String| {
            let report = cluster.get(name).map(|node| node.report()).unwrap_or_default();
            report.fitness.is_some_and(|it| it.tables() == TablesState::Halted)
                && report.finding.contains(&format!("log entry {} ", poison.0))
        };
        // A follower learns only from a leader that the entry is committed.
        let halted = masters.iter().filter(names_entry).count();
        (halted == masters.len()).then_some(()).ok_or(format!("{halted} masters name the entry"))
    };
    tokio::select! {
        biased;
        () = within("ms until all masters had halted", CONVERGED, trace::now_ns(), all_halted) => {}
        () = witness.is_served(CONVERGED * 2, "beside a poison entry") => {
            violation(Oracle::StateAgreement, "a master has skipped the entry".to_owned());
        }
    }
    witness.hears_of("entry_failed").await;

    for name in &masters {
        world.kill(name);
        let disk = world.disks(name)[0].duplicate(0).handle(1);
        let exported = mooseng_raft::state_before(&disk, &world.limits(), Some(poison));
        let found =
            exported.map(|it| it.view.hash_of_rows().ok()).map_err(|error| error.to_string());
        if found != Ok(Some(hash)) {
            violation(
                Oracle::StateAgreement,
                format!("the export of {name} is {found:x?}, not {hash:x}"),
            );
        }
    }
    cluster.appliers.panic_at(None);
    day.restart(&masters).await;
    witness.is_served(CONVERGED, "with a fixed program").await;
    stats::count(SURVIVED);
}

async fn full_beside_snapshot(day: &Day, witness: &Witness) {
    let Day { world, cluster, .. } = day;
    let snapshot = pb::SnapshotRow { name: "kept".into(), ..Default::default() };
    let kind = Some(pb::snapshot_cmd::Kind::Take(snapshot));
    let command = Some(pb::SnapshotCmd { kind, ..Default::default() });
    let request = pb::SnapshotRequest { path: "/".into(), command, ..Default::default() };
    cluster.administer(world, Call::Snapshot(request)).await.expect("a snapshot without faults");

    witness.fill_and_free(&witness.voters()).await;
    let leader = cluster.get(&witness.leader().await).expect("the leader runs");
    if leader.view().get::<Counters>(&0).expect("intact tables").unwrap_or_default().snapshots == 0
    {
        violation(Oracle::Durability, "a user's snapshot has given way".to_owned());
    }
}
