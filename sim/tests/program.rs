//! Tests of the program `mooseng-sim` from the command line: exit codes, sweeps that continue,
//! minimised failures that replay, the bank, and the timeline page. The page is also opened in a
//! browser, if there is one.
#![expect(clippy::disallowed_methods, reason = "the test reads the files that the program writes")]

use mooseng_sim::scenarios;
use mooseng_sim_harness::Recipe;
use mooseng_sim_harness::campaign::State;
use mooseng_sim_harness::{changes, former_names};
use mooseng_sim_world::failure::{Failure, Kind, PROCESS};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A temporary directory of a test, removed afterwards.
struct Dir(PathBuf);

impl Dir {
    fn new(name: &str) -> Dir {
        let path = std::env::temp_dir().join(format!("mooseng-sim-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).expect("a directory");
        Dir(path)
    }

    fn file(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs the program; returns its exit code and output.
fn program(args: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_mooseng-sim"))
        .args(args)
        .output()
        .expect("the program starts");
    let text = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    (output.status.code().expect("an exit code"), text)
}

/// The seeds whose runs with these arguments print all these texts.
fn seeds_that_print(args: &[&str], texts: &[&str]) -> impl Iterator<Item = String> {
    let fits = move |seed: &String| {
        let (_, output) = program(&[&["run", "--seed", seed], args].concat());
        texts.iter().all(|text| output.contains(text))
    };
    (1..100).map(|seed| seed.to_string()).filter(fits)
}

fn seed_that_prints(args: &[&str], texts: &[&str]) -> String {
    let first = seeds_that_print(args, texts).next();
    first.unwrap_or_else(|| panic!("no seed of {args:?} prints {texts:?}"))
}

fn state(dir: &Dir) -> State {
    let text = std::fs::read_to_string(dir.0.join("toy_journal/state.json")).expect("a state");
    serde_json::from_str(&text).expect("a state")
}

#[test]
fn exit_codes_tell_what_went_wrong() {
    let (code, text) = program(&["run", "toy_journal", "--seed", "2"]);
    assert_eq!(code, 0, "{text}");
    assert!(text.contains("starts, incarnation 1") && text.contains("hash"), "{text}");
    let (code, text) = program(&[
        "run",
        "toy_journal",
        "--seed",
        "1",
        "--bug",
        "RECORD_ACKED_BEFORE_FSYNC",
        "--quiet",
    ]);
    assert_eq!(code, 12, "{text}");
    assert!(!text.contains("starts, incarnation 1") && text.contains("Correctness"), "{text}");
    assert!(text.contains(concat!("seed 1 at commit ", env!("MOOSENG_COMMIT"))), "{text}");
    let (_, command) = text.rsplit_once("reproduce: mooseng-sim ").expect("a command");
    let command = command.lines().next().expect("a line");
    assert_eq!(program(&Vec::from_iter(command.split_whitespace())).0, 12, "{command}");
    assert_eq!(program(&["run", "nothing"]).0, 2);
    assert_eq!(program(&["run", "toy_journal", "--bug", "NOTHING"]).0, 2);
    assert_eq!(program(&["pairs", "--seeds", "1..18446744073709551615"]).0, 2);
    assert_eq!(program(&["sweep", "toy_journal", "--seeds", "3..3", "--state", "/nowhere"]).0, 2);
}

#[test]
fn the_program_exits_without_an_error_when_its_output_is_closed() {
    let mut child = Command::new(env!("CARGO_BIN_EXE_mooseng-sim"))
        .args(["run", "toy_journal", "--seed", "2", "--operations"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("an end");
    assert_eq!(
        (output.status.code(), String::from_utf8_lossy(&output.stderr).as_ref()),
        (Some(0), "")
    );
}

#[test]
fn a_sweep_continues_where_it_ended() {
    let dir = Dir::new("sweep");
    let sweep = |seeds: &str| {
        let args =
            ["sweep", "toy_journal", "--seeds", seeds, "--state", &dir.0.display().to_string()];
        let (code, text) = program(&args);
        // No seed may fail. But so few seeds may lack a required kind of fault, which gives exit
        // code 1.
        assert!(code == 0 || code == 1, "{code}: {text}");
        state(&dir)
    };
    // The seeds 1 to 4.
    let first = sweep("1..5");
    assert_eq!(first.done, std::slice::from_ref(&(1..5)));
    assert!(first.simulated_ms > 0 && first.counts["operations"].seeds == 4, "{first:?}");
    assert_eq!(sweep("1..5"), first, "nothing is run twice");
    let more = sweep("3..8");
    assert_eq!((more.done.as_slice(), more.seeds()), (std::slice::from_ref(&(1..8)), 7));
    assert!(more.counts["operations"].sum > first.counts["operations"].sum);
    let died = Failure { kind: Kind::Crash, oracle: PROCESS.to_owned(), message: String::new() };
    let killed =
        serde_json::to_string(&State { failures: [(3, died)].into(), ..more }).expect("text");
    std::fs::write(dir.0.join("toy_journal/state.json"), killed).expect("written");
    let again = sweep("4..8");
    assert_eq!((again.failures.len(), again.seeds(), again.counts["operations"].seeds), (0, 7, 8));
}

#[test]
fn a_sweep_of_all_scenarios_names_each_and_says_when_its_time_was_too_short() {
    let (code, text) = program(&["sweep", "--all", "--minutes", "0.002", "--from", "1"]);
    assert_eq!(code, 1, "{text}");
    assert!(text.contains("from 1 on, 0 failed") && text.contains("have run no seed"), "{text}");
    let is_named = |name| text.contains(&format!("\n{name} "));
    assert!(scenarios::ALL.iter().all(|one| is_named(one.name) == (one.seeds > 0)), "{text}");
    assert_eq!(program(&["sweep", "--all", "--minutes", "0"]).0, 2);
    assert_eq!(program(&["sweep", "--all", "toy_journal"]).0, 2);
}

#[test]
fn a_failure_is_minimised_and_replays() {
    let dir = Dir::new("minimise");
    let file = dir.file("small.json");
    let which = [
        "toy_journal",
        "--seed",
        "1",
        "--bug",
        "RECORD_ACKED_BEFORE_FSYNC",
        "--runs",
        "60",
        "-o",
        &file,
    ];
    let (code, text) = program(&[&["minimise"], &which[..]].concat());
    assert_eq!(code, 12, "{text}");
    assert!(text.contains(&format!("mooseng-sim replay {file}")), "{text}");
    let recipe = Recipe::load(Path::new(&file)).expect("a recipe");
    // The failure needs no fault: the durable image lacks the unsynced data.
    let left = recipe.job.plan.as_ref().expect("a plan").size();
    assert_eq!((left.0, left.1), (0, 0), "strikes and frame faults are left: {text}");
    assert_eq!(program(&["timeline", &file, "-o", &file]).0, 2);
    assert_eq!(program(&["timeline", &file, "--seed", "5"]).0, 2);
    let (code, text) = program(&["replay", &file, "--times", "4"]);
    assert_eq!(code, 12, "{text}");
    assert!(text.contains("4 runs, all as the file says"), "{text}");
    Recipe { hash: !recipe.hash, ..recipe }.save(Path::new(&file)).expect("saved");
    for times in ["1", "2"] {
        assert_eq!(program(&["replay", &file, "--quiet", "--times", times]).0, 13);
    }
}

/// Minimising keeps the fault and the operations that a failure needs, and leaves out most of the
/// others.
#[test]
fn a_minimised_plan_keeps_the_faults_that_the_failure_needs() {
    let planted = ["raft_chaos", "--bug", "OPERATION_APPLIED_TWICE", "--no-asserts"];
    let seeds = seeds_that_print(&planted, &["Correctness: O1 Linearizability", "fault: kill"]);
    // The failure of one seed may need all of its few strikes.
    let shrinks = |seed: String| loses_strikes(&[&planted[..], &["--seed", &seed]].concat());
    assert!(seeds.take(4).any(shrinks), "no plan has lost strikes and operations");
}

/// Minimises a failing run. Returns whether its plan has lost both strikes and operations.
fn loses_strikes(which: &[&str]) -> bool {
    let dir = Dir::new("needs");
    let whole = dir.file("whole.json");
    let small = dir.file("small.json");
    let run = [&["run"], which, &["--quiet", "--save", &whole]].concat();
    let (code, text) = program(&run);
    assert_eq!(code, 12, "{text}");
    let minimise = [&["minimise"], which, &["--runs", "60", "-o", &small]].concat();
    let (code, text) = program(&minimise);
    assert_eq!(code, 12, "{text}");
    let load = |file: &str| Recipe::load(Path::new(file)).expect("a recipe");
    let whole = load(&whole);
    let small = load(&small);
    let oracle = |recipe: &Recipe| recipe.failure.clone().map(|failure| failure.oracle);
    assert_eq!(oracle(&small), oracle(&whole));
    let size = |recipe: &Recipe| recipe.job.plan.as_ref().expect("a plan").size();
    let (strikes, frames, operations) = size(&small);
    let before = size(&whole);
    assert!(strikes <= before.0 && frames <= before.1 && operations <= before.2, "{text}");
    // The bug shows when a client repeats an operation. Without a lost frame or a dead machine no
    // client does.
    assert!(strikes + frames > 0 && operations > 0, "{text}");
    strikes < before.0 && operations < before.2
}

/// Carrying out the whole recorded plan gives the same run.
#[test]
fn a_whole_plan_is_the_same_run() {
    let dir = Dir::new("plan");
    for (scenario, seed) in [("raft_chaos", "3"), ("cluster_chaos", "5"), ("toy_journal", "4")] {
        let file = dir.file("drawn.json");
        let args = ["run", scenario, "--seed", seed, "--quiet", "--save", &file];
        let (code, text) = program(&args);
        assert_eq!(code, 0, "{text}");
        let plan = Recipe::load(Path::new(&file)).expect("a recipe").job.plan.expect("a plan");
        assert!(plan.size().2 > 10, "operations were counted: {:?}", plan.size());
        let (code, text) = program(&["replay", &file, "--quiet"]);
        assert_eq!(code, 0, "{text}");
        assert!(!text.contains("the file says"), "{scenario} {seed}: {text}");
    }
}

#[test]
fn the_bank_prints_and_writes_its_table_and_continues_where_it_ended() {
    let dir = Dir::new("bank");
    let file = dir.file("BANK.md");
    let state = dir.file("state.json");
    let which = ["bank", "--quick", "--only", "RECORD_ACKED_BEFORE_FSYNC", "--state", &state];
    let (code, first) = program(&[&which[..], &["--write", &file]].concat());
    assert_eq!(code, 0, "{first}");
    let page = std::fs::read_to_string(&file).expect("a page");
    assert!(page.contains("| RECORD_ACKED_BEFORE_FSYNC |") && page.contains("1/1"), "{page}");
    let (code, again) = program(&[&which[..], &["--no-asserts"]].concat());
    let hunts =
        |text: &str| text.matches("RECORD_ACKED_BEFORE_FSYNC in toy_journal: caught by").count();
    assert_eq!((code, hunts(&first), hunts(&again)), (0, 1, 1), "nothing is done twice: {again}");
    assert!(again.contains("| 1/1 |"), "{again}");
    std::fs::write(&state, "{").expect("written");
    let (code, text) = program(&which);
    assert!(code == 2 && text.contains("state.json"), "{code}: {text}");
    assert_eq!(program(&["bank", "--only", "M99"]).0, 2);
}

#[test]
fn changes_are_drawn_from_a_seed_and_found_again_by_their_labels() {
    let (code, drawn) = program(&["changes", "--draw", "7", "--count", "3", "--list"]);
    assert_eq!((code, drawn.lines().count()), (0, 3), "{drawn}");
    let last = drawn.lines().last().expect("a change");
    let (label, _) = last.split_once(" src/").expect("a label and a file");
    assert_eq!(program(&["changes", "--only", label, "--list"]), (0, format!("{last}\n")));
    assert_eq!(program(&["changes", "--only", "C07"]).0, 2);
    assert_eq!(program(&["changes", "--count", "0"]).0, 2);
    assert_eq!(program(&["run", "toy_journal", "--bug", "C000000000000"]).0, 2);
}

/// A class of faults that is left out does not strike; the others still do.
#[test]
fn a_class_of_faults_is_left_out() {
    let seed = seed_that_prints(&["toy_journal"], &["loses power", "fault: one-way cut"]);
    let run = |more: &[&str]| program(&[&["run", "toy_journal", "--seed", &seed], more].concat()).1;
    let all = run(&[]);
    let fewer = run(&["--without", "power-loss,blackout"]);
    assert!(all.contains("loses power") && !all.contains("\"off\""), "{all}");
    assert!(!fewer.contains("loses power") && fewer.contains("\"off\":[\"power-loss\""), "{fewer}");
    assert!(
        fewer.contains("fault: one-way cut") && !fewer.contains("fault: power loss"),
        "{fewer}"
    );
    assert_eq!(program(&["run", "toy_journal", "--without", "thunder"]).0, 2);
}

#[test]
fn the_measurement_of_classes_is_printed_and_continues_where_it_ended() {
    let dir = Dir::new("classes");
    let page = dir.file("CLASSES.md");
    let state = dir.file("state.json");
    let which = [
        "classes",
        "--only",
        "DAMAGED_LOG_CUT_AS_TORN",
        "--scenario",
        "wal_faults",
        "--seeds",
        "3",
    ];
    let args = [&which[..], &["--state", &state, "--write", &page]].concat();
    let (code, first) = program(&args);
    assert_eq!(code, 0, "{first}");
    let text = std::fs::read_to_string(&page).expect("a page");
    assert!(text.contains("| rot | DAMAGED_LOG_CUT_AS_TORN in `wal_faults` |"), "{text}");
    assert!(text.contains("- drain: struck in no run."), "{text}");
    let (_, again) = program(&args);
    assert!(first.contains("DAMAGED_LOG_CUT_AS_TORN in wal_faults: needs rot"), "{first}");
    assert!(
        !again.contains("DAMAGED_LOG_CUT_AS_TORN in wal_faults: needs"),
        "nothing is done twice: {again}"
    );
    assert_eq!(program(&["classes", "--only", "M99"]).0, 2);
}

/// Writes the timeline page of a failing run and returns it.
fn timeline(dir: &Dir) -> String {
    let file = dir.file("timeline.html");
    let run = |seed: u64| {
        program(&[
            "timeline",
            "raft_chaos",
            "--seed",
            &seed.to_string(),
            "--bug",
            "OPERATION_APPLIED_TWICE",
            // An assertion of the library would find the bug before an oracle does.
            "--no-asserts",
            "-o",
            &file,
        ])
    };
    assert!((1..20).map(run).any(|(code, _)| code == 12), "no oracle finds the bug");
    std::fs::read_to_string(&file).expect("a page")
}

#[test]
fn a_timeline_shows_machines_operations_and_the_failure() {
    let page = timeline(&Dir::new("timeline"));
    for part in ["\"node\":\"m1\"", "\"kind\":\"operation\"", "\"kind\":\"broken\"", "<canvas"] {
        assert!(page.contains(part), "{part}");
    }
}

/// A script that uses the page's filter, zoom and buttons, and writes the results into the page.
const USER: &str = r#"<pre id="results"></pre><script>
const results = {}, lines = () => [...$("log").tBodies[0].rows].map((row) => row.textContent);
const say = (name) => { results[name] = { span: $("span").textContent, lines: lines().length, broken: lines().filter((l) => l.includes("broken")).length }; };
const type = (text) => { $("filter").value = text; $("filter").oninput(); };
say("all");
type("m1 leads"); say("words"); results.strangers = lines().filter((l) => !(l.includes("m1") && l.includes("leads"))).length;
type("/^m[12] .*(leads|follows)/"); say("pattern");
type(""); say("unfiltered");
$("broken").click(); say("broken");
$("in").click(); say("in"); $("out").click(); $("out").click(); say("out");
$("all").click(); say("whole");
const clientX = canvas.getBoundingClientRect().left + canvas.clientWidth / 2;
canvas.dispatchEvent(new WheelEvent("wheel", { deltaY: -100, clientX, cancelable: true })); say("wheel");
const pixels = paint.getImageData(0, 0, canvas.width, canvas.height).data, colours = new Set();
for (let at = 0; at < pixels.length; at += 4) colours.add(pixels[at] << 16 | pixels[at + 1] << 8 | pixels[at + 2]);
results.colours = colours.size;
$("results").textContent = JSON.stringify(results);
</script></body>"#;

/// The browser that `MOOSENG_BROWSER` names, or else one on the path.
fn browser() -> Option<PathBuf> {
    if let Ok(named) = std::env::var("MOOSENG_BROWSER") {
        return Some(named.into());
    }
    let path = std::env::var_os("PATH")?;
    let dirs: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let mut all = names.iter().flat_map(|name| dirs.iter().map(move |dir| dir.join(name)));
    all.find(|file| file.is_file())
}

/// Runs the browser without a window; returns what it prints.
fn browse(dir: &Dir, browser: &Path, args: &[&str]) -> String {
    let output = Command::new(browser)
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--window-size=1200,800"])
        .arg(format!("--user-data-dir={}", dir.file("profile")))
        .args(args)
        .output()
        .expect("the browser starts");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Takes a screenshot of a page, and checks that the file is a whole PNG of the window's size.
fn picture(dir: &Dir, browser: &Path, address: &str) -> Vec<u8> {
    let file = dir.file("picture.png");
    browse(dir, browser, &[&format!("--screenshot={file}"), address]);
    let bytes = std::fs::read(&file).expect("a picture");
    assert!(bytes.starts_with(b"\x89PNG\r\n\x1a\n") && bytes[12..16] == *b"IHDR", "a PNG");
    let number = |at: usize| u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four"));
    assert_eq!((number(16), number(20)), (1200, 800));
    assert!(bytes.ends_with(b"IEND\xaeB`\x82"), "a whole PNG");
    bytes
}

/// Opens the page in a browser, if there is one, and uses its filter and zoom.
#[test]
fn a_timeline_works_in_a_browser() {
    let Some(browser) = browser() else {
        return mooseng_proptests::skipped("needs a browser on the path, or in MOOSENG_BROWSER");
    };
    let dir = Dir::new("browser");
    let page = timeline(&dir);
    let dom =
        browse(&dir, &browser, &["--dump-dom", &format!("file://{}", dir.file("timeline.html"))]);
    assert!(
        dom.contains("raft_chaos, seed ")
            && dom.contains(", planted bug OPERATION_APPLIED_TWICE</title>"),
        "the script ran"
    );
    assert!(dom.matches("<tr").count() > 20, "the log is filled");
    assert!(dom.contains("class=\"broken\""), "the failure is marked");
    let used = dir.file("used.html");
    std::fs::write(&used, page.replacen("</body>", USER, 1)).expect("a page");
    let dom = browse(&dir, &browser, &["--dump-dom", &format!("file://{used}")]);
    let results =
        dom.split_once("<pre id=\"results\">").and_then(|(_, rest)| rest.split_once("</pre>"));
    let results: serde_json::Value =
        serde_json::from_str(results.expect("results").0).expect("results");
    controls_work(&results);
    let blank = picture(&dir, &browser, "about:blank");
    let shown = picture(&dir, &browser, &format!("file://{}#broken", dir.file("timeline.html")));
    assert!(shown.len() > 5 * blank.len(), "{} bytes, blank: {}", shown.len(), blank.len());
}

/// Checks the results of the script [`USER`].
fn controls_work(results: &serde_json::Value) {
    let lines = |step: &str| results[step]["lines"].as_u64().expect("a number");
    let width = |step: &str| {
        let span = results[step]["span"].as_str().expect("a span").replace(" s", "");
        let (from, to) = span.split_once(" to ").expect("two times");
        to.parse::<f64>().expect("a time") - from.parse::<f64>().expect("a time")
    };
    assert!((1..lines("all")).contains(&lines("words")), "{results}");
    assert_eq!(results["strangers"], 0, "{results}");
    assert!((1..lines("all")).contains(&lines("pattern")), "{results}");
    assert_eq!(lines("unfiltered"), lines("all"), "{results}");
    assert!(width("broken") < width("all") && width("in") < width("broken"), "{results}");
    assert_eq!(results["in"]["broken"], 1, "{results}");
    assert!(width("out") > width("broken") && width("wheel") < width("whole"), "{results}");
    assert_eq!(results["whole"], results["all"], "{results}");
    assert!(results["colours"].as_u64().expect("a number") > 10, "{results}");
}

#[test]
fn a_former_label_plants_its_bug() {
    let run = |bug| program(&["run", "toy_journal", "--seed", "1", "--bug", bug, "--quiet"]);
    let former = run("NOSYNC");
    assert_ne!(former.0, 0, "{}", former.1);
    assert!(former.1.contains("the site of RECORD_ACKED_BEFORE_FSYNC"), "{}", former.1);
}

#[test]
fn every_planted_bug_stands_once_and_names_scenarios() {
    assert!(changes::SCENARIOS.iter().all(|name| scenarios::find(name).is_some()));
    for (at, planted) in scenarios::PLANTED.iter().enumerate() {
        let bug = planted.bug;
        assert!(
            scenarios::PLANTED[..at].iter().all(|other| other.bug != bug),
            "{bug} stands twice"
        );
        assert!(!planted.hunted_in.is_empty(), "{bug} is hunted nowhere");
        for (scenario, _) in planted.hunted_in {
            assert!(scenarios::find(scenario).is_some(), "{bug}: no scenario is called {scenario}");
        }
    }
}

#[test]
fn every_former_name_leads_to_a_scenario_and_no_name_stands_twice() {
    for (former, current) in former_names::ALL {
        assert_eq!(scenarios::find(former).map(|scenario| scenario.name), Some(*current));
    }
    let former = former_names::ALL.iter().map(|(former, _)| *former);
    let mut seen = BTreeSet::new();
    for name in scenarios::ALL.iter().map(|scenario| scenario.name).chain(former) {
        assert!(seen.insert(name), "{name} stands twice");
    }
}

#[test]
fn a_former_name_gives_the_same_run_on_the_command_line_and_in_a_saved_file() {
    let run = |name| program(&["run", name, "--seed", "2", "--quiet"]);
    assert_eq!(run("journal"), (0, run("toy_journal").1));
    let dir = Dir::new("former");
    let file = dir.file("saved.json");
    assert_eq!(program(&["run", "journal", "--quiet", "--save", &file]).0, 0);
    let mut recipe = Recipe::load(Path::new(&file)).expect("a recipe");
    recipe.job.scenario = "journal".to_owned();
    recipe.save(Path::new(&file)).expect("saved");
    let (code, text) = program(&["replay", &file, "--times", "2"]);
    assert!(code == 0 && text.contains("2 runs, all as the file says"), "{code}: {text}");
}

#[test]
fn a_sweep_finds_the_state_that_was_kept_under_a_former_name() {
    let dir = Dir::new("former-sweep");
    let scenario = "journal".to_owned();
    let build = "older".to_owned();
    let old = State { scenario, build, corpus: [(7, Vec::new())].into(), ..State::default() };
    let text = serde_json::to_string(&old).expect("a state prints");
    mooseng_sim_harness::files::write(&dir.0.join("journal/state.json"), &text).expect("written");
    let (_, text) = program(&["sweep", "journal", "--seeds", "1..2", "--state", &dir.file("")]);
    assert_eq!(state(&dir).done, [1..2, 7..8], "the seed of the old corpus has run too: {text}");
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    let dir = Dir::new("tutorial");
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/tutorials/find-a-bug.md");
    let programs = Path::new(env!("CARGO_BIN_EXE_mooseng-sim")).with_file_name("");
    let mut shell = Command::new("bash");
    shell.current_dir(&dir.0).env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    mooseng_proptests::tutorial::follow(
        &std::fs::read_to_string(page).expect("the page"),
        &mut shell,
    );
}
