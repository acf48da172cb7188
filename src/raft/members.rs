//! Masters join and leave at run time. A new master gets a node id through the log, follows as a
//! learner, and becomes a voter when it has caught up and, in a cluster with an identity, an
//! administrator has said so. An **observer** stays a learner.
//!
//! **A damaged master** joins again as a new member: with a new id and an empty log, but at its old
//! address. A single change of the membership later makes the new id a voter and removes the old
//! one.

use super::ProposeError;
use super::core::Core;
use super::propose::is_lease_expired;
use super::types::{Master, Types};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{LogIndex, NodeId, Uuid};
use mooseng_core::limits::Limits;
use mooseng_core::posix::Feature;
use mooseng_core::trust::Stage;
use mooseng_core::{fault, guard, mark, pb, seam};
use mooseng_namespace::tables::Masters;
use mooseng_tables::Read;
use mooseng_wire::{CallError, Pool, RefusalCode, calls};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::rt::WatchReceiver;
use openraft::{ChangeMembers, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

/// A learner that is at most this many entries behind becomes a voter.
const CAUGHT_UP_ENTRIES: u64 = 64;
/// Longest wait for a change of the membership.
const CHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// Calls of [`join`] that begin with the same master. A master that does not lead names the leader
/// for the next call.
const CALLS_PER_MASTER: u32 = 3;

type Changed = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>;

/// A member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// Where the member is now, as far as this master knows.
    pub address: String,
    /// Its address in the membership. Empty if another member has moved there.
    pub listed: String,
    pub incarnation: Uuid,
    /// Whether it votes. A learner does not vote yet.
    pub voter: bool,
}

impl super::RaftNode {
    /// The last committed entry that `node` is known to have had; 0 if this master knows of none. A
    /// leader knows what its followers have acknowledged in this term, and a follower that its
    /// leader has all committed entries.
    pub fn acknowledged_by(&self, node: NodeId) -> LogIndex {
        let is_leader = self.leader().is_some_and(|(leader, _)| leader == node);
        if guard!(OLD_COPY_OF_LEADER_ACCEPTED, is_leader) {
            return self.applied();
        }
        let metrics = self.core.raft.metrics();
        let matched =
            metrics.borrow_watched().replication.as_ref().and_then(|all| *all.get(&node.0)?);
        LogIndex(matched.map_or(0, |id| id.index + 1)).min(self.applied())
    }
}

/// What a new master learns when it joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    pub node: NodeId,
    pub cluster: Uuid,
    /// The epoch of the group (invariant R4).
    pub epoch: u64,
}

/// Why a new master is not in the group.
#[derive(Debug, thiserror::Error)]
pub enum NotJoined {
    /// It would replace a member, and no administrator has asked for that.
    #[error("{0}")]
    AddressTaken(String),
    /// Another attempt may succeed.
    #[error("no master accepted the join request: {0}")]
    Failed(String),
}

/// Asks the masters, one after another, to add this new one. Call this before
/// [`super::RaftNode::start`]. After a failure call it again with the same incarnation, which gets
/// the same id. The caller must store the incarnation that the request has in the end.
pub async fn join(
    pool: &Arc<Pool>,
    masters: &[String],
    request: &mut pb::JoinRequest,
    limits: &Limits,
) -> Result<Joined, NotJoined> {
    // An older leader would give an observer a vote.
    let rules = if request.observer { Feature::Regions.since() } else { 0 };
    let mut last_error = "no master address is known".to_owned();
    let mut backoff = Backoff::constant(limits.retry_pause_max);
    for master in masters {
        let mut target = master.clone();
        for _ in 0..CALLS_PER_MASTER {
            let deadline = CHANGE_DEADLINE;
            let call =
                pool.call_knowing::<calls::Join>(&target, rules, request, Vec::new(), deadline);
            match call.await {
                Ok((reply, _)) if reply.errno == Errno::EPERM.get() => {
                    return Err(NotJoined::AddressTaken(reply.error));
                }
                Ok((reply, _)) => match Uuid::from_bytes(&reply.cluster) {
                    Some(cluster) if reply.errno == 0 && reply.node != 0 => {
                        return Ok(Joined {
                            node: NodeId(reply.node),
                            cluster,
                            epoch: reply.epoch,
                        });
                    }
                    _ => {
                        // An earlier request, whose reply was lost, has got a number before this
                        // master had its key.
                        if guard!(JOIN_KEEPS_TAKEN_INCARNATION, reply.errno == Errno::EEXIST.get())
                        {
                            request.incarnation = seam::rng::random_uuid().bytes();
                        }
                        last_error = format!("{target}: {}", reply.error);
                    }
                },
                Err(CallError::Refused(refusal))
                    if refusal.code == RefusalCode::NotLeader && !refusal.message.is_empty() =>
                {
                    target = refusal.message;
                    continue;
                }
                Err(error) => last_error = format!("{target}: {error}"),
            }
            backoff.wait().await;
        }
    }
    Err(NotJoined::Failed(last_error))
}

/// Registers a master in the log and adds it to the group as a learner. The same incarnation gets
/// the same id again, or `None` if it has got its id with another key or without one.
pub async fn add(
    core: &Core,
    address: String,
    incarnation: Uuid,
    key: bytes::Bytes,
    observer: bool,
) -> Result<Option<NodeId>, ProposeError> {
    // Only the first master's disk holds the settings of the new cluster. No other master may lead
    // before they are in the log.
    if !is_founded(core)? {
        mark!("raft: a master is to join a cluster that is being founded");
        return Err(ProposeError::Refused("the cluster is being created: try again".to_owned()));
    }
    if observer && !Feature::Regions.is_in(core.shared.rules()) {
        let why = "some masters do not support observers: upgrade them";
        return Err(ProposeError::Refused(why.to_owned()));
    }
    let command = pb::RegisterMasterCmd {
        incarnation: incarnation.bytes(),
        address: address.clone(),
        node: 0,
        key,
        observer,
    };
    let kind = Some(pb::proposal::Kind::RegisterMaster(command));
    let (_, _, outcome) = core.propose(pb::Proposal { kind }).await?;
    let node = match outcome.kind {
        Some(pb::outcome::Kind::Id(id)) if outcome.errno == 0 => NodeId(id),
        _ if outcome.errno == Errno::EEXIST.get() => return Ok(None),
        _ => return Err(ProposeError::Unknown(format!("not registered: errno {}", outcome.errno))),
    };
    let known = core.members().into_iter().any(|member| member.node == node);
    if !known {
        let master = Master { address, incarnation };
        let nodes = BTreeMap::from([(node.0, master)]);
        change(core, || core.raft.change_membership(ChangeMembers::AddNodes(nodes.clone()), true))
            .await?;
    }
    Ok(Some(node))
}

fn is_founded(core: &Core) -> Result<bool, ProposeError> {
    let view = core.shared.lock().machine.db().view();
    let founded =
        mooseng_namespace::cluster(&view).map_err(|e| ProposeError::Refused(e.to_string()))?;
    Ok(founded.is_some())
}

/// Removes a master from the group. Its id is never reused.
pub async fn remove(core: &Core, node: NodeId) -> Result<(), ProposeError> {
    if !core.members().iter().any(|member| member.node == node) {
        return Ok(());
    }

    // Another change may come first, so the removal is checked when its turn has come.
    let is_checked_in_turn = guard!(REMOVAL_CHECKED_TOO_EARLY, true);
    if !is_checked_in_turn {
        check_removal(core, node).await?;
    }
    let check =
        || async { if is_checked_in_turn { check_removal(core, node).await } else { Ok(()) } };
    let ids = BTreeSet::from([node.0]);
    change_checked(core, check, || {
        let removal = if core.members().iter().any(|it| it.node == node && it.voter) {
            ChangeMembers::RemoveVoters(ids.clone())
        } else {
            ChangeMembers::RemoveNodes(ids.clone())
        };
        core.raft.change_membership(removal, false)
    })
    .await
}

/// Refuses to remove a voter unless a majority of the present voters answers, and also a majority of
/// the remaining ones. Otherwise the change could neither be committed nor taken back.
async fn check_removal(core: &Core, node: NodeId) -> Result<(), ProposeError> {
    // After an interrupted change there are two sets of voters, and the removal applies to the newer.
    let config = core.membership();
    let present = config.membership().get_joint_config();
    let mut left = present.last().cloned().unwrap_or_default();

    if left.remove(&node.0) {
        if left.is_empty() {
            return Err(ProposeError::Refused("the last voter cannot be removed".to_owned()));
        }
        present.iter().chain([&left]).try_for_each(|voters| check_majority(core, voters))?;
    }
    core.pass_hold_on(node).await
}

fn check_majority(core: &Core, voters: &BTreeSet<u64>) -> Result<(), ProposeError> {
    let within = core.limits.election_max * 3;
    let answers = |node: &&u64| **node == core.node.0 || core.clocks.has_answered(**node, within);
    let silent = voters.len() - voters.iter().filter(answers).count();
    if silent * 2 >= voters.len() {
        return Err(ProposeError::Refused(format!(
            "{silent} of {} voters are unreachable, so no change can be committed: start them",
            voters.len()
        )));
    }
    Ok(())
}

/// Makes one change of the membership at a time. Tries again while openraft is still committing an
/// earlier one or the first entry of the term, or waits for a heartbeat.
async fn change<F: Future<Output = Changed>>(
    core: &Core,
    begin: impl Fn() -> F,
) -> Result<(), ProposeError> {
    change_checked(core, || std::future::ready(Ok(())), begin).await
}

/// [`change`] with a `check` right before each attempt, while no other change can begin.
async fn change_checked<
    C: Future<Output = Result<(), ProposeError>>,
    F: Future<Output = Changed>,
>(
    core: &Core,
    check: impl Fn() -> C,
    begin: impl Fn() -> F,
) -> Result<(), ProposeError> {
    let work = async {
        let _alone = core.changing.lock().await;
        let mut backoff = Backoff::constant(core.limits.heartbeat);
        loop {
            // A leader that has removed itself resigns at its next heartbeat. openraft would accept a
            // change until then, whose outcome this master might never learn.
            if core.membership().get_node(&core.node.0).is_none() {
                return Err(core.not_leader());
            }

            check().await?;
            match begin().await {
                Ok(_) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_),
                ))) => {}
                Err(RaftError::APIError(error)) if is_lease_expired(&error) => {}
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                    return Err(core.not_leader());
                }
                Err(error) => return Err(ProposeError::Unknown(error.to_string())),
            }
            backoff.wait().await;
        }
    };
    let given_up = fault!("raft: change of members given up");
    let deadline = if given_up { core.limits.heartbeat / 8 } else { CHANGE_DEADLINE };
    let result = tokio::time::timeout(deadline, work).await;
    result.unwrap_or(Err(ProposeError::Deadline))
}

/// The periodic work of the leader: removes replaced members, completes interrupted changes of the
/// membership, and turns learners that have caught up into voters. Runs until it is aborted.
pub async fn run(core: Arc<Core>) {
    loop {
        tokio::time::sleep(core.limits.heartbeat * 2).await;
        if let Some(node) = replaced_member(&core) {
            match remove(&core, node).await {
                Ok(()) => tracing::info!(
                    %node,
                    "removed a master because a newer one has its address"
                ),
                Err(error) => tracing::info!(%node, %error, "cannot remove a replaced master yet"),
            }
        }
        if is_half_changed(&core) {
            let none = BTreeSet::new();
            // Adding no voter makes openraft take the missing second step. `false` removes voters
            // of the old membership from the group: as learners they would soon become voters
            // again.
            let changed = change(&core, || {
                core.raft.change_membership(ChangeMembers::AddVoterIds(none.clone()), false)
            });
            match changed.await {
                Ok(()) => tracing::info!("completed an interrupted membership change"),
                Err(error) => {
                    tracing::info!(%error, "cannot complete the interrupted membership change yet")
                }
            }
        }
        let moved = moved_members(&core);
        if !moved.is_empty() {
            let set = || core.raft.change_membership(ChangeMembers::SetNodes(moved.clone()), false);
            match change(&core, set).await {
                Ok(()) => tracing::info!("recorded the new master addresses"),
                Err(error) => tracing::info!(%error, "cannot record the new master addresses yet"),
            }
        }
        if let Some(node) = learner_to_promote(&core) {
            let changed = change(&core, || {
                let voters = ChangeMembers::ReplaceAllVoters(voters_with(&core, node));
                core.raft.change_membership(voters, false)
            });
            match changed.await {
                Ok(()) => tracing::info!(%node, "promoted a master to voter"),
                Err(error) => tracing::info!(%node, %error, "cannot promote a master to voter yet"),
            }
        }
    }
}

/// On the leader: the members whose addresses in the membership must change (invariant B6). A
/// member at whose address another one has arrived loses it, because two members at one address
/// mean that the newer replaces the older.
fn moved_members(core: &Core) -> BTreeMap<u64, Master> {
    if !core.is_leader() || core.is_between_memberships() {
        return BTreeMap::new();
    }
    let members = core.members();
    // A master that rejoins first takes over the vote of its predecessor.
    let moves = |member: &Member| {
        member.address != member.listed && !members.iter().any(|old| is_successor(member, old))
    };
    let changed = members.iter().filter_map(|member| {
        let arrives = |other: &&Member| moves(other) && other.address == member.address;
        let address = match members.iter().rfind(arrives) {
            Some(other) if other.node == member.node => member.address.clone(),
            Some(_) => String::new(),
            None => return None,
        };
        Some((member.node.0, Master { address, incarnation: member.incarnation }))
    });
    changed.collect()
}

/// The voters after `node` has become one. It takes the place of the voter at the same address,
/// whose data is lost. If both counted as voters, even for a moment, a majority of three masters
/// would need the new one. And the whole group would stop if its machine, which has just lost a
/// disk, failed again.
fn voters_with(core: &Core, node: NodeId) -> BTreeSet<u64> {
    let config = core.membership();
    let members = config.membership();
    let address = |id: &u64| members.get_node(id).map(|master| &master.address);
    let stays = |id: &u64| address(id) != address(&node.0);
    let voters = members.get_joint_config().last().into_iter().flatten().copied();
    voters.filter(stays).chain([node.0]).collect()
}

/// Whether a change of the membership was interrupted after the first of two steps, which it needs
/// unless each old majority overlaps each new one. A leader of version 0.5.0 takes two for each change
/// of the voters. openraft takes the second step only while the caller that began the change waits for
/// it, and that caller may have ended or given up. Until the second step every commit needs a majority
/// of the old voters and one of the new voters.
fn is_half_changed(core: &Core) -> bool {
    core.is_leader() && core.changing.try_lock().is_ok() && core.is_between_memberships()
}

/// A member that can be removed because a newer member has the same address: its data directory is
/// lost. A voter is removed only when the newer member votes in its place, so that the number of
/// voters never falls.
fn replaced_member(core: &Core) -> Option<NodeId> {
    if !core.is_leader() {
        return None;
    }
    let members = core.members();
    let is_replaced = |member: &&Member| {
        let mut successors = members.iter().filter(|other| is_successor(other, member));
        successors.any(|other| other.voter || !member.voter)
    };
    members.iter().find(is_replaced).map(|member| member.node)
}

fn is_successor(other: &Member, member: &Member) -> bool {
    other.listed == member.listed && other.node > member.node && !member.listed.is_empty()
}

/// On the leader: a learner that has caught up and can become a voter.
fn learner_to_promote(core: &Core) -> Option<NodeId> {
    let members = core.members();
    let waiting = waiting_learners(core, &members);
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    if metrics.state != ServerState::Leader {
        return None;
    }
    let replication = metrics.replication.as_ref()?;
    let last = metrics.last_log_index?;
    let has_caught_up = |member: &&Member| {
        let matched = replication.get(&member.node.0).copied().flatten();
        matched.is_some_and(|matched| matched.index + CAUGHT_UP_ENTRIES >= last)
    };
    // A replaced learner does not answer any more, even if it had caught up before.
    let is_replaced = |member: &&Member| members.iter().any(|other| is_successor(other, member));
    let mut learners = members.iter().filter(|member| !member.voter && !member.listed.is_empty());
    let ready = learners.find(|member| {
        has_caught_up(member) && !is_replaced(member) && !waiting.contains(&member.node)
    });
    ready.map(|member| member.node)
}

/// Observers, and the learners that wait for `mooseng master add`. One that takes the place of a
/// voter does not wait.
fn waiting_learners(core: &Core, members: &[Member]) -> Vec<NodeId> {
    let has_identity = guard!(UNAPPROVED_MASTER_VOTES, core.pool.trust().stage() == Stage::Member);
    let waits = |member: &&Member| {
        let view = core.shared.lock().machine.db().view();
        let Ok(row) = view.get::<Masters>(&member.node) else { return true };
        let is_added = row.as_ref().is_some_and(|row| !row.waits)
            || members.iter().any(|old| old.voter && is_successor(member, old));
        row.is_some_and(|row| row.observer) || has_identity && !is_added
    };
    members.iter().filter(|member| !member.voter).filter(waits).map(|member| member.node).collect()
}
