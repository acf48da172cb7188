//! The periodic work of a node: watches the free space, starts checkpoints, purges the log behind
//! them, prepares log segments, and writes pending log records if nothing else does.

use super::core::Core;
use super::purge;
use super::space::Space;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{fault, guard};
use mooseng_wal::{SpareJob, Wal};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Heartbeats after which a checkpoint is tried although the disk might have no room for it.
const BLOCKED_CHECKPOINT_BEATS: u32 = 20;

/// While the next segment cannot be created, only one of so many rounds tries to prepare it.
const ROUNDS_PER_RETRY: u32 = 16;

/// Runs until the node stops.
pub async fn run(core: Arc<Core>, mut space: Space) {
    let mut schedule = Schedule::default();
    space.keep_ballast().await;
    space.update(core.needs()).await;
    loop {
        tokio::select! {
            biased;
            () = core.shared.wanted.notified() => {}
            () = tokio::time::sleep(core.limits.heartbeat) => {}
        }
        space.update(core.needs()).await;

        let log = core.log.with_wal(|wal| schedule.tend_log(&core, wal));
        if schedule.plan_checkpoint(&core, &log) {
            let _ = core.raft.trigger().snapshot().await;
        }
        purge::purge(&core).await;

        if let Some(job) = log.spare_job {
            let Some(spare) = core.shared.work.run(move || job.run()).await else { return };
            core.log.with_wal(|wal| wal.add_spare(spare));
        }
    }
}

/// What the work remembers from round to round.
#[derive(Default)]
struct Schedule {
    /// What the log had written when the last checkpoint was requested.
    bytes_at_checkpoint: u64,
    rounds_without_segment: u32,
    /// Since when the disk might have had no room for a checkpoint.
    blocked_since: Option<Mono>,
}

/// The state of the log in one round.
struct LogRound {
    written_bytes: u64,
    /// Whether its next segment must be an old one, which a checkpoint frees.
    awaits_purge: bool,
    spare_job: Option<SpareJob>,
}

impl Schedule {
    fn tend_log(&mut self, core: &Core, wal: &mut Wal) -> LogRound {
        // The next sync meets the same error.
        let _ = wal.flush();

        let is_low = core.space.is_low();
        if is_low {
            wal.remove_extra_segments();
        } else if !core.space.is_tight() {
            wal.remove_short_segments();
        }

        // A new segment could take the last blocks that a checkpoint needs, and then nothing would
        // ever free space again. So the checkpoint goes first, while half a segment is left.
        let can_reuse = !wal.has_free_segment()
            && wal.segments() > 1
            && wal.fits(core.limits.wal_segment_bytes as usize / 2);
        let defers_spare = is_low && can_reuse;

        let lacks_segment = wal.shortage().is_some();
        self.rounds_without_segment = match lacks_segment {
            true => (self.rounds_without_segment + 1) % ROUNDS_PER_RETRY,
            false => 0,
        };
        let prepares = self.rounds_without_segment == 0 && !defers_spare;
        LogRound {
            written_bytes: wal.stats().bytes,
            awaits_purge: lacks_segment || defers_spare,
            spare_job: if prepares { wal.spare_wanted() } else { None },
        }
    }

    /// Whether to request a checkpoint now. Also decides whether that one is tried even if the disk
    /// might have no room for it.
    fn plan_checkpoint(&mut self, core: &Core, log: &LogRound) -> bool {
        let is_low = core.space.is_low();
        let overlay = core.shared.overlay_bytes();
        let log_is_long = self.is_long(core, log, overlay);

        // The size of a checkpoint is estimated for the worst case, so one that seems too large is
        // tried in the end. Until then, further removals may make it smaller.
        let is_blocked = guard!(BLOCKED_CHECKPOINT_IS_NEVER_TRIED, core.space.blocks_checkpoint());
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or_else(seam::now));
        let patience = core.limits.heartbeat * BLOCKED_CHECKPOINT_BEATS;
        let is_overdue = self.blocked_since.is_some_and(|at| seam::now().since(at) >= patience);
        // With a full overlay proposals wait, so the log would never become long.
        let is_stuck = overlay >= core.limits.overlay_bytes_max || is_overdue;
        let is_pressed = is_low && (log_is_long || guard!(FULL_OVERLAY_WAITS_FOR_SPACE, is_stuck));
        core.shared.pressed.store(is_pressed, Ordering::Relaxed);

        let is_due = log_is_long
            || overlay >= core.limits.overlay_bytes_checkpoint
            || core.is_checkpoint_urgent()
            || is_low && core.shared.lock().machine.db().can_shrink();
        if !(is_due || fault!("raft: checkpoint early")) || core.shared.integrity.is_frozen() {
            return false;
        }

        // A blocked checkpoint does not begin, and the log goes on growing.
        if is_pressed || !is_blocked {
            self.bytes_at_checkpoint = log.written_bytes;
        }
        true
    }

    /// Whether the log needs a checkpoint, without which no entries can be purged.
    fn is_long(&self, core: &Core, log: &LogRound, overlay_bytes: usize) -> bool {
        let segment = core.limits.wal_segment_bytes;
        let is_short_of_space = core.space.is_low() || core.space.is_tight();
        let bytes_max = if is_short_of_space { segment / 2 } else { segment * 4 };

        // The last requested checkpoint may not have begun for want of space. Then proposals wait, and
        // the log does not grow.
        let since = log.written_bytes - self.bytes_at_checkpoint;
        since >= bytes_max || log.awaits_purge && (since > 0 || overlay_bytes > 0)
    }
}
