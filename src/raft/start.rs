//! The steps and checks of a node's start.

use super::log::Log;
use super::machine::{Applier, Shared};
use super::quarantine::{self, Suspicion};
use super::types::{Master, Membership, Raft};
use super::{RaftConfig, StartError, TABLES, rebuild};
use mooseng_core::ids::{LogIndex, NodeId, Term};
use mooseng_core::{guard, mark, pb, seam};
use mooseng_namespace::Namespace;
use mooseng_tables::Db;
use mooseng_wal::Wal;
use mooseng_wire::Pool;
use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The remedy for a master that may have lost votes or entries that it acknowledged.
const REPLACE: &str = "remove this master from the cluster and start a new one in an empty \
    directory with --join; a cluster's only master can continue only from an earlier copy of its \
    whole directory, which loses all later changes";
const ROLLED_BACK: &str = "an older copy of the log or the metadata database was restored";

/// Invariant B4: an empty directory never starts under an existing id.
pub fn check_present(config: &RaftConfig) -> Result<(), StartError> {
    let found = mooseng_wal::inspect(&*config.disk)?;
    if guard!(WIPED_MASTER_KEEPS_NUMBER, found.live.is_empty()) {
        mark!("raft: empty directory refused");
        return Err(StartError::Lost(format!(
            "{} belongs to master {} but contains no log: its votes and log entries are lost; \
             {REPLACE}",
            config.disk.describe(),
            config.node.0,
        )));
    }
    Ok(())
}

/// The tables, and the description of their checkpoint.
type Tables = (Namespace, Option<pb::CheckpointMeta>);

/// What [`open_tables`] has found.
pub struct Opened {
    pub machine: Namespace,
    pub checkpoint: Option<pb::CheckpointMeta>,
    /// What is left of the last process's findings.
    pub suspicion: Option<Suspicion>,
    /// The damage for which the tables were replaced.
    pub repaired: Option<String>,
}

/// Opens the tables. If they are damaged, or lack entries that the log no longer has, a copy from
/// another master replaces them.
pub async fn open_tables(
    config: &RaftConfig,
    pool: &Arc<Pool>,
    wal: &mut Wal,
) -> Result<Opened, StartError> {
    if let Some((machine, checkpoint)) = open_discarded(config, wal) {
        return Ok(Opened { machine, checkpoint, suspicion: None, repaired: None });
    }

    let mut suspicion = Suspicion::examine(config).await;
    let mut opened = open_fitting(config, wal);
    seam::settle().await;

    let mut repaired = None;
    if let Some(error) = opened.as_ref().err().filter(|error| error.is_damage()) {
        tracing::warn!("{error}");
        match rebuild::at_start(config, pool, wal).await {
            Ok(()) => {
                tracing::warn!("rebuilt the metadata from another master");
                repaired = Some(match error {
                    StartError::Tables(error) => error.finding(),
                    _ => "the metadata database was missing or older than the log".to_owned(),
                });
                quarantine::remove_marker(&*config.disk);
                suspicion = None;
                opened = open_fitting(config, wal);
            }
            Err(obstacle) => tracing::debug!(%obstacle, "the tables were not rebuilt"),
        }
    }
    let (machine, checkpoint) = opened?;
    check_log_not_rolled_back(config, wal, checkpoint.as_ref())?;
    Ok(Opened { machine, checkpoint, suspicion, repaired })
}

/// The tables of a master that has discarded them (invariant C6), if its log goes on where their note
/// ends. A master that began its epoch can get a copy only of a state from that epoch.
fn open_discarded(config: &RaftConfig, wal: &Wal) -> Option<Tables> {
    let (db, note) = Db::open_discarded(config.disk.clone(), TABLES, &config.limits)?;
    let in_log = index_of(wal.purged())..=index_of(wal.last());
    let epoch = Term(note.last_applied?.term).epoch();
    let has_source = !config.began_epoch || epoch == config.epoch;
    let is_usable = in_log.contains(&last_applied(Some(&note))) && has_source;
    guard!(DISCARD_IS_TAKEN_FOR_DAMAGE, is_usable)
        .then(|| (Namespace::new(db, config.limits.clone()), Some(note)))
}

fn last_applied(checkpoint: Option<&pb::CheckpointMeta>) -> u64 {
    checkpoint.and_then(|meta| meta.last_applied).map_or(0, |id| id.index)
}

fn index_of(id: Option<mooseng_wal::LogId>) -> u64 {
    id.map_or(0, |id| id.index.0)
}

/// Invariant B4: the log must begin right after the checkpoint, or earlier.
fn open_fitting(config: &RaftConfig, wal: &Wal) -> Result<Tables, StartError> {
    let (db, checkpoint) = Db::open(config.disk.clone(), TABLES, &config.limits)?;
    let machine = Namespace::new(db, config.limits.clone());
    machine.rules()?;

    let (applied, purged) = (last_applied(checkpoint.as_ref()), index_of(wal.purged()));
    if applied < purged {
        if checkpoint.is_none() {
            return Err(StartError::Lost(format!(
                "{}: the metadata database is missing, and the log starts after entry {purged}; start \
                 the other masters, so that this one can copy it; if that fails, {REPLACE}",
                config.disk.describe(),
            )));
        }
        return Err(StartError::Lost(format!(
            "{}: the metadata database is at entry {applied}, but the log starts after entry \
             {purged}; {ROLLED_BACK}: {REPLACE}",
            config.disk.describe(),
        )));
    }
    Ok((machine, checkpoint))
}

/// Invariant B4: if the log ends before the checkpoint, an older copy of it was restored, unless it
/// announces the snapshot that has replaced the tables. The log then goes on after that snapshot.
fn check_log_not_rolled_back(
    config: &RaftConfig,
    wal: &mut Wal,
    checkpoint: Option<&pb::CheckpointMeta>,
) -> Result<(), StartError> {
    let (applied, last) = (last_applied(checkpoint), index_of(wal.last()));
    if applied <= last {
        return Ok(());
    }
    if applied > index_of(wal.installing()) {
        return Err(StartError::Lost(format!(
            "{}: the log ends at {last}, before the checkpoint at {applied}; {ROLLED_BACK}: \
             {REPLACE}",
            config.disk.describe(),
        )));
    }

    if let Some(pb::RaftLogId { term, node, index }) = checkpoint.and_then(|it| it.last_applied) {
        wal.purge(mooseng_wal::LogId {
            term: Term(term),
            node: NodeId(node),
            index: LogIndex(index),
        })?;
    }
    Ok(())
}

/// Invariant B4: this must be the directory with which this node joined the group. A single voter
/// may have got a new superblock, because no other master can give it back its state.
pub async fn check_membership(config: &RaftConfig, raft: &Raft) -> Result<(), StartError> {
    let node = config.node.0;
    let incarnation = config.incarnation;
    // openraft's metrics show no members until its core runs, so the core is asked.
    let asked = raft.with_raft_state(move |state| {
        let members = state.membership_state.effective();
        let joined_as = members.get_node(&node).map(|member| member.incarnation);
        members.voter_ids().any(|id| id != node) && joined_as.is_some_and(|id| id != incarnation)
    });
    // If the core has ended, `core::watch` reports why.
    let is_other_directory = asked.await.unwrap_or(false);
    if !is_other_directory {
        return Ok(());
    }
    let dir = config.disk.describe();
    Err(StartError::Identity(format!(
        "{dir} is not the directory that master {node} joined with; {REPLACE}"
    )))
}

/// The last membership in the tables or the log.
pub async fn last_members(log: &Log, shared: &Arc<Shared>) -> Result<Membership, StartError> {
    let mut log = log.clone();
    let mut applier =
        Applier { shared: shared.clone(), log: log.clone(), rehearsal: Default::default() };
    let members = openraft::StorageHelper::new(&mut log, &mut applier).get_membership().await;
    let members = members.map_err(|error| start_error(shared, error.to_string()))?;
    Ok(members.effective().membership().clone())
}

/// The error for a node whose openraft did not start because of `why`. Damage to the tables, if
/// some was found, is the cause of that.
pub fn start_error(shared: &Shared, why: String) -> StartError {
    let corruption = shared.lock().machine.db().corruption();
    corruption.map_or(StartError::Raft(why), |what| StartError::Lost(format!("{what}; {REPLACE}")))
}

/// Creates a group with this node as its only member, if that is configured and the log is empty.
pub async fn create_group(config: &RaftConfig, raft: &Raft) -> Result<(), StartError> {
    let failed = |e: &dyn std::fmt::Display| StartError::Raft(e.to_string());
    if !config.bootstrap || raft.is_initialized().await.map_err(|e| failed(&e))? {
        return Ok(());
    }
    let master = Master { address: config.address.clone(), incarnation: config.incarnation };
    let members = BTreeMap::from([(config.node.0, master)]);
    raft.initialize(members).await.map_err(|e| failed(&e))
}

pub fn openraft_config(config: &RaftConfig) -> Result<Config, StartError> {
    let limits = &config.limits;
    let ms =
        |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let promise_ms = ms(limits.promise());
    let openraft = Config {
        cluster_name: config.cluster.to_string(),
        // openraft accepts entries only for the time of a promise after its last heartbeat.
        heartbeat_interval: ms(limits.heartbeat).min(promise_ms / 2).max(1),
        // The module `elections` decides when a master stands, and when a removed leader resigns.
        enable_elect: false,
        enable_leader_restore: Some(false),
        removed_leader_step_down: StepDownPolicy::Never,
        election_timeout_min: promise_ms.saturating_sub(1),
        // For so long after a leader's call openraft refuses votes.
        election_timeout_max: promise_ms,
        // Otherwise an entry would leave for the followers only after the sync of the next one.
        broadcast_submitted_on_append: Some(true),
        max_payload_entries: 256,
        snapshot_policy: SnapshotPolicy::Never,
        // openraft must never purge the log by itself, because the module `purge` decides that.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        ..Config::default()
    };
    openraft.validate().map_err(|error| StartError::Raft(error.to_string()))
}
