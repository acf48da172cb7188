//! One of a file's two servers dies, and the reads of the other fail for a while. The file is removed
//! but still open, and a snapshot shows it.
//!
//! Checked: the list of unreadable files names the snapshots meanwhile (O7), and repair makes the
//! chunk whole as soon as the first server counts as dead (O6). Not checked: lasting
//! damage (`everything`).

use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, snapshot_cmd::Kind};
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::files::{calm, make, open};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "last_copy",
    about: "the reads of a chunk's last copy fail for a while, and repair then uses that copy",
    seeds: 2,
    limit: Duration::from_secs(300),
    must_count: &["last copies salvaged"],
    run: |seed| Box::pin(run(seed)),
};

const MARGIN: Duration = Duration::from_secs(1);

async fn run(seed: u64) {
    let day = CalmDay::new(seed)
        .masters(1)
        .chunkservers(3)
        .server_disks(1)
        .copies(2)
        .trash_s(0)
        .begin()
        .await;
    let world = &day.world;
    masters_know_rules(&day).await;
    let writer =
        day.program(1, |machine| async move { make(&machine.mount().await, "file").await });
    writer.ends(CONVERGED, "the file is not written").await;
    let snapshot = Kind::Take(pb::SnapshotRow { name: "then".into(), ..Default::default() });
    day.cluster.ask(world, about_history("", snapshot)).await.expect("a snapshot on a calm day");
    let remover = day.program(2, |machine| async move {
        let client = machine.mount().await;
        open(&client, "file", mooseng_sim_world::kernel::O_RDWR).await;
        calm(client.unlink(client.root(), b"file").await);
        client
    });
    remover.ends(CONVERGED, "the file is not removed").await;

    let view = day.cluster.calm_view(world);
    let homes = chunks_with_data(&view).into_values().next().expect("the file has a chunk");
    let [lost, last] = [0, 1].map(|nth| machine(world, &view, homes[nth]));
    drop(view);
    let disk = &world.disks(&last)[0];
    disk.set_faults(|faults| faults.read_eio = Ratio::one_in(1));
    world.kill(&lost);
    let killed_ns = trace::now_ns();
    let change = Some(pb::change_disk_request::Change::Scrub(Default::default()));
    let scrub = pb::ChangeDiskRequest { server: homes[1].get(), change, ..Default::default() };
    day.cluster.ask(world, Call::ChangeDisk(scrub)).await.expect("a scrub on a calm day");
    tokio::time::sleep(world.limits().server_suspect + MARGIN).await;
    match day.cluster.ask(world, Call::ListUnreadable(pb::EmptyRow {})).await {
        Ok(Answer::Lost(files)) if files.unreadable == ["/.snapshots"] => {}
        other => violation(
            Oracle::Availability,
            format!("a snapshot cannot be read, but the leader lists {other:?}"),
        ),
    }
    disk.set_faults(|faults| faults.read_eio = Ratio::NEVER);
    day.cluster.repaired(world, homes[0]).await;
    let taken = Duration::from_nanos(trace::now_ns() - killed_ns);
    if taken > world.limits().server_dead + MARGIN {
        violation(
            Oracle::Redundancy,
            format!("repair leaves a readable last copy alone for {taken:?}"),
        );
    }
    stats::count("last copies salvaged");
}
