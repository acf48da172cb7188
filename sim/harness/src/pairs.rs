//! Counts in how many seeds two features, or a feature and a class of faults, both took effect.

use super::{Job, Report, pool};
use mooseng_sim_world::plan::FaultClass;
use mooseng_sim_world::scenario::FEATURE;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// The table: a column for each feature, and a row for each feature and each class of faults.
pub struct Pairs {
    features: Vec<String>,
    rows: Vec<(String, Vec<usize>)>,
    failed: Vec<Report>,
}

impl Pairs {
    /// Runs the seeds of a scenario.
    pub fn count(scenario: &str, seeds: Range<u64>) -> Pairs {
        let jobs: Vec<Job> = seeds.map(|seed| Job::new(scenario, seed)).collect();
        Pairs::of(pool::map(&jobs, |job| pool::run(job).report))
    }

    fn of(reports: Vec<Report>) -> Pairs {
        let (passed, failed): (Vec<_>, _) =
            reports.into_iter().partition(|it| it.failure.is_none());
        let counters = passed.iter().flat_map(|report| report.counts.keys());
        let features: BTreeSet<&String> =
            counters.filter(|name| name.starts_with(FEATURE)).collect();
        let has = |report: &Report, feature: &String| {
            report.counts.get(feature).is_some_and(|count| *count > 0)
        };
        let row = |took_effect: &dyn Fn(&Report) -> bool| {
            let both = |feature: &&String| {
                passed.iter().filter(|it| took_effect(it) && has(it, feature)).count()
            };
            features.iter().map(both).collect()
        };
        let short = |feature: &String| feature[FEATURE.len()..].to_owned();
        let of_features =
            features.iter().map(|feature| (short(feature), row(&|it| has(it, feature))));
        let of_faults = FaultClass::all()
            .map(|class| (format!("fault {class}"), row(&|it| it.classes.contains_key(&class))));
        let rows = of_features.chain(of_faults).collect();
        Pairs { features: features.into_iter().map(short).collect(), rows, failed }
    }

    fn empty_cells(&self) -> usize {
        self.rows.iter().flat_map(|(_, cells)| cells).filter(|seeds| **seeds == 0).count()
    }

    /// That of the first failure; else 1 if a cell is empty, or if there is none.
    pub fn exit_code(&self) -> i32 {
        let failure = self.failed.iter().find_map(|report| report.failure.as_ref());
        failure.map_or(i32::from(self.features.is_empty() || self.empty_cells() > 0), |it| {
            it.kind.exit_code()
        })
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells = |all: &[usize]| all.iter().map(|cell| format!("{cell:>5}")).collect::<String>();
        writeln!(f, "{:28}{}", "", cells(&Vec::from_iter(1..=self.features.len())))?;
        for (nth, (name, seeds)) in (1..).zip(&self.rows) {
            let number = if nth <= self.features.len() { nth.to_string() } else { String::new() };
            writeln!(f, "{number:>2} {name:<25}{}", cells(seeds))?;
        }
        for report in &self.failed {
            writeln!(
                f,
                "not counted, because it fails at commit {}: {}",
                super::commit::get(),
                super::reproduce(&report.scenario, report.seed)
            )?;
        }
        writeln!(f, "{} cells are empty", self.empty_cells())
    }
}
