//! One mount changes a file's mode again and again, while a second mount polls the mode. Half of
//! the answers to queries are delayed.
//!
//! Checked: once the time to live of attributes is over, every mount shows a change (O1). Not
//! checked: what the kernel caches by itself (`programs`).

use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{calm, make};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "attribute_age",
    about: "a mount sees the changes of another one in time, although answers are late",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["changes seen by another mount"],
    run: |seed| Box::pin(run(seed)),
};

const FILE: &str = "file";
/// The modes are 1, 2, 3 and so on.
const CHANGES: u32 = 150;
/// The longest pause between two changes, milliseconds.
const PAUSE_MS: u64 = 1_500;
/// The reader's polling interval.
const LOOKS_EVERY: Duration = Duration::from_millis(7);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).late_frames("Query").begin().await;
    let program = day.program(1, changes_and_looks);
    program.ends(4 * CONVERGED, "the changes do not end").await;
}

async fn changes_and_looks(machine: Machine) -> [Arc<Client>; 2] {
    let writer = machine.mount().await;
    let reader = machine.mount().await;
    make(&writer, FILE).await;
    let inode = InodeId(calm(reader.lookup(ROOT, FILE.as_bytes()).await).inode);
    // When each change was complete, nanoseconds.
    let done = RefCell::new(Vec::new());
    let ttl = machine.config.limits.attr_ttl;
    tokio::join!(change(&writer, inode, &done, machine.rng("changes")), async {
        while done.borrow().len() < CHANGES as usize {
            look(&reader, inode, &done, ttl).await;
            tokio::time::sleep(LOOKS_EVERY).await;
        }
    });
    [writer, reader]
}

async fn change(client: &Arc<Client>, inode: InodeId, done: &RefCell<Vec<u64>>, mut rng: Rng) {
    for mode in 1..=CHANGES {
        calm(client.setattr(inode, SetAttr { mode: Some(mode), ..SetAttr::default() }).await);
        done.borrow_mut().push(trace::now_ns());
        tokio::time::sleep(Duration::from_millis(rng.below(PAUSE_MS))).await;
    }
}

/// O1: the mode that the reader sees is stale by at most `ttl`.
async fn look(client: &Arc<Client>, inode: InodeId, done: &RefCell<Vec<u64>>, ttl: Duration) {
    let seen_since = trace::now_ns().saturating_sub(ttl.as_nanos() as u64);
    let least = done.borrow().partition_point(|at| *at <= seen_since) as u32;
    let found = calm(client.getattr(inode).await).mode & 0o7777;
    // Before the first change the mode is that of a new file.
    if least > 0 && !(least..=CHANGES).contains(&found) {
        violation(
            Oracle::Linearizability,
            format!("mode {found} is shown {ttl:?} after it became {least}"),
        );
    }
    if least > 0 {
        stats::count("changes seen by another mount");
    }
}
