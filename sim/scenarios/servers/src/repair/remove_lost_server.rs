//! One of two chunkservers is lost for good, and an administrator asks the masters to remove it.
//! They refuse while the server is alive, while it may come back, while it has the only replica of
//! a file that can be read, and while there is no other server to copy its chunks to; then they
//! remove it. Later its machine comes back, first with the old disk and then with an empty one.
//!
//! Checked: the masters remove no server that a chunk still needs (O6), and keep no row of a
//! removed one (O10). They refuse the old disk, and take the machine with the empty disk as a new
//! server. Files hold what was written (O3). Not checked: a change of leaders during the removal,
//! except while the rows are purged.

use mooseng_chunkserver::REFUSED_PAUSE;
use mooseng_client::Client;
use mooseng_core::ids::{ChunkId, Generation, ROOT, ServerId};
use mooseng_core::pb::ServerState;
use mooseng_namespace::tables::{Chunks, Doomed, Servers};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make, names, read};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::is_chunkserver;
use mooseng_sim_world::cluster::rows::{chunks_with_data, homes, machine};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::World;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "remove_lost_server",
    about: "a chunkserver that is lost for good is removed, and comes back",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["removals refused", "replicas left on removed disks", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

/// Half of these files are removed while the server is away.
const FILES: usize = 12;
// Steps of the scenario: the files are made; the server is lost; half of the files are removed; the
// server is replaced; the other files are read.
const MADE: u8 = 1;
const LOST: u8 = 2;
const UNLINKED: u8 = 3;
const REPLACED: u8 = 4;
const READ: u8 = 5;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(2).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, uses_files);
    steps.wait_for(MADE).await;
    let view = cluster.calm_view(world);
    let (_, mut homes) = chunks_with_data(&view).pop_first().expect("files were synced");
    let lost = homes.swap_remove(world.rng("burnt").index(homes.len()));
    let lost_machine = machine(world, &view, lost);
    let other = machine(world, &view, homes[0]);
    if plan::strikes(FaultClass::Kill) {
        is_refused(world, cluster, lost, "is still running").await;
        world.power_loss(&lost_machine);
        tokio::time::sleep(world.limits().server_suspect * 3 / 2).await;
        is_refused(world, cluster, lost, "may come back").await;
        steps.reach(LOST);
        steps.wait_for(UNLINKED).await;
        world.kill(&other);
        dies(world, cluster, lost).await;
        dies(world, cluster, homes[0]).await;
        is_refused(world, cluster, lost, "cannot be read without").await;
        world.restart(&other).await;
        is_removed(world, cluster, lost).await;
        comes_back(world, cluster, &lost_machine).await;
    }
    steps.reach(REPLACED);
    steps.wait_for(READ).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// Makes files, each in a chunk of its own. Removes half of them while the server is away, and
/// reads the others when it has been replaced.
async fn uses_files(machine: Machine) -> [Arc<Client>; 2] {
    for name in names(FILES) {
        make(&machine.mount().await, &name).await;
    }
    machine.steps.reach(MADE);
    machine.steps.wait_for(LOST).await;
    let client = machine.mount().await;
    let gone = names(FILES / 2);
    let stay = names(FILES).split_off(FILES / 2);
    // In a run without kills no server is lost, and the scenario has gone on to the next step.
    if !machine.steps.is_reached(REPLACED) {
        for name in gone {
            calm(client.unlink(ROOT, name.as_bytes()).await);
        }
        machine.steps.reach(UNLINKED);
    }
    machine.steps.wait_for(REPLACED).await;
    let other = machine.mount().await;
    for name in stay {
        read(&other, &name).await;
    }
    machine.steps.reach(READ);
    [client, other]
}

/// O6: the masters refuse to remove a server, and the refusal contains `why`.
async fn is_refused(world: &World, cluster: &Cluster, server: ServerId, why: &str) {
    match cluster.remove(world, server).await {
        Ok(()) => {
            violation(Oracle::Redundancy, format!("{server} is removed; expected a refusal: {why}"))
        }
        Err(said) if said.contains(why) => stats::count("removals refused"),
        Err(said) => violation(
            Oracle::Redundancy,
            format!("{server} is not removed: {said}; expected the reason: {why}"),
        ),
    }
}

/// Waits until the masters have declared a server dead.
async fn dies(world: &World, cluster: &Cluster, server: ServerId) {
    within("ms until a server counted as dead", CONVERGED, trace::now_ns(), || {
        let row = cluster.leader_view(world)?.get::<Servers>(&server).expect("tables");
        match row.unwrap_or_default().state() {
            ServerState::Dead => Ok(()),
            state => Err(format!("{server} is {state:?}")),
        }
    })
    .await;
}

/// The masters remove a server only when all of its chunks are on two others. For that a new one
/// must be added.
async fn is_removed(world: &Arc<World>, cluster: &Cluster, server: ServerId) {
    for _ in 0..8 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        // The reason is not checked: until the other server's next heartbeat it may still be about
        // that one.
        match cluster.remove(world, server).await {
            Ok(()) => violation(
                Oracle::Redundancy,
                format!("{server} is removed, and chunks have one copy"),
            ),
            Err(_) => stats::count("removals refused"),
        }
    }
    cluster.add_server(world, 3);
    let began = trace::now_ns();
    while let Err(why) = cluster.remove(world, server).await {
        if Duration::from_nanos(trace::now_ns() - began) > CONVERGED {
            stuck(Oracle::Availability, format!("{server} cannot be removed: {why}"));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let view = cluster.calm_view(world);
    let single = chunks_with_data(&view).into_values().filter(|homes| homes.len() < 2).count();
    if single > 0 {
        violation(
            Oracle::Redundancy,
            format!("{server} is removed, and {single} chunks have one copy"),
        );
    }
    stats::add("replicas left on removed disks", rows_of(&view, server) as u64);
    if world.rng("leader").below(2) == 0 {
        // The master must continue the purge after its restart.
        world.kill("m1");
        world.restart("m1").await;
    }
    is_forgotten(world, cluster, server).await;
}

/// O10: the masters purge the row of a removed server, and before that all other rows that name it.
async fn is_forgotten(world: &World, cluster: &Cluster, server: ServerId) {
    within("ms until nothing was left of a server", CONVERGED, trace::now_ns(), || {
        let view = cluster.leader_view(world)?;
        let row = view.get::<Servers>(&server).expect("tables");
        if row.is_none() { Ok(()) } else { Err(format!("{server} is in the tables")) }
    })
    .await;
    let view = cluster.calm_view(world);
    let left = rows_of(&view, server);
    let sound = mooseng_namespace::check(&view);
    if left > 0 || sound.is_err() {
        violation(
            Oracle::NamespaceInvariants,
            format!("{left} rows of {server} are left; {sound:?}"),
        );
    }
}

/// Number of rows that name a server: of chunks with a replica on it, and of replicas that it
/// should delete.
fn rows_of(view: &impl Read, server: ServerId) -> usize {
    let chunks = view.range::<Chunks>(&ChunkId(0), None).flatten();
    let chunks = chunks.filter(|(_, chunk)| homes(chunk).any(|home| home == server)).count();
    let next = ServerId(server.get() + 1);
    let first = |server| (server, ChunkId(0), Generation(0));
    chunks + view.range::<Doomed>(&first(server), Some(&first(next))).count()
}

/// The machine of the removed server starts with its old disk, which the masters refuse, and then
/// with an empty one.
async fn comes_back(world: &World, cluster: &Cluster, name: &str) {
    let number = name.trim_start_matches('s').parse().expect("s1, s2, ...");
    let is_known = || {
        let view = cluster.calm_view(world);
        let mut rows = view.range::<Servers>(&ServerId(0), None).flatten();
        rows.any(|(_, row)| is_chunkserver(&row.address, number))
    };
    world.restart(name).await;
    tokio::time::sleep(REFUSED_PAUSE * 2).await;
    if is_known() || !mooseng_core::marks::hits().contains_key("removed chunkserver refused") {
        violation(
            Oracle::NamespaceInvariants,
            format!("{name} was removed, and the masters accept its old disk"),
        );
    }
    world.power_loss(name);
    world.empty_disk(name, world.rng("disk").u64());
    world.restart(name).await;
    within("ms until a new server was there", CONVERGED, trace::now_ns(), || {
        if is_known() {
            Ok(())
        } else {
            Err(format!("the masters do not accept {name} with an empty disk"))
        }
    })
    .await;
}
