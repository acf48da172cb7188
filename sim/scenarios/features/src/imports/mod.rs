//! Passes of `mooseng import` with drawn flags, from one mount to another. Before any system call
//! the source may change, and the import or its whole machine may be killed. Between the passes
//! users work on both sides, the record gets lost, and the source is not mounted.
//!
//! Checked: O26, whose rules are in `judge`. Not checked: the plan and the tools of MooseFS,
//! symbolic links, owners, several threads or parts, and users who work in the target during a pass.

mod judge;
mod mutants;
mod users;

use judge::Judge;
use mooseng_core::seam::mem_disk::{Keep, MemDisk};
use mooseng_core::seam::paths::Entered;
use mooseng_core::seam::{self, Mutex};
use mooseng_import::{
    Clock, Counts, Entry, Excluded, Import, Ledger, Manner, Options, Origin, Plain, Progress,
};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::kernel::{BESIDE, Kernel};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::{plan, stats};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use users::User;

const SCENARIO: Scenario = Scenario {
    name: "imports",
    about: "passes of an import are killed at any call while both sides change, and lose nothing",
    seeds: 20,
    limit: Duration::from_secs(900),
    must_count: &[KILLED, POWER_LOSSES, judge::EQUAL, judge::MOVED, judge::CONFLICTS],
    run: |seed| Box::pin(run(seed)),
};

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject =
    Subject { scenarios: &[SCENARIO], planted: mutants::ALL, shares: &[] };

const KILLED: &str = "imports killed";
const POWER_LOSSES: &str = "power losses under an import";
const SOURCE: &str = "/beside/source";
/// A mount point without its filesystem, in which a file was left.
const UNMOUNTED: &str = "/beside/unmounted";
const TARGET: &str = "/target";
const PASSES: u32 = 10;

/// One pass, with what happens to it.
#[derive(Clone, Copy, Debug)]
struct Pass {
    options: Options,
    source: &'static str,
    /// It gets an empty directory for its record.
    has_new_state: bool,
    /// Users change the source meanwhile.
    is_disturbed: bool,
    /// It is killed before its system call of this number.
    killed_at: Option<u64>,
    /// The mounts die with it, and the record loses what was not synced.
    loses_power: bool,
    /// The source tells the chunks of its files.
    has_chunks: bool,
}

impl Pass {
    fn draw(rng: &mut Rng, may_move: bool, has_chunks: bool) -> Pass {
        let last = if may_move { Manner::Move } else { Manner::Delete };
        let manner =
            *rng.pick(&[Manner::Copy, Manner::Copy, Manner::Delete, Manner::Verify, last, last]);
        let is_unmounted = manner == Manner::Delete && rng.chance(1, 8);
        let exact = matches!(manner, Manner::Copy | Manner::Delete) && rng.chance(1, 4);
        let force = manner != Manner::Verify && !is_unmounted && rng.chance(1, 8);
        let calls = *rng.pick(&[60, 150, 300]);
        Pass {
            options: Options { manner, exact, force, part: (1, 1), limit: None, threads: 1 },
            source: if is_unmounted { UNMOUNTED } else { SOURCE },
            has_new_state: is_unmounted || rng.chance(1, 20),
            // The manual tells to stop all writers for a move.
            is_disturbed: manner != Manner::Move && rng.chance(1, 3),
            killed_at: rng.chance(1, 2).then(|| rng.below(calls)),
            loses_power: rng.chance(1, 4),
            has_chunks,
        }
    }

    /// What the command does after it has read its flags.
    fn command(self, disk: &MemDisk, lines: &Lines) -> io::Result<Counts> {
        let import = Import {
            options: self.options,
            source: &Entered::plain(self.source.into()),
            target: Path::new(TARGET),
            excluded: &Excluded::parse(&[], Path::new("")).expect("no pattern"),
            ledger: &Ledger::open(disk, "import")?,
        };
        import.begin(lines)?;
        let origin: &dyn Origin = if self.has_chunks { &Chunked } else { &Plain };
        import.pass(origin, &Clock::start(), lines, false)
    }
}

/// A source that writes chunks in place, as MooseFS does. So a file keeps its chunk's number.
struct Chunked;

impl Origin for Chunked {
    fn add_chunks(&self, _: &Path, entries: &mut [Entry]) -> io::Result<()> {
        entries.iter_mut().for_each(|entry| entry.chunks = vec![entry.found.ino]);
        Ok(())
    }

    fn has_snapshots(&self) -> bool {
        true
    }
}

/// What a pass prints.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

impl Progress for Lines {
    fn list(&self, word: &str, path: &Path, text: &str) {
        self.0.lock().push(format!("{word}: {}: {text}", path.display()));
    }

    fn conflict(&self, path: &Path) {
        self.list("conflict", path, "it stays");
    }
}

/// What outlives the import's machine.
struct Story {
    /// The number of passes that have begun.
    passes: u32,
    judge: Judge,
    /// The disk of the record.
    disk: MemDisk,
    /// The pass under which the machine has lost its power.
    cut_off: Option<Pass>,
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).shares(true).clocks_off_ms(0).prepare();
    plan::shrink_sizes();
    day.form().await;
    masters_know_rules(&day).await;
    let story = Story {
        passes: 0,
        judge: Judge::default(),
        disk: MemDisk::with_write_cache(),
        cut_off: None,
    };
    let story = Arc::new(Mutex::new(Some(story)));
    let switch = Arc::new(Notify::new());
    let world = day.world.clone();
    let switched = switch.clone();
    seam::spawn(async move {
        loop {
            switched.notified().await;
            world.kill("c1");
            world.restart("c1").await;
        }
    });
    day.program(1, move |machine| boot(machine, story.clone(), switch.clone()))
        .ends(Duration::from_secs(800), "the passes do not end")
        .await;
}

/// Goes on with the passes until the machine loses its power.
async fn boot(machine: Machine, kept: Arc<Mutex<Option<Story>>>, switch: Arc<Notify>) {
    let mut story = kept.lock().take().expect("the last boot has left the story");
    let mount = async |name| Kernel::new(machine.mount().await, Duration::ZERO, machine.rng(name));
    let source = mount("source").await;
    let target = mount("target").await;
    // Another filesystem does not wait for the target before it removes a name for good.
    source.client().set_sync_names(true);
    let mut old = User::new(&source, SOURCE);
    let mut new = User::new(&target, TARGET);
    if let Some(pass) = story.cut_off.take() {
        story.judge.after(&pass, None, old.tree().await, new.tree().await);
    } else {
        for dir in [BESIDE, SOURCE, UNMOUNTED, "/beside/unmounted/left", TARGET] {
            calm(source.process().mkdir(dir).await);
        }
    }
    let mut rng = machine.rng("habits");
    let moves_from = rng.range(0, 20) as u32;
    let users_from = rng.range(1, 10) as u32;
    let has_chunks = rng.chance(1, 3);
    while story.passes < PASSES {
        let mut rng = machine.rng(&format!("pass {}", story.passes));
        for _ in 0..if story.passes == 0 { 14 } else { rng.below(5) } {
            machine.context.say(&old.change(&mut rng).await);
        }
        for _ in 0..if story.passes >= users_from { rng.below(5) } else { 0 } {
            machine.context.say(&new.change(&mut rng).await);
            story.judge.target_has_changed(new.tree().await);
        }
        story.judge.source_is(old.tree().await);
        let pass = Pass::draw(&mut rng, story.passes >= moves_from, has_chunks);
        story.passes += 1;
        machine.context.say(&format!("{pass:?}"));
        let disk =
            if pass.has_new_state { MemDisk::with_write_cache() } else { story.disk.clone() };
        let lines = Lines::default();
        let command = {
            let disk = disk.clone();
            let lines = lines.clone();
            move || pass.command(&disk, &lines)
        };
        let mut calls = 0..;
        let goes_on = async || {
            if pass.is_disturbed && rng.chance(1, 20) {
                machine.context.say(&old.change(&mut rng).await);
                story.judge.source_is(old.tree().await);
            }
            calls.next() != pass.killed_at
        };
        let outcome = target.process().run_beside(source.process(), command, goes_on).await;
        machine.context.say(&format!("{outcome:?} {:?}", lines.0.lock()));
        let loses_power = outcome.is_none() && pass.loses_power;
        if pass.source == SOURCE {
            let keep = if loses_power { Keep::Torn(rng.u64()) } else { Keep::Everything };
            story.disk = disk.after_power_loss(keep);
        }
        if loses_power {
            stats::count(POWER_LOSSES);
            *kept.lock() = Some(Story { cut_off: Some(pass), ..story });
            switch.notify_one();
            return std::future::pending().await;
        }
        stats::add(KILLED, outcome.is_none().into());
        story.judge.after(&pass, outcome, old.tree().await, new.tree().await);
    }
}
