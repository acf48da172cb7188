//! A cluster with a trash runs out of room in three ways: on the leader's disk, on two of three
//! chunkservers by more than the trash has there, and on these by a little.
//!
//! Checked (O3): in the first two cases the trash stays whole. In the third no write fails; the
//! oldest names go, but none that makes no room, and an event says so. In some runs the backups'
//! delay is on. Not checked: automatic snapshots (`servers_full_then_freed`).

use super::load::{self, Files, PATIENCE};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::upkeep_cmd::Kind;
use mooseng_namespace::tables::{Events, Trash};
use mooseng_placement::RESERVE_BYTES;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, open};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "history_gives_way",
    about: "the trash gives way only as far as that makes the missing room",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[GONE],
    run: |seed| Box::pin(run(seed)),
};

const GONE: &str = "names that gave way";
const FILES: usize = 36;
const FILE_BYTES: usize = 200 << 10;
/// Names that are removed first, and whose loss would free no block.
const USELESS: [&str; 2] = ["inline", "cloned"];

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(3)
        .chunkservers(3)
        .copies(2)
        .trash_s(86_400)
        .patience(PATIENCE)
        .begin()
        .await;
    masters_know_rules(&day).await;
    if seed % 2 == 1 {
        super::set(&day, Kind::KeepMs(3_600_000)).await;
    }
    day.program(1, fills_trash).ends(PATIENCE, "the files are not removed").await;
    let whole = trash(&day).await;
    let disks = day.world.disks(&day.leader().await);
    for _ in 0..10 {
        disks.iter().for_each(|disk| disk.leave_free(0, ""));
        sleep(Duration::from_secs(1)).await;
    }
    disks.iter().for_each(|disk| disk.relieve());
    sleep(Duration::from_secs(5)).await;
    write_beside(&day, 0, Err(Errno::ENOSPC)).await;
    if trash(&day).await != whole || whole.len() != FILES + USELESS.len() {
        violation(
            Oracle::Durability,
            format!("of {whole:?} the trash has lost names, although that made no room"),
        );
    }
    write_beside(&day, RESERVE_BYTES - FILE_BYTES as u64, Ok(())).await;
    let left = trash(&day).await;
    stats::add(GONE, (whole.len() - left.len()) as u64);
    if !left.starts_with(&whole[..USELESS.len()]) || !left.ends_with(&whole[whole.len() - 4..]) {
        violation(
            Oracle::Durability,
            format!("more has given way than the room needed; the trash has {left:?}"),
        );
    }
    let view = day.cluster.leader_view(&day.world).expect("a leader");
    let mut events =
        view.range::<Events>(&0, None).filter_map(|row| row.expect("tables").1.problem);
    if day.world.limits().check_period > Duration::ZERO
        && !events.any(|it| it.text.contains("from the trash"))
    {
        violation(Oracle::Durability, "no event tells of the names that gave way".to_owned());
    }
    day.world
        .names(Role::Chunkserver)
        .iter()
        .flat_map(|name| day.world.disks(name))
        .for_each(|disk| disk.relieve());
    day.cluster.converge(&day.world).await;
}

async fn fills_trash(machine: Machine) {
    let client = machine.mount().await;
    let mut rng = machine.rng("load");
    let mut files = Files::new();
    let names =
        USELESS.map(str::to_owned).into_iter().chain((0..FILES).map(|nth| format!("f{nth}")));
    let names = Vec::from_iter(names);
    for name in &names {
        let len = if name == "inline" { 100 } else { FILE_BYTES };
        load::write(&client, &mut files, name, 0, load::bytes(&mut rng, len)).await;
    }
    let source = open(&client, "cloned", READ_ONLY).await;
    let (_, clone) = create(&client, "clone").await;
    let mut done = 0;
    while done < FILE_BYTES as u64 {
        done += calm(
            client
                .clone_range((source, done), (clone, done), FILE_BYTES as u64 - done, false)
                .await,
        );
    }
    client.release(source).await;
    client.release(clone).await;
    for name in &names {
        calm(client.unlink(ROOT, name.as_bytes()).await);
    }
    calm(client.shutdown().await);
}

/// The names in the trash, the oldest first, once the leader has had time to lose some.
async fn trash(day: &Day) -> Vec<bytes::Bytes> {
    sleep(Duration::from_secs(10)).await;
    day.leader().await;
    let view = day.cluster.leader_view(&day.world).expect("a leader");
    view.range::<Trash>(&(InodeId(0), 0), None).map(|row| row.expect("tables").1.name).collect()
}

/// Writes a file while other programs leave only so much free on two of the servers.
async fn write_beside(day: &Day, free: u64, expected: Result<(), Errno>) {
    for name in day.world.names(Role::Chunkserver).iter().skip(1) {
        day.world.disks(name).iter().for_each(|disk| disk.leave_free(free, ""));
    }
    sleep(Duration::from_secs(2)).await;
    load::with_mount(day, async move |client| {
        let (_, handle) = create(&client, "new").await;
        calm(client.write(handle, 0, vec![1; FILE_BYTES].into()).await);
        let synced = client.fsync(handle, false).await;
        if synced != expected {
            violation(
                Oracle::Durability,
                format!("with {free} free bytes on two servers, fsync gives {synced:?}"),
            );
        }
        let empty = mooseng_client::SetAttr { size: Some(0), ..Default::default() };
        calm(client.setattr(InodeId(calm(client.lookup(ROOT, b"new").await).inode), empty).await);
        client.release(handle).await;
    })
    .await;
}
