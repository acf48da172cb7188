//! Several writers on two mounts fill small chunkservers. Then at least half of the files are
//! removed, and all writers write again. In `servers_quota` the limit is a quota that the disks do not
//! report, and at first they refuse every change for a moment.
//!
//! Checked: a writer's calls end soon, and with no other error than ENOSPC (O7). Synced files are
//! whole, also for the other mount (O3). Ten seconds after the removal every writer has written
//! again (O7). Not checked: masters whose disks are full (`master_full`); servers that fail
//! meanwhile.

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, open};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::{Role, World};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "servers_full_then_freed",
    about: "small chunkservers are full: writers soon get ENOSPC, and removing files helps",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["files that fit", "writers refused", "written after the removal"],
    run: |seed| Box::pin(run(seed, Limit::Capacity)),
};

pub const QUOTA: Scenario = Scenario {
    name: "servers_quota",
    about: "chunkservers reach a quota that the free space does not show, and removing files helps",
    run: |seed| Box::pin(run(seed, Limit::Quota)),
    ..SCENARIO
};

/// What limits the chunkservers' disks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limit {
    Capacity,
    Quota,
}

/// Free space on each chunkserver: its reserve, the space that it needs to get new chunks, and room
/// for some files.
const FREE_BYTES: u64 = 40 << 20;
const PIECE: usize = 256 << 10;
const FILE_BYTES: usize = 12 * PIECE;
/// Files of one writer if the run leaves full disks out. On full disks fewer fit.
const FILES_MAX: usize = 20;
const WRITERS: usize = 3;
/// Every call must end within this time, also on full disks.
const SOON: Duration = Duration::from_secs(10);
/// Every writer must have written again within this time after the removal.
const AGAIN: Duration = Duration::from_secs(10);

async fn run(seed: u64, limit: Limit) {
    // Files have copies, or stripes whose last part is stored as copies.
    let (data, chunkservers) = if seed.is_multiple_of(2) { (1, 3) } else { (2, 4) };
    let calm = CalmDay::new(seed).chunkservers(chunkservers).layout(data, 1);
    // In half of the runs the removed files are in the trash, and in some of these also in
    // automatic snapshots.
    let day = calm.production_limits().trash_s(seed / 2 % 2 * 86_400).begin().await;
    if seed % 8 >= 6 {
        crate::upkeep::set_history(&day, mooseng_core::pb::History::All).await;
    }
    let writers = day.program(1, move |machine| fill_twice(machine, limit));
    writers.ends(Duration::from_secs(200), "the writers do not end").await;
    day.cluster.converge(&day.world).await;
}

async fn fill_twice(machine: Machine, limit: Limit) -> [Arc<Client>; 2] {
    let mounts = [machine.mount().await, machine.mount().await];
    if limit == Limit::Quota {
        tokio::join!(biased; exhaust_quotas(&machine), write_a_while(&mounts[0]));
    }
    for round in 0..2 {
        fill_and_remove(&machine, &mounts, round, limit).await;
    }
    mounts
}

/// Another program uses up all quotas for a second. No disk may count as failed because of that.
async fn exhaust_quotas(machine: &Machine) {
    let world = machine.world();
    let servers = world.names(Role::Chunkserver);
    let disks = Vec::from_iter(servers.iter().flat_map(|name| world.disks(name)));

    sleep(Duration::from_millis(machine.rng("exhaustion").range(20, 200))).await;
    disks.iter().for_each(|disk| disk.set_faults(|faults| faults.quota_exhausted = true));
    sleep(Duration::from_secs(1)).await;
    disks.iter().for_each(|disk| disk.set_faults(|faults| faults.quota_exhausted = false));
}

/// O7: a writer waits for a brief shortage.
async fn write_a_while(client: &Arc<Client>) {
    let files = Vec::from_iter((0..4).map(|number| format!("early-{number}")));
    for name in &files {
        calm(store(client, name).await);
        sleep(Duration::from_millis(70)).await;
    }
    check(client, &files).await;
}

/// Several writers fill the disks. At least half of the files are removed, and all writers write
/// again.
async fn fill_and_remove(machine: &Machine, mounts: &[Arc<Client>; 2], round: usize, limit: Limit) {
    let full = plan::strikes(FaultClass::FullDisk);
    let writers = (0..WRITERS * 2).map(|writer| (&mounts[writer % 2], format!("{round}-{writer}")));
    let writers: Vec<_> = writers.collect();
    // A quota stays as it is.
    if full && (limit == Limit::Capacity || round == 0) {
        leave_free(&machine.world(), FREE_BYTES, limit);
    }
    let filled = join_all(writers.iter().map(|(client, name)| fill(client, name, full))).await;
    let mut files: Vec<String> = filled.into_iter().flatten().collect();
    stats::add("files that fit", files.len() as u64);
    check(&mounts[round], &files).await;
    // All writers go on at once, so the removal must free more than they need.
    let least = files.len().min(writers.len() + 1);
    mooseng_core::maybe!(files.len() / 2 < least, "half of the files would free too little");
    let kept = files.split_off(least.max(files.len() / 2));
    join_all(files.iter().map(|name| remove(&mounts[1], name))).await;
    let removed = trace::now_ns();
    join_all(writers.iter().map(|(client, name)| write_again(client, name, removed))).await;
    check(&mounts[1], &kept).await;
    join_all(kept.iter().map(|name| remove(&mounts[0], name))).await;
}

/// Other programs take all space of the chunkservers' disks except this much.
fn leave_free(world: &World, bytes: u64, limit: Limit) {
    // One empty server lets the cluster as a whole look roomy, so that only the writers show that
    // history must give way.
    let spared = usize::from(world.options.trash_s > 0 && world.options.seed % 8 < 4);
    for name in world.names(Role::Chunkserver).into_iter().skip(spared) {
        for disk in world.disks(&name) {
            match limit {
                Limit::Capacity => disk.leave_free(bytes, ""),
                Limit::Quota => disk.leave_quota(bytes, ""),
            }
        }
    }
}

/// Writes files until one does not fit. Returns the names of the others.
async fn fill(client: &Arc<Client>, writer: &str, full: bool) -> Vec<String> {
    let mut files = Vec::new();
    while files.len() < FILES_MAX {
        let name = format!("{writer}-{}", files.len());
        if store(client, &name).await.is_err() {
            stats::count("writers refused");
            return files;
        }
        files.push(name);
    }
    if full {
        violation(
            Oracle::Availability,
            format!("{writer}: {FILES_MAX} files fit on disks that are too small for them"),
        );
    }
    files
}

/// O7: writes a file as soon as there is room.
async fn write_again(client: &Arc<Client>, writer: &str, removed: u64) {
    let name = format!("{writer}-again");
    while store(client, &name).await.is_err() {
        if Duration::from_nanos(trace::now_ns() - removed) > AGAIN {
            violation(
                Oracle::Availability,
                format!("{writer}: no room {AGAIN:?} after the removal"),
            );
        }
    }
    stats::count("written after the removal");
    remove(client, &name).await;
}

/// Writes, syncs and closes a file. Removes it if it does not fit.
async fn store(client: &Arc<Client>, name: &str) -> Result<(), Errno> {
    let (_, handle) = create(client, name).await;
    let written = async {
        for at in (0..FILE_BYTES).step_by(PIECE) {
            let piece = vec![byte_of(name); PIECE];
            soon("write", client.write(handle, at as u64, piece.into())).await?;
        }
        soon("fsync", client.fsync(handle, false)).await
    };
    let written = written.await;
    let closed = soon("close", client.flush(handle)).await;
    client.release(handle).await;
    if written.is_err() {
        remove(client, name).await;
    } else if closed.is_err() {
        violation(Oracle::Availability, format!("{name} was synced, but close ends in {closed:?}"));
    }
    written
}

/// O7: a call on disks that may be full ends soon, and with no other error than ENOSPC.
async fn soon<T>(what: &str, call: impl Future<Output = Result<T, Errno>>) -> Result<T, Errno> {
    let asked = trace::now_ns();
    let done = call.await;
    let took = Duration::from_nanos(trace::now_ns() - asked);
    let errno = done.as_ref().err().copied();
    if took > SOON {
        violation(Oracle::Availability, format!("{what} takes {took:?} on full disks: {errno:?}"));
    }
    if errno.is_some_and(|errno| errno != Errno::ENOSPC) {
        violation(Oracle::Availability, format!("{what} on full disks ends in {errno:?}"));
    }
    done
}

/// O3: these files hold what was written.
async fn check(client: &Arc<Client>, files: &[String]) {
    for name in files {
        let handle = open(client, name, READ_ONLY).await;
        let found = calm(client.read(handle, 0, FILE_BYTES).await).concat();
        if found != vec![byte_of(name); FILE_BYTES] {
            violation(Oracle::Durability, format!("{name} does not hold what was written"));
        }
        client.release(handle).await;
    }
}

async fn remove(client: &Arc<Client>, name: &str) {
    calm(client.unlink(ROOT, name.as_bytes()).await);
}

/// The byte that fills the file of this name.
fn byte_of(name: &str) -> u8 {
    name.bytes().fold(7, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte))
}
