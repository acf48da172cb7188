//! This mount's estimate of the leader's clock. Operations and written files get their times from
//! the estimate.

use mooseng_core::seam::{self, Mono, Mutex};

/// An answer may set the estimate back. If by less than this, the clocks only run at different
/// speeds, or the new leader's clock is a little behind: [`Clock::now_ns`] returns the same time
/// until the estimate has caught up. If by more, the leader's clock was set, and the returned time
/// goes back too.
const JITTER_NS: i64 = 1_000_000_000;

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    /// The leader's time at a moment of this machine's monotonic clock, nanoseconds since 1970.
    known: Option<(i64, Mono)>,
    /// The time that [`Clock::now_ns`] last returned.
    returned: i64,
}

/// Estimates the leader's time as the time that an answer named plus the monotonic time since then.
/// The estimate is off by no more than that answer took, and by what the two clocks drift apart
/// until the next one.
#[derive(Debug, Default)]
pub struct Clock(Mutex<Estimate>);

impl Clock {
    /// An answer with the leader's time has just arrived; the request was sent at `sent`. Older
    /// masters name no time (0).
    pub fn heard(&self, time_ns: u64, sent: Mono) {
        let time = i64::try_from(time_ns).unwrap_or(0);
        if time > 0 {
            self.0.lock().heard(time, sent, seam::now());
        }
    }

    /// Nanoseconds since 1970. Until an answer has brought the leader's time, this machine's own
    /// clock is used.
    pub fn now_ns(&self) -> i64 {
        let own = i64::try_from(seam::wall_ns()).unwrap_or(i64::MAX);
        self.0.lock().at(seam::now(), own)
    }
}

impl Estimate {
    /// The leader's time at `now`, as far as earlier answers tell.
    fn leader_at(&self, now: Mono) -> Option<i64> {
        self.known.map(|(time, at)| time.saturating_add(nanos(at, now)))
    }

    /// The leader has read its clock at a moment between `sent` and `now`. If the estimate fits to
    /// that, it stays, because it may come from an answer that took less time.
    fn heard(&mut self, time: i64, sent: Mono, now: Mono) {
        let latest = time.saturating_add(nanos(sent, now));
        let estimate = self.leader_at(now).unwrap_or(time);
        self.known = Some((estimate.clamp(time, latest), now));
    }

    /// The leader's time at `now`; `own` is the time of this machine's clock.
    fn at(&mut self, now: Mono, own: i64) -> i64 {
        let time = self.leader_at(now).unwrap_or(own);
        let back = self.returned.saturating_sub(time);
        self.returned = if (0..JITTER_NS).contains(&back) { self.returned } else { time };
        self.returned
    }
}

fn nanos(from: Mono, to: Mono) -> i64 {
    i64::try_from(to.since(from).as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_follows_the_leader_and_never_goes_back_a_little() {
        let mut clock = Estimate::default();
        assert_eq!(clock.at(Mono(5), 700), 700, "this machine's clock before any answer");
        let hour = 3_600_000_000_000;
        clock.heard(hour, Mono(8), Mono(10));
        assert_eq!(clock.at(Mono(30), 800), hour + 20);
        clock.heard(hour + 15, Mono(20), Mono(40));
        assert_eq!(clock.at(Mono(41), 900), hour + 31, "this answer was slower");
        clock.heard(hour + 50, Mono(49), Mono(50));
        assert_eq!(clock.at(Mono(51), 900), hour + 51, "the estimate was behind");
        clock.heard(hour + 40, Mono(59), Mono(60));
        assert_eq!(clock.at(Mono(61), 900), hour + 51, "the estimate was ahead");
        assert_eq!(clock.at(Mono(80), 900), hour + 61);
        clock.heard(7, Mono(89), Mono(90));
        assert_eq!(clock.at(Mono(91), 900), 9, "the leader's clock was set");
    }
}
