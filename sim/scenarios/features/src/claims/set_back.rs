//! A volume is removed and made again. Files are removed from the second volume, and then the
//! masters' clocks go back by an hour. So the removal of the second volume is dated before all
//! earlier removals.
//!
//! Checked (O23): the second volume comes back, with exactly the files that it had in the end. Not
//! checked: faults meanwhile, which `claims` has.

use super::driver::removed_at;
use super::{Claims, about_volume};
use crate::everything::Mount;
use mooseng_core::pb::{self, volume_request::Kind};
use mooseng_namespace::tables::Unready;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::truth::Truth;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "volume_removed_in_the_past",
    about: "the masters' clocks go back before a volume is removed, and it comes back as it was",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const COMPARED: &str = "restored volumes compared";
const VOLUME: &str = "/v";
const HOUR_MS: i64 = 3_600_000;

async fn run(seed: u64) {
    let masters = if seed.is_multiple_of(2) { 3 } else { 1 };
    let day = CalmDay::new(seed).masters(masters).trash_s(600).prepare();
    let Day { world, cluster, .. } = &day;
    Administrator::of(world, cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    let claims = Claims::new(world, cluster, &Truth::new(Duration::ZERO));
    let change_volume = async |kind| {
        claims.insist(about_volume(VOLUME, kind)).await;
        within("ms until the work on a volume had ended", CONVERGED, trace::now_ns(), || {
            let view = cluster.leader_view(world)?;
            let unready = view.range::<Unready>(&Default::default(), None).next();
            unready.map_or(Ok(()), |row| Err(format!("{row:?} is not ready")))
        })
        .await;
    };

    change_volume(Kind::Create(Default::default())).await;
    change_files(&day, 1, &["first"], &[]).await;
    change_volume(Kind::Remove(pb::EmptyRow {})).await;

    change_volume(Kind::Create(Default::default())).await;
    change_files(&day, 2, &["again", "gone", "kept"], &["again", "gone"]).await;
    change_files(&day, 3, &["again"], &[]).await;
    world.names(Role::Master).iter().for_each(|name| world.step_clock(name, -HOUR_MS));
    // The leader goes by the median of the clocks, and keeps their readings for ten seconds.
    tokio::time::sleep(Duration::from_secs(12)).await;
    change_volume(Kind::Remove(pb::EmptyRow {})).await;

    // A view needs a snapshot. Its refusal must leave the volume in the trash.
    let view = Kind::Create(pb::NewVolume { is_view: true, ..removed_at(VOLUME) });
    let refusal = cluster.ask(world, about_volume(VOLUME, view)).await.expect_err("a refusal");
    assert!(refusal.contains("a view needs a snapshot"), "{refusal}");

    change_volume(Kind::Create(removed_at(VOLUME))).await;
    day.program(4, compare).ends(CONVERGED, "the volume is not listed").await;
}

/// Client machine `number` makes the first files, and removes the second ones.
async fn change_files(
    day: &Day,
    number: u32,
    made: &'static [&'static str],
    removed: &'static [&'static str],
) {
    let program = move |machine: Machine| async move {
        let mut mount = Mount::new(machine.mount().await, "");
        for name in made {
            let file = calm(mount.open(&format!("{VOLUME}/{name}"), O_RDWR | O_CREAT).await);
            calm(mount.fsync(file).await);
            calm(mount.close(file).await);
        }
        for name in removed {
            calm(mount.remove(&format!("{VOLUME}/{name}"), false).await);
        }
        _ = mount.client.shutdown().await;
    };
    day.program(number, program).ends(CONVERGED, "the files are not changed").await;
}

async fn compare(machine: Machine) {
    let names = calm(Mount::new(machine.mount().await, "").list(VOLUME).await);
    if names != ["again", "kept"] {
        violation(Oracle::History, format!("the restored volume has {names:?}"));
    }
    stats::count(COMPARED);
}
