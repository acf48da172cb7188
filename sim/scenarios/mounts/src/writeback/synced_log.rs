//! A mount appends lines to a file, and now and then a long record, and syncs each. Meanwhile
//! another mount marks lines by overwriting their first byte. Later the first mount overwrites the
//! whole file. In `appended_log` the masters choose the offsets of the lines.
//!
//! Checked: no mark and no line is lost (O3). Many lines share an extent, because the number of a
//! file's extents is limited (invariant A9). A single write may replace many small extents (O7).
//! Not checked: faults.

use mooseng_client::Client;
use mooseng_core::ids::InodeId;
use mooseng_namespace::tables::Inodes;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_ONLY, READ_WRITE, calm, create, open};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::O_APPEND;
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_tables::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "synced_log",
    about: "a file is written and synced line by line, while another mount changes its lines",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &["lines synced", "lines marked"],
    run: |seed| Box::pin(run(seed, false)),
};

pub const APPENDED: Scenario = Scenario {
    name: "appended_log",
    about: "lines are appended with O_APPEND and synced, while another mount changes them",
    seeds: 4,
    run: |seed| Box::pin(run(seed, true)),
    ..SCENARIO
};

const NAME: &str = "log";
/// Bytes of a line.
const LINE: usize = 100;
const LINES: u64 = 300;
/// One line in this many is a long record, which goes into a chunk. The client must store the short
/// lines before it there as well: later it would not find them, because it looks for inline pieces
/// only shortly before a write.
const LONG_EVERY: u64 = 20;
/// Bytes of a long record.
const LONG: usize = 10_000;
/// One line in this many is marked.
const MARKED_EVERY: u64 = 5;
/// A mark replaces a byte inside an extent, so that three extents remain. Apart from that at least
/// four lines share one.
const EXTENTS_MAX: u64 = LINES / MARKED_EVERY * 2 + LINES / 4;
/// The byte of a mark, and the byte with which the whole file is overwritten. The bytes of lines
/// are lower.
const MARK: u8 = 255;
const ANEW: u8 = 254;

// Steps of the scenario: all lines are written and marked; the extents are counted; the file is
// overwritten.
const MARKED: u8 = 1;
const COUNTED: u8 = 2;
const REWRITTEN: u8 = 3;

/// Whether marks come at random times, so that the commits of the two mounts cross. Each crossing
/// keeps some lines from being joined, so only the other runs count extents.
fn crosses(seed: u64) -> bool {
    !seed.is_multiple_of(2)
}

async fn run(seed: u64, at_end: bool) {
    let day = CalmDay::new(seed).clients(2).begin().await;
    masters_know_rules(&day).await;
    let Day { world, cluster, steps } = &day;
    // How many lines are synced.
    let synced = Arc::new(AtomicU64::new(0));
    let lines = synced.clone();
    let marker = day.program(2, move |machine| marks(machine, lines.clone()));
    let writer = day.program(1, move |machine| appends(machine, synced.clone(), at_end));
    steps.wait_for(MARKED).await;
    let view = cluster.calm_view(world);
    let rows = view.range::<Inodes>(&InodeId(0), None).flatten();
    let extents = rows.map(|(_, row)| row.extents).max().unwrap_or(0);
    if !crosses(seed) && extents > EXTENTS_MAX {
        violation(
            Oracle::Redundancy,
            format!("{LINES} lines have {extents} extents, more than {EXTENTS_MAX}"),
        );
    }
    steps.reach(COUNTED);
    writer.ends(CONVERGED, "the file is not overwritten").await;
    marker.ends(CONVERGED, "the file is not read").await;
    cluster.converge(world).await;
}

/// Appends the lines, with O_APPEND if `at_end` is set. Overwrites the whole file when its extents
/// have been counted.
async fn appends(machine: Machine, synced: Arc<AtomicU64>, at_end: bool) -> Arc<Client> {
    let client = machine.mount().await;
    let (_, handle) = create(&client, NAME).await;
    let lines = if at_end { open(&client, NAME, READ_WRITE | O_APPEND).await } else { handle };
    for number in 0..LINES {
        calm(client.write(lines, start(number) as u64, line(number).into()).await);
        calm(client.fsync(handle, false).await);
        stats::count("lines synced");
        synced.store(number + 1, Ordering::Relaxed);
    }
    machine.steps.wait_for(COUNTED).await;
    calm(client.write(handle, 0, vec![ANEW; start(LINES)].into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
    machine.steps.reach(REWRITTEN);
    client
}

/// Marks the first byte of some lines soon after they are synced, and checks the file.
async fn marks(machine: Machine, synced: Arc<AtomicU64>) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng("marks");
    let crosses = crosses(machine.world().options.seed);
    let mut expected: Vec<u8> = (0..LINES).flat_map(line).collect();
    for number in (0..LINES).step_by(MARKED_EVERY as usize) {
        let after = number + if crosses { rng.below(MARKED_EVERY) } else { 0 };
        while synced.load(Ordering::Relaxed) <= after {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        if crosses {
            tokio::time::sleep(Duration::from_millis(rng.below(4))).await;
        }
        let at = start(number);
        let handle = open(&client, NAME, READ_WRITE).await;
        calm(client.write(handle, at as u64, vec![MARK].into()).await);
        calm(client.fsync(handle, false).await);
        client.release(handle).await;
        expected[at] = MARK;
        stats::count("lines marked");
    }
    while synced.load(Ordering::Relaxed) < LINES {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    holds(&client, &expected).await;
    machine.steps.reach(MARKED);
    machine.steps.wait_for(REWRITTEN).await;
    holds(&client, &vec![ANEW; start(LINES)]).await;
    client
}

/// The bytes of a line.
fn line(number: u64) -> Vec<u8> {
    let long = number % LONG_EVERY == LONG_EVERY - 1;
    vec![(number % 250) as u8; if long { LONG } else { LINE }]
}

/// Where a line begins in the file.
fn start(number: u64) -> usize {
    (0..number).map(|number| line(number).len()).sum()
}

/// O3: checks the content of the file.
async fn holds(client: &Arc<Client>, expected: &[u8]) {
    let handle = open(client, NAME, READ_ONLY).await;
    let found = calm(client.read(handle, 0, expected.len() + 1).await).concat();
    client.release(handle).await;
    let wrong = found.iter().zip(expected).position(|(a, b)| a != b);
    if found.len() != expected.len() || wrong.is_some() {
        violation(
            Oracle::Durability,
            format!("the file holds {} bytes, wrong from {wrong:?} on", found.len()),
        );
    }
}
