//! Counts in how many seeds one event has followed another on the same object.

use super::{Job, Report, pool};
use mooseng_sim_world::sequences::{Event, ObjectKind};
use std::fmt;
use std::ops::Range;

/// The runs of a scenario. They print as one table for each kind of object.
pub struct SequenceCounts {
    passed: Vec<Report>,
    failed: Vec<Report>,
}

impl SequenceCounts {
    /// Runs the seeds of a scenario.
    pub fn count(scenario: &str, seeds: Range<u64>) -> SequenceCounts {
        let jobs = Vec::from_iter(seeds.map(|seed| Job::new(scenario, seed)));
        let reports = pool::map(&jobs, |job| pool::run(job).report);
        let (passed, failed) = reports.into_iter().partition(|it| it.failure.is_none());
        SequenceCounts { passed, failed }
    }

    /// That of the first failed seed.
    pub fn exit_code(&self) -> i32 {
        self.failed.first().map_or(0, Report::exit_code)
    }

    fn seeds(&self, kind: ObjectKind, earlier: Event, later: Event) -> usize {
        self.passed.iter().filter(|it| it.sequences.has(kind, earlier, later)).count()
    }

    fn write_table(&self, f: &mut fmt::Formatter<'_>, kind: ObjectKind) -> fmt::Result {
        let events = kind.events();
        write!(f, "{:<20}", format!("{kind:?}"))?;
        for number in 1..=events.len() {
            write!(f, "{number:>5}")?;
        }

        let mut empty = 0;
        for (number, earlier) in (1..).zip(events) {
            write!(f, "\n{number:>2} {:<17}", format!("{earlier:?}"))?;
            for later in events {
                let seeds = self.seeds(kind, *earlier, *later);
                empty += usize::from(seeds == 0);
                write!(f, "{seeds:>5}")?;
            }
        }
        writeln!(f, "\n{empty} of {} cells are empty\n", events.len().pow(2))
    }
}

impl fmt::Display for SequenceCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Seeds in which the column's event has followed the row's on one object:\n")?;
        for kind in ObjectKind::ALL {
            self.write_table(f, kind)?;
        }

        for report in &self.failed {
            let command = super::reproduce(&report.scenario, report.seed);
            writeln!(
                f,
                "not counted, because it fails at commit {}: {command}",
                super::commit::get()
            )?;
        }
        Ok(())
    }
}
