//! A mount is cut off from all other machines. It truncates a file, gets no answer, and gives up.
//! Its session expires, and another mount rewrites the file before the first one is connected
//! again.
//!
//! Checked: the truncation is not carried out in the mount's next session (invariant B1): the file
//! is as the other mount left it (O3). Not checked: a truncation that reaches the masters in time
//! (`late_truncate`); other faults.

use super::expired_session_writes::{
    CONNECTED, CUT_OFF, EXPIRED, REWRITTEN, SYNCED, WRITTEN_BACK, outlives_its_session,
};
use mooseng_client::{Client, SetAttr};
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{READ_ONLY, READ_WRITE, calm, create, open};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "expired_session_truncate",
    about: "a truncation that was given up is not carried out in another session",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["cuts given up", "files that are as the other mount left them"],
    run: |seed| Box::pin(run(seed)),
};

/// The client gives an operation up after this time, and its session expires later.
const DEADLINE_S: u64 = 4;
const BYTES: usize = 60_000;
/// The length that the truncation asks for.
const SIZE: u64 = 10_000;
const NAME: &str = "file";
/// Bytes that fill the file: at first, then from the mount that is cut off, and at last from the
/// other mount.
const FIRST: u8 = 1;
const LOST: u8 = 2;
const LAST: u8 = 3;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).deadline_s(DEADLINE_S).begin().await;
    let first = day.program(1, cuts_in_vain);
    let other = day.program(2, rewrites);
    outlives_its_session(&day, [first, other]).await;
}

/// Truncates a file while the mount is cut off.
async fn cuts_in_vain(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let (attr, handle) = create(&client, NAME).await;
    calm(client.write(handle, 0, vec![FIRST; BYTES].into()).await);
    calm(client.fsync(handle, false).await);
    let (_, beside) = create(&client, "beside").await;
    machine.steps.reach(SYNCED);
    machine.steps.wait_for(CUT_OFF).await;
    // An operation that gets no answer, so that the truncation waits behind it in the session's
    // stream.
    calm(client.write(beside, 0, vec![LOST; 100].into()).await);
    calm(client.write(handle, 0, vec![LOST; BYTES].into()).await);
    let set = SetAttr { size: Some(SIZE), ..SetAttr::default() };
    let cut = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        client.setattr(InodeId(attr.inode), set).await
    };
    let (_, cut) = tokio::join!(client.fsync(beside, false), cut);
    if cut.is_err() {
        stats::count("cuts given up");
    }
    machine.steps.wait_for(CONNECTED).await;
    let _ = client.fsync(handle, false).await;
    client.release(handle).await;
    client.release(beside).await;
    client
}

/// Rewrites the file when the session of the first mount has expired, and reads it at the end.
async fn rewrites(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    machine.steps.wait_for(EXPIRED).await;
    let handle = open(&client, NAME, READ_WRITE).await;
    calm(client.write(handle, 0, vec![LAST; BYTES].into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
    machine.steps.reach(REWRITTEN);
    machine.steps.wait_for(WRITTEN_BACK).await;
    let handle = open(&client, NAME, READ_ONLY).await;
    let found = calm(client.read(handle, 0, BYTES).await).concat();
    if found != [LAST; BYTES] {
        let len = found.len();
        let byte = found.first();
        let was = format!("the file was rewritten with {BYTES} bytes of {LAST}");
        violation(
            Oracle::Durability,
            format!("{was}, and now has {len} bytes, the first one {byte:?}"),
        );
    }
    stats::count("files that are as the other mount left them");
    client.release(handle).await;
    client
}
