//! A program overwrites, punches and cuts a few files, and sends and prunes after each change. One
//! copy is made while no chunkserver runs, one while a file has no name, and some senders are killed.
//!
//! Checked (O29): each copy equals its snapshot; the store holds at most twice the kept bytes; a change
//! sends little more than its bytes; the next sender finishes a killed one's copy; bytes that could not be read
//! are reported, and sent later.

use super::judge::{COMPARED, Judge, sound};
use super::options;
use super::scripted_store::Scripted;
use crate::everything::Mount;
use bytes::Bytes;
use mooseng_client::{Client, NewFile};
use mooseng_core::ids::InodeId;
use mooseng_core::seam::rng::random_bytes;
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::Archive;
use mooseng_offsite::prune::prune;
use mooseng_offsite::send::{Progress, Report, send};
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
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "many_copies",
    about: "a store stays exact and small through many runs of `send` and `prune`",
    seeds: 2,
    limit: Duration::from_secs(7200),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const FILE_BYTES: u64 = 120_000;
const WRITTEN: u8 = 1;
const SERVERS_DOWN: u8 = 2;
const SENT: u8 = 3;
const SERVERS_UP: u8 = 4;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(3).deadline_s(5).prepare();
    let truth = Truth::new(day.world.limits().trash_time);
    day.world.frames.watch(truth.clone());
    day.cluster.appliers.add(Arc::new(truth.clone()));
    if seed % 2 == 1 {
        plan::shrink_sizes();
        // Only then does a sender save its progress, also within an extent.
        plan::choose_point("size: mooseng_offsite::send::run::CHECKPOINT_BYTES", Ratio::ALWAYS);
        plan::choose_point("size: mooseng_offsite::send::content::PIECE_BYTES", Ratio::ALWAYS);
    }
    day.form().await;
    masters_know_rules(&day).await;
    let judge = Judge { store: Arc::default(), key: Key::draw(), truth };
    let runs = if seed.is_multiple_of(10) { 1_000 } else { 60 };
    let work = day.program(1, move |machine| work(machine, judge.clone(), runs));
    let servers = day.world.names(Role::Chunkserver);
    day.steps.wait_for(WRITTEN).await;
    day.kill(&servers);
    day.steps.reach(SERVERS_DOWN);
    day.steps.wait_for(SENT).await;
    day.restart(&servers).await;
    day.cluster.converge(&day.world).await;
    day.steps.reach(SERVERS_UP);
    work.ends(Duration::from_secs(7000), "the sender does not end").await;
}

async fn work(machine: Machine, judge: Judge, runs: u32) {
    let mut mount = Mount::new(machine.mount().await, "");
    let sender = machine.mount().await;
    let send_now = async || -> (Report, u64) {
        let progress = Progress::default();
        let report = sound(send(&sender, &judge.open().await, &options(false), &progress).await);
        sound(judge.compare(&judge.open().await, ROOT, &report.copy).await);
        (report, progress.bytes.load(Relaxed))
    };
    let file = calm(mount.open("/0", O_CREAT | O_RDWR).await);
    calm(mount.write(file, 0, &noise(FILE_BYTES)).await);
    calm(mount.fsync(file).await);
    calm(mount.close(file).await);
    machine.steps.reach(WRITTEN);
    machine.steps.wait_for(SERVERS_DOWN).await;
    let lacking = send_now().await.0.lacking;
    machine.steps.reach(SENT);
    machine.steps.wait_for(SERVERS_UP).await;
    if lacking != [std::path::Path::new("0")] || send_now().await.0.copy.lacking_files > 0 {
        violation(
            Oracle::OffsiteBackups,
            format!("a copy without chunkservers lacks {lacking:?}, or the next one lacks bytes"),
        );
    }
    judge.prune(1).await;
    let client = mount.client.clone();
    let new = NewFile { mode: 0o644, flags: O_RDWR, ..NewFile::default() };
    let (nameless, handle) = calm(client.create_nameless(client.root(), new).await);
    calm(client.write(handle, 0, noise(9_000)).await);
    calm(client.fsync(handle, false).await);
    send_now().await;
    calm(client.link(InodeId(nameless.inode), client.root(), b"named").await);
    send_now().await;
    let mut rng = machine.rng("changes");
    for run in 0..runs {
        // At first the sender is killed within a long extent, and later between short ones.
        if run == 0 || run % 50 == 20 {
            let last = judge.copies().await.0.last().map_or(0, |copy| copy.snapshot);
            interrupt(&judge, &sender).await;
            send_now().await;
            if !judge.copies().await.0.iter().any(|copy| copy.is_full && copy.snapshot > last) {
                violation(Oracle::OffsiteBackups, "a killed sender's copy is not finished");
            }
        }
        let written = change(&mut mount, &mut rng).await;
        let (report, bytes) = send_now().await;
        if report.has_walked || bytes > 2 * written + (64 << 10) {
            violation(
                Oracle::OffsiteBackups,
                format!("a change of {written} bytes sends {bytes}: {report:?}"),
            );
        }
        let before = manifests(&judge);
        judge.prune(3).await;
        // A sender that has slept may write any of the dropped manifests.
        let kept = judge.copies().await;
        judge.store.0.lock().extend(before);
        if judge.copies().await != kept {
            violation(
                Oracle::OffsiteBackups,
                "a manifest counts that was written after its pruning",
            );
        }
    }
    judge.compare_all().await;
}

fn manifests(judge: &Judge) -> BTreeMap<String, Bytes> {
    let mut all = judge.store.0.lock().clone();
    all.retain(|name, _| name.starts_with("copies/"));
    all
}

/// Kills a sender of a full copy after its first manifest, and prunes the store.
async fn interrupt(judge: &Judge, client: &Arc<Client>) {
    let store = Scripted::new(judge.store.clone());
    store.script.lock().stalls_after_manifest = true;
    let archive = sound(Archive::open(store, judge.key.clone()).await);
    let before = manifests(judge).len();
    let has_saved = async {
        while manifests(judge).len() == before {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let (full, progress) = (options(true), Progress::default());
    tokio::select! {
        biased;
        () = has_saved => {}
        sent = send(client, &archive, &full, &progress) => drop(sound(sent)),
    }
    sound(prune(&judge.open().await, Default::default()).await);
}

fn noise(len: u64) -> Bytes {
    random_bytes(len as usize)
}

/// Returns how many bytes it has written.
async fn change(mount: &mut Mount, rng: &mut Rng) -> u64 {
    let path = format!("/{}", rng.below(4));
    let file = calm(mount.open(&path, O_CREAT | O_RDWR).await);
    let [at, from] = [(); 2].map(|()| rng.below(FILE_BYTES));
    let len = rng.range(1, 30_000);
    let size = calm(mount.stat(&path).await).size;
    let kind = rng.below(10);
    match kind {
        0 => calm(mount.truncate(file, at).await),
        1 => calm(mount.punch(file, &(at..at + len), true).await),
        2 | 3 if from + len <= size && from.abs_diff(at) >= len => {
            calm(mount.clone_range(file, &(from..from + len), file, at).await);
        }
        _ => calm(mount.write(file, at, &noise(len)).await),
    }
    calm(mount.close(file).await);
    if kind < 2 { 0 } else { len }
}
