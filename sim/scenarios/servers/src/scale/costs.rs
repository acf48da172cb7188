//! What everyday loads cost in calls and bytes, and beside slow or busy neighbours. Seeds take turns
//! among the loads.
//!
//! Checked (O24): each count stays within its bound; the bytes are right, also if the scanned file
//! has rotten blocks (O3). Not checked: other faults meanwhile
//! (`everything`, `tree_walks`).

use super::{MEASURED, PATIENCE, USUAL, judge, kernel, measured};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use mooseng_client::{Client, NewNode, Stats, as_user};
use mooseng_core::ids::{ChunkId, InodeId, ROOT, ServerId};
use mooseng_core::pb::{FileKind, LockKind};
use mooseng_namespace::tables::Chunks;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create, noise, open};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{FileLock, Kernel, LockCall, O_CREAT, O_RDONLY, O_RDWR, Process};
use mooseng_sim_world::oracles::garbage;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use mooseng_tables::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "costs",
    about: "reads, scans, walks, queues and locks take few calls, and neighbours little time",
    seeds: 9,
    limit: PATIENCE,
    must_count: &[MEASURED],
    run: |seed| Box::pin(run(seed)),
};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

async fn run(seed: u64) {
    let load = seed % 9;
    let mut options = measured(seed, USUAL).chunkservers(4).options();
    options.data = if load == 3 { 2 } else { 1 };
    if matches!(load, 2 | 3) {
        // The disks of a measured run cannot rot.
        options.measured = None;
    }
    let day = CalmDay::of(options).begin().await;
    masters_know_rules(&day).await;

    let cluster = day.cluster.clone();
    let program = day.program(1, move |machine: Machine| {
        let cluster = cluster.clone();
        async move {
            match load {
                1 => sparse_reads(&machine).await,
                2 | 3 => scan_after_overwrites(&machine, &cluster).await,
                4 => old_tree(&machine).await,
                5 => work_queue(&machine).await,
                6 => storm(&machine).await,
                7 => strided_reads(&machine).await,
                8 => passed_lock(&machine).await,
                _ => slow_port(&machine).await,
            }
        }
    });
    program.ends(PATIENCE, "the load does not end").await;
}

async fn store(client: &Arc<Client>, name: &str, content: &Bytes) {
    let (_, handle) = create(client, name).await;
    for off in (0..content.len()).step_by(MIB as usize) {
        calm(client.write(handle, off as u64, content.slice(off..off + MIB as usize)).await);
    }
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
}

/// O3: reads so many bytes at each offset through a new mount, and returns its counters.
async fn read_cold(machine: &Machine, content: &[u8], offsets: &[u64], len: u64) -> Stats {
    let client = machine.mount().await;
    let handle = open(&client, "file", READ_ONLY).await;
    for off in offsets {
        let found = calm(client.read(handle, *off, len as usize).await).concat();
        if found != content[*off as usize..][..len as usize] {
            violation(Oracle::Durability, format!("wrong bytes at {off}"));
        }
    }

    sleep(Duration::from_secs(1)).await;
    client.stats()
}

async fn sparse_reads(machine: &Machine) {
    const SIZE: u64 = 32 * MIB;
    let mut rng = machine.rng("offsets");
    let content = noise(&mut rng, SIZE);
    store(&machine.mount().await, "file", &content).await;

    let every = |step: u64| (0..SIZE).step_by(step as usize);
    let records = [9, 25, 3, 17].into_iter().flat_map(|at| (0..8).map(move |nth| at * 8 + nth));
    let loads = [
        (Vec::from_iter(every(MIB)), 64 * KIB),
        (every(8 * KIB).filter(|off| *off == 0 || rng.chance(1, 50)).collect(), 8 * KIB),
        (records.map(|nth| nth * 128 * KIB).collect(), 128 * KIB),
    ];
    for (offsets, len) in loads {
        let fetched = read_cold(machine, &content, &offsets, len).await.read_bytes;
        let percent = 100 * fetched / (offsets.len() as u64 * len);
        judge([("bytes fetched for 100 bytes of a sparse read", percent, 100..150)]);
    }
}

/// Four mounts write records in turn into one file, and a fifth reads those of one writer.
async fn strided_reads(machine: &Machine) {
    const RECORD: u64 = 47_008;
    const WRITERS: u64 = 4;
    const EACH: u64 = 100;
    let content = noise(&mut machine.rng("records"), RECORD * WRITERS * EACH);
    let offsets = |rank: u64| Vec::from_iter((0..EACH).map(|nth| (nth * WRITERS + rank) * RECORD));

    store(&machine.mount().await, "file", &Bytes::new()).await;
    for rank in 0..WRITERS {
        let writer = machine.mount().await;
        let handle = open(&writer, "file", O_RDWR).await;
        for off in offsets(rank) {
            let record = content.slice(off as usize..(off + RECORD) as usize);
            calm(writer.write(handle, off, record).await);
        }
        calm(writer.fsync(handle, false).await);
    }

    let Stats { reads, read_bytes, .. } = read_cold(machine, &content, &offsets(1), RECORD).await;
    judge([
        ("calls for 100 strided records", 100 * reads / EACH, 1..40),
        ("bytes fetched for 100 bytes of them", 100 * read_bytes / (EACH * RECORD), 100..130),
    ]);
}

/// Two mounts take the lock of one file in turns, and do not write.
async fn passed_lock(machine: &Machine) {
    const TURNS: u64 = 100;
    let kernels = [kernel(machine).await, kernel(machine).await];
    let mut users = Vec::new();
    for kernel in &kernels {
        let mut process = kernel.process();
        let file = calm(process.open("/lock", O_CREAT | O_RDWR).await);
        users.push((process, file));
    }

    let queries = || kernels.iter().map(|it| it.stats().queries).sum::<u64>();
    let before = queries();
    for turn in 0..TURNS as usize {
        let (process, file) = &users[turn % 2];
        for kind in [Some(LockKind::Exclusive), None] {
            let lock = FileLock { call: LockCall::Flock, kind, start: 0, last: u64::MAX };
            calm(process.lock(*file, lock, true).await);
        }
    }
    judge([("queries for 100 locks", 100 * (queries() - before) / TURNS, 0..20)]);
}

async fn scan_after_overwrites(machine: &Machine, cluster: &Cluster) {
    const SIZE: u64 = 8 * MIB;
    const PAGE: usize = 4096;
    let mut rng = machine.rng("pages");
    let writer = machine.mount().await;
    let old = noise(&mut rng, SIZE);
    store(&writer, "file", &old).await;

    let mut content = old.to_vec();
    let handle = open(&writer, "file", O_RDWR).await;
    for _ in 0..content.len() / PAGE / 2 {
        let off = rng.index(content.len() / PAGE) * PAGE;
        let page = noise(&mut rng, PAGE as u64);
        content[off..off + PAGE].copy_from_slice(&page);
        calm(writer.write(handle, off as u64, page).await);
    }
    calm(writer.fsync(handle, false).await);

    let offsets = Vec::from_iter((0..SIZE).step_by(MIB as usize));
    let Stats { reads, read_bytes, .. } = read_cold(machine, &content, &offsets, MIB).await;
    judge([
        ("calls for each MiB of a scan", reads / (SIZE / MIB), 1..64),
        ("bytes fetched for 100 bytes of a scan", 100 * read_bytes / SIZE, 90..120),
    ]);

    rot_one_replica_of_each_chunk(machine, cluster);
    read_cold(machine, &content, &offsets, MIB).await;
}

fn rot_one_replica_of_each_chunk(machine: &Machine, cluster: &Cluster) {
    let world = machine.world();
    let view = cluster.calm_view(&world);
    let mut rotten = 0;
    for (id, chunk) in view.range::<Chunks>(&ChunkId(0), None).flatten() {
        // A reader asks this copy first. Of 2+1 it is a data shard.
        let replica = &chunk.replicas[id.get() as usize % 2];
        let disks = world.disks(&rows::machine(&world, &view, ServerId(replica.server)));
        let path = garbage::path(&chunk, replica);
        let offsets = (100 * KIB..).step_by(50 * KIB as usize);
        rotten += offsets.take_while(|offset| disks[0].rot(&path, *offset, 1)).count() as u64;
    }
    judge([("rotten blocks", rotten, 50..u64::MAX)]);
}

async fn write_file(process: &mut Process, path: &str) {
    let file = calm(process.open(path, O_CREAT | O_RDWR).await);
    calm(process.write(file, &[1; 3901]).await);
    calm(process.close(file).await);
}

async fn old_tree(machine: &Machine) {
    const DIRS: u64 = 10;
    const FILES: u64 = 30;
    let maker = kernel(machine).await;
    let mut process = maker.process();
    for dir in 0..DIRS * 2 {
        calm(process.mkdir(&format!("/{dir}")).await);
        for file in 0..FILES {
            write_file(&mut process, &format!("/{dir}/{file}")).await;
        }
    }
    calm(maker.client().shutdown().await);

    for links in [false, true] {
        let walker = kernel(machine).await;
        let mut process = walker.process();
        sleep(Duration::from_secs(3)).await;
        for dir in (0..DIRS).map(|dir| format!("/{}", dir * 2 + u64::from(links))) {
            calm(process.mkdir(&format!("{dir}.{links}")).await);
            for entry in
                calm(process.list(&dir).await).iter().filter(|it| it.kind == FileKind::Regular)
            {
                let path = format!("{dir}/{}", entry.name);
                calm(process.lstat(&path).await);
                calm(match links {
                    true => process.link(&path, &format!("{dir}.{links}/{}", entry.name)).await,
                    false => process.chmod(&path, 0o600).await,
                });
            }
        }
        calm(walker.client().shutdown().await);

        let Stats { batches, queries, .. } = walker.stats();
        let calls = 100 * (batches + queries) / (DIRS * FILES);
        judge([("calls for 100 files of a walk", calls, 1..50)]);
    }
}

/// Each mount makes files in one directory, and then reads and removes those of the next mount.
async fn work_queue(machine: &Machine) {
    const MOUNTS: usize = 4;
    const FILES: usize = 50;
    let kernels = join_all((0..MOUNTS).map(|_| kernel(machine))).await;
    calm(kernels[0].process().mkdir("/queue").await);
    let paths =
        |rank: usize| (0..FILES).map(move |file| format!("/queue/{}.{file}", rank % MOUNTS));

    let produce = async |(rank, kernel): (usize, &Arc<Kernel>)| {
        let mut process = kernel.process();
        for path in paths(rank) {
            write_file(&mut process, &path).await;
        }
    };
    join_all(kernels.iter().enumerate().map(produce)).await;

    let batches = || kernels.iter().map(|it| it.stats().batches).sum::<u64>();
    let before = batches();
    let consume = async |(rank, kernel): (usize, &Arc<Kernel>)| {
        let mut process = kernel.process();
        for path in paths(rank + 1) {
            let file = calm(process.open(&path, O_RDONLY).await);
            if calm(process.read(file, 4096).await) != [1; 3901] {
                violation(Oracle::Durability, format!("{path} has wrong bytes"));
            }
            calm(process.close(file).await);
            // A removal that overtakes the kernel's report of the close also needs an unpin.
            sleep(Duration::from_millis(2)).await;
            calm(process.unlink(&path).await);
        }
    };
    join_all(kernels.iter().enumerate().map(consume)).await;

    let commits = 100 * (batches() - before) / (MOUNTS * FILES) as u64;
    judge([("commits for 100 files of a work queue", commits, 1..121)]);
}

/// One user makes directories as fast as possible: alone, and beside another user's synced writes on
/// another mount and on the same one.
async fn storm(machine: &Machine) {
    const DIRS: u64 = 2_000;
    let [greedy, other] = [machine.mount().await, machine.mount().await];
    let new = NewNode { kind: FileKind::Directory, mode: 0o777, uid: 0, gid: 0, rdev: 0 };

    for (round, modest) in [None, Some(&other), Some(&greedy)].into_iter().enumerate() {
        let top =
            InodeId(calm(greedy.mkdir(ROOT, format!("top{round}").as_bytes(), new).await).inode);
        let log = match modest {
            Some(client) => Some((client, create(client, &format!("log{round}")).await.1)),
            None => None,
        };
        sleep(Duration::from_secs(3)).await;

        let is_over = AtomicBool::new(false);
        let syncs = async {
            while let Some((client, handle)) = log.filter(|_| !is_over.load(Relaxed)) {
                calm(client.write(handle, 0, Bytes::from_static(b"x")).await);
                calm(client.fsync(handle, true).await);
                sleep(Duration::from_millis(100)).await;
            }
        };
        let makes = async {
            let make =
                async |dir: u64| calm(greedy.mkdir(top, dir.to_string().as_bytes(), new).await);
            // Both users are at work before the storm begins.
            for dir in DIRS..DIRS + 20 {
                make(dir).await;
                sleep(Duration::from_millis(20)).await;
            }

            let before = greedy.stats();
            for dir in 0..DIRS {
                make(dir).await;
            }
            calm(greedy.write_back_all().await);
            is_over.store(true, Relaxed);
            DIRS / (greedy.stats().batches - before.batches)
        };
        let ((), per_batch) = join(as_user(1001, syncs), as_user(1002, makes)).await;

        let right = if modest.is_some() { 8..150 } else { 200..u64::MAX };
        judge([("operations in a batch of a storm", per_batch, right)]);
    }
}

/// One of the four chunkservers has a twentieth of the others' speed.
async fn slow_port(machine: &Machine) {
    let content = noise(&mut machine.rng("stream"), 16 * MIB);
    let write_files = async |prefix: &str| {
        let client = machine.mount().await;
        let began_ns = trace::now_ns();
        for file in 0..6 {
            store(&client, &format!("{prefix}{file}"), &content).await;
        }
        let took_ns = trace::now_ns() - began_ns;
        calm(client.shutdown().await);
        took_ns
    };

    let usual_ns = write_files("usual").await;
    for server in ["s1", "s2"] {
        machine.world().narrow(server, Some(50));
        let percent = 100 * write_files(server).await / usual_ns;
        judge([("per cent of the usual time beside a slow port", percent, 1..150)]);
        machine.world().narrow(server, None);
    }
}
