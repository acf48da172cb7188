//! Meetings of features that `everything` draws once in thousands of seeds. Each case arranges one
//! of them, so that no change of timing can make it a harmless run.
//!
//! Checked: what the function of each case says. Not checked: other faults meanwhile
//! (`everything`).

use super::administrator::upkeep;
use super::mount::Mount;
use futures_util::FutureExt;
use mooseng::fs::{Caller, Filesystem};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ROOT, ServerId};
use mooseng_core::pb::{self, access_request::Kind, admin_answer::Answer, admin_call::Call};
use mooseng_core::posix::HISTORY_DIR;
use mooseng_core::seam::OpenMode;
use mooseng_namespace::backup::{self, Backup};
use mooseng_namespace::tables::Servers;
use mooseng_sim_servers::disks::moved_disks;
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, silence_client};
use mooseng_sim_support::files::{MADE, REPAIRED, calm, create, make_long, makes_and_reads_long};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::mounts::connect_to;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::world::ports::PortOptions;
use mooseng_sim_world::{plan, stats, trace};
use mooseng_tables::Read;
use mooseng_trees::{clone, snapshots};
use mooseng_wire::Direction;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "coincidences",
    about: "rare meetings of features are arranged, one in each seed",
    seeds: 1,
    limit: Duration::from_secs(600),
    must_count: &[ARRANGED],
    run: |seed| (CASES[(seed % CASES.len() as u64) as usize].run)(seed),
};

pub const RENAMES: Scenario = Scenario {
    name: "rival_renames",
    about: "two programs rename one name through the library, a moment apart",
    seeds: 2,
    run: |seed| Box::pin(rival_renames(seed)),
    ..SCENARIO
};

pub const GIVEN_UP: Scenario = Scenario {
    name: "given_up_files",
    about: "a program drops a file of the library, and cancels a write at an offset",
    seeds: 2,
    run: |seed| Box::pin(given_up_files(seed)),
    ..SCENARIO
};

pub const ARRANGED: &str = "coincidences arranged";

/// The cases through which the seeds of `coincidences` rotate. Each is also a scenario of its own.
pub static CASES: [Scenario; 9] = [
    Scenario {
        name: "late_chmod",
        about: "a file grows before the kernel has applied the answer to a chmod",
        run: |seed| Box::pin(late_chmod(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "old_snapshot",
        about: "`undo` and a new export meet a snapshot from before them",
        run: |seed| Box::pin(old_snapshot(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "snapshot_after_a_start",
        about: "a single master takes a snapshot right after its start",
        run: |seed| Box::pin(snapshot_after_a_start(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "lost_region",
        about: "the disks of a region return after a restore has declared them lost",
        run: |seed| Box::pin(lost_region(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "moved_half_replica",
        about: "a disk moves to another chunkserver with an unfinished replica",
        run: |seed| Box::pin(moved_half_replica(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "restless_file",
        about: "a mount reads a file of many extents while another keeps changing it",
        run: |seed| Box::pin(restless_file(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "vanishing_snapshot",
        about: "a snapshot is deleted during `diff`",
        run: |seed| Box::pin(vanishing_snapshot(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "quota_at_close",
        about: "a new quota refuses the bytes of `clone` at close",
        run: |seed| Box::pin(quota_at_close(seed)),
        ..SCENARIO
    },
    Scenario {
        name: "clock_behind",
        about: "an extended attribute changes while the clocks are behind",
        run: |seed| Box::pin(clock_behind(seed)),
        ..SCENARIO
    },
];

fn calm_day(seed: u64) -> CalmDay {
    CalmDay::new(seed).clocks_off_ms(50)
}

/// O1: only one of the renames succeeds, also if it comes between the other one's two lookups, or
/// after that has cached the source.
async fn rival_renames(seed: u64) {
    let day = CalmDay::new(seed).shares(seed % 2 == 1).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, |machine: Machine| async move {
        let both = [machine.mount().await, machine.mount().await];
        let [one, other] = both.map(|client| Filesystem::over(client, Caller::new(0, 0)));
        one.create_dir("/taken").await.expect("the name is free");
        for round in 0..200 {
            let old = format!("/old-{round}");
            // A lookup in the source's own directory would show that the cache is out of date.
            let new = format!("{}/{round}", if round % 2 == 0 { "/taken" } else { "" });
            one.create_dir(&old).await.expect("the name is free");
            if round % 3 == 0 {
                one.sync_all().await.expect("no fault strikes");
                _ = other.metadata(&old).await;
            }

            let later = async {
                sleep(Duration::from_millis(round % 10)).await;
                other.rename(&old, &new).await
            };
            let results = tokio::join!(biased; one.rename(&old, &new), later);
            if results.0.is_ok() == results.1.is_ok() {
                violation(
                    Oracle::Linearizability,
                    format!("two renames of one name end with {results:?}"),
                );
            }
        }
    });
    program.ends(CONVERGED, "the renames do not end").await;
    stats::count(ARRANGED);
}

/// O28: a cancelled write comes before the next one, and the filesystem reports what a quota has
/// refused of a dropped file, and of one whose close is cancelled.
async fn given_up_files(seed: u64) {
    let day = CalmDay::new(seed).production_limits().begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, |mut machine: Machine| async move {
        // A mount without leases has no allowance.
        let limits = Arc::make_mut(&mut machine.config.limits);
        limits.inodes_held_max = 0;
        limits.dirty_bytes_max = 64 << 10;
        let files = Filesystem::over(machine.mount().await, Caller::new(0, 0));
        let mut file = files.create("/f").await.expect("the name is free");
        // The second write waits for room, which the short third one does not need.
        file.write_at(&[1; 20 << 10], 0).await.expect("there is room");
        assert!(file.write_at(&[2; 50 << 10], 0).now_or_never().is_none());
        file.write_all(&[3]).await.expect("there is room");
        file.close().await.expect("no fault strikes");
        if files.read("/f").await.expect("the file exists")[0] != 3 {
            violation(Oracle::ApiModel, "a cancelled write replaces a later one");
        }
        let mut file = files.create("/g").await.expect("the name is free");
        file.write_all(&[4; 30 << 10]).await.expect("there is no quota yet");
        let others = Filesystem::over(machine.mount().await, Caller::new(0, 0));
        let mut other = others.create("/h").await.expect("the name is free");
        other.write_all(&[5; 30 << 10]).await.expect("there is no quota yet");
        machine.steps.reach(1);
        machine.steps.wait_for(2).await;
        assert!(other.sync_all().now_or_never().is_none());
        sleep(machine.config.limits.dirty_age_max * 2).await;
        let closed = other.close().now_or_never().unwrap_or(Ok(()));
        if closed.and(others.close().await).is_ok() {
            violation(
                Oracle::ApiModel,
                "close succeeds although a cancelled close has found lost bytes",
            );
        }
        drop(file);
        if files.close().await.is_ok() {
            violation(
                Oracle::ApiModel,
                "close succeeds although a dropped file has lost its bytes",
            );
        }
    });
    day.steps.wait_for(1).await;
    let quota = pb::QuotaRequest { bytes: Some(70 << 10), ..Default::default() };
    day.cluster.ask(&day.world, Call::Quota(quota)).await.expect("a leader");
    day.steps.reach(2);
    program.ends(CONVERGED, "the program does not end").await;
    stats::count(ARRANGED);
}

pub async fn with_kernel(machine: &Machine) -> Mount {
    Mount::new(machine.mount().await, "").with_kernel(Duration::ZERO, machine.rng("kernel"))
}

/// Takes a snapshot as soon as a master leads. Returns the mounts that it names as silent.
pub(super) async fn take(day: &Day, name: &str) -> Vec<String> {
    let new = pb::SnapshotRow { name: name.to_owned().into(), ..Default::default() };
    let call = about_history("", pb::snapshot_cmd::Kind::Take(new));
    loop {
        match day.cluster.ask(&day.world, call.clone()).await {
            Ok(Answer::Snapshots(reply)) => return reply.silent,
            _ => sleep(Duration::from_millis(1)).await,
        }
    }
}

/// O23: `undo` leaves out the half file that a snapshot has of an earlier one. The directory then
/// becomes a volume, whose export lists only the later snapshots.
async fn old_snapshot(seed: u64) {
    let day = calm_day(seed).prepare();
    let administrator = Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    let lists = async |mount: &mut Mount, dir: &str, right: &[&str]| {
        let found = calm(mount.list(dir).await);
        if found != right {
            violation(Oracle::History, format!("{dir} has {found:?}, where {right:?} are right"));
        }
    };
    let program = day.program(1, move |machine: Machine| async move {
        let mut mount = with_kernel(&machine).await;
        calm(mount.mkdir("/a").await);
        let half = calm(mount.open("/a/.mooseng-undo-7", O_CREAT).await);
        calm(mount.close(half).await);
        machine.steps.reach(1);
        machine.steps.wait_for(2).await;
        calm(mount.remove("/a/.mooseng-undo-7", false).await);
        let asked = snapshots::Asked { deletes: false, reopens: false, is_dry: false };
        let undone =
            mount.process().run(true, move || snapshots::undo("/a".as_ref(), "old", asked)).await.0;
        assert!(undone.is_ok_and(|it| it.failure.is_none()), "nothing hinders the undo");
        lists(&mut mount, "/a", &[]).await;
        machine.steps.reach(3);
        machine.steps.wait_for(4).await;
        let mut exported = Mount::new(connect_to(&machine.context, &machine.config, "a").await, "");
        lists(&mut exported, &format!("/{HISTORY_DIR}"), &["new"]).await;
    });
    day.steps.wait_for(1).await;
    take(&day, "old").await;
    day.steps.reach(2);
    day.steps.wait_for(3).await;
    let volume = pb::CreateVolumeRequest { path: "/a".into(), ..Default::default() };
    administrator.run(Kind::CreateVolume(volume)).await;
    let export = Some(pb::ExportRow { name: "a".to_owned(), ..Default::default() });
    let export = pb::CreateExportRequest { export, path: "/a".into(), ..Default::default() };
    administrator.run(Kind::CreateExport(export)).await;
    take(&day, "new").await;
    day.steps.reach(4);
    program.ends(CONVERGED, "the export is not listed").await;
    stats::count(ARRANGED);
}

/// O23: an only master that has just started waits for the mounts before it takes a snapshot.
async fn snapshot_after_a_start(seed: u64) {
    let day = calm_day(seed).begin().await;
    masters_know_rules(&day).await;
    // After a checkpoint the master applies no entry at its start.
    plan::choose_point("raft: checkpoint early", Ratio::ALWAYS);
    let mounts = day.program(1, |machine: Machine| async move { machine.mount().await });
    mounts.ends(CONVERGED, "no mount begins").await;
    sleep(Duration::from_secs(1)).await;
    silence_client(&day.world);
    day.world.kill("m1");
    day.world.restart("m1").await;
    let first_entry = async {
        sleep(Duration::from_secs(1)).await;
        day.cluster
            .ask(&day.world, upkeep(pb::upkeep_cmd::Kind::KeepMs(1)))
            .await
            .expect("a leader");
    };
    if tokio::join!(take(&day, "early"), first_entry).0.is_empty() {
        violation(
            Oracle::History,
            "a snapshot after the master's start does not name the silent mount",
        );
    }
    stats::count(ARRANGED);
}

/// O7: all chunkservers of a region are called lost in a restore, and their machines bring the
/// disks back as new servers.
async fn lost_region(seed: u64) {
    let day = calm_day(seed).chunkservers(6).spread(true).begin().await;
    let Day { world, cluster, .. } = &day;
    masters_know_rules(&day).await;
    let servers = || {
        cluster.leader_view(world).map(|view| {
            Vec::from_iter(view.range::<Servers>(&ServerId(0), None).flatten().map(|it| it.0))
        })
    };
    let mut lost = servers().expect("a leader");
    let region = ["s3", "s6"];
    lost.retain(|id| region.contains(&&*machine(world, &cluster.calm_view(world), *id)));
    let disk = SimDisk::new("backups", DISK_BYTES, 0).handle(0);
    let ask = |request| cluster.backup_piece(world, request);
    let first = ask(Default::default()).await.expect("a leader");
    backup::write((disk.clone(), "b"), None, first, ask).await.expect("a leader").expect("room");
    let backup =
        Backup::open(disk.open("b", OpenMode::Read).expect("a file"), None).expect("a backup");
    world.names(Role::Master).iter().for_each(|name| world.power_loss(name));
    world.empty_disk("m1", 0);
    let (plan, appliers) = Default::default();
    cluster
        .survivors
        .restore(world, "m1", Arc::new(backup), plan, appliers)
        .await
        .expect("a restore");
    world.names(Role::Chunkserver).iter().for_each(|name| world.kill(name));
    region.iter().for_each(|name| moved_disks::prepare(world, name, &[]));
    day.restart(&world.names(Role::Chunkserver)).await;
    sleep(world.limits().server_dead * 2).await;
    let finish = pb::FinishRestoreRequest {
        lost: lost.iter().map(|id| id.get()).collect(),
        confirmed: false,
    };
    cluster.ask(world, Call::FinishRestore(finish)).await.expect("the others have reported");
    let has_joined =
        || (servers()?.len() == 8).then_some(()).ok_or("s3 and s6 cannot join".to_owned());
    within("ms until a lost server's disk was back", CONVERGED, trace::now_ns(), has_joined).await;
    stats::count(ARRANGED);
}

/// O6: a disk moves to another chunkserver with a rebuilt replica of which the leader has not
/// heard. Its first report has the file deleted, before a repair can go on elsewhere under the same
/// name.
async fn moved_half_replica(seed: u64) {
    let plan = calm_day(seed).server_disks(2);
    let day = plan.frames(|net| net.ports = Some(PortOptions::GIGABIT)).begin().await;
    let Day { world, cluster, steps } = &day;
    day.program(1, |machine| makes_and_reads_long(machine, 1, 60_000));
    steps.wait_for(MADE).await;
    let view = cluster.calm_view(world);
    let (_, homes) = chunks_with_data(&view).pop_first().expect("the file was synced");
    let homes = Vec::from_iter(homes.iter().map(|id| machine(world, &view, *id)));
    drop(view);
    let target = world.names(Role::Chunkserver).into_iter().find(|name| !homes.contains(name));
    let pair @ [source, target] = &[homes[1].clone(), target.expect("three servers, two copies")];
    let holder = |name| {
        world
            .disks(name)
            .iter()
            .position(|disk| disk.paths().iter().any(|path| path.ends_with(".dat")))
    };
    world.narrow(source, Some(2));
    world.kill(&homes[0]);
    let sent = || world.carried(source)[Direction::Out as usize];
    let midway = sent() + 20_000;
    let has_begun = || (sent() > midway).then_some(()).ok_or("no repair begins".to_owned());
    within("ms until a repair had begun", CONVERGED, trace::now_ns(), has_begun).await;
    world.hole(pair, &world.names(Role::Master));
    sleep(Duration::from_millis(400)).await;
    let [used, built] = [source, target].map(|name| holder(name).expect("a replica"));
    pair.iter().for_each(|name| world.power_loss(name));
    let ids = pair.each_ref().map(|name| moved_disks::ids(world, name));
    let displaced = world.replace_disk(source, 1 - used, world.disks(target)[built].clone());
    world.replace_disk(target, built, displaced);
    pair.iter().zip(&ids).for_each(|(name, ids)| moved_disks::prepare(world, name, ids));
    world.no_holes();
    world.restart(source).await;
    sleep(Duration::from_secs(1)).await;
    world.restart(target).await;
    sleep(Duration::from_secs(3)).await;
    if world.disks(source)[1 - used].paths().iter().any(|path| path.ends_with(".dat")) {
        violation(
            Oracle::Redundancy,
            "an unfinished replica outlasts the first report of its moved disk",
        );
    }
    steps.reach(REPAIRED);
    world.narrow(source, None);
    day.restart(&homes).await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
    stats::count(ARRANGED);
}

/// O7: a read that needs many pages of extents ends, although another mount changes the file
/// between any two of them.
async fn restless_file(seed: u64) {
    const PIECES: usize = 100;
    let day = calm_day(seed).shares(false).begin().await;
    plan::choose_point("size: mooseng_client::loader::EXTENTS_ASKED", Ratio::ALWAYS);
    let program = day.program(1, |machine: Machine| async move {
        let writer = machine.mount().await;
        let reader = machine.mount().await;
        let (_, written) = create(&writer, "f").await;
        let write = async |nth: usize| {
            calm(writer.write(written, nth as u64 * 2 + 1, vec![nth as u8].into()).await);
            calm(writer.fsync(written, false).await);
        };
        for nth in 0..PIECES {
            write(nth).await;
        }
        let (_, read) = create(&reader, "f").await;
        let changes = async { loop { write(0).await } };
        let found = tokio::select! { biased; found = reader.read(read, 0, 1 << 20) => calm(found), never = changes => never };
        if !found.concat().into_iter().eq((0..PIECES).flat_map(|nth| [0, nth as u8])) {
            violation(Oracle::Durability, "a file that keeps changing gives other bytes than were written");
        }
    });
    program.ends(CONVERGED, "a writer starves a reader").await;
    stats::count(ARRANGED);
}

/// O23: a snapshot is deleted under `diff` and before a listing. Neither takes it for empty.
async fn vanishing_snapshot(seed: u64) {
    let day = calm_day(seed).latency_us(2_000, 3_000).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, |machine: Machine| async move {
        let mount = with_kernel(&machine).await;
        let other = Mount::new(machine.mount().await, "");
        calm(mount.mkdir("/a").await);
        for nth in 0..40 {
            calm(mount.mkdir(&format!("/a/{nth}")).await);
        }
        machine.steps.reach(1);
        machine.steps.wait_for(2).await;
        let dir = calm(other.find(&format!("/a/{HISTORY_DIR}/old")).await);
        machine.steps.reach(3);
        let diff = || {
            let mut changes = 0;
            let old = snapshots::Wanted { word: "old", time_ns: None };
            let _ = snapshots::diff("/a".as_ref(), (old, None), false, |_, _| changes += 1);
            changes
        };
        let (changes, _) = mount.process().run(true, diff).await;
        let listed =
            async { other.client.list(&other.client.open_dir(dir).await?, 2, 100, false).await };
        let names = listed.await.map(|all| all.len());
        if changes > 0 || names == Ok(0) {
            violation(
                Oracle::History,
                format!("a deleted snapshot gives {changes} changes and {names:?} names"),
            );
        }
    });
    day.steps.wait_for(1).await;
    take(&day, "old").await;
    day.steps.reach(2);
    day.steps.wait_for(3).await;
    sleep(Duration::from_millis(day.world.rng("deletion").range(100, 300))).await;
    day.cluster
        .ask(&day.world, about_history("", pb::snapshot_cmd::Kind::Delete("old".into())))
        .await
        .expect("a leader");
    program.ends(CONVERGED, "diff does not end").await;
    stats::count(ARRANGED);
}

/// O23: `clone` fails if a quota, of which its mount has not heard yet, refuses the bytes at
/// close(2).
async fn quota_at_close(seed: u64) {
    let day = calm_day(seed).begin().await;
    masters_know_rules(&day).await;
    let quota = async |bytes| {
        let request = pb::QuotaRequest { bytes: Some(bytes), ..Default::default() };
        day.cluster.ask(&day.world, Call::Quota(request)).await.expect("a leader");
    };
    quota(1 << 30).await;
    let layout = Some(pb::Layout { data: 1, parity: 2 });
    let class = pb::CreateClassRequest { name: "other".to_owned(), layout, ..Default::default() };
    day.cluster.ask(&day.world, Call::CreateClass(class)).await.expect("a leader");
    let program = day.program(1, |mut machine: Machine| async move {
        // A mount without leases has no allowance.
        Arc::make_mut(&mut machine.config.limits).inodes_held_max = 0;
        let mount = with_kernel(&machine).await;
        make_long(&mount.client, "f", 3_000).await;
        // A clone into another class copies the bytes.
        calm(mount.mkdir("/a").await);
        calm(mount.client.convert(calm(mount.find("/a").await), 1).await);
        machine.steps.reach(1);
        machine.steps.wait_for(2).await;
        let (cloned, _) =
            mount.process().run(true, || clone::tree("/f".as_ref(), "/a/f".as_ref())).await;
        if cloned.is_ok_and(|it| it.failure.is_none()) {
            violation(Oracle::History, "clone succeeds although the quota has no room for it");
        }
    });
    day.steps.wait_for(1).await;
    quota(5_000).await;
    day.steps.reach(2);
    program.ends(CONVERGED, "clone does not end").await;
    stats::count(ARRANGED);
}

/// O23: `diff` finds an extended attribute by ctime, so that rises also while the clocks are too
/// little behind to count as set back.
async fn clock_behind(seed: u64) {
    let day = calm_day(seed).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, |machine: Machine| async move {
        let mount = Mount::new(machine.mount().await, "");
        let world = machine.world();
        let ctime = async || calm(machine.mount().await.lookup(ROOT, b"f").await).ctime_ns;
        make_long(&mount.client, "f", 1).await;
        world.all_names().iter().for_each(|name| world.step_clock(name, -100_000));
        sleep(Duration::from_secs(30)).await;
        calm(mount.set_xattr("/f", "user.note", b"old").await);
        let before = ctime().await;
        calm(mount.set_xattr("/f", "user.note", b"new").await);
        if ctime().await <= before {
            violation(Oracle::History, "a new extended attribute leaves ctime as it was");
        }
    });
    program.ends(CONVERGED, "the attribute is not set").await;
    stats::count(ARRANGED);
}

/// O3: a file is opened, and another mount makes it longer, before the kernel has applied the
/// answer to a chmod. A mapping then reaches the new bytes. The kernel applies one answer in twelve
/// late.
async fn late_chmod(seed: u64) {
    const MODE: u32 = 0o600;
    let day = calm_day(seed).shares(true).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, |machine: Machine| async move {
        let kernel = Kernel::new(machine.mount().await, Duration::ZERO, machine.rng("kernel"));
        let other = machine.mount().await;
        let changer = kernel.process();
        let answered = Arc::new(Notify::new());
        let watcher = answered.clone();
        kernel.watch_attributes(move |attr| {
            if attr.mode & 0o777 == MODE {
                watcher.notify_waiters();
            }
        });
        for nth in 0..200 {
            let path = format!("/{nth}");
            let mut mapper = kernel.process();
            let (_, written) = create(&other, &path[1..]).await;
            calm(other.fsync(written, false).await);
            let grows = async {
                answered.notified().await;
                let fd = calm(mapper.open(&path, O_RDWR).await);
                calm(other.write(written, 0, vec![1].into()).await);
                calm(other.fsync(written, false).await);
                fd
            };
            let (fd, changed) = tokio::join!(biased; grows, changer.chmod(&path, MODE));
            calm(changed);
            if mapper.store(fd, 0, 2).await == Err(Errno::new(libc::EFAULT)) {
                violation(
                    Oracle::Durability,
                    format!("a mapping of {path} ends before another mount's byte"),
                );
            }
            mapper.exit().await;
            other.release(written).await;
        }
    });
    program.ends(CONVERGED * 4, "the files do not grow").await;
    stats::count(ARRANGED);
}
