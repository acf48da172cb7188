//! More chunkservers lose their disks at the same time than the layout of the files tolerates.
//! Everything else works.
//!
//! Checked: reading a file gives the bytes that were written, or ends in EIO within an operation's
//! deadline (O2, O3, O7). It may end in EIO only if too few shards of one of the file's chunks are
//! left. The masters know this, so a reader does not wait for ever, as it would for the shards of a
//! silent server. Afterwards the damaged files can be removed, new ones can be written and read,
//! and the cluster converges (O7). Not checked: other faults at the same time (`damage_chaos`,
//! within the budget).

use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT, ServerId};
use mooseng_core::pb::{ServerRow, ServerState};
use mooseng_core::seam::Mutex;
use mooseng_namespace::tables::{Chunks, Refs, Servers};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, try_create};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::is_chunkserver;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{Role, World};
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "too_many_disks_lost",
    about: "more disks are lost than files tolerate: each file ends in EIO or is whole",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &["disks lost", "files whole", "files with a clean error", "files written anew"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: u64 = 24;
/// Data and parity shards.
const LAYOUTS: [(u32, u32); 3] = [(1, 1), (2, 1), (2, 2)];
/// How long the scenario waits for each of its steps. Reading a damaged file may take as long as an
/// operation.
const PATIENCE: Duration = Duration::from_secs(800);
// Steps of the scenario: the files are written; the disks are lost; the machines are registered
// again; all files that are left have been read.
const WRITTEN: u8 = 1;
const LOST: u8 = 2;
const BACK: u8 = 3;
const OVER: u8 = 4;

async fn run(seed: u64) {
    let mut rng = Rng::new(seed).fork("beyond");
    let (data, parity) = *rng.pick(&LAYOUTS);
    let chunkservers = data + parity + rng.range(1, 4) as u32;
    let calm = CalmDay::new(seed).masters(3).chunkservers(chunkservers).layout(data, parity);
    let day = calm.patience(PATIENCE).begin().await;
    let Day { world, cluster, steps } = &day;
    let damaged = Arc::new(Mutex::new(BTreeSet::new()));
    let known = damaged.clone();
    day.program(1, move |machine| uses_files(machine, known.clone()));
    steps.wait_for(WRITTEN).await;
    let mut victims = world.names(Role::Chunkserver);
    rng.shuffle(&mut victims);
    // One more than the layout tolerates.
    victims.truncate(parity as usize + 1);
    *damaged.lock() = with_too_few_shards(&cluster.calm_view(world), &victims);
    let lost = lose_disks(world, &victims, &mut rng);
    day.restart(&victims).await;
    steps.reach(LOST);
    all_registered(world, cluster, lost).await;
    steps.reach(BACK);
    steps.wait_for(OVER).await;
    cluster.converge(world).await;
}

/// Puts an empty disk into each of these machines. Returns how many disks were lost: none if the
/// run leaves that out.
fn lose_disks(world: &World, victims: &[String], rng: &mut Rng) -> usize {
    if !plan::strikes(FaultClass::DiskLost) {
        return 0;
    }
    for name in victims {
        world.power_loss(name);
        world.empty_disk(name, rng.u64());
        stats::count("disks lost");
    }
    victims.len()
}

/// O7: waits until all machines are active chunkservers. A machine with an empty disk registers
/// under a new number when its old number counts as dead, and the row of the old number stays.
async fn all_registered(world: &World, cluster: &Cluster, lost: usize) {
    let machines = world.options.chunkservers as usize;
    let all = || {
        let view = cluster.leader_view(world)?;
        let rows: Vec<_> = view.range::<Servers>(&ServerId(0), None).flatten().collect();
        let is_active = |row: &ServerRow| row.state() == ServerState::Active;
        let active = rows.iter().filter(|(_, row)| is_active(row)).count();
        let known = rows.len();
        if active == machines && known == machines + lost {
            return Ok(());
        }
        Err(format!("{active} of {machines} chunkservers are active, and the tables know {known}"))
    };
    within("ms until the machines were taken in anew", CONVERGED, trace::now_ns(), all).await;
}

/// Writes files, reads them after the disks were lost, removes the damaged ones, writes others, and
/// reads all that are left. Each time another mount reads, which has nothing cached.
async fn uses_files(machine: Machine, damaged: Arc<Mutex<BTreeSet<InodeId>>>) -> [Arc<Client>; 3] {
    let writer = machine.mount().await;
    let mut files = write_all(&writer, machine.rng("files"), "f", "files written").await;
    // In another order than they were written, because a mount remembers the servers of the latest
    // chunks only.
    machine.rng("order").shuffle(&mut files);
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(LOST).await;
    let reader = machine.mount().await;
    let damaged = damaged.lock().clone();
    let deadline = machine.config.limits.operation_deadline;
    let unreadable = read_all(&reader, &files, &damaged, deadline).await;
    remove(&reader, &unreadable).await;
    machine.steps.wait_for(BACK).await;
    let anew = write_all(&reader, machine.rng("anew"), "g", "files written anew").await;
    let other = machine.mount().await;
    let kept = files.into_iter().filter(|file| !unreadable.contains(&file.name));
    for File { name, bytes, .. } in kept.chain(anew) {
        match read(&other, &name, bytes.len()).await {
            Ok(found) if found == bytes => stats::count("files whole in the end"),
            found => violation(Oracle::Durability, format!("{name}: {:?}", found.map(|b| b.len()))),
        }
    }
    machine.steps.reach(OVER);
    [writer, reader, other]
}

struct File {
    name: String,
    inode: InodeId,
    bytes: Vec<u8>,
}

/// The files that cannot be read once these machines have lost their disks, because fewer shards of
/// a chunk are left than it has data shards.
fn with_too_few_shards(view: &impl Read, machines: &[String]) -> BTreeSet<InodeId> {
    let row = "tables in memory";
    let numbers: Vec<u32> =
        machines.iter().map(|name| name[1..].parse().expect("s and a number")).collect();
    let gone: BTreeSet<u64> = view
        .range::<Servers>(&ServerId(0), None)
        .map(|found| found.expect(row).1)
        .filter(|server| numbers.iter().any(|number| is_chunkserver(&server.address, *number)))
        .map(|server| server.id)
        .collect();
    let mut files = BTreeSet::new();
    for found in view.range::<Refs>(&Default::default(), None) {
        let ((chunk, _, inode, _), _) = found.expect(row);
        let chunk = view.get::<Chunks>(&chunk).expect(row).expect("a file refers to it");
        let left = chunk.replicas.iter().filter(|replica| !gone.contains(&replica.server)).count();
        if left < chunk.layout.map_or(1, |layout| layout.data as usize) {
            files.insert(inode);
        }
    }
    files
}

/// Writes and syncs files whose names begin with `letter`. They have from no bytes up to several
/// stripes.
async fn write_all(client: &Arc<Client>, mut rng: Rng, letter: &str, counter: &str) -> Vec<File> {
    let mut files = Vec::new();
    for number in 0..FILES {
        let name = format!("{letter}{number}");
        let len = rng.range(0, 300_000) as usize;
        let bytes: Vec<u8> =
            (0..len).map(|at| (at as u64 ^ (at as u64 >> 9) ^ number) as u8).collect();
        let written = async {
            let (attr, handle) = try_create(client, &name).await?;
            client.write(handle, 0, bytes.clone().into()).await?;
            client.fsync(handle, false).await?;
            client.flush(handle).await?;
            client.release(handle).await;
            Ok(InodeId(attr.inode))
        };
        let inode = written.await;
        let inode = inode.unwrap_or_else(|errno: Errno| {
            violation(Oracle::Availability, format!("writing {name}: {errno:?}"));
        });
        stats::count(counter);
        files.push(File { name, inode, bytes });
    }
    files
}

/// Reads these files. Returns the names of those whose reads end in EIO, which is allowed only for
/// `damaged` files.
async fn read_all(
    client: &Arc<Client>,
    files: &[File],
    damaged: &BTreeSet<InodeId>,
    deadline: Duration,
) -> BTreeSet<String> {
    let mut unreadable = BTreeSet::new();
    for File { name, inode, bytes } in files {
        let asked = trace::now_ns();
        let found = read(client, name, bytes.len()).await;
        let took = Duration::from_nanos(trace::now_ns() - asked);
        if took > deadline + Duration::from_secs(5) {
            violation(
                Oracle::Availability,
                format!("reading {name} took {took:?}: {:?}", found.map(|b| b.len())),
            );
        }
        match found {
            Ok(found) if found == *bytes => stats::count("files whole"),
            Ok(_) => {
                violation(Oracle::Durability, format!("{name} does not hold what was written"))
            }
            Err(Errno::EIO) if damaged.contains(inode) => {
                stats::count("files with a clean error");
                unreadable.insert(name.clone());
            }
            Err(errno) => {
                violation(Oracle::Durability, format!("reading {name} ends in {errno:?}"))
            }
        }
    }
    unreadable
}

async fn read(client: &Arc<Client>, name: &str, len: usize) -> Result<Vec<u8>, Errno> {
    let attr = client.lookup(ROOT, name.as_bytes()).await?;
    let handle = client.open(InodeId(attr.inode), READ_ONLY).await?;
    let read = client.read(handle, 0, len + 1).await;
    client.release(handle).await;
    Ok(read?.concat())
}

async fn remove(client: &Arc<Client>, names: &BTreeSet<String>) {
    for name in names {
        if let Err(errno) = client.unlink(ROOT, name.as_bytes()).await {
            violation(
                Oracle::Availability,
                format!("removing {name}, which is damaged: {errno:?}"),
            );
        }
    }
}
