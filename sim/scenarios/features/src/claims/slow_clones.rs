//! The clone of a volume takes long, or begins late.
//!
//! Checked: what each function says. Not checked: the content of the clone (`claims`).

use super::driver::{DEADLINE, Driver, clone_of};
use super::{Claims, TOP, about_volume, access};
use crate::everything::Mount;
use mooseng_core::pb::{self, VolumeStage, access_request, admin_call::Call, volume_request::Kind};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::oracles::truth::{CLONED, Truth};
use mooseng_sim_world::plan;
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::newcomers::Identified;
use std::sync::Arc;
use std::time::Duration;

pub const VOLUME_IN_CLONE: Scenario = Scenario {
    name: "volume_in_clone",
    about: "an administrator asks for a volume inside an unfinished clone",
    seeds: 1,
    limit: Duration::from_secs(600),
    must_count: &[CLONED],
    run: |seed| Box::pin(volume_in_clone(seed)),
};

pub const ABANDONED_CLONE: Scenario = Scenario {
    name: "abandoned_clone",
    about: "a clone begins only after its caller has given up",
    run: |seed| Box::pin(abandoned_clone(seed)),
    ..VOLUME_IN_CLONE
};

/// Forms a cluster with a source volume, which client machine 1 keeps mounted.
async fn begin(seed: u64) -> (Day, Arc<Claims>) {
    let day = CalmDay::new(seed).prepare();
    let truth = Truth::new(day.world.limits().trash_time);
    day.world.frames.watch(truth.clone());
    day.cluster.appliers.add(Arc::new(truth.clone()));
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;

    let claims = Claims::new(&day.world, &day.cluster, &truth);
    claims.set_up().await;
    claims.insist(about_volume(&format!("{TOP}/source"), Kind::Create(Default::default()))).await;

    let program = day.program(1, |machine: Machine| async move {
        let mount = Mount::new(machine.mount().await, "");
        calm(mount.mkdir(&format!("{TOP}/source/dir")).await);
        mount
    });
    program.ends(CONVERGED, "the source is not filled").await;
    (day, claims)
}

fn clone_source() -> Call {
    about_volume(&format!("{TOP}/clone"), Kind::Create(clone_of(&format!("{TOP}/source"), None)))
}

fn ready_volumes(claims: &Claims) -> usize {
    claims.all().iter().filter(|claim| claim.row.stage() == VolumeStage::Ready).count()
}

/// O23: the leader refuses, so that the clone equals its source in the end.
async fn volume_in_clone(seed: u64) {
    const INTERRUPTION: &str = "master: clone of a volume interrupted";
    let (day, claims) = begin(seed).await;
    plan::choose_point(INTERRUPTION, Ratio::ALWAYS);
    claims.insist(clone_source()).await;

    let path = format!("{TOP}/clone/inner").into();
    let request = pb::CreateVolumeRequest { path, ..Default::default() };
    let call = access(access_request::Kind::CreateVolume(request));
    if day.cluster.ask(&day.world, call).await.is_ok() {
        violation(Oracle::History, "a volume is made inside an unfinished clone");
    }

    plan::choose_point(INTERRUPTION, Ratio::NEVER);
    claims.come_to_rest().await;
}

/// [`Claims::come_to_rest`] waits for the clone, which would otherwise appear during an audit.
async fn abandoned_clone(seed: u64) {
    let (day, claims) = begin(seed).await;

    let shared = claims.clone();
    let program = day.program(2, move |machine: Machine| {
        let driver = Driver::new(shared.clone(), machine.context, machine.config);
        async move {
            assert_eq!(driver.ask(clone_source()).await, None);
            // Its connection must stay open until the request has arrived.
            driver
        }
    });
    day.world.slow_link("c2", "m1", DEADLINE.as_millis() as u64 * 2);
    program.ends(CONVERGED, "the driver does not give up").await;
    assert_eq!(claims.all().len(), 1, "the clone has not begun");

    claims.come_to_rest().await;
    assert_eq!(ready_volumes(&claims), 2, "the clone has ended");
}
