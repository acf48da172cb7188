//! Two mounts race for a few names in one directory, again and again. Each race has a new directory
//! and lasts for a fraction of a second, so recalls meet writes, closes, renames and removals that
//! are only milliseconds old. In some runs write-backs fail, frames are late, or masters apply
//! their log late. No machine fails.
//!
//! Checked: the masters' answers (O1, O16) and the early ones (O14); what `promises` says about
//! closed, renamed and removed files (O3); each error has a cause, and no session ends (O7).
//!
//! Not checked: the kernel's caches and lost mounts (`leases`); truncations of closed bytes; how
//! often an error is reported (`error_reporting`).

mod orders;
mod promises;
mod racer;

use futures_util::future::join_all;
use mooseng_client::{Client, NewNode};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::Limits;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::early::Early;
use mooseng_sim_world::oracles::namespace::Namespace;
use mooseng_sim_world::plan;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Options;
use promises::Promises;
use racer::{NAMES, Race, Racer};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "lease_races",
    about: "recalls meet closes, renames and failed write-backs within milliseconds",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &[
        "O14 early operations",
        "O16 refusals of held inodes checked",
        promises::RETURNED,
        promises::RENAMED,
        promises::READ,
        promises::REMOVED,
        racer::REPORTED,
        "fault: frame delayed",
        "fault: point raft: entries applied late",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// Races of one run.
const RACES: u32 = 16;
/// A race ends within this time. It is shorter than the minute after which a mount gives up a
/// failing write-back.
const ENDED: Duration = Duration::from_secs(50);
const FILE: NewNode = NewNode { kind: FileKind::Regular, mode: 0o755, uid: 0, gid: 0, rdev: 0 };

/// A mount on a machine of its own.
#[derive(Clone)]
struct Mount {
    host: String,
    client: Arc<Client>,
}

/// The mounts of a run, and what their racers share.
struct Track {
    day: Day,
    racing: [Mount; 2],
    /// This mount takes no leases.
    bystander: Mount,
    promises: Promises,
    write_backs_fail: bool,
}

fn options(seed: u64, rng: &mut Rng) -> Options {
    let day = CalmDay::new(seed).spread(seed.is_multiple_of(6)).clocks_off_ms(1_000);
    // Some rules for leases matter only to names that mounts cache for a time to live.
    let day = day.shares(rng.chance(1, 2));
    let mut options = day.clients(3).chunkservers(2).latency_us(200, 2_000).options();
    options.no_leader_lease = seed.is_multiple_of(12);
    if rng.chance(2, 3) {
        // A query then overtakes an operation or its answer, and a recall comes after the inode was
        // given back.
        let net = &mut options.net;
        net.delay = Ratio::one_in(4);
        net.delay_ms_max = rng.range(40, 150);
        net.only = vec!["SubmitBatch".to_owned(), "Watch".to_owned()];
    }
    options
}

async fn run(seed: u64) {
    let mut rng = Rng::new(seed).fork("lease races");
    let day = CalmDay::of(options(seed, &mut rng)).prepare();
    let (namespace, _log) = Namespace::watch(&day.world, &day.cluster);
    let promises = Promises::watch(&day.cluster, Early::watch(&day.cluster));
    let write_backs_fail = rng.chance(1, 2);
    if write_backs_fail {
        plan::choose_point("client: write-back fails", Ratio::one_in(4));
    }
    plan::choose_point("client: commit late", Ratio::one_in(rng.range(1, 4) as u32));
    plan::choose_point("raft: entries applied late", Ratio::one_in(8));
    day.form().await;
    masters_know_rules(&day).await;
    let racing = [Mount::on(&day, 1, 1_000).await, Mount::on(&day, 2, 1_000).await];
    let bystander = Mount::on(&day, 3, 0).await;
    // A new leader vouches for no directory at first (invariant G6).
    tokio::time::sleep(day.world.limits().name_use_max()).await;
    let track = Track { day, racing, bystander, promises, write_backs_fail };
    orders::run(&track).await;
    for number in 0..RACES {
        if tokio::time::timeout(ENDED, track.race(number, &mut rng)).await.is_err() {
            stuck(Oracle::Availability, format!("race {number} does not end within {ENDED:?}"));
        }
    }
    let Track { day, racing, promises, .. } = &track;
    day.world.heal().await;
    for mount in racing {
        calm(mount.run(day, async |client| client.write_back_all().await).await);
        if mount.client.stats().sessions_lost > 0 {
            violation(
                Oracle::Availability,
                format!("{} has lost its session without a fault", mount.host),
            );
        }
    }
    promises.check_removals();
    track.bystander.run(day, overfill_reply).await;
    day.cluster.converge(&day.world).await;
    namespace.check();
    day.cluster.check_tables(&day.world);
}

impl Track {
    /// Two racers on one mount begin. A rival on the other mount joins them after one of their
    /// calls.
    async fn race(&self, number: u32, rng: &mut Rng) {
        let first = rng.index(2);
        let owner = &self.racing[first];
        let other = &self.racing[1 - first];
        // A mount holds a directory that it has made. It must ask for the lease of any other one.
        let is_own = rng.chance(1, 2);
        let (maker, files) = if is_own { (owner, 0) } else { (&self.bystander, rng.range(1, 4)) };
        let (dir, _) = maker.run(&self.day, |client| make_directory(client, number, files)).await;
        if !is_own {
            for mount in &self.racing {
                mount.run(&self.day, |client| look_up_names(client, dir)).await;
            }
            if rng.chance(1, 2) {
                owner.run(&self.day, |client| takes_lease(client, dir)).await;
            }
        }
        // The first names of another mount's directory are soon gone.
        let joins_after = rng.range(1, if is_own { 24 } else { 6 });
        let race = Arc::new(Race::new(dir, self.promises.clone(), self.write_backs_fail));
        let racers = [(owner, 0, 24), (other, joins_after, 10), (owner, rng.below(32), 16)];
        let racers = racers.map(|(mount, after, steps)| {
            let racer = Racer::new(mount.clone(), race.clone(), steps == 24, Rng::new(rng.u64()));
            self.day.world.run_on(&mount.host, racer.run(after, steps))
        });
        join_all(racers).await;
    }
}

/// Makes a directory with some empty files and another directory in it. Returns both directories.
async fn make_directory(client: Arc<Client>, number: u32, files: u64) -> (InodeId, InodeId) {
    let dir = InodeId(calm(client.mkdir(ROOT, number.to_string().as_bytes(), FILE).await).inode);
    for name in &NAMES[..files as usize] {
        calm(client.mknod(dir, name, FILE).await);
    }
    let inner = InodeId(calm(client.mkdir(dir, racer::INNER, FILE).await).inode);
    calm(client.mknod(inner, b"stays", FILE).await);
    (dir, inner)
}

/// Changes the directory twice, so that the mount asks for its lease, and waits for the answer.
async fn takes_lease(client: Arc<Client>, dir: InodeId) {
    for name in [b"x", b"y"] {
        calm(client.mknod(dir, name, FILE).await);
    }
    calm(client.fsync_dir(dir).await);
}

/// Looks up more names at once than one reply has room for. O1 must accept the partial reply.
async fn overfill_reply(client: Arc<Client>) {
    let names = Vec::from_iter((0..64).map(|number| format!("many-{number}")));
    for name in &names {
        calm(client.mknod(ROOT, name.as_bytes(), FILE).await);
    }

    for found in join_all(names.iter().map(|name| client.lookup_now(ROOT, name.as_bytes()))).await {
        calm(found);
    }
}

async fn look_up_names(client: Arc<Client>, dir: InodeId) {
    for name in NAMES {
        _ = client.lookup(dir, name).await;
    }
}

impl Mount {
    async fn on(day: &Day, number: u32, inodes_held_max: usize) -> Mount {
        let slot = Arc::new(Mutex::new(None));
        let filled = slot.clone();
        let mounts = move |mut machine: Machine| {
            let slot = filled.clone();
            async move {
                let limits = Limits { inodes_held_max, ..(*machine.config.limits).clone() };
                machine.config.limits = Arc::new(limits);
                let client = machine.mount().await;
                client.set_sync_close(false);
                *slot.lock() = Some(client);
            }
        };
        day.program(number, mounts).ends(ENDED, "a mount gets no session").await;
        let client = slot.lock().take().expect("the program has ended");
        Mount { host: format!("c{number}"), client }
    }

    /// Runs `work` on the mount's machine.
    async fn run<F>(&self, day: &Day, work: impl FnOnce(Arc<Client>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let done = day.world.run_on(&self.host, work(self.client.clone())).await;
        done.expect("no machine fails")
    }
}
