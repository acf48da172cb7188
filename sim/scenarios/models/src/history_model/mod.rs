//! The masters' state machine runs random commands on files, volumes, snapshots, the trash and
//! quotas. There is no cluster, so a run makes far more of them than one of `everything`, with
//! users, modes and mistakes too. Both have the same model.
//!
//! Checked: O22 and O23; O10; what each user finds in `.snapshots` and in the trash; which clones,
//! moves and removals are refused; that the history which gives way makes its room; that proposals
//! do the same alone and together in one command. Not checked: ACLs; the leader's jobs; clients.

mod changes;
mod content;
mod restore;
mod room;
mod snapshots;
mod trash;

use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, LogIndex, Term};
use mooseng_core::limits::{Limits, RULES};
use mooseng_core::pb::{self, op::Op, outcome, proposal::Kind, query::Query};
use mooseng_namespace::Namespace;
use mooseng_namespace::tables::{Counters, Inodes, Past, Xattrs};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::truth::{Moment, ROOT, Truth};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace, world};
use mooseng_tables::{Db, KeyRow, Read, Table, View};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "history_model",
    about: "snapshots, the trash, clones, moves and quotas of the state machine, without a cluster",
    seeds: 16,
    limit: Duration::from_secs(60),
    must_count: &[snapshots::COMPARED, trash::HIDDEN, room::MADE, content::MOVED],
    run: |seed| Box::pin(async move { run(seed) }),
};

const STEPS: u64 = 600;
const SERVERS: u64 = 4;
/// The user that all callers of the second session count as.
const USER: pb::Owner = pb::Owner { uid: 1, gid: 1 };
const FULL: pb::Grant = pb::Grant { volume: 0, read_only: false, squash: false, all_as: None };
/// One for each session.
const GRANTS: [pb::Grant; 3] =
    [FULL, pb::Grant { all_as: Some(USER), ..FULL }, pb::Grant { read_only: true, ..FULL }];

struct Run {
    rng: Rng,
    truth: Truth,
    /// Applies each proposal as a command of its own.
    masters: Namespace,
    /// Applies the commands of `log`, each when it is complete.
    twin: Namespace,
    log: Vec<pb::Command>,
    /// Those of the last command's proposals.
    outcomes: Vec<pb::Outcome>,
    /// The last batch of each session.
    batches: Vec<pb::Batch>,
    /// The last number of an inode or a request.
    number: u64,
    /// The open chunk of each volume.
    chunks: BTreeMap<u64, pb::Chunk>,
    /// All snapshots that there ever were, by their ids.
    taken: BTreeMap<u64, snapshots::Taken>,
    /// All names that were ever in the trash, by their times.
    removals: BTreeMap<u64, trash::Removal>,
    /// What the last listing of each directory in the past has shown, and its counter of changes.
    listed: BTreeMap<(u64, u64), (String, u64)>,
}

fn limits() -> Limits {
    Limits { inode_range: 10_000, extents_max: 8, inline_total_bytes_max: 400, ..Limits::tiny() }
}

fn new_masters() -> Namespace {
    Namespace::new(Db::memory(), Arc::new(limits()))
}

fn copy_of(view: &View) -> Namespace {
    let mut copy = new_masters();
    let mut install = copy.db_mut().begin_install().expect("tables");
    install.push_piece(&view.piece(&[], usize::MAX).expect("tables").0).expect("tables");
    let meta = pb::CheckpointMeta { state_hash: view.hash(), ..Default::default() };
    let written = install.write(meta).and_then(|it| it.publish()).expect("tables");
    drop(copy.db_mut().finish_install(written));
    copy
}

fn rows<T: Table<Key: Default>>(masters: &Namespace) -> Vec<KeyRow<T>> {
    masters.db().range::<T>(&Default::default(), None).map(|row| row.expect("tables")).collect()
}

/// O23.
fn expect<T: PartialEq + Debug>(what: impl Debug, found: T, right: T) {
    if found != right {
        violation(Oracle::History, format!("{what:?} gives {found:?}, where {right:?} is right"));
    }
}

/// Compares what proposals give together and alone.
fn expect_same<T: PartialEq + Debug>(together: Vec<T>, alone: Vec<T>) {
    let at = together.iter().zip(&alone).take_while(|(one, other)| one == other).count();
    expect("one command of all proposals", together.get(at), alone.get(at));
}

/// The row of an inode; an empty one if it is purged.
fn row_in(view: &View, ino: u64) -> pb::InodeRow {
    view.get::<Inodes>(&InodeId(ino)).expect("tables").unwrap_or_default()
}

/// The attributes of a directory and of those above it, from the inside out.
fn path_in(view: &View, dir: u64) -> Vec<pb::Attr> {
    let dirs =
        std::iter::successors(Some(dir), |at| (*at != ROOT).then(|| row_in(view, *at).parent));
    dirs.map(|at| row_in(view, at).attr.expect("a directory with a name")).collect()
}

fn run(seed: u64) {
    world::install_clocks();
    if seed % 2 == 1 {
        // A search for room that forgets chunks finds less than there is.
        mooseng_core::marks::watch_faults(|name| {
            name.starts_with("size") && !name.ends_with("CHUNKS_MAX")
        });
    }
    let mut run = Run::new(seed);
    for step in 1..=STEPS {
        run.change();
        run.compare_snapshots();
        run.compare_trash();
        run.compare_usage();
        if run.rng.chance(1, 6) {
            run.end_command();
        }
        if step % (STEPS / 2) == 0 {
            run.search_room();
        }
    }
    run.inherit_replicas();
    stats::add(stats::OPERATIONS, STEPS);
}

impl Run {
    fn new(seed: u64) -> Run {
        let (outcomes, batches, chunks, taken, removals, listed) = Default::default();
        let first = pb::Command { time_ns: 1 << 60, rules: RULES, ..Default::default() };
        let rng = Rng::new(seed);
        let truth = Truth::new(Duration::ZERO);
        let log = vec![first];
        let masters = new_masters();
        let twin = new_masters();
        let number = 0;
        let mut run = Run {
            rng,
            truth,
            masters,
            twin,
            log,
            outcomes,
            batches,
            number,
            chunks,
            taken,
            removals,
            listed,
        };
        run.propose(Kind::InitCluster(pb::InitClusterCmd {
            history: pb::History::Removals.into(),
            cluster: vec![1; 16].into(),
            default_layout: Some(content::COPIES),
            ..Default::default()
        }));
        run.end_command();
        run.usage(pb::usage_cmd::Kind::Count(true)).expect("no name is left to count");
        for server in 0..SERVERS {
            let uuid = vec![server as u8; 16].into();
            run.propose(Kind::RegisterServer(pb::RegisterServerCmd { uuid, ..Default::default() }));
        }
        (1..).zip(GRANTS).for_each(|(nonce, grant)| run.connect(nonce, grant));
        run
    }

    fn connect(&mut self, client_nonce: u64, grant: pb::Grant) {
        let mut export = String::new();
        if grant != FULL {
            export = client_nonce.to_string();
            let row =
                pb::ExportRow { name: export.clone(), grant: Some(grant), ..Default::default() };
            let put =
                pb::access_cmd::Kind::PutExport(pb::PutExportCmd { export: Some(row), old: None });
            self.propose(Kind::Access(pb::AccessCmd { kind: Some(put) }));
        }
        let open = pb::OpenSessionCmd { client_nonce, export, leases: true, ..Default::default() };
        let Some(outcome::Kind::Session(new)) = self.propose(Kind::OpenSession(open)).kind else {
            violation(Oracle::Availability, "the masters open no session")
        };
        self.number = if grant == FULL { new.first_inode } else { self.number };
        self.batches.push(pb::Batch { session: new.session, ..Default::default() });
    }

    fn propose(&mut self, kind: Kind) -> pb::Outcome {
        let stored = self.stored();
        let index = self.log.len() as u64;
        let whole = self.log.last_mut().expect("a command");
        let alone = pb::Command { proposals: vec![pb::Proposal { kind: Some(kind) }], ..*whole };
        whole.proposals.extend(alone.proposals.clone());
        let mut outcomes = self.masters.apply(Term(1), LogIndex(index), &alone).expect("tables");
        self.truth.model().apply(index, (&alone, &outcomes), self.view());
        self.outcomes.extend(outcomes.clone());
        // The proposals of a command share one budget for freeing.
        if self.stored().iter().zip(stored).any(|(is, was)| *is < was) {
            self.end_command();
        }
        outcomes.remove(0)
    }

    /// Proposes what has a number as its outcome.
    fn command(&mut self, kind: Kind) -> Result<u64, Errno> {
        trace::line("-", &format!("{kind:?}"));
        let outcome = self.propose(kind);
        let number = if let Some(outcome::Kind::Id(number)) = outcome.kind { number } else { 0 };
        Errno::check(outcome.errno).map(|()| number)
    }

    fn usage(&mut self, kind: pb::usage_cmd::Kind) -> Result<u64, Errno> {
        self.command(Kind::Usage(pb::UsageCmd { kind: Some(kind) }))
    }

    fn history(&mut self, volume: u64, kind: pb::snapshot_cmd::Kind) -> Result<u64, Errno> {
        self.command(Kind::Snapshot(pb::SnapshotCmd { volume, kind: Some(kind) }))
    }

    /// Applies an operation of the session with this place in [`GRANTS`].
    fn submit(&mut self, session: usize, op: Op) -> Result<pb::OpResult, Errno> {
        let before = self.view().clone();
        let last = &mut self.batches[session];
        last.acked_seq = last.first_seq;
        last.first_seq += 1;
        let ops = vec![pb::Op { op: Some(op.clone()), ..Default::default() }];
        let batch = pb::Batch { ops, ..*last };
        let Some(outcome::Kind::Batch(reply)) = self.propose(Kind::Batch(batch)).kind else {
            violation(Oracle::Availability, format!("the masters refuse the batch of {op:?}"))
        };
        trace::line("-", &format!("{:.200}: errno {}", format!("{op:?}"), reply.results[0].errno));
        self.note_removal(&op, &before);
        Errno::check(reply.results[0].errno).map(|()| reply.results[0])
    }

    /// O10. The next proposal begins another command, a second or many minutes later.
    fn end_command(&mut self) {
        let index = LogIndex(self.log.len() as u64);
        let last = self.log.last().expect("a command");
        if last.proposals.is_empty() {
            return;
        }
        let together = self.twin.apply(Term(1), index, last).expect("tables");
        mooseng_namespace::check(self.twin.db())
            .unwrap_or_else(|why| violation(Oracle::NamespaceInvariants, why.to_string()));
        expect_same(together, std::mem::take(&mut self.outcomes));
        expect_same(rows::<Inodes>(&self.twin), rows::<Inodes>(&self.masters));
        // A command writes its directory last, so past rows have other numbers, and a deleted
        // snapshot may keep fewer.
        let living = self.now().history.snapshots;
        for (key, alone) in rows::<Past>(&self.masters)
            .into_iter()
            .filter(|(_, it)| living.contains_key(&it.keeper))
        {
            let together = self.twin.db().get::<Past>(&key).expect("tables");
            expect("a past row of one command", together.map(|it| it.row), Some(alone.row));
        }
        self.twin = copy_of(self.view());
        let time_ns = last.time_ns + *self.rng.pick(&[1, 1, 1, 200]) * 1_000_000_000;
        let frugal = self.rng.chance(1, 15);
        self.log.push(pb::Command { time_ns, frugal, proposals: Vec::new(), ..*last });
    }

    /// The inodes, bytes and extended attributes in the tables.
    fn stored(&self) -> [u64; 3] {
        let counters = self.view().get::<Counters>(&0).expect("tables").unwrap_or_default();
        [counters.inodes, counters.bytes, rows::<Xattrs>(&self.masters).len() as u64]
    }

    fn view(&self) -> &View {
        self.masters.db().levels()
    }

    fn now(&self) -> Moment {
        self.truth.model().now.clone()
    }

    fn pick<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        let mut all = Vec::from_iter(all);
        (!all.is_empty()).then(|| all.swap_remove(self.rng.index(all.len())))
    }

    /// A directory or a file that has a name; the root if there is none.
    fn draw_inode(&mut self, is_dir: bool) -> u64 {
        let truth = self.truth.clone();
        let all = &truth.model().now.tree.nodes;
        let named =
            all.iter().filter(|(ino, it)| it.is_dir == is_dir && (it.names > 0 || **ino == ROOT));
        self.pick(named.map(|(ino, _)| *ino)).unwrap_or(ROOT)
    }

    fn draw_volume(&mut self) -> u64 {
        let dir = self.draw_inode(true);
        self.truth.model().now.tree.node(dir).volume
    }

    /// Answers a query as `asker` makes it, about the past if that names a snapshot.
    fn ask(
        &self,
        (grant, asker): (pb::Grant, &pb::Query),
        query: Query,
    ) -> Result<pb::QueryResult, Errno> {
        let query = pb::Query { query: Some(query), ..asker.clone() };
        let result = match query.snapshot {
            Some(_) => mooseng_namespace::query_past(&grant, self.view(), &query),
            None => mooseng_namespace::query(self.view(), &query),
        };
        let result = result.expect("tables");
        Errno::check(result.errno).map(|()| result)
    }

    /// Lists a directory of the past in small pages. A mount's cached listing holds until the
    /// counter of changes rises.
    fn list(
        &mut self,
        by: (pb::Grant, &pb::Query),
        inode: u64,
    ) -> Result<Vec<pb::DirEntry>, Errno> {
        let mut all = Vec::<pb::DirEntry>::new();
        let limit = self.rng.range(1, 4) as u32;
        loop {
            let cookie = all.last().map_or(0, |last| last.cookie);
            let query = pb::ReaddirQuery { inode, cookie, limit, with_attrs: true, reads_max: 0 };
            let result = self.ask(by, Query::Readdir(query))?;
            let (Some(pb::query_result::Result::Readdir(page)), Some(dir)) =
                (result.result, result.dir)
            else {
                violation(Oracle::History, format!("{query:?} gives no page with its directory"))
            };
            let is_within =
                page.entries.iter().all(|it| (cookie + 1..page.next_cookie).contains(&it.cookie));
            let is_page = (usize::from(!page.end)..=limit as usize).contains(&page.entries.len());
            expect(("the order and the length of", &page), is_within && is_page, true);
            all.extend(page.entries);
            if page.end {
                self.vet_counter((by.1.snapshot(), inode), dir.change);
                return Ok(all);
            }
        }
    }

    fn vet_counter(&mut self, key @ (snapshot, dir): (u64, u64), change: u64) {
        let history = &self.truth.model().now.history;
        let removed = history.trash.iter().filter(|(_, it)| it.dir == dir).map(|(time, _)| time);
        let state = format!(
            "{:?}",
            Vec::from_iter(removed.chain(history.snapshots.keys().filter(|_| snapshot == 0)))
        );
        if let Some((old, counted)) = self.listed.insert(key, (state.clone(), change)) {
            expect(
                ("whether the counter has followed", key),
                change >= counted + u64::from(old != state),
                true,
            );
        }
    }
}
