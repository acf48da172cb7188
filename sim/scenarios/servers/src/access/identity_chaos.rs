//! `cluster_chaos` and `damage_chaos` in a cluster that refuses strangers, and whose administrator
//! keeps rotating its root and ticket keys. In a third of the runs the cluster begins in clear, and
//! gets its identity during the faults.
//!
//! Checked: all that `cluster_chaos` checks, so no process is locked out and no program gets an
//! error from a rotation. Not checked: that strangers get nothing (`export_rights`, `old_keys`).

use crate::chaos::cluster_chaos;
use crate::chaos::damage_chaos;
use mooseng_core::pb::{Credential, EmptyRow, NodeRole, access_request::Kind};
use mooseng_core::seam;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::world::{Role, World};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "identity_chaos",
    about: "a cluster stores files through faults while it gets its identity and rotates its root",
    seeds: 12,
    limit: Duration::from_secs(600),
    must_count: &[
        stats::FSYNCS,
        "blocks checked",
        "processes admitted",
        "roots rotated",
        "identities enforced",
    ],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let options = if seed % 5 < 2 {
        damage_chaos::options(seed)
    } else {
        cluster_chaos::options(seed).with_disks()
    };
    let identified =
        if seed.is_multiple_of(3) { Identified::Later } else { Identified::FromTheStart };
    cluster_chaos::work_with(options, |world, cluster| {
        seam::spawn(administer(
            world.clone(),
            Administrator::of(world, cluster, identified),
            identified,
        ));
    })
    .await;
}

async fn administer(world: Arc<World>, administrator: Administrator, identified: Identified) {
    let mut rng = world.rng("administrator");
    let mut pause = || tokio::time::sleep(Duration::from_millis(rng.range(50, 4_000)));
    while world.names(Role::Client).is_empty() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let create = Kind::CreateAuthority(Credential::draw(NodeRole::Tool).public_key());
    let mut first =
        vec![(Kind::Enforce(EmptyRow {}), "identities enforced"), (create, "identities created")];
    first.retain(|_| identified == Identified::Later);
    loop {
        pause().await;
        if world.frames.is_quiet() {
            return;
        }
        let (command, counter) =
            first.last().cloned().unwrap_or((Kind::Rotate(EmptyRow {}), "roots rotated"));
        if administrator.attempt(command).await.is_ok() {
            stats::count(counter);
            first.pop();
        }
    }
}
