//! O7, the part about leases: no system call waits longer for another mount than
//! docs/reference/sharing.md says. Source: the programs' calls, and the faults that the scenario
//! causes.
//!
//! | unavailable during the call | the call may take longer by |
//! |---|---|
//! | the program's own machine, chunkservers, masters, space on their disks | the duration of the outage |
//! | a leader | the time of an election |
//! | a mount, which may hold what the call needs | the time after which the masters end its silent session |
//! | single frames | the time of a few retries |
//!
//! Not checked: calls that stay within these bounds but are slower than necessary.

use crate::failure::{Oracle, stuck};
use crate::{stats, trace};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{Mutex, MutexGuard};
use std::time::Duration;

/// A call that meets no fault ends within this time, even if a living mount must first give back
/// what it holds.
const PROMPT: Duration = Duration::from_secs(3);
/// The time of an election, and of finding the new leader.
const ELECTION: Duration = Duration::from_secs(4);
/// Extra time for the masters to notice a silent session (they check a few times per second), and
/// for the retry of the call that waits for that session.
const NOTICED: Duration = Duration::from_secs(2);
/// If single frames are lost, a call may have to repeat some of its requests.
const REPETITIONS: Duration = Duration::from_secs(25);

/// The part of the cluster that is unavailable during an outage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Away {
    /// The mounts of this machine.
    Mount(String),
    /// The master that led.
    Leader,
    Chunkserver,
    /// Free space on the masters' disks.
    Space,
}

struct Outage {
    what: Away,
    from_ns: u64,
    /// `None` while it lasts.
    to_ns: Option<u64>,
}

/// The oracle.
pub struct Waits {
    outages: Mutex<Vec<Outage>>,
    /// The masters end the session of a mount after this silence, if another mount waits for what
    /// it holds.
    silence: Duration,
    /// Single frames are lost or late.
    loses_frames: bool,
}

impl Waits {
    pub fn new(limits: &Limits, loses_frames: bool) -> Waits {
        let silence = limits.holder_silence_max() + NOTICED;
        Waits { outages: Mutex::default(), silence, loses_frames }
    }

    fn outages(&self) -> MutexGuard<'_, Vec<Outage>> {
        self.outages.lock()
    }

    /// Records that an outage of `what` begins now (`is_away`) or ends now.
    pub fn note(&self, what: Away, is_away: bool) {
        let mut outages = self.outages();
        let now_ns = trace::now_ns();
        if is_away {
            outages.push(Outage { what, from_ns: now_ns, to_ns: None });
        } else {
            let over = outages.iter_mut().filter(|outage| outage.what == what);
            over.for_each(|outage| _ = outage.to_ns.get_or_insert(now_ns));
        }
    }

    /// Checks a call of a program on this machine that began at `began_ns` and ends now.
    pub fn check(&self, host: &str, call: &str, began_ns: u64) {
        let now_ns = trace::now_ns();
        let took = Duration::from_nanos(now_ns - began_ns);
        let most = self.longest(host, began_ns, now_ns);
        if took > most {
            stuck(
                Oracle::Availability,
                format!("{host}: {call} takes {took:?}, and must end within {most:?}"),
            );
        }
        if took > PROMPT {
            stats::count("calls that waited for what was away");
        }
    }

    /// Whether a fault explains that a mount of this machine has lost its session.
    pub fn explains_lost_session(&self, host: &str) -> bool {
        let cuts_off = |outage: &Outage| match &outage.what {
            Away::Mount(name) => name == host,
            Away::Leader | Away::Space => true,
            Away::Chunkserver => false,
        };
        self.loses_frames || self.outages().iter().any(cuts_off)
    }

    /// Whether the masters' disks are full, or were so a moment ago.
    pub fn lacks_space(&self) -> bool {
        self.lacked_space_since(trace::now_ns())
    }

    /// Whether the masters' disks have been full since `began_ns`, or a moment before. A call that
    /// began then may end in ENOSPC much later, if the answers of the masters are lost.
    pub fn lacked_space_since(&self, began_ns: u64) -> bool {
        let moment = Duration::from_secs(1).as_nanos() as u64;
        let is_new = |to_ns: Option<u64>| to_ns.is_none_or(|to| began_ns < to + moment);
        self.outages().iter().any(|outage| outage.what == Away::Space && is_new(outage.to_ns))
    }

    /// How long a call from `began_ns` to `ended_ns` may take.
    fn longest(&self, host: &str, began_ns: u64, ended_ns: u64) -> Duration {
        let outages = self.outages();
        let later = |ns: Option<u64>, by: Duration| {
            ns.map_or(u64::MAX, |ns| ns.saturating_add(by.as_nanos() as u64))
        };
        let mut most = if self.loses_frames { PROMPT + REPETITIONS } else { PROMPT };
        // A new leader measures the silence of all mounts from the beginning of its term.
        let mut terms = 1;
        let mut waits_for_mount = false;
        for Outage { what, from_ns, to_ns } in &*outages {
            let from_ns = *from_ns;
            let during = |end_ns: u64| {
                let ns = end_ns.min(ended_ns).saturating_sub(from_ns.max(began_ns));
                Duration::from_nanos(ns)
            };
            match what {
                Away::Mount(name) => {
                    // A mount that was killed and started again may wait for the end of its own
                    // former session.
                    waits_for_mount |= !during(later(*to_ns, self.silence)).is_zero();
                    if name == host {
                        most += during(later(*to_ns, Duration::ZERO));
                    }
                }
                Away::Leader if !during(later(*to_ns, ELECTION)).is_zero() => {
                    most += during(later(*to_ns, Duration::ZERO)) + ELECTION;
                    terms += 1;
                }
                _ => most += during(later(*to_ns, Duration::ZERO)),
            }
        }
        if waits_for_mount { most + self.silence * terms } else { most }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const SILENCE: Duration = Duration::from_secs(12);

    fn waits(what: Away, from: u64, to: Option<u64>) -> Waits {
        let outage = Outage { what, from_ns: from * SECOND, to_ns: to.map(|to| to * SECOND) };
        Waits { outages: Mutex::new(vec![outage]), silence: SILENCE, loses_frames: false }
    }

    #[test]
    fn a_call_may_wait_for_what_is_away_during_the_call() {
        let longest = |waits: &Waits| waits.longest("c1", 100 * SECOND, 105 * SECOND);
        let mount = |name: &str| Away::Mount(name.to_owned());
        assert_eq!(longest(&waits(mount("c2"), 10, Some(20))), PROMPT);
        assert_eq!(longest(&waits(mount("c2"), 90, Some(95))), PROMPT + SILENCE);
        assert_eq!(longest(&waits(mount("c2"), 104, None)), PROMPT + SILENCE);
        let own = longest(&waits(mount("c1"), 90, Some(102)));
        assert_eq!(own, PROMPT + SILENCE + Duration::from_secs(2));
        assert_eq!(longest(&waits(Away::Chunkserver, 103, None)), PROMPT + Duration::from_secs(2));
        assert_eq!(
            longest(&waits(Away::Leader, 90, Some(101))),
            PROMPT + ELECTION + Duration::from_secs(1)
        );
        assert_eq!(longest(&waits(Away::Leader, 110, None)), PROMPT);
    }
}
