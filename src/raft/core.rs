//! What the tasks of a master's Raft node share, and two of these tasks: [`watch`] ends the node
//! when openraft fails, [`measure`] times an idle disk.

use super::ProposeError;
use super::clocks::Clocks;
use super::copies::Copies;
use super::following::Following;
use super::log::Log;
use super::machine::Shared;
use super::members::Member;
use super::network::Peers;
use super::pace::SLOW_SYNC;
use super::propose::{Done, Waiting};
use super::reads::Reader;
use super::receive::Receiving;
use super::space::{SpaceNeeds, SpaceState};
use super::types::{Members, Raft};
use mooseng_core::ids::{LogIndex, NodeId, Term, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::seam::Disk;
use mooseng_core::{fault, guard, mark, pb};
use mooseng_tables::TableError;
use mooseng_wire::Pool;
use openraft::ServerState;
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};

/// Longest wait for the outcome of a proposal. After it the client sends the operations again under
/// the same numbers.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(10);

/// Called once when the node has failed, with one line that says why.
pub type FatalHook = Arc<dyn Fn(&str) + Send + Sync>;

/// What the tasks of a node share.
pub struct Core {
    pub(super) node: NodeId,
    pub(super) cluster: Uuid,
    pub(super) incarnation: Uuid,
    pub(super) limits: Arc<Limits>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) raft: Raft,
    pub(super) shared: Arc<Shared>,
    pub(super) log: Log,
    /// Connections to the other masters.
    pub(super) pool: Arc<Pool>,
    /// Sends appends, and knows their answers.
    pub(super) peers: Arc<Peers>,
    /// Wall clocks of the other masters.
    pub(super) clocks: Arc<Clocks>,
    pub(super) steady: mooseng_core::seam::Mutex<super::steady::Steady>,
    /// What the leader has confirmed to this node.
    pub(super) following: Following,
    /// How many regions may elect a leader before this node stands.
    pub(super) turn: AtomicU32,
    /// One permit for each entry that may be in flight.
    pub(super) slots: Arc<Semaphore>,
    pub(super) receiving: Mutex<Receiving>,
    /// Locked while this node changes the membership.
    pub(super) changing: Mutex<()>,
    pub(super) proposals: mpsc::Sender<Waiting>,
    pub(super) reads: mpsc::Sender<Reader>,
    pub(super) fatal: FatalHook,
    /// State of the disk's free space.
    pub(super) space: Arc<SpaceState>,
    pub(super) copies: Copies,
    /// How long the last entry of this leader took until it was applied.
    pub(super) last_commit_ms: AtomicU64,
    /// An administrator has ended the hold of the upgrade, so it is not adopted again.
    pub(super) is_finalized: AtomicBool,
    pub(super) stopping: AtomicBool,
}

impl Core {
    /// The leader that this node knows, and its address.
    pub fn leader(&self) -> Option<(NodeId, String)> {
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        self.with_address(leader)
    }

    /// As [`Core::leader`], but also a leader that openraft does not know yet. It learns nothing while
    /// the log waits for the disk.
    pub fn latest_leader(&self) -> Option<(NodeId, String)> {
        let heard = self.peers.contact.highest_vote();
        let is_news = heard.committed && heard > self.raft.metrics().borrow_watched().vote;
        if guard!(WAITING_MASTER_DENIES_LEADER, is_news) {
            return self.with_address(heard.leader_id.node_id);
        }
        self.leader()
    }

    fn with_address(&self, node: u64) -> Option<(NodeId, String)> {
        let members = self.membership();
        let master = members.membership().get_node(&node)?;
        Some((NodeId(node), self.pool.trust().routes().master(node, &master.address)))
    }

    /// The refusal of a proposal or read by a node that does not lead. It names the leader if
    /// another node is known to lead.
    pub(super) fn not_leader(&self) -> ProposeError {
        let other = self.leader().filter(|(node, _)| *node != self.node);
        ProposeError::NotLeader(other.map(|(_, address)| address))
    }

    /// Whether this node leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Whether this master's tables are corrupt, so that it must answer nothing from them (invariant
    /// C4).
    pub fn is_quarantined(&self) -> bool {
        self.shared.integrity.is_quarantined()
    }

    /// A read of the tables has failed. Damage quarantines this master, and any other error ends it.
    pub fn tables_failed(&self, error: &TableError) {
        if !self.shared.quarantine_for(error) {
            (self.fatal)(&format!("metadata database: {error}"));
        }
    }

    /// Ends this master, and reports why.
    pub(super) fn fail(&self, why: &str) {
        self.shared.stop_checkpoints();
        if !self.stopping.swap(true, Ordering::Relaxed) {
            let line = format!("master {} is stopping: {why}", self.node.0);
            tracing::error!("{line}");
            (self.fatal)(&line);
        }
    }

    pub fn term(&self) -> Term {
        Term(self.raft.metrics().borrow_watched().current_term)
    }

    /// The last entry applied; 0 before the first.
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.shared.lock().last.map_or(0, |id| id.index + 1))
    }

    /// The latest membership in the log, which applies even before it is committed.
    pub(super) fn membership(&self) -> Arc<Members> {
        self.raft.metrics().borrow_watched().membership_config.clone()
    }

    /// Number of voters in the current membership.
    pub(super) fn voters(&self) -> usize {
        self.membership().voter_ids().count()
    }

    pub(super) fn voter_ids(&self) -> Vec<u64> {
        self.membership().voter_ids().collect()
    }

    /// Ids of the voters other than this node.
    pub(super) fn other_voters(&self) -> Vec<u64> {
        self.voter_ids().into_iter().filter(|id| *id != self.node.0).collect()
    }

    /// Whether the membership is joint, as while one of three voters is replaced. A commit then needs a
    /// majority of the old voters and one of the new voters.
    pub fn is_between_memberships(&self) -> bool {
        let config = self.membership();
        config.membership().get_joint_config().len() > 1
    }

    /// Least number of masters that must store an entry before it is committed. For a joint
    /// membership this is the larger of the two majorities.
    pub fn quorum(&self) -> usize {
        let config = self.membership();
        let majorities = config.membership().get_joint_config().iter().map(|set| set.len() / 2 + 1);
        majorities.max().unwrap_or(1)
    }

    pub fn members(&self) -> Vec<Member> {
        let config = self.membership();
        let membership = config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let member = |(id, master): (&u64, &super::types::Master)| Member {
            node: NodeId(*id),
            address: self.pool.trust().routes().master(*id, &master.address),
            listed: master.address.clone(),
            incarnation: master.incarnation,
            voter: voters.contains(id),
        };
        membership.nodes().map(member).collect()
    }

    /// The log index from which the current membership applies.
    pub fn members_since(&self) -> LogIndex {
        let config = self.membership();
        LogIndex(config.log_id().map_or(0, |id| id.index + 1))
    }

    /// Proposes a command and waits until this node has applied it. Returns term and index of its
    /// log entry, and its outcome.
    pub async fn propose(&self, proposal: pb::Proposal) -> Result<Done, ProposeError> {
        if !self.is_leader() || self.is_quarantined() {
            return Err(self.not_leader());
        }
        if self.may_be_repeat(&proposal)
            && let Some(done) = Box::pin(self.outcome_of_repeat(&proposal)).await
        {
            return Ok(done);
        }
        if fault!("raft: queue full") {
            return Err(ProposeError::Busy);
        }
        let (answer, done) = oneshot::channel();
        let queued = self.proposals.try_send(Waiting { proposal, answer });
        queued.map_err(|_| ProposeError::Busy)?;
        match tokio::time::timeout(PROPOSE_DEADLINE, done).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(ProposeError::Unknown("this master is shutting down".to_owned())),
            Err(_) => Err(ProposeError::Deadline),
        }
    }

    /// Whether a second entry in flight pays: there are other voters, and a majority is near.
    /// openraft sends one append at a time, so with a far majority the second entry only makes
    /// proposals wait for one more round trip. On a slow disk it makes them wait for one more sync.
    pub(super) fn overlaps_entries(&self) -> bool {
        let is_near = |id| {
            self.peers.contact.round_trip(id).is_none_or(|time| {
                !guard!(TWO_IN_FLIGHT_TO_FAR_MAJORITY, time > self.limits.heartbeat / 10)
            })
        };
        let members = self.membership();
        let is_quick = self.log.pace.usual() <= SLOW_SYNC;
        self.voters() > 1 && is_quick && super::contact::is_majority(&members, is_near)
    }

    /// The disk space that log and tables need.
    pub(super) fn needs(&self) -> SpaceNeeds {
        let log_is_low = self.log_is_low();
        let inner = self.shared.lock();
        let db = inner.machine.db();
        SpaceNeeds {
            log_is_low,
            tables_lack_space: self.shared.checkpoint_lacks_space.load(Ordering::Relaxed)
                || db.is_discarded(),
            checkpoint_bytes: db.least_checkpoint_bytes(),
            pending_bytes: db.pending_checkpoint_bytes(),
            promised_bytes: self.space.promised_bytes(),
        }
    }

    /// Holds proposals back until a checkpoint is written (invariant C3) if the changed rows take
    /// too much memory, or if the checkpoint of still more rows might not fit on the disk.
    ///
    /// While space is low, the leader proposes only commands that free space. The second reason
    /// does not hold them back as long as the log has another segment: on a disk without room for
    /// any checkpoint they are the only way to make room.
    pub(super) async fn wait_for_room(&self) {
        loop {
            let finished = self.shared.finished.notified();
            let full = self.shared.overlay_bytes() >= self.limits.overlay_bytes_max;
            if !full && (!self.is_checkpoint_urgent() || self.space.is_low() && !self.log_is_low())
                || self.is_quarantined()
            {
                return;
            }
            mark!("raft: proposals wait for a checkpoint");
            self.shared.wanted.notify_one();
            let _ = tokio::time::timeout(self.limits.heartbeat, finished).await;
        }
    }

    pub(super) fn log_is_low(&self) -> bool {
        self.log.with_wal(|wal| wal.space_is_low())
    }

    pub(super) fn is_checkpoint_urgent(&self) -> bool {
        self.shared.lock().machine.db().is_checkpoint_urgent()
    }
}

/// Ends this node when openraft's core ends, and reports why.
pub async fn watch(core: Arc<Core>) {
    let mut metrics = core.raft.metrics();
    let why = loop {
        let changed = metrics.changed().await;
        match &metrics.borrow_watched().running_state {
            Err(error) => break error.to_string(),
            Ok(()) if changed.is_err() => break "openraft panicked".to_owned(),
            Ok(()) => {}
        }
    };
    core.fail(&why);
}

/// Measures the disk again and again while it is slow and idle.
pub async fn measure(core: Arc<Core>) {
    loop {
        tokio::time::sleep(core.limits.election_max).await;
        core.log.measure_if_due().await;
    }
}
