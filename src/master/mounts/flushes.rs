//! Has mounts commit their changes, before a snapshot (invariant X4) or a daemon's stop.

use super::flush_turns::{FLUSH_DEADLINE, Progress};
use super::own_session;
use crate::Shared;
use mooseng_core::ids::SessionId;
use mooseng_core::{guard, pb, seam};
use mooseng_namespace::Covers;
use mooseng_namespace::tables::Sessions;
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Refusal, RefusalCode};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How often the leader checks whether the mounts have flushed.
const FLUSH_CHECKED_EVERY: Duration = Duration::from_millis(2);

/// Sessions of mounts, each with its host. A host can have several.
pub(super) type Mounts = BTreeMap<SessionId, String>;

/// Has the mounts that may change the volume commit their changes. Returns the hosts of those that
/// have not in time.
pub(crate) async fn flush_mounts(shared: &Shared, volume: u64) -> Result<Vec<String>, Refusal> {
    flush_writers(shared, volume, FLUSH_DEADLINE).await.map(hosts)
}

/// [`flush_mounts`] for work in the background, which can wait until a silent mount's session expires.
/// Calls `before_long_wait` if a mount misses the usual deadline.
pub(crate) async fn flush_mounts_patiently(
    shared: &Shared,
    volume: u64,
    before_long_wait: impl FnOnce(),
) -> Result<Vec<String>, Refusal> {
    let mut silent = flush_writers(shared, volume, FLUSH_DEADLINE).await?;

    if guard!(CLONE_OVERTAKES_SLOW_MOUNT, !silent.is_empty()) {
        before_long_wait();
        // A mount whose session has expired meanwhile is asked no more, and must still be named.
        let live = writers(shared, volume).map_err(shared.stops())?;
        silent
            .retain(|session, _| guard!(CLONE_FORGETS_EXPIRED_MOUNT, !live.contains_key(session)));

        let patience = shared.limits.session_ttl + FLUSH_DEADLINE;
        silent.extend(flush_writers(shared, volume, patience).await?);
    }
    Ok(hosts(silent))
}

/// [`flush_mounts`] for these mounts.
pub(super) async fn flush_sessions(
    shared: &Shared,
    mounts: Mounts,
) -> Result<Vec<String>, Refusal> {
    wait_for_flushes(shared, mounts, FLUSH_DEADLINE).await.map(hosts)
}

fn hosts(mounts: Mounts) -> Vec<String> {
    Vec::from_iter(BTreeSet::from_iter(mounts.into_values()))
}

/// Returns the mounts that have not flushed.
async fn flush_writers(
    shared: &Shared,
    volume: u64,
    patience: Duration,
) -> Result<Mounts, Refusal> {
    let asked = writers(shared, volume).map_err(shared.stops())?;
    let mut silent = wait_for_flushes(shared, asked.clone(), patience).await?;

    let lapsed = lapsed(shared, volume, &asked).map_err(shared.stops())?;
    if guard!(EXPIRED_MOUNT_COUNTS_AS_FLUSHED, !lapsed.is_empty()) {
        silent.extend(lapsed);
    }
    Ok(silent)
}

/// The mounts whose sessions have expired or were resumed since the leader has `asked` for a flush. The
/// leader no longer waits for these mounts, but they may still commit their changes.
fn lapsed(shared: &Shared, volume: u64, asked: &Mounts) -> Result<Mounts, TableError> {
    let mut all = asked.clone();
    all.extend(writers(shared, volume)?);

    let view = shared.raft.view();
    let mut found = Mounts::new();
    for (id, host) in all {
        let row = view.get::<Sessions>(&id)?.unwrap_or_default();
        let has_lapsed =
            if asked.contains_key(&id) { row.leftover.is_some() } else { row.is_resumed };
        found.extend(has_lapsed.then_some((id, host)));
    }
    Ok(found)
}

/// Gives a mount up when `patience` has passed and its flush is overdue. A mount that first finishes
/// another caller's flush may therefore take longer.
async fn wait_for_flushes(
    shared: &Shared,
    mut waiting: Mounts,
    patience: Duration,
) -> Result<Mounts, Refusal> {
    let term = shared.raft.term();
    let ticket = shared.watches.flush_ticket();
    let until = seam::now() + patience;
    let mut silent = Mounts::new();

    loop {
        for session in Vec::from_iter(waiting.keys().copied()) {
            match shared.watches.flush_progress(session, ticket) {
                Progress::Done => _ = waiting.remove(&session),
                Progress::Overdue if seam::now() >= until => {
                    silent.extend(waiting.remove_entry(&session));
                }
                Progress::Waiting | Progress::Overdue => {}
                Progress::Unasked => {
                    let row = shared.raft.view().get::<Sessions>(&session);
                    if row.map_err(shared.stops())?.is_some_and(|row| !row.ended) {
                        shared.watches.ask_flush(session);
                    } else {
                        waiting.remove(&session);
                    }
                }
            }
        }

        if shared.raft.term() != term {
            return Err(Refusal::new(RefusalCode::Busy, "the leader changed"));
        }
        if waiting.is_empty() {
            return Ok(silent);
        }
        tokio::time::sleep(FLUSH_CHECKED_EVERY).await;
    }
}

/// The mounts that may change the volume or one inside it.
pub(super) fn writers(shared: &Shared, volume: u64) -> Result<Mounts, TableError> {
    let view = shared.raft.view();
    let whole = pb::Grant { volume, ..Default::default() };
    let mut found = Mounts::new();
    for row in view.range::<Sessions>(&SessionId(0), None) {
        let (id, session) = row?;
        let grant = session.grant.unwrap_or_default();
        let writes = guard!(SNAPSHOT_WAITS_FOR_NO_MOUNT, !session.ended && !grant.read_only);
        if writes
            && !own_session::is_own(&session)
            && (grant.covers(&view, volume)? || whole.covers(&view, grant.volume)?)
        {
            found.insert(id, session.host);
        }
    }
    Ok(found)
}
