//! One mount goes through directories of old files, and changes their modes or links them. Another
//! mount looks at the files, and removes, moves and links them, between these calls and during them.
//! In odd seeds fault points fire, and the leader is killed or cut off.
//!
//! Checked: both mounts see each mode, name and link count that the calls have left (O20); no early
//! answer turns out wrong (invariant G4); a synced file is not linked early (G8). Not checked: mounts
//! that fail.

use super::{kernel, kernels_day};
use futures_util::future::join;
use mooseng_core::errno::Errno;
use mooseng_core::pb::LockKind;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::strike_leaders;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{FileLock, Kernel, LockCall, O_CREAT, O_RDWR, Process};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "tree_walks",
    about: "chmod -R and cp -al answer early, while another mount uses the same files",
    seeds: 6,
    limit: Duration::from_secs(1800),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

pub const RACED_LINKS: Scenario = Scenario {
    name: "raced_links",
    about: "a mount links files that it has locked, while another mount takes their only names",
    seeds: 2,
    run: |seed| Box::pin(run_raced_links(seed)),
    ..SCENARIO
};

const DIRS: u64 = 4;
const FILES: u64 = 40;
const WALKS: u64 = 12;

async fn run(seed: u64) {
    let day = kernels_day(seed).await;
    let work = day.program(1, work);
    strike_leaders(&day, seed % 2 * 2, &mut day.world.rng("strikes"), |_| {}).await;
    work.ends(Duration::from_secs(1700), "the walks do not end").await;
}

async fn run_raced_links(seed: u64) {
    let day = kernels_day(seed).await;
    day.program(1, link_in_races).ends(Duration::from_secs(1700), "the links do not end").await;
}

/// The two mounts, and what their calls have left.
struct Tree {
    kernel: Arc<Kernel>,
    walker: Process,
    other: Process,
    rng: Rng,
    /// The inode of each path.
    paths: BTreeMap<String, u64>,
    modes: BTreeMap<u64, u32>,
    names_made: u64,
    /// How often the other mount moves or removes a file during its change.
    races: Ratio,
}

async fn work(machine: Machine) {
    let mut tree = Tree::create(&machine, Ratio::one_in(12)).await;
    for walk in 0..WALKS {
        // The mount requests no lease for a while after another one has wanted it.
        sleep(Duration::from_millis(tree.rng.range(2_000, 5_000))).await;
        tree.walk(walk).await;
    }
    tree.audit().await;
}

/// The walker holds the lease of each file and of the link's directory, but not of the directory from
/// which the file vanishes.
async fn link_in_races(machine: Machine) {
    let mut tree = Tree::create(&machine, Ratio::ALWAYS).await;
    calm(tree.walker.mkdir("/copy").await);
    for path in Vec::from_iter(tree.paths.keys().cloned()) {
        tree.lock(&path).await;
        tree.change(&path, Some("/copy")).await;
        stats::count(stats::OPERATIONS);
    }
    tree.audit().await;
}

impl Tree {
    /// Starts both mounts, of which the other one creates the directories and their files.
    async fn create(machine: &Machine, races: Ratio) -> Tree {
        let [first, second] = [kernel(machine).await, kernel(machine).await];
        let mut tree = Tree {
            walker: first.process(),
            other: second.process(),
            kernel: first,
            rng: machine.rng("walks"),
            paths: BTreeMap::new(),
            modes: BTreeMap::new(),
            names_made: 0,
            races,
        };

        for dir in 0..DIRS {
            calm(tree.other.mkdir(&format!("/{dir}")).await);
            for _ in 0..FILES {
                tree.create_in(&format!("/{dir}")).await;
            }
        }
        tree
    }

    /// The other mount sees all that the calls have left, and no early answer was wrong.
    async fn audit(&self) {
        for path in self.paths.keys() {
            self.check(&self.other, path).await;
        }
        if self.kernel.stats().sessions_lost > 0 {
            violation(Oracle::CacheCoherence, "the masters have refused an early answer");
        }
    }

    fn new_path(&mut self, dir: &str) -> String {
        self.names_made += 1;
        format!("{dir}/{}", self.names_made)
    }

    fn drawn_dir(&mut self) -> String {
        format!("/{}", self.rng.below(DIRS))
    }

    async fn create_in(&mut self, dir: &str) {
        let path = self.new_path(dir);
        let file = calm(self.other.open(&path, O_CREAT | O_RDWR).await);
        let attr = calm(self.other.fstat(file).await);
        calm(self.other.close(file).await);
        self.paths.insert(path, attr.inode);
        self.modes.insert(attr.inode, attr.mode);
    }

    async fn walk(&mut self, number: u64) {
        let dir = self.drawn_dir();
        let copy = self.rng.chance(1, 3).then(|| format!("/copy{number}"));
        if let Some(copy) = &copy {
            calm(self.walker.mkdir(copy).await);
        }

        for entry in calm(self.walker.list(&dir).await) {
            let path = format!("{dir}/{}", entry.name);
            if !self.paths.contains_key(&path) {
                continue;
            }

            self.check(&self.walker, &path).await;
            match self.rng.below(24) {
                0 => self.disturb(&dir).await,
                1 => self.lock(&path).await,
                _ => {}
            }
            if self.paths.contains_key(&path) {
                self.change(&path, copy.as_deref()).await;
            }
            stats::count(stats::OPERATIONS);
        }
    }

    /// Changes the mode of a file, or links it into `copy`. The other mount may move or remove it at
    /// the same time.
    async fn change(&mut self, path: &str, copy: Option<&str>) {
        let inode = self.paths[path];
        let mode = self.rng.below(0o777) as u32;
        let link = copy.map(|copy| self.new_path(copy));
        let is_synced = link.is_some() && self.rng.chance(1, 8);
        if is_synced {
            let file = calm(self.walker.open(path, O_RDWR).await);
            calm(self.walker.fsync(file).await);
            calm(self.walker.close(file).await);
        }

        let races = self.rng.hit(self.races);
        let elsewhere = self.drawn_dir();
        let moved_to = self.rng.chance(1, 2).then(|| self.new_path(&elsewhere));
        let delay = Duration::from_micros(self.rng.below(8_000));
        let early = self.kernel.stats().answered_early;
        let change = async {
            if races {
                sleep(delay).await;
            }
            match &link {
                Some(link) => self.walker.link(path, link).await,
                None => self.walker.chmod(path, mode).await,
            }
        };
        let take_name = async {
            match &moved_to {
                _ if !races => {}
                Some(to) => calm(self.other.rename(path, to).await),
                None => calm(self.other.unlink(path).await),
            }
        };
        let (changed, ()) = join(change, take_name).await;
        if is_synced && self.kernel.stats().answered_early > early {
            violation(Oracle::ErrorReporting, format!("the synced file {path} is linked early"));
        }

        if !(races && matches!(changed, Err(Errno::ENOENT | Errno::ESTALE))) {
            calm(changed);
            match link {
                Some(link) => _ = self.paths.insert(link, inode),
                None => _ = self.modes.insert(inode, mode),
            }
        }
        if races {
            self.paths.remove(path);
            self.paths.extend(moved_to.map(|to| (to, inode)));
        }
    }

    /// A mount requests the lease of a file that it keeps locking, but not that of its directory.
    async fn lock(&mut self, path: &str) {
        let file = calm(self.walker.open(path, O_RDWR).await);
        for kind in [Some(LockKind::Exclusive), None].repeat(3) {
            let lock = FileLock { call: LockCall::Flock, kind, start: 0, last: u64::MAX };
            calm(self.walker.lock(file, lock, false).await);
        }
        calm(self.walker.close(file).await);
    }

    /// The other mount uses any file, or makes one in the directory.
    async fn disturb(&mut self, dir: &str) {
        let paths = Vec::from_iter(self.paths.keys().cloned());
        let path = self.rng.pick(&paths).clone();
        match self.rng.below(4) {
            0 => self.create_in(dir).await,
            1 => {
                let link = self.new_path(dir);
                calm(self.other.link(&path, &link).await);
                self.paths.insert(link, self.paths[&path]);
            }
            _ => self.check(&self.other, &path).await,
        }
    }

    /// O20: stat shows the file as the calls have left it.
    async fn check(&self, process: &Process, path: &str) {
        let inode = self.paths[path];
        let links = self.paths.values().filter(|it| **it == inode).count() as u32;
        let right = (inode, self.modes[&inode], links);

        let found = process.stat(path).await.map(|attr| (attr.inode, attr.mode, attr.nlink));
        if found != Ok(right) {
            let why = format!("{path} has the inode, mode and links {found:?}, not {right:?}");
            violation(Oracle::CacheCoherence, why);
        }
    }
}
