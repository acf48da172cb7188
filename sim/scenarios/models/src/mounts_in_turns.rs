//! Two mounts take turns with the operations of the model filesystem. Most operations concern the
//! inode of the last one, so that each kind meets dirty bytes and the other mount's lease.
//!
//! Checked: each answer is the model's (O1), and no mount changes what the other one holds (O16). Not
//! checked: faults (`client_model_chaos`).

use super::client_model::empty_model;
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ROOT;
use mooseng_core::limits::Limits;
use mooseng_proptests::{
    App, Draw, FsOp, FsOut, Ino, ModelFs, OpGen, SplitMix, Weights, kernel_answers,
};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::namespace::Namespace;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "mounts_in_turns",
    about: "two mounts take turns against the model filesystem, and dwell on one inode at a time",
    seeds: 8,
    limit: Duration::from_secs(900),
    must_count: &[stats::OPERATIONS, "O16 refusals of held inodes checked"],
    run: |seed| Box::pin(run(seed)),
};

const STEPS: usize = 600;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clocks_off_ms(50).prepare();
    let (namespace, _log) = Namespace::watch(&day.world, &day.cluster);
    day.form().await;
    masters_know_rules(&day).await;
    day.program(1, take_turns).ends(Duration::from_secs(600), "the operations do not end").await;
    namespace.check();
}

/// The inode that an operation is about. For a rename that is its target.
fn subject(model: &ModelFs, op: &FsOp) -> Option<Ino> {
    use FsOp::*;
    match op {
        Lookup { parent, name }
        | Unlink { parent, name }
        | Rmdir { parent, name }
        | Rename { new_parent: parent, new_name: name, .. } => {
            model.nodes().get(parent)?.entries.get(name).copied()
        }
        Close { handle } | Read { handle, .. } | Write { handle, .. } | Fsync { handle } => {
            model.handles().get(handle).map(|(_, ino)| *ino)
        }
        Getattr { ino }
        | Create { ino, .. }
        | Link { ino, .. }
        | Chmod { ino, .. }
        | Chown { ino, .. }
        | Truncate { ino, .. }
        | Utimens { ino, .. }
        | Open { ino, .. }
        | Readdir { ino }
        | Readlink { ino }
        | Setxattr { ino, .. }
        | Getxattr { ino, .. }
        | Listxattr { ino }
        | Removexattr { ino, .. } => Some(*ino),
    }
}

async fn take_turns(machine: Machine) -> impl Sized {
    let limits = Limits { attr_ttl: Duration::ZERO, ..(*machine.config.limits).clone() };
    let config = ClientConfig { limits: Arc::new(limits), ..machine.config.clone() };
    let mut app = App::new(connect(&machine.context, &config).await);
    let mut other = connect(&machine.context, &config).await;
    let mut draw = SplitMix(machine.rng("operations").u64());
    let mut model = empty_model();
    let weights = Weights { xattr: 30, ..Weights::swarm(&mut draw) };
    let mut generator = OpGen { weights, clients: 1, ..OpGen::default() };
    let turn = [3, 10, 60][draw.below(3) as usize];
    let mut last = None;
    for _ in 0..STEPS {
        let tries = if draw.chance(1, 4) { 1 } else { 20 };
        let drawn = Vec::from_iter((0..tries).map(|_| generator.next(&model, &mut draw)));
        let op = drawn.iter().find(|op| subject(&model, op) == last).unwrap_or(&drawn[0]);
        last = subject(&model, op).or(last);
        carry_out(&mut app, &mut model, op).await;
        if let Some(ino) = last.filter(|_| draw.chance(1, 2)) {
            carry_out(&mut app, &mut model, &FsOp::Listxattr { ino }).await;
        }
        if draw.chance(1, turn) {
            for handle in Vec::from_iter(model.handles().keys().copied()) {
                carry_out(&mut app, &mut model, &FsOp::Close { handle }).await;
            }
            // The other mount finds inodes by their numbers, and so could overtake their creation.
            calm(app.client.fsync_dir(ROOT).await);
            std::mem::swap(&mut app.client, &mut other);
        }
    }
    app.compare(&model).await.unwrap_or_else(|why| violation(Oracle::Linearizability, why));
    (app, other)
}

/// Runs an operation on the mount and on the model, which must give the same answer (O1).
pub async fn carry_out(app: &mut App, model: &mut ModelFs, op: &FsOp) {
    if kernel_answers(model, op) {
        return;
    }
    let right = model.apply(op).map(FsOut::timeless);
    // The masters keep a freed inode for a moment, and no kernel would ask for it.
    if right == Err(Errno::ESTALE) {
        return;
    }
    let began_ns = trace::now_ns();
    let found = app.run(op).await;
    let said = format!("{:.200} gives {:.200}", format!("{op:?}"), format!("{found:?}"));
    trace::operation("c1", began_ns, &said);
    if found != right {
        violation(
            Oracle::Linearizability,
            format!("{said}, where the model has {:.200}", format!("{right:?}")),
        );
    }
    stats::count(stats::OPERATIONS);
}
