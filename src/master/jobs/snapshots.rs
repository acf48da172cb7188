//! Takes snapshots after the mounts have committed their changes (invariant X4), follows the
//! schedules, and purges deleted snapshots.

use crate::Shared;
use crate::leadership::{is_restoring, refusal};
use crate::mounts::flushes::flush_mounts;
use crate::mounts::space;
use futures_util::{StreamExt, stream};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, Period, snapshot_cmd::Kind};
use mooseng_core::posix::SET_BACK_NS;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, shrunk};
use mooseng_namespace::snapshots_of;
use mooseng_namespace::tables::{Purging, Schedules};
use mooseng_tables::Read;
use mooseng_wire::Refusal;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use time::UtcDateTime;

/// How often the leader compares the snapshots with their schedules.
const SCHEDULED_EVERY: Duration = Duration::from_secs(10);
/// So many volumes follow their schedules at once, because each may wait for a silent mount.
const VOLUMES_AT_ONCE: usize = 16;
/// For how long one round purges.
pub(super) const PURGE_TIME: Duration = Duration::from_millis(200);

/// What the leader's work on snapshots shares.
#[derive(Default)]
pub(crate) struct Taking {
    /// When the schedules are due again; never while a task follows them.
    due: Mutex<Mono>,
}

/// Commits a command. Returns its errno, or the id in its outcome.
pub(crate) async fn commit(
    shared: &Shared,
    volume: u64,
    kind: Kind,
) -> Result<Result<u64, Errno>, Refusal> {
    let command = pb::proposal::Kind::Snapshot(pb::SnapshotCmd { volume, kind: Some(kind) });
    let (_, _, outcome) = shared.propose(command).await.map_err(refusal)?;
    Ok(match outcome.kind {
        Some(pb::outcome::Kind::Id(id)) => Ok(id),
        _ => Err(Errno::new(outcome.errno)),
    })
}

/// Takes a snapshot. Also returns the hosts of the mounts that have not committed their changes in
/// time.
pub(crate) async fn take(
    shared: &Shared,
    volume: u64,
    new: pb::SnapshotRow,
) -> Result<(Result<u64, Errno>, Vec<String>), Refusal> {
    let silent = flush_mounts(shared, volume).await?;
    Ok((commit(shared, volume, Kind::Take(new)).await?, silent))
}

pub(super) async fn step(shared: &Arc<Shared>) -> Result<(), Refusal> {
    if is_restoring(shared) {
        return Ok(());
    }
    let view = shared.raft.view();
    let now = seam::now();
    let schedules =
        (*shared.taking.due.lock() <= now).then(|| view.range::<Schedules>(&0, None).collect());
    let schedules: Vec<_> = schedules.unwrap_or(Ok(Vec::new())).map_err(shared.stops())?;
    if !schedules.is_empty() {
        *shared.taking.due.lock() = Mono(u64::MAX);
        seam::spawn(follow_all(shared.clone(), schedules));
    }
    drop(view);
    while seam::now() < now + PURGE_TIME {
        let first = shared.raft.view().range::<Purging>(&0, None).next().transpose();
        let Some((id, _)) = first.map_err(shared.stops())? else { break };
        let _ = commit(shared, 0, Kind::Purge(id)).await?;
    }
    Ok(())
}

async fn follow_all(shared: Arc<Shared>, schedules: Vec<(u64, pb::ScheduleRow)>) {
    let follow = |(volume, schedule)| follow_periods(&shared, volume, schedule);
    stream::iter(schedules).for_each_concurrent(shrunk!(VOLUMES_AT_ONCE, 1), follow).await;
    *shared.taking.due.lock() = seam::now() + SCHEDULED_EVERY;
}

async fn follow_periods(shared: &Shared, volume: u64, schedule: pb::ScheduleRow) {
    let pb::ScheduleRow { hourly, daily, weekly, monthly } = schedule;
    let all = [
        (Period::Hourly, hourly),
        (Period::Daily, daily),
        (Period::Weekly, weekly),
        (Period::Monthly, monthly),
    ];
    for (period, kept) in all.into_iter().filter(|(_, kept)| *kept > 0) {
        if let Err(refusal) = follow(shared, (volume, schedule), period, kept as usize).await {
            tracing::debug!(%refusal, "a schedule was not followed, and is tried again");
        }
    }
}

/// Takes the snapshot of the present period, and deletes all but the newest `kept`.
async fn follow(
    shared: &Shared,
    (volume, schedule): (u64, pb::ScheduleRow),
    period: Period,
    kept: usize,
) -> Result<(), Refusal> {
    let all = || snapshots_of(&shared.raft.view(), volume).map_err(shared.stops());
    let name = name_at(period, shared.raft.clock_ns());
    if !all()?.iter().any(|one| one.name == name) && space::vet_growth(shared).is_ok() {
        let new = pb::SnapshotRow {
            name: name.clone().into(),
            period: period.into(),
            ..Default::default()
        };
        match take(shared, volume, new).await? {
            (Err(errno), _) => {
                tracing::warn!(volume, name, %errno, "failed to take a scheduled snapshot")
            }
            (_, silent) if silent.is_empty() => {}
            (_, silent) => tracing::warn!(
                volume,
                name,
                ?silent,
                "a snapshot may be missing the latest changes from some clients"
            ),
        }
    }
    let alike = Vec::from_iter(all()?.into_iter().filter(|one| one.period() == period));
    let newest =
        |some: &[pb::SnapshotRow]| some.iter().rev().take(kept).map(|one| one.id).collect();
    for old in thinned(shared, &alike, newest).into_iter().rev() {
        // Each snapshot may have waited for seconds, in which an administrator may have asked to
        // keep more.
        if shared.raft.view().get::<Schedules>(&volume).map_err(shared.stops())? != Some(schedule) {
            break;
        }
        let _ = commit(shared, volume, Kind::Delete(old.name)).await?;
    }
    Ok(())
}

/// Those of these snapshots, which are in their order, that should go. `kept` gives the ids of
/// those that stay.
///
/// A snapshot that a wrong clock has caused displaces no other one (invariant B3). While the clock
/// may still be wrong, none goes.
pub(super) fn thinned(
    shared: &Shared,
    all: &[pb::SnapshotRow],
    kept: impl Fn(&[pb::SnapshotRow]) -> BTreeSet<u64>,
) -> Vec<pb::SnapshotRow> {
    if guard!(JUMP_THINS_SNAPSHOTS, shared.raft.doubts_clock()) {
        return Vec::new();
    }
    let mut latest_ns = 0;
    let horizon_ns = shared.raft.clock_ns().cast_signed().saturating_add(SET_BACK_NS);
    let mut right = all.to_vec();
    right.retain(|one| {
        let is_right = (latest_ns..=horizon_ns).contains(&one.time_ns);
        latest_ns = if is_right { one.time_ns } else { latest_ns };
        is_right
    });
    let stays = &kept(all) | &kept(&right);
    let steady_ns = shared.raft.steady_ns();
    let goes =
        |one: &&pb::SnapshotRow| !stays.contains(&one.id) && one.locked_until_ns <= steady_ns;
    all.iter().filter(goes).cloned().collect()
}

/// The name of the period that has this time, in UTC. A week is named by its Monday.
pub(super) fn name_at(period: Period, time_ns: u64) -> String {
    let at =
        UtcDateTime::from_unix_timestamp_nanos(time_ns.into()).unwrap_or(UtcDateTime::UNIX_EPOCH);
    let monday = at.date() - time::Duration::days(at.weekday().number_days_from_monday().into());
    match period {
        Period::Hourly | Period::Unspecified => format!("hourly-{}T{:02}Z", at.date(), at.hour()),
        Period::Automatic => format!("@{}T{:02}.{:02}Z", at.date(), at.hour(), at.minute()),
        Period::Daily => format!("daily-{}", at.date()),
        Period::Weekly => format!("weekly-{monday}"),
        Period::Monthly => format!("monthly-{}-{:02}", at.year(), at.month() as u8),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_are_named_by_their_beginning() {
        let periods = [Period::Hourly, Period::Daily, Period::Weekly, Period::Monthly];
        let names = periods.map(|period| name_at(period, 1_798_776_000_000_000_000));
        assert_eq!(
            names,
            ["hourly-2027-01-01T04Z", "daily-2027-01-01", "weekly-2026-12-28", "monthly-2027-01"]
        );
    }
}
