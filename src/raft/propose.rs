//! The leader packs all waiting proposals into one log entry.

use super::ProposeError;
use super::core::{Core, PROPOSE_DEADLINE};
use super::types::{LogCommand, Types};
use futures_util::future::join_all;
use mooseng_core::ids::{LogIndex, Term};
use mooseng_core::{fault, guard, invariant, mark, maybe, pb, seam};
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, mpsc, oneshot};

/// Most log entries that are appended and not yet applied, and so the number of [`Core::slots`].
/// Unless [`Core::overlaps_entries`], an entry takes all slots: while it is written, proposals
/// gather for the next one.
pub const IN_FLIGHT_MAX: u32 = 2;

/// An entry of this many bytes is short enough for every link.
const ENTRY_BYTES_ANY_LINK: usize = 16 << 10;

/// An entry lets other tasks run at most so many times before it is closed.
const YIELDS_MAX: usize = 4;

/// Term and index of a proposal's log entry, and its outcome.
pub type Done = (Term, LogIndex, pb::Outcome);

/// Where the answer to a proposal goes.
type Answer = oneshot::Sender<Result<Done, ProposeError>>;

/// A proposal that waits to be packed into a log entry, and where its answer goes.
pub struct Waiting {
    pub proposal: pb::Proposal,
    pub answer: Answer,
}

/// Proposes what comes from the queue, until the queue is closed.
pub async fn run(core: Arc<Core>, mut queue: mpsc::Receiver<Waiting>) {
    // The proposal for which the last entry had no room.
    let mut left_over: Option<Waiting> = None;
    // The length of the last entry, which may not be in the log yet.
    let mut previous_bytes = 0;
    loop {
        let first = match left_over.take() {
            Some(waiting) => waiting,
            None => match queue.recv().await {
                Some(waiting) => waiting,
                None => return,
            },
        };
        core.wait_for_room().await;
        let slots_needed = if core.overlaps_entries() { 1 } else { IN_FLIGHT_MAX };
        let take_slots = || core.slots.clone().acquire_many_owned(slots_needed);
        let mut slots = take_slots().await;
        admit_arrived_calls(&queue).await;
        let mut bytes = first.proposal.encoded_len();
        let mut batch = vec![first];
        let mut piece = None;
        while !fault!("raft: batch cut short")
            && let Ok(waiting) = queue.try_recv()
        {
            let grown = bytes + waiting.proposal.encoded_len();
            let fits_links = grown <= ENTRY_BYTES_ANY_LINK
                || grown <= *piece.get_or_insert_with(|| piece_of_majority(&core));
            if grown > core.space.entry_bytes_max(&core.limits) || !fits_links {
                left_over = Some(waiting);
                break;
            }
            bytes = grown;
            batch.push(waiting);
        }
        if batch.iter().any(|waiting| core.may_be_repeat(&waiting.proposal)) {
            batch = Box::pin(without_repeats(&core, batch)).await;
        }
        let accepts_both = core.log.with_wal(|wal| wal.accepts([previous_bytes, bytes]) == 2);
        if guard!(SHORTAGE_FENCES_LOG, !accepts_both) {
            drop(slots);
            wait_for_segment(&core, bytes).await;
            slots = take_slots().await;
        }
        previous_bytes = bytes;
        maybe!(batch.len() > 1, "raft: proposals packed");
        let (proposals, answers): (Vec<_>, Vec<_>) = batch
            .into_iter()
            // A caller that has given up must expect either outcome, so its proposal can be
            // dropped.
            .filter(|waiting| !waiting.answer.is_closed())
            .map(|waiting| (waiting.proposal, waiting.answer))
            .unzip();
        if proposals.is_empty() {
            continue;
        }
        let rules = core.shared.rules().max(core.shared.raising.load(Ordering::Relaxed));
        let frugal = core.space_is_low();
        let (super::steady::Time { wall_ns: time_ns, skew_ns, .. }, is_set_back) = core.stamp();
        let command = pb::Command { time_ns, proposals, rules, frugal, skew_ns, is_set_back };
        write(&core, LogCommand::new(command), answers, slots).await;
    }
}

/// Passes an entry to openraft, and answers its proposals in a task. `slots` are kept until then.
async fn write(
    core: &Arc<Core>,
    entry: LogCommand,
    answers: Vec<Answer>,
    slots: Result<OwnedSemaphorePermit, AcquireError>,
) {
    let term = core.term();
    let began = seam::now();
    let command = entry.command.clone();
    let (responder, written) = OneshotResponder::new_pair();
    if core.raft.client_write_ff(entry, Some(responder)).await.is_err() {
        return answer(core, None, answers);
    }

    let core = core.clone();
    seam::spawn(async move {
        let result = outcome(&core, term, written).await;
        let is_turned_away = matches!(&result, Some(Err(error)) if is_lease_expired(error));
        if guard!(PAUSED_LEADER_FAILS_PROPOSALS, is_turned_away) {
            return queue_again(&core, &command, answers).await;
        }

        let took_ms = seam::now().since(began).as_millis() as u64;
        core.last_commit_ms.store(took_ms, Ordering::Relaxed);
        if fault!("raft: answer late") {
            tokio::time::sleep(core.limits.heartbeat / 2).await;
        }
        drop(slots);
        answer(&core, result, answers);
    });
}

/// Whether openraft has refused an entry only because it has sent no heartbeat lately, as after a
/// slow sync or a pause of the process. It has not appended that entry.
pub fn is_lease_expired(error: &ClientWriteError<Types>) -> bool {
    matches!(error, ClientWriteError::ForwardToLeader(to) if to.reason == ForwardReason::LeaseExpired)
}

/// Queues the proposals of such an entry again, after a heartbeat.
async fn queue_again(core: &Core, command: &pb::Command, answers: Vec<Answer>) {
    mark!("raft: proposals wait for a heartbeat");
    if guard!(REFUSED_ENTRY_LOSES_SET_BACK, command.is_set_back) {
        core.repeat_set_back();
    }

    // An error means that openraft's core has ended, which `core::watch` reports.
    let _ = core.raft.trigger().heartbeat().await;
    tokio::time::sleep(core.limits.heartbeat / 10).await;

    for (proposal, answer) in command.proposals.iter().cloned().zip(answers) {
        if let Err(refused) = core.proposals.try_send(Waiting { proposal, answer }) {
            let _ = refused.into_inner().answer.send(Err(ProposeError::Busy));
        }
    }
}

/// Lets the calls that have arrived queue their proposals. Network threads pass each call to this
/// thread as a task, and the scheduler would otherwise sync one proposal before it starts the next
/// task. No timer is involved, so a lone writer does not wait.
async fn admit_arrived_calls(queue: &mpsc::Receiver<Waiting>) {
    for _ in 0..YIELDS_MAX {
        let before = queue.len();
        tokio::task::yield_now().await;
        if queue.len() == before {
            return;
        }
    }
}

/// Answers the proposals that repeat one of the entries for which they have waited, and returns the
/// others.
async fn without_repeats(core: &Core, batch: Vec<Waiting>) -> Vec<Waiting> {
    let unless_repeat = |waiting: Waiting| async move {
        let Some(done) = core.outcome_of_repeat(&waiting.proposal).await else {
            return Some(waiting);
        };
        let _ = waiting.answer.send(Ok(done));
        None
    };
    join_all(Vec::from_iter(batch.into_iter().map(unless_repeat)))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Waits until the log has room for an entry of about this length, or another master leads.
async fn wait_for_segment(core: &Core, bytes: usize) {
    // The entries in flight come first.
    let all_slots = core.slots.acquire_many(IN_FLIGHT_MAX).await;
    // A handover needs all slots, and may be the only end of this wait.
    let _kept = (!guard!(FULL_LOG_BLOCKS_HANDOVER, true)).then_some(all_slots);

    while core.is_leader() && core.log.admit(&[bytes]).await == 0 {
        mark!("raft: proposals wait for a segment");
        core.shared.wanted.notify_one();
        tokio::time::sleep(core.limits.heartbeat).await;
    }
}

/// The longest piece that the links to a majority carry (invariant N2), bytes.
fn piece_of_majority(core: &Core) -> usize {
    let members = core.members();
    let others = members.iter().filter(|member| member.voter && member.node != core.node);
    let mut pieces: Vec<_> =
        others.map(|other| core.peers.piece(other.node, &other.address)).collect();
    pieces.sort_unstable();
    pieces.get(pieces.len() / 2).copied().unwrap_or(usize::MAX)
}

/// Waits for the outcome of an entry; `None` if it stays unknown. openraft answers only when this
/// node applies or discards the entry, which needs a leader that reaches it. So the wait ends when
/// this node no longer leads in `term`.
async fn outcome<E>(
    core: &Core,
    term: Term,
    written: impl Future<Output = Result<ClientWriteResult<Types>, E>>,
) -> Option<ClientWriteResult<Types>> {
    let mut written = std::pin::pin!(written);
    let give_up = seam::now() + PROPOSE_DEADLINE;
    loop {
        match tokio::time::timeout(core.limits.heartbeat, written.as_mut()).await {
            Ok(result) => return result.ok(),
            Err(_) if core.term() == term && core.is_leader() && seam::now() < give_up => {}
            Err(_) => {
                mark!("raft: fate of an entry unknown");
                return None;
            }
        }
    }
}

/// Answers the proposals of an entry.
fn answer(core: &Core, result: Option<ClientWriteResult<Types>>, answers: Vec<Answer>) {
    let failed = match result {
        // An entry has at least one proposal, so this master has not applied it.
        Some(Ok(response)) if response.data.is_empty() => {
            ProposeError::Unknown("this master's metadata is being rebuilt".to_owned())
        }
        Some(Ok(response)) => {
            let term = Term(response.log_id.leader_id.term);
            let index = LogIndex(response.log_id.index + 1);
            invariant!(response.data.len() == answers.len(), "one outcome for each proposal");
            for (outcome, answer) in response.data.into_iter().zip(answers) {
                let _ = answer.send(Ok((term, index, outcome)));
            }
            return;
        }
        // The new leader may still commit an entry that this master has discarded.
        Some(Err(
            ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_),
        )) => {
            let leader = core.leader().map_or("unknown".to_owned(), |(_, address)| address);
            ProposeError::Unknown(format!(
                "this master is no longer the leader; the leader is {leader}"
            ))
        }
        Some(Err(error)) => ProposeError::Unknown(error.to_string()),
        None => ProposeError::Unknown(
            "this master is no longer the leader, has no quorum, or is shutting down".to_owned(),
        ),
    };
    for answer in answers {
        let _ = answer.send(Err(failed.clone()));
    }
}
