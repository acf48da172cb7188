//! Minutes, hours and months pass, by setting the clocks ahead. Then snapshots meet a mount that
//! has stopped.
//!
//! Checked (O23): exactly the automatic and scheduled snapshots exist that the manual promises, and
//! others stay; a snapshot waits for a silent mount for 5 s, and names it. Not checked: what
//! snapshots hold (`everything`).

use super::load::PATIENCE;
use super::{about_history, insist, set_history, status};
use mooseng_core::pb::{self, Period, admin_answer::Answer, snapshot_cmd::Kind};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine, silence_client};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "calendar",
    about: "automatic and scheduled snapshots come and go over months",
    seeds: 2,
    limit: Duration::from_secs(900),
    must_count: &[COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const COMPARED: &str = "lists of snapshots compared";
const MINUTE_NS: u64 = 60_000_000_000;
const DAY: u64 = 24 * 60;

/// The number of the month of a minute since 1970. Until 2100 every fourth year is a leap year.
fn month(minute: u64) -> u64 {
    let lengths = (1970..).flat_map(|year| {
        [31, 28 + u64::from(year % 4 == 0), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
    });
    lengths.scan(minute / DAY, |left, days| left.checked_sub(days).map(|rest| *left = rest)).count()
        as u64
}

/// The snapshots that are kept after the leader has seen these minutes: the first one in each of
/// the last periods.
fn kept(seen: &[u64], schedule: pb::ScheduleRow) -> BTreeSet<(Period, u64)> {
    let firsts = |period, count: u32, of: fn(u64) -> u64| {
        Vec::from_iter(
            seen.chunk_by(|one, next| of(*one) == of(*next))
                .rev()
                .take(count as usize)
                .map(|some| (period, some[0])),
        )
    };
    let all = [
        firsts(Period::Unspecified, 1, |_| 0),
        firsts(Period::Automatic, 15, |minute| minute),
        firsts(Period::Automatic, 8, |minute| minute / 15),
        firsts(Period::Automatic, 24, |minute| minute / 60),
        firsts(Period::Hourly, schedule.hourly, |minute| minute / 60),
        firsts(Period::Daily, schedule.daily, |minute| minute / DAY),
        // 1970 began on a Thursday.
        firsts(Period::Weekly, schedule.weekly, |minute| (minute / DAY + 3) / 7),
        firsts(Period::Monthly, schedule.monthly, month),
    ];
    BTreeSet::from_iter(all.concat())
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).chunkservers(2).clocks_off_ms(50).trash_s(60).begin().await;
    masters_know_rules(&day).await;
    let mut rng = day.world.rng("calendar");
    let mut seen = vec![pass(&day, 1).await];
    let [hourly, daily, weekly, monthly] = [0, 1, 2, 3].map(|nth| ((seed + nth) % 4) as u32);
    let schedule = pb::ScheduleRow { hourly, daily, weekly, monthly };
    compare(&day, &BTreeSet::new()).await;
    take(&day, "by hand", 0).await;
    insist(&day, about_history("", Kind::Schedule(schedule))).await;
    set_history(&day, pb::History::All).await;
    for nth in 0..50 {
        compare(&day, &kept(&seen, schedule)).await;
        let most = if nth < 26 { *rng.pick(&[200, DAY, 9 * DAY]) } else { *rng.pick(&[1, 12]) };
        seen.push(pass(&day, rng.range(1, most)).await);
    }
    let mut right = kept(&seen, schedule);
    compare(&day, &right).await;
    super::rests(&day, 30, 0).await;
    insist(&day, about_history("", Kind::Schedule(Default::default()))).await;
    set_history(&day, pb::History::Removals).await;
    pass(&day, 40 * DAY).await;
    right.retain(|(period, _)| *period != Period::Automatic);
    compare(&day, &right).await;
    super::rests(&day, 30, 0).await;
    day.program(1, |machine: Machine| async move { machine.mount().await })
        .ends(PATIENCE, "no mount begins")
        .await;
    take(&day, "beside a mount", 0).await;
    silence_client(&day.world);
    take(&day, "beside a silent mount", 1).await;
    sleep(day.world.limits().session_ttl).await;
    take(&day, "after its session", 0).await;
}

/// Sets the clocks ahead to the beginning of a later minute, and returns that.
async fn pass(day: &Day, minutes: u64) -> u64 {
    let now_ns = day
        .world
        .run_on("m1", async { mooseng_core::seam::wall_ns() })
        .await
        .expect("the master runs");
    let by_ms = (minutes * MINUTE_NS - now_ns % MINUTE_NS) / 1_000_000 + 1_000;
    day.world.all_names().iter().for_each(|name| day.world.step_clock(name, by_ms.cast_signed()));
    now_ns / MINUTE_NS + minutes
}

async fn compare(day: &Day, right: &BTreeSet<(Period, u64)>) {
    sleep(Duration::from_secs(11)).await;
    let all =
        mooseng_namespace::snapshots_of(&day.cluster.calm_view(&day.world), 0).expect("tables");
    let found = BTreeSet::from_iter(
        all.iter().map(|it| (it.period(), it.time_ns.cast_unsigned() / MINUTE_NS)),
    );
    let shown = status(day).await.history.unwrap_or_default();
    if found != *right || shown.snapshots != right.len() as u64 || shown.gives_way {
        let extra = &found - right;
        let missing = right - &found;
        violation(
            Oracle::History,
            format!(
                "by their minutes, the snapshots {extra:?} are too many and {missing:?} missing; {shown:?}"
            ),
        );
    }
    stats::count(COMPARED);
}

/// Takes a snapshot while so many mounts are silent.
async fn take(day: &Day, name: &'static str, silent: u64) {
    let new = pb::SnapshotRow { name: name.into(), ..Default::default() };
    let began_ns = trace::now_ns();
    let Answer::Snapshots(reply) = insist(day, about_history("", Kind::Take(new))).await else {
        unreachable!()
    };
    let seconds = (trace::now_ns() - began_ns + 500_000_000) / 1_000_000_000;
    if (reply.silent.len() as u64, seconds) != (silent, 5 * silent) {
        violation(
            Oracle::History,
            format!("the snapshot {name} takes {seconds} s, and names {:?}", reply.silent),
        );
    }
}
