//! A master goes on alone when the majority of its group is gone for good (invariant R4).
//!
//! It takes a new number and a new incarnation, and begins a new epoch as the only member of the
//! group. The other masters have another history from then on. They stop as soon as they learn of
//! the epoch, and do not start again.

use super::superblock::{self, IdentityError};
use super::survey;
use crate::{MasterConfig, Shared, StartError, enter, raft_config};
use mooseng_core::ids::{NodeId, Uuid};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Disk};
use mooseng_core::{guard, mark, pb, trust};
use mooseng_namespace::tables::Masters;
use mooseng_raft::{Member, RaftNode};
use mooseng_tables::{Read, TableError};
use mooseng_wire::{Pool, Refusal, RefusalCode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Why a master does not go on alone: one line that names the remedy. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum AloneError {
    /// The master does not start at all.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The group can work without this step.
    #[error(
        "{answering} of the {voters} voters are reachable, including this one, which is a quorum: \
         start this master without --alone"
    )]
    Majority {
        /// Voters that answer.
        answering: usize,
        /// All voters.
        voters: usize,
    },
    /// Another master has taken this step already.
    #[error(
        "quorum was forced on the master at {0}: start this master in an empty directory \
         with --join"
    )]
    Later(String),
    /// The master has never received the cluster's state.
    #[error("this master has no cluster metadata yet: use --alone on another master")]
    Empty,
    /// The administrator has not named what is lost.
    #[error(
        "--alone abandons all other masters and anything they committed after entry {last}{ahead}: \
         to confirm, specify the lost regions: --alone={}", lost.join(",")
    )]
    Unconfirmed {
        /// The regions of the masters that do not answer; for a master without one, its number.
        lost: Vec<String>,
        /// The last entry of this master's log.
        last: u64,
        /// Names a master that answers and has a longer log; otherwise empty.
        ahead: String,
    },
}

impl From<IdentityError> for AloneError {
    fn from(error: IdentityError) -> AloneError {
        AloneError::Start(error.into())
    }
}

impl From<TableError> for AloneError {
    fn from(error: TableError) -> AloneError {
        AloneError::Start(StartError::Raft(error.into()))
    }
}

/// Changes the data directory of a stopped master, so that it is the only member of its group from
/// its next start on. `lost` must name the regions of the masters that do not answer.
///
/// Returns the word by which other processes can be told to follow this master
/// ([`Admission::survivor`]), if the cluster has an identity.
///
/// [`Admission::survivor`]: mooseng_admission::Admission::survivor
pub fn go_alone<'a>(
    config: &'a MasterConfig,
    disk: &'a Arc<dyn Disk>,
    lost: &'a [String],
) -> mooseng_core::seam::BoxFuture<'a, Result<Option<String>, AloneError>> {
    Box::pin(leave_group(config, disk, lost))
}

async fn leave_group(
    config: &MasterConfig,
    disk: &Arc<dyn Disk>,
    lost: &[String],
) -> Result<Option<String>, AloneError> {
    let _lock = superblock::lock(disk)?;
    let member = superblock::load(disk, &MasterConfig { join: Vec::new(), ..config.clone() })?;
    let cluster =
        Uuid::from_bytes(&member.cluster).filter(|_| !member.set_aside).ok_or(AloneError::Empty)?;
    let (pool, _keeping) = enter(config, disk, &member).await?;
    let incarnation = superblock::incarnation(disk, &member)?;
    let raft_config = raft_config(config, &member, cluster, incarnation, disk);
    let raft = RaftNode::start(raft_config, pool.clone()).await.map_err(StartError::Raft)?;
    let vetted = vet(config, &raft, &pool, lost).await;
    raft.shutdown().await;
    // If two masters take this step without reaching each other, their epochs and ids still differ.
    let epoch = member.epoch + 1 + vetted?;
    let alone = pb::MasterSuperblock {
        node: mooseng_namespace::first_id(epoch),
        incarnation: seam::rng::random_uuid().bytes(),
        rules: member.rules.max(Feature::Regions.since()),
        epoch,
        began_epoch: true,
        cluster: member.cluster,
        address: member.address,
        ..Default::default()
    };
    superblock::store(disk, &alone)?;
    let own = pool.trust().credential();
    Ok(own.roster().enforced.then(|| trust::short(&own.key())))
}

/// Checks that the step is necessary and confirmed. Returns this master's place among the members.
async fn vet(
    config: &MasterConfig,
    raft: &RaftNode,
    pool: &Arc<Pool>,
    named: &[String],
) -> Result<u64, AloneError> {
    let members = await_members(raft, config.limits.heartbeat).await;
    if members.is_empty() || mooseng_namespace::cluster(&raft.view())?.is_none() {
        return Err(AloneError::Empty);
    }

    let deadline = config.limits.connect_deadline * 2;
    let mut answering = BTreeSet::from([raft.node()]);
    // The second attempt is for a master that was just starting, or a lost packet.
    for _ in 0..2 {
        let silent = members.iter().filter(|member| !answering.contains(&member.node));
        let asked =
            silent.map(async |member| (member, pool.identify(&member.address, deadline).await));
        for (member, peer) in futures_util::future::join_all(asked.collect::<Vec<_>>()).await {
            let Ok(node) = peer.map(|peer| peer.identity.node) else { continue };
            if node >= mooseng_namespace::first_id(raft.epoch() + 1) {
                return Err(AloneError::Later(member.address.clone()));
            }
            answering.extend((node == member.node.get()).then_some(member.node));
        }
    }
    let (here, gone): (Vec<Member>, Vec<Member>) =
        members.iter().cloned().partition(|member| answering.contains(&member.node));
    let votes = |some: &[Member]| some.iter().filter(|member| member.voter).count();
    if votes(&here) > votes(&gone) && !raft.is_between_memberships() || votes(&gone) == 0 {
        return Err(AloneError::Majority { answering: votes(&here), voters: votes(&members) });
    }
    let lost = gone.iter().map(|member| region_name(raft, member.node));
    let lost = lost.collect::<Result<BTreeSet<String>, _>>()?;
    if lost != named.iter().cloned().collect() {
        let last = raft.leader_reply().last_index;
        let others: Vec<Member> =
            here.into_iter().filter(|other| other.node != raft.node()).collect();
        let answers = survey::survey(pool, &others, deadline).await;
        let longer = answers.iter().find(|(_, answer)| answer.last_index > last);
        let ahead = longer
            .map(|(node, answer)| format!(" ({node} has entries up to {})", answer.last_index));
        let lost = lost.into_iter().collect();
        let ahead = ahead.unwrap_or_default();
        return Err(AloneError::Unconfirmed { lost, last, ahead });
    }
    Ok(members.iter().take_while(|member| member.node < raft.node()).count() as u64)
}

/// The members of the group; none if this master has no state. openraft shows them only when its core has
/// run, which a slow disk delays.
async fn await_members(raft: &RaftNode, pause: Duration) -> Vec<Member> {
    const ATTEMPTS: u32 = 200;

    for _ in 0..ATTEMPTS {
        tokio::time::sleep(pause).await;
        if !raft.members().is_empty() || raft.applied().get() == 0 {
            break;
        }
    }
    raft.members()
}

/// The region of a master, or its number if it has none.
fn region_name(raft: &RaftNode, node: NodeId) -> Result<String, TableError> {
    let region = raft.view().get::<Masters>(&node)?.unwrap_or_default().region;
    Ok(if region.is_empty() { node.to_string() } else { region })
}

/// Sends a client elsewhere that knows of a later epoch than this master's.
pub(crate) fn vet_epoch(shared: &Shared, known: u64) -> Result<(), Refusal> {
    if known > shared.raft.epoch() { Err(Refusal::new(RefusalCode::NotLeader, "")) } else { Ok(()) }
}

/// Ends this master if a master of a later epoch has refused it, or has shown it a roster.
pub(crate) async fn stop_if_superseded(shared: &Shared) {
    let shown = shared.pool.trust().credential().roster().epoch();
    if guard!(EPOCHS_EXCHANGE_ENTRIES, shared.raft.is_superseded() || shown > shared.raft.epoch()) {
        give_way(shared).await;
    }
}

/// Ends this master for good, because another one has begun a later epoch.
pub(crate) async fn give_way(shared: &Shared) {
    mark!("master of an earlier epoch stops");
    // Without the note the next start learns the same again.
    let _ = shared.superblock.note(|member| member.superseded = true).await;
    (shared.fatal)(&shared.superblock.superseded().to_string());
}
