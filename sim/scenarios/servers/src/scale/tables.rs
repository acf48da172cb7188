//! Tables that are too large to be read or copied in passing.
//!
//! Checked (O24): a restarted master reads few pages for a few names, and hardly any on its own
//! thread for removals; a follower that is interrupted during a snapshot gets few bytes twice. Not
//! checked: other faults meanwhile (`everything`).

use super::{MEASURED, PATIENCE, judge, measured, stock};
use futures_util::future::join_all;
use mooseng_client::NewNode;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::FileKind;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::disk::rated::{COLD_READS, COLD_READS_INLINE};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::frames::Watcher;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, calls};
use std::time::Duration;
use tokio::time::sleep;

pub const COLD: Scenario = Scenario {
    name: "cold_tables",
    about: "a master whose tables are not in memory reads few pages, and not on its own thread",
    seeds: 1,
    limit: PATIENCE,
    must_count: &[MEASURED],
    run: |seed| Box::pin(cold(seed)),
};

pub const INTERRUPTED: Scenario = Scenario {
    name: "interrupted_snapshot",
    about: "a follower is killed, loses power or is cut off during a snapshot, which goes on afterwards",
    seeds: 3,
    run: |seed| Box::pin(interrupted(seed)),
    ..COLD
};

const DIRS: u64 = 100;
const RECEIVED: &str = "bytes of snapshots received";

fn name(number: u64) -> Vec<u8> {
    format!("{number:0250}").into_bytes()
}

async fn cold(seed: u64) {
    let day = measured(seed, super::Measured { cache_kib: 2048, ..super::USUAL })
        .masters(1)
        .begin()
        .await;
    let maker = day.program(1, async |machine: Machine| {
        let client = machine.mount().await;
        let node = |kind| NewNode { kind, mode: 0o700, uid: 0, gid: 0, rdev: 0 };
        for number in 0..DIRS {
            let dir = InodeId(
                calm(client.mkdir(ROOT, &name(number), node(FileKind::Directory)).await).inode,
            );
            for number in 0..60 {
                calm(client.mknod(dir, &name(number), node(FileKind::Fifo)).await);
            }
        }
        calm(client.shutdown().await);
    });
    maker.ends(PATIENCE, "the files are not made").await;
    stock::checkpoint(&day).await;
    day.world.kill("m1");
    day.world.restart("m1").await;
    sleep(Duration::from_secs(10)).await;
    day.cluster.rated.lock()["m1"].turn_cold();
    let user = day.program(2, async |machine: Machine| {
        let client = machine.mount().await;
        let dir = async |number| InodeId(calm(client.lookup(ROOT, &name(number)).await).inode);
        for number in [10, 50, 90] {
            dir(number).await;
        }
        sleep(Duration::from_secs(1)).await;
        judge([("pages read for three names", stats::get(COLD_READS), 1..20)]);
        let dirs = join_all((0..DIRS).map(&dir)).await;
        let before = stats::get(COLD_READS_INLINE);
        for dir in dirs {
            calm(client.unlink(dir, &name(30)).await);
            // The rows of one command must fit into the cache.
            sleep(Duration::from_millis(50)).await;
        }
        calm(client.shutdown().await);
        judge([(
            "pages read on the master's thread",
            stats::get(COLD_READS_INLINE) - before,
            0..DIRS / 4,
        )]);
    });
    user.ends(PATIENCE, "the files are not removed").await;
}

struct Pieces;

impl Watcher for Pieces {
    fn sent(&self, _: &str, _: &FrameInfo<'_>) {}

    fn received(&self, _: &str, frame: &FrameInfo<'_>) {
        if frame.method == calls::RaftSnapshot::METHOD {
            stats::add(RECEIVED, frame.payload.iter().map(|it| it.len() as u64).sum());
        }
    }
}

async fn interrupted(seed: u64) {
    const BYTES: u64 = 1_000_000;
    let plan = CalmDay::new(seed).masters(3).clocks_off_ms(0);
    let day = plan.frames(|net| net.ports = Some(super::PortOptions::GIGABIT)).begin().await;
    let Day { world, cluster, .. } = &day;
    let follower = day.followers().split_off(1);
    world.kill(&follower[0]);
    let filler = day.program(1, async |machine: Machine| {
        let client = machine.mount().await;
        for number in 0..250 {
            let name = format!("user.{number}");
            let value = [1; BYTES as usize / 250];
            calm(client.setxattr(ROOT, name.as_bytes(), &value, 0).await);
        }
    });
    filler.ends(PATIENCE, "the tables are not filled").await;
    world.frames.watch(Pieces);
    world.narrow(&follower[0], Some(1));
    day.restart(&follower).await;
    while stats::get(RECEIVED) < BYTES * 3 / 4 {
        sleep(Duration::from_millis(10)).await;
    }
    match seed % 3 {
        0 => world.cut(&follower, &world.all_names()),
        1 => world.kill(&follower[0]),
        _ => world.power_loss(&follower[0]),
    }
    sleep(Duration::from_secs(3)).await;
    world.heal().await;
    cluster.converge(world).await;
    judge([("per cent of the tables received", stats::get(RECEIVED) * 100 / BYTES, 75..130)]);
}
