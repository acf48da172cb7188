//! Finds out what the simulator misses: which mechanical changes of the sources no scenario
//! notices.
//!
//! The changes are drawn from a seed, for example a bound off by one or a call left out, while the
//! planted bugs were chosen with their scenarios in mind. If a change makes no difference that
//! matters, a note in [`NOTES`] says why.

mod sites;
pub(super) mod sources;

pub use sites::Change;
pub(super) use sites::is_label;

use super::hunts::{Hunt, HuntId, carry_out};
use super::{Job, Scenario, files, patched};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::PathBuf;

/// The file with the changes that are no fault, relative to the root of the sources.
pub const NOTES: &str = "sim/no_fault.txt";

/// The general scenarios, which look for all kinds of mistakes.
pub const SCENARIOS: [&str; 24] = [
    "everything",
    "wal_faults",
    "wal_model",
    "store_model",
    "namespace_model",
    "history_model",
    "raft_chaos",
    "cluster_chaos",
    "programs",
    "members_chaos",
    "damage_chaos",
    "frame_chaos",
    "namespace_chaos",
    "drawn_calls",
    "client_model_chaos",
    "tables_model",
    "lease_races",
    "lock_turns",
    "leases",
    "locks",
    "region_names",
    "exact_caches",
    "shared_log",
    "appends_meet",
];

/// Most seeds of each other scenario.
const OTHER_SEEDS_MAX: u64 = 8;
/// Percentage of the real faults that must be caught.
const CAUGHT_PERCENT: usize = 90;

/// How to look for the changes.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed from which the changes are drawn.
    pub draw: u64,
    /// How many changes are drawn.
    pub count: usize,
    /// Seeds for each change, in all general scenarios together.
    pub seeds: usize,
    /// The label of one change to take instead of a draw. It is hunted even if it is no fault.
    pub only: Option<String>,
    /// The file that keeps finished hunts, so that the next start goes on from there.
    pub state: Option<PathBuf>,
}

impl Settings {
    /// The command that hunts the same changes in the same sources again.
    pub fn command(&self) -> String {
        let which = match &self.only {
            Some(label) => format!("--only {label}"),
            None => format!("--draw {} --count {}", self.draw, self.count),
        };
        format!("mooseng-sim changes {which} --seeds {}", self.seeds)
    }

    /// The changes that these settings choose. Fails if the sources cannot be parsed, or do not
    /// allow the only change.
    pub fn changes(&self) -> Result<Vec<&'static Change>, String> {
        let Some(label) = &self.only else {
            return Ok(sources::draw(sources::all()?, self.draw, self.count));
        };
        let unknown = || format!("no change is called {label:?}; `--list` shows those of a draw");
        Ok(vec![sources::with_label(label)?.ok_or_else(unknown)?])
    }
}

/// The reasons why changes are no fault, by [`Change::key`]. A note is a line with the key, and an
/// indented line with the reason.
fn notes(text: &str) -> Result<BTreeMap<&str, &str>, String> {
    let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut notes = BTreeMap::new();
    while let Some(key) = lines.next() {
        let why = lines.next().filter(|line| line.starts_with(' '));
        let why = why.ok_or_else(|| format!("{NOTES}: no indented reason follows {key:?}"))?;
        notes.insert(key, why.trim());
    }
    Ok(notes)
}

/// A change, and the result of the hunt for it. A change that is no fault is not hunted.
pub struct Row {
    change: Change,
    /// Why the change is no fault; `None` for a real fault.
    harmless: Option<String>,
    hunt: Option<Hunt>,
}

impl Row {
    fn is_caught(&self) -> bool {
        self.hunt.as_ref().is_some_and(|hunt| hunt.oracle.is_some())
    }

    /// Whether one of the general scenarios caught the change.
    fn is_caught_in_general(&self) -> bool {
        let run = self.hunt.as_ref().map_or("", |hunt| &hunt.run);
        self.is_caught() && run.split(' ').next().is_some_and(|name| SCENARIOS.contains(&name))
    }
}

/// The first `count` runs of the general scenarios in turn: the first seed of each, then the second
/// seed of each, and so on. Then the other scenarios, with seeds that the test suite runs as well.
fn runs(count: usize, scenarios: &[Scenario]) -> Vec<Job> {
    let seeds = (1..).flat_map(|seed| SCENARIOS.map(|scenario| Job::new(scenario, seed)));
    let others = scenarios.iter().filter(|scenario| !SCENARIOS.contains(&scenario.name));
    let others = others.flat_map(|scenario| {
        let seeds = 1..=scenario.seeds.min(OTHER_SEEDS_MAX);
        seeds.map(|seed| Job::new(scenario.name, seed))
    });
    seeds.take(count).chain(others).collect()
}

/// Looks for each change until a seed fails that passes without the change, or until the seeds are
/// used up. `scenarios` are all that there are.
pub fn run(scenarios: &[Scenario], settings: &Settings) -> Result<Vec<Row>, String> {
    let text = files::read(&patched::root().join(NOTES))?;
    let notes = notes(&text)?;
    let keys = BTreeSet::from_iter(sources::all()?.iter().map(Change::key));
    for key in notes.keys().filter(|key| !keys.contains(**key)) {
        eprintln!("{NOTES}: the sources no longer allow this change: {key}");
    }
    let changes = settings.changes()?;
    let harmless = |change: &Change| notes.get(&*change.key()).map(|why| (*why).to_owned());
    let is_hunted = |change: &Change| harmless(change).is_none() || settings.only.is_some();
    let id = |change: &&Change| HuntId {
        bug: change.label.clone(),
        scenario: "all scenarios".to_owned(),
        no_asserts: false,
        number: 0,
    };
    let wanted: Vec<HuntId> = changes.iter().filter(|change| is_hunted(change)).map(id).collect();
    let seeds = format!("{} seeds", settings.seeds);
    let runs = runs(settings.seeds, scenarios);
    let hunts = carry_out(&wanted, |_| runs.clone(), settings.state.as_deref(), &seeds)?;
    let mut hunts = hunts.into_iter();
    let row = |change: &Change| {
        let hunt = if is_hunted(change) { hunts.next() } else { None };
        Row { change: change.clone(), harmless: harmless(change), hunt }
    };
    Ok(changes.into_iter().map(row).collect())
}

/// The rows as a table in Markdown.
pub fn table(rows: &[Row]) -> String {
    let mut text = String::from(
        "| change | place | what it does | reached | caught by | run |\n|---|---|---|---|---|---|\n",
    );
    for Row { change, harmless, hunt } in rows {
        let Change { label, file, line, function, .. } = change;
        let place = format!("`{file}:{line}`, `{function}`");
        let about = change.about.replace('|', "\\|");
        let reached =
            hunt.as_ref().map_or("-".to_owned(), |hunt| format!("{}/{}", hunt.reached, hunt.tried));
        let caught = hunt.as_ref().and_then(|hunt| Some((hunt.oracle.as_ref()?, hunt)));
        let (caught_by, run) = match (caught, harmless) {
            (Some((oracle, hunt)), _) => {
                let run = format!("`mooseng-sim run {} --bug {label}`", hunt.run);
                (format!("{oracle} after {} seeds", hunt.tried), run)
            }
            (None, Some(why)) => (format!("no fault: {why}"), "-".to_owned()),
            (None, None) => ("survived".to_owned(), "-".to_owned()),
        };
        _ = writeln!(text, "| {label} | {place} | {about} | {reached} | {caught_by} | {run} |");
    }
    text
}

/// The real faults among the changes.
fn faults(rows: &[Row]) -> impl Iterator<Item = &Row> {
    rows.iter().filter(|row| row.harmless.is_none())
}

/// The totals, in one line.
pub fn summary(rows: &[Row]) -> String {
    let all = faults(rows).count();
    let general = faults(rows).filter(|row| row.is_caught_in_general()).count();
    let caught = faults(rows).filter(|row| row.is_caught()).count();
    let unreached =
        faults(rows).filter(|row| row.hunt.as_ref().is_some_and(|hunt| hunt.reached == 0));
    format!(
        "{} changes, {all} of them real faults: {general} caught by the general scenarios, {} more by others, \
         {} survived, {} of them unreached\n",
        rows.len(),
        caught - general,
        all - caught,
        unreached.count()
    )
}

/// Whether enough real faults were caught.
pub fn is_enough(rows: &[Row]) -> bool {
    let caught = faults(rows).filter(|row| row.is_caught()).count();
    caught * 100 >= faults(rows).count() * CAUGHT_PERCENT
}

/// The page for the docs: an explanation, the totals and the table.
pub fn page(rows: &[Row], settings: &Settings) -> String {
    let seeds = settings.seeds;
    let scenarios = SCENARIOS.join("`, `");
    let command = settings.command();
    format!(
        "# What the simulator misses\n\n\
         Written by `{command} --write FILE`.\n\n\
         Each change of the sources is hunted with up to {seeds} seeds, in turn in `{scenarios}`,\n\
         then in each other scenario with up to {OTHER_SEEDS_MAX} seeds. \"Reached\": seeds in which the changed code\n\
         ran, of those tried. \"Run\": the one that caught the change; it passes without the change.\n\n{}\n{}",
        summary(rows),
        table(rows),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn scenario(name: &'static str, seeds: u64) -> Scenario {
        let about = "";
        let limit = Duration::ZERO;
        Scenario { name, about, seeds, limit, must_count: &[], run: |_| unreachable!() }
    }

    #[test]
    fn the_general_scenarios_take_turns_and_the_others_follow() {
        let runs = runs(SCENARIOS.len() + 1, &[scenario(SCENARIOS[0], 9), scenario("a story", 2)]);
        assert_eq!((&*runs[1].scenario, runs[1].seed), (SCENARIOS[1], 1));
        assert_eq!((&*runs[24].scenario, runs[24].seed), (SCENARIOS[0], 2));
        assert_eq!((&*runs[26].scenario, runs[26].seed, runs.len()), ("a story", 2, 27));
    }

    #[test]
    fn each_note_has_a_reason() {
        let found = notes("# heading\n\nkey\n    why\n").expect("a note");
        assert_eq!(found, BTreeMap::from([("key", "why")]));
        assert!(notes("key\nother key\n    why\n").is_err());
        notes(&files::read(&patched::root().join(NOTES)).expect("a file")).expect("notes");
    }

    #[test]
    fn the_table_tells_caught_changes_from_survivors_and_harmless_ones() {
        let row = |label: &str, reached, run: &str| {
            let found = sites::find("src/wal/lib.rs", "fn f() { g(a || b) }").expect("Rust");
            let mut change = found.changes[0].clone();
            change.label = label.to_owned();
            let oracle = (!run.is_empty()).then(|| "O3".to_owned());
            let hunt = Hunt { reached, tried: 3, oracle, run: run.to_owned(), ..Hunt::default() };
            Row { change, harmless: None, hunt: Some(hunt) }
        };
        let mut rows =
            vec![row("C01", 2, "wal_model --seed 3"), row("C02", 1, "toy_journal --seed 1")];
        rows.extend([row("C03", 1, ""), row("C04", 0, ""), row("C05", 0, "")]);
        rows[4].harmless = Some("it is checked later".to_owned());
        rows[4].hunt = None;
        let text = table(&rows);
        let caught = "| 2/3 | O3 after 3 seeds | `mooseng-sim run wal_model --seed 3 --bug C01` |";
        assert!(text.contains(caught), "{text}");
        assert!(text.contains("| 1/3 | survived | - |"), "{text}");
        assert!(text.contains("| - | no fault: it is checked later | - |"), "{text}");
        assert_eq!(
            summary(&rows),
            "5 changes, 4 of them real faults: 1 caught by the general scenarios, 1 more by others, 2 survived, 1 of \
             them unreached\n"
        );
        assert!(!is_enough(&rows) && is_enough(&rows[..2]));
    }
}
