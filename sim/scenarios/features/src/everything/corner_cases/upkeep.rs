//! The leader's background jobs meet a full list, or a clock that is behind.
//!
//! Checked: what each function says. Not checked: a change of leader meanwhile (`everything`).

use crate::everything::Mount;
use crate::everything::administrator::upkeep;
use crate::everything::coincidences::{self, ARRANGED};
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::{self, admin_call::Call, upkeep_cmd::Kind};
use mooseng_namespace::DEFAULT_CLASS;
use mooseng_namespace::tables::{Chunks, Expiry};
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{FILE_BYTES, calm, make_long, names};
use mooseng_sim_support::replicas::{replica_path, rot};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::kinds;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Options, Role};
use mooseng_sim_world::{plan, stats, trace};
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const IMMOVABLE_CHUNKS: Scenario = Scenario {
    name: "immovable_chunks",
    about: "the mover's list is full of chunks that have too few bytes for a stripe",
    run: |seed| Box::pin(immovable_chunks(seed)),
    ..coincidences::SCENARIO
};

pub const FULL_TIERING_QUEUE: Scenario = Scenario {
    name: "full_tiering_queue",
    about: "more replicas must move to another kind of disk than the leader's queue holds",
    run: |seed| Box::pin(full_tiering_queue(seed)),
    ..coincidences::SCENARIO
};

pub const ROTTEN_DELETED_CHUNKS: Scenario = Scenario {
    name: "rotten_deleted_chunks",
    about: "replicas of deleted chunks rot before they are freed, and then a file's replica rots",
    run: |seed| Box::pin(rotten_deleted_chunks(seed)),
    ..coincidences::SCENARIO
};

pub const TRASH_CLOCK_BEHIND: Scenario = Scenario {
    name: "trash_clock_behind",
    about: "a file goes into the trash while the clocks are behind the log's time",
    run: |seed| Box::pin(trash_clock_behind(seed)),
    ..coincidences::SCENARIO
};

/// The entries of a list whose size is shrunk.
const SHRUNK_LEN: usize = 3;
const COPIES: pb::Layout = pb::Layout { data: 1, parity: 1 };
const CODED: pb::Layout = pb::Layout { data: 2, parity: 1 };

/// Forms a cluster in which each chunkserver has an ssd and an hdd, and this size is shrunk.
async fn begin_tiered(seed: u64, size: &'static str) -> Day {
    let options = CalmDay::new(seed).server_disks(2).clocks_off_ms(50).options();
    let day = CalmDay::of(Options { tiered: true, ..options }).prepare();
    plan::choose_point(size, Ratio::ALWAYS);
    day.cluster.start_movers();
    day.form().await;
    masters_know_rules(&day).await;
    day
}

/// Lets the default class store copies on ssd, and bytes of this age in this layout on hdd.
async fn set_aging(day: &Day, age: Duration, layout: pb::Layout) {
    let class = pb::CreateClassRequest {
        name: DEFAULT_CLASS.to_owned(),
        layout: Some(COPIES),
        after: Some(pb::Aging { ms: age.as_millis() as u64, layout: Some(layout) }),
        tiers: Some(pb::Tiers { kind: "ssd".into(), later_kind: "hdd".into(), strict: false }),
        policy: None,
    };
    insist(day, Call::CreateClass(class)).await;
}

/// Does this work in a new mount, and unmounts.
async fn in_mount(day: &Day, work: impl AsyncFn(&Mount) + Clone + Send + Sync + 'static) {
    let number = day.world.names(Role::Client).len() as u32 + 1;
    let program = day.program(number, move |machine: Machine| {
        let work = work.clone();
        async move {
            let mount = Mount::new(machine.mount().await, "");
            work(&mount).await;
            _ = mount.client.shutdown().await;
        }
    });
    program.ends(CONVERGED, "a program does not end").await;
}

/// Makes the files `f0`, `f1` and so on, each in a sealed chunk of its own.
async fn make_files(day: &Day, count: usize, bytes: usize) {
    for name in names(count) {
        in_mount(day, async move |mount| make_long(&mount.client, &name, bytes).await).await;
    }
}

/// The chunks with data, oldest first.
fn chunks(day: &Day) -> Vec<pb::Chunk> {
    let view = day.cluster.calm_view(&day.world);
    let rows = view.range::<Chunks>(&ChunkId(0), None).flatten();
    rows.map(|(_, chunk)| chunk).filter(|chunk| chunk.committed_len > 0).collect()
}

/// O6: the mover still converts a later chunk, and the aged chunks go to hdd as copies.
async fn immovable_chunks(seed: u64) {
    const AGE: Duration = Duration::from_secs(5);
    const OTHER_CLASS: u32 = 1;
    let day = begin_tiered(seed, "size: mooseng_mover::CHUNKS_MAX").await;
    set_aging(&day, AGE, CODED).await;
    let name = "other".to_owned();
    let other = pb::CreateClassRequest { name, layout: Some(COPIES), ..Default::default() };
    insist(&day, Call::CreateClass(other)).await;

    // Coding pays from 96 KiB on: for all files together, but not for those that fit in the list.
    make_files(&day, 7, 20_000).await;
    sleep(AGE).await;

    in_mount(&day, async |mount| {
        let newest = calm(mount.find("/f6").await);
        calm(mount.client.convert(newest, OTHER_CLASS).await);
    })
    .await;
    within("ms until a file was converted", CONVERGED, trace::now_ns(), || {
        let is_converted = chunks(&day).iter().any(|chunk| chunk.class == OTHER_CLASS);
        is_converted.then_some(()).ok_or("the mover does not reach the newest chunk".to_owned())
    })
    .await;

    kinds::check(&day.world, &day.cluster).await;
    stats::count(ARRANGED);
}

/// O6: the leader does not rest between two searches while it knows of more work.
async fn full_tiering_queue(seed: u64) {
    // Their replicas fill the queue ten times, and nine rests would take 18 s.
    const FILES: usize = SHRUNK_LEN * 5;
    const DEADLINE: Duration = Duration::from_secs(17);
    let day = begin_tiered(seed, "size: mooseng_master::jobs::tiers::QUEUE_MAX").await;
    set_aging(&day, Duration::from_secs(3_600), COPIES).await;
    make_files(&day, FILES, FILE_BYTES).await;
    // A new leader moves nothing at first.
    sleep(day.world.limits().server_dead).await;

    set_aging(&day, Duration::from_secs(1), COPIES).await;
    within("ms until all replicas were on hdd", DEADLINE, trace::now_ns(), || {
        let view = day.cluster.leader_view(&day.world)?;
        kinds::misplaced(&day.world, &view, u64::MAX, false).map_or(Ok(()), Err)
    })
    .await;
    stats::count(ARRANGED);
}

/// O6: the deleted chunks leave room for the file's replica in the leader's list of bad replicas.
async fn rotten_deleted_chunks(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    let Day { world, cluster, .. } = &day;
    masters_know_rules(&day).await;
    plan::choose_point("size: mooseng_master::chunks::bad_replicas::BAD_MAX", Ratio::ALWAYS);
    insist(&day, upkeep(Kind::KeepMs(86_400_000))).await;

    make_files(&day, SHRUNK_LEN + 1, FILE_BYTES).await;
    let mut deleted = chunks(&day);
    let kept = deleted.pop().expect("each file has a chunk");
    in_mount(&day, async |mount| {
        for name in names(SHRUNK_LEN) {
            calm(mount.remove(&format!("/{name}"), false).await);
        }
    })
    .await;
    within("ms until chunks were deleted", CONVERGED, trace::now_ns(), || {
        let live = chunks(&day).iter().filter(|it| it.state() != pb::ChunkState::Deleting).count();
        (live == 1).then_some(()).ok_or(format!("one file has {live} chunks"))
    })
    .await;

    let rot_first_replica = |chunk: &pb::Chunk| {
        let name = machine(world, &cluster.calm_view(world), ServerId(chunk.replicas[0].server));
        let disk = &world.disks(&name)[0];
        rot(disk, &replica_path(disk, chunk), 0);
    };
    deleted.iter().for_each(rot_first_replica);
    sleep(world.limits().scrub_period * 3).await;

    rot_first_replica(&kept);
    within("ms until a rotten replica was replaced", CONVERGED, trace::now_ns(), || {
        let is_repaired = |it: &pb::Chunk| it.id == kept.id && it.replicas != kept.replicas;
        chunks(&day).iter().any(is_repaired).then_some(()).ok_or("no repair begins".to_owned())
    })
    .await;
    stats::count(ARRANGED);
}

/// O23: the trash gets no mark while the log's time stands still. Such a mark would also count for a
/// name that is removed later, and that name would expire early.
async fn trash_clock_behind(seed: u64) {
    // Too little for the masters to set the log's time back.
    const BEHIND_MS: i64 = 30_000;
    let day = CalmDay::new(seed).clocks_off_ms(50).trash_s(600).begin().await;
    let Day { world, cluster, .. } = &day;
    let has_mark = || {
        let expiry = cluster.calm_view(world).get::<Expiry>(&0).expect("tables");
        expiry.is_some_and(|row| !row.marks.is_empty())
    };
    masters_know_rules(&day).await;
    make_files(&day, 1, FILE_BYTES).await;

    world.all_names().iter().for_each(|name| world.step_clock(name, -BEHIND_MS));
    // The leader keeps its readings of the clocks for ten seconds.
    sleep(Duration::from_secs(12)).await;
    in_mount(&day, async |mount| calm(mount.remove("/f0", false).await)).await;
    sleep(Duration::from_secs(5)).await;
    if has_mark() {
        violation(Oracle::History, "the trash gets a mark while the log's time stands still");
    }

    let is_marked = || has_mark().then_some(()).ok_or("the trash has no mark".to_owned());
    within("ms until the trash had a mark", CONVERGED, trace::now_ns(), is_marked).await;
    stats::count(ARRANGED);
}
