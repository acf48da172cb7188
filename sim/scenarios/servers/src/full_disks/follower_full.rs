//! One of three masters has too little disk space, and falls behind. It is restarted. Then most files
//! are removed, so that the current tables fit on its disk, but not beside its old ones. In half of the
//! runs the limit is the quota of a copy-on-write filesystem.
//!
//! Checked: the follower starts although its disk is full. It keeps its tables while no copy would fit,
//! and while another master is down (C6). Afterwards it catches up, also after a restart without tables,
//! and the cluster survives the loss of another master (O3, O7).

use crate::upkeep::load::with_mount;
use mooseng_core::ids::ROOT;
use mooseng_core::pb::TablesState;
use mooseng_raft::{RESERVE, RaftNode};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{calm, make_long, read_long};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{stats, trace};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "follower_full",
    about: "a follower with a full disk falls behind, and catches up when files are removed",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[DISCARDED],
    run: |seed| Box::pin(run(seed)),
};

const DISCARDED: &str = "followers that discarded their tables";
/// The masters store files of this size themselves.
const FILE_BYTES: usize = 500;
/// The follower's disk has room for about a fifth of these.
const FILES: u32 = 1800;
const KEPT_FILES: u32 = 100;
/// Longer than a follower waits before it discards its tables.
const PATIENCE: Duration = Duration::from_secs(12);
const CAUGHT_UP: Duration = Duration::from_secs(60);

async fn run(seed: u64) {
    let has_quota = seed % 2 == 1;
    let day = CalmDay::new(seed).masters(3).copies(1).clocks_off_ms(50).prepare();
    let Day { world, cluster, .. } = &day;
    cluster.add(world);
    if has_quota {
        world.names(Role::Master).iter().for_each(|it| world.disks(it)[0].make_copy_on_write());
    }
    cluster.form(world).await;

    day.leader().await;
    let [full, other] = day.followers().try_into().expect("three masters");
    let disk = world.disks(&full)[0].clone();
    let room = world.rng("room").range(640 << 10, 768 << 10);
    if has_quota {
        disk.leave_quota(room, RESERVE)
    } else {
        disk.leave_free(room, RESERVE)
    }

    tokio::join!(biased; make_files(&day, 0..FILES), kill_when_stalled(&day, &full));
    world.restart(&full).await;
    keeps_tables(&day, &full, "no copy fits on its disk").await;

    world.kill(&full);
    remove_files(&day, KEPT_FILES..FILES).await;
    world.kill(&other);
    world.restart(&full).await;
    keeps_tables(&day, &full, "only one other master runs").await;

    world.restart(&other).await;
    catches_up(&day, &full, seed % 4 >= 2).await;

    world.kill(&other);
    make_files(&day, FILES..FILES + 10).await;
    with_mount(&day, async |client| {
        for number in 0..KEPT_FILES {
            read_long(&client, &name_of(number), FILE_BYTES).await;
        }
    })
    .await;
    world.restart(&other).await;
    cluster.converge(world).await;
}

fn name_of(number: u32) -> String {
    number.to_string()
}

async fn make_files(day: &Day, numbers: Range<u32>) {
    with_mount(day, async move |client| {
        for number in numbers.clone() {
            make_long(&client, &name_of(number), FILE_BYTES).await;
        }
    })
    .await;
}

async fn remove_files(day: &Day, numbers: Range<u32>) {
    with_mount(day, async move |client| {
        for number in numbers.clone() {
            calm(client.unlink(ROOT, name_of(number).as_bytes()).await);
        }
    })
    .await;
    // The masters purge the removed files after some seconds.
    sleep(Duration::from_secs(10)).await;
}

/// Kills the master after its checkpoints have taken all space, but before it discards its tables.
async fn kill_when_stalled(day: &Day, name: &str) {
    let node = running(day, name);
    let is_stalled = || match day.cluster.leader(&day.world) {
        Some(leader) if leader.applied().get() > node.applied().get() + 100 => Ok(()),
        _ => Err(format!("{name} keeps up on a disk that is too small")),
    };
    within("ms until a full follower stalled", CAUGHT_UP, trace::now_ns(), is_stalled).await;

    sleep(Duration::from_secs(2)).await;
    day.world.kill(name);
}

fn has_discarded(node: &RaftNode) -> bool {
    node.report().fitness.is_some_and(|it| it.tables() == TablesState::Discarded)
}

/// O7: the master has started.
fn running(day: &Day, name: &str) -> Arc<RaftNode> {
    let node = day.cluster.get(name).filter(|_| day.world.runs(name));
    node.unwrap_or_else(|| stuck(Oracle::Availability, format!("{name} does not run")))
}

/// C6: the master runs, and does not discard its tables.
async fn keeps_tables(day: &Day, name: &str, although: &str) {
    let discards = || mooseng_core::marks::hits().get("raft: tables discarded").copied();
    let before = discards();
    sleep(PATIENCE).await;

    if has_discarded(&running(day, name)) || discards() != before {
        let why = format!("{name} has discarded its tables although {although}");
        violation(Oracle::Durability, why);
    }
}

/// O7: another program takes the space that the master has freed. The master still starts, under its id.
async fn restarts_without_room(day: &Day, name: &str) {
    let disk = day.world.disks(name)[0].clone();
    let id = running(day, name).node();
    disk.set_faults(|faults| faults.full = true);
    sleep(Duration::from_millis(day.world.rng("kill").range(100, 3000))).await;

    day.world.kill(name);
    day.world.restart(name).await;
    sleep(Duration::from_secs(3)).await;
    if running(day, name).node() != id {
        violation(Oracle::Availability, format!("{name} has given up its id, and so its vote"));
    }
    disk.set_faults(|faults| faults.full = false);
}

/// O7: the master gets everything that the others have applied by now.
async fn catches_up(day: &Day, name: &str, is_killed_without_tables: bool) {
    let Day { world, cluster, .. } = day;
    let nodes = world.names(Role::Master).into_iter().filter_map(|it| cluster.get(&it));
    let applied = nodes.map(|node| node.applied()).max();
    let is_current = |node: &RaftNode| Some(node.applied()) >= applied && !node.is_quarantined();

    let began = trace::now_ns();
    let node = running(day, name);
    while !is_current(&node) && !has_discarded(&node) {
        if Duration::from_nanos(trace::now_ns() - began) > CAUGHT_UP {
            stuck(Oracle::Availability, format!("{name} stays behind with its old tables"));
        }
        sleep(Duration::from_millis(2)).await;
    }

    if has_discarded(&node) {
        stats::count(DISCARDED);
        if is_killed_without_tables {
            restarts_without_room(day, name).await;
        }
    }

    let done = || match cluster.get(name) {
        Some(node) if is_current(&node) => Ok(()),
        _ => Err(format!("{name} has not caught up")),
    };
    within("ms until a full follower caught up", CAUGHT_UP, began, done).await;
}
