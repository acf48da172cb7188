//! The masters' disks fill up: a client makes small files until it is refused, removes most of
//! them, and makes new ones. In half of the runs a master is killed while its disk is full. In the
//! others another program takes all space of a master's disk for moments, also in the middle of a
//! checkpoint. In `master_nearly_full` most files are removed, and another program takes nearly all
//! the space that becomes free, while the table file has unused space inside. In
//! `master_full_early`, `master_quota` and `masters_unequal_quotas` the disks report more free space than
//! they can allocate. In `master_full_backlog` a checkpoint fits although its estimate does not.
//!
//! Checked: calls end in ENOSPC and no other error. While the disk is full files can be removed,
//! every acknowledged file can be read, and no master ends or fails to start. Afterwards files can
//! be made again. All masters agree, and the namespace's invariants hold (O3, O4, O7, O10). Not
//! checked: full chunkservers (`servers_full`, `servers_full_then_freed`); faults of the network.

use futures_util::future::join_all;
use mooseng_client::{Client, NewNode};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::FileKind;
use mooseng_core::seam;
use mooseng_raft::RESERVE;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, try_create};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Role, World};
use mooseng_sim_world::{stats, trace};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "master_full",
    about: "the masters' disks fill up: ENOSPC, but files can be removed, and then made again",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &[
        stats::OPERATIONS,
        "refused for space",
        "removed while full",
        "killed while full",
        "filled by another program",
        "raft: checkpoint tried again",
    ],
    run: |seed| {
        let even = seed.is_multiple_of(2);
        Box::pin(run(seed, if even { Event::MasterKilled } else { Event::DisksFilled }))
    },
};

pub const TIGHT: Scenario = Scenario {
    name: "master_nearly_full",
    about: "little space is free beside a master's tables after most files were removed",
    seeds: 1,
    limit: Duration::from_secs(300),
    must_count: &[
        stats::OPERATIONS,
        "refused for space",
        "removed while full",
        "little left beside the table file",
        "files made with little left",
    ],
    run: |seed| Box::pin(run(seed, Event::LittleLeft)),
};

pub const OVERLAY: Scenario = Scenario {
    name: "master_full_overlay",
    about: "the changes in a master's memory reach their limit while its disk seems too full for them",
    seeds: 1,
    limit: Duration::from_secs(300),
    must_count: &[stats::OPERATIONS, "refused for space", "removed while full"],
    run: |seed| Box::pin(run(seed, Event::OverlayFilled)),
};

pub const OVERSTATED: Scenario = Scenario {
    name: "master_full_early",
    about: "a master's checkpoint finds the disk full although that shows enough free space",
    run: |seed| Box::pin(run(seed, Event::SpaceOverstated)),
    ..OVERLAY
};

pub const QUOTA: Scenario = Scenario {
    name: "master_quota",
    about: "the masters reach a disk quota that the free space does not show, until it is lifted",
    seeds: 2,
    must_count: &[stats::OPERATIONS, "refused for space", "removed while full", "quota lifted"],
    run: |seed| Box::pin(run(seed, Event::QuotaReached)),
    ..OVERLAY
};

pub const BACKLOG: Scenario = Scenario {
    name: "master_full_backlog",
    about: "another program leaves room for a master's checkpoint, but not for its worst case",
    must_count: &[stats::OPERATIONS, "little left beside pending changes"],
    run: |seed| Box::pin(run(seed, Event::BacklogBlocked)),
    ..OVERLAY
};

pub const UNEQUAL: Scenario = Scenario {
    name: "masters_unequal_quotas",
    about: "one of three masters fills its quota long before the others, which must then both last",
    seeds: 1,
    run: |seed| Box::pin(run(seed, Event::QuotasDiffer)),
    ..QUOTA
};

/// What happens to the masters in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    /// A master is killed while its disk is full.
    MasterKilled,
    /// Another program fills disks for moments.
    DisksFilled,
    /// Another program takes nearly all free space after most files were removed.
    LittleLeft,
    /// Removals fill a small overlay.
    OverlayFilled,
    /// The same, and the disks show more free space than they have.
    SpaceOverstated,
    /// The disks are large, but the masters have a quota. One is killed when that is used up.
    QuotaReached,
    /// The same with three masters, one of which has too little space to keep up.
    QuotasDiffer,
    /// Another program takes most free space while many changes wait for a checkpoint.
    BacklogBlocked,
}

impl Event {
    fn has_quota(self) -> bool {
        matches!(self, Event::QuotaReached | Event::QuotasDiffer)
    }
}

/// The usual disk of a master: two segments of the log, the reserve, and a table file of some hundred
/// KiB.
const MASTER_BYTES: u64 = 2 << 20;
/// A disk that the files do not fill.
const LARGE_DISK_BYTES: u64 = 64 << 20;
/// More than a master expects a log segment and a small checkpoint to need.
const OVERSTATED_BYTES: u64 = 256 << 10;
/// Content of each file, an inline piece.
const FILE_BYTES: usize = 500;
const FILES_MAX: u32 = 20_000;
/// Most files while another program fills disks: half of those that fit.
const SHARED_MAX: usize = 350;
/// With so many files, the worst case of most checkpoints needs more than [`BACKLOG_ROOM_BYTES`].
const BACKLOG_FILES: u64 = 400;
/// Enough for such a checkpoint as it really is, and afterwards for the reserve and a log segment. The
/// master also returns one of its two free segments.
const BACKLOG_ROOM_BYTES: u64 = 496 << 10;
/// The only step of the scenario: the client is done.
const DONE: u8 = 1;

async fn run(seed: u64, event: Event) {
    let masters = if seed.is_multiple_of(4) || event == Event::QuotasDiffer { 3 } else { 1 };
    let calm = CalmDay::new(seed).masters(masters).copies(1);
    let calm = calm.small_overlay(matches!(event, Event::OverlayFilled | Event::SpaceOverstated));
    let is_large = event.has_quota() || event == Event::BacklogBlocked;
    let calm = calm.large_checkpoints(is_large);
    // The table file grows in steps, so the size of the disk decides how much of the file is a hole.
    let small_bytes =
        Rng::new(seed).fork("disk size").range(MASTER_BYTES * 3 / 4, MASTER_BYTES * 9 / 8);
    let disk_bytes = if is_large { LARGE_DISK_BYTES } else { small_bytes };
    let day = Day { cluster: Cluster::of_small_masters(disk_bytes), ..calm.prepare() };
    day.form().await;

    for name in day.world.names(Role::Master) {
        let disk = day.world.disks(&name)[0].clone();
        let mut rng = day.world.rng(&format!("disk of {name}"));
        if event == Event::SpaceOverstated {
            disk.overstate_free(rng.range(OVERSTATED_BYTES / 16, OVERSTATED_BYTES * 2));
        } else if event == Event::QuotasDiffer && name == "m2" {
            disk.leave_quota(MASTER_BYTES / 4, RESERVE);
        } else if event == Event::QuotasDiffer {
            disk.leave_quota(rng.range(MASTER_BYTES / 2, MASTER_BYTES * 3 / 4), RESERVE);
        } else if event == Event::QuotaReached {
            disk.leave_quota(rng.range(MASTER_BYTES / 2, MASTER_BYTES), RESERVE);
            if rng.chance(1, 3) {
                seam::spawn(use_beside_quota(disk, rng));
            }
        }
    }

    day.program(1, move |machine| fills(machine, event));
    seam::spawn(day.world.clone().supervise());
    for _ in 0..3000 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if day.steps.is_reached(DONE) {
            return end(&day.world, &day.cluster).await;
        }
    }
    stuck(Oracle::Availability, "the client is not done within 300 s");
}

/// Another user writes and removes files on the same disk, which changes only the reported space.
async fn use_beside_quota(disk: Arc<SimDisk>, mut rng: Rng) {
    loop {
        disk.leave_free(rng.range(LARGE_DISK_BYTES / 2, LARGE_DISK_BYTES), RESERVE);
        tokio::time::sleep(Duration::from_millis(rng.range(10, 3000))).await;
    }
}

async fn fills(machine: Machine, event: Event) {
    let client = machine.mount().await;
    let steps = machine.steps.clone();
    let rng = machine.rng("filler");
    let mut filler = Filler { machine, client, rng, event, files: VecDeque::new(), latest: 0 };
    match event {
        Event::MasterKilled
        | Event::DisksFilled
        | Event::OverlayFilled
        | Event::SpaceOverstated => filler.run().await,
        Event::QuotaReached | Event::QuotasDiffer => filler.run_with_quota().await,
        Event::BacklogBlocked => filler.run_with_backlog().await,
        Event::LittleLeft => filler.run_with_little_left().await,
    }
    steps.reach(DONE);
}

/// Checks the masters when the client is done.
async fn end(world: &World, cluster: &Cluster) {
    cluster.converge(world).await;
    for name in world.names(Role::Master) {
        let view = cluster.get(&name).expect("converged").view();
        if let Err(broken) = mooseng_namespace::check(&view) {
            violation(Oracle::NamespaceInvariants, format!("{name}: {broken}"));
        }
    }
    let again = mooseng_core::marks::hits().get("raft: checkpoint tried again").copied();
    stats::add("raft: checkpoint tried again", again.unwrap_or(0));
    if stats::get("processes that ended by themselves") > 0 {
        violation(Oracle::Availability, "a master ended because its disk was full".to_owned());
    }
}

struct Filler {
    machine: Machine,
    client: Arc<Client>,
    rng: Rng,
    event: Event,
    /// The acknowledged files, each with the byte that fills it.
    files: VecDeque<(String, u8)>,
    /// The number of the latest file.
    latest: u32,
}

impl Filler {
    async fn run(&mut self) {
        for round in 0..3 {
            if self.event == Event::DisksFilled {
                self.share_the_disk().await;
            }
            self.fill().await;
            self.stays_full().await;
            if (self.event == Event::MasterKilled || self.event.has_quota()) && round == 0 {
                self.kill_one().await;
            }
            self.read_all().await;
            self.remove_most().await;
            self.writes_again().await;
        }
    }

    async fn run_with_quota(&mut self) {
        self.run().await;
        self.fill().await;
        self.stays_full().await;

        let world = self.machine.world();
        for name in world.names(Role::Master) {
            world.disks(&name)[0].lift_quota();
        }
        stats::count("quota lifted");
        self.writes_again().await;
        self.read_all().await;
    }

    async fn run_with_backlog(&mut self) {
        for _ in 0..self.rng.range(BACKLOG_FILES, BACKLOG_FILES + 100) {
            calm(self.create().await);
        }

        self.block_backlog().await;

        self.remove_in_one_batch().await;
        self.block_backlog().await;

        self.remove_in_one_batch().await;
        self.block_idle_backlog().await;

        self.read_all().await;
    }

    /// Changes many rows with little log, so the log asks for no checkpoint.
    async fn remove_in_one_batch(&mut self) {
        let removed = Vec::from_iter(self.files.drain(..50));
        join_all(removed.iter().map(|(name, _)| self.remove(name))).await;
        calm(self.client.fsync_dir(ROOT).await);
    }

    /// Another program takes most of the masters' free space. Returns their disks.
    fn leave_backlog_room(&self) -> Vec<Arc<SimDisk>> {
        let world = self.machine.world();
        let disks = Vec::from_iter(
            world.names(Role::Master).iter().map(|name| world.disks(name)[0].clone()),
        );
        disks.iter().for_each(|disk| disk.leave_free(BACKLOG_ROOM_BYTES, RESERVE));
        stats::count("little left beside pending changes");
        disks
    }

    /// O7: the shortage ends although no client makes the log grow.
    async fn block_idle_backlog(&mut self) {
        let disks = self.leave_backlog_room();
        // The masters purge the removed files after some seconds, which blocks a second checkpoint.
        tokio::time::sleep(Duration::from_secs(10)).await;
        calm(self.create().await);
        disks.iter().for_each(|disk| disk.relieve());
    }

    /// Another program takes most of the free space for a while. Files can be made meanwhile.
    async fn block_backlog(&mut self) {
        // The client has a lease on a directory that it has just made.
        let name = format!("dir {}", self.latest);
        let new = NewNode { kind: FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
        let dir = InodeId(calm(self.client.mkdir(ROOT, name.as_bytes(), new).await).inode);

        let disks = self.leave_backlog_room();

        // The client answers the first of these early, and must not lose them.
        for _ in 0..50 {
            self.latest += 1;
            let name = self.latest.to_string();
            match self.client.mkdir(dir, name.as_bytes(), new).await {
                Ok(_) | Err(Errno::ENOSPC) => {}
                Err(errno) => calm(Err(errno)),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        calm(self.client.fsync_dir(dir).await);

        self.writes_again().await;
        disks.iter().for_each(|disk| disk.relieve());
    }

    async fn run_with_little_left(&mut self) {
        self.fill().await;
        self.stays_full().await;
        self.remove_most().await;
        self.leave_little().await;
        self.writes_again().await;
        self.works_on().await;
    }

    /// Makes files while little space is left. They need more log than fits, so checkpoints must
    /// succeed.
    async fn works_on(&mut self) {
        let mut refused = 0;
        for _ in 0..600 {
            match self.create().await {
                Ok(()) => {
                    stats::count("files made with little left");
                    refused = 0;
                }
                Err(Errno::ENOSPC) => {
                    refused += 1;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(errno) => violation(
                    Oracle::Availability,
                    format!("a call on a full disk ends in {errno:?}"),
                ),
            }
            if refused == 100 {
                stuck(
                    Oracle::Availability,
                    "for 2 s no file can be made, although the table file has unused space",
                );
            }
            if self.files.len() > 20 {
                self.remove_first().await;
            }
        }
        self.read_all().await;
    }

    /// Makes one more file, and syncs it.
    async fn create(&mut self) -> Result<(), Errno> {
        self.latest += 1;
        let name = format!("{:0>40}", self.latest);
        let fill = self.latest as u8;
        let (_, handle) = try_create(&self.client, &name).await?;
        let written = self.client.write(handle, 0, vec![fill; FILE_BYTES].into()).await;
        let synced = match written {
            Ok(_) => self.client.fsync(handle, false).await,
            Err(errno) => Err(errno),
        };
        self.client.release(handle).await;
        match synced {
            Ok(()) => {
                self.files.push_back((name, fill));
                stats::count(stats::OPERATIONS);
                Ok(())
            }
            Err(errno) => {
                // The file exists, but without its content.
                self.remove(&name).await;
                Err(errno)
            }
        }
    }

    /// Makes files while another program fills a master's disk for moments. Calls may end in ENOSPC
    /// meanwhile.
    async fn share_the_disk(&mut self) {
        let world = self.machine.world();
        let masters = world.names(Role::Master);
        for _ in 0..40 {
            let disk = world.disks(&masters[self.rng.index(masters.len())])[0].clone();
            disk.fill_after(self.rng.below(60));
            for _ in 0..self.rng.range(10, 60) {
                match self.create().await {
                    Ok(()) => {}
                    Err(Errno::ENOSPC) => tokio::time::sleep(Duration::from_millis(20)).await,
                    Err(errno) => violation(
                        Oracle::Availability,
                        format!("a call on a full disk ends in {errno:?}"),
                    ),
                }
            }
            disk.relieve();
            stats::count("filled by another program");
            // The files alone must not fill the disk.
            while self.files.len() > SHARED_MAX {
                self.remove_first().await;
            }
            self.writes_again().await;
        }
        self.read_all().await;
        while self.files.len() > 100 {
            self.remove_first().await;
        }
    }

    /// Another program leaves less space on the masters' disks than a segment of the log needs; the
    /// reserve counts as free. For five seconds it also takes space that becomes free.
    async fn leave_little(&self) {
        let world = self.machine.world();
        let segment = world.limits().wal_segment_bytes;
        let little = world.rng("little").range(segment / 4, segment);
        for _ in 0..50 {
            for name in world.names(Role::Master) {
                world.disks(&name)[0].leave_free(little, RESERVE);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        stats::count("little left beside the table file");
    }

    /// Makes files until one is refused.
    async fn fill(&mut self) {
        for _ in 0..FILES_MAX {
            match self.create().await {
                Ok(()) => {}
                Err(Errno::ENOSPC) => {
                    let text = format!("full with {} files", self.files.len());
                    trace::line(&self.machine.context.name, &text);
                    stats::count("refused for space");
                    return;
                }
                Err(errno) => violation(
                    Oracle::Availability,
                    format!("a call on a full disk ends in {errno:?}"),
                ),
            }
        }
        stuck(Oracle::Availability, format!("{FILES_MAX} files do not fill the disk"));
    }

    /// Makes files until a hundred in a row are refused. Then the space that checkpoints free is
    /// used up as well.
    async fn stays_full(&mut self) {
        let mut refused = 0;
        for _ in 0..FILES_MAX {
            tokio::time::sleep(Duration::from_millis(20)).await;
            match self.create().await {
                Ok(()) => refused = 0,
                Err(Errno::ENOSPC) => refused += 1,
                Err(errno) => violation(
                    Oracle::Availability,
                    format!("a call on a full disk ends in {errno:?}"),
                ),
            }
            if refused == 100 {
                return;
            }
        }
        stuck(Oracle::Availability, "the disk does not stay full");
    }

    async fn kill_one(&self) {
        let world = self.machine.world();
        world.kill("m1");
        stats::count("killed while full");
        tokio::time::sleep(Duration::from_millis(500)).await;
        world.restart("m1").await;
    }

    /// O3: every acknowledged file can be read.
    async fn read_all(&self) {
        for (name, fill) in &self.files {
            let read = self.read(name).await;
            if !read.as_ref().is_ok_and(|bytes| *bytes == vec![*fill; FILE_BYTES]) {
                violation(Oracle::Durability, format!("{name}, acknowledged: {read:?}"));
            }
        }
    }

    async fn read(&self, name: &str) -> Result<Vec<u8>, Errno> {
        let attr = self.client.lookup(ROOT, name.as_bytes()).await?;
        let handle = self.client.open(InodeId(attr.inode), READ_ONLY).await?;
        let read = self.client.read(handle, 0, FILE_BYTES + 1).await;
        self.client.release(handle).await;
        Ok(read?.concat())
    }

    async fn remove(&self, name: &str) {
        match self.client.unlink(ROOT, name.as_bytes()).await {
            Ok(()) => stats::count("removed while full"),
            Err(errno) => {
                violation(Oracle::Availability, format!("a full disk refuses to remove: {errno:?}"))
            }
        }
    }

    async fn remove_most(&mut self) {
        for _ in 0..self.files.len() * 3 / 4 {
            self.remove_first().await;
        }
    }

    async fn remove_first(&mut self) {
        let (name, _) = self.files.pop_front().expect("counted");
        self.remove(&name).await;
    }

    /// O7: a file can be made again within a minute.
    async fn writes_again(&mut self) {
        for _ in 0..600 {
            match self.create().await {
                Ok(()) => return,
                Err(Errno::ENOSPC) => tokio::time::sleep(Duration::from_millis(100)).await,
                Err(errno) => violation(
                    Oracle::Availability,
                    format!("a call on a full disk ends in {errno:?}"),
                ),
            }
        }
        stuck(Oracle::Availability, "no file can be made although space was freed");
    }
}
