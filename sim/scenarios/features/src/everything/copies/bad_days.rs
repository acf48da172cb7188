//! A calm cluster sends to a store that has one fault, with which the seeds take turns.
//!
//! Checked (O29): a restore returns all names, and each file whose bytes the store has; a verification and
//! one more run make the newest copy whole; `prune` keeps an intact copy, and frees a full store; a late
//! sender replaces no copy; commands outlast an outage, and a dead chunkserver costs one wait.

use super::judge::{COMPARED, Judge, restore, sound};
use super::options;
use super::scripted_store::Scripted;
use crate::everything::Mount;
use mooseng_client::Client;
use mooseng_core::pb::{JobReport, StoreJob, snapshot_cmd::Kind};
use mooseng_core::seam::{self, rng::random_bytes};
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::prune::{self, Schedule};
use mooseng_offsite::retry::Retrying;
use mooseng_offsite::send::{Progress, Report, send};
use mooseng_offsite::store::Failure;
use mooseng_offsite::{Archive, Error, verify};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::truth::{ROOT, Truth};
use mooseng_sim_world::plan;
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "copies_on_bad_days",
    about: "`send`, `receive` and `prune` meet a damaged, full, careless or absent store",
    seeds: CASES,
    limit: Duration::from_secs(7200),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

/// The cases count on many small packs and frames.
const SMALL_SIZES: [&str; 9] = [
    "size: mooseng_offsite::reserve::RESERVE_BYTES",
    "size: mooseng_offsite::tree::NODE_BYTES",
    "size: mooseng_offsite::send::run::CHECKPOINT_BYTES",
    "size: mooseng_offsite::send::content::BATCH_BYTES",
    "size: mooseng_offsite::writer::PACK_BYTES",
    "size: mooseng_offsite::objects::FRAME_BYTES",
    "size: mooseng_offsite::packs::FRAMES_CACHED",
    "size: mooseng_offsite::receive::planner::BATCH_BYTES",
    "size: mooseng_offsite::send::content::PIECE_BYTES",
];
const CASES: u64 = 10;
const DEAD_SERVERS: u64 = 7;
const OUTAGE: Duration = Duration::from_secs(600);
const WRITTEN: u8 = 1;
const SERVERS_DOWN: u8 = 2;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(3).deadline_s(60).prepare();
    let truth = Truth::new(day.world.limits().trash_time);
    day.world.frames.watch(truth.clone());
    day.cluster.appliers.add(Arc::new(truth.clone()));
    for size in SMALL_SIZES {
        plan::choose_point(size, Ratio::ALWAYS);
    }
    day.form().await;
    masters_know_rules(&day).await;

    let judge = Judge { store: Arc::default(), key: Key::draw(), truth };
    let case = seed % CASES;
    let work = day.program(1, move |machine| work(machine, judge.clone(), case));
    if case == DEAD_SERVERS {
        day.steps.wait_for(WRITTEN).await;
        day.kill(&day.world.names(Role::Chunkserver));
        day.steps.reach(SERVERS_DOWN);
    }
    work.ends(Duration::from_secs(7000), "the commands do not end").await;
}

async fn work(machine: Machine, judge: Judge, case: u64) {
    let mut site = Site {
        mount: Mount::new(machine.mount().await, ""),
        sender: machine.mount().await,
        store: Scripted::new(judge.store.clone()),
        rng: machine.rng("bad day"),
        judge,
    };
    site.write("/first", 0, 20_000).await;
    site.send_and_compare().await;

    match case {
        0 => site.harm_each_object().await,
        1 => site.lose_pack_before_prune().await,
        2 => site.fill_store().await,
        3 => site.overtake_sender().await,
        4 => site.ride_out_outages().await,
        5 => site.restore_aged_file().await,
        6 => site.verify_beside_prune().await,
        DEAD_SERVERS => site.send_without_servers(&machine).await,
        8 => site.report_jobs().await,
        _ => site.overfill_store().await,
    }
}

fn require(is_true: bool, otherwise: impl FnOnce() -> String) {
    if !is_true {
        violation(Oracle::OffsiteBackups, otherwise());
    }
}

#[derive(Clone, Copy, Debug)]
enum Harm {
    Deleted,
    Flipped,
    CutShort,
    Unreadable,
}

/// A volume, its sender, and its store.
struct Site {
    mount: Mount,
    sender: Arc<Client>,
    store: Arc<Scripted>,
    judge: Judge,
    rng: Rng,
}

impl Site {
    async fn write(&mut self, path: &str, at: u64, len: usize) {
        let file = calm(self.mount.open(path, O_CREAT | O_RDWR).await);
        calm(self.mount.write(file, at, &random_bytes(len)).await);
        calm(self.mount.fsync(file).await);
        calm(self.mount.close(file).await);
    }

    async fn open(&self) -> Archive {
        let store = Arc::new(Retrying::new(self.store.clone(), |_| {}));
        sound(Archive::open(store, self.judge.key.clone()).await)
    }

    async fn send(&self) -> Result<Report, Error> {
        send(&self.sender, &self.open().await, &options(false), &Progress::default()).await
    }

    /// The new copy is whole, also as the faulty store shows it.
    async fn send_and_compare(&self) -> Report {
        let report = sound(self.send().await);
        require(report.copy.lacking_files == 0, || format!("{report:?} lacks bytes"));
        sound(self.judge.compare(&self.open().await, ROOT, &report.copy).await);
        report
    }

    async fn prune(&self, last: usize) -> prune::Report {
        let schedule = Schedule { last, ..Default::default() };
        let options = prune::Options { schedule, ..Default::default() };
        sound(prune::prune(&self.open().await, options).await)
    }

    /// Verifies the copies of an archive, and returns how many names are harmed.
    async fn verify(archive: &Archive) -> usize {
        let copies = sound(archive.copies().await).finished;
        let mut harmed = 0;
        sound(verify::verify(archive, ROOT, &copies, drop, |_, _, _| harmed += 1).await);
        harmed
    }

    fn names(&self) -> Vec<String> {
        self.store.sound.0.lock().keys().cloned().collect()
    }

    fn harm(&mut self, name: &str, harm: Harm) {
        let mut objects = self.store.sound.0.lock();
        let mut bytes = objects[name].to_vec();
        let at = self.rng.index(bytes.len());
        match harm {
            Harm::Deleted => return drop(objects.remove(name)),
            Harm::Flipped => bytes[at] ^= 1 << self.rng.below(8),
            Harm::CutShort => bytes.truncate(at),
            Harm::Unreadable => {
                let failure = Failure::Unreadable("input/output error".to_owned());
                self.store.script.lock().failing = Some((name.to_owned(), failure));
            }
        }
        objects.insert(name.to_owned(), bytes.into());
    }

    async fn harm_each_object(&mut self) {
        for nth in 0..12 {
            self.write(&format!("/file{nth}"), 0, 4_000).await;
        }
        self.send_and_compare().await;

        for harm in [Harm::Deleted, Harm::Flipped, Harm::CutShort, Harm::Unreadable] {
            // Each round changes the store, so the objects are taken by their places in the listing.
            for nth in 0..self.names().len().min(24) {
                let at = self.rng.below(20_000);
                self.write("/first", at, 500).await;
                self.send_and_compare().await;

                let names = self.names();
                let name = &names[names.len() - 1 - nth % names.len()];
                self.harm(name, harm);
                self.recover_from(name, harm).await;

                self.prune(1).await;
                self.store.script.lock().failing = None;
                let harmed = Site::verify(&self.open().await).await;
                require(harmed == 0, || format!("{name} was {harm:?}, and `prune` keeps damage"));
            }
        }
    }

    async fn recover_from(&self, name: &str, harm: Harm) {
        let archive = self.open().await;
        let copies = sound(archive.copies().await);
        require(copies.losses.is_empty() && copies.finished.len() >= 2, || {
            format!("{name} is {harm:?}, and copies are lost: {:?}", copies.losses)
        });

        let mut lacking = 0;
        for copy in &copies.finished {
            let steps = sound(restore(&archive, ROOT, copy).await);
            lacking += self.judge.compare_rest(ROOT, copy, steps);
        }
        let harmed = Site::verify(&archive).await;
        require(lacking == 0 || name.starts_with("packs/"), || {
            format!("{name} is {harm:?}, and {lacking} files lack bytes")
        });
        require(harmed >= lacking, || format!("{lacking} files lack bytes, {harmed} are named"));

        self.send_and_compare().await;
    }

    async fn lose_pack_before_prune(&mut self) {
        let intact = self.judge.copies().await.0[0];
        let before = self.names();
        self.write("/first", 0, 40_000).await;
        self.send_and_compare().await;

        let mut new = self.names();
        new.retain(|name| name.starts_with("packs/") && !before.contains(name));
        let largest = new.into_iter().max_by_key(|name| self.store.sound.0.lock()[name].len());
        self.harm(&largest.expect("a new pack"), Harm::Deleted);
        let report = self.prune(1).await;
        require(report.kept.contains(&intact) && report.incomplete.len() == 1, || {
            format!("the last intact copy is {intact:?}, and `prune` reports {report:?}")
        });
        sound(self.judge.compare(&self.open().await, ROOT, &intact).await);

        // The listing shows the loss, so no verification is needed.
        self.send_and_compare().await;
        self.judge.prune(1).await;
    }

    /// A file that can never fit is removed after the sender has failed. Once the store has no byte left.
    async fn fill_store(&mut self) {
        for is_brimful in [false, true] {
            self.store.script.lock().capacity = Some(self.store.used_bytes() + 200_000);
            self.write("/mistake", 0, 400_000).await;
            let failed = self.send().await;
            require(matches!(failed, Err(Error::Full(_))), || {
                format!("a full store gives {failed:?}")
            });
            if is_brimful {
                self.store.script.lock().capacity = Some(self.store.used_bytes());
            }

            calm(self.mount.remove("/mistake", false).await);
            self.write("/today", 0, 60_000).await;
            self.prune(1).await;
            self.send_and_compare().await;
        }
    }

    /// The store has no reserve, like one of version 0.5.0, and its quota is exceeded.
    async fn overfill_store(&mut self) {
        let exceed_quota = |store: &Scripted| {
            store.sound.0.lock().retain(|name, _| !name.starts_with("reserve/"));
            store.script.lock().capacity = Some(store.used_bytes() - 10_000);
        };

        self.write("/first", 0, 100_000).await;
        self.send_and_compare().await;
        self.write("/first", 0, 100_000).await;
        self.send_and_compare().await;
        exceed_quota(&self.store);
        let report = self.prune(1).await;
        require(report.freed_bytes >= 100_000, || format!("a full store gives {report:?}"));
        self.judge.compare_all().await;

        self.store.script.lock().capacity = Some(self.store.used_bytes() + 200_000);
        self.write("/mistake", 0, 400_000).await;
        require(self.send().await.is_err(), || "a full store takes a copy".to_owned());
        calm(self.mount.remove("/mistake", false).await);
        exceed_quota(&self.store);

        // The sender cannot be fenced, so its packs go only on request.
        let schedule = Schedule { last: 1, ..Default::default() };
        for drops_unfinished in [false, true] {
            let options = prune::Options { schedule, drops_unfinished, ..Default::default() };
            let pruned = prune::prune(&self.open().await, options).await;
            require(pruned.is_ok() == drops_unfinished, || format!("{options:?}: {pruned:?}"));
            self.judge.compare_all().await;
        }
        self.write("/today", 0, 60_000).await;
        self.send_and_compare().await;
    }

    /// The write of a sender's manifest arrives after another sender and `prune` have run.
    async fn overtake_sender(&mut self) {
        self.write("/second", 0, 10_000).await;
        let slow_store = Scripted::new(self.judge.store.clone());
        slow_store.script.lock().is_careless = true;
        slow_store.script.lock().holds_manifests = true;
        self.store.script.lock().is_careless = true;

        let archive = sound(Archive::open(slow_store.clone(), self.judge.key.clone()).await);
        let (options, progress) = (options(false), Progress::default());
        let slow = send(&self.sender, &archive, &options, &progress);
        let overtake = async {
            while slow_store.script.lock().held == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let report = self.send_and_compare().await;
            self.prune(5).await;
            slow_store.script.lock().holds_manifests = false;
            report
        };
        let (_, report) = futures_util::join!(slow, overtake);

        let copies = self.judge.copies().await.0;
        require(copies.contains(&report.copy), || format!("{report:?} is not in {copies:?}"));
        self.judge.compare_all().await;
        self.send_and_compare().await;
    }

    async fn ride_out_outages(&mut self) {
        let begin_outage = |store: &Scripted| store.script.lock().busy_until = seam::now() + OUTAGE;
        self.write("/second", 0, 10_000).await;
        begin_outage(&self.store);
        let copy = self.send_and_compare().await.copy;

        let archive = self.open().await;
        begin_outage(&self.store);
        sound(self.judge.compare(&archive, ROOT, &copy).await);

        // One object that fails for ever costs only its own files.
        let pack = self.names().into_iter().find(|name| name.starts_with("packs/"));
        let failure = Failure::Busy("internal error".to_owned());
        self.store.script.lock().failing = Some((pack.expect("a pack"), failure));
        let steps = sound(restore(&self.open().await, ROOT, &copy).await);
        let lacking = self.judge.compare_rest(ROOT, &copy, steps);
        require(lacking == 1, || format!("one failing pack costs {lacking} files"));
    }

    async fn restore_aged_file(&mut self) {
        const FILE_BYTES: usize = 100_000;
        self.write("/first", 0, FILE_BYTES).await;
        let mut copy = self.send_and_compare().await.copy;
        for _ in 0..8 {
            for _ in 0..14 {
                let at = self.rng.below(FILE_BYTES as u64 - 250);
                self.write("/first", at, 250).await;
            }
            copy = self.send_and_compare().await.copy;
        }

        let archive = self.open().await;
        self.store.script.lock().read_bytes = 0;
        sound(self.judge.compare(&archive, ROOT, &copy).await);
        let read = self.store.script.lock().read_bytes;
        // The first request for a pack reads 4 KiB, which is a large part of these tiny ones.
        require(read < 3 * FILE_BYTES, || format!("{FILE_BYTES} bytes are restored from {read}"));
    }

    async fn verify_beside_prune(&mut self) {
        self.write("/first", 0, 20_000).await;
        self.send_and_compare().await;

        let archive = self.open().await;
        let copies = sound(archive.copies().await).finished;
        self.prune(1).await;
        let harmed = |_: &_, path: &std::path::Path, why| {
            violation(Oracle::OffsiteBackups, format!("{path:?} of a sound store is harmed: {why}"))
        };
        let report = sound(verify::verify(&archive, ROOT, &copies, drop, harmed).await);
        require(report.losses.is_empty(), || format!("a sound store has {report:?}"));
    }

    /// A failed verification outlasts the next copy, whose snapshot replaces the one that has recorded it.
    async fn report_jobs(&mut self) {
        let report = async |job: StoreJob, why: &str| {
            let report =
                JobReport { place: options(false).place, job: job.into(), why: why.into() };
            let sent = self.sender.about_snapshots(Some(Kind::Report(report))).await;
            require(sent.is_ok(), || format!("a report is refused: {sent:?}"));
        };
        let require_failed = async |right: &[StoreJob]| {
            let listed = self.sender.about_snapshots(None).await.unwrap_or_default().snapshots;
            let marks = listed.into_iter().filter_map(|one| one.send);
            let failed = Vec::from_iter(marks.flat_map(|mark| mark.failures).map(|it| it.job()));
            require(failed == right, || format!("{failed:?} count as failed, not {right:?}"));
        };

        report(StoreJob::Verify, "damage").await;
        report(StoreJob::Send, "no room").await;
        require_failed(&[StoreJob::Verify, StoreJob::Send]).await;
        self.send_and_compare().await;
        require_failed(&[StoreJob::Verify]).await;
        report(StoreJob::Verify, "").await;
        require_failed(&[]).await;
    }

    async fn send_without_servers(&mut self, machine: &Machine) {
        self.write("/scratch", 0, 400_000).await;
        machine.steps.reach(WRITTEN);
        machine.steps.wait_for(SERVERS_DOWN).await;

        // The second run tries the lacking bytes again.
        for _ in 0..2 {
            let began = seam::now();
            let report = sound(self.send().await);
            let took = seam::now().since(began);
            require(report.copy.lacking_files == 1 && took < Duration::from_secs(45), || {
                format!("without chunkservers a sender takes {took:?} for {report:?}")
            });
        }
    }
}
