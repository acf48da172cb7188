//! Under a writer, one lasting fault after the other strikes and is mended. The masters check the
//! cluster regularly.
//!
//! Checked (O21): each fault is named, and all complaints end with it. A new leader does not show
//! lost chunks as fine or a draining server as empty. Files on silent servers are listed as
//! unreadable. A server in maintenance causes neither a complaint nor repair. Not checked: what the
//! writer's calls return.

use mooseng_client::Client;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{FILE_BYTES, create, make};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::health::{Administrator, Truth};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::{Options, Role};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "honest_status",
    about: "the masters name each lasting fault, and a healthy cluster has no complaint",
    seeds: 6,
    limit: Duration::from_secs(900),
    must_count: &["O21 faults named", "O21 all clear", "O21 looks at a new leader"],
    run: |seed| Box::pin(run(seed)),
};

const WRITING: u8 = 1;
const SERVERS: u32 = 6;
/// What any absence of servers may cause.
const OF_ABSENCE: &[&str] = &[
    "server_silent",
    "server_dead",
    "rack_silent",
    "master_silent",
    "chunks_under_replicated",
    "chunks_below_policy",
    "chunks_unreadable",
    "too_few_servers",
];
const OF_REPAIR: &[&str] = &["chunks_under_replicated", "chunks_below_policy"];

#[derive(Clone, Copy, Debug)]
enum Fault {
    DeadFollower,
    DeadServer,
    FailedDisk,
    FullDisks,
    LostReplicas,
    SlowServer,
    WrongClock,
    SilentRack,
    SilentRegion,
    NoMajority,
    Maintenance,
    Drain,
}

/// The faults of a seed, by its remainder. Only the first pair needs regions.
const PAIRS: [[Fault; 2]; 6] = [
    [Fault::SilentRegion, Fault::WrongClock],
    [Fault::DeadFollower, Fault::SlowServer],
    [Fault::LostReplicas, Fault::FailedDisk],
    [Fault::Drain, Fault::FullDisks],
    [Fault::Maintenance, Fault::NoMajority],
    [Fault::DeadServer, Fault::SilentRack],
];

async fn run(seed: u64) {
    let nth = (seed % 6) as usize;
    let mut rng = Rng::new(seed).fork("honest status");
    let calm = CalmDay::new(seed).masters(3).chunkservers(SERVERS).clocks_off_ms(1_000);
    let options = calm.latency_us(200, 2_000).spread(nth == 0).options();
    let day =
        CalmDay::of(Options { monitored: true, racks: if nth == 0 { 0 } else { 3 }, ..options })
            .begin()
            .await;
    masters_know_rules(&day).await;
    let _writer = day.program(1, writes);
    day.steps.wait_for(WRITING).await;
    let admin = Administrator { world: &day.world, cluster: &day.cluster };
    admin.hears_all_clear().await;
    admin.hears_nothing(Duration::from_secs(4)).await;
    let first = rng.index(2);
    for fault in [PAIRS[nth][first], PAIRS[nth][1 - first]] {
        mooseng_sim_world::trace::line("world", &format!("fault: {fault:?}"));
        strike(&day, &admin, fault, &mut rng).await;
        day.world.no_holes();
        for name in day.world.all_names() {
            day.world
                .disks(&name)
                .iter()
                .for_each(|disk| disk.set_faults(|faults| *faults = Default::default()));
            day.world.restart(&name).await;
        }
        admin.hears_all_clear().await;
    }
    day.cluster.check_tables(&day.world);
}

/// The number by which the masters know the master or chunkserver on this machine.
async fn number_of(admin: &Administrator<'_>, name: &str) -> u64 {
    let (status, _) = admin.asks().await.expect("a healthy cluster answers");
    let masters = status.masters.iter().map(|master| (master.node, &master.address));
    let servers = status.servers.iter().map(|server| (server.server, &server.address));
    let host = format!("{}:", admin.world.address(name));
    masters.chain(servers).find(|(_, address)| address.starts_with(&host)).expect("a member").0
}

async fn strike(day: &Day, admin: &Administrator<'_>, fault: Fault, rng: &mut Rng) {
    let world = &day.world;
    let view = day.cluster.leader_view(&day.world).expect("a leader");
    // The servers of the oldest chunk, whose file stays as it is.
    let homes = chunks_with_data(&view).into_values().next().expect("a chunk");
    let homes: Vec<String> = homes.iter().map(|server| machine(world, &view, *server)).collect();
    let server = &homes[0];
    let follower = rng.pick(&day.followers()).clone();
    let s = number_of(admin, server).await;
    let m = number_of(admin, &follower).await;
    let hears = async |check, subject: String, may_cause| {
        admin.hears_of(&Truth { named: (check, subject), may_cause }).await
    };
    let kill = |names: &[String]| names.iter().for_each(|name| world.kill(name));
    match fault {
        Fault::DeadFollower => {
            world.kill(&follower);
            hears("master_silent", format!("m{m}"), &[]).await;
        }
        Fault::DeadServer => {
            world.kill(server);
            hears(
                "server_dead",
                format!("s{s}"),
                &["server_silent", "chunks_under_replicated", "chunks_below_policy"],
            )
            .await;
        }
        Fault::FailedDisk => {
            world.disks(server)[0].set_faults(|faults| faults.sync_eio = Ratio::ALWAYS);
            hears("disk_failed", format!("s{s} "), OF_REPAIR).await;
            world.kill(server);
        }
        Fault::FullDisks => {
            let disks =
                world.names(Role::Chunkserver).into_iter().flat_map(|name| world.disks(&name));
            disks.for_each(|disk| disk.set_faults(|faults| faults.full = true));
            let may_cause = &["space_low", "server_full", "chunks_under_replicated"];
            hears("disks_full", String::new(), may_cause).await;
        }
        Fault::LostReplicas => {
            kill(&homes);
            loses_replicas(day, admin).await;
            hears("chunks_unreadable", String::new(), OF_ABSENCE).await;
        }
        Fault::SlowServer => {
            world.slow_link("c1", server, 30);
            hears("server_slow", format!("s{s}"), &[]).await;
            world.slow_link("c1", server, 0);
        }
        Fault::WrongClock => {
            let by_ms = *rng.pick(&[-60_000, 3_600_000]);
            world.step_clock(&follower, by_ms);
            hears("wrong_clock", format!("m{m}"), &[]).await;
            world.step_clock(&follower, -by_ms);
        }
        Fault::SilentRack => {
            kill(&["s3".to_owned(), "s6".to_owned()]);
            hears("rack_silent", "rack=0".to_owned(), OF_ABSENCE).await;
        }
        Fault::SilentRegion => {
            let (inside, _) = world.region(1);
            kill(&inside);
            hears("region_silent", String::new(), OF_ABSENCE).await;
        }
        Fault::NoMajority => {
            kill(&[follower, day.leader().await]);
            hears("no_leader", String::new(), &["master_silent"]).await;
        }
        Fault::Maintenance => maintains(day, admin, (server, s)).await,
        Fault::Drain => drains(day, admin, s).await,
    }
}

/// Replaces the leader, and passes each status of the next seconds to `check`.
async fn elects(day: &Day, admin: &Administrator<'_>, check: impl Fn(&pb::StatusReply)) {
    let leader = day.leader().await;
    day.world.kill(&leader);
    for _ in 0..100 {
        sleep(Duration::from_millis(25)).await;
        if let Some((status, _)) = admin.asks().await {
            check(&status);
            stats::count("O21 looks at a new leader");
        }
    }
    day.world.restart(&leader).await;
}

/// All servers of one file have just died.
async fn loses_replicas(day: &Day, admin: &Administrator<'_>) {
    sleep(day.world.limits().server_suspect + Duration::from_millis(600)).await;
    let (name, leader) = day.cluster.admin(&day.world).expect("a leader");
    let listed = day
        .world
        .run_on(&name, async move { leader.losses(Call::ListUnreadable(pb::EmptyRow {})).await });
    let listed = listed.await.and_then(Result::ok).unwrap_or_default();
    if !listed.unreadable.iter().any(|path| path == "/old") {
        violation(
            Oracle::Monitoring,
            format!("a file on silent servers is not listed: {listed:?}"),
        );
    }
    elects(day, admin, |status| {
        if status.counted && status.unreadable == 0 {
            violation(Oracle::Monitoring, "a new leader counts no unreadable chunk");
        }
    })
    .await;
}

/// Repeats a call while the leader is busy, as `mooseng` does.
async fn orders(day: &Day, call: Call) {
    for _ in 0..20 {
        if day.cluster.administer(&day.world, call.clone()).await.is_ok() {
            return;
        }
        sleep(Duration::from_millis(100)).await;
    }
    violation(Oracle::Availability, format!("the leader does not carry out {call:?}"));
}

/// The drain cannot go on, because no other server has room.
async fn drains(day: &Day, admin: &Administrator<'_>, server: u64) {
    let disks =
        day.world.names(Role::Chunkserver).into_iter().flat_map(|name| day.world.disks(&name));
    disks.for_each(|disk| disk.set_faults(|faults| faults.full = true));
    let drain = async |cancel| {
        orders(day, Call::DrainServer(pb::DrainServerRequest { server, cancel, force: true }))
            .await;
    };
    drain(false).await;
    sleep(Duration::from_secs(1)).await;
    elects(day, admin, |status| {
        if status.servers.iter().any(|one| one.server == server && one.replicas == 0) {
            violation(Oracle::Monitoring, "a draining server with replicas is shown as empty");
        }
    })
    .await;
    drain(true).await;
}

/// A server is off for three times as long as its death would take, and then for longer than its
/// maintenance.
async fn maintains(day: &Day, admin: &Administrator<'_>, (name, server): (&str, u64)) {
    let dead = day.world.limits().server_dead;
    let call = Call::Maintain(pb::MaintainCmd {
        servers: vec![server],
        for_ms: dead.as_millis() as u64 * 4,
    });
    orders(day, call).await;
    let on_it = || {
        let chunks = chunks_with_data(&day.cluster.leader_view(&day.world).expect("a leader"));
        chunks
            .into_values()
            .next()
            .is_some_and(|homes| homes.iter().any(|home| home.get() == server))
    };
    day.world.kill(name);
    admin.hears_nothing(dead * 3).await;
    if !on_it() {
        violation(Oracle::Monitoring, "a replica was moved off a server in maintenance");
    }
    let may_cause = &["server_silent", "chunks_under_replicated", "chunks_below_policy"];
    admin.hears_of(&Truth { named: ("server_dead", format!("s{server}")), may_cause }).await;
}

/// Leaves one file alone, and overwrites another one for ever.
async fn writes(machine: Machine) -> Arc<Client> {
    let first = machine.mount().await;
    make(&first, "old").await;
    _ = first.shutdown().await;
    let client = machine.mount().await;
    let (_, handle) = create(&client, "busy").await;
    machine.steps.reach(WRITING);
    loop {
        _ = client.write(handle, 0, vec![1; FILE_BYTES].into()).await;
        _ = client.fsync(handle, false).await;
        sleep(Duration::from_millis(150)).await;
    }
}
