//! Chooses the seeds that are likely to reach rare marks. The settings of a seed are known without a
//! run, so a sweep can prefer seeds whose settings went with such marks before. No run depends on
//! another one, and each seed still repeats its run by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A sweep that steers runs one of so many seeds.
pub const CANDIDATES: u64 = 16;
/// Only so many of the latest runs count.
const RUNS_MAX: usize = 1_000;
/// A setting counts as if it had so many more runs of average worth, so that one lucky run decides
/// nothing.
const DOUBT: f64 = 8.0;

/// The features, faults and sizes that a seed draws, each as a text.
pub type Settings = fn(u64) -> Vec<String>;

/// What a sweep has learned.
pub struct Steering {
    settings: Settings,
    /// The settings and the marks of each run.
    runs: Vec<(Vec<String>, BTreeSet<String>)>,
}

impl Steering {
    /// Knows no run yet.
    pub fn new(settings: Settings) -> Steering {
        Steering { settings, runs: Vec::new() }
    }

    /// The run of this seed has reached these marks.
    pub fn learn(&mut self, seed: u64, marks: impl Iterator<Item = String>) {
        self.runs.push(((self.settings)(seed), marks.collect()));
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
    }

    /// The most promising of these seeds. Every fourth choice is blind, so that no setting dies out.
    pub fn choose(&self, mut seeds: Range<u64>) -> Option<u64> {
        if (seeds.start / CANDIDATES).is_multiple_of(4) {
            return seeds.next();
        }
        let gains = self.gains();
        let promise =
            |seed| (self.settings)(seed).iter().filter_map(|it| gains.get(it)).sum::<f64>();
        let best = seeds.map(|seed| (promise(seed), seed)).max_by(|a, b| a.0.total_cmp(&b.0));
        best.map(|(_, seed)| seed)
    }

    /// By how much the runs with each setting were worth more than the average. A mark that n runs
    /// have reached is worth 1/n to each of them.
    fn gains(&self) -> BTreeMap<&String, f64> {
        let mut reached: BTreeMap<&String, f64> = BTreeMap::new();
        for mark in self.runs.iter().flat_map(|(_, marks)| marks) {
            *reached.entry(mark).or_default() += 1.0;
        }
        let average = reached.len() as f64 / self.runs.len() as f64;
        let mut sums = BTreeMap::new();
        for (settings, marks) in &self.runs {
            let worth: f64 = marks.iter().map(|mark| 1.0 / reached[mark]).sum();
            for setting in settings {
                let (sum, runs) = sums.entry(setting).or_insert((0.0, DOUBT));
                *sum += worth - average;
                *runs += 1.0;
            }
        }
        sums.into_iter().map(|(setting, (sum, runs))| (setting, sum / runs)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_with_the_setting_of_a_rare_mark_are_preferred() {
        let mut steering = Steering::new(|seed| vec![(seed % 10).to_string()]);
        for seed in 0..50 {
            let marks = if seed == 27 { &["usual", "rare"][..] } else { &["usual"] };
            steering.learn(seed, marks.iter().map(|it| (*it).to_owned()));
        }
        assert_eq!(steering.choose(80..96), Some(87));
        assert_eq!(steering.choose(64..80), Some(64));
    }
}
