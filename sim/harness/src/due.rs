//! Chooses the planted bugs that one run of the test suite hunts, and the scenarios that it runs
//! with all their seeds: those whose code has changed, and a twentieth of the others. Which ones
//! these are depends on the committed sources, so they rotate with each change of them, and a run
//! can be repeated.
#![expect(clippy::disallowed_methods, reason = "the harness reads the sources")]

use super::Mutant;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

/// One of so many other bugs and scenarios is due.
const TURNS: u64 = 20;
/// A bug's code has changed if its label stands within so many lines of a change.
const NEAR_LINES: &str = "-U12";
const SCENARIOS: &str = "sim/src/scenarios";

/// The bugs and scenarios that are due.
#[derive(Debug, Default)]
pub struct Due {
    /// The words in and near changed lines of the library and of the tables of planted bugs.
    words: BTreeSet<String>,
    /// The names of the scenarios whose files have changed, and of the library's crates that have.
    scenarios: BTreeSet<String>,
    /// Chooses the twentieth.
    turn: u64,
}

impl Due {
    /// Asks git what has changed in the sources at `root`: since the revision `since` if there is
    /// one, else since the commit that the branch shares with its upstream, else since the last
    /// commit but one. Outside of a repository nothing counts as changed. Fails if git does not
    /// know `since`.
    pub fn find(root: &Path, since: Option<&str>) -> Result<Due, String> {
        let git = |args: &[&str]| {
            let out = Command::new("git").current_dir(root).args(args).output().ok()?;
            out.status.success().then(|| String::from_utf8_lossy(&out.stdout).trim().to_owned())
        };
        let commit = |name: &str| git(&["rev-parse", "--verify", &format!("{name}^{{commit}}")]);
        let base = match since {
            Some(name) => Some(commit(name).ok_or_else(|| {
                format!("MOOSENG_SINCE: git does not know {name:?}: name a commit or a branch")
            })?),
            None => git(&["merge-base", "HEAD", "@{upstream}"])
                .filter(|shared| Some(shared) != commit("HEAD").as_ref())
                .or_else(|| commit("HEAD~1")),
        };
        let turn = number_of(&git(&["rev-parse", "HEAD:src", "HEAD:sim"]).unwrap_or_default());
        let Some(base) = base else { return Ok(Due { turn, ..Due::default() }) };
        let tables = format!("{SCENARIOS}/*/mutants.rs");
        let diff = git(&["diff", NEAR_LINES, &base, "--", "src", &tables]).unwrap_or_default();
        let files =
            git(&["diff", "--name-only", &base, "--", SCENARIOS, "src"]).unwrap_or_default();
        let names = files.lines().flat_map(|file| match file.strip_prefix("src/") {
            Some(path) => Vec::from_iter(path.split('/').next().map(str::to_owned)),
            None => scenarios_of(&root.join(file)),
        });
        Ok(Due { words: words_of(&diff), scenarios: names.collect(), turn })
    }

    /// [`Due::find`] for these sources and the revision in `MOOSENG_SINCE`.
    pub fn from_env() -> Result<Due, String> {
        Due::find(super::patched::root(), std::env::var("MOOSENG_SINCE").ok().as_deref())
    }

    /// Whether this run hunts the bug.
    pub fn includes(&self, mutant: &Mutant) -> bool {
        self.words.contains(mutant.bug)
            || self.scenarios.contains(mutant.scenario)
            || number_of(mutant.bug) == self.turn
    }

    /// Which of the seeds from 1 to `seeds` this run gives a scenario: all if it is due, else a
    /// twentieth and at least one. The same holds for the programs of a module's small world.
    pub fn seeds(&self, scenario: &str, seeds: u64) -> Range<u64> {
        if self.scenarios.contains(scenario) || number_of(scenario) == self.turn {
            return 1..seeds + 1;
        }
        let [from, to] = [self.turn, self.turn + 1].map(|turn| 1 + turn * seeds / TURNS);
        from..to.max(from + 1)
    }
}

/// A number below [`TURNS`] that is the same for a text in every build.
fn number_of(text: &str) -> u64 {
    u64::from(mooseng_core::checksum::crc32c(text.as_bytes())) % TURNS
}

/// The words of a diff. The head of a hunk quotes an earlier line, which may be far away.
fn words_of(diff: &str) -> BTreeSet<String> {
    let is_apart = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let lines = diff.lines().filter(|line| !line.starts_with("@@"));
    lines.flat_map(|line| line.split(is_apart)).map(str::to_owned).collect()
}

/// The scenarios that a file declares. A file that declares none belongs to those of its parent
/// module.
fn scenarios_of(file: &Path) -> Vec<String> {
    let declared = |path: &Path| -> Vec<String> {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let names = text.split("name: \"").skip(1).filter_map(|rest| rest.split('"').next());
        names.map(str::to_owned).collect()
    };
    let folder = file.parent().unwrap_or(file);
    let places = [file.to_owned(), folder.join("mod.rs"), folder.with_extension("rs")];
    places.iter().map(|path| declared(path)).find(|names| !names.is_empty()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mutant(bug: &'static str, scenario: &'static str) -> Mutant {
        Mutant { bug, about: "", scenario, seeds: 1 }
    }

    #[test]
    fn all_turns_together_hunt_each_bug_once() {
        let hunts = |bug| {
            let due = |turn: &u64| Due { turn: *turn, ..Due::default() }.includes(&mutant(bug, ""));
            (0..TURNS).filter(due).count()
        };
        assert_eq!(["LOG_ACKED_BEFORE_FSYNC", "NOTICE_LEAVES_PAGES", "A"].map(hunts), [1; 3]);
    }

    #[test]
    fn each_turn_runs_some_seeds_of_a_scenario_and_one_turn_runs_all() {
        for seeds in [2, 7, 104] {
            let turns = (0..TURNS).map(|turn| Due { turn, ..Due::default() }.seeds("rot", seeds));
            let (whole, parts): (Vec<_>, Vec<_>) = turns.partition(|run| *run == (1..seeds + 1));
            assert_eq!(whole.len(), 1);
            assert!(
                parts
                    .iter()
                    .all(|run| 1 <= run.start && run.start < run.end && run.end <= seeds + 1)
            );
        }
    }

    #[test]
    fn a_change_near_a_label_or_in_a_scenario_makes_a_bug_due() {
        let root = std::env::temp_dir().join(format!("mooseng-due-{}", std::process::id()));
        let write = |path: &str, text: &str| {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("a new folder");
            std::fs::write(path, text).expect("a new file");
        };
        let git = |args: &str| {
            let mut git = Command::new("git");
            git.current_dir(&root)
                .args("-c user.name=test -c user.email=test@localhost".split(' '));
            assert!(git.args(args.split(' ')).output().expect("git").status.success(), "{args}");
        };
        let code = |end: &str| format!("guard!(FAR, a)\n{}guard!(NEAR, b)\n{end}", "\n".repeat(30));
        write("src/lib.rs", &code("old"));
        write("sim/src/scenarios/disks/rot/mod.rs", "name: \"rot\",");
        write("sim/src/scenarios/disks/rot/steps.rs", "old");
        write("sim/src/scenarios/disks/full.rs", "name: \"full\",");
        ["init", "add .", "commit -m first"].into_iter().for_each(git);
        write("src/lib.rs", &code("new"));
        write("sim/src/scenarios/disks/rot/steps.rs", "new");
        git("commit -am second");

        let due = Due { turn: TURNS, ..Due::find(&root, None).expect("a repository") };
        let unknown = Due::find(&root, Some("no-such-branch"));
        std::fs::remove_dir_all(&root).expect("this test's folder");
        assert!(due.includes(&mutant("NEAR", "full")) && due.includes(&mutant("FAR", "rot")));
        assert!(!due.includes(&mutant("FAR", "full")));
        assert_eq!(due.seeds("rot", 20), 1..21);
        assert!(unknown.is_err());
    }
}
