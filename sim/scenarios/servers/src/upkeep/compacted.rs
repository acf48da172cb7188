//! Half of an image is overwritten, but no whole block, and every second of many small files is
//! removed. No hole can free most of that. In some runs the class has a copy in another region.
//!
//! Checked: the chunks come down to 1.15 times their live bytes, although a mount keeps its last
//! ones open; the files hold what was written (O3); no byte that had its copy is ever without one;
//! O6, O10.

use super::load::{self, Files, PATIENCE, bytes};
use super::set;
use mooseng_core::ids::{ChunkId, ROOT};
use mooseng_core::limits::{BLOCK_BYTES, CELL_BYTES};
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_namespace::tables::{Chunks, Counters, Holes, Inodes, Refs};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::regions::{Distances, REGIONS};
use mooseng_tables::Read;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "compacted",
    about: "chunks whose garbage is scattered are copied without it",
    seeds: 3,
    limit: Duration::from_secs(900),
    must_count: &["files read again", COMPACTED],
    run: |seed| Box::pin(run(seed)),
};

const COMPACTED: &str = "ms until chunks were compacted";
const IMAGE_BLOCKS: usize = 256;

async fn run(seed: u64) {
    let has_copy = seed.is_multiple_of(3);
    let data = if seed % 3 == 2 { 2 } else { 1 };
    let plan = CalmDay::new(seed).chunkservers(if has_copy { 6 } else { 4 }).layout(data, 1);
    let regions = has_copy.then(|| Distances::of([5; 3]));
    let day =
        plan.clocks_off_ms(50).patience(PATIENCE).frames(|net| net.regions = regions).prepare();
    let Day { world, cluster, steps } = &day;
    cluster.start_movers();
    day.form().await;
    masters_know_rules(&day).await;
    set(&day, Kind::MoveBytesPerSecond(0)).await;
    if has_copy {
        cluster.set_policy(world, REGIONS[0], false, &[REGIONS[1]]).await.expect("a policy");
    }
    let program = day.program(1, wastes_space);
    steps.wait_for(1).await;
    let is_copied = || if has_copy { all_are_copied(&day) } else { Ok(()) };
    within("ms until all was copied", PATIENCE, trace::now_ns(), is_copied).await;
    if is_compact(&day, None).is_ok() {
        violation(Oracle::Redundancy, "the chunks are compact although moves are paused");
    }
    set(&day, Kind::MoveBytesPerSecond(1 << 20)).await;
    within(COMPACTED, Duration::from_secs(60), trace::now_ns(), || {
        is_copied().unwrap_or_else(|why| violation(Oracle::Redundancy, why));
        is_compact(&day, Some(data.into()))
    })
    .await;
    steps.reach(2);
    program.ends(PATIENCE, "the files are not read").await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

async fn wastes_space(mut machine: Machine) -> impl Sized {
    // The mount would merge the image by itself.
    std::sync::Arc::make_mut(&mut machine.config.limits).compact_after = PATIENCE * 10;
    let client = machine.mount().await;
    let mut rng = machine.rng("waste");
    let mut files = Files::new();
    load::write(&client, &mut files, "image", 0, bytes(&mut rng, IMAGE_BLOCKS * BLOCK_BYTES)).await;
    for pair in 0..IMAGE_BLOCKS / 2 {
        let at = 2 * pair * BLOCK_BYTES + 1 + rng.index(BLOCK_BYTES - 1);
        load::write(&client, &mut files, "image", at, bytes(&mut rng, BLOCK_BYTES)).await;
    }
    for number in 0..100 {
        load::write(
            &client,
            &mut files,
            &format!("s{number}"),
            0,
            bytes(&mut rng, 2 * BLOCK_BYTES),
        )
        .await;
    }
    for name in (0..100).step_by(2).map(|number| format!("s{number}")) {
        files.remove(&name);
        calm(client.unlink(ROOT, name.as_bytes()).await);
    }
    // The removed files linger for a few seconds.
    tokio::time::sleep(Duration::from_secs(5)).await;
    machine.steps.reach(1);
    machine.steps.wait_for(2).await;
    load::verify(&client, &files, &[]).await;
    client
}

fn all_are_copied(day: &Day) -> Result<(), String> {
    let view = day.cluster.leader_view(&day.world)?;
    for ((id, _, inode, _), _) in view.range::<Refs>(&Default::default(), None).flatten() {
        let is_donor = view.get::<Inodes>(&inode).expect("tables").is_some_and(|row| row.donor);
        if !is_donor
            && view.get::<Chunks>(&id).expect("tables").is_none_or(|it| it.copies.is_empty())
        {
            return Err(format!("{inode} has bytes in {id}, which has no copy"));
        }
    }
    Ok(())
}

/// Given the data shards of a stripe, each chunk may keep a stripe's padding, or garbage that is
/// not worth a command.
fn is_compact(day: &Day, data: Option<u64>) -> Result<(), String> {
    let view = day.cluster.leader_view(&day.world)?;
    let mut stored = 0;
    let mut slack = 0;
    for (id, chunk) in view.range::<Chunks>(&ChunkId(0), None).flatten() {
        let holes = view.get::<Holes>(&id).expect("tables").unwrap_or_default().holes;
        stored += chunk.committed_len
            - holes.iter().map(|it| it.end.min(chunk.committed_len) - it.from).sum::<u64>();
        let is_coded = chunk.layout != Some(pb::Layout { data: 1, parity: 1 });
        slack += match data {
            Some(data) if is_coded => data * CELL_BYTES as u64 / 2,
            Some(_) => day.world.limits().punch_garbage_bytes / 2,
            None => 0,
        };
    }
    let live = view.get::<Counters>(&0).expect("tables").unwrap_or_default().bytes;
    let has_donor = view.range::<Inodes>(&ROOT, None).flatten().any(|(_, row)| row.donor);
    let is_compact = !has_donor && stored <= live * 115 / 100 + slack;
    if is_compact {
        Ok(())
    } else {
        Err(format!("chunks take {stored} bytes for {live} live ones"))
    }
}
