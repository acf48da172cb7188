//! The history that volumes keep without being asked: lets names leave the trash, and takes and
//! thins automatic snapshots (invariants X6 and X8).

use super::room;
use super::snapshots::{PURGE_TIME, commit, name_at, thinned};
use crate::Shared;
use crate::leadership::is_restoring;
use mooseng_core::guard;
use mooseng_core::pb::{self, History, Period, SnapshotRow, snapshot_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::tables::{Counters, Expiry, Removals, Snapshots, Volumes};
use mooseng_namespace::{MARKS, due_ahead, history_of, marked_ns};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often the leader looks at automatic snapshots.
const LOOKED_AT_EVERY: Duration = Duration::from_secs(5);
/// Of so many periods of so many minutes, the first automatic snapshot is kept.
const KEPT: [(usize, i64); 3] = [(15, 1), (8, 15), (24, 60)];

/// What the job remembers from round to round.
#[derive(Default)]
pub(crate) struct HistoryState {
    /// When the automatic snapshots are due again.
    due: Mono,
}

pub(crate) fn status(shared: &Shared, view: &View) -> Result<pb::HistoryStatus, TableError> {
    let counters = view.get::<Counters>(&0)?.unwrap_or_default();
    Ok(pb::HistoryStatus {
        snapshots: counters.snapshots,
        snapshot_bytes: counters.past_bytes,
        trash_bytes: counters.trash_bytes,
        gives_way: room::is_missing(shared)
            && settings(view)?.iter().any(|(_, history)| *history >= History::Removals),
        copies: super::copies::status(shared, view)?,
        idle_senders: super::copies::idle_senders(view)?,
    })
}

/// Each volume with its own setting.
fn settings(view: &View) -> Result<Vec<(u64, History)>, TableError> {
    let inner = view
        .range::<Volumes>(&Default::default(), None)
        .map(|row| row.map(|(_, row)| (row.volume, row.history())));
    [history_of(view, 0).map(|history| (0, history))].into_iter().chain(inner).collect()
}

pub(super) async fn step(shared: &Shared) -> Result<(), Refusal> {
    if !shared.raft.has(Feature::History) || is_restoring(shared) {
        return Ok(());
    }
    let now = seam::now();
    if shared.leader_state().history.due <= now {
        shared.leader_state().history.due = now + LOOKED_AT_EVERY;
        let has_room = !room::is_missing(shared) && !shared.raft.space_is_low();
        let commands = automatic(shared, has_room);
        let commands = commands.map_err(shared.stops())?;
        for some in commands.chunks(16) {
            futures_util::future::try_join_all(
                some.iter().map(|(volume, kind)| commit(shared, *volume, kind.clone())),
            )
            .await?;
        }
    }
    while seam::now() < now + PURGE_TIME
        && let Some(kind) = for_trash(shared)?
    {
        let _ = commit(shared, 0, kind).await?;
    }
    Ok(())
}

/// The next command that the trash needs.
fn for_trash(shared: &Shared) -> Result<Option<Kind>, Refusal> {
    let view = shared.raft.view();
    let broken = shared.stops();
    let Some((oldest_ns, _)) =
        view.range::<Removals>(&0, None).next().transpose().map_err(broken)?
    else {
        return Ok(None);
    };
    let expiry = view.get::<Expiry>(&0).map_err(broken)?.unwrap_or_default();
    let time = shared.limits.trash_time;
    if time.is_zero() || oldest_ns <= expiry.due_ns {
        return Ok(Some(Kind::Expire(if time.is_zero() { u64::MAX } else { 0 })));
    }
    let counters = view.get::<Counters>(&0).map_err(broken)?.unwrap_or_default();
    if due_ahead(&view, &counters).map_err(broken)?.is_some() {
        return Ok(Some(Kind::Expire(0)));
    }
    // The log's time stands still while the clock is a little behind it. A mark with that time would
    // also count for a name that is removed later.
    if guard!(TRASH_MARKED_WHILE_TIME_STANDS, shared.raft.clock_ns() <= counters.time_ns) {
        return Ok(None);
    }
    let since_mark = shared.raft.steady_ns().saturating_sub(marked_ns(&expiry));
    Ok((Duration::from_nanos(since_mark) >= time / MARKS).then_some(Kind::Mark(true)))
}

/// The commands that take and delete automatic snapshots, each with its volume.
fn automatic(shared: &Shared, has_room: bool) -> Result<Vec<(u64, Kind)>, TableError> {
    let view = &shared.raft.view();
    let now_ns = shared.raft.clock_ns();
    let mut taken = BTreeMap::<u64, Vec<SnapshotRow>>::new();
    let mut commands = Vec::new();
    for row in view.range::<Snapshots>(&(0, 0), None) {
        let (_, one) = row?;
        if one.period() == Period::Automatic {
            taken.entry(one.volume).or_default().push(one);
        }
    }
    let name = name_at(Period::Automatic, now_ns);
    for (volume, history) in settings(view)? {
        let all = taken.remove(&volume).unwrap_or_default();
        let gone = if history == History::All { thinned(shared, &all, kept) } else { all.clone() };
        if has_room && history == History::All && !all.iter().any(|one| one.name == name) {
            let new = SnapshotRow {
                name: name.clone().into(),
                period: Period::Automatic.into(),
                ..Default::default()
            };
            commands.push((volume, Kind::Take(new)));
        }
        commands.extend(gone.into_iter().map(|one| (volume, Kind::Delete(one.name))));
    }
    Ok(commands)
}

/// The ids of those of these snapshots, which are in their order, that [`KEPT`] keeps. Only periods
/// with a snapshot count.
fn kept(all: &[SnapshotRow]) -> BTreeSet<u64> {
    let firsts = |(count, minutes): (usize, i64)| {
        let period = move |one: &SnapshotRow| one.time_ns / (minutes * 60_000_000_000);
        all.chunk_by(move |one, next| period(one) == period(next))
            .rev()
            .take(count)
            .map(|some| some[0].id)
    };
    KEPT.into_iter().flat_map(firsts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automatic_snapshots_thin_out_with_their_age_and_outlive_a_jump_of_the_clock() {
        let mut all = Vec::new();
        let mut take = |minute: u64| {
            all.push(SnapshotRow {
                id: minute,
                time_ns: minute.cast_signed() * 60_000_000_000,
                ..Default::default()
            });
            let kept = kept(&all);
            all.retain(|one| kept.contains(&one.id));
            Vec::from_iter(kept)
        };
        let two_days = (0..2880).map(&mut take).last().unwrap();
        let expected = (1440..2760).step_by(60).chain((2760..2865).step_by(15)).chain(2865..2880);
        assert_eq!(two_days, expected.collect::<Vec<_>>());
        assert_eq!(take(2880 + 525_600)[0], 1500);
    }
}
