//! A mount overwrites pages of an image at random and syncs each, as a database does. In half of
//! the runs a second mount does the same with the other pages.
//!
//! Checked: each mount reads its own pages at all times, and a new mount reads all (O3). A lone
//! writer sends most pages through the log. When the writers are quiet, their pieces leave the
//! masters, the extents are merged, and the file's times stay (invariant A12). Not checked: faults;
//! `cluster_chaos` has them.

use mooseng_client::{Client, Handle};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::InodeRow;
use mooseng_core::seam::Mutex;
use mooseng_namespace::tables::Inodes;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm, create, open};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "overwritten",
    about: "pages of an image are overwritten and synced one by one, by one mount or two",
    seeds: 6,
    limit: Duration::from_secs(1800),
    must_count: &[MERGED, "pages read back"],
    run: |seed| Box::pin(run(seed)),
};

const MERGED: &str = "ms until the image was merged";
const PATIENCE: Duration = Duration::from_secs(600);
const NAME: &str = "image";
const PAGE: usize = 512;
const PAGES: usize = 512;
const WRITES: usize = 500;

/// The step at which the image exists.
const MADE: u8 = 1;

/// The content of the image as it is committed.
type Model = Arc<Mutex<Vec<u8>>>;

async fn run(seed: u64) {
    let writers = 1 + seed as usize % 2;
    let day = CalmDay::new(seed).clients(3).patience(PATIENCE).begin().await;
    masters_know_rules(&day).await;
    let Day { world, cluster, .. } = &day;
    let model = Model::new(Mutex::new(vec![0; PAGES * PAGE]));
    let start = |nth: usize| {
        let model = model.clone();
        day.program(1 + nth as u32, move |machine| writes(machine, model.clone(), nth, writers))
    };
    for program in (0..writers).map(start).collect::<Vec<_>>() {
        program.ends(PATIENCE, "the pages are not written").await;
    }
    let before = image(&day).expect("a leader");
    let is_tidy = || {
        let row = image(&day)?;
        let is_tidy = row.inline_bytes == 0 && row.extents <= PAGES as u64 / 4;
        is_tidy.then_some(()).ok_or(format!("{} extents, {} inline", row.extents, row.inline_bytes))
    };
    within(MERGED, Duration::from_secs(120), trace::now_ns(), is_tidy).await;
    let after = image(&day).expect("a leader").attr;
    if after != before.attr {
        violation(
            Oracle::Linearizability,
            format!("rewrites have changed {:?} to {after:?}", before.attr),
        );
    }
    let reads = move |machine: Machine| {
        let model = model.clone();
        async move {
            let client = machine.mount().await;
            holds(&client, open(&client, NAME, READ_WRITE).await, &model, 0..PAGES * PAGE).await;
            client
        }
    };
    day.program(3, reads).ends(PATIENCE, "the image is not read").await;
    cluster.converge(world).await;
    chunks::check(world, cluster).await;
}

fn image(day: &Day) -> Result<InodeRow, String> {
    let view = day.cluster.leader_view(&day.world)?;
    let rows = view.range::<Inodes>(&InodeId(0), None).flatten().map(|(_, row)| row);
    rows.max_by_key(|row| row.extents).ok_or_else(|| "no inode".to_owned())
}

/// Overwrites every `writers`th page from `nth` on.
async fn writes(machine: Machine, model: Model, nth: usize, writers: usize) -> Arc<Client> {
    let client = machine.mount().await;
    let mut rng = machine.rng(&format!("pages {nth}"));
    if nth == 0 {
        let (_, handle) = create(&client, NAME).await;
        calm(client.write(handle, 0, vec![0; PAGES * PAGE].into()).await);
        calm(client.fsync(handle, false).await);
        client.release(handle).await;
        machine.steps.reach(MADE);
    }
    machine.steps.wait_for(MADE).await;
    let handle = open(&client, NAME, READ_WRITE).await;
    let syncs = client.stats().syncs;
    for number in 0..WRITES {
        // A few pages are hot, so that they change while they are rewritten.
        let among = if rng.below(3) == 0 { 4 } else { PAGES / writers };
        let start = (rng.index(among) * writers + nth) * PAGE;
        let skip = *rng.pick(&[0, 0, 100]);
        let data = vec![1 + (number % 250) as u8; PAGE - skip];
        model.lock()[start + skip..start + PAGE].copy_from_slice(&data);
        calm(client.write(handle, (start + skip) as u64, data.into()).await);
        calm(client.fsync(handle, false).await);
        let other = (rng.index(among) * writers + nth) * PAGE;
        holds(&client, handle, &model, other..other + PAGE).await;
        if rng.below(200) == 0 {
            // Moves and merges begin, and meet the next writes.
            tokio::time::sleep(Duration::from_millis(rng.range(1_000, 3_000))).await;
        }
    }
    let syncs = client.stats().syncs - syncs;
    stats::add("syncs of chunkservers", syncs);
    if writers == 1 && syncs > WRITES as u64 {
        violation(
            Oracle::Availability,
            format!("{WRITES} synced pages took {syncs} syncs of chunkservers"),
        );
    }
    client
}

/// O3: checks bytes that no other mount is writing.
async fn holds(client: &Arc<Client>, handle: Handle, model: &Model, range: std::ops::Range<usize>) {
    let found = calm(client.read(handle, range.start as u64, range.len()).await).concat();
    if found != model.lock()[range.clone()] {
        violation(
            Oracle::Durability,
            format!("the bytes {range:?} of the image are not the last ones written"),
        );
    }
    stats::count("pages read back");
}
