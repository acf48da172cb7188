//! Has mounts commit their changes, before a snapshot (invariant X4) or a daemon's stop.

use super::{own_session, sessions};
use crate::Shared;
use mooseng_core::ids::SessionId;
use mooseng_core::{guard, pb, seam};
use mooseng_namespace::Covers;
use mooseng_namespace::tables::Sessions;
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Refusal, RefusalCode};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the leader waits for the mounts, and how often it looks meanwhile.
const FLUSH_DEADLINE: Duration = Duration::from_secs(5);
const FLUSH_CHECKED_EVERY: Duration = Duration::from_millis(2);

/// Has the mounts that may change the volume commit their changes. Returns the hosts of those that
/// have not in time.
pub(crate) async fn flush_mounts(shared: &Shared, volume: u64) -> Result<Vec<String>, Refusal> {
    let asked = writers(shared, volume).map_err(shared.stops())?;
    let mut silent = flush_sessions(shared, asked.clone()).await?;

    for host in lapsed(shared, volume, asked).map_err(shared.stops())? {
        if guard!(EXPIRED_MOUNT_COUNTS_AS_FLUSHED, !silent.contains(&host)) {
            silent.push(host);
        }
    }
    Ok(silent)
}

/// The hosts whose sessions have expired or were resumed since the leader has `asked` for a flush. The
/// leader no longer waits for these mounts, but they may still commit their changes.
fn lapsed(
    shared: &Shared,
    volume: u64,
    asked: Vec<(SessionId, String)>,
) -> Result<Vec<String>, TableError> {
    let asked = BTreeMap::from_iter(asked);
    let mut all = asked.clone();
    all.extend(writers(shared, volume)?);

    let view = shared.raft.view();
    let mut hosts = Vec::new();
    for (id, host) in all {
        let row = view.get::<Sessions>(&id)?.unwrap_or_default();
        let has_lapsed =
            if asked.contains_key(&id) { row.leftover.is_some() } else { row.is_resumed };
        hosts.extend(has_lapsed.then_some(host));
    }
    Ok(hosts)
}

/// [`flush_mounts`] for these sessions, each with its host.
pub(super) async fn flush_sessions(
    shared: &Shared,
    mut waiting: Vec<(SessionId, String)>,
) -> Result<Vec<String>, Refusal> {
    let _alone = shared.flushing.lock().await;
    let term = shared.raft.term();
    let number = seam::rng::random_u64() | 1;
    // A session may have ended during another flush.
    waiting.retain(|(session, _)| sessions::is_live(shared, *session).unwrap_or(true));
    waiting.iter().for_each(|(session, _)| shared.watches.ask_flush(*session, number));
    let until = seam::now() + FLUSH_DEADLINE;
    while !waiting.is_empty() && seam::now() < until && shared.raft.term() == term {
        tokio::time::sleep(FLUSH_CHECKED_EVERY).await;
        // An only master that has restarted keeps its term, and drops the requests at its first
        // entry.
        for (session, _) in waiting.iter().filter(|it| shared.watches.has_lost_flush(it.0, number))
        {
            let row = shared.raft.view().get::<Sessions>(session).map_err(shared.stops())?;
            if guard!(DROPPED_FLUSH_COUNTS, row.is_some_and(|row| !row.ended)) {
                shared.watches.ask_flush(*session, number);
            }
        }
        waiting.retain(|(session, _)| shared.watches.flush(*session) != 0);
    }
    waiting.iter().for_each(|(session, _)| shared.watches.ask_flush(*session, 0));
    if shared.raft.term() != term {
        return Err(Refusal::new(RefusalCode::Busy, "the leader has changed"));
    }
    Ok(waiting.into_iter().map(|(_, host)| host).collect())
}

/// The sessions that may change the volume or one inside it, with their hosts.
pub(super) fn writers(
    shared: &Shared,
    volume: u64,
) -> Result<Vec<(SessionId, String)>, TableError> {
    let view = shared.raft.view();
    let whole = pb::Grant { volume, ..Default::default() };
    let mut found = Vec::new();
    for row in view.range::<Sessions>(&SessionId(0), None) {
        let (id, session) = row?;
        let grant = session.grant.unwrap_or_default();
        let writes = guard!(SNAPSHOT_WAITS_FOR_NO_MOUNT, !session.ended && !grant.read_only);
        if writes
            && !own_session::is_own(&session)
            && (grant.covers(&view, volume)? || whole.covers(&view, grant.volume)?)
        {
            found.push((id, session.host));
        }
    }
    Ok(found)
}
