//! A copy is restored into a mount. The command is killed before any of its system calls, sometimes
//! with its whole machine, and is repeated until it ends.
//!
//! Checked (O29): no attempt shows a wrong file under a name of the copy. After the last one the target
//! equals the volume, also after a power cut. A file whose chunkservers have just died does not count as
//! restored. Not checked: a damaged store (`copies_on_bad_days`), and targets on other filesystems.

use super::judge::sound;
use super::options;
use futures_util::TryStreamExt;
use mooseng_core::pb::FileKind;
use mooseng_core::seam::paths::Entered;
use mooseng_core::seam::rng::{random_bytes, random_u64};
use mooseng_core::seam::{self, Mutex};
use mooseng_core::trust::sealing::Key;
use mooseng_offsite::receive::journal::{Attempt, Journal};
use mooseng_offsite::receive::presence::{Presence, presence};
use mooseng_offsite::receive::target::{Counts, Options, Target};
use mooseng_offsite::receive::{Step, steps};
use mooseng_offsite::send::{Progress, send};
use mooseng_offsite::store::Memory;
use mooseng_offsite::{Archive, Entry, pb};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDONLY, O_WRONLY, Process};
use mooseng_sim_world::oracles::truth::ROOT;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{plan, stats};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

pub const SCENARIO: Scenario = Scenario {
    name: "restores",
    about: "a restore into a mount is killed at any call, and its repetition completes it",
    seeds: 12,
    limit: Duration::from_secs(1800),
    must_count: &[KILLED, POWER_CUTS, COMPARED],
    run: |seed| Box::pin(run(seed)),
};

const KILLED: &str = "restores killed";
const POWER_CUTS: &str = "power cuts under a restore";
const COMPARED: &str = "O29 targets compared";
const SOURCE: &str = "source";
const TARGET: &str = "/target";
const KILLS_MAX: u32 = 6;
/// Longer than the sessions and leases of a dead mount last.
const BOOT_TIME: Duration = Duration::from_secs(30);

/// What a program sees of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seen {
    kind: FileKind,
    mode: u32,
    mtime_ns: i64,
    links: u32,
    note: Option<Vec<u8>>,
    /// The bytes of a file, or the target of a symbolic link.
    content: Vec<u8>,
}

/// What outlives the machine.
#[derive(Clone)]
struct Story {
    store: Arc<Memory>,
    key: Key,
    /// The copy, and what its directory [`SOURCE`] has.
    sent: Option<(pb::Copy, BTreeMap<String, Seen>)>,
    attempts: u32,
    has_ended: bool,
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).shares(seed.is_multiple_of(2)).clocks_off_ms(0).prepare();
    plan::shrink_sizes();
    day.form().await;
    masters_know_rules(&day).await;

    let story = Story {
        store: Arc::default(),
        key: Key::draw(),
        sent: None,
        attempts: 0,
        has_ended: false,
    };
    let story = Arc::new(Mutex::new(story));
    let switch = Arc::new(Notify::new());
    let (world, switched) = (day.world.clone(), switch.clone());
    seam::spawn(async move {
        loop {
            switched.notified().await;
            world.kill("c1");
            tokio::time::sleep(BOOT_TIME).await;
            world.restart("c1").await;
        }
    });
    day.program(1, move |machine| boot(machine, story.clone(), switch.clone()))
        .ends(Duration::from_secs(1700), "the restore does not end")
        .await;
}

async fn boot(machine: Machine, kept: Arc<Mutex<Story>>, switch: Arc<Notify>) {
    let mut story = kept.lock().clone();
    let kernel =
        Kernel::new(machine.mount().await, machine.config.limits.attr_ttl, machine.rng("kernel"));
    let mut process = kernel.process();
    if story.sent.is_none() {
        fill(&mut process, machine.rng("tree")).await;
        let archive = sound(Archive::open(story.store.clone(), story.key.clone()).await);
        let sender = machine.mount().await;
        let sent = send(&sender, &archive, &options(false), &Progress::default()).await;
        story.sent = Some((sound(sent).copy, tree(&mut process, "").await));
        calm(process.mkdir(TARGET).await);
        assert!(kernel.client().sync_all().await.is_ok());
    }

    let (copy, right) = story.sent.clone().expect("the copy is sent");
    let archive = sound(Archive::open(story.store.clone(), story.key.clone()).await);
    let boot = machine.context.incarnation.to_string();
    let restore = Restore { kernel: &kernel, archive: &archive, copy, boot };
    while !story.has_ended {
        let mut rng = machine.rng(&format!("attempt {}", story.attempts));
        let calls = *rng.pick(&[20, 100, 300]);
        let killed_at = (story.attempts < KILLS_MAX).then(|| rng.below(calls));
        story.attempts += 1;

        let counts = restore.attempt(killed_at).await;
        story.has_ended = counts.is_some();
        stats::add(KILLED, counts.is_none().into());
        require(counts.as_ref().is_none_or(|it| it.failed + it.taken + it.extra == 0), || {
            format!("a restore ends with {counts:?}")
        });
        if story.has_ended || rng.chance(1, 4) {
            stats::count(POWER_CUTS);
            *kept.lock() = story;
            switch.notify_one();
            return std::future::pending().await;
        }
        compare(&right, &tree(&mut process, TARGET).await, false);
    }

    compare(&right, &tree(&mut process, TARGET).await, true);
    stats::count(COMPARED);

    let world = machine.world();
    world.names(Role::Chunkserver).iter().for_each(|name| world.kill(name));
    let counts = restore.attempt(None).await.expect("the attempt is not killed");
    let large = right.values().filter(|it| it.content.len() >= 40_000).count() as u64;
    require(counts.taken >= large, || format!("{large} files cannot be read, but {counts:?}"));
}

fn require(is_true: bool, otherwise: impl FnOnce() -> String) {
    if !is_true {
        violation(Oracle::OffsiteBackups, otherwise());
    }
}

/// Before the end a name may be missing, and a directory may be unfinished.
fn compare(right: &BTreeMap<String, Seen>, found: &BTreeMap<String, Seen>, has_ended: bool) {
    let outline = |it: &Seen| (it.mode, it.mtime_ns, it.links, it.note.clone(), it.content.len());
    for (path, right) in right {
        let is_fine = match found.get(path) {
            Some(found) if has_ended => found == right,
            Some(found) if found.kind != FileKind::Directory => {
                Seen { links: right.links, ..found.clone() } == *right
            }
            _ => !has_ended,
        };
        require(is_fine, || {
            format!("{path} is {:?}, not {:?}", found.get(path).map(outline), outline(right))
        });
    }
    require(!has_ended || found.len() == right.len(), || format!("{:?} is left", found.keys()));
}

async fn fill(process: &mut Process, mut rng: Rng) {
    let mut dirs = vec![SOURCE.to_owned()];
    let mut files: Vec<String> = Vec::new();
    calm(process.mkdir(SOURCE).await);
    for number in 0..12 {
        let path = format!("{}/{number}", rng.pick(&dirs));
        match if number == 0 { 5 } else { rng.below(6) } {
            0 | 1 => {
                calm(process.mkdir(&path).await);
                dirs.push(path.clone());
            }
            2 => {
                calm(process.symlink("nowhere", &path).await);
                continue;
            }
            3 => calm(process.link(rng.pick(&files).as_str(), &path).await),
            kind => {
                let len = if kind == 5 { 40_000 } else { rng.index(3_000) };
                let file = calm(process.open(&path, O_CREAT | O_WRONLY).await);
                calm(process.pwrite(file, rng.below(2) * 9_000, &random_bytes(len)).await);
                calm(process.close(file).await);
                files.push(path.clone());
            }
        }
        calm(process.chmod(&path, *rng.pick(&[0o700, 0o755, 0o1700, 0o1777])).await);
        if rng.chance(1, 2) {
            calm(process.setxattr(&path, "user.note", path.as_bytes()).await);
        }
    }
    calm(process.getxattr("", mooseng_core::posix::xattrs::SYNC).await);
}

/// The names below a directory.
async fn tree(process: &mut Process, top: &str) -> BTreeMap<String, Seen> {
    let mut all = BTreeMap::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        for entry in calm(process.list(&format!("{top}{dir}")).await) {
            let name = format!("{dir}/{}", entry.name);
            let path = format!("{top}{name}");
            let attr = calm(process.lstat(&path).await);
            let mut note = None;
            let content = match attr.kind() {
                FileKind::Symlink => calm(process.readlink(&path).await).into_bytes(),
                FileKind::Directory => {
                    dirs.push(name.clone());
                    Vec::new()
                }
                _ => {
                    let file = calm(process.open(&path, O_RDONLY).await);
                    let bytes = calm(process.pread(file, 0, attr.size as usize).await);
                    calm(process.close(file).await);
                    bytes
                }
            };
            if attr.kind() != FileKind::Symlink {
                note = process.getxattr(&path, "user.note").await.ok().map(Vec::from);
            }
            let (kind, links) = (attr.kind(), attr.nlink);
            let seen =
                Seen { kind, mode: attr.mode, mtime_ns: attr.mtime_ns, links, note, content };
            all.insert(name, seen);
        }
    }
    all
}

/// The command on one boot of its machine.
struct Restore<'a> {
    kernel: &'a Arc<Kernel>,
    archive: &'a Archive,
    copy: pb::Copy,
    boot: String,
}

impl Restore<'_> {
    async fn steps(&self, presence: impl FnMut(&Entry) -> Presence) -> Vec<Step> {
        sound(steps(self.archive, ROOT, &self.copy, Path::new(""), presence).try_concat().await)
    }

    /// `None` if it is killed. The store is read by tasks and the target by a thread, so the command runs
    /// in two parts: one inspects the target, and one writes to it.
    async fn attempt(&self, killed_at: Option<u64>) -> Option<Counts> {
        let mut entries = Vec::new();
        let note = |entry: &Entry| {
            entries.push(entry.clone());
            Presence::Other
        };
        self.steps(note).await;

        let top = || Entered::plain(TARGET.into());
        let (copy, boot, nonce) = (self.copy.number, self.boot.clone(), random_u64());
        let inspect = move || {
            let new = pb::Journal { boot: boot.clone(), ..Default::default() };
            let mut journal = Journal::find(&top(), new, nonce).expect("the target exists");
            let replacing = journal.begin(Attempt { copy, at: "", boot: &boot, overwrites: false });
            let mut presence = presence(top(), replacing, journal.clone());
            let found =
                BTreeMap::from_iter(entries.iter().map(|it| (it.path.clone(), presence(it))));
            (journal, replacing, found)
        };
        let ((journal, replacing, found), _) = self.kernel.process().run(false, inspect).await;

        let steps = self.steps(|entry| found[&entry.path]).await;
        let write = move || {
            let options = Options { only: PathBuf::new(), is_new: false, replacing, cluster: None };
            let mut target = Target::new(top(), options, journal, |_: &Path, _: &str| {});
            steps.into_iter().try_for_each(|step| target.apply(step))?;
            target.finish()
        };
        let mut calls = 0..;
        let goes_on = async || calls.next() != killed_at;
        let outcome = self.kernel.process().run_beside(self.kernel.process(), write, goes_on).await;
        outcome.map(|counts| {
            counts.unwrap_or_else(|error| violation(Oracle::OffsiteBackups, error.to_string()))
        })
    }
}
