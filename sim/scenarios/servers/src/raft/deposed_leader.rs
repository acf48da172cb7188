//! The leader fails again and again while clients change names and others look names up. Each time
//! it fails in one of three ways:
//! - It is cut off together with a client that only looks names up, while others change names with
//!   its successor.
//! - It is killed and starts again at once, before it has applied again all that it had committed.
//! - It is cut off from the other masters, and killed when its log has entries that no other master
//!   has.
//!
//! Checked: O1 (no client is answered from a state that was out of date when it asked), O4, O5, O13
//! (log, votes). Not checked: file data; how long clients wait.

use mooseng_client::{Client, NewNode};
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_core::pb::FileKind;
use mooseng_core::seam;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::oracles::namespace::Namespace;
use mooseng_sim_world::plan::FaultClass;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{Role, World};
use mooseng_sim_world::{plan, trace};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "deposed_leader",
    about: "leaders are cut off with a reader, or come back at once, while names change",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::OPERATIONS,
        "O1 changes checked",
        "O1 reads checked",
        "fault: leader cut off with a reader",
        "fault: leader killed",
        "fault: leader cut off and killed",
    ],
    run: |seed| Box::pin(run(seed, 3)),
};

/// The same with one master, which leads again right after its restart.
pub const ALONE: Scenario = Scenario {
    name: "only_master_restarts",
    about: "the only master is killed and comes back at once, while names change",
    seeds: 2,
    must_count: &[stats::OPERATIONS, "O1 reads checked", "fault: leader killed"],
    run: |seed| Box::pin(run(seed, 1)),
    ..SCENARIO
};

const NAMES: [&[u8]; 3] = [b"a", b"b", b"c"];
/// How often the leader fails in one run.
const STRIKES: u64 = 8;
/// Clients that change names. They have the first numbers.
const WRITERS: u32 = 2;
/// Clients that look names up.
const READERS: u32 = 2;
/// The only step of the scenario: the clients may end.
const OVER: u8 = 1;

/// How the leader fails.
enum Failure {
    Killed,
    CutOffAndKilled,
    CutOffWithReader,
}

async fn run(seed: u64, masters: u32) {
    let calm = CalmDay::new(seed).masters(masters).chunkservers(1).copies(1);
    let day = calm.drawn_clients().drawn_limits().prepare();
    let Day { world, cluster, steps } = &day;
    let (oracle, _) = Namespace::watch(world, cluster);
    if masters == 1 {
        // Otherwise the master has applied its log again before the first client is back.
        plan::choose_point("raft: entries applied late", Ratio::ALWAYS);
    }
    day.form().await;
    for number in 1..=WRITERS + READERS {
        day.program(number, move |machine| uses_names(machine, number > WRITERS));
    }
    seam::spawn(world.clone().supervise());
    let mut rng = world.rng("strikes");
    for number in 1..=STRIKES {
        tokio::time::sleep(Duration::from_millis(rng.range(300, 1_200))).await;
        strike(world, cluster, &mut rng.fork("strike"), number).await;
    }
    _ = world.heal().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    steps.reach(OVER);
    cluster.converge(world).await;
    oracle.check();
}

/// Lets the leader fail in one of the three ways.
async fn strike(world: &Arc<World>, cluster: &Cluster, rng: &mut Rng, number: u64) {
    let Some(leader) = cluster.leader_name(world) else { return };
    let kind = rng.range(0, 6);
    let ms = rng.range(800, 2_500);
    let reader = format!("c{}", WRITERS + rng.range(1, u64::from(READERS) + 1) as u32);
    let (failure, what) = match kind {
        _ if kind < 2 || world.names(Role::Master).len() == 1 => {
            (Failure::Killed, "fault: leader killed")
        }
        2 => (Failure::CutOffAndKilled, "fault: leader cut off and killed"),
        _ => (Failure::CutOffWithReader, "fault: leader cut off with a reader"),
    };
    let happens = match failure {
        Failure::Killed => plan::strikes(FaultClass::Kill),
        Failure::CutOffWithReader => plan::strikes(FaultClass::Partition),
        Failure::CutOffAndKilled => {
            plan::strikes(FaultClass::Partition) && plan::strikes(FaultClass::Kill)
        }
    };
    if !plan::damages(number, what) || !happens {
        return;
    }
    stats::count(what);
    match failure {
        Failure::Killed => {
            world.kill(&leader);
            tokio::time::sleep(Duration::from_millis(ms % 30)).await;
            world.restart(&leader).await;
        }
        Failure::CutOffAndKilled => {
            let alone = vec![leader.clone()];
            let others = without(world.names(Role::Master), &leader);
            world.cut(&alone, &others);
            // Long enough for the writers' next changes to reach its log, too short for it to learn
            // that it is deposed.
            tokio::time::sleep(Duration::from_millis(ms % 100 + 50)).await;
            world.kill(&leader);
            world.restart(&leader).await;
            tokio::time::sleep(Duration::from_millis(ms)).await;
            world.join(&alone, &others);
        }
        Failure::CutOffWithReader => {
            let others = without(without(world.all_names(), &leader), &reader);
            let together = vec![leader, reader];
            world.cut(&together, &others);
            tokio::time::sleep(Duration::from_millis(ms)).await;
            world.join(&together, &others);
        }
    }
}

fn without(mut names: Vec<String>, name: &str) -> Vec<String> {
    names.retain(|other| other != name);
    names
}

/// Looks names up, or makes and removes directories, until the scenario is over.
async fn uses_names(machine: Machine, looks: bool) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng(&machine.context.name);
    loop {
        tokio::time::sleep(Duration::from_millis(rng.range(5, 70))).await;
        if machine.steps.is_reached(OVER) {
            return client;
        }
        if machine.context.skips() {
            continue;
        }
        let began = trace::now_ns();
        let name = NAMES[rng.index(NAMES.len())];
        let (what, outcome) = match (looks, rng.chance(1, 2)) {
            (true, _) => ("lookup", look(&client, name).await),
            (false, true) => ("mkdir", make(&client, name).await),
            (false, false) => ("rmdir", client.rmdir(ROOT, name).await),
        };
        machine.context.did(began, what, &format!("{outcome:?}"));
        if outcome != Err(Errno::EIO) {
            stats::count(stats::OPERATIONS);
        }
    }
}

async fn look(client: &Arc<Client>, name: &[u8]) -> Result<(), Errno> {
    // Cached names may be a little out of date, but answers of the masters must not be.
    client.drop_caches();
    client.lookup(ROOT, name).await.map(drop)
}

async fn make(client: &Arc<Client>, name: &[u8]) -> Result<(), Errno> {
    let kind = FileKind::Directory;
    let new = NewNode { kind, mode: 0o755, uid: 1, gid: 1, rdev: 0 };
    client.mkdir(ROOT, name, new).await.map(drop)
}
