//! Senders, receivers and `prune` work on one store at the same time, and die at any point. An
//! administrator locks snapshots. O29 judges the copies, and O23 the snapshots.

pub mod bad_days;
mod judge;
pub mod many;
pub mod restores;
mod scripted_store;
mod store;

pub use judge::COMPARED;

use super::Stage;
use super::features::Feature;
use judge::{Judge, sound};
use mooseng_client::{Client, ClientConfig};
use mooseng_core::pb::{self, access_request, snapshot_cmd::Kind};
use mooseng_core::seam::Mutex;
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::prune::{self, Schedule};
use mooseng_offsite::retry::Retrying;
use mooseng_offsite::send::{self, Progress};
use mooseng_offsite::{Archive, Error, verify};
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_world::cluster::client_ip;
use mooseng_sim_world::cluster::mounts::{connect_to, errand, mount};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::NodeContext;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use store::Shaky;
use tokio::time::{sleep, timeout};

const EXPORT: &str = "sends";
/// The machines that send during the faults, and after them.
const MACHINE: u32 = 98;
const LAST_MACHINE: u32 = 99;

/// A store, and the programs that use it.
pub struct Copies {
    stage: Arc<Stage>,
    volume: &'static str,
    store: Arc<Shaky>,
    judge: Judge,
    /// The copies that senders have reported, by their numbers.
    reported: Mutex<BTreeMap<u64, mooseng_offsite::pb::Copy>>,
}

fn options(is_full: bool) -> send::Options {
    send::Options {
        place: "store".to_owned(),
        age_max_ms: u64::MAX,
        is_full,
        takes_over: true,
        ..Default::default()
    }
}

impl Copies {
    /// Makes the export, and adds the programs' machine.
    pub async fn add(stage: &Arc<Stage>) -> Arc<Copies> {
        let mut rng = stage.world.rng("copies");
        let volume = if rng.chance(1, 2) { "" } else { *rng.pick(stage.volumes()) };
        let export = Some(pb::ExportRow {
            name: EXPORT.to_owned(),
            grant: Some(pb::Grant { read_only: true, ..Default::default() }),
            from: [MACHINE, LAST_MACHINE].map(|it| format!("{}/32", client_ip(it))).into(),
            sends: true,
            ..Default::default()
        });
        let request = pb::CreateExportRequest { export, path: volume.into(), ..Default::default() };
        stage.manage(access_request::Kind::CreateExport(request)).await;
        let store = Arc::new(Shaky::new(rng.fork("store")));
        let judge =
            Judge { store: store.sound.clone(), key: Key::draw(), truth: stage.truth.clone() };
        if rng.chance(1, 2) {
            store.sound.0.lock().extend(judge::foreign_store(&judge.key));
        }
        let copies = Arc::new(Copies {
            stage: stage.clone(),
            volume,
            store,
            judge,
            reported: Mutex::default(),
        });
        let shared = copies.clone();
        mount(&stage.world, MACHINE, move |context, config| {
            Box::pin(shared.clone().run(context, config))
        });
        copies
    }

    async fn run(self: Arc<Copies>, context: NodeContext, mut config: ClientConfig) {
        config.host = format!("{}-{}", context.name, context.incarnation);
        let client = connect_to(&context, &config, EXPORT).await;
        let rng = self.stage.world.rng(&config.host);
        let has_rivals = self.stage.world.rng("rivals").chance(1, 3);
        let rival_ms = if has_rivals { 4_000 } else { 1 << 40 };
        let stops = async {
            while !self.stage.stops.load(Relaxed) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            biased;
            () = stops => {}
            () = self.repeat(rng.fork("send"), 500, async |it, rng| self.send(&client, it, rng).await) => {}
            () = self.repeat(rng.fork("rival"), rival_ms, async |it, rng| self.send(&client, it, rng).await) => {}
            () = self.repeat(rng.fork("prune"), 1_500, async |it, rng| self.prune(it, rng).await) => {}
            () = self.repeat(rng.fork("rival prune"), rival_ms, async |it, rng| self.prune(it, rng).await) => {}
            () = self.repeat(rng.fork("receive"), 500, async |it, rng| self.receive(it, rng).await) => {}
            () = self.repeat(rng.fork("verify"), 3_000, async |it, rng| self.verify(it, rng).await) => {}
            () = self.lock_snapshots(rng.fork("locks")) => {}
        }
        let _ = client.shutdown().await;
        self.stage.stopped.lock().insert(context.name.clone());
        std::future::pending().await
    }

    /// Runs a command again and again with pauses of up to this time, and kills some of its runs.
    async fn repeat(
        &self,
        mut rng: Rng,
        pause_ms: u64,
        command: impl AsyncFn(&Archive, Rng) -> Result<(), Error>,
    ) {
        loop {
            sleep(Duration::from_millis(rng.below(pause_ms))).await;
            let life_ms = if rng.chance(1, 4) { rng.below(400) } else { 60_000 };
            let own = Rng::new(rng.u64());
            let run = async {
                let store = Arc::new(Retrying::new(self.store.clone(), |_| {}));
                command(&Archive::open(store, self.judge.key.clone()).await?, own).await
            };
            let Ok(Err(error)) = timeout(Duration::from_millis(life_ms), Box::pin(run)).await
            else {
                continue;
            };
            trace::line("world", &format!("a command on the store fails: {error}"));
        }
    }

    async fn send(
        &self,
        client: &Arc<Client>,
        archive: &Archive,
        mut rng: Rng,
    ) -> Result<(), Error> {
        let report =
            send::send(client, archive, &options(rng.chance(1, 30)), &Progress::default()).await?;
        let (copies, top) = self.judge.copies().await;
        if copies.last().is_none_or(|last| last.number < report.copy.number) {
            violation(
                Oracle::OffsiteBackups,
                format!("the store lacks the copy {:?}, which a sender has reported", report.copy),
            );
        }
        self.check_none_is_replaced(&[report.copy]);
        self.reported.lock().insert(report.copy.number, report.copy);
        self.check_none_is_replaced(&copies);
        sound(self.judge.compare(&self.judge.open().await, top, &report.copy).await);
        Feature::Copies.took_effect();
        Ok(())
    }

    fn check_none_is_replaced(&self, copies: &[mooseng_offsite::pb::Copy]) {
        for copy in copies {
            if let Some(reported) = self.reported.lock().get(&copy.number).filter(|it| *it != copy)
            {
                violation(Oracle::OffsiteBackups, format!("{copy:?} has replaced {reported:?}"));
            }
        }
    }

    async fn prune(&self, archive: &Archive, mut rng: Rng) -> Result<(), Error> {
        let options = prune::Options {
            schedule: Schedule { last: rng.index(4), ..Default::default() },
            drops_unfinished: rng.chance(1, 10),
            ..Default::default()
        };
        prune::prune(archive, options).await.map(drop)
    }

    /// No bytes of files are lost here, so a verification may name only those that were never sent.
    async fn verify(&self, archive: &Archive, mut rng: Rng) -> Result<(), Error> {
        let copies = archive.copies().await?;
        let Some((_, latest)) = copies.latest else { return Ok(()) };
        sleep(Duration::from_millis(rng.below(1_500))).await;

        let harmed = |copy: &mooseng_offsite::pb::Copy, path: &Path, why: String| {
            if copy.lacking_files == 0 {
                let text = format!("a verification finds {path:?} of {copy:?} harmed: {why}");
                violation(Oracle::OffsiteBackups, text);
            }
        };
        verify::verify(archive, latest.top, &copies.finished, drop, harmed).await.map(drop)
    }

    async fn receive(&self, archive: &Archive, mut rng: Rng) -> Result<(), Error> {
        let copies = archive.copies().await?;
        let Some((_, latest)) = copies.latest.filter(|_| !copies.finished.is_empty()) else {
            return Ok(());
        };
        // A receiver of a large copy reads a pack long after it has listed it.
        sleep(Duration::from_millis(rng.below(1_500))).await;
        self.judge.compare(archive, latest.top, rng.pick(&copies.finished)).await
    }

    /// Locks a snapshot twice, and tries to delete it.
    async fn lock_snapshots(&self, mut rng: Rng) {
        loop {
            sleep(Duration::from_millis(rng.below(4_000))).await;
            let all = self.stage.truth.model().now.history.snapshots.clone();
            let Some(name) = all.into_values().rfind(|it| it.send.is_some()).map(|it| it.name)
            else {
                continue;
            };
            for _ in 0..2 {
                let lock = pb::SnapshotLock { name: name.clone().into(), for_ms: rng.below(3_000) };
                let _ = self.stage.ask(about_history(self.volume, Kind::Lock(lock))).await;
            }
            sleep(Duration::from_millis(rng.below(2_000))).await;
            self.stage.truth.model().now.history.doomed.insert(name.clone());
            let _ = self.stage.ask(about_history(self.volume, Kind::Delete(name.into()))).await;
        }
    }

    /// After the faults a sender succeeds, all copies are whole, and `prune` frees the space.
    pub async fn finish(self: Arc<Copies>) {
        let world = self.stage.world.clone();
        let main = move |context, config| {
            let judge = self.judge.clone();
            async move {
                let client = connect_to(&context, &config, EXPORT).await;
                let progress = Progress::default();
                // A new leader may still be elected.
                while let Err(error) =
                    send::send(&client, &judge.open().await, &options(false), &progress).await
                {
                    trace::line("world", &format!("the last sender fails: {error}"));
                    sleep(Duration::from_secs(1)).await;
                }
                judge.compare_all().await;
                judge.prune(1).await;
                judge.compare_all().await;
                let _ = client.shutdown().await;
            }
        };
        errand(&world, LAST_MACHINE, main)
            .ends(Duration::from_secs(120), "no sender succeeds")
            .await;
    }
}
