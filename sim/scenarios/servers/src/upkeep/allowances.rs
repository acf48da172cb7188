//! A mount writes small files below a roomy quota. Then it closes one while the chunkservers stand
//! still, and another mount takes all the room that is left.
//!
//! Checked (O22): the quota makes few calls wait; the closed file keeps its room, also if it is
//! written again; an idle mount gives its allowance back, and asks no more. Not checked: many
//! mounts, and faults (`quotas`).

use super::load::PATIENCE;
use mooseng_client::Client;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{FILE_BYTES, calm, create, make, read, written};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "allowances",
    about: "a mount answers early below a quota, and what it has promised keeps its room",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 40;

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .production_limits()
        .latency_us(1_000, 2_000)
        .clocks_off_ms(50)
        .begin()
        .await;
    masters_know_rules(&day).await;
    super::insist(
        &day,
        Call::Quota(pb::QuotaRequest { bytes: Some(2 << 20), ..Default::default() }),
    )
    .await;
    day.program(1, promises).ends(PATIENCE, "the mounts do not finish").await;
    sleep(Duration::from_secs(30)).await;
    super::rests(&day, 10, 2).await;
    let promised =
        mooseng_namespace::account(&day.cluster.calm_view(&day.world), 0).expect("tables").promised;
    if promised.unwrap_or_default() != pb::Amount::ZERO {
        violation(Oracle::Quotas, format!("{promised:?} stay promised to idle mounts"));
    }
}

/// Writes a file. Returns whether its close has waited for the masters.
async fn store(client: &Arc<Client>, name: &str) -> bool {
    let (_, handle) = create(client, name).await;
    calm(client.write(handle, 0, written(name).into()).await);
    let began_ns = trace::now_ns();
    calm(client.flush(handle).await);
    let has_waited = trace::now_ns() - began_ns >= 2_000_000;
    client.release(handle).await;
    has_waited
}

/// Closes a descriptor of a new file, and at once writes more through its duplicate. The quota
/// refuses that, sooner or later.
async fn extend(client: Arc<Client>, name: &str) {
    let (_, handle) = create(&client, name).await;
    calm(client.write(handle, 0, written(name).into()).await);
    calm(client.flush(handle).await);
    let _ = client.write(handle, FILE_BYTES as u64, vec![1; 400_000].into()).await;
    let _ = client.flush(handle).await;
    client.release(handle).await;
}

async fn promises(mut machine: Machine) -> [Arc<Client>; 2] {
    // The seed may have drawn a mount that holds no leases, and so answers nothing early.
    Arc::make_mut(&mut machine.config.limits).inodes_held_max = 1_000;
    let client = machine.mount().await;
    let other = machine.mount().await;
    let world = machine.world();
    let len = FILE_BYTES as u64;
    let mut waits = 0;
    make(&other, "filler").await;
    let (_, filler) = create(&other, "filler").await;
    sleep(Duration::from_secs(5)).await;
    for nth in 0..FILES {
        waits += usize::from(store(&client, &nth.to_string()).await);
        sleep(Duration::from_millis(20)).await;
    }
    if waits > FILES / 4 {
        violation(Oracle::Quotas, format!("{waits} of {FILES} closes wait below a roomy quota"));
    }
    world.names(Role::Chunkserver).iter().for_each(|name| world.pause(name));
    store(&client, "promised").await;
    let extends = mooseng_core::seam::spawn(extend(client.clone(), "extended"));
    // The mount has asked for a smaller allowance by then.
    sleep(Duration::from_millis(2_500)).await;
    let mut size = len;
    for piece in (0..9).chain((0..9).rev()).map(|nth| len << nth) {
        size += other.clone_range((filler, 0), (filler, size), piece, false).await.unwrap_or(0);
    }
    world.names(Role::Chunkserver).iter().for_each(|name| world.resume(name));
    extends.await.expect("the write ends");
    calm(client.sync_all().await.map_err(|lost| lost.errno));
    read(&other, "promised").await;
    read(&other, "extended").await;
    [client, other]
}
