//! The replicated log: openraft over [`mooseng_wal`], [`mooseng_tables`] and [`mooseng_wire`]. Each
//! master runs one [`RaftNode`].
//!
//! openraft's core, the log and the state machine run on the runtime that calls
//! [`RaftNode::start`]. The log is synced on the runtime's own threads; checkpoints and snapshots
//! are written on threads that may block for long.
//!
//! **A damaged log.** If the log is damaged, missing or older than it was, the master may have lost
//! votes and entries that it acknowledged. It must not take part under its id again, so
//! [`RaftNode::start`] fails. If [`StartError::is_damage`] is true, the master can enter its group
//! again under a new id, because the other masters still have that data.
//!
//! **Damaged tables** follow from the log, so the master keeps its id. The modules `scrub` and
//! `inspect` find the damage, and `quarantine` and `rebuild` repair it.
//!
//! **A full disk.** The module `space` decides when the leader may propose only commands that free
//! space. The module `discard` makes room for a snapshot on a follower that has fallen behind.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod append;
mod clocks;
mod contact;
mod copies;
mod core;
mod discard;
mod elections;
mod epoch;
mod export;
mod fitness;
mod following;
mod handover;
mod hold;
mod inspect;
mod integrity;
mod log;
mod machine;
mod maintain;
mod members;
mod network;
mod pace;
mod propose;
mod purge;
mod quarantine;
mod reach;
mod reads;
mod rebuild;
mod receive;
mod rehearsal;
mod repeats;
mod rules;
mod runtime;
mod scrub;
mod space;
mod start;
mod steady;
#[cfg(test)]
mod tests;
mod types;
mod work;

pub use self::core::FatalHook;
pub use epoch::is_of_other_restore;
pub use export::{ExportError, Exported, state_before};
pub use fitness::{Aspect, has_slower_disk};
pub use hold::{HOLD, store_hold};
pub use machine::{Applied, Observe, Taken};
pub use members::{Joined, Member, NotJoined, join};
pub use propose::Done;
pub use quarantine::ENTRY_REMEDY;
pub use space::RESERVE;

use self::core::Core;
use log::Log;
use machine::{Applier, Shared};
use mooseng_core::ids::{LogIndex, NodeId, Term, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{self, Disk};
use mooseng_namespace::Namespace;
use mooseng_tables::{TableError, View};
use mooseng_wal::{Wal, WalError};
use mooseng_wire::{Incoming, Outgoing, Peer, Pool, Refusal, Role};
use network::Peers;
use openraft::rt::WatchReceiver;
use space::Space;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use work::DiskWork;

/// The file of the tables on the master's disk.
pub const TABLES: &str = "tables.redb";

/// The configuration of a node.
#[derive(Clone)]
pub struct RaftConfig {
    /// The node's id, assigned through the log (1 for the first master).
    pub node: NodeId,
    pub cluster: Uuid,
    /// Incarnation of the data directory.
    pub incarnation: Uuid,
    /// host:port at which the other masters reach this one.
    pub address: String,
    /// Addresses of other masters, which are asked for a copy if the tables cannot be opened.
    pub peers: Vec<String>,
    pub limits: Arc<Limits>,
    pub disk: Arc<dyn Disk>,
    /// Whether to found a group with this node as its only member if the log is empty.
    pub bootstrap: bool,
    /// The epoch of the group (invariant R4).
    pub epoch: u64,
    /// Whether this node has begun that epoch, as the only member of the group.
    pub began_epoch: bool,
    /// If the node has begun it from a backup: what the first command does besides (invariant U2).
    pub restore: Vec<pb::Proposal>,
    /// Called once when the node has failed.
    pub fatal: FatalHook,
    /// Called for every applied entry and installed snapshot, in the order of the log. Nothing is
    /// applied meanwhile.
    pub observe: Option<Observe>,
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Log(#[from] WalError),
    #[error(transparent)]
    Tables(#[from] TableError),
    /// The id joined the group with another data directory (invariant B4), or this program cannot
    /// use the tables.
    #[error("{0}")]
    Identity(String),
    /// Votes or entries that this id acknowledged are missing (invariant B4).
    #[error("{0}")]
    Lost(String),
    #[error("raft: {0}")]
    Raft(String),
}

impl StartError {
    /// Whether durable data of this node is lost or damaged. The node must not take part under its
    /// id again. The other masters of its group, if there are any, still have that data.
    pub fn is_damage(&self) -> bool {
        match self {
            StartError::Log(error) => matches!(error, WalError::Corrupt { .. }),
            StartError::Tables(error) => error.is_corrupt(),
            StartError::Lost(_) => true,
            StartError::Identity(_) | StartError::Raft(_) => false,
        }
    }
}

/// Why a proposal or a read was not answered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Certainly not executed. Holds the leader's address, if known.
    #[error("not the leader")]
    NotLeader(Option<String>),
    /// Certainly not executed: the queue is full.
    #[error("too many proposals are queued")]
    Busy,
    /// Certainly not executed: the proposal is not allowed.
    #[error("refused: {0}")]
    Refused(String),
    /// Perhaps executed, now or later.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// Perhaps executed, now or later.
    #[error("deadline exceeded")]
    Deadline,
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftCounters {
    /// fdatasync calls of the log.
    pub fsyncs: u64,
    /// Log entries appended.
    pub entries: u64,
    /// Operations applied; each operation of a batch counts.
    pub operations: u64,
    /// Bytes written to the log.
    pub log_bytes: u64,
}

/// Creates an empty log in a new data directory. Call this before the node id is written to the
/// directory, because a node with an id and without a log refuses to start (invariant B4).
pub fn prepare(disk: &Arc<dyn Disk>, limits: &Limits) -> Result<(), WalError> {
    Wal::open(disk.clone(), limits).map(drop)
}

/// [`prepare`] for tables that have the state after the entry `last`.
pub fn prepare_after(
    disk: &Arc<dyn Disk>,
    limits: &Limits,
    last: pb::RaftLogId,
) -> Result<(), WalError> {
    let term = Term(last.term);
    let node = NodeId(last.node);
    let index = LogIndex(last.index);
    let mut wal = Wal::open(disk.clone(), limits)?;
    wal.purge(mooseng_wal::LogId { term, node, index })?;
    wal.sync()?;
    wal.close()
}

/// One master's part of the group.
pub struct RaftNode {
    core: Arc<Core>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl RaftNode {
    /// Opens log and tables, applies the entries that are known to be committed, and joins the
    /// group.
    pub async fn start(config: RaftConfig, pool: Arc<Pool>) -> Result<Arc<RaftNode>, StartError> {
        start::check_present(&config)?;
        let work = DiskWork::default();
        let space = Space::new(config.disk.clone(), &config.limits, work.clone());
        let config = RaftConfig { disk: space.disk(), ..config };
        let mut wal = Wal::open(config.disk.clone(), &config.limits)?;
        let start::Opened { machine, checkpoint, suspicion, repaired } =
            start::open_tables(&config, &pool, &mut wal).await?;
        if config.began_epoch {
            epoch::begin(&config, &mut wal)?;
        }
        let observe = config.observe.clone();
        let (shared, checkpointed) =
            Shared::new(machine, checkpoint.as_ref(), &config.limits, observe, work)
                .map_err(StartError::Identity)?;
        let term = wal.vote().map_or(Term(0), |vote| vote.term);
        let log = Log::new(wal, &config.limits, checkpointed)?;
        seam::settle().await;
        if let Some(what) = repaired {
            shared.integrity.note_repair(what);
        }
        if shared.lock().machine.db().is_discarded() {
            discard::quarantine(&shared.integrity);
        }
        let mut damaged_for_good = false;
        if let Some(suspicion) = suspicion {
            let members = start::last_members(&log, &shared).await?;
            let has_others = members.voter_ids().any(|id| id != config.node.0);
            damaged_for_good = suspicion.resume(&shared.integrity, &*config.disk, has_others);
        }

        let peers = Peers::new(&config, term, pool, log.clone(), shared.clone());
        let raft = openraft::Raft::new(
            config.node.0,
            Arc::new(start::openraft_config(&config)?),
            peers.clone(),
            log.clone(),
            Applier { shared: shared.clone(), log: log.clone(), rehearsal: Default::default() },
        )
        .await
        .map_err(|e| start::start_error(&shared, e.to_string()))?;
        // `peers` was passed to openraft before this handle existed.
        let _ = peers.raft.set(raft.clone());
        shared.set_running();
        let waiting_max = config.limits.proposals_waiting_max;
        let (proposals, proposal_queue) = mpsc::channel(waiting_max);
        let (reads, read_queue) = mpsc::channel(waiting_max);
        let core = Arc::new(Core {
            node: config.node,
            cluster: config.cluster,
            incarnation: config.incarnation,
            limits: config.limits.clone(),
            disk: config.disk.clone(),
            raft,
            shared,
            log,
            pool: peers.pool.clone(),
            clocks: peers.clocks.clone(),
            steady: Default::default(),
            peers,
            following: Default::default(),
            turn: 0.into(),
            slots: Arc::new(tokio::sync::Semaphore::new(propose::IN_FLIGHT_MAX as usize)),
            receiving: tokio::sync::Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            proposals,
            reads,
            fatal: config.fatal.clone(),
            space: space.state(),
            copies: Default::default(),
            last_commit_ms: 0.into(),
            is_finalized: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        });
        let node = RaftNode { core, tasks: Mutex::default() };
        node.enter_group(&config).await?;
        let mut tasks = spawn_tasks(&node.core, proposal_queue, read_queue, space);
        tasks.push(seam::spawn(scrub::run(node.core.clone(), damaged_for_good)));
        *node.tasks.lock() = tasks;
        Ok(Arc::new(node))
    }

    /// Checks that this node belongs to its group, or creates the group. After an error nothing of
    /// the node runs.
    async fn enter_group(&self, config: &RaftConfig) -> Result<(), StartError> {
        let raft = &self.core.raft;
        let entered = match start::check_membership(config, raft).await {
            Ok(()) => start::create_group(config, raft).await,
            refused => refused,
        };
        if entered.is_err() {
            // openraft runs already. It would go on voting and writing to the log.
            self.shutdown().await;
        }
        entered
    }

    /// A request of this peer takes long to arrive. If the peer leads, its heartbeats wait behind
    /// these bytes, and this node must not take it for dead.
    pub fn arriving(&self, peer: &Peer) {
        let leader = self.core.raft.metrics().borrow_watched().current_leader;
        if peer.identity.role == Role::Master && leader == Some(peer.identity.node) {
            self.core.peers.contact.hear();
        }
    }

    /// The epoch of the group (invariant R4).
    pub fn epoch(&self) -> u64 {
        self.core.peers.epoch.own
    }

    /// Whether a master of a later epoch has refused this one.
    pub fn is_superseded(&self) -> bool {
        self.core.peers.epoch.has_ended()
    }

    /// Sets how many regions may elect a leader before this node stands. While its clock is wrong,
    /// all may. `None` if the regions have no order.
    pub fn set_turn(&self, turn: Option<u32>) {
        let is_off = self.core.clocks.off_by().is_some();
        let turn = turn.map_or(0, |turn| if is_off { u32::MAX } else { turn });
        self.core.turn.store(turn, Ordering::Relaxed);
    }

    /// On the leader: asks this voter to lead, and returns whether the term has ended. `None` if
    /// the voter's clock is wrong, its log too short, or its fitness worse than this master's.
    pub async fn hand_over(&self, to: NodeId) -> Option<bool> {
        handover::attempt(&self.core, &self.core.clocks.near(&[to.0])).await
    }

    /// [`RaftNode::hand_over`] for a leader that serves badly, which is worse than a successor's wrong
    /// clock.
    pub async fn hand_over_at_any_clock(&self, to: NodeId) -> Option<bool> {
        handover::attempt(&self.core, &[to.0]).await
    }

    /// On the leader: the usual time of a heartbeat to another master and back.
    pub fn round_trip(&self, node: NodeId) -> Option<std::time::Duration> {
        self.core.peers.contact.round_trip(node.0)
    }

    /// A view of the current state.
    pub fn view(&self) -> View {
        self.core.shared.lock().machine.db().view()
    }

    /// A view of the current state, and the index of the last entry applied to it.
    pub fn view_at(&self) -> (LogIndex, View) {
        let inner = self.core.shared.lock();
        (LogIndex(inner.last.map_or(0, |id| id.index + 1)), inner.machine.db().view())
    }

    /// Notes that a query has arrived, so that the next ones need not wait for the syncs of the
    /// log.
    pub fn queried(&self) {
        self.core.log.queried();
    }

    /// Runs `read` on a thread that may wait for the disk. `None` if the node is stopping.
    pub async fn read_aside<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.core.shared.work.run(read).await
    }

    /// Runs `look` on the namespace. It must be short, because nothing is applied meanwhile.
    pub fn with_namespace<R>(&self, look: impl FnOnce(&Namespace) -> R) -> R {
        look(&self.core.shared.lock().machine)
    }

    pub fn node(&self) -> NodeId {
        self.core.node
    }

    /// Damage to the tables that this master has not repaired.
    pub fn corruption(&self) -> Option<String> {
        let finding = self.core.shared.integrity.finding();
        let damage = finding.filter(|finding| finding.cause.is_corruption());
        damage.map(|finding| finding.text).or(self.core.shared.lock().machine.db().corruption())
    }

    /// Changes the tables past the log, as a fault of the machine or the program would.
    #[cfg(feature = "sim")]
    pub fn tamper<R>(&self, change: impl FnOnce(&mut mooseng_tables::Db) -> R) -> R {
        change(self.core.shared.lock().machine.db_mut())
    }

    /// Whether no leader has called this node for this time, or no majority has answered it as the
    /// leader.
    pub fn is_unheard_for(&self, time: std::time::Duration) -> bool {
        let contact = &self.core.peers.contact;
        match self.core.leadership() {
            Some((vote, members)) => !contact.is_confirmed(vote, &members, seam::now() - time),
            None => contact.silence() > time,
        }
    }

    /// Whether this node leads and has applied everything that was committed before its term.
    pub fn is_leader_ready(&self) -> bool {
        let term = self.core.term();
        let last = self.core.shared.lock().last;
        let own = last.is_some_and(|id| id.leader_id.term == term.0);
        self.is_leader() && own && !self.is_quarantined()
    }

    /// The time that a command proposed now would carry, nanoseconds since 1970.
    pub fn clock_ns(&self) -> u64 {
        self.core.clocks.stamp_ns()
    }

    /// On the leader: that time without the jumps of the clock.
    pub fn steady_ns(&self) -> u64 {
        self.core.time().steady_ns()
    }

    /// Whether the masters' clock has jumped so lately that it may still be wrong.
    pub fn doubts_clock(&self) -> bool {
        let time = self.core.time();
        let doubt = self.core.limits.clock_doubt;
        let since = Duration::from_nanos(time.steady_ns().saturating_sub(time.jumped_ns));
        time.jumped_ns > 0 && since < doubt
    }

    /// Number of the rules that commands are applied by.
    pub fn rules(&self) -> u32 {
        self.core.shared.rules()
    }

    /// Whether the rules that commands are applied by have the feature.
    pub fn has(&self, feature: mooseng_core::posix::Feature) -> bool {
        feature.is_in(self.rules())
    }

    /// Removes a master from the group. Leader only.
    pub async fn remove_master(&self, node: NodeId) -> Result<(), ProposeError> {
        members::remove(&self.core, node).await
    }

    /// Answers the calls between masters, and the call Leader.
    pub async fn handle(&self, peer: Arc<Peer>, request: Incoming) -> Result<Outgoing, Refusal> {
        self.core.handle(&peer, request).await
    }

    /// Whether this master's own disk is nearly full.
    pub fn own_space_is_low(&self) -> bool {
        self.core.space.is_low()
    }

    /// By how many bytes the rows must shrink before the tables need no more of the disk.
    pub fn excess_row_bytes(&self) -> u64 {
        self.core.shared.lock().machine.db().excess_row_bytes()
    }

    pub fn metrics(&self) -> RaftCounters {
        let stats = self.core.log.with_wal(|wal| wal.stats());
        RaftCounters {
            fsyncs: stats.fsyncs,
            entries: self.core.log.entries(),
            operations: self.core.shared.operations(),
            log_bytes: stats.bytes,
        }
    }

    /// Stops this node. Everything that it acknowledged is durable already.
    pub async fn shutdown(&self) {
        self.core.stopping.store(true, Ordering::Relaxed);
        for task in self.take_tasks() {
            task.abort();
            let _ = task.await;
        }
        self.core.shared.stop_checkpoints();
        self.core.log.stop_waiting();
        let _ = self.core.raft.shutdown().await;
        self.core.shared.work.end().await;
        self.core.stop_receiving().await;
        // If an earlier error has fenced the log, that error was reported then.
        let _ = self.core.log.close().await;
        // After this the node writes nothing to the directory, which may be opened again at once.
        self.core.shared.lock().machine.db_mut().retire();
    }

    fn take_tasks(&self) -> Vec<JoinHandle<()>> {
        std::mem::take(&mut *self.tasks.lock())
    }
}

/// The node offers the public methods of its core.
impl std::ops::Deref for RaftNode {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl Drop for RaftNode {
    fn drop(&mut self) {
        self.take_tasks().iter().for_each(JoinHandle::abort);
    }
}

fn spawn_tasks(
    core: &Arc<Core>,
    proposal_queue: mpsc::Receiver<propose::Waiting>,
    read_queue: mpsc::Receiver<reads::Reader>,
    space: Space,
) -> Vec<JoinHandle<()>> {
    vec![
        seam::spawn(propose::run(core.clone(), proposal_queue)),
        seam::spawn(reads::run(core.clone(), read_queue)),
        seam::spawn(following::run(core.clone())),
        seam::spawn(elections::run(core.clone())),
        seam::spawn(self::core::watch(core.clone())),
        seam::spawn(self::maintain::run(core.clone(), space)),
        seam::spawn(members::run(core.clone())),
        seam::spawn(handover::run(core.clone())),
        seam::spawn(reach::run(core.clone())),
        seam::spawn(rules::raise(core.clone())),
        seam::spawn(self::core::measure(core.clone())),
        seam::spawn(inspect::run(core.clone())),
        seam::spawn(quarantine::run(core.clone())),
    ]
}
