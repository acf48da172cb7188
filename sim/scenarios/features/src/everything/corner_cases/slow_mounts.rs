//! A mount is silent for longer than the leader waits for a flush.
//!
//! Checked: what each function says. Not checked: a snapshot while a session expires (`mounts`).

use super::begin_with_identity;
use crate::claims::{about_volume, clone_of};
use crate::everything::coincidences::{self, ARRANGED};
use crate::everything::mount::Mount;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::pb::{self, admin_call::Call, volume_request::Kind};
use mooseng_namespace::account;
use mooseng_namespace::tables::Events;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, silence_client};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Options;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const QUOTA: Scenario = Scenario {
    name: "quota_beside_slow_mount",
    about: "a quota is set while a silent mount has closed files that the masters lack",
    run: |seed| Box::pin(quota(seed)),
    ..coincidences::SCENARIO
};

pub const CLONE: Scenario = Scenario {
    name: "clone_beside_slow_mount",
    about: "a volume is cloned while a silent mount has closed files that the masters lack",
    run: |seed| Box::pin(clone(seed)),
    ..coincidences::SCENARIO
};

pub const CLONE_DURING_EXPIRY: Scenario = Scenario {
    name: "clone_during_expiry",
    about: "a clone waits for two mounts of one host, and the session of one expires",
    run: |seed| Box::pin(clone_during_expiry(seed)),
    ..coincidences::SCENARIO
};

pub const QUOTA_BETWEEN_TERMS: Scenario = Scenario {
    name: "quota_between_terms",
    about: "a leader that waits to enforce a quota returns after another one has changed it",
    run: |seed| Box::pin(quota_between_terms(seed)),
    ..coincidences::SCENARIO
};

pub const SNAPSHOTS: Scenario = Scenario {
    name: "snapshots_beside_slow_mount",
    about: "many snapshots wait for one silent mount at once",
    run: |seed| Box::pin(snapshots(seed)),
    ..coincidences::SCENARIO
};

const VOLUME: &str = "/source";
const FILES: usize = 10;
/// Longer than the leader waits for a flush.
const SILENCE: Duration = Duration::from_secs(8);

const READY: u8 = 1;
const SILENCED: u8 = 2;
const CLOSED: u8 = 3;
const RECONNECTED: u8 = 4;

/// A day whose sessions outlast the [`SILENCE`].
fn long_sessions(seed: u64) -> CalmDay {
    CalmDay::new(seed).production_limits()
}

/// Forms a cluster with a volume.
async fn begin(plan: CalmDay) -> Day {
    let (day, _) = begin_with_identity(plan).await;

    let creation = about_volume(VOLUME, Kind::Create(Default::default()));
    day.cluster.ask(&day.world, creation).await.expect("a leader");
    day
}

/// Closes files while the masters are out of reach, and syncs them afterwards.
async fn close_files(mut machine: Machine) -> Mount {
    Arc::make_mut(&mut machine.config.limits).inodes_held_max = 100;
    let mut mount = coincidences::with_kernel(&machine).await;
    calm(mount.mkdir(&format!("{VOLUME}/dir")).await);
    calm(mount.mkdir(&format!("{VOLUME}/dir/leased")).await);
    calm(mount.client.sync_all().await.map_err(|lost| lost.errno));
    calm(mount.mkdir(&format!("{VOLUME}/dir/fresh")).await);
    machine.steps.reach(READY);

    machine.steps.wait_for(SILENCED).await;
    for number in 0..FILES {
        let file =
            calm(mount.open(&format!("{VOLUME}/dir/fresh/{number}"), O_RDWR | O_CREAT).await);
        calm(mount.write(file, 0, &Bytes::from_static(b"closed")).await);
        calm(mount.close(file).await);
    }
    machine.steps.reach(CLOSED);

    machine.steps.wait_for(RECONNECTED).await;
    if let Err(lost) = mount.client.sync_all().await {
        violation(Oracle::Quotas, format!("a slow mount has lost closed files: {lost}"));
    }
    mount
}

/// Makes the call while the mount is silent. It may outlast the silence.
async fn ask_during_silence(day: &Day, call: Call) {
    day.steps.wait_for(READY).await;
    silence_client(&day.world);
    day.steps.reach(SILENCED);
    day.steps.wait_for(CLOSED).await;

    let reconnect = async {
        sleep(SILENCE).await;
        day.world.no_holes();
        day.steps.reach(RECONNECTED);
    };
    let (answer, ()) = tokio::join!(biased; day.cluster.ask(&day.world, call), reconnect);
    answer.expect("a leader");
}

/// O22: the quota loses no closed file, and becomes strict afterwards.
async fn quota(seed: u64) {
    let day = begin(long_sessions(seed)).await;
    let program = day.program(1, close_files);

    let request = pb::QuotaRequest { inodes: Some(6), ..Default::default() };
    ask_during_silence(&day, Call::Quota(request)).await;
    program.ends(CONVERGED, "the mount does not sync").await;

    let bound = day.world.limits().session_ttl + Duration::from_secs(10);
    within("ms until a quota was strict", bound, trace::now_ns(), || {
        let row = account(&day.cluster.leader_view(&day.world)?, 0).expect("tables");
        if row.lenient { Err("the quota is still lenient".to_owned()) } else { Ok(()) }
    })
    .await;
    stats::count(ARRANGED);
}

/// O23: the clone has the files that were closed before the command.
async fn clone(seed: u64) {
    let day = begin(long_sessions(seed)).await;
    let program = day.program(1, |machine: Machine| async move {
        let mut mount = close_files(machine).await;
        sleep(Duration::from_secs(5)).await;

        let names = mount.list("/clone/dir/fresh").await;
        if names.as_ref().map(Vec::len) != Ok(FILES) {
            violation(Oracle::History, format!("a clone has {names:?} of {FILES} closed files"));
        }
    });

    ask_during_silence(&day, about_volume("/clone", Kind::Create(clone_of(VOLUME, None)))).await;
    program.ends(CONVERGED, "the clone is not read").await;
    stats::count(ARRANGED);
}

/// O22: the second quota stays lenient while the silent mount's session lives.
async fn quota_between_terms(seed: u64) {
    let day = begin(long_sessions(seed).masters(3).clocks_off_ms(0).latency_us(100, 500)).await;
    let program = day.program(1, |machine: Machine| async move { machine.mount().await });
    program.ends(CONVERGED, "no mount begins").await;
    let set_beside_silent_mount = async |inodes| {
        silence_client(&day.world);
        let request = pb::QuotaRequest { inodes: Some(inodes), ..Default::default() };
        day.cluster.ask(&day.world, Call::Quota(request)).await.expect("a leader");
    };

    let first_leader = day.leader().await;
    set_beside_silent_mount(1_000).await;
    day.world.no_holes();
    sleep(day.world.limits().session_ttl - Duration::from_secs(30)).await;

    day.hand_over(&day.followers()[0]).await;
    sleep(Duration::from_secs(3)).await;
    set_beside_silent_mount(6).await;
    // Until then the silent mount makes this leader seem better connected than the others.
    sleep(Duration::from_secs(10)).await;
    day.hand_over(&first_leader).await;

    sleep(Duration::from_secs(25)).await;
    if !account(&day.cluster.calm_view(&day.world), 0).expect("tables").lenient {
        violation(Oracle::Quotas, "a quota is strict before a live mount has heard of it");
    }
    stats::count(ARRANGED);
}

/// O23: an event says that the clone may lack the changes of the expired mount.
async fn clone_during_expiry(seed: u64) {
    let options = Options { monitored: true, ..CalmDay::new(seed).clients(2).options() };
    let day = begin(CalmDay::of(options)).await;
    for number in [1, 2] {
        let program = day.program(number, |mut machine: Machine| async move {
            "c1".clone_into(&mut machine.config.host);
            machine.mount().await
        });
        program.ends(CONVERGED, "no mount begins").await;
    }

    silence_client(&day.world);
    sleep(day.world.limits().session_ttl - Duration::from_secs(3)).await;
    let creation = about_volume("/clone", Kind::Create(clone_of(VOLUME, None)));
    day.cluster.ask(&day.world, creation).await.expect("a leader");

    within("ms until a clone named a mount", CONVERGED, trace::now_ns(), || {
        let view = day.cluster.leader_view(&day.world)?;
        let mut problems = view.range::<Events>(&0, None).flatten().filter_map(|it| it.1.problem);
        let is_named = problems.any(|problem| problem.check == "clone_lacks_changes");
        is_named.then_some(()).ok_or("no event names the expired mount".to_owned())
    })
    .await;
    stats::count(ARRANGED);
}

/// O7: the snapshots share one wait, and each names the mount.
async fn snapshots(seed: u64) {
    let day = begin(long_sessions(seed)).await;
    let program = day.program(1, |machine: Machine| async move { machine.mount().await });
    program.ends(CONVERGED, "no mount begins").await;
    silence_client(&day.world);

    let take = async |number: u64| {
        sleep(Duration::from_millis(number * 100)).await;
        coincidences::take(&day, &format!("snapshot-{number}")).await
    };
    match tokio::time::timeout(SILENCE, join_all((0..8).map(take))).await {
        Ok(all) if all.iter().all(|silent| *silent == ["c1"]) => stats::count(ARRANGED),
        other => violation(Oracle::Availability, format!("the snapshots end with {other:?}")),
    }
}
