//! Draws operations, and compares what the state machine and the model make of them.

use super::{CLIENTS, Machine, leases};
use crate::{Draw, ModelFs, OpGen, SplitMix, Weights};
use mooseng_core::limits::Limits;
use mooseng_namespace::Namespace;
use mooseng_tables::Db;
use std::sync::Arc;

/// Draws one operation, runs it on the state machine and on the model, and compares the results.
/// Before it a session may end, and after it the masters or a client may do something that
/// applications must not notice.
pub fn step(
    machine: &mut Machine,
    model: &mut ModelFs,
    generator: &mut OpGen,
    draw: &mut impl Draw,
) {
    machine.time += 1 + draw.below(5);
    machine.draw_time(draw);
    model.now = machine.now();
    model.rules = machine.rules;
    if draw.chance(1, 100) {
        let client = draw.below(CLIENTS as u64) as usize;
        machine.end_client(client);
        model.end_client(client);
    }
    let client = draw.below(CLIENTS as u64) as usize;
    let op = generator.next(model, draw);
    let expected = model.apply(&op);
    let found = machine.run(client, &op, draw);
    assert_eq!(found, expected, "{op:?}");
    machine.repeat_commits(model);
    machine.check();
    if draw.chance(1, 2) {
        machine.background_event(draw);
        machine.purge_in_model(model);
        machine.check();
    }
}

/// Runs `steps` random operations, with some kinds of operations switched off. The seed decides
/// everything, also whether the newest rules hold from the beginning, from the middle on, or never.
///
/// At the end everything is purged that can be. The state machine must still agree with the model,
/// and another one that applies the same log must come to the same state.
pub fn run_seed(seed: u64, steps: u32, limits: Limits) -> Machine {
    let mut draw = SplitMix(seed);
    let weights = Weights::swarm(&mut draw);
    let mut generator = OpGen { weights, names: 2 + draw.below(6), ..OpGen::default() };
    let mut machine = Machine::new(limits.clone());
    let mut model = ModelFs::new(1000);
    let newest_rules_from = [0, steps / 2, steps][seed as usize % 3];
    for i in 0..steps {
        if i == newest_rules_from {
            leases::raise_rules(&mut machine, &mut model);
        }
        step(&mut machine, &mut model, &mut generator, &mut draw);
        if i % 16 == 0 {
            machine.compare(&model);
        }
    }
    for _ in 0..10_000 {
        machine.purge(2);
        machine.purge_in_model(&mut model);
        if machine.orphans().is_empty() {
            break;
        }
    }
    assert!(machine.orphans().is_empty(), "after 10000 rounds there is still something to purge");
    machine.check();
    machine.compare(&model);
    machine.replay(&mut Namespace::new(Db::memory(), Arc::new(limits)), |_, _| ());
    machine
}
