//! The shortcuts of a large cluster must hide nothing. Seeds take turns among three of them.
//!
//! Checked: digests show a new leader a damaged replica, and its recovery (O21); a packed listing
//! follows all changes (O1); the bytes that a chunkserver has copied for the mover survive a
//! blackout (O3). Not checked: other faults meanwhile (`everything`).

use super::PATIENCE;
use mooseng_client::Client;
use mooseng_core::ids::{ChunkId, ROOT, ServerId};
use mooseng_namespace::tables::Chunks;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, create, make_long, read_long};
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::disk::Outcome;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::garbage;
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::Role;
use mooseng_tables::Read;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "shortcuts",
    about: "digests, packed listings and copies by chunkservers hide no damage and no change",
    seeds: 3,
    limit: PATIENCE,
    must_count: &[COUNTED, LISTED, "files read again"],
    run: |seed| match seed % 3 {
        1 => Box::pin(digests(seed)),
        2 => Box::pin(listings(seed)),
        _ => Box::pin(copies(seed)),
    },
};

const COUNTED: &str = "counts of unreadable chunks checked";
const LISTED: &str = "listings that ended";
const FILE_BYTES: usize = 1 << 20;

/// Makes a file, whose chunks are sealed.
async fn make_file(day: &Day) {
    let maker = day.program(1, async |machine: Machine| {
        let client = machine.mount().await;
        make_long(&client, "file", FILE_BYTES).await;
        calm(client.shutdown().await);
    });
    maker.ends(PATIENCE, "the file is not made").await;
}

async fn digests(seed: u64) {
    let day =
        CalmDay::new(seed).masters(3).copies(1).production_limits().clocks_off_ms(0).begin().await;
    let Day { world, cluster, .. } = &day;
    make_file(&day).await;
    let view = cluster.calm_view(world);
    let (_, chunk) = view.range::<Chunks>(&ChunkId(0), None).flatten().next().expect("a chunk");
    let name = machine(world, &view, ServerId(chunk.replicas[0].server));
    let shows = async |right: u64, when: &str| {
        sleep(Duration::from_secs(5)).await;
        let found = super::status(&day).await.unreadable;
        if found != right {
            violation(
                Oracle::Monitoring,
                format!("{when}, status shows {found} unreadable chunks"),
            );
        }
        stats::count(COUNTED);
    };
    shows(0, "at first").await;
    // The second time mends the byte. A start begins with a scrub.
    for unreadable in [1, 0] {
        world.kill(&name);
        world.disks(&name)[0].rot(&garbage::path(&chunk, &chunk.replicas[0]), 70_000, 1);
        world.restart(&name).await;
        shows(unreadable, "after the server's start").await;
        let leader = day.leader().await;
        world.kill(&leader);
        shows(unreadable, "after an election").await;
        world.restart(&leader).await;
    }
}

/// The names of the root with their inodes, listed without attributes.
async fn list(client: &Client, count: usize) -> Vec<(String, u64)> {
    let dir = calm(client.open_dir(ROOT).await);
    let mut offset = 0;
    let mut all = Vec::new();
    while let entries @ [.., last] = &calm(client.list(&dir, offset, count, false).await)[..] {
        offset = last.offset;
        all.extend(entries.iter().map(|it| (it.name.escape_ascii().to_string(), it.inode.get())));
    }
    all.retain(|(name, _)| !name.starts_with('.'));
    all.sort();
    all
}

async fn listings(seed: u64) {
    let day = CalmDay::new(seed).shares(true).begin().await;
    let program = day.program(1, async |machine: Machine| {
        let mounts = [machine.mount().await, machine.mount().await];
        let mut rng = machine.rng("names");
        let mut model = BTreeMap::new();
        for _ in 0..120 {
            let [name, other] = [(); 2].map(|()| rng.below(48).to_string());
            let client = rng.pick(&mounts);
            match model.remove(&name) {
                Some(_) if rng.chance(1, 2) => calm(client.unlink(ROOT, name.as_bytes()).await),
                Some(inode) => {
                    calm(client.rename(ROOT, name.as_bytes(), ROOT, other.as_bytes(), 0).await);
                    model.insert(other, inode);
                }
                None => {
                    let (attr, handle) = create(client, &name).await;
                    client.release(handle).await;
                    model.insert(name, attr.inode);
                }
            }
            let found = list(&mounts[0], 1 + rng.index(12)).await;
            if found != Vec::from_iter(model.clone()) {
                violation(
                    Oracle::Linearizability,
                    format!("{found:?} are listed instead of {model:?}"),
                );
            }
            stats::count(LISTED);
        }
    });
    program.ends(PATIENCE, "the listings do not end").await;
}

async fn copies(seed: u64) {
    // A seal would sync the replicas too.
    let plan = CalmDay::new(seed)
        .frames(|net| (net.lose, net.only) = (Ratio::ALWAYS, vec!["Seal".to_owned()]));
    let day = plan.prepare();
    day.cluster.start_movers();
    day.form().await;
    make_file(&day).await;
    super::upkeep::convert(&day).await;
    super::upkeep::until(&day, |all| all.iter().all(|chunk| chunk.class == 1)).await;
    for name in day.world.names(Role::Chunkserver) {
        day.world.power_loss_as(&name, Outcome::DropAll);
    }
    day.world.heal().await;
    let read = async |machine: Machine| read_long(&machine.mount().await, "file", FILE_BYTES).await;
    day.program(3, read).ends(PATIENCE, "the file is not read").await;
}
