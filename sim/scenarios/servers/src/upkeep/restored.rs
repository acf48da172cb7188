//! Two backups are made under load. Leaders fail, replicas move, and then all masters lose their
//! directories. The newer backup is restored, in some runs after the older one. In some runs the
//! delay of freeing is long over by then. Some have a trash and a quota.
//!
//! Checked: each file is as at the backup, and only after the delay may files give EIO, exactly the
//! listed ones (O3); the restore is refused while a master answers; mounts can only read until it
//! is finished; it cannot be finished without the servers' reports, or in an epoch that they know;
//! in the end no byte of the other history is left (O6); O10.

use super::load::{self, Files, Model, PATIENCE, with_mount};
use super::set;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ROOT, ServerId};
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, upkeep_cmd::Kind};
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_master::{RestoreError, RestorePlan};
use mooseng_namespace::backup::{self, Backup};
use mooseng_namespace::tables::Servers;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make, read, try_create};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::full::set_state;
use mooseng_sim_world::cluster::rows::chunks_with_data;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "restored",
    about: "all masters lose their directories under load, and a backup is restored",
    seeds: 4,
    limit: Duration::from_secs(1_800),
    must_count: &["files read again", "files lost as listed"],
    run: |seed| Box::pin(run(seed)),
};

/// A backup, and the files in it.
struct Saved {
    backup: Arc<Backup>,
    files: Files,
}

async fn run(seed: u64) {
    // Each kind of run comes with and without an identity among eight seeds in a row.
    let is_old = seed % 4 == 3;
    let errs = seed % 4 < 2;
    let is_identified = (seed + seed / 4) % 2 == 1;
    let (data, parity) = [(1, 1), (2, 1), (1, 2)][(seed % 3) as usize];
    let plan = CalmDay::new(seed).masters(3).chunkservers(5).layout(data, parity);
    // The trash matters most after an old backup, because it then keeps files with lost bytes.
    let has_trash = if is_old { seed % 5 != 2 } else { seed % 5 == 2 };
    let day =
        plan.trash_s(if has_trash { 5 } else { 0 }).clocks_off_ms(50).patience(PATIENCE).prepare();
    if is_identified {
        Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    }
    day.form().await;
    masters_know_rules(&day).await;
    set(&day, Kind::KeepMs(if is_old { 2_000 } else { 600_000 })).await;
    if has_trash {
        super::insist(
            &day,
            Call::Quota(pb::QuotaRequest { bytes: Some(1 << 30), ..Default::default() }),
        )
        .await;
    }
    let (older, newer) = work_and_burn(&day).await;
    let mut epoch = None;
    if errs {
        restore(&day, &older, None).await;
        // Replicas that have moved since the backup count when their servers have reported. One
        // server is late in any case.
        day.world.kill("s1");
        sleep(day.world.limits().server_suspect).await;
        let late = async {
            sleep(Duration::from_secs(1)).await;
            day.world.restart("s1").await;
        };
        tokio::join!(biased; finish_when_reported(&day, false), late);
        verify(&day, &older.files, Vec::new()).await;
        sleep(Duration::from_secs(8)).await;
        restore(&day, &newer, None).await;
        sleep(Duration::from_secs(3)).await;
        if let Ok(lost) = finish(&day, false).await {
            violation(
                Oracle::Availability,
                format!("a second restore into one epoch could end, with {lost:?} lost"),
            );
        }
        epoch = Some(2);
    }
    restore(&day, &newer, epoch).await;
    with_mount(&day, async |client| {
        let refused = try_create(&client, "early").await.map(drop);
        if refused != Err(Errno::EROFS) {
            violation(
                Oracle::DataIntegrity,
                format!("a create gives {refused:?} before the restore is finished"),
            );
        }
    })
    .await;
    let lost = finish_when_reported(&day, true).await;
    if !is_old && !lost.is_empty() {
        violation(Oracle::Durability, format!("a backup within the delay has lost {lost:?}"));
    }
    let has_losses = !lost.is_empty();
    verify(&day, &newer.files, lost).await;
    go_on(&day, newer.files, has_losses).await;
}

/// Makes two backups under load, and switches all masters off.
async fn work_and_burn(day: &Day) -> (Saved, Saved) {
    let Day { world, cluster, .. } = day;
    let model = load::start(day);
    let mut rng = world.rng("burn");
    let shared = model.clone();
    day.program(2, move |machine| appends_twice(machine, shared.clone()));
    sleep(Duration::from_secs(4)).await;
    let older = back_up(day, &model).await;
    day.steps.reach(1);
    sleep(Duration::from_secs(2)).await;
    let newer = back_up(day, &model).await;
    let plan = RestorePlan::default();
    let refused = cluster.survivors.vet_restore(world, "c1", older.backup.clone(), plan).await;
    if !matches!(refused, Err(RestoreError::MasterAnswers(_))) {
        violation(
            Oracle::Availability,
            format!("a restore gives {refused:?} while the masters run"),
        );
    }
    // With two drained servers some chunks leave all the places that the backups know.
    let servers =
        cluster.calm_view(world).range::<Servers>(&ServerId(0), None).flatten().collect::<Vec<_>>();
    let drained = if world.options.seed.is_multiple_of(4) { 0 } else { 2 };
    for (server, _) in servers.into_iter().skip(rng.index(4)).take(drained) {
        let Some(leader) = cluster.leader(world) else { continue };
        set_state(&leader, server, pb::ServerState::Draining).await;
    }
    strike_leaders(day, rng.below(3), &mut rng, |_| {}).await;
    sleep(Duration::from_millis(rng.range(6_000, 10_000))).await;
    for name in [world.names(Role::Master), world.names(Role::Client)].concat() {
        world.power_loss(&name);
    }
    (older, newer)
}

/// Keeps a chunk open, of which the newer backup has more than the older one.
async fn appends_twice(machine: Machine, model: Model) -> impl Sized {
    let client = machine.mount().await;
    let mut rng = machine.rng("log");
    for step in 0..2 {
        machine.steps.wait_for(step).await;
        let at = usize::from(step) * 8192;
        let data = load::bytes(&mut rng, 8192);
        load::write(&client, &mut *model.lock().await, "log", at, data).await;
    }
    client
}

async fn back_up(day: &Day, model: &Model) -> Saved {
    let disk: Arc<dyn Disk> = SimDisk::new("backups", DISK_BYTES, 0).handle(0);
    let ask = |request| async move {
        let piece = day.cluster.backup_piece(&day.world, request).await?;
        sleep(Duration::from_millis(20)).await;
        Ok::<_, String>(piece)
    };
    loop {
        let paused = model.lock().await;
        // The first piece fixes the moment, and the load goes on beside the others.
        let files = paused.clone();
        let first = ask(Default::default()).await;
        drop(paused);
        let Ok(written) =
            async { backup::write((disk.clone(), "b"), None, first?, ask).await }.await
        else {
            sleep(Duration::from_millis(200)).await;
            continue;
        };
        written.unwrap_or_else(|error| violation(Oracle::RaftSafety, error.to_string()));
        let backup = Backup::open(disk.open("b", OpenMode::Read).expect("it was written"), None)
            .expect("a backup");
        return Saved { backup: Arc::new(backup), files };
    }
}

/// Restores on the first master's machine, and starts the chunkservers anew.
async fn restore(day: &Day, saved: &Saved, epoch: Option<u64>) {
    let Day { world, cluster, .. } = day;
    world.power_loss("m1");
    world.empty_disk("m1", world.options.seed);
    let plan = RestorePlan { epoch, ..RestorePlan::default() };
    let restored = cluster
        .survivors
        .restore(world, "m1", saved.backup.clone(), plan, Default::default())
        .await;
    let restored =
        restored.unwrap_or_else(|error| violation(Oracle::Availability, error.to_string()));
    *world.newcomers.survivor.lock() = restored.survivor.unwrap_or_default();
    let mut rng = world.rng(&format!("restore {}", trace::now_ns()));
    if rng.chance(1, 2) {
        sleep(Duration::from_millis(rng.below(400))).await;
        world.power_loss("m1");
        world.restart("m1").await;
    }
    for name in world.names(Role::Chunkserver) {
        world.kill(&name);
        sleep(Duration::from_millis(rng.below(600))).await;
        world.restart(&name).await;
    }
}

/// The names of the files that have lost bytes.
async fn finish(day: &Day, confirmed: bool) -> Result<Vec<String>, String> {
    let call = Call::FinishRestore(pb::FinishRestoreRequest { lost: Vec::new(), confirmed });
    let Answer::Finished(reply) = day.cluster.ask(&day.world, call).await? else { unreachable!() };
    let files = reply.files.unwrap_or_default();
    let names = files.unreadable.iter().map(|path| String::from_utf8_lossy(&path[1..]).into());
    Ok(names.collect())
}

async fn finish_when_reported(day: &Day, confirmed: bool) -> Vec<String> {
    let mut why = String::new();
    for _ in 0..30 {
        match finish(day, confirmed).await {
            Ok(lost) => return lost,
            Err(refusal) => why = refusal,
        }
        mooseng_core::maybe!(!confirmed, "reading a restored cluster waits for reports");
        sleep(Duration::from_secs(1)).await;
    }
    stuck(Oracle::Availability, format!("the restore cannot be finished: {why}"))
}

async fn verify(day: &Day, files: &Files, lost: Vec<String>) {
    let files = files.clone();
    with_mount(day, async move |client| load::verify(&client, &files, &lost).await).await;
}

/// The other masters join again, and a mount writes. O6 knows only the holes and lengths of this
/// history, so the restored files are removed.
async fn go_on(day: &Day, files: Files, has_losses: bool) {
    let Day { world, cluster, .. } = day;
    for name in &world.names(Role::Master)[1..] {
        world.empty_disk(name, world.options.seed);
        cluster.survivors.add(name);
        world.restart(name).await;
    }
    cluster.form(world).await;
    set(day, Kind::KeepMs(0)).await;
    with_mount(day, async move |client| {
        for name in files.keys() {
            calm(client.unlink(ROOT, name.as_bytes()).await);
        }
        make(&client, "new").await;
    })
    .await;
    with_mount(day, async |client| read(&client, "new").await).await;
    // Removed files linger for a few seconds, and then the trash keeps them.
    sleep(Duration::from_secs(10)).await;
    let count_chunks = || cluster.leader_view(world).map(|view| chunks_with_data(&view).len());
    let before = count_chunks();
    sleep(Duration::from_secs(2 * world.options.trash_s)).await;
    let is_freed_late = count_chunks() != before;
    mooseng_core::maybe!(has_losses && is_freed_late, "check of chunks waits for the trash");
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
    stats::count("backups restored");
}
