//! Another program shares the quotas of two chunkservers on a copy-on-write filesystem. Every second
//! file is in the trash, so only punched holes free space. At first that program takes all space that
//! becomes free, and the chunkservers restart meanwhile. Later it uses up the quotas only once.
//!
//! Checked: while nothing can be freed, the trash stays whole, and no chunk counts as unreadable (O3).
//! Afterwards the trash gives way, and a file can be written (O7).

use crate::upkeep::load::with_mount;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_namespace::tables::Trash;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::files::{calm, create, make_long, read_long};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "quota_neighbour",
    about: "another program uses up the chunkservers' quotas, so that even a punch needs space",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[WRITTEN],
    run: |seed| Box::pin(run(seed)),
};

const WRITTEN: &str = "written after the trash gave way";
const FILES: usize = 40;
const FILE_BYTES: usize = 1 << 20;

async fn run(seed: u64) {
    let calm = CalmDay::new(seed).chunkservers(2).copies(2).production_limits();
    let day = calm.trash_s(86_400).prepare();
    let Day { world, cluster, .. } = &day;
    cluster.add(world);
    let servers = world.names(Role::Chunkserver);
    let disks = Vec::from_iter(servers.iter().flat_map(|name| world.disks(name)));
    disks.iter().for_each(|disk| disk.make_copy_on_write());
    cluster.form(world).await;
    masters_know_rules(&day).await;

    with_mount(&day, fill_trash).await;
    let whole = names_in_trash(&day);

    disks.iter().for_each(|disk| disk.set_faults(|faults| faults.quota_exhausted = true));
    day.kill(&servers);
    day.restart(&servers).await;
    sleep(Duration::from_secs(5)).await;
    is_readable(&day).await;

    with_mount(&day, is_refused_for_a_while).await;
    if names_in_trash(&day) != whole {
        violation(
            Oracle::Durability,
            "the trash was emptied although that frees nothing".to_owned(),
        );
    }
    is_readable(&day).await;
    names_the_quota(&day).await;

    disks.iter().for_each(|disk| disk.set_faults(|faults| faults.quota_exhausted = false));
    sleep(Duration::from_secs(10)).await;
    disks.iter().for_each(|disk| disk.exhaust_quota());
    with_mount(&day, writes_again).await;
    is_readable(&day).await;

    disks.iter().for_each(|disk| disk.lift_quota());
    cluster.converge(world).await;
}

async fn fill_trash(client: Arc<Client>) {
    for number in 0..FILES {
        make_long(&client, &number.to_string(), FILE_BYTES).await;
    }
    for number in (0..FILES).step_by(2) {
        calm(client.unlink(ROOT, number.to_string().as_bytes()).await);
    }
}

fn names_in_trash(day: &Day) -> usize {
    let view = day.cluster.leader_view(&day.world).expect("a leader");
    view.range::<Trash>(&(InodeId(0), 0), None).count()
}

/// O3: the remaining files are whole, and the status says so.
async fn is_readable(day: &Day) {
    let status = day.cluster.status(&day.world).await.expect("a leader");
    let alarm = status.problems.iter().find(|it| it.check.starts_with("chunks_"));
    if let Some(alarm) = alarm {
        violation(Oracle::Monitoring, format!("all replicas are intact, but: {}", alarm.text));
    }

    with_mount(day, async |client| {
        for number in (1..FILES).step_by(2) {
            read_long(&client, &number.to_string(), FILE_BYTES).await;
        }
    })
    .await;
}

/// O21: the remedy for the full disks is one that works.
async fn names_the_quota(day: &Day) {
    let status = day.cluster.status(&day.world).await.expect("a leader");
    let full = status.problems.iter().find(|it| it.check == "disks_full");
    if !full.is_some_and(|problem| problem.remedy.starts_with("raise the disk quota")) {
        violation(Oracle::Monitoring, format!("the quotas are exhausted, but: {full:?}"));
    }
}

/// Writes and syncs a file. Returns whether it has fitted.
async fn store(client: &Arc<Client>, name: &str) -> bool {
    let (_, handle) = create(client, name).await;
    let written = client.write(handle, 0, vec![1; 64 << 10].into()).await.map(drop);
    let synced = written.and(client.fsync(handle, false).await);
    client.release(handle).await;

    if synced != Err(Errno::ENOSPC) {
        calm(synced);
    }
    synced.is_ok()
}

async fn is_refused_for_a_while(client: Arc<Client>) {
    for attempt in 0..10 {
        if store(&client, &format!("refused-{attempt}")).await {
            violation(
                Oracle::Durability,
                "a file is synced to disks that refuse writes".to_owned(),
            );
        }
        sleep(Duration::from_secs(2)).await;
    }
}

/// O7: the trash makes room.
async fn writes_again(client: Arc<Client>) {
    for attempt in 0..10 {
        if store(&client, &format!("again-{attempt}")).await {
            return stats::count(WRITTEN);
        }
        sleep(Duration::from_secs(2)).await;
    }
    stuck(Oracle::Availability, "no file can be written although the trash holds enough");
}
