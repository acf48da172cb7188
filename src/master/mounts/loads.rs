//! What the mounts report of themselves: their load, and which chunkservers delay their writes.

use super::busiest::{self, Totals};
use mooseng_core::guard;
use mooseng_core::ids::SessionId;
use mooseng_core::pb::{self, clip};
use mooseng_core::seam::Mono;
use std::collections::BTreeMap;
use std::time::Duration;

/// The findings about servers count for this long at least, and for twice as long at most.
const WAITS_COUNT_FOR: Duration = Duration::from_secs(10);
/// Fewer writes than this tell nothing about a server.
const CALLS_MIN: u64 = 5;
/// Most servers about which findings are kept.
const SERVERS_MAX: usize = 4096;
/// A mount's rate is the mean over this time at least.
const RATE_OVER: Duration = Duration::from_millis(900);

/// The latest report of a mount.
#[derive(Clone, Default)]
pub(crate) struct Reported {
    pub report: pb::MountReport,
    /// Its load per second.
    pub rate: pb::Load,
    /// The same by job and volume, if it has named any.
    pub usage: Option<pb::Usage>,
    /// Whether it names them when it is busy.
    pub names_users: bool,
    /// Its load at the time from which the next rate is measured.
    base: (pb::Load, Mono),
}

/// The reports that this leader has had.
#[derive(Default)]
pub(crate) struct Loads {
    mounts: BTreeMap<SessionId, Reported>,
    /// The load of all mounts in this term.
    total: pb::Load,
    pub by_volume: Totals,
    /// The findings since `turned`, and those of the span before.
    waits: [BTreeMap<(u64, bool), pb::ServerWait>; 2],
    turned: Mono,
}

impl Loads {
    /// Takes the report of a live session. The first one only tells from where its load is counted.
    pub(crate) fn take(&mut self, session: SessionId, mut report: pb::MountReport, now: Mono) {
        self.turn(now);
        for wait in std::mem::take(&mut report.waits) {
            let key = (wait.server, wait.sync);
            if self.waits[0].len() < 2 * SERVERS_MAX || self.waits[0].contains_key(&key) {
                add(self.waits[0].entry(key).or_default(), &wait);
            }
        }
        let usage = report.usage.take().inspect(|usage| self.by_volume.add(usage, now));
        report.version = clip(&report.version, 32);
        report.dir = clip(&report.dir, 255);
        report.unsaved.truncate(mooseng_core::limits::UNSAVED_REPORTED_MAX);
        for file in &mut report.unsaved {
            for text in [&mut file.path, &mut file.cause, &mut file.rescued_to] {
                *text = clip(&text.replace(char::is_control, "?"), 255);
            }
        }
        let load = report.load.unwrap_or_default();
        let first = || Reported { report: report.clone(), base: (load, now), ..Default::default() };
        let mount = self.mounts.entry(session).or_insert_with(first);
        self.total.add(&load.since(&mount.report.load.unwrap_or_default()));
        let time = now.since(mount.base.1);
        if time >= RATE_OVER {
            mount.rate = load.since(&mount.base.0).per_second(time);
            mount.base = (load, now);
        }
        mount.report = report;
        mount.names_users |= usage.is_some();
        mount.usage = usage.map(busiest::per_second);
    }

    fn turn(&mut self, now: Mono) {
        let age = now.since(self.turned);
        if age >= WAITS_COUNT_FOR {
            let latest = std::mem::take(&mut self.waits[0]);
            self.waits[1] = if age < WAITS_COUNT_FOR * 2 { latest } else { BTreeMap::new() };
            self.turned = now;
        }
    }

    /// The session has ended.
    pub(crate) fn forget(&mut self, session: SessionId) {
        self.mounts.remove(&session);
    }

    /// The latest report of a session.
    pub(crate) fn of(&self, session: SessionId) -> Option<&Reported> {
        self.mounts.get(&session)
    }

    /// The load of all mounts in this term.
    pub(crate) fn total(&self) -> pb::Load {
        self.total
    }

    /// By how much a server delays writes, microseconds; 0 unless it has lately delayed three
    /// quarters of those that sync, or of the others.
    pub(crate) fn delay_us(&mut self, server: u64, now: Mono) -> u64 {
        self.turn(now);
        let delay_us = |sync| {
            let mut sum = pb::ServerWait::default();
            let found = self.waits.iter().filter_map(|waits| waits.get(&(server, sync)));
            found.for_each(|wait| add(&mut sum, wait));
            let is_slow = sum.calls >= CALLS_MIN && sum.late >= sum.calls - sum.calls / 4;
            if guard!(SLOW_SERVER_NOT_NAMED, is_slow) { sum.late_us / sum.late } else { 0 }
        };
        delay_us(false).max(delay_us(true))
    }
}

fn add(sum: &mut pb::ServerWait, wait: &pb::ServerWait) {
    sum.calls = sum.calls.saturating_add(wait.calls);
    sum.late = sum.late.saturating_add(wait.late);
    sum.late_us = sum.late_us.saturating_add(wait.late_us);
}
