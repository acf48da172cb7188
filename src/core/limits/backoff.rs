//! Pauses between the attempts of a call.

use super::Limits;
use std::time::Duration;

/// Pauses that double, so that a short fault delays little and a long one causes few calls.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next: Duration,
    /// No later pause is longer.
    pub most: Duration,
}

impl Backoff {
    /// Pauses from `first` up to `most`.
    pub fn new(first: Duration, most: Duration) -> Backoff {
        Backoff { next: first, most }
    }

    /// The pause after an attempt that has failed.
    pub fn pause(&mut self) -> Duration {
        let doubled = self.next.saturating_mul(2).min(self.most);
        std::mem::replace(&mut self.next, doubled)
    }
}

impl Limits {
    /// Pauses from `retry_pause` up to `retry_pause_max`.
    pub fn backoff(&self) -> Backoff {
        Backoff::new(self.retry_pause, self.retry_pause_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(50));
        assert_eq!([(); 5].map(|()| backoff.pause().as_millis()), [10, 20, 40, 50, 50]);
    }
}
