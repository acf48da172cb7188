//! While the masters are down, a program truncates a file that has uncommitted bytes, and gives up.
//! The masters may carry out the truncation when they are back.
//!
//! Checked: the file is as it was before the truncation or as it is after it, and no mixture of
//! both. Bytes that were written after the truncation are there (O3). Not checked: other faults.

use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "late_truncate",
    about: "a truncation that was given up is carried out later, in its order among the writes",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["cuts given up", "cuts carried out all the same"],
    run: |seed| Box::pin(run(seed)),
};

const DEADLINE_S: u64 = 4;
const BYTES: usize = 60_000;
// Steps of the scenario: the file is synced; the masters are down; the truncation is given up.
const MADE: u8 = 1;
const AWAY: u8 = 2;
const GIVEN_UP: u8 = 3;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).deadline_s(DEADLINE_S).begin().await;
    let Day { world, cluster, steps } = &day;
    let program = day.program(1, cuts_and_reads);
    steps.wait_for(MADE).await;
    let masters = world.names(Role::Master);
    day.kill(&masters);
    steps.reach(AWAY);
    steps.wait_for(GIVEN_UP).await;
    day.restart(&masters).await;
    program.ends(CONVERGED, "the file is not synced").await;
    cluster.converge(world).await;
}

/// Truncates a file, and checks what another mount reads of it.
async fn cuts_and_reads(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let Cut { ino, whole, cut } = cut_in_vain(&client, &machine).await;
    let reader = machine.mount().await;
    let handle = calm(reader.open(ino, READ_ONLY).await);
    let found = calm(reader.read(handle, 0, BYTES).await).concat();
    if found == cut {
        stats::count("cuts carried out all the same");
    } else if found != whole {
        violation(
            Oracle::Durability,
            format!("the file has {} bytes: it is neither whole nor truncated", found.len()),
        );
    }
    client
}

/// A file after a truncation that was given up.
struct Cut {
    ino: InodeId,
    /// Its content if the masters have not carried out the truncation.
    whole: Vec<u8>,
    /// Its content if they have.
    cut: Vec<u8>,
}

/// Truncates a file with uncommitted bytes while the masters are down. Then writes to it once more,
/// and syncs it.
async fn cut_in_vain(client: &Arc<Client>, machine: &Machine) -> Cut {
    let mut rng = machine.rng("cut");
    let (attr, handle) = create(client, "file").await;
    let ino = InodeId(attr.inode);
    let mut whole = vec![1; BYTES];
    calm(client.write(handle, 0, whole.clone().into()).await);
    calm(client.fsync(handle, false).await);
    machine.steps.reach(MADE);
    machine.steps.wait_for(AWAY).await;
    // The uncommitted bytes lie on both sides of the new end, or behind it.
    let size = rng.range(10_000, 30_000) as usize;
    let from = rng.range(20_000, 40_000) as usize;
    let to = 50_000;
    calm(client.write(handle, from as u64, vec![2; to - from].into()).await);
    whole[from..to].fill(2);
    let mut cut = whole[..size].to_vec();
    let set = SetAttr { size: Some(size as u64), ..SetAttr::default() };
    if client.setattr(ino, set).await.is_ok() {
        whole = cut.clone();
    } else {
        stats::count("cuts given up");
    }
    // These bytes are written after the truncation, and must be there whether it is carried out or
    // not.
    let from = size + 1_000;
    let to = size + 2_000;
    calm(client.write(handle, from as u64, vec![3; to - from].into()).await);
    for content in [&mut whole, &mut cut] {
        content.resize(content.len().max(to), 0);
        content[from..to].fill(3);
    }
    machine.steps.reach(GIVEN_UP);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
    Cut { ino, whole, cut }
}
