//! The racing programs of `mooseng_proptests::racing` run on the kernels of three mounts. Mounts and
//! the leader are cut off, in one direction or both, paused or killed, and mounts are evicted.
//!
//! Checked: what that module lists (O1). Not checked: faults of disks (`everything`).

use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_proptests::racing::{self, History, KILLED_MOUNT, MOUNTS, Role, Syscalls};
use mooseng_sim_support::admin_calls::evict;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "racing_programs",
    about: "programs on three mounts claim jobs, replace files and store new ones while faults strike",
    seeds: 3,
    limit: Duration::from_secs(900),
    must_count: &["jobs won", "replaced files read", "closed files found"],
    run: |seed| Box::pin(run(seed)),
};

const FAULTS: usize = 5;
const PATIENCE: Duration = Duration::from_secs(400);
/// The step at which the names exist.
const SET_UP: u8 = 1;

struct Simulated(Process);

fn absolute(path: &str) -> String {
    if path == "." { "/".to_owned() } else { format!("/{path}") }
}

impl Syscalls for Simulated {
    /// With whether it is a directory.
    type Fd = (Fd, bool);

    fn now_ns(&self) -> u64 {
        trace::now_ns()
    }

    async fn pause_ms(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await
    }

    async fn create(&mut self, path: &str) -> Result<Self::Fd, Errno> {
        let flags = libc::O_CREAT | libc::O_EXCL | libc::O_WRONLY;
        Ok((self.0.open(&absolute(path), flags).await?, false))
    }

    async fn open_dir(&mut self, path: &str) -> Result<Self::Fd, Errno> {
        Ok((self.0.opendir(&absolute(path)).await?, true))
    }

    async fn write(&self, (fd, _): &Self::Fd, bytes: &[u8]) -> Result<(), Errno> {
        self.0.write(*fd, bytes).await
    }

    async fn fsync(&self, (fd, _): &Self::Fd) -> Result<(), Errno> {
        self.0.fsync(*fd).await
    }

    async fn close(&mut self, (fd, is_dir): Self::Fd) -> Result<(), Errno> {
        if is_dir { self.0.closedir(fd).await } else { self.0.close(fd).await }
    }

    async fn read(&mut self, path: &str) -> Result<Vec<u8>, Errno> {
        let fd = self.0.open(&absolute(path), libc::O_RDONLY).await?;
        let read = self.0.read(fd, 64 << 10).await;
        self.0.close(fd).await.and(read)
    }

    async fn list(&mut self, path: &str) -> Result<Vec<String>, Errno> {
        let names = self.0.list(&absolute(path)).await?.into_iter().map(|entry| entry.name);
        Ok(names.filter(|name| name != "." && name != "..").collect())
    }

    async fn mkdir(&self, path: &str) -> Result<(), Errno> {
        self.0.mkdir(&absolute(path)).await
    }

    async fn rmdir(&self, path: &str) -> Result<(), Errno> {
        self.0.rmdir(&absolute(path)).await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), Errno> {
        self.0.rename(&absolute(from), &absolute(to)).await
    }

    async fn exchange(&self, one: &str, other: &str) -> Result<(), Errno> {
        self.0.renameat2(&absolute(one), &absolute(other), libc::RENAME_EXCHANGE).await
    }
}

async fn kernel(machine: &Machine) -> Arc<Kernel> {
    Kernel::new(machine.mount().await, machine.config.limits.attr_ttl, machine.rng("kernel"))
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).masters(3).clients(4).production_limits().patience(PATIENCE);
    let day = day.begin().await;
    let history = Arc::new(History::default());
    let mounts = Vec::from_iter((0..MOUNTS).map(|mount| {
        let history = history.clone();
        day.program(mount as u32 + 1, move |machine| races(machine, history.clone(), mount))
    }));

    day.steps.wait_for(SET_UP).await;
    let mut rng = day.world.rng("faults");
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(500 + rng.below(2_000))).await;
        strike(&day, &mut rng).await;
        history.outage_ends();
    }
    sleep(Duration::from_secs(2)).await;
    history.end();
    for mount in mounts {
        mount.ends(PATIENCE, "the programs do not end").await;
    }

    let judge = day.program(MOUNTS as u32 + 1, move |machine| judges(machine, history.clone()));
    judge.ends(PATIENCE, "the files are not read").await;
}

async fn races(machine: Machine, history: Arc<History>, mount: usize) -> Arc<Kernel> {
    let kernel = kernel(&machine).await;
    if mount == 0 {
        calm(racing::set_up(&mut Simulated(kernel.process()), &history).await);
        machine.steps.reach(SET_UP);
    }
    machine.steps.wait_for(SET_UP).await;

    let mut rng = machine.rng("programs");
    let program =
        |role| racing::run(Simulated(kernel.process()), &history, role, mount, rng.below(u64::MAX));
    join_all(Role::all_of(mount).map(program)).await;

    // The first attempt may report earlier losses.
    while kernel.client().sync_all().await.is_err() {
        sleep(Duration::from_secs(1)).await;
    }
    kernel
}

async fn judges(machine: Machine, history: Arc<History>) {
    let mut system = Simulated(kernel(&machine).await.process());
    // Without shares, names have a time to live (invariant E4).
    let limits = &machine.config.limits;
    let lag = if limits.share_blocks_max == 0 { limits.attr_ttl } else { Duration::ZERO };
    let verdict = calm(racing::check(&mut system, &history, lag).await);
    stats::add("jobs won", verdict.jobs_won as u64);
    stats::add("replaced files read", verdict.readings as u64);
    stats::add("closed files found", verdict.files_in_place as u64);
    stats::add("closed files rescued", verdict.files_rescued as u64);
    if let Some(first) = verdict.violations.first() {
        violation(Oracle::Linearizability, first.clone());
    }
}

/// Half of the faults last long enough to end a session that another mount waits for.
async fn strike(day: &Day, rng: &mut Rng) {
    let world = &day.world;
    let time = Duration::from_millis(rng.below(3_000) + if rng.chance(1, 2) { 12_000 } else { 0 });
    let mount = format!("c{}", 1 + rng.below(MOUNTS as u64));
    let leader = day.cluster.leader_name(world).filter(|_| rng.chance(1, 3));
    let victim = [leader.clone().unwrap_or(mount.clone())];
    let others = Vec::from_iter(world.all_names().into_iter().filter(|name| *name != victim[0]));

    match rng.below(7) {
        0 => {
            world.pause(&victim[0]);
            sleep(time).await;
            world.resume(&victim[0]);
        }
        1 => {
            let victim = [leader.unwrap_or(format!("c{}", KILLED_MOUNT + 1))];
            day.kill(&victim);
            sleep(time / 4).await;
            day.restart(&victim).await;
        }
        2 | 3 => {
            world.hole(std::slice::from_ref(&mount), &world.all_names());
            // Each spooler renames a file meanwhile.
            sleep(Duration::from_secs(3)).await;
            evict(day, &mount).await;
        }
        direction => {
            if direction != 4 {
                world.hole(&victim, &others);
            }
            if direction != 5 {
                world.hole(&others, &victim);
            }
            sleep(time).await;
        }
    }
    world.no_holes();
}
