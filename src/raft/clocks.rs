//! Invariant B3: how far this node's wall clock is from the median of the masters' wall clocks.
//!
//! Each answer to an append names the clock of the follower. The leader computes the median and
//! sends it to the followers, so that a new leader can judge its own clock at once. Readings are
//! kept for a while: this node's monotonic clock tells how much later it is now. So a change of its
//! own wall clock shows in the next comparison.

use mooseng_core::seam::Mutex;
use mooseng_core::seam::{self, Mono};
use std::collections::BTreeMap;
use std::time::Duration;

/// The clock in an answer that took longer is ignored, because it may be wrong by half of that
/// time.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// Older readings are ignored.
const READING_AGE_MAX: Duration = Duration::from_secs(10);

/// What a wall clock showed (milliseconds since 1970) at a moment of this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    wall_ms: i64,
    at: Mono,
}

impl Reading {
    /// What the clock shows at `now`; `None` if the reading is too old.
    fn wall_ms_at(&self, now: Mono) -> Option<i64> {
        let age = now.since(self.at);
        (age <= READING_AGE_MAX).then(|| self.wall_ms.saturating_add(millis(age)))
    }
}

#[derive(Default)]
struct State {
    /// The clocks of the other masters, by node id.
    peers: BTreeMap<u64, Reading>,
    /// Computed by this node if it leads, otherwise received from the leader.
    median: Option<Reading>,
    /// Whether the clock of another voter was near the median that this node computed last.
    others_near: bool,
}

/// The known wall clocks.
pub struct Clocks {
    state: Mutex<State>,
    /// A clock is *near* the median if it differs by at most this.
    limit_ms: u64,
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// The wall clock for messages, milliseconds since 1970; never 0, which means unknown there.
pub fn wall_ms() -> u64 {
    (seam::wall_ns() / 1_000_000).max(1)
}

/// The median of these clocks. Of an even number it is the mean of the two in the middle.
fn median(mut clocks: Vec<i64>) -> Option<i64> {
    clocks.sort_unstable();
    let low = clocks.get(clocks.len().checked_sub(1)? / 2)?;
    let high = clocks[clocks.len() / 2];
    Some(low + (high - low) / 2)
}

impl Clocks {
    /// Clocks that are further than `limit` from the median count as wrong.
    pub fn new(limit: Duration) -> Clocks {
        Clocks { state: Mutex::default(), limit_ms: millis(limit).unsigned_abs() }
    }

    /// Notes the clock that master `node` named in its answer to a call. The call was sent at
    /// `sent`. 0 means that the answer names no clock.
    pub fn note_answer(&self, node: u64, wall_ms: u64, sent: Mono) {
        let at = seam::now();
        let took = at.since(sent);
        let Ok(wall_ms) = i64::try_from(wall_ms) else { return };
        if wall_ms > 0 && took <= ROUND_TRIP_MAX {
            let wall_ms = wall_ms.saturating_add(millis(took / 2));
            self.state.lock().peers.insert(node, Reading { wall_ms, at });
        }
    }

    /// Whether master `node` last answered at most `within` ago.
    pub fn has_answered(&self, node: u64, within: Duration) -> bool {
        self.state.lock().peers.get(&node).is_some_and(|read| seam::now().since(read.at) <= within)
    }

    /// On a follower: notes the median that the leader sent. 0 means that the leader does not know
    /// it.
    pub fn note_median(&self, median_ms: u64) {
        let at = seam::now();
        let mut state = self.state.lock();
        if let Some(wall_ms) = i64::try_from(median_ms).ok().filter(|ms| *ms > 0) {
            state.median = Some(Reading { wall_ms, at });
        }
    }

    /// On the leader: computes the median of the voters' clocks if a majority of these is known. A
    /// median that is near none of the clocks is ignored, for example the mean of two clocks that
    /// are an hour apart.
    pub fn update_median(&self, me: u64, voters: &[u64]) {
        let at = seam::now();
        let own = wall_ms().cast_signed();
        let mut state = self.state.lock();
        let read =
            |id: &u64| if *id == me { Some(own) } else { state.peers.get(id)?.wall_ms_at(at) };
        let clocks: Vec<i64> = voters.iter().filter_map(read).collect();
        if clocks.len() <= voters.len() / 2 {
            return;
        }
        let near = |median: &i64| clocks.iter().any(|ms| ms.abs_diff(*median) <= self.limit_ms);
        if let Some(wall_ms) = median(clocks.clone()).filter(near) {
            let mut others = voters.iter().filter(|id| **id != me).filter_map(read);
            let others_near = others.any(|ms| ms.abs_diff(wall_ms) <= self.limit_ms);
            state.others_near = others_near;
            state.median = Some(Reading { wall_ms, at });
        }
    }

    fn median(&self) -> Option<i64> {
        self.state.lock().median?.wall_ms_at(seam::now())
    }

    /// The median that the leader sends to its followers; 0 if it is unknown. Also 0 if only the
    /// leader's own clock is near it, because such a median does not show that the followers'
    /// clocks are wrong.
    pub fn median_ms(&self) -> u64 {
        if !self.state.lock().others_near {
            return 0;
        }
        self.median().map_or(0, i64::cast_unsigned)
    }

    /// How far this node's clock is ahead of the median (negative if behind), milliseconds; `None`
    /// if it is within the limit.
    pub fn off_by(&self) -> Option<i64> {
        let median = self.median()?;
        let ahead = wall_ms().cast_signed().saturating_sub(median);
        (ahead.unsigned_abs() > self.limit_ms).then_some(ahead)
    }

    /// The time for a command, nanoseconds since 1970: this node's clock, or the median if that
    /// clock is wrong.
    pub fn stamp_ns(&self) -> u64 {
        match (self.off_by(), self.median()) {
            (Some(_), Some(median)) => median.unsigned_abs().saturating_mul(1_000_000),
            _ => seam::wall_ns(),
        }
    }

    /// The other masters whose clocks are near the median, nearest first.
    pub fn near(&self, voters: &[u64]) -> Vec<u64> {
        let Some(median) = self.median() else { return Vec::new() };
        let now = seam::now();
        let state = self.state.lock();
        let apart = |id: &u64| Some(state.peers.get(id)?.wall_ms_at(now)?.abs_diff(median));
        let known = voters.iter().filter_map(|id| Some((apart(id)?, *id)));
        let mut near: Vec<(u64, u64)> =
            known.filter(|(apart, _)| *apart <= self.limit_ms).collect();
        near.sort_unstable();
        near.into_iter().map(|(_, id)| id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    /// What master 1 of three knows if the clocks of the other two are ahead of its own by these
    /// milliseconds.
    fn known_to_first(ahead: [i64; 2]) -> Clocks {
        let clocks = Clocks::new(Duration::from_secs(5));
        for (node, ahead) in [2, 3].into_iter().zip(ahead) {
            clocks.note_answer(node, wall_ms().saturating_add_signed(ahead), seam::now());
        }
        clocks.update_median(1, &[1, 2, 3]);
        clocks
    }

    #[test]
    fn a_clock_that_differs_from_both_others_is_wrong() {
        let clocks = known_to_first([HOUR_MS, HOUR_MS + 20]);
        assert!(clocks.off_by().is_some_and(|ms| (ms + HOUR_MS).abs() < 1_000));
        assert_eq!(clocks.near(&[1, 2, 3]), [2, 3]);
        let ahead_ms = seam::wall_ns().abs_diff(clocks.stamp_ns()) / 1_000_000;
        assert!(
            ahead_ms.abs_diff(HOUR_MS.unsigned_abs()) < 1_000,
            "commands get the median as their time"
        );
    }

    #[test]
    fn a_clock_near_the_median_is_right() {
        for ahead in [[0, HOUR_MS], [-HOUR_MS, 0], [-HOUR_MS, HOUR_MS], [4_000, 4_900]] {
            assert_eq!(known_to_first(ahead).off_by(), None, "{ahead:?}");
        }
    }

    #[test]
    fn two_clocks_that_differ_and_a_minority_of_the_clocks_have_no_median() {
        let clocks = Clocks::new(Duration::from_secs(5));
        clocks.note_answer(2, wall_ms().saturating_add_signed(HOUR_MS), seam::now());
        clocks.update_median(1, &[1, 2]);
        assert_eq!((clocks.off_by(), clocks.median_ms()), (None, 0));
        clocks.update_median(1, &[1, 2, 3, 4]);
        assert_eq!((clocks.off_by(), clocks.median_ms()), (None, 0));
    }

    #[test]
    fn a_follower_uses_the_median_of_its_leader() {
        let clocks = Clocks::new(Duration::from_secs(5));
        clocks.note_median(0);
        assert_eq!(clocks.off_by(), None);
        clocks.note_median(wall_ms() + 7_000);
        assert!(clocks.off_by().is_some_and(|ms| (ms + 7_000).abs() < 1_000));
    }
}
