//! The masters are down for longer than a mount retries an operation. The mount begins a create, an
//! unlink or a rename, and gives it up. The masters carry it out when they are back.
//!
//! Checked: afterwards no inode is pinned for the mount except the file that it has open (O10). No
//! query waits beyond its deadline, however many are asked at the same time (O7). Not checked:
//! other faults.

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_namespace::tables::{Pins, Sessions};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, try_create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "given_up_operations",
    about: "masters carry out operations that a client has given up: nothing stays pinned",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &["operations given up", "nothing kept"],
    run: |seed| Box::pin(run(seed)),
};

// Steps of the scenario: the files are made; the masters are down; the operation is given up.
const READY: u8 = 1;
const AWAY: u8 = 2;
const GIVEN_UP: u8 = 3;
/// How long the scenario waits for each of its steps. A mount gives an operation up after two
/// minutes.
const PATIENCE: Duration = Duration::from_secs(300);
/// By then the mount does not rely on the directories that it holds, because it has not heard from
/// the masters. Before that it would not wait for them.
const LEASES_OVER: Duration = Duration::from_millis(2_500);
/// Queries that wait at the same time: more than the calls that a mount has under way.
const QUERIES: u64 = 9;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).patience(PATIENCE).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, move |machine| gives_up(machine, seed % 3));
    steps.wait_for(READY).await;
    let masters = world.names(Role::Master);
    day.kill(&masters);
    tokio::time::sleep(LEASES_OVER).await;
    steps.reach(AWAY);
    steps.wait_for(GIVEN_UP).await;
    day.restart(&masters).await;
    // By then the mount has the answer to the late operation, and has unpinned its inode with the
    // next keepalive.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let nothing_kept = || {
        let leader = cluster.leader(world).ok_or("no leader")?;
        let view = leader.view();
        let live = view.range::<Sessions>(&Default::default(), None).flatten();
        let live = live.filter(|(_, row)| !row.ended).count();
        // The mount has one file open.
        let pinned = view.range::<Pins>(&Default::default(), None).flatten().count();
        if live == 1 && pinned <= 1 {
            return Ok(());
        }
        Err(format!("{pinned} inodes are pinned by {live} sessions, and one file is open"))
    };
    within("ms until nothing was kept", Duration::from_secs(10), trace::now_ns(), nothing_kept)
        .await;
    stats::count("nothing kept");
    cluster.converge(world).await;
}

/// Begins an operation while the masters are down, and waits until the mount gives it up.
async fn gives_up(machine: Machine, kind: u64) -> Arc<Client> {
    let client = machine.mount().await;
    for name in ["one", "two"] {
        calm(make(&client, name).await);
    }
    // While a file is open, the mount asks the masters to pin inodes that lose their names.
    create(&client, "open").await;
    // By then the mount's cached names have expired.
    tokio::time::sleep(Duration::from_secs(3)).await;
    machine.steps.reach(READY);
    machine.steps.wait_for(AWAY).await;
    let operation = async {
        match kind {
            0 => make(&client, "late").await,
            1 => client.unlink(ROOT, b"one").await,
            _ => client.rename(ROOT, b"one", ROOT, b"two", 0).await,
        }
    };
    let deadline = machine.config.limits.operation_deadline;
    let (outcome, ()) = tokio::join!(operation, queries_end(&client, deadline));
    if outcome.is_err() {
        stats::count("operations given up");
    }
    machine.steps.reach(GIVEN_UP);
    client
}

async fn make(client: &Arc<Client>, name: &str) -> Result<(), Errno> {
    let (_, handle) = try_create(client, name).await?;
    client.release(handle).await;
    Ok(())
}

/// O7: sends several queries while the masters are down. Each ends at its deadline, or a few
/// seconds later.
async fn queries_end(client: &Arc<Client>, deadline: Duration) {
    let asked = trace::now_ns();
    // Not at the same moment, because the client would send such queries in one call.
    let query = |number| async move {
        tokio::time::sleep(Duration::from_millis(10 * number)).await;
        client.statfs().await
    };
    join_all((0..QUERIES).map(query)).await;
    let took = Duration::from_nanos(trace::now_ns() - asked);
    if took > deadline + Duration::from_secs(3) {
        violation(
            Oracle::Availability,
            format!("{QUERIES} queries take {took:?}; their deadline is {deadline:?}"),
        );
    }
}
