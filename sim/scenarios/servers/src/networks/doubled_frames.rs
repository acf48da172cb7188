//! Many mounts write at once to chunkservers with several slow disks, and every request and reply
//! arrives twice. So the second copy of a request often finds the first one waiting in the queue of
//! a disk or of the log.
//!
//! Checked: no call fails (O7), every file has its bytes (O3), and each replica is on one disk
//! (O6). Not checked: frames that are lost or late (`frame_chaos`).

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{make, names, read};
use mooseng_sim_world::oracles::{chunks, liveness::CONVERGED};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "doubled_frames",
    about: "every frame arrives twice while many mounts write to servers with several disks",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &["fault: frame doubled", "files read again", "O6 chunks checked"],
    run: |seed| Box::pin(run(seed)),
};

const MOUNTS: usize = 12;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).server_disks(3).frames(|net| net.duplicate = Ratio::one_in(1));
    let day = day.begin().await;
    mooseng_sim_world::plan::choose_point("seam: work takes effect at its end", Ratio::one_in(2));
    for disk in day.world.names(Role::Chunkserver).iter().flat_map(|name| day.world.disks(name)) {
        disk.set_faults(|faults| (faults.slow, faults.slow_ms_max) = (Ratio::one_in(2), 20));
    }
    day.program(1, writes_at_once).ends(CONVERGED, "the files are not written").await;
    day.cluster.converge(&day.world).await;
    chunks::check(&day.world, &day.cluster).await;
}

async fn writes_at_once(machine: Machine) -> Vec<Arc<Client>> {
    let files = names(MOUNTS);
    let mounts = join_all(files.iter().map(|_| machine.mount())).await;
    join_all(mounts.iter().zip(&files).map(|(mount, name)| make(mount, name))).await;
    let reader = machine.mount().await;
    join_all(files.iter().map(|name| read(&reader, name))).await;
    mounts
}
