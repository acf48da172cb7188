//! A file with capabilities is truncated or written, and then its capabilities are removed.
//!
//! Checked: the mount and the model agree that the change has already removed them (O1). Not
//! checked: faults.

use super::client_model::empty_model;
use super::mounts_in_turns::carry_out;
use mooseng_core::ids::ROOT;
use mooseng_core::posix::CAPABILITY;
use mooseng_proptests::{App, FsOp, Kind};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "capabilities",
    about: "a truncation and an uncommitted write each remove a file's capabilities",
    seeds: 1,
    limit: Duration::from_secs(120),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clocks_off_ms(50).begin().await;
    masters_know_rules(&day).await;
    day.program(1, change_file).ends(Duration::from_secs(60), "the operations do not end").await;
}

async fn change_file(machine: Machine) -> App {
    let mut app = App::new(machine.mount().await);
    let mut model = empty_model();
    let ino = 2;
    let handle = 1;

    let create = FsOp::Create {
        parent: ROOT.get(),
        name: b"file".into(),
        ino,
        kind: Kind::Regular,
        mode: 0o755,
        uid: 0,
        gid: 0,
        target: Vec::new(),
    };
    carry_out(&mut app, &mut model, &create).await;
    carry_out(&mut app, &mut model, &FsOp::Open { client: 0, ino, handle }).await;

    let set = FsOp::Setxattr { ino, name: CAPABILITY.into(), value: vec![1], flags: 0 };
    let remove = FsOp::Removexattr { ino, name: CAPABILITY.into() };
    let truncate = FsOp::Truncate { ino, size: 10 };
    let write = FsOp::Write { handle, off: 0, data: vec![1] };
    for op in [&set, &truncate, &remove, &set, &write, &remove] {
        carry_out(&mut app, &mut model, op).await;
    }
    app
}
