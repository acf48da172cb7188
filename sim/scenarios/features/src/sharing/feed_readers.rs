//! Programs change a few names in bursts while faults strike, and readers watch directories. The feed
//! is switched on after the first changes. In some runs it is tiny, or is switched off for a while.
//!
//! Checked: O30, O23. Not checked: objects, clones, volumes in volumes, and a restore (`feeds`).

use super::switch_feed;
use super::watchers::{self, Watchers};
use futures_util::future::join_all;
use mooseng::fs::{Caller, Filesystem, OpenOptions};
use mooseng_client::{Client, ClientConfig, NewFile};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call};
use mooseng_core::seam;
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::mounts::{connect, mount};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::{ROOMY, ROOT, Truth};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::{NodeContext, Options};
use mooseng_sim_world::{plan, stats};
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "feed_readers",
    about: "readers of a feed get each change once and in order, through elections and restarts",
    seeds: 12,
    limit: Duration::from_secs(300),
    must_count: &[watchers::JUDGED, watchers::GAPS],
    run: |seed| Box::pin(run(seed)),
};

const DIRS: [&str; 7] = ["/a", "/b", "/a/a", "/a/b", "/b/a", "/a/a/a", ""];
/// The flag of renameat2(2).
const EXCHANGE: u32 = 2;

async fn run(seed: u64) {
    let drawn = Options::draw(seed).with_points();
    let (masters, chunkservers, clients, data, parity) = (3, 3, 2, 1, 1);
    let (tiny, chaos_ms) = (true, 5_000);
    let options = Options { masters, chunkservers, clients, data, parity, tiny, chaos_ms, ..drawn };
    let day = CalmDay::of(options).prepare();
    let world = &day.world;
    let truth = Truth::new(world.limits().trash_time);
    world.frames.watch(truth.clone());
    day.cluster.appliers.add(Arc::new(truth.clone()));
    let mut rng = world.rng("feed");
    if rng.chance(1, 2) {
        plan::shrink_sizes();
    }
    day.form().await;
    masters_know_rules(&day).await;
    seam::spawn(world.clone().supervise());
    let watchers = Watchers::add(world, &truth, clients + 1);
    for number in 1..=clients {
        let shared = watchers.clone();
        mount(world, number, move |context, config| {
            Box::pin(change_names(shared.clone(), context, config))
        });
    }
    sleep(Duration::from_millis(rng.range(0, 800))).await;
    let size = *rng.pick(&[ROOMY, ROOMY, 2_000]);
    insist(&day, switch_feed("", size)).await;
    let switches = async {
        for size in [0, size].into_iter().filter(|_| seed.is_multiple_of(4)) {
            sleep(Duration::from_millis(rng.range(0, 2_000))).await;
            insist(&day, switch_feed("", size)).await;
        }
    };
    let faults = async {
        chaos(world.clone(), Budget::of(world), Duration::from_millis(chaos_ms)).await;
        world.heal().await.is_led(|| day.cluster.leader(world).is_some()).await;
    };
    tokio::join!(switches, faults);
    watchers.finish().await;
    exports_stay_apart(&day, &truth).await;
}

/// O30: a mount whose export begins in a directory gets nothing if it names the root.
async fn exports_stay_apart(day: &Day, truth: &Truth) {
    let Some((_, within)) = truth.model().now.tree.paths(ROOT).pop() else { return };
    let read = pb::FeedRead { from_oldest: true, within, ..Default::default() };
    let kind = Some(pb::feed_request::Kind::Read(read));
    let call = Call::Feed(pb::FeedRequest { kind, ..Default::default() });
    if let Answer::Feed(reply) = insist(day, call).await
        && !reply.changes.is_empty()
    {
        violation(Oracle::ChangeFeeds, format!("the export of {within} gets {:?}", reply.changes));
    }
}

async fn change_names(watchers: Arc<Watchers>, context: NodeContext, mut config: ClientConfig) {
    let world = context.world.upgrade().expect("the world outlives its machines");
    config.host = format!("{}-{}", context.name, context.incarnation);
    let client = connect(&context, &config).await;
    let files = Filesystem::over(client.clone(), Caller::new(0, 0));
    let mut rng = world.rng(&config.host);
    for number in (0..).take_while(|_| !world.frames.is_quiet()) {
        let burst = (0..rng.range(1, 4)).map(|nth| rng.fork(&format!("{number} {nth}")));
        // Most calls are refused, because their names are taken or gone.
        let done = join_all(burst.map(|rng| change(&files, &client, rng))).await;
        stats::add(stats::OPERATIONS, done.iter().flatten().count() as u64);
        if rng.chance(1, 8) {
            let name = format!("{}-{number}", config.host);
            write_once(&watchers, &client, &name, rng.range(1, 9_000)).await;
        }
        sleep(Duration::from_millis(*rng.pick(&[0, 0, 1, 30, 120]))).await;
    }
    let _ = client.shutdown().await;
    // The supervisor would restart a process that ends.
    std::future::pending().await
}

async fn change(files: &Filesystem, client: &Arc<Client>, mut rng: Rng) -> io::Result<()> {
    let [dir, other_dir] = [(); 2].map(|()| *rng.pick(&DIRS));
    let [file, other] = [dir, other_dir].map(|dir| format!("{dir}/{}", rng.pick(&["f", "g"])));
    match rng.below(16) {
        0..3 => files.create_dir_all(dir).await,
        3 => files.remove_dir(dir).await,
        4 | 5 => files.rename(dir, other_dir).await,
        6 => files.rename(file, other).await,
        7 | 8 => files.hard_link(file, other).await,
        9 | 10 => files.remove_file(file).await,
        11 => files.set_permissions(file, Permissions::from_mode(0o600)).await,
        12 => Ok(client.rename(InodeId(ROOT), b"a", InodeId(ROOT), b"b", EXCHANGE).await?),
        _ => {
            let options = OpenOptions::new().write(true).create(true);
            let mut file = files.open_with(file, options).await?;
            file.write_all(&vec![7; rng.index(3_000)]).await?;
            file.close().await
        }
    }
}

/// Writes a new file, and releases it without a wait for its bytes.
async fn write_once(watchers: &Watchers, client: &Arc<Client>, name: &str, size: u64) {
    let new = NewFile { mode: 0o644, flags: libc::O_WRONLY, ..NewFile::default() };
    let Ok((attr, handle)) = client.create(InodeId(ROOT), name.as_bytes(), new).await else {
        return;
    };
    if client.write(handle, 0, vec![7; size as usize].into()).await.is_ok() {
        watchers.closed.lock().insert(attr.inode, size);
    }
    client.release(handle).await;
}
