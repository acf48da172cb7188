//! A mount asks an observer, whose log lags by half a second, while a mount in the leader's region
//! changes things. Then the observer is cut off together with the leader, and at last the mount
//! moves to another region.
//!
//! Checked: the age of every answer (O1), and what docs/reference/sharing.md promises about
//! freshness (O2): a mount sees its own changes, and those of others after a second; an open finds
//! the file that another mount has closed, and none that it has removed (invariant G6). O7:
//! `open_age` and a moved mount get near answers.

use mooseng_client::{Attempt, Client, NewFile, NewNode, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::limits::Limits;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::ages::{AGED, Ages};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::regions::{Distances, region_of};
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "nearest_master",
    about: "a mount asks an observer that lags, or is cut off with a deposed leader",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[AGED, ROUNDS],
    run: |seed| Box::pin(run(seed)),
};

const ROUNDS: &str = "rounds with a lagging observer";
const TRIP: Duration = Duration::from_millis(30);
/// The machine of the mount that asks the observer.
const READER: &str = "c3";

/// A mount that the scenario uses step by step.
struct Mount<'a> {
    day: &'a Day,
    machine: String,
    client: Arc<Client>,
}

impl Mount<'_> {
    /// Without leases the mount waits for the masters at each change.
    async fn on(day: &Day, number: u32, inodes_held_max: usize) -> Mount<'_> {
        let slot = Arc::new(Mutex::new(None));
        let filled = slot.clone();
        let mounts = move |mut machine: Machine| {
            let slot = filled.clone();
            async move {
                machine.config.limits =
                    Arc::new(Limits { inodes_held_max, ..(*machine.config.limits).clone() });
                *slot.lock() = Some(machine.mount().await);
            }
        };
        day.program(number, mounts).ends(Duration::from_secs(30), "no mount").await;
        let client = slot.lock().take().expect("the program has ended");
        Mount { day, machine: format!("c{number}"), client }
    }

    async fn run<F>(&self, work: impl FnOnce(Arc<Client>) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.day.world.run_on(&self.machine, work(self.client.clone())).await.expect("it runs")
    }

    async fn mkdir(&self) -> InodeId {
        let new = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
        let name = trace::now_ns().to_string();
        InodeId(
            calm(self.run(async move |c| c.mkdir(ROOT, name.as_bytes(), new).await).await).inode,
        )
    }

    /// Makes a file "f" in the directory, and closes it.
    async fn touch(&self, dir: InodeId) {
        let touch = async move |client: Arc<Client>| {
            let (_, handle) = client.create(dir, b"f", NewFile::default()).await?;
            client.flush(handle).await?;
            client.release(handle).await;
            client.fsync_dir(dir).await
        };
        calm(self.run(touch).await);
    }

    async fn lookup(&self, dir: InodeId) -> Result<InodeId, Errno> {
        self.run(async move |c| c.lookup(dir, b"f").await.map(|attr| InodeId(attr.inode))).await
    }

    async fn chown(&self, file: InodeId, uid: u32) {
        let set = SetAttr { uid: Some(uid), ..SetAttr::default() };
        calm(self.run(async move |client| client.setattr(file, set).await).await);
    }

    async fn owner(&self, file: InodeId) -> u32 {
        calm(self.run(async move |client| client.getattr(file).await).await).uid
    }
}

async fn run(seed: u64) {
    let distances = Distances { observer: true, ..Distances::of([TRIP.as_millis() as u64; 3]) };
    // Early answers need much free space.
    let plan = CalmDay::new(seed)
        .masters(4)
        .chunkservers(6)
        .server_disks(4)
        .production_limits()
        .clocks_off_ms(50);
    let day = plan.latency_us(50, 150).frames(|net| net.regions = Some(distances)).begin().await;
    Ages::watch(&day.world, &day.cluster);
    let near_leader = region_of(&day.leader().await) as u32 + 1;
    let writer = Mount::on(&day, near_leader, 0).await;
    let reader = Mount::on(&day, 3, 0).await;
    let holder = Mount::on(&day, near_leader + 3, 1_000).await;
    let file = InodeId(writer.run(async |client| create(&client, "file").await.0.inode).await);
    lag(&day, day.world.rng("lag").range(200, 260));
    for round in 1..=3 {
        let dirs = [writer.mkdir().await, writer.mkdir().await, writer.mkdir().await];
        writer.touch(dirs[2]).await;
        sleep(Duration::from_secs(3)).await;
        sees_changes(&writer, &reader, file, round * 2).await;
        finds_closed_files(&writer, &reader, [dirs[0], dirs[1]]).await;
        misses_removed_file(&holder, &reader, dirs[2]).await;
        stats::count(ROUNDS);
    }
    if day.world.limits().share_blocks_max > 0 {
        shares_quiet_file(&writer, &reader, file).await;
    }
    lag(&day, 0);
    opens_nearby(&reader, file).await;
    deposed(&day, &reader, file).await;
    day.cluster.converge(&day.world).await;
    let far = (0..2).find(|region| {
        Some(*region) != day.cluster.leader_name(&day.world).map(|name| region_of(&name))
    });
    day.world.carry_to(READER, far.expect("one of two regions does not lead"));
    sleep(Duration::from_secs(35)).await;
    opens_nearby(&reader, file).await;
}

/// Frames between the observer and the voters are late by so much.
fn lag(day: &Day, late_ms: u64) {
    day.world
        .names(Role::Master)
        .iter()
        .for_each(|voter| day.world.slow_link(voter, "m3", late_ms));
}

async fn sees_changes(writer: &Mount<'_>, reader: &Mount<'_>, file: InodeId, uid: u32) {
    reader.chown(file, uid).await;
    reader.run(async |client| client.drop_caches()).await;
    if reader.owner(file).await != uid {
        violation(Oracle::DataIntegrity, "a mount does not see its own change");
    }
    sleep(Duration::from_secs(1)).await;
    writer.chown(file, uid + 1).await;
    // The observer does not have the change yet, so the reader caches the old owner.
    sleep(Duration::from_millis(150)).await;
    reader.owner(file).await;
    sleep(Duration::from_millis(850)).await;
    if reader.owner(file).await != uid + 1 {
        violation(
            Oracle::DataIntegrity,
            "a mount does not see a change that another one has made a second ago",
        );
    }
}

/// The observer answers about a file that has not changed for long, and the reader then gets its
/// share (invariant S8).
async fn shares_quiet_file(writer: &Mount<'_>, reader: &Mount<'_>, file: InodeId) {
    sleep(Duration::from_secs(11)).await;
    reader.run(async |client| client.drop_caches()).await;
    let uid = reader.owner(file).await;
    sleep(Duration::from_secs(3)).await;
    let asked = reader.client.stats().queries;
    reader.owner(file).await;
    if reader.client.stats().queries != asked {
        violation(Oracle::Availability, "a far mount asks again about a file that does not change");
    }
    writer.chown(file, uid + 1).await;
    if reader.owner(file).await != uid + 1 {
        violation(
            Oracle::CacheCoherence,
            "a far mount does not see the change of a file that it shares",
        );
    }
}

/// The reader lists the second directory first.
async fn finds_closed_files(writer: &Mount<'_>, reader: &Mount<'_>, dirs: [InodeId; 2]) {
    for dir in dirs {
        // The observer catches up with all that the reader has seen.
        sleep(Duration::from_secs(1)).await;
        writer.touch(dir).await;
        if dir == dirs[1] {
            calm(reader.run(async move |client| client.readdir(dir, 0, 100).await).await);
        }
        if let Err(errno) = reader.lookup(dir).await {
            violation(
                Oracle::DataIntegrity,
                format!("the lookup of a file that another mount has closed gives {errno:?}"),
            );
        }
    }
}

/// The holder gets the directory, of which only the observer has told the reader, and removes its
/// file.
async fn misses_removed_file(holder: &Mount<'_>, reader: &Mount<'_>, dir: InodeId) {
    sleep(Duration::from_secs(1)).await;
    let old = calm(reader.lookup(dir).await);
    let works = async move |client: Arc<Client>| {
        for name in [b"a", b"b", b"c", b"d"] {
            client.release(client.create(dir, name, NewFile::default()).await?.1).await;
            sleep(Duration::from_millis(10)).await;
        }
        client.readdir(dir, 0, 100).await
    };
    calm(holder.run(works).await);
    // A removal that is answered early would still be on its way at the open.
    let world = &holder.day.world;
    let leader = holder.day.leader().await;
    world.slow_link(&holder.machine, &leader, 100);
    calm(holder.run(async move |client| client.unlink(dir, b"f").await).await);
    let opened = reader
        .run(async move |client| client.open_by_path(old, READ_ONLY, Attempt::First).await)
        .await;
    world.slow_link(&holder.machine, &leader, 0);
    if opened.is_ok() {
        violation(Oracle::DataIntegrity, "a mount opens a file that another one has removed");
    }
}

async fn opens_nearby(reader: &Mount<'_>, file: InodeId) {
    let opens = async move |client: Arc<Client>| {
        client.set_open_age(Duration::from_secs(1));
        let mut took = Duration::ZERO;
        // At first the follower may have to ask the leader.
        for _ in 0..2 {
            sleep(Duration::from_secs(2)).await;
            let began = trace::now_ns();
            let absent = client.lookup(ROOT, b"absent").await;
            assert_eq!(absent.err(), Some(Errno::ENOENT));
            client.release(calm(client.open(file, READ_ONLY).await)).await;
            took = Duration::from_nanos(trace::now_ns() - began);
        }
        client.set_open_age(Duration::ZERO);
        took
    };
    let took = reader.run(opens).await;
    if took >= TRIP {
        violation(
            Oracle::Availability,
            format!("with open_age a lookup and an open take {took:?}"),
        );
    }
}

/// The leader and the observer are cut off from the other masters, which elect another leader.
async fn deposed(day: &Day, reader: &Mount<'_>, file: InodeId) {
    let minority = vec![day.leader().await, "m3".to_owned()];
    let mut others = day.followers();
    others.retain(|name| name != "m3");
    day.world.cut(&minority, &others);
    for _ in 0..30 {
        sleep(Duration::from_millis(100)).await;
        reader.run(async |client| client.drop_caches()).await;
        reader.owner(file).await;
    }
    day.world.join(&minority, &others);
}
