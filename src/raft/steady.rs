//! Invariant B3: the leader's steady time, which is its wall clock without the jumps. Delays count
//! in it.

use super::core::Core;
use mooseng_core::guard;
use mooseng_core::ids::Term;
use mooseng_core::posix::{Feature, SET_BACK_NS};
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::tables::Counters;
use mooseng_tables::Read;

/// The time at one moment.
#[derive(Clone, Copy, Default)]
pub struct Time {
    /// Nanoseconds since 1970.
    pub wall_ns: u64,
    /// The sum of the wall clock's jumps.
    pub skew_ns: i64,
    /// The steady time of the last jump; 0 if none is known.
    pub jumped_ns: u64,
}

impl Time {
    /// The wall clock without its jumps.
    pub fn steady_ns(&self) -> u64 {
        self.wall_ns.saturating_add_signed(self.skew_ns.saturating_neg())
    }
}

/// What this node has seen of its clock.
#[derive(Default)]
pub(super) struct Steady {
    /// The term in which `last` was read; `None` if it comes from the tables.
    term: Option<Term>,
    last: Time,
    at: Mono,
    /// The time in the tables when all commands so far are applied.
    stamped_ns: u64,
}

impl Core {
    /// The present time. A new leader goes on at the steady time of the last command, unless that
    /// was just a moment ago. So a long time without a leader does not count, because it looks like
    /// a jump.
    pub(super) fn time(&self) -> Time {
        let term = self.term();
        let wall_ns = self.clocks.stamp_ns();
        let now = seam::now();
        if !Feature::Clocks.is_in(self.shared.rules()) {
            return Time { wall_ns, ..Time::default() };
        }
        let mut tolerance_ns = self.limits.clock_off_max.as_nanos() as u64;
        let mut steady = self.steady.lock();
        if steady.term != Some(term) {
            let (view, last) = {
                let shared = self.shared.lock();
                (shared.machine.db().view(), shared.last)
            };
            // The next access that reports an error of the tables ends this master.
            let row = view.get::<Counters>(&0).ok().flatten().unwrap_or_default();
            let is_current = last.is_some_and(|id| id.leader_id.term == term.0);
            let from_ns = if row.time_ns == 0 { wall_ns } else { row.time_ns };
            let jumped_ns = if guard!(NEXT_LEADER_TRUSTS_JUMP, true) { row.jumped_ns } else { 0 };
            let last = Time { wall_ns: from_ns, skew_ns: row.skew_ns, jumped_ns };
            *steady =
                Steady { term: is_current.then_some(term), last, at: now, stamped_ns: row.time_ns };
            tolerance_ns = SET_BACK_NS.cast_unsigned();
        }
        let expected_ns =
            steady.last.wall_ns.saturating_add(now.since(steady.at).as_nanos() as u64);
        let jump_ns = wall_ns.wrapping_sub(expected_ns).cast_signed();
        if guard!(JUMP_COUNTS_AS_TIME, jump_ns.unsigned_abs() > tolerance_ns) {
            steady.last.skew_ns = steady.last.skew_ns.saturating_add(jump_ns);
            steady.last.jumped_ns = Time { wall_ns, ..steady.last }.steady_ns();
        }
        steady.last.wall_ns = wall_ns;
        steady.at = now;
        steady.last
    }

    /// The time for a command, and whether the clock was set back since the last one.
    pub(super) fn stamp(&self) -> (Time, bool) {
        let rules = self.shared.rules();
        let time = self.time();
        let stamped_ns = &mut self.steady.lock().stamped_ns;
        let is_set_back = Feature::Clocks.is_in(rules)
            && time.wall_ns.saturating_add_signed(SET_BACK_NS) < *stamped_ns;
        let is_set_back = guard!(TIME_STAYS_AHEAD, is_set_back);
        *stamped_ns = if is_set_back { time.wall_ns } else { time.wall_ns.max(*stamped_ns) };
        (time, is_set_back)
    }

    /// The command that said that the clock was set back has not entered the log, so the next one must
    /// say it.
    pub(super) fn repeat_set_back(&self) {
        self.steady.lock().stamped_ns = u64::MAX;
    }
}
