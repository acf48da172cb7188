//! Machines change their addresses, in an order that the seed draws: while their daemon runs, while
//! it is stopped, before its network is up, or by swapping with another machine. At the end the
//! whole cluster is renumbered as docs/guide/networks.md describes it.
//!
//! Checked after each move: the masters know every daemon at its present address, the same masters
//! vote, no daemon has ended, and a mount that has run since the beginning writes a file. At the
//! end a new mount reads all files (O3, O7). Not checked: faults of disks and frames during a move.

use mooseng_client::ClientConfig;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::ServerState;
use mooseng_namespace::tables::{Authority, Servers};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{make, read};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "address_changes",
    about: "masters and chunkservers change their addresses, and the whole cluster is renumbered",
    seeds: 3,
    limit: Duration::from_secs(600),
    must_count: &["machines moved", "clusters renumbered", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const MOVES: u8 = 4;
/// Time until the masters know all addresses after a move.
pub const FOLLOWED: Duration = Duration::from_secs(20);

async fn run(seed: u64) {
    let masters = if seed % 6 == 3 { 1 } else { 3 };
    let day = begin(CalmDay::new(seed).masters(masters).drawn_limits(), |_| {}).await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| async move {
        let client = machine.mount().await;
        for step in 1..=MOVES {
            machine.steps.wait_for(step * 2 - 1).await;
            make(&client, &format!("f{step}")).await;
            machine.steps.reach(step * 2);
        }
        client
    });
    let mut rng = world.rng("moves");
    for step in 1..=MOVES {
        // A mount learns of a move from the masters that have stayed, so it needs a moment between
        // two moves.
        sleep(world.limits().vouch_period * 2).await;
        move_one(&day, &mut rng, step).await;
        followed(&day).await;
        steps.reach(step * 2 - 1);
        steps.wait_for(step * 2).await;
    }
    let named = renumber(&day, &mut rng).await;
    let reader = day.program(2, move |machine| {
        let config = ClientConfig { masters: named.clone(), ..machine.config };
        async move {
            let client = connect(&machine.context, &config).await;
            for step in 1..=MOVES {
                read(&client, &format!("f{step}")).await;
            }
        }
    });
    reader.ends(FOLLOWED * 2, "a mount has not read the files of the renumbered cluster").await;
    cluster.converge(world).await;
}

/// Forms a cluster with an identity whose daemons find their own addresses. `prepare` is called
/// before they start.
pub async fn begin(options: CalmDay, prepare: impl FnOnce(&Day)) -> Day {
    let day = options.prepare();
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.cluster.roaming.switch_on();
    prepare(&day);
    day.form().await;
    day
}

async fn move_one(day: &Day, rng: &mut Rng, step: u8) {
    let world = &day.world;
    // A single master has no other that could name its new address.
    let is_master = world.options.masters > 1 && rng.below(2) == 0;
    let names = world.names(if is_master { Role::Master } else { Role::Chunkserver });
    let at = rng.below(names.len() as u64) as usize;
    let name = &names[at];
    let other = &names[(at + 1) % names.len()];
    let old = world.address(name);
    let new = Ipv4Addr::new(10, 1, 0, step);
    match rng.below(4) {
        0 => world.set_address(name, new),
        1 => {
            world.kill(name);
            world.set_address(name, new);
            world.restart(name).await;
        }
        2 => {
            world.kill(name);
            world.unplug(name);
            world.restart(name).await;
            sleep(Duration::from_millis(rng.range(100, 4_000))).await;
            world.set_address(name, if rng.below(2) == 0 { old } else { new });
        }
        _ => {
            let others = world.address(other);
            world.set_address(name, new);
            world.set_address(other, old);
            world.set_address(name, others);
        }
    }
    if rng.below(3) == 0 {
        sleep(Duration::from_millis(rng.range(1, 4_000))).await;
        let leader = Vec::from_iter(day.cluster.leader_name(world));
        day.kill(&leader);
        day.restart(&leader).await;
    }
    stats::count("machines moved");
}

/// Stops all daemons, and starts them at new addresses. Their configuration names one master, which
/// is returned.
async fn renumber(day: &Day, rng: &mut Rng) -> Vec<String> {
    let world = &day.world;
    let mut daemons = [world.names(Role::Master), world.names(Role::Chunkserver)].concat();
    world.kill("c1");
    for (number, name) in (1..).zip(&daemons) {
        world.kill(name);
        world.set_address(name, Ipv4Addr::new(10, 2, 0, number));
    }
    let named = day.cluster.roaming.name_master(world, "m1");
    while !daemons.is_empty() {
        world.restart(&daemons.remove(rng.below(daemons.len() as u64) as usize)).await;
        sleep(Duration::from_millis(rng.range(1, 2_000))).await;
    }
    followed(day).await;
    stats::count("clusters renumbered");
    named
}

/// O7: waits until the leader's tables have each daemon that the cluster began with at its
/// machine's address.
pub async fn followed(day: &Day) {
    let Day { world, cluster, .. } = day;
    let masters: Vec<_> = (1..=world.options.masters).map(|number| format!("m{number}")).collect();
    let servers: Vec<_> =
        (1..=world.options.chunkservers).map(|number| format!("s{number}")).collect();
    let check = |what: &str, names: &[String], known: Vec<String>| {
        let hosts = known.iter().map(|address| address.split(':').next().unwrap_or("").to_owned());
        let present: BTreeSet<_> =
            names.iter().map(|name| world.address(name).to_string()).collect();
        let is_right = known.len() == names.len() && present == hosts.collect();
        is_right.then_some(()).ok_or(format!("{what} has {known:?}, the machines have {present:?}"))
    };
    within("ms until addresses were followed", FOLLOWED, trace::now_ns(), || {
        for name in masters.iter().chain(&servers) {
            if let Some(why) = world.take_exit(name) {
                violation(Oracle::Availability, format!("{name} has ended: {why}"));
            }
        }
        let leader = cluster.leader(world).ok_or("no master leads")?;
        let view = leader.view();
        let voters = leader.members().into_iter().filter(|one| one.voter);
        if let Some(member) =
            leader.members().iter().find(|one| one.node.get() > masters.len() as u64)
        {
            violation(
                Oracle::Availability,
                format!("{} has replaced a master that has only moved", member.node),
            );
        }
        let voters: Vec<_> = voters.collect();
        for name in &masters {
            let node = cluster.get(name).map(|master| master.node());
            let own = voters.iter().filter(|one| Some(one.node) == node);
            let listed = own.map(|one| one.listed.clone()).collect();
            check("the membership", std::slice::from_ref(name), listed)?;
        }
        let roster = view.get::<Authority>(&0).expect("tables").and_then(|row| row.roster);
        check("the roster", &masters, roster.unwrap_or_default().addresses())?;
        let rows = view.range::<Servers>(&ServerId(0), None).flatten();
        let active = rows.filter(|(_, row)| row.state() == ServerState::Active);
        check("the table of chunkservers", &servers, active.map(|(_, row)| row.address).collect())
    })
    .await;
}
