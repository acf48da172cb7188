//! Conditions that all runs of a sweep must meet together: a minimum percentage of good events.

/// The good events must make up a minimum percentage of all events.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    /// The scenario that counts them.
    pub scenario: &'static str,
    /// A description for the sweep's output.
    pub about: &'static str,
    /// The counters of good events.
    pub good: &'static [&'static str],
    /// The counters of all other events.
    pub bad: &'static [&'static str],
    /// The minimum percentage of good events.
    pub percent: u64,
}

/// With fewer events the percentage is printed but not judged, because a single bad event would be
/// more than one per cent.
const JUDGED_FROM: u64 = 100;

impl Share {
    /// The percentage as a line; an error if it is too small.
    pub fn judge(&self, count: impl Fn(&str) -> u64) -> Result<String, String> {
        let sum = |names: &[&str]| names.iter().map(|name| count(name)).sum::<u64>();
        let good = sum(self.good);
        let all = sum(self.good) + sum(self.bad);
        let Share { scenario, about, percent, .. } = self;
        let share = good as f64 * 100.0 / all.max(1) as f64;
        let line = format!("{scenario}: {about}: {good} of {all}, {share:.2} %");
        if all >= JUDGED_FROM && good * 100 < all * percent {
            Err(format!("{line}; expected at least {percent} %"))
        } else {
            Ok(line)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hundred_events_are_judged_and_fewer_are_not() {
        let share =
            Share { scenario: "s", about: "quick", good: &["a", "b"], bad: &["c"], percent: 99 };
        let of = |a: u64, c: u64| {
            share.judge(move |name| match name {
                "a" => a,
                "c" => c,
                _ => 0,
            })
        };
        assert_eq!(of(99, 1), Ok("s: quick: 99 of 100, 99.00 %".to_owned()));
        assert!(of(98, 2).is_err() && of(90, 9).is_ok() && of(0, 0).is_ok());
    }
}
