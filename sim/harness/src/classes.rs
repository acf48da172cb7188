//! Measures which classes of faults are needed to catch the planted bugs. A class is proven if some
//! bug is caught with every class switched on, and is not caught when only this class is switched
//! off.
//!
//! Each bug is hunted in each of its scenarios:
//! 1. with every class, until `CATCHES_NEEDED` seeds have caught it;
//! 2. with no class, over the same seeds;
//! 3. if step 2 does not catch it, over the same seeds without one class, and then with this class
//!    alone. Only classes that struck in every catching run of step 1 are tried. A class that did
//!    not strike in one of these runs is not needed, because that run would be the same without it.
//!
//! A bug that fewer seeds catch says nothing about classes, because any change of a run may hide
//! it.

use super::kept::Kept;
use super::{Job, Mutant, Report, pool};
use mooseng_core::seam::Mutex;
use mooseng_sim_world::plan::FaultClass;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::PathBuf;

/// How many seeds must catch a bug with every class before the bug is hunted with fewer. If 3 of n
/// seeds catch a bug, the chance that n other seeds all miss it is about 1 in 20. So if all miss it
/// without a class, the class is needed.
const CATCHES_NEEDED: usize = 3;

/// Settings of a measurement.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Each hunt runs the seeds from 1 to this one, until one catches the bug.
    pub seeds: u64,
    /// If too few of these seeds catch a bug with every class, all hunts for this bug run more
    /// seeds, at most up to this one.
    pub seeds_max: u64,
    /// Only this bug.
    pub bug: Option<String>,
    /// Only this scenario.
    pub scenario: Option<String>,
    /// File that keeps finished bugs, so that the next start continues from there.
    pub state: Option<PathBuf>,
}

/// One hunt: seeds run with a planted bug until one of them catches it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hunt {
    /// Number of seeds run, the catching one included.
    pub tried: u64,
    /// The seed that caught the bug, and the name of the oracle that failed.
    pub by: Option<(u64, String)>,
}

/// The hunts that show what one class does for one bug.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// With every class but this one.
    pub without: Hunt,
    /// With this class alone.
    pub alone: Hunt,
}

/// All hunts for one bug in one scenario.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The bug's label.
    pub bug: String,
    /// What the wrong version does.
    pub about: String,
    /// The scenario.
    pub scenario: String,
    /// With every class, up to the first seed that caught the bug. Empty if none did.
    pub all: Hunt,
    /// With every class: how many seeds caught the bug, and how many were run.
    pub often: (u64, u64),
    /// With no class. Not run if too few seeds caught the bug with every class.
    pub none: Hunt,
    /// The classes that were tried one by one. Empty if the bug is caught without any fault.
    pub classes: BTreeMap<FaultClass, Pair>,
    /// Classes that struck at least once in the runs with every class.
    pub struck: BTreeSet<FaultClass>,
    /// Runs that do not count, because they fail without the bug as well: the seed, and the classes
    /// switched off.
    pub noise: Vec<(u64, BTreeSet<FaultClass>)>,
}

impl Row {
    /// Whether enough seeds catch the bug to judge classes by it.
    pub fn is_caught_often(&self) -> bool {
        self.often.0 >= CATCHES_NEEDED as u64
    }

    /// Classes that are needed to catch the bug: no seed catches it without them.
    pub fn needs(&self) -> impl Iterator<Item = FaultClass> {
        self.classes_where(|pair| pair.without.by.is_none())
    }

    /// Classes that suffice to catch the bug: some seed catches it with this class alone.
    pub fn suffices(&self) -> impl Iterator<Item = FaultClass> {
        self.classes_where(|pair| pair.alone.by.is_some())
    }

    fn classes_where(&self, holds: impl Fn(&Pair) -> bool) -> impl Iterator<Item = FaultClass> {
        self.classes.iter().filter(move |(_, pair)| holds(pair)).map(|(class, _)| *class)
    }

    fn name(&self) -> String {
        format!("{} in `{}`", self.bug, self.scenario)
    }

    /// The result in one line.
    pub fn say(&self) -> String {
        let bug = &self.bug;
        let scenario = &self.scenario;
        match (&self.all.by, &self.none.by) {
            _ if !self.is_caught_often() => format!(
                "{bug} in {scenario}: caught by {} of {} seeds, too few to judge classes",
                self.often.0, self.often.1
            ),
            (_, Some((seed, oracle))) => {
                format!("{bug} in {scenario}: caught by {oracle} without any fault, seed {seed}")
            }
            _ => format!(
                "{bug} in {scenario}: needs {}; sufficient alone: {} (of {} classes tried)",
                list(self.needs(), "no single class"),
                list(self.suffices(), "none"),
                self.classes.len(),
            ),
        }
    }
}

/// The names of the classes, or the text `none` if there are no classes.
fn list(classes: impl Iterator<Item = FaultClass>, none: &str) -> String {
    let names: Vec<String> = classes.map(|class| class.to_string()).collect();
    if names.is_empty() { none.to_owned() } else { names.join(", ") }
}

/// Hunts one bug in one scenario. The function `run` runs one job.
struct Measurement<'a> {
    mutant: &'a Mutant,
    seeds: u64,
    seeds_max: u64,
    run: &'a dyn Fn(&Job) -> Report,
    row: Row,
    /// Seeds that caught the bug with every class.
    catching: Vec<u64>,
}

impl<'a> Measurement<'a> {
    fn new(
        mutant: &'a Mutant,
        (seeds, seeds_max): (u64, u64),
        run: &'a dyn Fn(&Job) -> Report,
    ) -> Measurement<'a> {
        let row = Row {
            bug: mutant.bug.to_owned(),
            about: mutant.about.to_owned(),
            scenario: mutant.scenario.to_owned(),
            ..Row::default()
        };
        Measurement { mutant, seeds, seeds_max, run, row, catching: Vec::new() }
    }

    /// Runs a seed with the bug and without the classes `off`. Returns the oracle that caught the
    /// bug, and the report. A failure does not count if the site of the bug was not reached, or if
    /// the seed fails without the bug as well.
    fn try_seed(&mut self, seed: u64, off: &BTreeSet<FaultClass>) -> (Option<String>, Report) {
        let clean = Job { off: off.clone(), ..Job::new(self.mutant.scenario, seed) };
        let report = (self.run)(&clean.clone().with_bug(Some(self.mutant.bug)));
        let failure = report.failure.clone().filter(|_| report.bug_reached > 0);
        let Some(failure) = failure else { return (None, report) };
        if (self.run)(&clean).failure.is_some() {
            self.row.noise.push((seed, off.clone()));
            return (None, report);
        }
        (Some(failure.oracle), report)
    }

    /// Hunts the bug without the classes `off`. The seeds that caught it with every class run
    /// first, because they are the likeliest to catch it again.
    fn hunt(&mut self, off: &BTreeSet<FaultClass>) -> Hunt {
        let others = (1..=self.seeds).filter(|seed| !self.catching.contains(seed));
        let seeds: Vec<u64> = self.catching.iter().copied().chain(others).collect();
        let mut hunt = Hunt::default();
        for seed in seeds {
            hunt.tried += 1;
            if let (Some(oracle), _) = self.try_seed(seed, off) {
                hunt.by = Some((seed, oracle));
                break;
            }
        }
        hunt
    }

    /// Runs all hunts for the bug.
    fn measure(mut self) -> Row {
        let mut struck: Option<BTreeSet<FaultClass>> = None;
        for seed in 1..=self.seeds.max(self.seeds_max) {
            self.row.often.1 = seed;
            let (oracle, report) = self.try_seed(seed, &BTreeSet::new());
            let here: BTreeSet<FaultClass> = report.classes.keys().copied().collect();
            self.row.struck.extend(&here);
            let Some(oracle) = oracle else { continue };
            if self.row.all.by.is_none() {
                self.row.all = Hunt { tried: seed, by: Some((seed, oracle)) };
            }
            struck = Some(struck.map_or(here.clone(), |other| &other & &here));
            self.catching.push(seed);
            self.row.often.0 += 1;
            if self.catching.len() == CATCHES_NEEDED {
                break;
            }
        }
        let Some(struck) = struck.filter(|_| self.row.is_caught_often()) else { return self.row };
        self.seeds = self.seeds.max(self.row.often.1);
        self.row.none = self.hunt(&FaultClass::all().collect());
        if self.row.none.by.is_none() {
            for class in struck {
                let without = self.hunt(&BTreeSet::from([class]));
                let alone = self.hunt(&class.alone());
                self.row.classes.insert(class, Pair { without, alone });
            }
        }
        self.row
    }
}

/// Measures the bugs that the settings choose. Bugs that the state file already holds are not
/// measured again.
pub fn run(mutants: &[Mutant], settings: &Settings) -> Result<Vec<Row>, String> {
    let allows = |wanted: &Option<String>, name: &str| wanted.as_deref().is_none_or(|w| w == name);
    let chosen: Vec<&Mutant> = mutants
        .iter()
        .filter(|m| allows(&settings.bug, m.bug) && allows(&settings.scenario, m.scenario))
        .collect();
    let seeds = (settings.seeds, settings.seeds_max);
    let kept = Kept::<Row>::load(settings.state.as_deref(), &format!("{seeds:?} seeds"))?;
    let belongs =
        |row: &Row, m: &Mutant| (row.bug.as_str(), row.scenario.as_str()) == (m.bug, m.scenario);
    let unfinished: Vec<&Mutant> = chosen
        .iter()
        .copied()
        .filter(|mutant| !kept.done().iter().any(|row| belongs(row, mutant)))
        .collect();
    let kept = Mutex::new(kept);
    let done = pool::map(&unfinished, |mutant| {
        let row = Measurement::new(mutant, seeds, &|job| pool::run(job).report).measure();
        eprintln!("{}", row.say());
        kept.lock().push(row)
    });
    done.into_iter().collect::<Result<(), String>>()?;
    let kept = kept.into_inner();
    let row = |mutant: &&Mutant| kept.done().iter().find(|row| belongs(row, mutant)).cloned();
    Ok(chosen.iter().filter_map(row).collect())
}

/// What one class does for all bugs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Worth {
    /// Bugs that are not caught without this class.
    pub needed: Vec<String>,
    /// Bugs that are caught with this class alone.
    pub alone: Vec<String>,
    /// Whether this class struck in any run.
    pub struck: bool,
}

/// What each class does for all bugs.
pub fn worth(rows: &[Row]) -> BTreeMap<FaultClass, Worth> {
    let mut all: BTreeMap<FaultClass, Worth> =
        FaultClass::all().map(|class| (class, Worth::default())).collect();
    let mut add = |class: FaultClass, change: &dyn Fn(&mut Worth)| {
        change(all.get_mut(&class).expect("every class"));
    };
    for row in rows {
        row.needs().for_each(|class| add(class, &|worth| worth.needed.push(row.name())));
        row.suffices().for_each(|class| add(class, &|worth| worth.alone.push(row.name())));
        row.struck.iter().for_each(|class| add(*class, &|worth| worth.struck = true));
    }
    all
}

/// The totals in one sentence.
pub fn summary(rows: &[Row]) -> String {
    let worth = worth(rows);
    let count = |is: &dyn Fn(&Worth) -> bool| worth.values().filter(|worth| is(worth)).count();
    let without_faults = rows.iter().filter(|row| row.none.by.is_some()).count();
    let too_few = rows.iter().filter(|row| !row.is_caught_often()).count();
    format!(
        "Of {} classes, {} are needed to catch a bug, {} more suffice for one, and {} never struck. Of {} bugs \
         (counted once for each scenario), {without_faults} are caught without any fault, and {too_few} by too few \
         seeds.\n",
        worth.len(),
        count(&|worth| !worth.needed.is_empty()),
        count(&|worth| worth.needed.is_empty() && !worth.alone.is_empty()),
        count(&|worth| !worth.struck),
        rows.len(),
    )
}

/// The classes as a table in Markdown.
pub fn table(rows: &[Row]) -> String {
    let mut text = String::from("| class | needed to catch | suffices to catch |\n|---|---|---|\n");
    let list = |bugs: &[String]| if bugs.is_empty() { "-".to_owned() } else { bugs.join(", ") };
    for (class, worth) in worth(rows) {
        _ = writeln!(text, "| {class} | {} | {} |", list(&worth.needed), list(&worth.alone));
    }
    text
}

/// The classes that no bug needs, with the reason.
pub fn unproven(rows: &[Row]) -> String {
    let mut text = String::new();
    for (class, worth) in worth(rows) {
        if !worth.needed.is_empty() {
            continue;
        }
        let why = if !worth.struck {
            "struck in no run"
        } else if !worth.alone.is_empty() {
            "the bugs that it suffices for are also caught without it"
        } else {
            "every bug is caught without it, and none with it alone"
        };
        _ = writeln!(text, "- {class}: {why}.");
    }
    text
}

/// The bugs as a table in Markdown.
pub fn bugs(rows: &[Row]) -> String {
    let mut text =
        String::from("| bug | scenario | caught | needed | sufficient |\n|---|---|---|---|---|\n");
    for row in rows {
        let caught = match (&row.all.by, &row.none.by) {
            _ if !row.is_caught_often() => {
                format!("by {} of {} seeds: too few", row.often.0, row.often.1)
            }
            (_, Some((seed, oracle))) => format!("by {oracle} without any fault, seed {seed}"),
            (Some((seed, oracle)), None) => {
                format!("by {oracle}, seed {seed}; by {} of {} seeds", row.often.0, row.often.1)
            }
            (None, None) => String::new(),
        };
        let needs = list(row.needs(), "-");
        let suffices = list(row.suffices(), "-");
        _ = writeln!(
            text,
            "| {} | `{}` | {caught} | {needs} | {suffices} |",
            row.bug, row.scenario
        );
    }
    text
}

/// Runs that do not count, because they failed without the bug as well.
pub fn noise(rows: &[Row]) -> String {
    let mut text = String::new();
    for row in rows {
        for (seed, off) in &row.noise {
            let off = list(off.iter().copied(), "none");
            _ = writeln!(text, "- `{}`, seed {seed}, classes left out: {off}", row.scenario);
        }
    }
    text
}

/// The whole page.
pub fn page(rows: &[Row], settings: &Settings) -> String {
    let mut text = format!(
        "# Which classes of faults the planted bugs need\n\n\
         Written by `mooseng-sim classes --write FILE`.\n\n\
         Each planted bug is hunted in each of its scenarios, first with every class of faults, until\n\
         {CATCHES_NEEDED} seeds have caught it. The same seeds, and at least seeds 1 to {}, then run without any\n\
         fault. If none of them catches the bug, they run twice for each class that struck in all runs that\n\
         caught it: without this class, and with this class alone. A run that fails without the bug as well does\n\
         not count, nor does a bug that fewer than {CATCHES_NEEDED} of {} seeds catch.\n\n\
         A class is proven if some bug is caught with all classes, and by none of these seeds without this class.\n\n",
        settings.seeds,
        settings.seeds_max.max(settings.seeds),
    );
    text += &summary(rows);
    text += "\n";
    text += &table(rows);
    text += "\n## Unproven\n\n";
    text += &unproven(rows);
    text += "\n## By bug\n\n";
    text += &bugs(rows);
    let noise = noise(rows);
    if !noise.is_empty() {
        text += "\n## Runs that failed without the bug as well\n\n";
        text += &noise;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_sim_world::failure::{Failure, Kind};
    use mooseng_sim_world::plan::FaultClass::{Blackout, Kill, Lag, PowerLoss, Rot};

    const BUG: Mutant =
        Mutant { bug: "M00", about: "something", scenario: "toy_journal", seeds: 1 };

    /// Measures a bug in a world where the classes `strike` strike in every run. The function
    /// `catches` decides from the seed and the classes that are switched on whether a run catches
    /// the bug.
    fn measured(
        strike: &[FaultClass],
        catches: impl Fn(u64, &dyn Fn(FaultClass) -> bool) -> bool,
    ) -> Row {
        let run = |job: &Job| {
            let on = |class: FaultClass| strike.contains(&class) && !job.off.contains(&class);
            let failure = (job.bug.is_some() && catches(job.seed, &on)).then(|| Failure {
                kind: Kind::Correctness,
                oracle: "O3".to_owned(),
                message: "gone".to_owned(),
            });
            let classes = strike.iter().copied().filter(|class| on(*class)).map(|class| (class, 1));
            let report = Report::empty(job);
            Report { failure, bug_reached: 1, classes: classes.collect(), ..report }
        };
        Measurement::new(&BUG, (6, 6), &run).measure()
    }

    #[test]
    fn a_class_is_needed_if_no_other_catches_the_bug() {
        let row = measured(&[Kill, Rot], |seed, on| seed > 2 && on(Rot));
        assert_eq!(row.needs().collect::<Vec<_>>(), [Rot]);
        assert_eq!(row.suffices().collect::<Vec<_>>(), [Rot]);
        assert_eq!(row.all, Hunt { tried: 3, by: Some((3, "O3".to_owned())) });
        assert_eq!(row.none, Hunt { tried: 6, by: None });
        assert_eq!(row.classes[&Rot].without.tried, 6, "all seeds were tried");
        assert_eq!(
            row.classes[&Kill].without.by,
            Some((3, "O3".to_owned())),
            "a seed that caught it runs first"
        );
        let worth = worth(&[row]);
        assert_eq!(worth[&Rot].needed, ["M00 in `toy_journal`"]);
        assert!(worth[&Kill].struck && worth[&Kill].needed.is_empty() && !worth[&Lag].struck);
    }

    #[test]
    fn a_bug_that_is_seldom_caught_takes_more_seeds_or_says_nothing() {
        let often = measured(&[Kill], |seed, on| seed.is_multiple_of(2) && on(Kill));
        assert_eq!((often.often, often.classes[&Kill].without.tried), ((3, 6), 6));
        let seldom = measured(&[Kill], |seed, on| seed.is_multiple_of(3) && on(Kill));
        assert_eq!((seldom.often, seldom.classes.len()), ((2, 6), 0));
        assert!(bugs(&[seldom]).contains("by 2 of 6 seeds: too few"));
        let run = |job: &Job| {
            let caught =
                job.bug.is_some() && job.seed.is_multiple_of(4) && !job.off.contains(&Kill);
            let failure = caught.then(|| Failure {
                kind: Kind::Correctness,
                oracle: "O3".to_owned(),
                message: "gone".to_owned(),
            });
            let classes = [(Kill, 1)].into();
            Report { failure, bug_reached: 1, classes, ..Report::empty(job) }
        };
        let row = Measurement::new(&BUG, (5, 20), &run).measure();
        assert_eq!((row.often, row.classes[&Kill].without.tried), ((3, 12), 12));
    }

    #[test]
    fn one_of_two_suffices_and_neither_is_needed() {
        let row = measured(&[PowerLoss, Blackout], |_, on| on(PowerLoss) || on(Blackout));
        assert_eq!(row.needs().count(), 0);
        assert_eq!(row.suffices().collect::<Vec<_>>(), [PowerLoss, Blackout]);
        let text = unproven(&[row]);
        assert!(text.contains("- blackout: the bugs that it suffices for are"), "{text}");
        assert!(text.contains("- lag: struck in no run."), "{text}");
    }

    #[test]
    fn both_of_two_may_be_needed() {
        let row = measured(&[Kill, Lag], |_, on| on(Kill) && on(Lag));
        assert_eq!(row.needs().collect::<Vec<_>>(), [Kill, Lag]);
        assert_eq!(row.suffices().count(), 0);
    }

    #[test]
    fn a_bug_that_needs_no_fault_says_nothing_about_classes() {
        let row = measured(&[Kill], |_, _| true);
        assert!(row.classes.is_empty() && row.none.by.is_some());
        assert!(row.say().contains("without any fault"));
    }

    #[test]
    fn a_run_that_fails_without_the_bug_does_not_count() {
        let run = |job: &Job| {
            let failure = Failure {
                kind: Kind::Liveness,
                oracle: "O7".to_owned(),
                message: "stuck".to_owned(),
            };
            Report { failure: Some(failure), bug_reached: 1, ..Report::empty(job) }
        };
        let row = Measurement::new(&BUG, (2, 2), &run).measure();
        assert_eq!((row.all.by.is_none(), row.noise.len()), (true, 2));
        assert!(noise(&[row]).contains("`toy_journal`, seed 2"));
    }

    #[test]
    fn only_a_class_that_struck_in_every_catching_run_is_tried() {
        let run = |job: &Job| {
            let class = if job.seed == 1 { Kill } else { Rot };
            let failure = job.bug.is_some().then(|| Failure {
                kind: Kind::Crash,
                oracle: "panic".to_owned(),
                message: "index".to_owned(),
            });
            let off = job.off.len() == FaultClass::all().count();
            let failure = failure.filter(|_| !off);
            let classes = [(class, 1), (Lag, 2)].into();
            Report { failure, bug_reached: 1, classes, ..Report::empty(job) }
        };
        let row = Measurement::new(&BUG, (5, 5), &run).measure();
        assert_eq!(row.classes.keys().collect::<Vec<_>>(), [&Lag]);
        assert_eq!(row.struck, BTreeSet::from([Kill, Rot, Lag]));
    }
}
