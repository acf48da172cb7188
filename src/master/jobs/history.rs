//! The history that volumes keep without being asked: lets names leave the trash, takes and thins automatic snapshots, and
//! gives both up when disks fill (rules X6, X8 and X9).

use super::snapshots::{PURGE_TIME, commit, name_at};
use crate::guard;
use crate::master::Shared;
use crate::master::leadership::is_restoring;
use crate::namespace::tables::{Counters, Expiry, Removals, Snapshots, Volumes};
use crate::namespace::{MARKS, history_of};
use crate::pb::{self, History, Period, SnapshotRow, snapshot_cmd::Kind};
use crate::seam::{self, Mono};
use crate::tables::{Read, TableError, View};
use crate::wire::Refusal;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// History gives way while less than this part of the chunkservers' disks is free.
const FREE_PART: u64 = 20;
/// How often the leader looks at automatic snapshots and free space. In this time deleted history shows in the heartbeats.
const LOOKED_AT_EVERY: Duration = Duration::from_secs(5);
/// Of so many periods of so many minutes, the first automatic snapshot is kept.
const KEPT: [(usize, i64); 3] = [(15, 1), (8, 15), (24, 60)];

/// What the job remembers from round to round.
#[derive(Default)]
pub(crate) struct HistoryState {
    /// When a writer last found the chunkservers full.
    pub refused: Option<Mono>,
    /// When the automatic snapshots are due again.
    due: Mono,
    /// The trash gives way until it has no more bytes than these.
    trash_bytes_max: Option<u64>,
}

/// How many bytes history must give up.
fn lack(shared: &Shared) -> u64 {
    let (leader, is_low) = (shared.leader_state(), shared.raft.space_is_low());
    let writer_waits =
        leader.history.refused.is_some_and(|at| seam::now().since(at) < Duration::from_secs(1));
    if is_low || guard!(HISTORY_IGNORES_WRITERS, writer_waits) {
        return u64::MAX;
    }
    let alive = leader.beats.all().filter(|(id, _)| leader.beats.alive(**id, &shared.limits));
    let (total, free) = alive.fold((0_u64, 0_u64), |(total, free), (_, beat)| {
        (total.saturating_add(beat.total_bytes()), free.saturating_add(beat.free_bytes()))
    });
    // A new leader may have heard only the fullest server.
    if leader.beats.age() < shared.limits.server_suspect {
        0
    } else {
        (total / FREE_PART).saturating_sub(free)
    }
}

pub(crate) fn status(shared: &Shared, view: &View) -> Result<pb::HistoryStatus, TableError> {
    let counters = view.get::<Counters>(&0)?.unwrap_or_default();
    Ok(pb::HistoryStatus {
        snapshots: counters.snapshots,
        snapshot_bytes: counters.past_bytes,
        trash_bytes: counters.trash_bytes,
        gives_way: lack(shared) > 0
            && settings(view)?.iter().any(|(_, history)| *history >= History::Removals),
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
    if shared.raft.rules() < crate::posix::RULES_TRASH || is_restoring(shared) {
        return Ok(());
    }
    let (lack, now) = (lack(shared), seam::now());
    if lack == u64::MAX || shared.leader_state().history.due <= now {
        let trash_bytes = counters(shared)?.trash_bytes;
        {
            let history = &mut shared.leader_state().history;
            history.due = now + LOOKED_AT_EVERY;
            history.trash_bytes_max = (lack > 0).then(|| trash_bytes.saturating_sub(lack));
        }
        let commands = automatic(&shared.raft.view(), shared.raft.clock_ns(), lack);
        let commands = commands.map_err(|error| shared.broken(&error))?;
        for some in commands.chunks(16) {
            futures_util::future::try_join_all(
                some.iter().map(|(volume, kind)| commit(shared, *volume, kind.clone())),
            )
            .await?;
        }
    }
    while seam::now() < now + PURGE_TIME
        && let Some(kind) = for_trash(shared, lack == u64::MAX)?
    {
        let _ = commit(shared, 0, kind).await?;
    }
    Ok(())
}

fn counters(shared: &Shared) -> Result<pb::CountersRow, Refusal> {
    Ok(shared
        .raft
        .view()
        .get::<Counters>(&0)
        .map_err(|error| shared.broken(&error))?
        .unwrap_or_default())
}

/// The next command that the trash needs. With `all` every name must go.
fn for_trash(shared: &Shared, all: bool) -> Result<Option<Kind>, Refusal> {
    let (view, broken) = (shared.raft.view(), |error| shared.broken(&error));
    let Some((oldest_ns, _)) =
        view.range::<Removals>(&0, None).next().transpose().map_err(broken)?
    else {
        return Ok(None);
    };
    let (expiry, trash_bytes) = (
        view.get::<Expiry>(&0).map_err(broken)?.unwrap_or_default(),
        counters(shared)?.trash_bytes,
    );
    let (history, time) = (&mut shared.leader_state().history, shared.limits.trash_time);
    history.trash_bytes_max.take_if(|most| trash_bytes <= *most);
    let too_many = if all || time.is_zero() {
        u64::MAX
    } else {
        history.trash_bytes_max.map_or(0, |most| trash_bytes - most)
    };
    crate::maybe!(too_many > 0, "trash gives way");
    if too_many > 0 || oldest_ns <= expiry.due_ns {
        return Ok(Some(Kind::Expire(too_many)));
    }
    // After the clock was set back, commands keep the later time (rule B3), and so do marks. They wait for the clock then.
    let since_mark =
        shared.raft.clock_ns().saturating_sub(expiry.marks.last().copied().unwrap_or(0));
    Ok((Duration::from_nanos(since_mark) >= time / MARKS).then_some(Kind::Mark(true)))
}

/// The commands that take and delete automatic snapshots, each with its volume.
fn automatic(view: &View, now_ns: u64, lack: u64) -> Result<Vec<(u64, Kind)>, TableError> {
    let (mut taken, mut commands) = (BTreeMap::<u64, Vec<SnapshotRow>>::new(), Vec::new());
    for row in view.range::<Snapshots>(&(0, 0), None) {
        let (_, one) = row?;
        if one.period() == Period::Automatic {
            taken.entry(one.volume).or_default().push(one);
        }
    }
    let name = name_at(Period::Automatic, now_ns);
    for (volume, history) in settings(view)? {
        let all = taken.remove(&volume).unwrap_or_default();
        let mut kept =
            if history == History::All && lack < u64::MAX { kept(&all) } else { BTreeSet::new() };
        if lack > 0 {
            kept.pop_first();
        } else if history == History::All && !all.iter().any(|one| one.name == name) {
            let new = SnapshotRow {
                name: name.clone().into(),
                period: Period::Automatic.into(),
                ..Default::default()
            };
            commands.push((volume, Kind::Take(new)));
        }
        commands.extend(
            all.into_iter()
                .filter(|one| !kept.contains(&one.id))
                .map(|one| (volume, Kind::Delete(one.name))),
        );
    }
    Ok(commands)
}

/// The ids of those of these snapshots, which are in their order, that [`KEPT`] keeps. Only periods with a snapshot count, so a
/// clock that jumps costs one of each length.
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
