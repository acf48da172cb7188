//! Measures how long the checker of O1 (linearizability) takes for a million operations:
//! `cargo bench --features sim --bench linear`.

mod timing;

use mooseng_core::errno::Errno;
use mooseng_proptests::{FsOp, FsOut, Kind, ModelFs};
use mooseng_sim_world::oracles::linear::{Call, Effect, Fate, History, check};
use mooseng_sim_world::rng::Rng;
use std::collections::BTreeMap;
use std::hint::black_box;

type Out = Result<FsOut, Errno>;

const OPERATIONS: u64 = 1_000_000;
const ROOT: u64 = 1;
/// Number of calls under way at once.
const OVERLAP: u64 = 8;

fn draw(rng: &mut Rng, ino: u64) -> FsOp {
    let parent = ROOT;
    let name = vec![b'a' + rng.below(16) as u8];
    match rng.below(6) {
        0 | 1 => FsOp::Create {
            parent,
            name,
            ino,
            kind: Kind::Regular,
            mode: 0o644,
            uid: 0,
            gid: 0,
            target: vec![],
        },
        2 => FsOp::Unlink { parent, name },
        3 => {
            let new_name = vec![b'a' + rng.below(16) as u8];
            FsOp::Rename { parent, name, new_parent: parent, new_name, flags: 0 }
        }
        _ => FsOp::Lookup { parent, name },
    }
}

/// A linearizable history: calls take effect in the order in which they begin, and are answered a
/// little later.
fn history(operations: u64) -> History<u64, FsOp, Out> {
    let mut rng = Rng::new(1).fork("history");
    let mut fs = ModelFs::new(0);
    let mut changes = BTreeMap::new();
    let mut reads = Vec::new();
    let mut log = Vec::new();
    let mut index = 0;
    for key in 0..operations {
        let op = draw(&mut rng, 100 + key);
        let out = fs.apply(&op);
        let reads_only = matches!(op, FsOp::Lookup { .. });
        if !reads_only {
            index += 1;
            log.push(Effect { index, key: Some(key), op: op.clone(), out: Some(out.clone()) });
        }
        // The checker requires that no two moments are the same.
        let at = (key + rng.below(OVERLAP)) * 2 * OVERLAP + 1 + key % OVERLAP;
        let fate = Fate::Answered { at, index, out };
        let call = Call { invoked: key * 2 * OVERLAP, op, fate };
        if reads_only {
            reads.push(call);
        } else {
            changes.insert(key, call);
        }
    }
    History { changes, reads, log, end: index }
}

fn main() {
    let history = history(OPERATIONS);
    timing::measure("O1 of a million operations", (OPERATIONS, "operations"), || {
        let checked = check(&mut ModelFs::new(0), black_box(&history));
        let checked = checked.expect("the history is linearizable");
        assert_eq!(checked.changes + checked.reads, OPERATIONS);
    });
}
