//! A new leader has got no Watch from any mount yet, so each change must wait until their old shares
//! have lapsed. One mount makes a change, and opens a file meanwhile.
//!
//! Checked (O7): the pin of that file does not wait behind the change, because a removed file
//! lingers only briefly. Not checked: other faults.

use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_namespace::tables::Pins;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm, make};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use mooseng_wire::{Call, calls};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "pin_after_election",
    about: "a mount pins an open file while its change waits for the shares of a former leader",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["pins checked"],
    run: |seed| Box::pin(run(seed)),
};

/// Steps of the scenario: the file exists; the master leads again; the file is open.
const MADE: u8 = 1;
const ELECTED: u8 = 2;
const OPENED: u8 = 3;

const PINNED_WITHIN: Duration = Duration::from_secs(1);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).shares(true).latency_us(100, 1_000).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, change_and_open);
    day.steps.wait_for(MADE).await;

    let masters = day.world.names(Role::Master);
    day.world.frames.deafen(&masters[0], calls::Watch::METHOD, Duration::from_secs(5));
    day.kill(&masters);
    day.restart(&masters).await;
    day.cluster.has_quorum(&day.world, CONVERGED).await;
    day.steps.reach(ELECTED);

    day.steps.wait_for(OPENED).await;
    sleep(PINNED_WITHIN).await;
    if day.cluster.calm_view(&day.world).range::<Pins>(&Default::default(), None).count() == 0 {
        violation(Oracle::Availability, format!("an open file has no pin after {PINNED_WITHIN:?}"));
    }
    stats::count("pins checked");
    program.ends(CONVERGED, "the change does not end").await;
}

async fn change_and_open(machine: Machine) -> [Arc<Client>; 2] {
    let other = machine.mount().await;
    make(&other, "file").await;
    let client = machine.mount().await;
    let file = InodeId(calm(client.lookup(ROOT, b"file").await).inode);
    // A pin of the file's creator ends meanwhile.
    sleep(Duration::from_secs(2)).await;
    machine.steps.reach(MADE);

    machine.steps.wait_for(ELECTED).await;
    client.drop_caches();
    calm(client.open(file, READ_WRITE).await);
    machine.steps.reach(OPENED);
    calm(client.setattr(ROOT, SetAttr { mode: Some(0o700), ..SetAttr::default() }).await);
    [client, other]
}
