//! Keeps a new quota lenient until each mount has committed what it had answered early without an
//! allowance (invariant Q3).

use super::usage;
use crate::Shared;
use crate::leadership::is_restoring;
use crate::mounts::flushes::flush_mounts;
use futures_util::{StreamExt, stream};
use mooseng_core::errno::Errno;
use mooseng_core::ids::Term;
use mooseng_core::pb::{self, usage_cmd::Kind};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, shrunk};
use mooseng_namespace::tables::{Accounts, Counters};
use mooseng_tables::{Read, TableError};
use mooseng_wire::Refusal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader searches for lenient quotas that a cancelled call or another leader has left.
const SEARCHED_EVERY: Duration = Duration::from_secs(60);
/// Most volumes whose mounts the background flushes at once.
const AT_ONCE: usize = 16;

/// What the changes of quotas share.
#[derive(Default)]
pub(crate) struct NewQuotas {
    /// Held while a change is committed, so that no flush ends the leniency of a later change.
    changes: tokio::sync::Mutex<Changes>,
    search: Mutex<Search>,
}

#[derive(Default)]
struct Changes {
    count: u64,
    /// The number of the latest change of each volume that this master has made lenient.
    latest: BTreeMap<u64, u64>,
}

/// Identifies the latest change of a quota.
#[derive(Clone, Copy)]
struct Version {
    /// Another leader may have changed the quota between two terms of this master.
    term: Term,
    /// See [`Changes::latest`].
    number: Option<u64>,
}

#[derive(Default)]
struct Search {
    due: Mono,
    /// A task works on the volumes that the last search has found.
    has_task: bool,
}

/// Commits a lenient change of a quota, and then calls [`enforce`]. ESTALE if the volume is gone.
pub(crate) async fn set(
    shared: &Shared,
    command: pb::LimitCmd,
) -> Result<Result<(), Errno>, Refusal> {
    let mut changes = shared.new_quotas.changes.lock().await;
    changes.count += 1;
    let number = changes.count;
    changes.latest.insert(command.volume, number);
    let outcome = usage::commit(shared, Kind::Limit(command)).await?;
    drop(changes);

    if outcome.errno == 0 {
        enforce(shared, command.volume).await?;
    }
    Ok(Errno::check(outcome.errno))
}

/// Makes a lenient quota strict once the mounts have flushed. If one is slow, that is left to the
/// background.
pub(crate) async fn enforce(shared: &Shared, volume: u64) -> Result<(), Refusal> {
    let change = latest_change(shared, volume).await;
    let silent = flush_mounts(shared, volume).await?;

    if guard!(QUOTA_OVERTAKES_SLOW_MOUNT, !silent.is_empty()) {
        shared.new_quotas.search.lock().due = seam::now();
        return Ok(());
    }
    end_leniency(shared, volume, change).await
}

async fn latest_change(shared: &Shared, volume: u64) -> Version {
    let term = shared.raft.term();
    let number = shared.new_quotas.changes.lock().await.latest.get(&volume).copied();
    Version { term, number }
}

/// Does nothing if there may have been another change after `flushed_for`, because that needs its own
/// flush.
async fn end_leniency(shared: &Shared, volume: u64, flushed_for: Version) -> Result<(), Refusal> {
    let mut changes = shared.new_quotas.changes.lock().await;
    if guard!(OLD_TERM_ENDS_LENIENCY, shared.raft.term() != flushed_for.term) {
        return Ok(());
    }

    if changes.latest.get(&volume).copied() == flushed_for.number {
        usage::commit(shared, Kind::Limit(pb::LimitCmd { volume, ..Default::default() })).await?;
        changes.latest.remove(&volume);
    }
    Ok(())
}

/// Starts a task for the quotas that are still lenient.
pub(super) fn step(shared: &Arc<Shared>) -> Result<(), TableError> {
    {
        let mut search = shared.new_quotas.search.lock();
        if search.has_task || seam::now() < search.due || is_restoring(shared) {
            return Ok(());
        }
        search.due = seam::now() + SEARCHED_EVERY;
    }

    let volumes = lenient_volumes(shared)?;
    if !volumes.is_empty() {
        shared.new_quotas.search.lock().has_task = true;
        seam::spawn(enforce_all(shared.clone(), volumes));
    }
    Ok(())
}

fn lenient_volumes(shared: &Shared) -> Result<Vec<u64>, TableError> {
    let view = shared.raft.view();
    let mut found = Vec::new();
    if view.get::<Counters>(&0)?.unwrap_or_default().quotas > 0 {
        for row in view.range::<Accounts>(&(0, 0), None) {
            let ((volume, _), account) = row?;
            found.extend(account.lenient.then_some(volume));
        }
    }
    Ok(found)
}

/// Waits for as long as a session lives. A flush would not do: a silent mount loses its session early
/// if another one waits for it, and may then resume it. Nor may a mount keep a quota lenient for
/// ever by never flushing.
async fn enforce_all(shared: Arc<Shared>, volumes: Vec<u64>) {
    let mut changes = Vec::new();
    for volume in volumes {
        changes.push((volume, latest_change(&shared, volume).await));
    }
    tokio::time::sleep(shared.limits.session_ttl).await;

    let enforce = |(volume, change): (u64, Version)| {
        let shared = shared.clone();
        async move {
            flush_mounts(&shared, volume).await?;
            end_leniency(&shared, volume, change).await
        }
    };
    let mut outcomes = stream::iter(changes).map(enforce).buffer_unordered(shrunk!(AT_ONCE, 1));
    while let Some(outcome) = outcomes.next().await {
        if let Err(refusal) = outcome {
            tracing::debug!(%refusal, "a new quota stays lenient until the next search");
        }
    }
    shared.new_quotas.search.lock().has_task = false;
}
