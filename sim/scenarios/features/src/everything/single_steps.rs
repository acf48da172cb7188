//! Each scenario runs one step of `everything` alone, in a situation that its seeds rarely draw.
//!
//! Checked: the step ends, and neither it nor the model reports correct behaviour as wrong. Not
//! checked: other faults meanwhile.

use super::Stage;
use super::audit::Job;
use super::coincidences::{self, ARRANGED};
use super::features::{Feature, Features};
use super::tenant::Tenant;
use mooseng::fs::{Caller, Filesystem};
use mooseng_core::pb::snapshot_cmd::Kind;
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{MADE, REPAIRED, calm, makes_and_reads};
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::log::Log;
use mooseng_sim_world::oracles::truth::{ACLS, Snapshot, acl_with_user};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::damage::{DamageKind, DamageOptions, damage, replicas, victims};
use mooseng_sim_world::world::regions::REGIONS;
use mooseng_sim_world::world::{Options, Role};
use mooseng_sim_world::{stats, trace};
use mooseng_trees::snapshots;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const LINKED_FILES: Scenario = Scenario {
    name: "linked_files",
    about: "the audit of `everything` alone, for a file with names in two directories",
    must_count: &["files audited"],
    run: |seed| Box::pin(linked_files(seed)),
    ..coincidences::SCENARIO
};

pub const CHANGED_MODES: Scenario = Scenario {
    name: "changed_modes",
    about: "a tenant runs `diff` on inodes of which only the mode or the times have changed",
    run: |seed| Box::pin(changed_modes(seed)),
    ..coincidences::SCENARIO
};

pub const TIGHTENED_DEFAULT_ACL: Scenario = Scenario {
    name: "tightened_default_acl",
    about: "a tenant runs `undo` on a directory whose default ACL has become tighter",
    run: |seed| Box::pin(tightened_default_acl(seed)),
    ..coincidences::SCENARIO
};

pub const RETAKEN_SNAPSHOT: Scenario = Scenario {
    name: "retaken_snapshot",
    about: "the snapshot that a tenant has chosen for `diff` is deleted and taken again",
    run: |seed| Box::pin(retaken_snapshot(seed)),
    ..coincidences::SCENARIO
};

pub const SESSION_ENDED_BY_NONCE: Scenario = Scenario {
    name: "session_ended_by_nonce",
    about: "a mount ends the session of another one, and the model must know whose it was",
    run: |seed| Box::pin(session_ended_by_nonce(seed)),
    ..coincidences::SCENARIO
};

pub const DRAINED_REGION: Scenario = Scenario {
    name: "drained_region",
    about: "the last chunkserver of a region is drained while the class wants copies there",
    run: |seed| Box::pin(drained_region(seed)),
    ..coincidences::SCENARIO
};

pub const UNRECORDED_DISK_REMOVAL: Scenario = Scenario {
    name: "unrecorded_disk_removal",
    about: "a disk is replaced while the other disk of its chunkserver is read-only",
    run: |seed| Box::pin(unrecorded_disk_removal(seed)),
    ..coincidences::SCENARIO
};

pub const TWO_COPIES_ON_VICTIMS: Scenario = Scenario {
    name: "two_copies_on_victims",
    about: "both copies of a short write in an erasure class lie on servers that may lose data",
    run: |seed| Box::pin(two_copies_on_victims(seed)),
    ..coincidences::SCENARIO
};

const HOME: &str = "/home";

async fn begin(options: Options, features: &[Feature]) -> (Day, Arc<Stage>) {
    let day = CalmDay::of(options).prepare();
    let (stage, _) = super::begin(&day, Features(features.iter().copied().collect())).await;
    (day, stage)
}

async fn linked_files(seed: u64) {
    let (day, stage) = begin(CalmDay::new(seed).options(), &[]).await;
    let program = day.program(1, |machine: Machine| async move {
        let files = Filesystem::over(machine.mount().await, Caller::new(0, 0));
        for dir in ["/one", "/other"] {
            files.create_dir(dir).await.expect("the name is free");
        }
        files.write("/one/file", [1; 300]).await.expect("no fault strikes");
        files.hard_link("/one/file", "/other/file").await.expect("the name is free");
        files.close().await.expect("no fault strikes");
    });
    program.ends(CONVERGED, "the file is not made").await;

    stage.audit(Job::Compare).await;
}

/// Takes a snapshot of a tenant's home, and makes the change. Then the tenant runs `diff` and `undo`
/// with that snapshot.
async fn undo_after(
    seed: u64,
    change: impl AsyncFn(&Tenant, &Snapshot) + Copy + Send + Sync + 'static,
) {
    let (day, stage) = begin(CalmDay::new(seed).options(), &[Feature::Kernel]).await;
    let program = day.program(1, move |machine: Machine| {
        let stage = stage.clone();
        async move {
            let cache = SimDisk::new("cache", DISK_BYTES, seed);
            let mut tenant =
                Tenant::start(stage.clone(), machine.context, machine.config, &cache).await;
            calm(tenant.mount.mkdir(HOME).await);
            calm(tenant.mount.mkdir(&format!("{HOME}/d")).await);
            calm(tenant.mount.process().chmod(HOME, 0o755).await);
            calm(tenant.mount.process().chmod(&format!("{HOME}/d"), 0o750).await);
            let file = calm(tenant.mount.open(&format!("{HOME}/file"), O_RDWR | O_CREAT).await);
            calm(tenant.mount.close(file).await);

            stage.take_snapshot("", "s1").await;
            let mut snapshots = stage.truth.model().now.history.snapshots.clone();
            let (id, snapshot) = snapshots.pop_first().expect("the snapshot was taken");
            change(&tenant, &snapshot).await;

            tenant.undo_to(HOME, id, &snapshot).await.expect("the commands are right");
        }
    });
    program.ends(CONVERGED, "the commands do not end").await;
    stats::count(ARRANGED);
}

/// The model has no times, but must allow `diff` to report their change.
async fn changed_modes(seed: u64) {
    undo_after(seed, async |tenant, _| {
        let process = tenant.mount.process();
        calm(process.chmod(HOME, 0o777).await);
        calm(process.utimens(&format!("{HOME}/file"), Some(1)).await);
        calm(tenant.mount.client.sync_all().await.map_err(|lost| lost.errno));
    })
    .await;
}

/// O23: a directory keeps a tighter default ACL, so that new files stay private. A private directory
/// loses one that only lets a user in.
async fn tightened_default_acl(seed: u64) {
    undo_after(seed, async |tenant, _| {
        let private = acl_with_user(0o700, 1000);
        calm(tenant.mount.set_xattr(HOME, ACLS[1], &private).await);

        let shared = format!("{HOME}/d");
        calm(tenant.mount.set_xattr(&shared, ACLS[1], &acl_with_user(0o750, 1000)).await);

        let asked = snapshots::Asked { deletes: false, reopens: false, is_dry: false };
        let undo = move || snapshots::undo(Path::new(HOME), "s1", asked).map(drop);
        tenant.mount.process().run(true, undo).await.0.expect("no fault strikes");
        if calm(tenant.mount.xattr(HOME, ACLS[1]).await) != Some(private) {
            violation(Oracle::History, "`undo` has removed a tighter default ACL");
        }
        if calm(tenant.mount.xattr(&shared, ACLS[1]).await).is_some() {
            violation(Oracle::History, "`undo` has kept a wider default ACL");
        }
    })
    .await;
}

/// `diff` does not report the new directory, because the second snapshot has it.
async fn retaken_snapshot(seed: u64) {
    undo_after(seed, async |tenant, snapshot| {
        let stage = &tenant.stage;
        calm(tenant.mount.mkdir(&format!("{HOME}/new")).await);

        stage.truth.model().now.history.doomed.insert(snapshot.name.clone());
        stage.insist(about_history("", Kind::Delete(snapshot.name.clone().into()))).await;
        stage.take_snapshot("", "s1").await;
    })
    .await;
}

/// The second mount asks for the session under another host name, which the model must ignore.
async fn session_ended_by_nonce(seed: u64) {
    let (day, stage) = begin(CalmDay::new(seed).options(), &[]).await;
    let program = day.program(1, |machine: Machine| async move {
        let first = machine.mount().await;
        let second = machine.mount().await;
        calm(second.end_dead_session(first.session_nonce()).await);
        second
    });
    program.ends(CONVERGED, "the session does not end").await;

    assert_eq!(stage.truth.model().ended_sessions("c1"), 1);
    stats::count(ARRANGED);
}

/// The drain ends only if the administrator gives up the copies.
async fn drained_region(seed: u64) {
    // The first region has s1 and s4, and the second one only s2.
    let options = CalmDay::new(seed).chunkservers(4).spread(true).clocks_off_ms(50).options();
    let (day, stage) = begin(options, &[Feature::Regions]).await;
    let Day { world, cluster, steps } = &day;
    cluster.set_policy(world, REGIONS[0], false, &[REGIONS[1]]).await.expect("a leader");
    day.program(1, |machine| makes_and_reads(machine, 1));
    steps.wait_for(MADE).await;
    within("ms until a chunk had its copy", CONVERGED, trace::now_ns(), || {
        let has_copy = !replicas(&world.disks("s2")[0]).is_empty();
        has_copy.then_some(()).ok_or("s2 has no replica".to_owned())
    })
    .await;
    cluster.converge(world).await;

    cluster.drain(world, 2).await;
    stage.let_last_server_go().await;
    cluster.empties(world).await;
    stats::count(ARRANGED);
}

/// O7: the server keeps its key, because it could not store a new one. It forgets the removal at its
/// restart, so the administrator must repeat that.
async fn unrecorded_disk_removal(seed: u64) {
    let mut options = CalmDay::new(seed).server_disks(2).options();
    options.damage.victims = 1;
    options.chaos_ms = 4_000;
    // Probes let the server notice that both disks have failed.
    options.monitored = true;
    // Exports give the cluster an identity.
    let (_, stage) = begin(options, &[Feature::ReplacedDisks, Feature::Exports]).await;

    if timeout(CONVERGED * 2, stage.clone().replace_disk(true)).await.is_err() {
        stuck(Oracle::Availability, "the chunkserver does not get its new disk");
    }
    stage.disks_have_credentials().await;
    stats::count(ARRANGED);
}

/// O3: the layout tolerates two losses, but damage must spare one of these copies.
async fn two_copies_on_victims(seed: u64) {
    let mut options = CalmDay::new(seed).chunkservers(4).layout(2, 2).options();
    options.damage = DamageOptions { pause_ms: 20, kinds: vec![DamageKind::Rot], victims: 2 };
    let day = CalmDay::of(options).prepare();
    let Day { world, cluster, steps } = &day;
    let log = Log::watch(world, cluster);
    day.form().await;

    let mut others = world.names(Role::Chunkserver);
    others.retain(|name| !victims(world).contains(name));
    day.kill(&others);
    sleep(world.limits().server_dead).await;
    let program = day.program(1, |machine| makes_and_reads(machine, 1));
    steps.wait_for(MADE).await;

    damage(world.clone(), Arc::new(log.operator(world, cluster)), Duration::from_secs(2)).await;
    steps.reach(REPAIRED);
    program.ends(CONVERGED, "the file is not read").await;
    stats::count(ARRANGED);
}
