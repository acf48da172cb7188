//! O23: files, snapshots, the trash and quotas hold what follows from the committed log. Sources:
//! the commands that the masters apply with their outcomes, and the bytes that clients send to
//! chunkservers.
//!
//! The model shares no code with the product. It knows nothing of extents, references and versions
//! of rows: a file is its bytes, and a snapshot is a copy of all files. So whatever repair, the
//! mover or a purge does, the model stays as it is. Faults cannot make it uncertain, because the
//! log says which operations took effect.
//!
//! The model itself checks sizes, the accounts of volumes (O22), and that nothing leaves the trash
//! or the snapshots early. Programs compare what they write and read with it.
//!
//! Not checked: whether an operation should have failed, except for quotas (O1); times. Modes and
//! owners are taken from the masters' answers.

mod accounts;
mod content;
mod events;
mod feed;
mod files;
mod history;
pub mod objects;
mod owners;
mod rights;
mod tree;
mod volumes;

pub use content::Content;
pub use feed::{Place, ROOMY};
pub use history::{Removed, Snapshot, may_lack_room};
pub use owners::OWNERS_REFUSED;
pub use rights::{ACLS, acl_with_user};
pub use tree::{Node, ROOT, Tree};
pub use volumes::{CLONED, REMOVED, RETURNED};

use super::Applies;
use crate::failure::{Oracle, violation};
use crate::sequences::{self, Event, Object};
use crate::world::frames::Watcher;
use crate::{stats, trace};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, outcome, proposal::Kind};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_raft::{Applied, Taken};
use mooseng_tables::View;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, calls};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a cell of a stripe (docs/internals/disk-format.md).
const CELL: u64 = 64 << 10;
/// A report lists so many of the last operations on a file.
const REPORTED_MAX: usize = 40;
/// All invariants of the tables are checked after so many entries of the log (O10).
const CHECKED_EVERY: u64 = 100;

/// The counters of references that the mover has pointed at another layout or class, and at the
/// same.
pub const CONVERTED: &str = "moves that converted";
pub const COMPACTED: &str = "moves that compacted";
/// The counter of operations that the masters have refused with EDQUOT.
pub const REFUSED: &str = "operations that a quota refused";
/// The counter of rows that the leader has purged from removed and truncated files.
pub const PURGED: &str = "rows purged";

/// All that the masters' tables hold at one index of the log.
#[derive(Clone, Debug, Default)]
pub struct Moment {
    pub tree: Tree,
    pub history: history::History,
    accounts: accounts::Accounts,
    owners: owners::Owners,
    /// The volumes that the leader fills or removes.
    pub unready: BTreeMap<u64, pb::VolumeRow>,
    /// The volumes that were removed into the trash.
    pub removed: BTreeMap<u64, volumes::Removed>,
    /// Sessions, and the inodes that they keep open.
    pins: BTreeSet<(u64, u64)>,
    sessions: BTreeMap<u64, Session>,
}

#[derive(Clone, Debug, Default)]
struct Session {
    host: String,
    /// The number of its last operation.
    done: u64,
    /// Its client has said that it has the replies up to this number.
    acknowledged: u64,
    /// It has taken the place of an expired session.
    is_resumed: bool,
    has_ended: bool,
}

impl Session {
    /// O1: the masters can repeat each reply that the client may still lack.
    fn follow_replies(&mut self, batch: &pb::Batch, reply: &pb::BatchReply) {
        let numbered = (batch.first_seq..).zip(&reply.results);
        let forgotten = numbered.filter(|(_, result)| result.errno == Errno::EPROTO.get());
        let acknowledged = self.acknowledged.max(batch.acked_seq);
        if let Some((seq, _)) = forgotten.last().filter(|(seq, _)| *seq > acknowledged) {
            let text = format!("the masters have lost the reply {seq} for {}", self.host);
            violation(Oracle::Linearizability, text);
        }
        self.acknowledged = acknowledged;
    }
}

#[derive(Default)]
struct Chunk {
    /// The bytes that its writer has sent.
    sent: Content,
    form: (Option<pb::Layout>, u32),
}

/// The model.
#[derive(Default)]
pub struct Model {
    /// The state after the last entry.
    pub now: Moment,
    /// The states at recent indexes, while a scenario wants them.
    pub kept: Option<BTreeMap<u64, Moment>>,
    /// Programs have begun, so a new quota may come after their early answers.
    pub is_in_use: bool,
    /// What the bucket has held.
    pub objects: objects::Objects,
    /// What readers of feeds must get.
    pub feeds: feed::Feeds,
    /// The hosts of the sessions that the leader has ended because they were silent.
    pub expired: Vec<String>,
    /// Whether the administrator may remove empty volumes.
    pub removes_empty_volumes: bool,
    index: u64,
    chunks: BTreeMap<u64, Chunk>,
    /// The chunk of each inode's last commit.
    last_chunks: BTreeMap<u64, u64>,
    /// Each inode's contents, with the simulated time from which it had them.
    versions: BTreeMap<u64, Vec<(u64, Content)>>,
    /// What programs and masters have done to each inode, in words.
    operations: BTreeMap<u64, Vec<String>>,
    /// When each inode has last got or lost a name.
    renamed_ns: BTreeMap<u64, u64>,
    /// Inodes of which the masters have refused a commit, with the error.
    refused: BTreeSet<(u64, Errno)>,
    /// The inodes that the log has touched last, the latest one first.
    recent: VecDeque<u64>,
}

/// The oracle. Clones share their model.
#[derive(Clone)]
pub struct Truth(Arc<Mutex<Model>>);

impl Truth {
    /// An oracle for a new cluster whose trash keeps names for this time. It must watch the frames
    /// and the masters.
    pub fn new(trash_time: Duration) -> Truth {
        let mut model = Model::default();
        model.now.history.trash_time = trash_time;
        let root = Node { is_dir: true, mode: 0o755, ..Node::default() };
        model.now.tree.nodes.insert(ROOT, Arc::new(root));
        Truth(Arc::new(Mutex::new(model)))
    }

    /// Locks the model. The caller must not await before it unlocks it.
    pub fn model(&self) -> MutexGuard<'_, Model> {
        self.0.lock()
    }
}

impl Watcher for Truth {
    fn sent(&self, _node: &str, frame: &FrameInfo<'_>) {
        if frame.method != calls::Append::METHOD || !frame.is_request {
            return;
        }
        let request = pb::AppendRequest::decode(frame.body).unwrap_or_default();
        let replica = request.replica.unwrap_or_default();
        let data = u64::from(replica.data_shards);
        let shard = u64::from(replica.shard);
        if data > 1 && shard >= data {
            return;
        }
        let mut model = self.model();
        let mut at = request.offset;
        let sent = model.sent(replica.chunk);
        for mut rest in frame.payload.iter().cloned() {
            while !rest.is_empty() {
                let cell = rest.split_to(rest.len().min((CELL - at % CELL) as usize));
                let in_chunk =
                    if data > 1 { (at / CELL * data + shard) * CELL + at % CELL } else { at };
                at += cell.len() as u64;
                sent.put(in_chunk, cell);
            }
        }
    }
}

impl Applies for Truth {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let mut model = self.model();
        let Taken::Command(command, outcomes) = applied.what else { return };
        if applied.index.0 > model.index {
            model.apply(applied.index.0, (command, outcomes), applied.tables);
            // Later commands may hide the damage, for example by removing the file.
            if applied.index.0.is_multiple_of(CHECKED_EVERY)
                && let Err(broken) = mooseng_namespace::check(applied.tables)
            {
                let text = format!("at index {}: {broken}", applied.index);
                violation(Oracle::NamespaceInvariants, text);
            }
        }
    }
}

impl Model {
    /// Follows a command of the log, and compares the accounts with the tables after it.
    pub fn apply(
        &mut self,
        index: u64,
        (command, outcomes): (&pb::Command, &[pb::Outcome]),
        tables: &View,
    ) {
        self.index = index;
        let history = &mut self.now.history;
        if command.is_set_back {
            history.set_back(command.time_ns);
        }
        history.time_ns = history.time_ns.max(command.time_ns);
        let steady_ns = command.time_ns.saturating_add_signed(-command.skew_ns);
        history.steady_ns = history.steady_ns.max(steady_ns);
        history.is_frugal = command.frugal;
        for (proposal, outcome) in
            command.proposals.iter().zip(outcomes).filter(|(_, it)| it.errno == 0)
        {
            proposal.kind.iter().for_each(|kind| self.follow(kind, outcome));
        }
        if let Err(why) =
            self.now.compare_accounts(tables).and_then(|()| self.now.compare_owners(tables))
        {
            violation(
                Oracle::Quotas,
                format!(
                    "at index {index}: {why}, after {:.2000}",
                    format!("{:?}", command.proposals)
                ),
            );
        }
        self.kept.iter_mut().for_each(|kept| _ = kept.insert(index, self.now.clone()));
    }

    /// The bytes that its writer has sent to a chunk.
    pub fn sent(&mut self, chunk: u64) -> &mut Content {
        &mut self.chunks.entry(chunk).or_default().sent
    }

    /// Begins to keep the state at each index.
    pub fn keep(&mut self) {
        self.kept = Some(BTreeMap::from([(self.index, self.now.clone())]));
    }

    /// The cluster begins another history from this state.
    pub fn go_back(&mut self, to: Moment) {
        self.versions.clear();
        self.now = to;
        self.happens_within(0, Event::Restored);
        self.index = 0;
    }

    /// How many sessions of mounts on this host have ended.
    pub fn ended_sessions(&self, host: &str) -> usize {
        self.now
            .sessions
            .values()
            .filter(|session| session.host == host && session.has_ended)
            .count()
    }

    /// How many of these sessions were resumed.
    pub fn resumed_sessions(&self, host: &str) -> usize {
        self.now.sessions.values().filter(|it| it.host == host && it.is_resumed).count()
    }

    /// The sessions that have not ended, with their hosts.
    pub fn live_sessions(&self) -> impl Iterator<Item = (u64, &str)> {
        let live = self.now.sessions.iter().filter(|(_, session)| !session.has_ended);
        live.map(|(id, session)| (*id, session.host.as_str()))
    }

    /// Whether the masters keep this inode for the session, also if it loses its names.
    pub fn is_pinned(&self, session: u64, ino: u64) -> bool {
        self.now.pins.contains(&(session, ino))
    }

    /// Whether a commit of this inode has ever failed with this error.
    pub fn was_refused(&self, ino: u64, errno: Errno) -> bool {
        self.refused.contains(&(ino, errno))
    }

    /// Whether the inode has got or lost a name since this time.
    pub fn is_renamed(&self, ino: u64, since_ns: u64) -> bool {
        self.renamed_ns.get(&ino).is_some_and(|at_ns| *at_ns >= since_ns)
    }

    /// Whether a directory has a name, or lies in the trash of such a one. After a clock was set back,
    /// a removed directory can expire before the names that were removed from it.
    pub fn is_reachable(&self, dir: u64) -> bool {
        let mut removals = self.now.history.trash.values().filter(|it| it.ino == dir);
        dir == ROOT
            || self.now.tree.node(dir).names > 0
            || removals.any(|it| self.is_reachable(it.dir))
    }

    /// Adds a line to the operations on an inode, which a report lists.
    pub fn note(&mut self, ino: u64, what: &str) {
        let line = format!("{:>9.4} {what}", trace::now_ns() as f64 / 1e9);
        self.operations.entry(ino).or_default().push(line);
    }

    /// Fails the run, and lists the last operations on the inode.
    pub fn wrong(&self, ino: u64, what: &str) -> ! {
        violation(Oracle::History, format!("{what}. {}", self.last_operations(ino)))
    }

    /// The last operations on the inode, for a report.
    pub fn last_operations(&self, ino: u64) -> String {
        let all = self.operations.get(&ino).map_or(&[][..], Vec::as_slice);
        let last = all[all.len().saturating_sub(REPORTED_MAX)..].join("\n  ");
        format!("The last operations on inode {ino}:\n  {last}")
    }

    /// Checks a read of a whole file that other mounts may change. Each byte must be that of a
    /// content which the file has had since `since_ns`, and the length that of one.
    pub fn vet_read(&self, ino: u64, since_ns: u64, found: &[u8]) -> Result<(), String> {
        let now = &self.now.tree.node(ino).content;
        let Some(why) = now.difference(found) else { return Ok(()) };
        let all = self.versions.get(&ino).map_or(&[][..], Vec::as_slice);
        let first = all.partition_point(|(from_ns, _)| *from_ns < since_ns).saturating_sub(1);
        let all: Vec<Vec<u8>> = all[first..].iter().map(|(_, content)| content.bytes()).collect();
        let is_known =
            |at: &usize| all.iter().any(|bytes| *bytes.get(*at).unwrap_or(&0) == found[*at]);
        let count = all.len();
        if let Some(at) = (0..found.len()).find(|at| !is_known(at)) {
            return Err(format!(
                "{why}. None of the file's last {count} contents has {:02x} at offset {at}",
                found[at]
            ));
        }
        let lengths = || all.iter().map(Vec::len);
        let is_between =
            lengths().any(|len| len <= found.len()) && lengths().any(|len| len >= found.len());
        if is_between {
            Ok(())
        } else {
            Err(format!("{why}. None of the file's last {count} contents has that length"))
        }
    }

    fn record(&mut self, ino: u64, session: u64, what: &str) {
        let host = &self.now.sessions[&session].host;
        self.note(ino, &format!("index {}, {host}: {what}", self.index));
        let content = self.now.tree.node(ino).content.clone();
        self.versions.entry(ino).or_default().push((trace::now_ns(), content));
    }

    /// Follows a proposal that has succeeded.
    fn follow(&mut self, proposal: &Kind, outcome: &pb::Outcome) {
        let number = if let Some(outcome::Kind::Id(number)) = outcome.kind { number } else { 0 };
        match (proposal, &outcome.kind) {
            (Kind::InitCluster(init), _) => _ = self.now.history.settings.insert(0, init.history()),
            (Kind::OpenSession(new), Some(outcome::Kind::Session(reply))) => {
                // The next mount of a machine asks for a dead one's session under another name.
                let done = reply.resumed_after();
                let is_resumed = reply.resumed_after.is_some();
                let old = new.resumes.as_ref().and_then(|it| self.now.sessions.get(&it.session));
                let acknowledged = old.filter(|_| is_resumed).map_or(0, |old| old.acknowledged);
                let host = new.host.clone();
                let new = Session { host, done, acknowledged, is_resumed, has_ended: false };
                self.now.sessions.entry(reply.session).or_insert(new);
                if is_resumed {
                    self.happens_to_mount(reply.session, Event::SessionResumed);
                }
            }
            (Kind::EndSession(end), _) => {
                // The leader repeats the command until a closed session's rows are gone.
                let session = self.now.sessions.get(&end.session);
                let session = session.filter(|it| end.expired && !it.has_ended);
                self.expired.extend(session.map(|it| it.host.clone()));
                self.end_session(end.session);
                let pins = self.now.pins.iter().filter(|(by, _)| *by == end.session);
                let dropped: Vec<_> = pins.take(number as usize).copied().collect();
                self.now.pins.retain(|pin| !dropped.contains(pin));
            }
            (Kind::Batch(batch), Some(outcome::Kind::Batch(reply))) => self.batch(batch, reply),
            (Kind::OpenChunk(_), Some(outcome::Kind::Chunk(new))) => {
                self.chunks.entry(new.id).or_default().form = (new.layout, new.class);
            }
            (Kind::Move(command), _) if number > 0 => {
                let form = |chunk: Option<&u64>| Some(self.chunks.get(chunk?)?.form);
                let new = form(self.last_chunks.get(&command.donor));
                let is_same = command.runs.iter().all(|run| form(Some(&run.chunk)) == new);
                stats::count(if is_same { COMPACTED } else { CONVERTED });
            }
            (Kind::Feed(command), _) => {
                sequences::record(Object::Volume(command.volume), Event::FeedChanged);
                self.feeds.obey(command)
            }
            (Kind::Stage(command), _) => self.set_stage(command),
            (Kind::PurgeInode(_), _) => stats::add(PURGED, number),
            (Kind::Snapshot(command), _) => {
                self.vet_deletion(command, number);
                match command.kind {
                    Some(pb::snapshot_cmd::Kind::Take(_)) => {
                        self.happens_within(command.volume, Event::Snapshotted)
                    }
                    Some(pb::snapshot_cmd::Kind::Delete(_)) => {
                        self.happens_within(command.volume, Event::SnapshotDeleted)
                    }
                    _ => {}
                }
                self.now.history.obey(&self.now.tree, command, number);
                // A removal that has overtaken a schedule ignores it.
                if self.is_removing(command.volume) {
                    self.now.history.schedules.remove(&command.volume);
                }
            }
            (Kind::Usage(command), _) => match &command.kind {
                Some(pb::usage_cmd::Kind::Limit(limit)) => {
                    sequences::record(Object::Volume(limit.volume), Event::QuotaSet);
                    self.now.owners.set_limit(limit, self.is_in_use);
                    self.now.accounts.set_limit(limit, self.is_in_use)
                }
                Some(pb::usage_cmd::Kind::GiveUp(names)) => self.now.history.give_up(&names.times),
                _ => {}
            },
            _ => {}
        }
    }

    fn end_session(&mut self, session: u64) {
        let has_ended = &mut self.now.sessions.entry(session).or_default().has_ended;
        if !std::mem::replace(has_ended, true) {
            self.happens_to_mount(session, Event::SessionEnded);
        }
        self.now.accounts.end_session(session);
    }

    fn batch(&mut self, batch: &pb::Batch, reply: &pb::BatchReply) {
        let session = batch.session;
        self.now.sessions.entry(session).or_default().follow_replies(batch, reply);
        for (seq, (op, result)) in (batch.first_seq..).zip(batch.ops.iter().zip(&reply.results)) {
            let done = &mut self.now.sessions.entry(session).or_default().done;
            if std::mem::replace(done, seq.max(*done)) >= seq {
                continue;
            }
            if result.errno == Errno::EDQUOT.get() {
                stats::count(REFUSED);
                self.now.vet_refusal(op);
                self.record_refusal(session, op);
            }
            match &op.op {
                Some(kind) if result.errno == 0 => self.succeeds(session, (op, kind), result),
                Some(pb::op::Op::Commit(commit)) => {
                    self.note(
                        commit.inode,
                        &format!("a commit fails with {:?}", Errno::new(result.errno)),
                    );
                    self.refused.insert((commit.inode, Errno::new(result.errno)));
                }
                _ => {}
            }
        }
        if reply.errno == Errno::ESTALE.get() {
            self.end_session(session);
        }
    }

    fn succeeds(
        &mut self,
        session: u64,
        (op, kind): (&pb::Op, &pb::op::Op),
        result: &pb::OpResult,
    ) {
        self.vet_removal(session, kind);
        let before = self.now.accounts.has_quotas().then(|| self.now.used());
        let owned = self.now.owned();
        let is_void = matches!(kind, pb::op::Op::Clone(_)) && result.covered == 0;
        let tree = (self.feeds.are_used() && !is_void).then(|| self.now.tree.clone());
        let done = self.operate(session, kind, result);
        self.record_events(session, kind, done.as_ref().map(|(ino, _)| *ino));
        tree.inspect(|before| self.feed(session, (op, kind), before));
        let Some((ino, what)) = done else { return };
        self.follow_rights(ino, result);
        self.now.vet_owners_growth(&owned, op);
        self.record(ino, session, &what);
        self.objects.follow(&self.now.tree);
        before.iter().for_each(|before| self.now.vet_growth(before, op));
        let node = self.now.tree.node(ino);
        let cut = self.now.accounts.cut.get(&ino).unwrap_or(&0);
        let size = node.content.size() + node.target.len() as u64;
        let stored = node.content.stored();
        let is_right = |attr: &pb::Attr| {
            (attr.size, attr.nlink) == (size, node.names)
                && (stored..=stored + cut).contains(&attr.allocated)
        };
        if let Some(attr) =
            result.attr.filter(|attr| attr.inode == ino && !node.is_dir && !is_right(attr))
        {
            let host = &self.now.sessions[&session].host;
            let at = trace::now_ns() as f64 / 1e9;
            let found = (attr.nlink, attr.size, attr.allocated);
            let right = (node.names, size, stored);
            self.wrong(ino, &format!("{host} {what} at {at:.4} s, and gets {found:?} as names, size and stored bytes, where {right:?} are right"));
        }
    }
}
