//! Pauses between the attempts of a call.

use crate::limits::Limits;
use crate::seam::{self, Mono};
use std::time::Duration;

/// The pauses of one retry loop. They may grow, so that a short fault delays little and a long one
/// causes few calls.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    next: Duration,
    /// No pause grows beyond this. A change does not affect the next pause, only those after it.
    pub most: Duration,
    grows_slowly: bool,
    has_jitter: bool,
    deadline: Option<Mono>,
}

impl Backoff {
    /// Pauses that double from `first` up to `most`, without jitter and without a deadline.
    pub fn new(first: Duration, most: Duration) -> Backoff {
        Backoff { first, next: first, most, grows_slowly: false, has_jitter: false, deadline: None }
    }

    /// Pauses that all have the same length.
    pub fn constant(pause: Duration) -> Backoff {
        Backoff::new(pause, pause)
    }

    /// Lets each pause grow by half instead of doubling.
    pub fn growing_slowly(self) -> Backoff {
        Backoff { grows_slowly: true, ..self }
    }

    /// Shortens each pause to a random time between half of it and all of it, so that many
    /// processes do not come back at the same moment.
    pub fn with_jitter(self) -> Backoff {
        Backoff { has_jitter: true, ..self }
    }

    /// Ends the retries at `deadline`, a time of [`seam::now`].
    pub fn until(self, deadline: Mono) -> Backoff {
        Backoff { deadline: Some(deadline), ..self }
    }

    /// Ends the retries when `patience` has passed from now on.
    pub fn within(self, patience: Duration) -> Backoff {
        self.until(seam::now() + patience)
    }

    /// The time until the deadline: zero if it has passed, [`Duration::MAX`] if there is none.
    pub fn left(&self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| seam::now().until(deadline))
    }

    /// Begins again with the first pause, after an attempt that has succeeded. The deadline stays.
    pub fn reset(&mut self) {
        self.next = self.first;
    }

    /// Sleeps for the next pause. Returns `false` instead, at once, if the deadline has passed: the
    /// caller then gives up. A pause that begins before the deadline may end after it, and the
    /// caller makes one last attempt.
    pub async fn wait(&mut self) -> bool {
        if self.left().is_zero() {
            return false;
        }
        self.wait_at_most(Duration::MAX).await;
        true
    }

    /// Sleeps for the next pause, or for `longest` if that is shorter. This is for a loop that must
    /// not sleep past its deadline: it passes [`Backoff::left`], or a part of that.
    pub async fn wait_at_most(&mut self, longest: Duration) {
        tokio::time::sleep(self.pause().min(longest)).await;
    }

    /// Takes the next pause without sleeping, for a caller that does other work meanwhile.
    pub fn pause(&mut self) -> Duration {
        let pause = self.next;
        let growth = if self.grows_slowly { pause / 2 } else { pause };
        self.next = pause.saturating_add(growth).min(self.most);
        if !self.has_jitter {
            return pause;
        }
        let nanos = u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(seam::rng::random_range(nanos / 2, nanos))
    }
}

impl Limits {
    /// Pauses that double from `retry_pause` up to `retry_pause_max`.
    pub fn backoff(&self) -> Backoff {
        Backoff::new(self.retry_pause, self.retry_pause_max)
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::collections::BTreeSet;

    const HOUR: Duration = Duration::from_secs(3600);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn five_pauses_ms(mut backoff: Backoff) -> [u128; 5] {
        [(); 5].map(|()| backoff.pause().as_millis())
    }

    #[test]
    fn pauses_grow_up_to_the_longest() {
        let backoff = Backoff::new(ms(8), ms(40));
        assert_eq!(five_pauses_ms(backoff), [8, 16, 32, 40, 40]);
        assert_eq!(five_pauses_ms(backoff.growing_slowly()), [8, 12, 18, 27, 40]);
        assert_eq!(five_pauses_ms(Backoff::constant(ms(8))), [8; 5]);
    }

    #[test]
    fn a_reset_begins_again_and_keeps_the_deadline() {
        let mut backoff = Backoff::new(ms(8), ms(40)).within(HOUR);
        backoff.pause();
        backoff.reset();
        assert_eq!(backoff.pause(), ms(8));
        assert!(backoff.left() <= HOUR);
    }

    #[test]
    fn jitter_keeps_at_least_half_of_a_pause_and_does_not_slow_the_growth() {
        let mut firsts = BTreeSet::new();
        for _ in 0..100 {
            let mut backoff = Backoff::new(ms(8), ms(40)).with_jitter();
            firsts.insert(backoff.clone().pause());
            for whole in [8, 16, 32, 40, 40].map(ms) {
                let pause = backoff.pause();
                assert!((whole / 2..whole).contains(&pause), "{pause:?} of {whole:?}");
            }
        }
        assert!(firsts.len() > 50, "only {} different pauses", firsts.len());
    }

    #[tokio::test]
    async fn each_wait_sleeps_for_the_next_pause() {
        let mut backoff = Backoff::new(ms(10), HOUR);
        for pause in [10, 20, 40].map(ms) {
            let began = seam::now();
            assert!(backoff.wait().await, "there is no deadline");
            assert!(seam::now().since(began) >= pause);
        }
    }

    #[tokio::test]
    async fn a_wait_after_the_deadline_does_not_sleep() {
        let mut backoff = Backoff::constant(HOUR).until(seam::now());
        assert_eq!(backoff.left(), Duration::ZERO);
        assert_eq!(backoff.wait().now_or_never(), Some(false));
    }

    #[tokio::test]
    async fn a_pause_across_the_deadline_allows_one_last_attempt() {
        let began = seam::now();
        let mut backoff = Backoff::constant(ms(1100)).within(ms(1000));
        assert!(backoff.wait().await);
        assert!(seam::now().since(began) >= ms(1100));
        assert!(!backoff.wait().await);
    }

    #[tokio::test]
    async fn a_bounded_wait_ends_at_the_deadline_and_counts_as_a_pause() {
        let mut backoff = Backoff::new(HOUR, Duration::MAX).within(ms(20));
        let waited = tokio::time::timeout(ms(60_000), backoff.wait_at_most(backoff.left())).await;
        assert!(waited.is_ok(), "the pause was not cut");
        assert_eq!(backoff.left(), Duration::ZERO);
        assert_eq!(backoff.pause(), HOUR * 2);
    }
}
