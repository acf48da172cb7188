//! Masters are upgraded one at a time, under load: the seeds take turns to begin with the rules of
//! each release, and with files that were written by these rules. In half of the seeds the upgrade
//! is held, rolled back and repeated first. In the end one master is started with the old program again.
//!
//! Checked: the leader raises the rules when the last master knows them, and neither before (invariant
//! V1) nor during the hold (V5). All masters have the same tables after each log entry (O4). Every answer is the model's
//! (O1). Files hold what was written (O3). The old program does not start with tables that follow
//! the new rules, and the group goes on without it. Not checked: the old program itself, as the
//! simulated one lacks only the knowledge of the rules; other faults meanwhile.

use mooseng_client::Client;
use mooseng_core::ids::ROOT;
use mooseng_core::limits::RULES;
use mooseng_core::pb::{MasterOrder, MastersRequest, admin_call::Call};
use mooseng_core::posix::{RULES_0_2, RULES_0_3, RULES_0_4, RULES_0_5};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, make, read};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::oracles::namespace::Namespace;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{Options, Role};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "upgrade",
    about: "masters are upgraded one at a time under load, and one goes back",
    seeds: OLD.len() as u64,
    limit: Duration::from_secs(600),
    must_count: &[
        "masters upgraded",
        "rules raised",
        "O1 changes checked",
        "states compared",
        "files read again",
        "old programs refused",
        "upgrades rolled back",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// The rules of the releases. The last release is at seed 1, which every test tier runs.
const OLD: [u32; 5] = [0, RULES_0_5, RULES_0_4, RULES_0_3, RULES_0_2];
/// Mounts that work during the upgrade.
const MOUNTS: u32 = 2;
/// The rules must be raised within this time after the last upgrade.
const RAISED: Duration = Duration::from_secs(10);
/// The only step of the scenario: the mounts may end.
const OVER: u8 = 1;

async fn run(seed: u64) {
    let drawn = Options::draw(seed).masters;
    let masters = if drawn == 1 { 3 } else { drawn };
    let day = CalmDay::new(seed).masters(masters).clients(MOUNTS).prepare();
    let Day { world, cluster, steps } = &day;
    let (namespace, _log) = Namespace::watch(world, cluster);
    let machines: Vec<String> = (1..=masters).map(|number| format!("m{number}")).collect();
    let old = OLD[(seed % OLD.len() as u64) as usize];
    machines.iter().for_each(|name| cluster.install(name, old));
    // Chunks change while the leader counts them.
    let counted = "size: mooseng_master::chunkservers::digests::COUNTED_AT_ONCE";
    mooseng_sim_world::plan::choose_point(counted, mooseng_sim_world::rng::Ratio::ALWAYS);
    day.form().await;
    let ended = Arc::new(AtomicU32::new(0));
    for number in 1..=MOUNTS {
        let ended = ended.clone();
        day.program(number, move |machine| uses_files(machine, number, ended.clone()));
    }
    let mut rng = world.rng("order");
    if seed % 2 == 1 {
        hold_and_roll_back(&day, &machines, old, &mut rng).await;
    } else {
        upgrade_all(&day, machines, old, &mut rng).await;
    }
    rules_are_raised(&day).await;
    tokio::time::sleep(Duration::from_millis(rng.range(500, 3_000))).await;
    goes_back(&day, old, &mut rng).await;
    steps.reach(OVER);
    let done = || match ended.load(Ordering::Relaxed) {
        MOUNTS => Ok(()),
        fewer => Err(format!("{fewer} of {MOUNTS} mounts are done")),
    };
    within("ms until the mounts were done", Duration::from_secs(60), trace::now_ns(), done).await;
    cluster.converge(world).await;
    namespace.check();
}

/// Upgrades the masters from the rules `old` one after another, in random order.
async fn upgrade_all(day: &Day, mut machines: Vec<String>, old: u32, rng: &mut Rng) {
    while !machines.is_empty() {
        let name = machines.remove(rng.below(machines.len() as u64) as usize);
        tokio::time::sleep(Duration::from_millis(rng.range(200, 3_000))).await;
        if rules(day) > old {
            violation(
                Oracle::RollingUpgrade,
                format!("the rules are raised, although {name} does not know them"),
            );
        }
        restart(day, &name, RULES).await;
        day.cluster.converge(&day.world).await;
        stats::count("masters upgraded");

        // Until the last master is upgraded, each can go back (invariant V4).
        if machines.len() == 1 {
            for rules in [old, RULES] {
                restart(day, &name, rules).await;
                day.cluster.converge(&day.world).await;
            }
        }
    }
}

/// V5: upgrades all masters under a hold, takes all back, upgrades them again, and finalizes.
async fn hold_and_roll_back(day: &Day, machines: &[String], old: u32, rng: &mut Rng) {
    order(day, MasterOrder::Hold).await;
    upgrade_all(day, machines.to_vec(), old, rng).await;
    for known in [old, RULES] {
        tokio::time::sleep(RAISED / 2).await;
        if rules(day) > old {
            violation(Oracle::RollingUpgrade, "the rules are raised during a hold".to_owned());
        }
        for name in machines {
            restart(day, name, known).await;
            day.cluster.converge(&day.world).await;
        }
    }
    order(day, MasterOrder::Finalize).await;
    stats::count("upgrades rolled back");
}

/// Gives an order to all masters, and repeats it while one of them is starting.
async fn order(day: &Day, order: MasterOrder) {
    let call = Call::Masters(MastersRequest { order: order.into() });
    let give_up = mooseng_core::seam::now() + RAISED;
    while let Err(why) = day.cluster.administer(&day.world, call.clone()).await {
        if mooseng_core::seam::now() > give_up {
            violation(Oracle::RollingUpgrade, format!("{order:?} is refused: {why}"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// V1: waits until the leader has raised the rules.
async fn rules_are_raised(day: &Day) {
    let raised = || match rules(day) {
        RULES => Ok(()),
        old => Err(format!("the group still follows rules {old}")),
    };
    within("ms until the rules were raised", RAISED, trace::now_ns(), raised).await;
    stats::count("rules raised");
}

/// The rules that the leader follows; 0 while there is no leader.
fn rules(day: &Day) -> u32 {
    day.cluster.leader(&day.world).map_or(0, |leader| leader.rules())
}

/// Restarts a master with a program that knows these rules.
async fn restart(day: &Day, name: &str, rules: u32) {
    day.world.kill(name);
    day.cluster.install(name, rules);
    day.world.restart(name).await;
}

/// Starts one master with the old program again, which refuses the new tables. The other masters go
/// on.
async fn goes_back(day: &Day, old: u32, rng: &mut Rng) {
    let Day { world, cluster, .. } = day;
    let name = rng.pick(&world.names(Role::Master)).clone();
    restart(day, &name, old).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.has_quorum(world, Duration::from_secs(5)).await;
    if cluster.get(&name).is_some() {
        violation(
            Oracle::RollingUpgrade,
            format!("{name} runs with a program that does not know the rules of the group"),
        );
    }
    stats::count("old programs refused");
    restart(day, &name, RULES).await;
    cluster.converge(world).await;
}

/// Makes, replaces, reads and removes files until the scenario is over.
async fn uses_files(machine: Machine, number: u32, ended: Arc<AtomicU32>) -> Arc<Client> {
    let client = machine.mount().await;
    let mut round = 0;
    while !machine.steps.is_reached(OVER) {
        round += 1;
        use_once(&client, number, round).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    ended.fetch_add(1, Ordering::Relaxed);
    client
}

/// Replaces and reads a file, and removes another one while it is open.
async fn use_once(client: &Arc<Client>, number: u32, round: u64) {
    let new = format!("{number}-{}", round % 7);
    let name = format!("{number}-file");
    make(client, &new).await;
    read(client, &new).await;
    calm(client.rename(ROOT, new.as_bytes(), ROOT, name.as_bytes(), 0).await);
    // The mount pins the removed file until it releases the handle.
    let open = format!("{number}-open");
    let (_, handle) = create(client, &open).await;
    calm(client.write(handle, 0, vec![number as u8; 60_000].into()).await);
    calm(client.unlink(ROOT, open.as_bytes()).await);
    client.release(handle).await;
}
