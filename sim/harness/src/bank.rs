//! The bug bank: hunts each planted bug, and counts the seeds that the simulator needs to catch it.
//!
//! A hunt runs one scenario with one bug, seed after seed, until a run fails. Each bug is hunted
//! several times.

use super::hunts::{Hunt, HuntId, carry_out};
use super::{Job, Mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::ops::Range;
use std::path::PathBuf;

/// Seeds after which a hunt gives up by default, unless its bug is known to need more.
pub const HUNT_SEEDS: u64 = 100;

/// Distance between the first seeds of two hunts for the same bug.
const STRIDE: u64 = 1_000;

/// Seeds within which the median hunt must catch a bug.
const MEDIAN_MAX: u64 = 20;
/// The median of fewer hunts is not judged. `--quick` has only one.
const MEDIAN_OF: usize = 3;

/// Percentage of the bugs that every hunt must catch with the library's own assertions off.
const WITHOUT_ASSERTS_PERCENT: usize = 90;

/// Whether the library's own assertions (`invariant!`) are on during the hunts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asserts {
    /// They are on.
    On,
    /// Each hunt is repeated with them off.
    OnAndOff,
    /// They are off, so that only oracles can catch a bug.
    Off,
}

impl Asserts {
    /// For each hunt for a bug, whether the assertions are off.
    fn modes(self) -> &'static [bool] {
        match self {
            Asserts::On => &[false],
            Asserts::OnAndOff => &[false, true],
            Asserts::Off => &[true],
        }
    }
}

/// How to run the bank.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Hunts for each bug in each scenario, each with other seeds.
    pub detections: u64,
    /// Seeds after which a hunt gives up, unless its bug is known to need more.
    pub seeds_max: u64,
    /// Whether the library's own assertions are on.
    pub asserts: Asserts,
    /// Hunt only this bug.
    pub only: Option<String>,
    /// The file that keeps finished hunts, so that the next start goes on from there.
    pub state: Option<PathBuf>,
}

impl Settings {
    /// What the bank does, in a sentence.
    pub fn say(&self) -> String {
        let hunts = self.detections;
        let seeds = self.seeds_max;
        let asserts = match self.asserts {
            Asserts::On => "on",
            Asserts::OnAndOff => "on, and as many with them off",
            Asserts::Off => "off, so that only oracles count",
        };
        let scenarios = match self.asserts {
            Asserts::Off => "in one of its scenarios after another until one catches it",
            Asserts::On | Asserts::OnAndOff => "in each of its scenarios",
        };
        format!(
            "Each bug is hunted {scenarios}: {hunts} hunts from seeds {STRIDE} apart, at most {seeds} seeds each or as many as the bug names, \
             with the library's own assertions {asserts}.\n"
        )
    }
}

/// The results of all hunts for one bug in one scenario.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Row {
    /// The bug.
    pub bug: String,
    /// What the wrong version does.
    pub about: String,
    /// The scenario.
    pub scenario: String,
    /// Seeds whose runs reached the bug's place in the code, and all seeds tried.
    pub reached: (u64, u64),
    /// Hunts that caught the bug, and all hunts.
    pub caught: (u64, u64),
    /// How often each oracle caught the bug.
    pub oracles: BTreeMap<String, u64>,
    /// The seeds that each successful hunt needed, sorted.
    pub seeds: Vec<u64>,
    /// With the library's own assertions off: hunts in which an oracle caught the bug, and all
    /// hunts; `None` if not tried.
    pub without_asserts: Option<(u64, u64)>,
    /// Seeds of those hunts that panicked, died or did not end. No oracle sees that.
    pub otherwise: u64,
    /// Seeds that failed with the bug, but fail without it as well.
    pub false_alarms: u64,
}

impl Row {
    /// Whether every hunt caught the bug, and every seed that failed passes without it.
    pub fn good(&self) -> bool {
        self.caught.0 == self.caught.1 && self.caught.1 > 0 && self.false_alarms == 0
    }

    /// The number of seeds within which this percentage of the successful hunts caught the bug.
    pub fn percentile(&self, percent: usize) -> Option<u64> {
        let rank = (self.seeds.len() * percent).div_ceil(100);
        self.seeds.get(rank.saturating_sub(1)).copied()
    }
}

/// The runs of a scenario with these seeds, without a bug.
fn runs(scenario: &str, seeds: Range<u64>, no_asserts: bool) -> Vec<Job> {
    seeds.map(|seed| Job { no_asserts, ..Job::new(scenario, seed) }).collect()
}

/// Runs the bank over these mutants.
pub fn run(mutants: &[Mutant], settings: &Settings) -> Result<Vec<Row>, String> {
    let is_chosen = |mutant: &&Mutant| settings.only.as_deref().is_none_or(|o| o == mutant.bug);
    let chosen = mutants.iter().filter(is_chosen).collect();
    match settings.asserts {
        Asserts::Off => until_caught(chosen, settings),
        Asserts::On | Asserts::OnAndOff => hunt_all(&chosen, settings),
    }
}

/// Hunts each bug in one of its scenarios after another until one catches it.
fn until_caught(mut left: Vec<&Mutant>, settings: &Settings) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    while !left.is_empty() {
        let mut bugs = BTreeSet::new();
        let (now, later): (Vec<&Mutant>, Vec<&Mutant>) =
            left.into_iter().partition(|mutant| bugs.insert(mutant.bug));
        rows.extend(hunt_all(&now, settings)?);
        left = later;
        left.retain(|mutant| !rows.iter().any(|row| row.bug == mutant.bug && is_caught(row)));
    }
    Ok(rows)
}

/// Hunts each of these mutants.
fn hunt_all(chosen: &[&Mutant], settings: &Settings) -> Result<Vec<Row>, String> {
    let modes = settings.asserts.modes();
    let mut wanted = Vec::new();
    for mutant in chosen {
        for no_asserts in modes {
            wanted.extend((0..settings.detections).map(|number| {
                let bug = mutant.bug.to_owned();
                let scenario = mutant.scenario.to_owned();
                HuntId { bug, scenario, no_asserts: *no_asserts, number }
            }));
        }
    }
    let runs_of = |id: &HuntId| {
        let start = 1 + id.number * STRIDE;
        let stated = chosen.iter().find(|it| it.bug == id.bug && it.scenario == id.scenario);
        let seeds = settings.seeds_max.max(stated.map_or(0, |it| it.seeds));
        runs(&id.scenario, start..start + seeds, id.no_asserts)
    };
    let most = format!("at most {} seeds", settings.seeds_max);
    let hunts = carry_out(&wanted, runs_of, settings.state.as_deref(), &most)?;
    let hunts: Vec<(&HuntId, Hunt)> = wanted.iter().zip(hunts).collect();
    let mut rows: Vec<Row> = chosen.iter().map(|mutant| empty_row(mutant)).collect();
    let each = settings.detections as usize * modes.len();
    for (row, hunts) in rows.iter_mut().zip(hunts.chunks(each)) {
        for (id, hunt) in hunts {
            row.take(id.no_asserts && modes.len() > 1, hunt.clone());
        }
        row.seeds.sort_unstable();
    }
    Ok(rows)
}

fn empty_row(mutant: &Mutant) -> Row {
    Row {
        bug: mutant.bug.to_owned(),
        about: mutant.about.to_owned(),
        scenario: mutant.scenario.to_owned(),
        ..Row::default()
    }
}

impl Row {
    /// Adds the result of one hunt. `repeated`: the same hunt was carried out with the library's
    /// own assertions on.
    fn take(&mut self, repeated: bool, hunt: Hunt) {
        let caught = u64::from(hunt.oracle.is_some());
        self.false_alarms += hunt.alarms;
        self.otherwise += hunt.otherwise;
        if repeated {
            let (done, of) = self.without_asserts.unwrap_or_default();
            self.without_asserts = Some((done + caught, of + 1));
            return;
        }
        self.reached = (self.reached.0 + hunt.reached, self.reached.1 + hunt.tried);
        self.caught = (self.caught.0 + caught, self.caught.1 + 1);
        if let Some(oracle) = hunt.oracle {
            *self.oracles.entry(oracle).or_default() += 1;
            self.seeds.push(hunt.tried);
        }
    }
}

/// The rows as a table in Markdown.
pub fn table(rows: &[Row]) -> String {
    let mut text = String::from(
        "| bug | what is wrong | scenario | reached | caught | by | seeds: median | 99 % | own assertions off |\n\
         |---|---|---|---|---|---|---|---|---|\n",
    );
    for row in rows {
        let by: Vec<String> =
            row.oracles.iter().map(|(oracle, times)| format!("{oracle} x{times}")).collect();
        let seeds = |percent| row.percentile(percent).map_or("-".to_owned(), |n| n.to_string());
        let off = row.without_asserts.map_or("-".to_owned(), |(n, of)| match row.otherwise {
            0 => format!("{n}/{of}"),
            otherwise => format!("{n}/{of}, {otherwise} seeds ended otherwise"),
        });
        let reached = row.reached;
        let caught = row.caught;
        _ = writeln!(
            text,
            "| {} | {} | `{}` | {}/{} | {}/{} | {} | {} | {} | {off} |",
            row.bug,
            row.about,
            row.scenario,
            reached.0,
            reached.1,
            caught.0,
            caught.1,
            if by.is_empty() { "-".to_owned() } else { by.join(", ") },
            seeds(50),
            seeds(99),
        );
    }
    text
}

fn bugs(rows: &[Row]) -> BTreeSet<&str> {
    bugs_of(rows.iter())
}

fn bugs_of<'a>(rows: impl Iterator<Item = &'a Row>) -> BTreeSet<&'a str> {
    rows.map(|row| row.bug.as_str()).collect()
}

/// Number of bugs for which `good` holds in at least one of their scenarios.
fn count(rows: &[Row], good: impl Fn(&Row) -> bool) -> usize {
    let best = |bug: &&str| rows.iter().any(|row| row.bug == *bug && good(row));
    bugs(rows).into_iter().filter(best).count()
}

/// Whether an oracle caught the bug in every hunt with the library's own assertions off.
fn good_without_asserts(row: &Row) -> bool {
    row.without_asserts.is_some_and(|(n, of)| n == of && n > 0)
}

/// Whether the median hunt caught the bug soon enough.
fn soon(row: &Row) -> bool {
    row.percentile(50).is_some_and(|seeds| seeds <= MEDIAN_MAX)
}

/// Whether every hunt caught the bug, and the median one soon enough.
fn is_caught(row: &Row) -> bool {
    row.good() && (soon(row) || row.seeds.len() < MEDIAN_OF)
}

/// The promises of the bank that these rows break, one line each. With [`Asserts::Off`] the oracles
/// must catch each bug in one of its scenarios, in every hunt and soon. Otherwise the bank promises
/// that every hunt catches its bug, half of them within 20 seeds, that no seed fails without the
/// bug, and that oracles alone catch nine bugs of ten.
pub fn breaches(rows: &[Row], asserts: Asserts) -> Vec<String> {
    let mut breaches = Vec::new();
    if asserts == Asserts::Off {
        let caught: BTreeSet<&str> = bugs_of(rows.iter().filter(|row| is_caught(row)));
        let missed = bugs(rows).into_iter().filter(|bug| !caught.contains(bug));
        return missed.map(|bug| format!("{bug}: the oracles miss it or need long")).collect();
    }
    for row in rows {
        let name = format!("{} in {}", row.bug, row.scenario);
        let (caught, of) = row.caught;
        if caught < of || caught == 0 {
            breaches.push(format!("{name}: caught by {caught} of {of} hunts"));
        }
        if row.seeds.len() >= MEDIAN_OF && !soon(row) {
            let median = row.percentile(50).unwrap_or_default();
            breaches.push(format!("{name}: needs {median} seeds in the median"));
        }
        if row.false_alarms > 0 {
            let alarms = row.false_alarms;
            breaches.push(format!("{name}: {alarms} seeds fail without the bug as well"));
        }
    }
    let off = count(rows, good_without_asserts);
    let all = bugs(rows).len();
    let tried = rows.iter().any(|row| row.without_asserts.is_some());
    if tried && off * 100 < all * WITHOUT_ASSERTS_PERCENT {
        breaches.push(format!(
            "oracles alone catch {off} of {all} bugs: below {WITHOUT_ASSERTS_PERCENT} %"
        ));
    }
    breaches
}

/// The totals, in one line.
pub fn summary(rows: &[Row]) -> String {
    let always = count(rows, Row::good);
    let ever = count(rows, |row| row.caught.0 > 0);
    let off = count(rows, good_without_asserts);
    let soon = count(rows, |row| row.good() && soon(row));
    let false_alarms: u64 = rows.iter().map(|row| row.false_alarms).sum();
    let mut text = format!(
        "{} bugs: {always} caught by every hunt, {soon} of them within 20 seeds in the median, {ever} caught at all",
        bugs(rows).len()
    );
    if rows.iter().any(|row| row.without_asserts.is_some()) {
        text += &format!(
            "; {off} caught by an oracle in every hunt with the library's own assertions off"
        );
    }
    text + &format!("; {false_alarms} seeds fail without the bug as well\n")
}

/// The page for the docs: an explanation, the totals and the table.
pub fn page(rows: &[Row], settings: &Settings) -> String {
    let mut text = format!(
        "# The planted bugs\n\n{}\n\
         \"Reached\": seeds in which the bug changed what the code did, of those tried. \"Caught\": hunts that\n\
         caught it, of all. \"Own assertions off\": the same hunts with every `invariant!` of the library off,\n\
         where only an oracle counts: seeds that panicked, died or did not end are counted apart. Every seed\n\
         that caught a bug passes without it.\n\n",
        settings.say()
    );
    text += &summary(rows);
    text += "\n";
    text += &table(rows);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(seeds: &[u64], hunts: u64) -> Row {
        let caught = (seeds.len() as u64, hunts);
        Row { bug: "M00".to_owned(), seeds: seeds.to_vec(), caught, ..Row::default() }
    }

    #[test]
    fn percentiles_are_values_that_occurred() {
        let row = row(&[1, 1, 2, 3, 4, 5, 6, 7, 8, 40], 10);
        assert_eq!((row.percentile(50), row.percentile(99)), (Some(4), Some(40)));
        assert_eq!(self::row(&[], 3).percentile(50), None);
    }

    #[test]
    fn a_bug_counts_as_caught_only_if_every_hunt_caught_it() {
        assert!(row(&[1, 2], 2).good());
        assert!(!row(&[1, 2], 3).good());
        assert!(!row(&[], 0).good());
        assert!(!Row { false_alarms: 1, ..row(&[1], 1) }.good());
        assert!(
            summary(&[row(&[1], 2), row(&[1, 30], 2)]).starts_with("1 bugs: 1 caught by every")
        );
    }

    #[test]
    fn each_promise_of_the_bank_can_be_broken() {
        let off = |caught, of| Row { without_asserts: Some((caught, of)), ..row(&[1, 20], 2) };
        let breaches = |rows: &[Row]| super::breaches(rows, Asserts::On);
        assert_eq!(breaches(&[off(2, 2)]), Vec::<String>::new());
        assert_eq!(breaches(&[row(&[1, 20], 2)]), Vec::<String>::new());
        assert!(breaches(&[row(&[1], 2)])[0].contains("caught by 1 of 2"));
        assert_eq!(breaches(&[row(&[21, 30], 2)]), Vec::<String>::new());
        let late = breaches(&[row(&[1, 2, 21, 30, 40], 5)]);
        assert!(late[0].contains("21 seeds in the median"), "{late:?}");
        assert!(
            breaches(&[Row { false_alarms: 1, ..row(&[1], 1) }])[0].contains("without the bug")
        );
        assert!(breaches(&[off(1, 2)])[0].contains("0 of 1 bugs"));
    }
    #[test]
    fn with_oracles_alone_one_scenario_must_catch_each_bug() {
        let breaches = |rows: &[Row]| super::breaches(rows, Asserts::Off).len();
        assert_eq!(breaches(&[row(&[], 3), row(&[1, 2, 90], 3)]), 0);
        assert_eq!(breaches(&[row(&[], 3), row(&[1, 2], 3)]), 1, "one hunt failed");
        assert_eq!(breaches(&[row(&[1, 21, 22], 3)]), 1, "the median is too high");
    }
}
