//! The clocks of all masters are a year ahead or behind for some seconds, once or several times.
//! Files are written and removed before, meanwhile and afterwards. The leader may change meanwhile.
//!
//! Checked (O23): the trash, the kept bytes and the scheduled snapshots lose nothing early, and the
//! trash empties in the end; later changes and backups have the right time. Not checked: a clock
//! that stays wrong for longer than the leader doubts it.

use super::load::PATIENCE;
use super::{about_history, insist, set, set_history, status};
use mooseng_core::ids::ROOT;
use mooseng_core::pb::{self, snapshot_cmd, upkeep_cmd::Kind};
use mooseng_namespace::snapshots_of;
use mooseng_namespace::tables::Removals;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::liveness::within;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{Options, Role};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Read;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "clock_jump",
    about: "the masters' clocks jump by a year and back, and nothing goes early or stays dated ahead",
    seeds: 4,
    limit: Duration::from_secs(1500),
    must_count: &[JUMPS],
    run: |seed| Box::pin(run(seed)),
};

const JUMPS: &str = "jumps of the clocks";
const YEAR_MS: i64 = 365 * 86_400_000;
const TRASH_S: u64 = 240;

async fn run(seed: u64) {
    let plan =
        CalmDay::new(seed).masters(if seed & 2 > 0 { 3 } else { 1 }).chunkservers(2).copies(2);
    let options = plan.clocks_off_ms(50).trash_s(TRASH_S).options();
    let day = CalmDay::of(Options { doubts_clocks: true, ..options }).begin().await;
    masters_know_rules(&day).await;
    let world = &day.world;
    let mut rng = day.world.rng("jump");
    set(&day, Kind::KeepMs(3_600_000)).await;
    set_history(&day, pb::History::Off).await;
    changes(&day, 1, "kept").await;
    set_history(&day, pb::History::Removals).await;
    // The names in the trash have marks behind them.
    changes(&day, 2, "before").await;
    insist(
        &day,
        about_history(
            "",
            snapshot_cmd::Kind::Schedule(pb::ScheduleRow { monthly: 1, ..Default::default() }),
        ),
    )
    .await;
    sleep(Duration::from_secs(25)).await;
    let snapshots = snapshots_of(&day.cluster.calm_view(world), 0).expect("tables");
    let removed_ns = trace::now_ns();
    let deleting = status(&day).await.deleting;
    let by_ms = if seed & 1 > 0 { YEAR_MS } else { -YEAR_MS };
    let step =
        |by_ms| world.names(Role::Master).iter().for_each(|name| world.step_clock(name, by_ms));
    step(by_ms);
    sleep(Duration::from_secs(12)).await;
    changes(&day, 3, "meanwhile").await;
    back_up(&day).await;
    strike_leaders(&day, seed >> 1 & 1, &mut rng, |_| {}).await;
    step(-by_ms);
    stats::count(JUMPS);
    sleep(Duration::from_secs(12)).await;
    changes(&day, 4, "after").await;
    back_up(&day).await;
    let changed_ns = trace::now_ns();
    sleep(Duration::from_secs(45)).await;
    let found = status(&day).await;
    let view = day.cluster.calm_view(world);
    let is_kept = |old| snapshots_of(&view, 0).expect("tables").contains(old);
    if deleting == 0
        || found.deleting < deleting
        || snapshots.is_empty()
        || !snapshots.iter().all(is_kept)
    {
        violation(
            Oracle::History,
            format!(
                "of {deleting} kept chunks {} are left, or one of {snapshots:?} is gone",
                found.deleting
            ),
        );
    }
    let age_ms = found.upkeep.unwrap_or_default().backup_age_ms.unwrap_or(0);
    if !(44_000..55_000).contains(&age_ms) {
        violation(Oracle::Monitoring, format!("a backup of 45 s ago counts as {age_ms} ms old"));
    }
    drop(view);
    empties(&day, [removed_ns.saturating_sub(30_000_000_000), changed_ns - 20_000_000_000]).await;
}

/// No name leaves the trash before the first time has its age, and the last one not before the
/// second has. All do in the end.
async fn empties(day: &Day, [first_ns, last_ns]: [u64; 2]) {
    within(
        "ms until the trash was empty",
        Duration::from_secs(TRASH_S * 2),
        trace::now_ns(),
        || {
            let left = day.cluster.leader_view(&day.world)?.range::<Removals>(&0, None).count();
            let is_young = |ns| trace::now_ns() - ns < TRASH_S * 1_000_000_000;
            if (left < 3 && is_young(first_ns))
                || (left < 2 && is_young(last_ns.saturating_sub(30_000_000_000)))
                || (left < 1 && is_young(last_ns))
            {
                violation(Oracle::History, format!("only {left} names are left in the trash"));
            }
            if left == 0 { Ok(()) } else { Err(format!("{left} names are in the trash")) }
        },
    )
    .await;
}

/// Makes a file and removes it. Unless the clocks are wrong `meanwhile`, it and its directory must
/// have the present time.
async fn changes(day: &Day, number: u32, name: &'static str) {
    let program = move |machine: Machine| async move {
        let client = machine.mount().await;
        make(&client, name).await;
        let times =
            [calm(client.lookup(ROOT, name.as_bytes()).await), calm(client.getattr(ROOT).await)];
        let off_ns = times
            .iter()
            .flat_map(|it| [it.mtime_ns, it.ctime_ns])
            .map(|ns| ns.cast_unsigned().abs_diff(mooseng_core::seam::wall_ns()));
        if name != "meanwhile" && off_ns.max() > Some(10_000_000_000) {
            violation(
                Oracle::History,
                format!("a new file and its directory have wrong times: {times:?}"),
            );
        }
        calm(client.unlink(ROOT, name.as_bytes()).await);
        _ = client.shutdown().await;
    };
    day.program(number, program).ends(PATIENCE, "the file is not changed").await;
}

async fn back_up(day: &Day) {
    let now_ms = day.world.wall_ms(&day.leader().await);
    set(day, Kind::BackupNs(now_ms.cast_unsigned() * 1_000_000)).await;
}
