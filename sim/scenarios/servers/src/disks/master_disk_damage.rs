//! One structure on a master's disk is damaged. There is a case for each row of the damage table in
//! docs/internals/disk-format.md: on a single master, on one of three, on two of five, and on two
//! of three.
//!
//! Checked: a single master starts with everything that it has acknowledged, or refuses to start
//! with an error that names the file and the remedy. In a group a master with damaged tables rebuilds them and keeps its number, also
//! without a majority. Beside an undamaged majority any other keeps everything, or rejoins under
//! another number, and all masters agree (O3, O4, O7). Only a damaged superblock needs an operator.
//! Without a majority a master with a damaged log refuses to start, and its files stay where they are. Not checked: several kinds of damage at once.

use mooseng_core::erasure::Layout;
use mooseng_core::ids::{LogIndex, NodeId, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_master::{Master, MasterConfig, format};
use mooseng_raft::{RESERVE, TABLES};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::{NodeContext, NodeSpec, Options, Role, World};
use mooseng_sim_world::{stats, trace};
use mooseng_tables::Db;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "master_disk_damage",
    about: "one structure on a master's disk is damaged: no acknowledged data is lost",
    seeds: 4 * CASES.len() as u64,
    limit: Duration::from_secs(300),
    must_count: &[
        stats::OPERATIONS,
        "refused",
        "harmless",
        "replaced",
        "entered anew",
        "kept",
        "rebuilt",
    ],
    run: |seed| Box::pin(run(seed)),
};

const CLUSTER: Uuid = Uuid(*b"simulatedcluster");
const BLOCK: u64 = 4096;

/// The permitted results of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The master starts and has lost nothing.
    Harmless,
    /// The master refuses to start, and its error contains this text.
    Refused(&'static str),
    /// The master starts and has lost nothing, or refuses to start, or ends when it first reads the
    /// damage. The error contains this text.
    Any(&'static str),
    /// The master starts without its newest entries, or refuses to start with an error that
    /// contains this text.
    Tail(&'static str),
}

/// The name of a case, and the function that damages the disk.
type Case = (&'static str, fn(&mut StoppedDisk) -> Expected);

const CASES: &[Case] = &[
    ("superblock flipped", |disk| disk.flip("superblock", 0, Expected::Refused("superblock"))),
    ("superblock cut", |disk| disk.cut("superblock", Expected::Refused("superblock"))),
    ("superblock gone", |disk| disk.remove("superblock", Expected::Refused("not empty"))),
    ("log: a head flipped", |disk| {
        let path = disk.segment_path(0);
        disk.flip_at(&path, 20, Expected::Refused("wal/"))
    }),
    ("log: the first record flipped", |disk| disk.flip_entry(0)),
    ("log: a middle record flipped", |disk| disk.flip_entry(1)),
    ("log: the last record flipped", |disk| disk.flip_entry(2)),
    ("log: the last segment cut", |disk| {
        let path = disk.segment_path(usize::MAX);
        disk.cut(&path, Expected::Tail("wal/"))
    }),
    ("log: a needed segment gone", |disk| {
        let path = disk.segment_path(0);
        disk.remove(&path, Expected::Refused("wal"))
    }),
    ("log: all gone", StoppedDisk::remove_log),
    ("log: free segments overwritten", StoppedDisk::overwrite_free_segments),
    ("log: an older copy restored", StoppedDisk::restore_log),
    ("vote flipped", |disk| disk.flip("wal/vote", 4096, Expected::Harmless)),
    ("vote cut", |disk| disk.cut("wal/vote", Expected::Harmless)),
    ("vote gone", |disk| disk.remove("wal/vote", Expected::Harmless)),
    ("tables: head flipped", |disk| disk.flip_at(TABLES, 20, Expected::Refused(TABLES))),
    ("tables: root slot flipped", |disk| disk.flip_at(TABLES, BLOCK + 100, Expected::Harmless)),
    ("tables: CRC slot flipped", |disk| disk.flip_at(TABLES, 4 * BLOCK + 20, Expected::Harmless)),
    ("tables: both root slots flipped", |disk| {
        disk.flip_at(TABLES, BLOCK + 100, Expected::Harmless);
        disk.flip_at(TABLES, 2 * BLOCK + 100, Expected::Refused(TABLES))
    }),
    ("tables: both CRC slots flipped", |disk| {
        disk.flip_at(TABLES, 3 * BLOCK + 100, Expected::Harmless);
        disk.flip_at(TABLES, 4 * BLOCK + 100, Expected::Refused(TABLES))
    }),
    ("tables: pages flipped", StoppedDisk::flip_pages),
    ("tables: a page of early rows flipped", StoppedDisk::flip_early_page),
    ("tables: all pages zeroed", StoppedDisk::zero_pages),
    ("tables: cut", |disk| disk.cut(TABLES, Expected::Refused(TABLES))),
    ("tables: gone", |disk| disk.remove(TABLES, Expected::Refused("database is at entry 0"))),
    ("tables: an older copy restored", StoppedDisk::restore_tables),
];

/// The number of masters, and how many of them are damaged.
const GROUPS: [(u32, u32); 4] = [(1, 1), (3, 1), (5, 2), (3, 2)];

async fn run(seed: u64) {
    let (case, damage_disk) = CASES[(seed as usize / GROUPS.len()) % CASES.len()];
    let (masters, damaged) = GROUPS[seed as usize % GROUPS.len()];
    let options = Options { masters, tiny: true, ..Options::draw(seed).calm() };
    let world = World::new(options);
    trace::line("-", &format!("{case} on {damaged} of {masters}"));
    let group = Group::default();
    (1..=masters).for_each(|number| group.add(&world, number, masters));
    group.agree(masters as usize).await;
    let mut rng = world.rng("damage");
    let mut names = world.names(Role::Master);
    rng.shuffle(&mut names);
    names.truncate(damaged as usize);
    group.work(120).await;
    // Some cases put files of this moment back.
    let older: Vec<Files> = names.iter().map(|name| Files::of(&world.disks(name)[0])).collect();
    group.work(300).await;
    group.agree(masters as usize).await;
    // After an idle heartbeat the log records that its last entry was durable.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let mut stopped = Vec::new();
    for (name, older) in names.iter().zip(older) {
        let master = group.running(name);
        let applied = master.raft().applied();
        let node = master.node();
        world.kill(name);
        group.forget(name);
        let disk = world.disks(name)[0].clone();
        let incarnation = world.incarnation(name) + 1;
        let mut disk = StoppedDisk { incarnation, disk, rng: rng.fork(name), older };
        let name = name.clone();
        let expected = damage_disk(&mut disk);
        stopped.push(DamagedMaster { case, name, expected, applied, node, masters });
    }
    if masters > 1 && case.starts_with("tables") {
        return tables_are_rebuilt(&world, &group, &stopped).await;
    }
    let majority = masters - damaged > masters / 2;
    for master in &stopped {
        let before = Files::of(&world.disks(&master.name)[0]);
        world.restart(&master.name).await;
        if masters == 1 || majority {
            master.recovers(&world, &group).await;
        } else if matches!(master.expected, Expected::Refused(_)) {
            master.stays_out(&world, &group, &before).await;
        }
    }
    if masters > 1 && majority {
        group.work(20).await;
        group.agree(masters as usize).await;
    }
}

/// O7: the masters go on under their numbers, with all rows.
async fn tables_are_rebuilt(world: &Arc<World>, group: &Group, stopped: &[DamagedMaster]) {
    for master in stopped {
        world.restart(&master.name).await;
    }
    group.work(20).await;
    // A scrub finds the damage that no read has met.
    tokio::time::sleep(world.limits().scrub_period * 2).await;
    group.agree(stopped[0].masters as usize).await;

    for DamagedMaster { case, name, node, .. } in stopped {
        if group.ended(name).is_some() || group.running(name).node() != *node {
            violation(
                Oracle::Availability,
                format!("{case}: {name} has ended, or has another number"),
            );
        }
        stats::count("rebuilt");
    }
}

/// The masters of a run. Clones share their state.
#[derive(Clone, Default)]
struct Group(Arc<Mutex<GroupState>>);

#[derive(Default)]
struct GroupState {
    running: BTreeMap<String, Arc<Master>>,
    /// The errors of masters that refused to start, or ended.
    ended: BTreeMap<String, String>,
    /// Number of sessions that [`Group::work`] has tried to open.
    sessions: u64,
}

impl Group {
    fn state(&self) -> mooseng_core::seam::MutexGuard<'_, GroupState> {
        self.0.lock()
    }

    fn get(&self, name: &str) -> Option<Arc<Master>> {
        self.state().running.get(name).cloned()
    }

    fn forget(&self, name: &str) {
        let mut state = self.state();
        state.running.remove(name);
        state.ended.remove(name);
    }

    /// O7: a master that must run.
    fn running(&self, name: &str) -> Arc<Master> {
        self.get(name).unwrap_or_else(|| {
            stuck(Oracle::Availability, format!("{name} does not run before the damage"))
        })
    }

    /// The error with which a master refused to start, or ended.
    fn ended(&self, name: &str) -> Option<String> {
        self.state().ended.get(name).cloned()
    }

    fn add(&self, world: &Arc<World>, number: u32, masters: u32) {
        let name = format!("m{number}");
        let group = self.clone();
        let limits = world.limits();
        world.add_node(NodeSpec {
            disks: vec![SimDisk::new(&name, 256 << 20, world.options.seed)],
            name,
            role: Role::Master,
            ip: ip(number),
            start: Arc::new(move |context| {
                let group = group.clone();
                let limits = limits.clone();
                Box::pin(async move { group.run(context, number, masters, limits).await })
            }),
        });
    }

    async fn run(&self, context: NodeContext, number: u32, masters: u32, limits: Arc<Limits>) {
        let disk = context.disks[0].clone();
        if number == 1 && context.incarnation == 1 {
            let layout = Layout::new(1, 0).expect("one copy");
            format(&disk, CLUSTER, layout, &limits).expect("an empty disk");
        }
        let aborts = context.aborts();
        let group = self.clone();
        let name = context.name.clone();
        let fatal = move |why: &str| {
            group.state().ended.insert(name.clone(), why.to_owned());
            aborts(why.to_owned());
        };
        let config = MasterConfig {
            listen: address(number),
            labels: Vec::new(),
            observer: false,
            advertise: None,
            cluster: Some(CLUSTER),
            join: (1..=masters).filter(|other| *other != number).map(address).collect(),
            limits,
            fatal: Arc::new(fatal),
            observe: None,
            admission: None,
        };
        match Master::start(config, disk).await {
            Ok(master) => {
                context.say("runs");
                self.state().running.insert(context.name.clone(), Arc::new(master));
                std::future::pending::<()>().await;
            }
            Err(error) => {
                context.say(&format!("refuses: {error}"));
                self.state().ended.insert(context.name.clone(), error.to_string());
            }
        }
    }

    fn leader(&self) -> Option<Arc<Master>> {
        let state = self.state();
        state.running.values().find(|master| master.raft().is_leader_ready()).cloned()
    }

    /// Opens sessions one after another, which makes the tables grow.
    async fn work(&self, commands: u64) {
        let mut done = 0;
        let mut failures = 0;
        while done < commands {
            self.state().sessions += 1;
            let nonce = self.state().sessions;
            let open = pb::OpenSessionCmd {
                client_nonce: nonce,
                host: host(),
                leases: true,
                ..Default::default()
            };
            let kind = pb::proposal::Kind::OpenSession(open);
            let answered = match self.leader() {
                Some(leader) => {
                    let reply = leader.raft().propose(pb::Proposal { kind: Some(kind) }).await;
                    // A cluster that is not founded yet refuses the command.
                    reply.is_ok_and(|(_, _, outcome)| outcome.errno == 0)
                }
                None => false,
            };
            if answered {
                done += 1;
                stats::count(stats::OPERATIONS);
            } else {
                failures += 1;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            if failures > 1000 {
                stuck(
                    Oracle::Availability,
                    format!("1000 commands failed, only {done} were acknowledged"),
                );
            }
        }
    }

    /// Waits until this many masters vote and have the same state at the same index.
    async fn agree(&self, masters: usize) {
        let mut seen = BTreeMap::new();
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            seen = self.states();
            let mut states = seen.values();
            let first = states.next();
            let same = seen.len() == masters && states.all(|state| Some(state) == first);
            if same && first.is_some_and(|state| state.0 == masters) {
                return self.check();
            }
        }
        stuck(
            Oracle::Availability,
            format!(
                "{masters} masters do not agree after 60 s; (voters, index, state hash) of each: \
                 {seen:x?}"
            ),
        );
    }

    /// The number of voters, the last index and the state hash, as each running master knows them.
    fn states(&self) -> BTreeMap<String, (usize, u64, u64)> {
        let group = self.state();
        let state = |master: &Arc<Master>| {
            let voters = master.raft().members().iter().filter(|member| member.voter).count();
            let (index, view) = master.raft().view_at();
            (voters, index.0, view.hash())
        };
        group.running.iter().map(|(name, master)| (name.clone(), state(master))).collect()
    }

    /// O4, O10: the state hash of each running master is that of its rows, and the namespace's
    /// invariants hold.
    fn check(&self) {
        for (name, master) in &self.state().running {
            let view = master.raft().view();
            let hash = view.hash_of_rows();
            if hash.as_ref().ok() != Some(&view.hash()) {
                let state = view.hash();
                violation(
                    Oracle::StateAgreement,
                    format!("{name}: the rows hash to {hash:x?}, the state to {state:x}"),
                );
            }
            if let Err(broken) = mooseng_namespace::check(&view) {
                violation(Oracle::NamespaceInvariants, format!("{name}: {broken}"));
            }
        }
    }

    /// Removes a master from the group and adds a new one with an empty disk.
    async fn replace(&self, world: &Arc<World>, name: &str, masters: u32) {
        let number: u32 = name[1..].parse().expect("m1 to m3");
        world.kill(name);
        self.forget(name);
        for _ in 0..200 {
            let old = address(number);
            let leader = self.leader();
            let members = leader.as_ref().map(|leader| leader.raft().members());
            let bad = members.iter().flatten().find(|member| member.address == old);
            match (&leader, bad) {
                (Some(leader), Some(bad)) => {
                    _ = leader.raft().remove_master(NodeId(bad.node.0)).await
                }
                (Some(_), None) => {
                    // The new master gets a machine of its own.
                    return self.add(world, masters + number, masters);
                }
                _ => {}
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        stuck(Oracle::Availability, format!("after 20 s {name} is still a member of the group"));
    }
}

fn ip(number: u32) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 1, number as u8)
}

fn address(number: u32) -> String {
    format!("{}:9420", ip(number))
}

/// A damaged master, and the permitted results.
struct DamagedMaster {
    case: &'static str,
    name: String,
    expected: Expected,
    /// The last entry that it had applied before the damage.
    applied: LogIndex,
    /// Its number before the damage.
    node: NodeId,
    /// Number of masters in the group.
    masters: u32,
}

impl DamagedMaster {
    /// Waits until the master has started, perhaps under another number, or has refused to start.
    /// In a group it must run again at last.
    async fn recovers(&self, world: &Arc<World>, group: &Group) {
        if self.starts(world, group, &self.name).await {
            if self.masters == 1 {
                group.agree(1).await;
            }
            return;
        }
        if self.masters == 1 {
            return;
        }
        if !self.case.starts_with("superblock") {
            stuck(
                Oracle::Availability,
                format!("{}: {} has not rejoined its group", self.case, self.name),
            );
        }
        group.replace(world, &self.name, self.masters).await;
        stats::count("replaced");
    }

    /// O3: a master that has rejoined under another number has kept its old files.
    fn check_old_files(&self, world: &World) {
        stats::count("entered anew");
        let disk = &world.disks(&self.name)[0];
        if !disk.paths().iter().any(|path| path.starts_with("damaged/")) {
            violation(
                Oracle::Durability,
                format!("{}: {} has rejoined, and its old files are gone", self.case, self.name),
            );
        }
    }

    /// Without a majority the master refuses to start, and its files stay where they are.
    async fn stays_out(&self, world: &World, group: &Group, before: &Files) {
        for _ in 0..2000 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            if let Some(line) = group.ended(&self.name) {
                self.check_refusal(&line);
                stats::count("kept");
                if !before.are_in(&world.disks(&self.name)[0]) {
                    let case = self.case;
                    let name = &self.name;
                    violation(
                        Oracle::Durability,
                        format!("{case}: {name} moved its files without a majority"),
                    );
                }
                return;
            }
        }
        stuck(
            Oracle::Availability,
            format!("{}: {} neither runs nor refuses to start", self.case, self.name),
        );
    }

    /// Watches the damaged master start, and checks the result. Returns whether the master runs.
    async fn starts(&self, world: &World, group: &Group, name: &str) -> bool {
        let mut line = None;
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            line = group.ended(name);
            let master = group.get(name).filter(|_| line.is_none());
            if let Some(master) = master
                && self.caught_up(&master)
            {
                line = self.read_all(&master);
                if line.is_none() {
                    break;
                }
            }
            if line.is_some() {
                break;
            }
        }
        match &line {
            None => self.check_running(world, group, name),
            Some(line) => self.check_refusal(line),
        }
        line.is_none()
    }

    fn caught_up(&self, master: &Master) -> bool {
        master.raft().applied() >= self.applied
    }

    /// Reads every row. Returns the error, if any, because in the master's own reads it would end
    /// the process.
    fn read_all(&self, master: &Master) -> Option<String> {
        let view = master.raft().view();
        let error = view.hash_of_rows().err()?;
        stats::count("ended at a read");
        Some(error.to_string())
    }

    /// Checks that a master which runs may do so, and has lost nothing.
    fn check_running(&self, world: &World, group: &Group, name: &str) {
        stats::count("harmless");
        let Some(master) = group.get(name) else {
            stuck(
                Oracle::Availability,
                format!("{}: {name} neither runs nor refuses to start", self.case),
            );
        };
        let applied = master.raft().applied();
        let anew = master.node() != self.node;
        if anew {
            self.check_old_files(world);
        }
        match self.expected {
            Expected::Harmless if anew => {
                let why = "has another number, although the damage is harmless";
                violation(Oracle::ComponentModel, format!("{}: {name} {why}", self.case));
            }
            Expected::Refused(_) if anew => {}
            Expected::Refused(_) => {
                violation(
                    Oracle::ComponentModel,
                    format!("{}: {name} runs, but must refuse to start", self.case),
                );
            }
            Expected::Tail(_) => {}
            Expected::Harmless | Expected::Any(_) if applied < self.applied => {
                let before = self.applied;
                let lost = format!("has applied up to {applied}, before the damage up to {before}");
                violation(Oracle::Durability, format!("{}: {name} {lost}", self.case));
            }
            Expected::Harmless | Expected::Any(_) => {}
        }
    }

    /// O8: checks that the master may refuse to start, and that its error is one line that names
    /// the file and the remedy.
    fn check_refusal(&self, line: &str) {
        stats::count("refused");
        let file = match self.expected {
            Expected::Refused(file) | Expected::Any(file) | Expected::Tail(file) => file,
            Expected::Harmless => {
                let why = "refuses to start, although the damage is harmless";
                violation(
                    Oracle::ComponentModel,
                    format!("{}: {} {why}: {line}", self.case, self.name),
                )
            }
        };
        let remedy = ["--join", "empty directory", "mooseng restore"];
        let named = line.contains(file) || line.contains("the log ends at");
        if !named || !remedy.iter().any(|remedy| line.contains(remedy)) {
            violation(
                Oracle::ComponentModel,
                format!("{}: the error names no file or no remedy: {line}", self.case),
            );
        }
        if line.contains('\n') {
            violation(
                Oracle::ComponentModel,
                format!("{}: the error has more than one line: {line}", self.case),
            );
        }
    }
}

/// A long host name, so that few commands fill the tables.
fn host() -> String {
    "h".repeat(180)
}

/// The nonce of one of the first sessions, which the tables on disk hold since an early checkpoint.
const EARLY: u64 = 50;

/// The paths and contents of all files of a disk.
struct Files(BTreeMap<String, Vec<u8>>);

impl Files {
    fn of(disk: &SimDisk) -> Files {
        let paths = disk.paths().into_iter();
        Files(paths.filter_map(|path| Some((path.clone(), disk.written(&path)?))).collect())
    }

    /// Whether a disk still has these files. Opening the log changes its contents and which
    /// segments it keeps for reuse, so only the existence of a log counts.
    fn are_in(&self, disk: &SimDisk) -> bool {
        let paths = disk.paths();
        let log = |path: &&String| path.starts_with("wal/");
        // Every start removes the reserve, which holds no data.
        let mut rest = self.0.keys().filter(|path| !log(path) && *path != RESERVE);
        let has_log = paths.iter().any(|path| log(&path));
        let aside = paths.iter().any(|path| path.starts_with("damaged/"));
        !aside
            && rest.all(|path| paths.contains(path))
            && has_log == self.0.keys().any(|path| log(&path))
    }
}

/// The disk of a stopped master.
struct StoppedDisk {
    disk: Arc<SimDisk>,
    /// The incarnation whose disk calls succeed.
    incarnation: u64,
    rng: Rng,
    /// The disk's files at an earlier time.
    older: Files,
}

impl StoppedDisk {
    fn handle(&self) -> Arc<dyn Disk> {
        self.disk.handle(self.incarnation)
    }

    fn len(&self, path: &str) -> u64 {
        self.disk.written(path).expect("the file is there").len() as u64
    }

    fn write(&self, path: &str, bytes: &[u8]) {
        let file = self.handle().open(path, OpenMode::Create).expect("open");
        file.set_len(0).expect("cut");
        file.write_at(0, bytes).expect("write");
        file.sync_data().expect("sync");
        self.handle().sync_dir("").expect("sync");
    }

    fn flip_at(&mut self, path: &str, at: u64, expected: Expected) -> Expected {
        let mask = 1 << self.rng.below(8);
        assert!(self.disk.rot(path, at, mask), "{path} has no byte {at}");
        expected
    }

    /// Flips a bit of a random byte at or behind `from`.
    fn flip(&mut self, path: &str, from: u64, expected: Expected) -> Expected {
        let at = self.rng.range(from, self.len(path));
        self.flip_at(path, at, expected)
    }

    /// Truncates a file to a random length.
    fn cut(&mut self, path: &str, expected: Expected) -> Expected {
        let len = self.rng.below(self.len(path));
        let file = self.handle().open(path, OpenMode::Write).expect("open");
        file.set_len(len).expect("cut");
        file.sync_data().expect("sync");
        expected
    }

    fn remove(&mut self, path: &str, expected: Expected) -> Expected {
        self.handle().remove(path).expect("remove");
        self.handle().sync_dir("").expect("sync");
        expected
    }

    fn log(&self) -> mooseng_wal::Recovered {
        mooseng_wal::inspect(&*self.handle()).expect("an intact log")
    }

    /// The path of the live segment with this number, or of the last one.
    fn segment_path(&self, number: usize) -> String {
        let log = self.log();
        let segment = log.live.values().nth(number.min(log.live.len() - 1)).expect("one");
        format!("wal/{:020}.log", segment.slot)
    }

    /// Flips a bit in the payload of the first entry (0), one in the middle (1), or the last (2).
    fn flip_entry(&mut self, which: usize) -> Expected {
        let log = self.log();
        let at = [0, log.entries.len() / 2, log.entries.len() - 1][which];
        let entry = log.entries[at];
        let path = format!("wal/{:020}.log", log.live[&entry.generation].slot);
        self.flip_at(&path, entry.offset, Expected::Refused("wal/"))
    }

    fn remove_log(&mut self) -> Expected {
        for name in self.handle().list("wal").expect("a log") {
            self.handle().remove(&format!("wal/{name}")).expect("remove");
        }
        self.handle().sync_dir("wal").expect("sync");
        Expected::Refused("contains no log")
    }

    fn overwrite_free_segments(&mut self) -> Expected {
        let log = self.log();
        for slot in &log.free_slots {
            let path = format!("wal/{slot:020}.log");
            let noise: Vec<u8> = (0..self.len(&path)).map(|_| self.rng.u64() as u8).collect();
            self.write(&path, &noise);
        }
        Expected::Harmless
    }

    /// Puts an older copy of the log in place, which ends before the newest checkpoint.
    fn restore_log(&mut self) -> Expected {
        self.remove_log();
        let older = std::mem::take(&mut self.older.0);
        for (path, bytes) in older.iter().filter(|(path, _)| path.starts_with("wal/")) {
            self.write(path, bytes);
        }
        Expected::Refused("before the checkpoint")
    }

    /// Puts an older copy of the tables in place. The log after them is already purged.
    fn restore_tables(&mut self) -> Expected {
        // If there was no checkpoint yet at that time, there are no older tables to restore.
        let Some(older) = self.older.0.get(TABLES).cloned() else { return Expected::Harmless };
        self.write(TABLES, &older);
        Expected::Refused("database is at entry")
    }

    fn flip_pages(&mut self) -> Expected {
        let pages = self.len(TABLES) / BLOCK - 5;
        for _ in 0..1 + pages / 20 {
            let at = (5 + self.rng.below(pages)) * BLOCK + self.rng.below(BLOCK);
            self.flip_at(TABLES, at, Expected::Any(TABLES));
        }
        Expected::Any(TABLES)
    }

    /// Flips a bit in the page that holds an early session, which the master reads only when it
    /// reads all rows. Old versions of the page are still in the file, and are left alone. In a
    /// development build redb reads all pages when it opens a file, so the master refuses to start.
    /// In a release build the master ends when it reads all rows.
    fn flip_early_page(&mut self) -> Expected {
        let bytes = self.disk.written(TABLES).expect("tables");
        let row = pb::SessionRow { client_nonce: EARLY, host: host(), ..Default::default() };
        let row = prost::Message::encode_to_vec(&row);
        let place = |page: &[u8]| page.windows(row.len()).position(|window| window == row);
        let pages = (0..).step_by(BLOCK as usize).zip(bytes.chunks(BLOCK as usize)).skip(5);
        let held = pages.filter_map(|(at, page)| Some(at + place(page)? as u64));
        let live = held.into_iter().find(|at| self.is_live(*at));
        let expected =
            if cfg!(debug_assertions) { Expected::Refused(TABLES) } else { Expected::Any(TABLES) };
        self.flip_at(TABLES, live.expect("the page of that session"), expected)
    }

    /// Whether this byte is in use: a change of it makes a read of all rows fail.
    fn is_live(&self, at: u64) -> bool {
        let copy = self.disk.duplicate(at);
        copy.rot(TABLES, at, 1);
        let opened = Db::open(copy.handle(1), TABLES, &Limits::tiny());
        opened.map_or(true, |(db, _)| db.view().hash_of_rows().is_err())
    }

    fn zero_pages(&mut self) -> Expected {
        let mut bytes = self.disk.written(TABLES).expect("tables");
        bytes[5 * BLOCK as usize..].fill(0);
        self.write(TABLES, &bytes);
        Expected::Refused(TABLES)
    }
}
