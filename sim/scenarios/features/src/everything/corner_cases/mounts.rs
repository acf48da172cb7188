//! A mount loses its session at an awkward moment.
//!
//! Checked: what each function says. Not checked: what becomes of its locks and unsynced bytes
//! (`everything`).

use super::begin_with_identity;
use crate::everything::coincidences::{self, ARRANGED, with_kernel};
use bytes::Bytes;
use mooseng_core::pb::{
    self, UnsavedFate, access_request::Kind, admin_answer::Answer, admin_call::Call,
};
use mooseng_sim_support::admin_calls::evict;
use mooseng_sim_support::calm_day::{CalmDay, Machine, silence_client};
use mooseng_sim_support::files::{calm, create, written};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::mounts::{connect_to, upgrade};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{plan, stats};
use mooseng_wire::{Call as _, calls};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

pub const SLOW_FAILED_TAKEOVER: Scenario = Scenario {
    name: "slow_failed_takeover",
    about: "a successor dies, and the session expires before the old process takes the mount back",
    run: |seed| Box::pin(slow_failed_takeover(seed)),
    ..coincidences::SCENARIO
};

pub const REFUSED_WRITER: Scenario = Scenario {
    name: "refused_writer",
    about: "a program writes to an open file after the export of its mount was removed",
    run: |seed| Box::pin(refused_writer(seed)),
    ..coincidences::SCENARIO
};

pub const TAKEOVER_BESIDE_RESCUE: Scenario = Scenario {
    name: "takeover_beside_rescue",
    about: "a new process wants a mount whose unsaved file has no room for its rescue",
    run: |seed| Box::pin(takeover_beside_rescue(seed)),
    ..coincidences::SCENARIO
};

pub const TAKEOVER_AFTER_FAILURE: Scenario = Scenario {
    name: "takeover_after_failure",
    about: "a new process takes a mount over after a write-back of an open file has failed",
    run: |seed| Box::pin(takeover_after_failure(seed)),
    ..coincidences::SCENARIO
};

pub const EXPIRY_DURING_SNAPSHOT: Scenario = Scenario {
    name: "expiry_during_snapshot",
    about: "the session of a silent mount expires while a snapshot waits for it",
    run: |seed| Box::pin(expiry_during_snapshot(seed)),
    ..coincidences::SCENARIO
};

pub const QUOTA_DURING_OUTAGE: Scenario = Scenario {
    name: "quota_during_outage",
    about: "a mount resumes its session below a quota that was set while it was cut off",
    run: |seed| Box::pin(quota_during_outage(seed)),
    ..coincidences::SCENARIO
};

/// O7: the mount works again, in a new session.
async fn slow_failed_takeover(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    masters_know_rules(&day).await;

    let program = day.program(1, |machine: Machine| async move {
        let mount = with_kernel(&machine).await;
        let kernel = mount.kernel.as_ref().expect("the mount has a kernel");
        let session_ttl = machine.config.limits.session_ttl;

        let settings = (&machine.context, &machine.config, "");
        let is_back = upgrade(settings, kernel, |_| {}, Some(session_ttl * 3 / 2)).await;
        assert!(is_back, "nothing hinders the handover");

        sleep(session_ttl / 2).await;
        calm(mount.mkdir("/later").await);
    });
    program.ends(CONVERGED, "the old process does not take the mount back").await;
    stats::count(ARRANGED);
}

/// O7: the sync fails at once, because the mount will not get another session.
async fn refused_writer(seed: u64) {
    const EXPORT: &str = "removed";
    const OPENED: u8 = 1;
    const REFUSED: u8 = 2;
    let (day, administrator) = begin_with_identity(CalmDay::new(seed).deadline_s(120)).await;
    let export = Some(pb::ExportRow { name: EXPORT.to_owned(), ..Default::default() });
    let creation = pb::CreateExportRequest { export, ..Default::default() };
    administrator.run(Kind::CreateExport(creation)).await;

    let program = day.program(1, |machine: Machine| async move {
        let client = connect_to(&machine.context, &machine.config, EXPORT).await;
        let (_, handle) = create(&client, "file").await;
        calm(client.fsync(handle, false).await);
        machine.steps.reach(OPENED);

        machine.steps.wait_for(REFUSED).await;
        let write = client.write(handle, 0, written("file").into()).await;
        if write.and(client.fsync(handle, false).await).is_ok() {
            violation(Oracle::AccessControl, "a mount without an export syncs a file");
        }
    });
    day.steps.wait_for(OPENED).await;
    let removal = pb::RemoveExportRequest { name: EXPORT.to_owned(), now: true };
    administrator.run(Kind::RemoveExport(removal)).await;
    sleep(day.world.limits().session_ttl / 2).await;

    day.steps.reach(REFUSED);
    program.ends(Duration::from_secs(10), "the sync of a refused mount does not fail").await;
    stats::count(ARRANGED);
}

/// O7: the old process refuses soon, and keeps the file until there is room. O21: its successor still
/// reports the rescue.
async fn takeover_beside_rescue(seed: u64) {
    const CREATED: u8 = 1;
    const LIMITED: u8 = 2;
    const WRITTEN: u8 = 3;
    const EVICTED: u8 = 4;
    const REFUSED: u8 = 5;
    let day = CalmDay::new(seed).begin().await;
    masters_know_rules(&day).await;
    let limit_inodes = async |inodes| {
        let request = pb::QuotaRequest { inodes: Some(inodes), ..Default::default() };
        day.cluster.ask(&day.world, Call::Quota(request)).await.expect("a leader");
    };

    let program = day.program(1, |mut machine: Machine| async move {
        Arc::make_mut(&mut machine.config.limits).dirty_age_max = Duration::from_secs(60);
        let mut mount = with_kernel(&machine).await;
        let file = calm(mount.open("/file", O_RDWR | O_CREAT).await);
        calm(mount.fsync(file).await);
        machine.steps.reach(CREATED);

        machine.steps.wait_for(LIMITED).await;
        calm(mount.write(file, 0, &Bytes::from_static(b"unsaved")).await);
        machine.steps.reach(WRITTEN);

        machine.steps.wait_for(EVICTED).await;
        assert!(mount.fsync(file).await.is_err(), "the bytes have lost their session");
        let kernel = mount.kernel.as_ref().expect("the mount has a kernel");
        let settings = (&machine.context, &machine.config, "");
        let refusal = timeout(Duration::from_secs(20), upgrade(settings, kernel, |_| {}, None));
        if refusal.await != Ok(false) {
            violation(Oracle::Availability, "a takeover is not refused beside an unsaved file");
        }
        machine.steps.reach(REFUSED);

        while !upgrade(settings, kernel, |_| {}, None).await {}
        assert_eq!(calm(mount.list("").await), [".mooseng-rescued-0", "file"]);
        mount
    });
    day.steps.wait_for(CREATED).await;
    limit_inodes(1).await;
    day.steps.reach(LIMITED);

    day.steps.wait_for(WRITTEN).await;
    evict(&day, "c1").await;
    day.steps.reach(EVICTED);

    day.steps.wait_for(REFUSED).await;
    limit_inodes(100).await;
    program.ends(CONVERGED, "the mount is not taken over after the rescue").await;

    sleep(Duration::from_secs(10)).await;
    let status = day.cluster.ask(&day.world, Call::Status(Default::default())).await;
    let Ok(Answer::Status(status)) = status else { panic!("no leader answers: {status:?}") };
    let reports = status.mounts.iter().filter_map(|mount| mount.report.as_ref());
    if !reports.flat_map(|report| &report.unsaved).any(|it| it.fate() == UnsavedFate::Rescued) {
        violation(Oracle::Monitoring, "the rescued file is not reported after the takeover");
    }
    stats::count(ARRANGED);
}

/// O11: the successor reports the error that its predecessor has owed.
async fn takeover_after_failure(seed: u64) {
    const FAILURE: &str = "client: write-back fails";
    let day = CalmDay::new(seed).begin().await;
    masters_know_rules(&day).await;

    let program = day.program(1, |machine: Machine| async move {
        let mut mount = with_kernel(&machine).await;
        let file = calm(mount.open("/file", O_RDWR | O_CREAT).await);
        plan::choose_point(FAILURE, Ratio::ALWAYS);
        calm(mount.write(file, 0, &vec![1; 70_000].into()).await);
        while mount.client.stats().failed_writebacks == 0 {
            sleep(Duration::from_millis(100)).await;
        }
        plan::choose_point(FAILURE, Ratio::NEVER);

        let kernel = mount.kernel.as_ref().expect("the mount has a kernel");
        while !upgrade((&machine.context, &machine.config, ""), kernel, |_| {}, None).await {}
        if mount.fsync(file).await.is_ok() {
            violation(Oracle::ErrorReporting, "a successor does not report a failed write-back");
        }
    });
    program.ends(CONVERGED, "the mount is not taken over").await;
    stats::count(ARRANGED);
}

/// O23: the command names the mount, which may resume its session and commit older changes.
async fn expiry_during_snapshot(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, |machine: Machine| async move { machine.mount().await });
    program.ends(CONVERGED, "no mount begins").await;

    silence_client(&day.world);
    sleep(day.world.limits().session_ttl - Duration::from_secs(3)).await;
    if coincidences::take(&day, "late").await != ["c1"] {
        violation(Oracle::History, "a snapshot does not name a mount that has expired meanwhile");
    }
    stats::count(ARRANGED);
}

/// O22: the new quota refuses calls, and takes back none that has succeeded.
async fn quota_during_outage(seed: u64) {
    const WRITTEN: u8 = 1;
    const RECONNECTED: u8 = 2;
    let day = CalmDay::new(seed).begin().await;
    masters_know_rules(&day).await;

    let program = day.program(1, |mut machine: Machine| async move {
        let limits = Arc::make_mut(&mut machine.config.limits);
        limits.dirty_age_max = Duration::from_secs(60);
        limits.inodes_held_max = 100;
        let mut mount = with_kernel(&machine).await;
        let file = calm(mount.open("/file", O_RDWR | O_CREAT).await);
        calm(mount.fsync(file).await);
        sleep(Duration::from_secs(2)).await;
        calm(mount.write(file, 0, &Bytes::from_static(b"unsaved")).await);
        machine.steps.reach(WRITTEN);

        machine.steps.wait_for(RECONNECTED).await;
        calm(mount.fsync(file).await);
        calm(mount.mkdir("/dir").await);
        for number in 0..10 {
            let _ = mount.mkdir(&format!("/dir/{number}")).await;
        }
        if let Err(lost) = mount.client.sync_all().await {
            violation(Oracle::Quotas, format!("a resumed session has promised too much: {lost}"));
        }
    });
    day.steps.wait_for(WRITTEN).await;
    silence_client(&day.world);
    sleep(day.world.limits().session_ttl * 3 / 2).await;
    let quota = pb::QuotaRequest { inodes: Some(6), ..Default::default() };
    day.cluster.ask(&day.world, Call::Quota(quota)).await.expect("a leader");

    day.world.frames.deafen("c1", calls::Watch::METHOD, Duration::from_secs(6));
    day.world.no_holes();
    day.steps.reach(RECONNECTED);
    program.ends(CONVERGED, "the mount does not resume its session").await;
    stats::count(ARRANGED);
}
