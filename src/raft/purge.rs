//! Purges the log entries that the durable checkpoint covers, except the last ones: a follower that
//! is slightly behind may still need them.
//!
//! A follower that is being sent a snapshot will need all entries after that snapshot. So these are
//! kept until it has caught up. Otherwise, under steady load, it would need the next snapshot as
//! soon as it has installed this one. If the log takes more space than the disk has left, they are
//! purged all the same.
//!
//! openraft's own policy does not consider snapshots that are being sent. It is switched
//! off, and this module decides instead.

use super::core::Core;
use super::types::{LogId, Types};
use mooseng_core::seam::Mutex;
use mooseng_core::{guard, mark, shrunk};
use openraft::RaftMetrics;
use openraft::rt::WatchReceiver;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The log keeps so many segments for followers even if the disk has less space left.
const SEGMENTS_ALWAYS_HELD: u64 = 32;

/// Followers that are being sent a snapshot or are catching up after one. For each of them the last
/// entry that it does not need any more (openraft's index). Shared by its clones.
#[derive(Clone, Default)]
pub struct Held(Arc<Mutex<BTreeMap<u64, u64>>>);

impl Held {
    /// Keeps the entries after `covers` for the follower `target`, which is being sent a snapshot
    /// up to `covers`.
    pub fn begin(&self, target: u64, covers: Option<&LogId>) {
        let covers = covers.map_or(0, |id| id.index);
        self.0.lock().insert(target, covers);
    }

    /// The last entry that none of these followers needs; `None` if there is no such follower.
    /// First removes those that have caught up: they have installed their snapshot and lack at most
    /// `kept` entries.
    fn upto(&self, metrics: &RaftMetrics<Types>, kept: u64) -> Option<u64> {
        let mut held = self.0.lock();
        // Only a leader replicates.
        let Some(replication) = &metrics.replication else {
            held.clear();
            return None;
        };
        let last = metrics.last_log_index.unwrap_or(0);
        held.retain(|target, covers| {
            let Some(matched) = replication.get(target) else { return false };
            let matched = matched.map_or(0, |id| id.index);
            let is_behind = matched < *covers || matched + kept < last;
            *covers = matched.max(*covers);
            is_behind
        });
        held.values().min().copied()
    }

    fn clear(&self) {
        self.0.lock().clear();
    }
}

/// Purges the entries that the checkpoint covers and no follower needs.
pub async fn purge(core: &Core) {
    let Some((upto, too_few)) = target(core) else { return };
    // `wal` counts entries from 1, openraft from 0.
    let purged = core.log.with_wal(|wal| wal.purged());
    if purged.is_none_or(|id| id.index.0 + too_few < upto + 1) {
        // An error means that openraft's core has ended, which `core::watch` reports.
        let _ = core.raft.trigger().purge_log(upto).await;
    }
}

/// The last entry to purge (openraft's index), and a number of entries that are too few for a
/// purge. Each purge costs a record and a sync, and while a follower catches up, more entries can
/// be purged all the time.
fn target(core: &Core) -> Option<(u64, u64)> {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let kept = core.limits.log_entries_kept;
    // On a nearly full disk a free segment is more important than entries that a follower might ask
    // for.
    let is_short = core.space.is_low() || core.log.with_wal(|wal| wal.shortage().is_some());
    let kept_now = if is_short { 0 } else { kept };
    // For openraft the durable checkpoint is this node's last snapshot.
    let covered = metrics.snapshot?.index.checked_sub(kept_now)?;
    let Some(held) = core.peers.held.upto(&metrics, kept).filter(|held| *held < covered) else {
        return Some((covered, 0));
    };
    let segments = core.log.with_wal(|wal| wal.segments());
    let has_room = segments * core.limits.wal_segment_bytes <= core.space.spare_bytes();
    let may_grow = segments <= shrunk!(SEGMENTS_ALWAYS_HELD) || guard!(HELD_LOG_IS_SHORT, has_room);
    if may_grow && !is_short {
        mark!("raft: the log is kept for a follower that is being sent a snapshot");
        return Some((held, kept));
    }
    mark!("raft: the log is too long to be kept for a follower");
    core.peers.held.clear();
    Some((covered, 0))
}
