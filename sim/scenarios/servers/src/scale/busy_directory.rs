//! Several mounts create, look at and remove files in one directory at the same time. In odd seeds
//! fault points fire, and the leader is killed or cut off.
//!
//! Checked: each call sees the names, times and mode that earlier calls have left (O20). Without faults a
//! create takes two calls, and few changes wait for notices (O7). Not checked: mounts that fail.

use super::{kernel, kernels_day, report_excess};
use futures_util::future::{join, join_all};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::strike_leaders;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDWR, Process};
use mooseng_sim_world::plan;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "busy_directory",
    about: "several mounts change one directory at once, cheaply and exactly",
    seeds: 4,
    limit: Duration::from_secs(900),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

/// Files that each mount creates at first, and its drawn steps at the end.
const FILES: u64 = 64;
const STEPS: u64 = 150;

async fn run(seed: u64) {
    let day = kernels_day(seed).await;
    let work = day.program(1, work);
    strike_leaders(&day, seed % 2 * 2, &mut day.world.rng("strikes"), |_| {}).await;
    work.ends(Duration::from_secs(800), "the programs do not end").await;
}

/// What the calls that have returned have done.
#[derive(Default)]
struct Known {
    /// Paths that exist, and that no call is removing.
    files: Vec<String>,
    removed: Vec<String>,
    /// A lower bound of the directory's change counter.
    changes: u64,
    /// The directory's mode, which only rises.
    mode: u32,
}

async fn work(machine: Machine) {
    let count = machine.rng("mounts").range(3, 7);
    let mut kernels = Vec::new();
    for _ in 0..count {
        kernels.push(kernel(&machine).await);
    }
    let first = kernels[0].process();
    calm(first.mkdir("/d").await);
    calm(first.chmod("/d", 0).await);
    let dir = calm(first.stat("/d").await);
    let known = &Mutex::new(Known { changes: dir.change, ..Known::default() });
    let mut programs = Vec::from_iter((0..).zip(&kernels).map(|(rank, kernel)| Program {
        rank,
        process: kernel.process(),
        kernel: kernel.clone(),
        rng: machine.rng(&format!("program {rank}")),
        dir: InodeId(dir.inode),
        known,
    }));
    let calls = || kernels.iter().map(|it| it.stats().queries + it.stats().batches).sum::<u64>();
    let before = calls();
    join_all(programs.iter_mut().map(Program::create_all)).await;
    let calls = calls() - before;
    join_all(programs.iter_mut().map(Program::list)).await;
    join_all(programs.iter().map(|it| it.remove_all((it.rank + 1) % count))).await;
    let waits = mooseng_core::marks::hits().get("program waited for notices").copied().unwrap_or(0);
    let files = count * FILES;
    if calls > files * 5 / 2 || waits > files / 3 {
        report_excess(
            &machine,
            format!("{files} files take {calls} calls to create, and {waits} waits"),
        );
    }
    join_all(programs.iter_mut().map(Program::draw_steps)).await;
    chmod_during_answers(&mut programs).await;
}

/// The mode changes after the leader has read it for a mount that has no share, and so gets no notice.
async fn chmod_during_answers(programs: &mut [Program<'_>]) {
    const POINT: &str = "master: query overtaken";
    for round in 0..4 {
        let create = async |it: &mut Program<'_>| {
            for number in 0..8 {
                it.create(format!("/d/late-{}-{round}-{number}", it.rank)).await;
            }
        };
        join_all(programs.iter_mut().map(&create)).await;
        let [_, owner, reader, ..] = &*programs else { unreachable!("there are three mounts") };
        owner.raise_mode().await;
        plan::choose_point(POINT, Ratio::ALWAYS);
        let client = reader.kernel.client();
        let later = async {
            tokio::time::sleep(Duration::from_millis(2 + round * 3)).await;
            plan::choose_point(POINT, Ratio::NEVER);
            owner.raise_mode().await;
        };
        _ = join(client.lookup_now(reader.dir, b"absent"), later).await;
        reader.vet_cached_mode();
    }
}

struct Program<'a> {
    rank: u64,
    kernel: Arc<Kernel>,
    process: Process,
    rng: Rng,
    dir: InodeId,
    known: &'a Mutex<Known>,
}

impl Program<'_> {
    async fn create_all(&mut self) {
        for number in 0..FILES {
            self.create(format!("/d/{}-{number}", self.rank)).await;
        }
    }

    async fn remove_all(&self, rank: u64) {
        for number in 0..FILES {
            self.remove(format!("/d/{rank}-{number}"), None).await;
        }
    }

    /// The first mount changes no name, so that its kernel caches names.
    async fn draw_steps(&mut self) {
        for number in FILES..FILES + STEPS {
            let new = format!("/d/{}-{number}", self.rank);
            let files = self.known.lock().files.clone();
            let old = (!files.is_empty()).then(|| self.rng.pick(&files).clone());
            match (self.rng.range(if self.rank == 0 { 12 } else { 0 }, 20), old) {
                (0..6, _) | (_, None) => self.create(new).await,
                (6..10, Some(old)) => self.remove(old, None).await,
                (10..12, Some(old)) => self.remove(old, Some(new)).await,
                (12, _) if self.rank == 1 => self.raise_mode().await,
                (13, _) => self.list().await,
                (14, _) => self.look_at_directory().await,
                (_, Some(old)) => self.look(old).await,
            }
            self.vet_cached_mode();
            stats::count(stats::OPERATIONS);
        }
    }

    fn vet_cached_mode(&self) {
        let mode = self.kernel.client().rights_cached(self.dir).map(|it| it.mode);
        if mode.is_some_and(|mode| mode < self.known.lock().mode) {
            violation(
                Oracle::CacheCoherence,
                "a mount checks permissions by an old mode of the directory",
            );
        }
    }

    async fn create(&mut self, path: String) {
        let file = calm(self.process.open(&path, O_CREAT | O_RDWR).await);
        calm(self.process.close(file).await);
        let mut known = self.known.lock();
        known.files.push(path);
        known.changes += 1;
    }

    /// With a `new` path the file is renamed.
    async fn remove(&self, path: String, new: Option<String>) {
        self.known.lock().files.retain(|other| *other != path);
        calm(match &new {
            Some(new) => self.process.rename(&path, new).await,
            None => self.process.unlink(&path).await,
        });
        let mut known = self.known.lock();
        known.removed.push(path);
        known.files.extend(new);
        known.changes += 1;
    }

    async fn raise_mode(&self) {
        let mode = self.known.lock().mode + 1;
        calm(self.process.chmod("/d", mode).await);
        let mut known = self.known.lock();
        known.mode = mode;
        known.changes += 1;
    }

    async fn look_at_directory(&self) {
        let changes = self.known.lock().changes;
        let shown = calm(self.process.stat("/d").await).change;
        if shown < changes {
            violation(
                Oracle::CacheCoherence,
                format!("stat shows version {shown} of the directory, not {changes}"),
            );
        }
    }

    async fn list(&mut self) {
        let mut missing = self.known.lock().files.clone();
        let found = calm(self.process.list("/d").await);
        missing.retain(|path| !found.iter().any(|entry| entry.name == path["/d/".len()..]));
        if let Some(path) = missing.iter().find(|path| self.known.lock().files.contains(path)) {
            violation(Oracle::CacheCoherence, format!("a listing lacks {path}"));
        }
    }

    /// Looks at this file, and at the one that was removed last.
    async fn look(&mut self, path: String) {
        if self.process.stat(&path).await.is_err() && self.known.lock().files.contains(&path) {
            violation(Oracle::CacheCoherence, format!("stat does not find {path}"));
        }
        let removed = self.known.lock().removed.last().cloned().unwrap_or_default();
        if self.process.open(&removed, O_RDWR).await.err() != Some(Errno::ENOENT) {
            violation(Oracle::CacheCoherence, format!("open still finds {removed}"));
        }
    }
}
