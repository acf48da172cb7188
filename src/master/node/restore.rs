//! Makes a master's data directory from a backup (invariant U2). The master begins a later epoch,
//! as one that goes on alone.

use super::superblock::{self, IdentityError};
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, Credential, NodeRole, proposal::Kind};
use mooseng_core::seam::{self, Disk};
use mooseng_core::trust::{self, Trust, credential::Place, keys};
use mooseng_namespace::backup::{Backup, BackupError};
use mooseng_namespace::tables::{Authority, Parties};
use mooseng_tables::{Db, Read};
use mooseng_wire::{Identity, Pool, Role};
use std::sync::Arc;

/// The choices of an administrator who restores.
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    /// The cluster that the backup must be of.
    pub cluster: Option<Uuid>,
    /// The epoch to begin; by default the one after the backup's.
    pub epoch: Option<u64>,
    /// Keys that the cluster is to refuse from its start on, as lists show them.
    pub revoke: Vec<String>,
}

/// A data directory that is ready to start.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The epoch that its master begins.
    pub epoch: u64,
    /// The master's whole key, for the setting `survivor`; `None` if the cluster has no identity.
    pub survivor: Option<String>,
    /// The keys that the cluster admits, except those of the old masters.
    pub parties: Vec<pb::PartyRow>,
}

/// Why a backup was not restored: one line that names the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file cannot be used.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The directory cannot be used.
    #[error(transparent)]
    Directory(#[from] IdentityError),
    /// The backup is of the first cluster, and the configuration names the second.
    #[error(
        "the backup belongs to cluster {0}, not {1}: use another backup, or correct [cluster] id"
    )]
    OtherCluster(Uuid, Uuid),
    /// The cluster has not lost all its masters.
    #[error(
        "the master at {0} is still responding: if it has the cluster's metadata, `mooseng setup \
         --alone` or `mooseng-master --alone` loses less data than a restore; otherwise stop it"
    )]
    MasterAnswers(String),
    /// The epoch is not one of those from this number on.
    #[error("--epoch must be between {0} and {EPOCH_MAX}")]
    Epoch(u64),
    /// The backup does not have a key that is to be revoked.
    #[error("the backup has no identity key {0}: omit it from --revoke")]
    NoSuchKey(String),
}

/// The last epoch that ids have room for.
const EPOCH_MAX: u64 = mooseng_namespace::EPOCHS - 1;

/// Refuses a backup that should not be restored as planned. Reads the whole file, and changes
/// nothing.
pub async fn vet_restore(
    backup: &Backup,
    plan: &RestorePlan,
    limits: &Arc<Limits>,
) -> Result<(), RestoreError> {
    if let Some(wanted) = plan.cluster.filter(|wanted| *wanted != backup.cluster) {
        return Err(RestoreError::OtherCluster(backup.cluster, wanted));
    }
    let first = backup.head.epoch.saturating_add(1);
    if !(first..=EPOCH_MAX).contains(&plan.epoch.unwrap_or(first)) {
        return Err(RestoreError::Epoch(first));
    }
    backup.verify()?;
    let tool = Identity { cluster: None, role: Role::Tool, node: 0, incarnation: 0 };
    // A master talks either in clear or not.
    let pools = [Arc::default(), Trust::fixed(Credential::draw(NodeRole::Tool))]
        .map(|trust| Pool::with_trust(tool, limits.clone(), trust));
    let calls = pools.iter().flat_map(|pool| backup.head.masters.iter().map(move |to| (pool, to)));
    let asked = calls.map(|(pool, to)| pool.identify(to, limits.connect_deadline * 2));
    let peers = futures_util::future::join_all(asked.collect::<Vec<_>>()).await;
    pools.iter().for_each(|pool| pool.close());
    let is_master = |it: Identity| it.role == Role::Master && it.cluster == Some(backup.cluster);
    let master = peers.into_iter().flatten().find(|peer| is_master(peer.identity));
    master.map_or(Ok(()), |peer| Err(RestoreError::MasterAnswers(peer.address)))
}

/// Writes a backup that has passed [`vet_restore`] into an empty directory. The superblock comes
/// last, so no master starts on a directory that is half written. Blocks.
pub fn restore(
    backup: &Backup,
    disk: &Arc<dyn Disk>,
    plan: &RestorePlan,
    limits: &Limits,
) -> Result<Restored, RestoreError> {
    let _lock = superblock::lock_empty(disk)?;
    let restored = write(backup, disk, plan, limits);
    if restored.is_err() {
        // Without the tables the directory is empty again, unless the disk has failed later.
        let _ = Db::discard(&**disk, mooseng_raft::TABLES);
    }
    restored
}

fn write(
    backup: &Backup,
    disk: &Arc<dyn Disk>,
    plan: &RestorePlan,
    limits: &Limits,
) -> Result<Restored, RestoreError> {
    let tables = BackupError::Tables;
    let head = &backup.head;
    // No other log has this entry, so any term below those of the new epoch will do.
    let last = pb::RaftLogId { term: 1, node: 1, index: head.index };
    let (mut db, _) = Db::open(disk.clone(), mooseng_raft::TABLES, limits).map_err(tables)?;
    backup.install(&mut db, last)?;
    let rows = db.range::<Parties>(&Vec::new(), None).map(|row| row.map(|(_, party)| party));
    let mut parties: Vec<_> = rows.collect::<Result<_, _>>().map_err(tables)?;
    parties.retain(|party| party.role() != NodeRole::Master);
    let restoring = pb::UpkeepCmd { kind: Some(pb::upkeep_cmd::Kind::Restoring(true)) };
    let mut first = vec![Kind::Upkeep(restoring)];
    for short in &plan.revoke {
        let at = parties.iter().position(|party| trust::short(&party.key) == *short);
        let key = parties.remove(at.ok_or_else(|| RestoreError::NoSuchKey(short.clone()))?).key;
        first.push(Kind::Access(pb::AccessCmd { kind: Some(pb::access_cmd::Kind::Revoke(key)) }));
    }
    let credential = db.get::<Authority>(&0).map_err(tables)?.and_then(new_credential);
    drop(db);
    if let Some(credential) = &credential {
        let failed = |error| IdentityError::Disk { dir: disk.describe(), error };
        Place::on(disk).store(credential).map_err(failed)?;
    }
    if head.holds_upgrade {
        let failed = |error| IdentityError::Disk { dir: disk.describe(), error };
        mooseng_raft::store_hold(&**disk, true).map_err(failed)?;
    }
    mooseng_raft::prepare_after(disk, limits, last)
        .map_err(|error| IdentityError::Log { dir: disk.describe(), what: error.to_string() })?;
    let epoch = plan.epoch.unwrap_or(head.epoch + 1);
    let member = pb::MasterSuperblock {
        cluster: head.cluster.clone(),
        node: mooseng_namespace::first_id(epoch),
        incarnation: seam::rng::random_uuid().bytes(),
        rules: head.rules,
        epoch,
        began_epoch: true,
        restore: first.into_iter().map(|kind| pb::Proposal { kind: Some(kind) }).collect(),
        ..Default::default()
    };
    superblock::store(disk, &member)?;
    Ok(Restored { epoch, survivor: credential.map(|own| trust::hex(&own.key())), parties })
}

/// A new key that the backup's root has signed. When the master has admitted it, the keys of the
/// old masters leave the roster, and so the cluster draws a new root (invariant H2).
fn new_credential(authority: pb::AuthorityRow) -> Option<Credential> {
    let new = Credential::draw(NodeRole::Master);
    let certificate = keys::sign(&authority.root_secret, &new.public_key(), new.role())?;
    Some(new.signed(certificate, authority.roster?))
}
