//! A further chunkserver with a replica of each chunk is lost. After the repair the file is
//! converted from two copies to 2+1, in a large cluster while another server is silent.
//!
//! Checked (O24): both are quicker than a few servers could be, and the bytes do not pass a master.
//! Not checked: the bytes, which are zeros (`converted`).

use super::{MBITS, MEASURED, PATIENCE, judge, measured, narrow, size};
use bytes::Bytes;
use mooseng_core::ids::{ChunkId, InodeId, ROOT, ServerId};
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_namespace::tables::Chunks;
use mooseng_sim_support::calm_day::{Day, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::cluster::full::set_state;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use mooseng_tables::Read;
use std::time::Duration;

pub const SMALL: Scenario = Scenario {
    name: "many_movers",
    about: "21 chunkservers share a repair and a conversion",
    seeds: 1,
    limit: PATIENCE,
    must_count: &[MEASURED],
    run: |seed| Box::pin(run(seed, 21, 64)),
};

pub const SCALED: Scenario = Scenario {
    name: "scaled_upkeep",
    about: "the same with 512 MiB on 3, 12, 48 and 200 chunkservers, for the seeds 1 to 4",
    seeds: 0,
    run: |seed| Box::pin(run(seed, size(seed), 512)),
    ..SMALL
};

async fn run(seed: u64, servers: u32, mib: u64) {
    let day = measured(seed, super::Measured { chunk_mib: 1, ..super::USUAL })
        .chunkservers(servers + 1)
        .prepare();
    let Day { world, cluster, .. } = &day;
    cluster.server_bytes.lock().insert(1, 1 << 62);
    cluster.start_movers();
    day.form().await;
    day.program(1, move |machine| writes(machine, mib)).ends(PATIENCE, "no file is made").await;
    narrow(&day);
    let is_first = |id: &ServerId| machine(world, &cluster.calm_view(world), *id) == "s1";
    let lost = (1..).map(ServerId).find(is_first).expect("a server");
    world.kill("s1");
    set_state(&cluster.leader(world).expect("a leader"), lost, pb::ServerState::Dead).await;
    let repair_ms =
        until(&day, |all| all.iter().flat_map(|it| &it.replicas).all(|it| it.server != lost.0));
    let repair_ms = repair_ms.await;
    let leader = day.leader().await;
    if servers > 20 {
        world.kill("s2");
        tokio::time::sleep(world.limits().server_suspect).await;
    }
    convert(&day).await;
    let waited_ms = until(&day, |all| all.iter().any(|chunk| chunk.class == 1)).await;
    let before = world.carried(&leader)[1];
    let conversion_ms = until(&day, |all| all.iter().all(|chunk| chunk.class == 1)).await;
    // The time for which the file would occupy one port in each six, or the only one.
    let slow_ms = (mib << 20) / (MBITS * 125) / u64::from(servers / 6).max(1);
    judge([
        ("ms for the repair", repair_ms, 0..slow_ms),
        ("s before the conversion", waited_ms / 1_000, 0..15),
        ("ms for the conversion", conversion_ms, 0..slow_ms * 3 / 2),
        ("MiB that the leader received", (world.carried(&leader)[1] - before) >> 20, 0..mib / 10),
    ]);
}

/// Has a second mount ask for the file as 2+1, in the class 1.
pub(super) async fn convert(day: &Day) {
    let name = "coded".to_owned();
    let layout = Some(pb::Layout { data: 2, parity: 1 });
    let class = Call::CreateClass(pb::CreateClassRequest { name, layout, ..Default::default() });
    day.cluster.administer(&day.world, class).await.expect("a calm day");
    day.program(2, async |machine: Machine| {
        let client = machine.mount().await;
        calm(client.convert(InodeId(calm(client.lookup(ROOT, b"file").await).inode), 1).await);
        client
    });
}

async fn writes(machine: Machine, mib: u64) {
    let client = machine.mount().await;
    let zeros = Bytes::from(vec![0; 1 << 20]);
    let (_, handle) = create(&client, "file").await;
    for at in 0..mib {
        calm(client.write(handle, at << 20, zeros.clone()).await);
        calm(client.fsync(handle, false).await);
    }
    calm(client.shutdown().await);
}

/// Waits for a condition on the chunks in use. Returns how long, milliseconds.
pub(super) async fn until(day: &Day, holds: impl Fn(&[pb::Chunk]) -> bool) -> u64 {
    let began_ns = trace::now_ns();
    loop {
        let view = day.cluster.calm_view(&day.world);
        let all = view.range::<Chunks>(&ChunkId(0), None).flatten().map(|(_, chunk)| chunk);
        if holds(&Vec::from_iter(all.filter(|chunk| chunk.state() != pb::ChunkState::Deleting))) {
            return (trace::now_ns() - began_ns) / 1_000_000;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
