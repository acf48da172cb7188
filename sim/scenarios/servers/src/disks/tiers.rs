//! A class wants new bytes on ssd, and old ones on the slower hdd. Each server has one kind, or
//! both. The fast disks fill up for a time, a server is lost or drained, and the bytes grow old.
//!
//! Checked: new replicas lie on their kind at once, also after repair; while it is full they go
//! elsewhere, or with a strict class nowhere; after healing all are on their kind (O6); the status
//! names the full kind (O21). Not checked: the speed (`benches`).

use super::stage::{self, order, until};
use mooseng_core::errno::Errno;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, admin_call::Call, upkeep_cmd::Kind};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::create;
use mooseng_sim_support::strikes::strike_leaders;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::health::{Administrator, Truth};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::oracles::{chunks, kinds};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Options, Role};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "tiers",
    about: "a class keeps to its kinds of disk through full disks, repair, drains and aging",
    seeds: 8,
    limit: Duration::from_secs(900),
    must_count: &["O6 kinds checked", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 8;
const AGE_MS: u64 = 86_400_000;

async fn run(seed: u64) {
    let [is_mixed, strict, converts] = [1, 2, 4].map(|bit| seed & bit > 0);
    let plan = CalmDay::new(seed).masters(3).copies(2).clocks_off_ms(1_000);
    let plan = if is_mixed { plan.chunkservers(4).server_disks(2) } else { plan.chunkservers(6) };
    let day =
        stage::begin(Options { tiered: true, ..plan.options() }, seed & 8 > 0, Arc::new(|_, _| {}))
            .await;
    let world = &day.world;
    let cluster = &day.cluster;
    let mut rng = day.world.rng("tiers");
    let disks =
        Vec::from_iter(world.names(Role::Chunkserver).iter().flat_map(|name| world.disks(name)));
    disks
        .iter()
        .filter(|disk| disk.kind() == "hdd")
        .for_each(|disk| disk.set_faults(|faults| faults.hangs_ms = 8));
    let layout = Some(pb::Layout { data: 1, parity: 1 });
    let after = Some(pb::Aging {
        ms: AGE_MS,
        layout: Some(pb::Layout { data: 1 + u32::from(converts), parity: 1 }),
    });
    let tiers = Some(pb::Tiers { kind: "ssd".into(), later_kind: "hdd".into(), strict });
    order(
        &day,
        Call::CreateClass(pb::CreateClassRequest {
            name: "default".into(),
            layout,
            after,
            tiers,
            policy: None,
        }),
    )
    .await;
    // While moves are paused, only writes and repair choose disks.
    order(&day, Call::SetUpkeep(pb::UpkeepCmd { kind: Some(Kind::MoveBytesPerSecond(0)) })).await;
    stage::make(&day, "f", FILES).await;
    loses_server(&day, rng.chance(1, 2)).await;
    order(&day, Call::SetUpkeep(pb::UpkeepCmd { kind: Some(Kind::DefaultMoveLimit(true)) })).await;
    let fill = |full| {
        disks
            .iter()
            .filter(|it| it.kind() == "ssd")
            .for_each(|it| it.set_faults(|faults| faults.full = full))
    };
    fill(true);
    let may_cause = &["server_full", "disks_full", "space_low"];
    Administrator { world, cluster }
        .hears_of(&Truth { named: ("kind_full", "default ssd".into()), may_cause })
        .await;
    if strict {
        day.program(stage::next_program(&day), finds_no_room)
            .ends(CONVERGED * 2, "the write does not end")
            .await;
    } else {
        stage::make(&day, "g", FILES).await;
    }
    fill(false);
    strike_leaders(&day, rng.below(2), &mut rng, |_| {}).await;
    kinds::check(world, cluster).await;
    world.all_names().iter().for_each(|name| world.step_clock(name, AGE_MS.cast_signed() * 2));
    kinds::check(world, cluster).await;
    stage::read(&day, "f", FILES).await;
    stage::read(&day, "g", if strict { 0 } else { FILES }).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

/// A server with replicas is drained, or is off until they are rebuilt.
async fn loses_server(day: &Day, is_drained: bool) {
    let server = stage::fullest(day).await.server;
    let world = &day.world;
    let name = machine(world, &day.cluster.calm_view(world), ServerId(server));
    let drain = |cancel| Call::DrainServer(pb::DrainServerRequest { server, cancel, force: false });
    if is_drained {
        order(day, drain(false)).await;
        until(day, "a drained server", |it| {
            it.servers.iter().find(|it| it.server == server && it.replicas == 0).map(drop)
        })
        .await;
        order(day, drain(true)).await;
    } else {
        world.kill(&name);
        day.cluster.repaired(world, ServerId(server)).await;
        world.restart(&name).await;
    }
    day.cluster.converge(world).await;
    if let Some(why) = kinds::misplaced(world, &day.cluster.calm_view(world), 0, false) {
        violation(Oracle::Redundancy, why);
    }
    sleep(Duration::from_secs(2)).await;
}

async fn finds_no_room(machine: Machine) {
    let client = machine.mount().await;
    let (_, handle) = create(&client, "refused").await;
    let written = async {
        client.write(handle, 0, vec![1; stage::FILE_BYTES].into()).await?;
        client.fsync(handle, false).await
    };
    match written.await {
        Err(Errno::ENOSPC) => {}
        other => violation(
            Oracle::Redundancy,
            format!("a write of a strict class without room ends in {other:?}"),
        ),
    }
    client.release(handle).await;
    _ = client.shutdown().await;
}
