//! Decides how much headroom a master's [`Gauge`] holds, and when it measures.

use super::SpaceNeeds;
use super::gauge::Gauge;
use crate::work::DiskWork;
use mooseng_core::guard;
use mooseng_core::limits::Limits;
use mooseng_core::seam::ballast::BALLAST_BYTES;
use mooseng_core::seam::{self, Mono, clock};
use std::sync::Arc;
use std::time::Duration;

/// Heartbeats between measurements while space is low, and between attempts to hold headroom.
const SHORT_PAUSE_BEATS: u32 = 10;
/// Heartbeats between other measurements, and for which surplus headroom is kept.
const LONG_PAUSE_BEATS: u32 = 300;

/// Drives one master's gauge.
pub struct Headroom {
    gauge: Arc<Gauge>,
    work: DiskWork,
    segment_bytes: u64,
    heartbeat: Duration,
    measured_at: Mono,
    /// When the headroom was last no larger than twice the need.
    needed_at: Mono,
    /// When the last attempt to hold headroom failed for another reason than space.
    failed_at: Option<Mono>,
}

impl Headroom {
    /// Does nothing to the disk yet.
    pub fn new(gauge: Arc<Gauge>, limits: &Limits, work: DiskWork) -> Headroom {
        Headroom {
            gauge,
            work,
            segment_bytes: limits.wal_segment_bytes,
            heartbeat: limits.heartbeat,
            measured_at: clock::now(),
            needed_at: clock::now(),
            failed_at: None,
        }
    }

    /// The free bytes that can be allocated; `u64::MAX` if the disk cannot tell.
    pub fn free_bytes(&self) -> u64 {
        self.gauge.space().map_or(u64::MAX, |space| space.free)
    }

    /// The size of the headroom, which does not count as free.
    pub fn held_bytes(&self) -> u64 {
        self.gauge.findings().held_bytes
    }

    /// [`Gauge::keep_ballast`].
    pub async fn keep_ballast(&self) {
        let gauge = self.gauge.clone();
        let bytes = BALLAST_BYTES.min(self.segment_bytes);
        self.work.run(move || gauge.keep_ballast(bytes)).await;
    }

    /// Resizes the headroom and measures, as far as either is due.
    pub async fn update(&mut self, needs: &SpaceNeeds, has_reserve: bool) {
        self.resize(needs, has_reserve).await;

        if self.is_measurement_due(needs, has_reserve) {
            // The disk may be trusted again only if reserve and headroom fit with room to spare.
            self.measure(self.wanted_bytes(needs) * 2).await;
        }
    }

    /// Twice the space of a log segment and of the pending checkpoint, so that the headroom stays
    /// ahead of a growing overlay. The rest is for operations that clients have answered early.
    fn wanted_bytes(&self, needs: &SpaceNeeds) -> u64 {
        2 * (self.segment_bytes + needs.checkpoint_bytes.max(needs.pending_bytes))
            + needs.promised_bytes
    }

    /// The headroom takes at most half of the spare space, and shrinks with that, so it never makes
    /// space low.
    async fn resize(&mut self, needs: &SpaceNeeds, has_reserve: bool) {
        let now = clock::now();
        let wanted = self.wanted_bytes(needs);
        let held = self.gauge.findings().held_bytes;
        if held <= wanted * 2 {
            self.needed_at = now;
        }

        let is_surplus = now.since(self.needed_at) > self.heartbeat * LONG_PAUSE_BEATS;
        let is_short = needs.exceed(self.free_bytes(), self.segment_bytes);
        if held > 0 && (is_surplus || is_short || self.spare_bytes(needs) < held / 3) {
            let gauge = self.gauge.clone();
            self.work.run(move || gauge.release()).await;
        }

        let findings = self.gauge.findings();
        let target = wanted.min(self.spare_bytes(needs) / 2);
        let must_wait =
            self.failed_at.is_some_and(|at| now.since(at) < self.heartbeat * SHORT_PAUSE_BEATS);
        let may_grow = has_reserve && !is_short && !findings.needs_measuring && !must_wait;
        if may_grow && guard!(MASTER_HOLDS_NO_HEADROOM, findings.held_bytes < target / 4 * 3) {
            let gauge = self.gauge.clone();
            if let Some(Err(error)) = self.work.run(move || gauge.hold(target)).await {
                tracing::debug!(%error, "cannot hold {target} bytes of headroom");
                // A full disk is measured next, so the next attempt will ask for less.
                self.failed_at = (!seam::is_full(&error)).then_some(now);
            }
        }
    }

    fn spare_bytes(&self, needs: &SpaceNeeds) -> u64 {
        needs.spare_bytes(self.free_bytes(), self.segment_bytes)
    }

    /// A measurement fills the disk for a moment, so it is repeated only if it may find much more
    /// space: after the readings have risen, or else in case the limit was raised.
    fn is_measurement_due(&self, needs: &SpaceNeeds, has_reserve: bool) -> bool {
        let free = self.free_bytes();
        let findings = self.gauge.findings();
        let Some(limit) = findings.limit else { return false };
        if findings.needs_measuring || limit.unverified_bytes > free / 4 {
            return true;
        }
        if !guard!(RAISED_QUOTA_GOES_UNNOTICED, limit.phantom_bytes > free / 4) {
            return false;
        }

        let pause_beats = match has_reserve {
            // Another user's files may have lowered the readings.
            true if needs.exceed(free, self.segment_bytes) => 0,
            true => LONG_PAUSE_BEATS,
            false => SHORT_PAUSE_BEATS,
        };
        clock::now().since(self.measured_at) >= self.heartbeat * pause_beats
    }

    async fn measure(&mut self, margin_bytes: u64) {
        let gauge = self.gauge.clone();
        if let Some(Err(error)) = self.work.run(move || gauge.measure(margin_bytes)).await {
            tracing::debug!(%error, "cannot measure the free space");
        }
        self.measured_at = clock::now();
    }
}
