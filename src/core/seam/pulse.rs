//! Progress of blocking work, for a task that watches it from outside.

use super::{Mono, now};
use crate::seam::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// When [`blocking`](super::blocking) work last made progress, and whether it has ended.
///
/// The map has the time of each step of the work, and whether the work ended with it. In a
/// simulation these times may lie in the future: the whole work runs at one moment, and afterwards
/// the task waits for as long as the simulated disk took. Each step then counts from the moment at
/// which that disk would have reached it.
#[derive(Debug, Default)]
pub struct Pulse(Mutex<BTreeMap<Mono, bool>>);

impl Pulse {
    /// Records that the work began or made progress.
    pub fn beat(&self) {
        self.note(false);
    }

    /// Records that the work ended.
    pub fn end(&self) {
        self.note(true);
    }

    /// Time since the last progress; zero before the work begins and after it has ended.
    pub fn silence(&self) -> Duration {
        let now = now();
        let beats = self.0.lock();
        match beats.range(..=now).next_back() {
            Some((last, false)) => now.since(*last),
            _ => Duration::ZERO,
        }
    }

    fn note(&self, ended: bool) {
        let mut beats = self.0.lock();
        #[cfg(feature = "sim")]
        beats.insert(now() + super::owed(), ended);
        #[cfg(not(feature = "sim"))]
        {
            beats.clear();
            beats.insert(now(), ended);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(not(feature = "sim"))]
    #[test]
    fn work_is_silent_until_it_makes_progress_or_ends() {
        let pulse = Pulse(Mutex::new(BTreeMap::from([(Mono(0), false)])));
        let before = pulse.silence();
        assert!(before > Duration::ZERO);
        pulse.beat();
        assert!(pulse.silence() < before);
        pulse.end();
        assert_eq!(pulse.silence(), Duration::ZERO);
    }

    #[cfg(feature = "sim")]
    #[test]
    fn a_disk_that_hangs_is_silent_while_others_make_progress() {
        use crate::seam::{blocking, concurrently, owe, spawn};
        use std::sync::Arc;
        let pulses = [Arc::<Pulse>::default(), Arc::default()];
        let silent = |pulses: &[Arc<Pulse>; 2]| pulses.each_ref().map(|p| p.silence().as_secs());
        let open = |(pulse, (calls, seconds)): (Arc<Pulse>, (u32, u64))| {
            for _ in 0..calls {
                pulse.beat();
                owe(Duration::from_secs(seconds));
            }
            pulse.end();
        };
        madsim::runtime::Runtime::new().block_on(async move {
            let disks = pulses.iter().cloned().zip([(20, 1), (1, 60)]).collect();
            spawn(blocking(move || concurrently(2, disks, open)));
            tokio::time::sleep(Duration::from_millis(9_500)).await;
            assert_eq!(silent(&pulses), [0, 9]);
            tokio::time::sleep(Duration::from_secs(20)).await;
            assert_eq!(silent(&pulses), [0, 29], "the first disk has ended its work");
            tokio::time::sleep(Duration::from_secs(40)).await;
            assert_eq!(silent(&pulses), [0, 0]);
        });
    }
}
