//! Lets a follower with a full disk catch up: it deletes its outdated tables and the committed part of
//! its log, so that a snapshot fits in their place. Until that arrives, it is quarantined.
//!
//! **Invariant C6:** a master discards its state only if a majority of the voters has sound tables that
//! are strictly ahead of it. So of two masters that decide at the same time, at most one counts the
//! other, and a majority always keeps everything that was discarded.

use super::contact::is_majority;
use super::core::Core;
use super::inspect::Answer;
use super::integrity::{Cause, Integrity};
use super::machine::checkpoint_meta;
use super::members::Member;
use super::receive::Receiving;
use super::types::LogId;
use mooseng_core::pb::TablesState;
use mooseng_core::{fault, guard, mark};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use tokio::sync::MutexGuard;

/// A brief shortage is not worth a copy of all tables, so a master first waits for so many rounds.
const PATIENCE_ROUNDS: u32 = 5;

/// Watches whether this master is stuck for lack of disk space.
#[derive(Default)]
pub struct Stall {
    /// The last committed entry that this master had in the last round.
    committed: Option<LogId>,
    /// For how many rounds it has stayed there while a majority was ahead.
    rounds: u32,
    has_warned: bool,
}

impl Stall {
    /// Takes the answers of one round of inspections, and discards the state if that is due.
    pub async fn review(&mut self, core: &Core, answers: &[(Member, Answer)]) {
        let copy_lacks_space = core.shared.copy_lacks_space.swap(false, Ordering::Relaxed);
        let lacks_space = copy_lacks_space || core.log_is_low();
        let (committed, is_discarded) = {
            let inner = core.shared.lock();
            (inner.committed, inner.machine.db().is_discarded())
        };
        if self.committed != committed {
            *self = Stall { committed, ..Stall::default() };
        }
        let Some(committed) = committed else { return };

        // No other master counts on one without tables, so for that one an equal state is enough.
        let least_applied = committed.index + 1 + u64::from(!is_discarded);
        let copy_bytes = copy_bytes_of_majority(core, answers, least_applied);
        self.rounds = if copy_bytes.is_some() { self.rounds.saturating_add(1) } else { 0 };
        let is_stuck = lacks_space && self.rounds > PATIENCE_ROUNDS;

        if is_discarded {
            if lacks_space
                && copy_bytes.is_some()
                && let Ok(no_snapshot) = core.receiving.try_lock()
                && core.shared.lock().machine.db().is_discarded()
            {
                discard(core, committed, no_snapshot).await;
            }
        } else if copy_bytes.is_some_and(|bytes| {
            is_stuck && guard!(FULL_FOLLOWER_KEEPS_ITS_TABLES, would_fit(core, bytes))
                || fault!("raft: tables discarded early")
        }) {
            discard(core, committed, core.abandon_receiving().await).await;
        } else if (is_stuck || copy_lacks_space && copy_bytes.is_none())
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(
                "this master cannot catch up because its disk is full: enlarge the disk"
            );
        }
    }
}

/// The least disk space for a copy of the tables, if a majority has applied the entry `least_applied` to
/// sound tables.
fn copy_bytes_of_majority(
    core: &Core,
    answers: &[(Member, Answer)],
    least_applied: u64,
) -> Option<u64> {
    let sound = answers.iter().filter(|(_, answer)| answer.tables() == Some(TablesState::Sound));
    let ahead = BTreeMap::from_iter(sound.filter_map(|(member, answer)| {
        let reply = answer.reply().filter(|reply| reply.applied >= least_applied)?;
        Some((member.node.0, reply.copy_bytes))
    }));

    let has_majority = is_majority(&core.membership(), |id| ahead.contains_key(&id));
    if guard!(TABLES_DISCARDED_WITHOUT_MAJORITY, !has_majority) {
        return None;
    }
    ahead.into_values().max()
}

/// Whether a copy of this size would fit in the place of this master's state, and leave room for a
/// log segment and a checkpoint. The real copy may be larger, but then the master is no less useful
/// than it is now.
fn would_fit(core: &Core, copy_bytes: u64) -> bool {
    let segment_bytes = core.limits.wal_segment_bytes;
    let log_bytes = (core.log.with_wal(|wal| wal.segments()) - 1) * segment_bytes;
    let table_bytes = core.shared.lock().machine.db().file_bytes();
    let room = core.space.obtainable_bytes().saturating_add(table_bytes + log_bytes);
    room >= copy_bytes + segment_bytes + core.limits.table_slack_bytes / 4
}

/// Discards the tables and the log up to `committed`, unless this master has moved on meanwhile or is
/// receiving a copy. A master without tables repeats this, because its log may fill the disk again.
async fn discard(core: &Core, committed: LogId, no_snapshot: MutexGuard<'_, Receiving>) {
    let (discard, note) = {
        let mut inner = core.shared.lock();
        let is_still_behind = inner.committed == Some(committed) && inner.last <= inner.committed;
        let begun = is_still_behind.then(|| inner.machine.db_mut().begin_discard());
        let Some(discard) = begun.flatten() else { return };

        mark!("raft: tables discarded");
        quarantine(&core.shared.integrity);
        inner.least_copy = inner.least_copy.max(committed.index);
        (discard, checkpoint_meta(&committed, &inner.committed_members, 0))
    };

    match core.shared.work.run(move || discard.remove_file(&note)).await {
        Some(Ok(())) => core.shared.release_log(committed),
        // Without a note, a start needs the log. A later round tries again.
        Some(Err(error)) if error.is_full() || error.is_out_of_files() => return,
        Some(Err(error)) => {
            return core.fail(&format!("cannot delete the outdated metadata: {error}"));
        }
        None => return,
    }
    drop(no_snapshot);

    // openraft purges only what its last snapshot covers. An error means that its core has ended,
    // which `core::watch` reports.
    let _ = core.raft.trigger().snapshot().await;
}

/// Stops a master from serving whose tables are discarded.
pub fn quarantine(integrity: &Integrity) {
    let why = "deleted the outdated metadata, because a current copy does not fit beside it";
    integrity.quarantine(Cause::Space, why.to_owned());
}
