//! A mount loses its session at an awkward moment.
//!
//! Checked: what each function says. Not checked: what becomes of its locks and unsynced bytes
//! (`everything`).

use super::begin_with_identity;
use crate::everything::coincidences::{self, ARRANGED, with_kernel};
use mooseng_core::pb::{self, access_request::Kind};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{calm, create, written};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::full::{connect_to, upgrade};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;
use tokio::time::sleep;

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
