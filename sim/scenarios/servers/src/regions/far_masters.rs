//! Three regions with one master each, 30, 80 or 150 ms apart, as the seed says. The timeline shows
//! what calls take.
//!
//! Checked (O7): the bounds on these times; no election when a region returns or is cut off in one
//! direction; `status` warns of the longest distance only. Not checked: the content of files
//! (`region_chaos`).

use mooseng_client::{Client, Handle};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{FILE_BYTES, READ_ONLY, calm, create, make};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::scenario::{Scenario, Share};
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::world::regions::{Distances, REGIONS, region_of};
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "far_masters",
    about: "masters in three regions serve mounts, and outlive the loss of a region",
    seeds: 3,
    limit: Duration::from_secs(900),
    must_count: &["regions that returned", PAUSES.good[0]],
    run: |seed| Box::pin(run(seed)),
};

/// The median of a writer's pauses when the leader's region goes is at most 1 s at 30 ms, and 1.2 s
/// at 80 ms.
pub const PAUSES: Share = Share {
    scenario: "far_masters",
    about: "pauses within their bound",
    good: &["short pauses"],
    bad: &["long pauses"],
    percent: 50,
};

/// What a query and a commit may take without any distance, milliseconds. No simulated wait is
/// shorter than one.
const NEAR_MS: u64 = 5;
const COMMIT_MS: u64 = 8;
const PATIENCE: Duration = Duration::from_secs(120);

async fn run(seed: u64) {
    let trip = [150, 30, 80][seed as usize % 3];
    let calm = CalmDay::new(seed)
        .masters(3)
        .chunkservers(6)
        .production_limits()
        .clocks_off_ms(50)
        .latency_us(50, 150);
    let day = calm.frames(|net| net.regions = Some(Distances::of([trip; 3]))).prepare();
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    day.cluster.set_policy(&day.world, "", true, &[]).await.expect("there are three regions");
    let home = region_of(&day.leader().await) as u32 + 1;
    for (number, hops) in [(home, 0), (home + 1, 1)] {
        day.program(number, move |machine| measures(machine, trip, hops))
            .ends(PATIENCE, "the calls do not end")
            .await;
    }
    looks(&day).await;
    commits(&day, trip).await;
    warns(&day, trip).await;
    stays(&day).await;
    for round in 1..=6 {
        goes(&day, trip, round).await;
    }
}

/// A mount that waits for the masters at each call.
async fn waiting_mount(mut machine: Machine) -> Arc<Client> {
    machine.config.limits =
        Arc::new(Limits { inodes_held_max: 0, ..(*machine.config.limits).clone() });
    let client = machine.mount().await;
    client.set_sync_close(true);
    client
}

async fn small_file(client: &Arc<Client>) {
    let (_, handle) = create(client, &format!("file {}", trace::now_ns())).await;
    calm(client.write(handle, 0, vec![7; 4096].into()).await);
    calm(client.flush(handle).await);
    client.release(handle).await;
}

/// The times of `count` calls with short pauses between them, microseconds.
async fn times<F: Future>(count: u64, call: impl Fn() -> F) -> Vec<u64> {
    let mut all = Vec::new();
    for nth in 0..count {
        sleep(Duration::from_millis(nth * 7 % 20)).await;
        let began = trace::now_ns();
        call().await;
        all.push((trace::now_ns() - began) / 1000);
    }
    all
}

/// Shows a percentile of these times, and fails if it is above the bound.
fn judge(what: &str, mut times: Vec<u64>, percent: usize, bound_ms: u64) {
    times.sort_unstable();
    let found = Duration::from_micros(times[(times.len() * percent).div_ceil(100) - 1]);
    let line = format!("measured: {what}, {percent} of 100: {found:?}, at most {bound_ms} ms");
    trace::line("-", &line);
    if found > Duration::from_millis(bound_ms) {
        stuck(Oracle::Availability, line);
    }
}

/// A mount that is `hops` round trips from the leader.
async fn measures(machine: Machine, trip: u64, hops: u64) {
    let client = waiting_mount(machine).await;
    let place = ["in the leader's region", "elsewhere"][hops as usize];
    let stats = times(100, async || calm(client.getattr_now(ROOT).await)).await;
    let rounds = u64::from(is_too_far(trip));
    judge(
        &format!("a query to the leader {place}"),
        stats,
        99,
        (hops + rounds) * trip + NEAR_MS * (1 + hops + rounds),
    );
    let files = times(15, || small_file(&client)).await;
    judge(
        &format!("create + 4 KiB + close {place}"),
        files,
        50,
        (2 + 2 * hops) * trip + 2 * COMMIT_MS,
    );
    let (_, handle) = create(&client, place).await;
    let syncs = times(100, || synced_write(&client, handle)).await;
    judge(&format!("write + fsync that survives a region {place}"), syncs, 99, trip * 500 / 80);
}

/// In each region a mount looks at a file that has a copy there. Nothing comes from its caches.
async fn looks(day: &Day) {
    let makes = async |machine: Machine| {
        let client = machine.mount().await;
        make(&client, "near").await;
        calm(client.shutdown().await);
    };
    let world = &day.world;
    let cluster = &day.cluster;
    cluster
        .set_policy(world, REGIONS[0], false, &REGIONS[1..])
        .await
        .expect("the regions have servers");
    day.program(100, makes).ends(PATIENCE, "the file is not made").await;
    while cluster
        .status(world)
        .await
        .expect("a master leads")
        .regions
        .iter()
        .any(|region| region.behind_bytes > 0)
    {
        sleep(Duration::from_secs(1)).await;
    }
    for number in 103..106 {
        day.program(number, looks_from).ends(PATIENCE, "the calls do not end").await;
    }
    cluster.set_policy(world, "", true, &[]).await.expect("there are three regions");
}

async fn looks_from(machine: Machine) {
    let region = REGIONS[region_of(&machine.context.name)];
    let client = &waiting_mount(machine).await;
    let file = InodeId(calm(client.lookup(ROOT, b"near").await).inode);
    for (nth, what) in ["stat", "lookup", "readdir"].into_iter().enumerate() {
        let call = async || {
            client.drop_caches();
            match nth {
                0 => _ = calm(client.getattr(file).await),
                1 => _ = calm(client.lookup(ROOT, b"near").await),
                _ => _ = calm(client.readdir(ROOT, 0, 100).await),
            }
        };
        // The first call may have to connect, and to wait until the follower has asked the leader.
        call().await;
        judge(&format!("{what} in {region}"), times(100, call).await, 99, NEAR_MS);
    }
    let mut reads = Vec::new();
    for _ in 0..100 {
        client.drop_caches();
        let handle = calm(client.open(file, READ_ONLY).await);
        reads.extend(times(1, async || calm(client.read(handle, 0, FILE_BYTES).await)).await);
        client.release(handle).await;
    }
    judge(&format!("read after open in {region}"), reads, 99, NEAR_MS);
    calm(client.shutdown().await);
}

async fn synced_write(client: &Arc<Client>, handle: Handle) {
    calm(client.write(handle, 0, vec![7; 32 << 10].into()).await);
    calm(client.fsync(handle, false).await);
}

/// Whether a lease ends before the answer to the next heartbeat comes.
fn is_too_far(trip: u64) -> bool {
    trip > 120
}

/// Proposals come at a steady rate. Each waits for the entry in flight, and then for its own.
async fn commits(day: &Day, trip: u64) {
    let name = day.leader().await;
    let leader = day.cluster.get(&name).expect("the leader runs");
    let all = (0..300).map(move |nth| {
        let leader = leader.clone();
        async move {
            sleep(Duration::from_millis(nth * 7)).await;
            times(1, || leader.propose(pb::Proposal { kind: None })).await
        }
    });
    let all = day.world.run_on(&name, futures_util::future::join_all(all)).await;
    judge("a commit under load", all.expect("the leader runs").concat(), 50, 2 * trip);
}

async fn warns(day: &Day, trip: u64) {
    let warning = day.cluster.status(&day.world).await.expect("the leader answers").warning;
    if warning.contains("election_max_ms") != is_too_far(trip) {
        violation(Oracle::Availability, format!("at {trip} ms the warning is {warning:?}"));
    }
}

/// A follower's region is cut off in each direction and in both, and returns.
async fn stays(day: &Day) {
    let world = &day.world;
    let mut rng = day.world.rng("cuts");
    let term = || {
        world
            .names(Role::Master)
            .iter()
            .filter_map(|name| Some(day.cluster.get(name)?.term()))
            .max()
    };
    let before = term();
    let (leading, _) = world.region(region_of(&day.leader().await));
    for way in 0..3 {
        let (region, others) = world.region(region_of(rng.pick::<String>(&day.followers())));
        match way {
            0 => world.cut(&region, &others),
            1 => world.cut_one_way(&leading, &region),
            _ => world.cut_one_way(&region, &leading),
        }
        sleep(Duration::from_millis(rng.range(500, 6_000))).await;
        world.join(&region, &others);
        sleep(Duration::from_secs(4)).await;
        if term() != before {
            violation(
                Oracle::Availability,
                "a master has stood for election although a majority heard the leader",
            );
        }
        stats::count("regions that returned");
    }
}

/// The leader's region loses power under a writer of another region. It writes small files, and in
/// the last two rounds chunks.
async fn goes(day: &Day, trip: u64, round: u32) {
    let world = &day.world;
    let made = Arc::new(Mutex::new(Vec::new()));
    let region = region_of(&day.leader().await);
    let times = made.clone();
    let writer = 9 * round + region as u32 + 2 + round % 2;
    let is_large = round > 4;
    day.program(writer, move |machine| {
        let times = times.clone();
        async move {
            let client = waiting_mount(machine).await;
            let (_, handle) = create(&client, &format!("large {round}")).await;
            loop {
                if is_large {
                    synced_write(&client, handle).await
                } else {
                    small_file(&client).await
                }
                times.lock().push(trace::now_ns() / 1_000_000);
            }
        }
    });
    while made.lock().len() < 5 {
        sleep(Duration::from_millis(world.rng("moment").range(50, 500))).await;
    }
    let (mut machines, _) = world.region(region);
    machines.iter().for_each(|name| world.power_loss(name));
    sleep(Duration::from_secs(if is_large { 7 } else { 5 })).await;
    let mut made = made.lock().clone();
    made.push(trace::now_ns() / 1_000_000);
    let gaps: Vec<u64> = made.windows(2).map(|two| two[1] - two[0]).collect();
    // The pause is what the slowest file takes longer than one before the loss.
    let pause = gaps.iter().max().unwrap_or(&0) - gaps[..4].iter().min().unwrap_or(&0);
    let (files, bound_ms) = if is_large { ("large", 5_000) } else { ("small", 4_000) };
    judge(&format!("the pause of a writer of {files} files"), vec![pause * 1000], 100, bound_ms);
    if !is_large && !is_too_far(trip) {
        stats::count(if pause <= 880 + 4 * trip { PAUSES.good[0] } else { PAUSES.bad[0] });
    }
    world.kill(&format!("c{writer}"));
    machines.retain(|name| !name.starts_with('c'));
    day.restart(&machines).await;
    day.cluster.converge(world).await;
}
