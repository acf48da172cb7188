//! The small world of the store, complete: every program of one and of two operations on a store
//! with one synced replica crashes at every I/O, with every outcome for the unsynced writes: all
//! are lost, all survive, any one or two of them survive, or one survives in part.
//!
//! Does not check: longer programs (`crash`), rot (`disks`).

use super::*;
use mooseng_core::pb::Hole;
use mooseng_sim_harness as harness;
use mooseng_sim_world::disk::{Chosen, Outcome};
use std::sync::LazyLock;

/// An operation. Most of them concern the first replica, which the store has before the program
/// begins.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Append,
    /// Appends less than a block.
    AppendShort,
    /// Appends to a replica that does not exist.
    AppendNew,
    Sync,
    Seal,
    /// Punches the second block of the replica, if that is sealed.
    Punch,
    Delete,
    /// Builds a replica as repair does.
    Build,
}

const ALL: [Step; 8] = [
    Step::Append,
    Step::AppendShort,
    Step::AppendNew,
    Step::Sync,
    Step::Seal,
    Step::Punch,
    Step::Delete,
    Step::Build,
];

/// The second block of a replica.
const SECOND: Hole = Hole { from: BLOCK, end: 2 * BLOCK };

/// What the store has acknowledged or begun. All fields but `built` are about the first replica.
#[derive(Default)]
struct Expected {
    /// Durable length, bytes.
    durable: u64,
    /// Length with the unsynced blocks, bytes.
    length: u64,
    sealed: bool,
    /// A punch has begun.
    may_be_punched: bool,
    punched: bool,
    /// A delete has begun.
    may_be_deleted: bool,
    deleted: bool,
    built: bool,
}

/// The chunk of the replica that is built.
const BUILT: u64 = 3;

/// The first two blocks of the replicas 1 to 3. They are compared so often that making them anew
/// each time would take a quarter of the test's time.
static FILLED: LazyLock<[Bytes; BUILT as usize]> =
    LazyLock::new(|| std::array::from_fn(|at| fill(copy_id(at as u64 + 1), 0, 2 * BLOCK_BYTES)));

/// Opens the store with its first replica of two synced blocks.
fn begin(disk: &Arc<SimDisk>) -> (Arc<Store>, Expected) {
    let store = open(disk, 1).expect("opens");
    put(&store, copy_id(1), 0, 2 * BLOCK_BYTES).expect("appends");
    let durable = sync(&store, copy_id(1)).expect("syncs");
    (store, Expected { durable, length: durable, ..Expected::default() })
}

fn perform(store: &Arc<Store>, step: Step, expected: &mut Expected) -> Result<(), StoreError> {
    let id = copy_id(1);
    match step {
        Step::Append | Step::AppendShort => {
            let len = if step == Step::Append { BLOCK_BYTES } else { 100 };
            put(store, id, expected.length, len)?;
            expected.length += BLOCK;
        }
        Step::AppendNew => drop(put(store, copy_id(2), 0, BLOCK_BYTES)),
        Step::Sync => expected.durable = sync(store, id)?,
        Step::Seal => {
            store.seal(id, expected.durable)?;
            expected.sealed = true;
            expected.length = expected.durable;
        }
        Step::Punch if expected.sealed => {
            expected.may_be_punched = true;
            store.punch(id, &[SECOND])?;
            expected.punched = true;
        }
        Step::Punch => {
            let refused = store.punch(id, &[SECOND]);
            assert!(refused.is_err(), "an open replica is not punched");
        }
        Step::Delete => {
            expected.may_be_deleted = true;
            store.delete(&[id])?;
            expected.deleted = true;
        }
        Step::Build => {
            let built = copy_id(BUILT);
            let mut build = store.build(built, BLOCK)?;
            build.write(&fill(built, 0, BLOCK_BYTES), &[])?;
            build.finish()?;
            expected.built = true;
        }
    }
    Ok(())
}

/// Runs the program up to its I/O number `at`, where the disk dies.
fn run(disk: &Arc<SimDisk>, program: &[Step], at: u64) -> Expected {
    let (store, mut expected) = begin(disk);
    disk.die_after(at);
    _ = program.iter().try_for_each(|step| perform(&store, *step, &mut expected));
    expected
}

/// Opens the store after a crash and compares its replicas with the expected ones.
fn check(disk: &Arc<SimDisk>, expected: &Expected, when: &str) {
    let store = open(disk, 2).unwrap_or_else(|error| panic!("{when}: {error}"));
    match store.status(copy_id(1)) {
        None => assert!(expected.may_be_deleted, "{when}: the replica is missing"),
        Some(status) => {
            assert!(!expected.deleted, "{when}: the deleted replica is back");
            assert!(status.length >= expected.durable && !status.corrupt, "{when}: {status:?}");
            assert!(!expected.sealed || status.sealed, "{when}: {status:?}");
        }
    }
    let built = store.status(copy_id(BUILT));
    assert!(!expected.built || built.is_some(), "{when}: the built replica is missing");
    for status in store.list(None, 99) {
        assert_eq!(store.verify(status.id), Ok(vec![]), "{when}: {}", status.id);
        let len = status.length.min(2 * BLOCK) as usize;
        let blocks = store.read(status.id, 0, len as u64).expect("readable");
        let hole = hole_crc(status.id.chunk, status.id.crc_shard(), 1);
        let is_hole = blocks.crcs.get(1) == Some(&hole);
        let first = status.id == copy_id(1);
        assert!(!is_hole || (first && expected.may_be_punched), "{when}: a hole in {}", status.id);
        assert!(!first || is_hole || !expected.punched, "{when}: the hole is missing");
        let len = if is_hole { BLOCK_BYTES } else { len };
        let filled = &FILLED[status.id.chunk.0 as usize - 1];
        assert!(blocks.data[..len] == filled[..len], "{when}: wrong bytes in {}", status.id);
    }
}

/// Crashes the program at each of its I/Os, and tries every fate of the unsynced writes. Returns
/// the numbers of crashes and of fates.
fn crash_everywhere(program: &[Step]) -> (u64, u64) {
    let mut fates = 0;
    for at in 0.. {
        let disk = SimDisk::new("store", 64 << 20, 1);
        let expected = run(&disk, program, at);
        if !disk.is_dead() {
            return (at, fates);
        }
        let (sectors, names) = disk.unsynced();
        let chosen = Chosen::all(sectors + names).into_iter().map(Outcome::Only);
        for fate in [Outcome::DropAll, Outcome::KeepAll].into_iter().chain(chosen) {
            let after = disk.duplicate(at);
            after.power_loss_as(fate);
            check(&after, &expected, &format!("{program:?} at I/O {at}, {fate:?}"));
            fates += 1;
        }
    }
    unreachable!("a program makes a limited number of I/Os")
}

fn programs() -> Vec<Vec<Step>> {
    let ones = ALL.iter().map(|a| vec![*a]);
    let twos = ALL.iter().flat_map(|a| ALL.iter().map(move |b| vec![*a, *b]));
    ones.chain(twos).collect()
}

/// Returns the numbers of crash points and of fates that it has tried.
fn try_all(programs: &[Vec<Step>]) -> (u64, u64) {
    let _turn = alone();
    let tried = harness::map(programs, |program| crash_everywhere(program));
    let points = tried.iter().map(|(points, _)| points).sum();
    let fates = tried.iter().map(|(_, fates)| fates).sum();
    println!("{} programs, {points} crash points, {fates} fates", programs.len());
    (points, fates)
}

#[test]
fn a_sample_of_the_small_world_passes() {
    let (points, fates) = try_all(&crate::sample(programs()));
    assert!(points > 0 && fates > 0);
}

#[test]
#[ignore = "long tier"]
fn the_small_world_is_complete() {
    let (points, fates) = try_all(&programs());
    assert!(points > 200 && fates > 5_000, "the small world has shrunk");
}
