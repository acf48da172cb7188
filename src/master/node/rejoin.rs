//! Rejoining the group with a damaged log, without an operator (invariant C1).
//!
//! Such a master can not go on under its number, because it may have forgotten a vote or an entry
//! that it acknowledged. A master with damaged tables takes this way only if no other one can send it
//! a copy.
//!
//! 1. It asks the other masters to admit it under a new number.
//! 2. When a majority of them has agreed, it moves its files into the directory `damaged` and
//!    begins with an empty log.
//! 3. The leader sends it the whole state and then, in one change of the membership, gives it the
//!    vote of the member that had the same address before.
//!
//! Damage that is found while the master runs is first written to the superblock; the process then
//! ends, and its next start begins with step 1.
//!
//! Until a majority has agreed, the master keeps its files. If log and tables can still be opened,
//! it starts with them; otherwise it refuses to start. A single master always keeps its files,
//! because there is no other master to get the state from.

use super::superblock::{self, IdentityError, KEPT};
use crate::MasterConfig;
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::pb;
use mooseng_core::seam::{self, Disk, OpenMode};
use mooseng_core::trust::Trust;
use mooseng_wire::Pool;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The directory to which the old files are moved. Files that an earlier rejoining has left there
/// are deleted.
const ASIDE: &str = "damaged";
/// The directory of the log.
const LOG: &str = "wal";
/// For how long a master that cannot start with its files waits for the other masters.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// For how long it asks to be admitted, before it tries its files again.
pub(crate) const TURN: Duration = Duration::from_secs(5);

/// The other masters: those that the superblock names and those of `--join`.
pub(crate) fn peers(member: &pb::MasterSuperblock, config: &MasterConfig) -> Vec<String> {
    let mut peers = member.peers.clone();
    peers.extend(config.join.iter().filter(|given| !member.peers.contains(given)).cloned());
    peers.retain(|address| *address != member.address);
    peers
}

/// Asks the group to admit this master under a new number, once and then again until `patience` is
/// over. Returns `true` if the group agreed: the data directory then has the new number and an
/// empty log. Otherwise the directory keeps its files and number.
pub(crate) async fn rejoin(
    disk: &Arc<dyn Disk>,
    member: &mut pb::MasterSuperblock,
    config: &MasterConfig,
    trust: &Arc<Trust>,
    why: &str,
    patience: Duration,
) -> Result<bool, IdentityError> {
    let asked = peers(member, config);
    let Some(cluster) = Uuid::from_bytes(&member.cluster) else { return Ok(false) };
    if asked.is_empty() {
        return Ok(false);
    }
    tracing::warn!("{why}: asking the other masters to admit this one under a new id");
    if member.successor.is_empty() {
        // Stored before the first request, so that a repeated request has the same incarnation and
        // gets the same number.
        member.successor = seam::rng::random_uuid().bytes();
        superblock::store(disk, member)?;
    }
    let successor = pb::MasterSuperblock {
        cluster: member.cluster.clone(),
        incarnation: member.successor.clone(),
        address: member.address.clone(),
        peers: member.peers.clone(),
        set_aside: true,
        observer: member.observer,
        old_labels: member.old_labels.clone(),
        ..Default::default()
    };
    let pool =
        Pool::with_trust(superblock::on_the_wire(&successor), config.limits.clone(), trust.clone());
    let mut request = pb::JoinRequest {
        cluster: cluster.bytes(),
        incarnation: superblock::incarnation(disk, &successor)?.bytes(),
        address: successor.address.clone(),
        observer: successor.observer,
        is_unattended: false,
    };
    let mut backoff = Backoff::constant(config.limits.retry_pause_max).within(patience);
    loop {
        match mooseng_raft::join(&pool, &asked, &mut request, &config.limits).await {
            Ok(mooseng_raft::Joined { node, epoch, .. }) => {
                delete_aside(disk.as_ref())
                    .map_err(|error| IdentityError::Disk { dir: disk.describe(), error })?;
                let node = node.get();
                let incarnation = request.incarnation;
                *member = pb::MasterSuperblock { node, epoch, incarnation, ..successor };
                superblock::store(disk, member)?;
                break;
            }
            Err(error) => tracing::warn!("the other masters did not readmit this master: {error}"),
        }
        if !backoff.wait().await {
            return Ok(false);
        }
    }
    start_empty(disk, member, &config.limits)?;
    tracing::warn!(
        node = member.node,
        "admitted under a new id; the old files are in {}/{ASIDE}",
        disk.describe()
    );
    Ok(true)
}

/// Moves the old files aside and makes an empty log. If the master stops before the end, its next
/// start calls this again.
pub(crate) fn start_empty(
    disk: &Arc<dyn Disk>,
    member: &mut pb::MasterSuperblock,
    limits: &Limits,
) -> Result<(), IdentityError> {
    let failed = |error| IdentityError::Disk { dir: disk.describe(), error };
    move_aside(disk.as_ref()).map_err(failed)?;
    if is_short_of_space(disk.as_ref()).map_err(failed)? {
        tracing::warn!(
            "deleting the old files: the disk cannot hold both them and the metadata that the \
             leader is sending"
        );
        delete_aside(disk.as_ref()).map_err(failed)?;
    }
    superblock::prepare(disk, limits)?;
    member.set_aside = false;
    superblock::store(disk, member)
}

/// Whether less space is free than the old files take. The state that the leader will send takes
/// about as much.
fn is_short_of_space(disk: &dyn Disk) -> io::Result<bool> {
    let mut bytes = 0;
    for path in aside(disk)? {
        bytes += disk.open(&path, OpenMode::Read)?.len()?;
    }
    Ok(disk.space()?.free < bytes)
}

/// Deletes the files that were moved aside.
fn delete_aside(disk: &dyn Disk) -> io::Result<()> {
    aside(disk)?.iter().try_for_each(|path| disk.remove(path))
}

/// All files that were moved aside.
fn aside(disk: &dyn Disk) -> io::Result<Vec<String>> {
    let mut paths = Vec::new();
    for dir in [format!("{ASIDE}/{LOG}"), ASIDE.to_owned()] {
        if disk.exists(&dir)? {
            let names = disk.list(&dir)?.into_iter().filter(|name| name != LOG);
            paths.extend(names.map(|name| format!("{dir}/{name}")));
        }
    }
    Ok(paths)
}

fn move_aside(disk: &dyn Disk) -> io::Result<()> {
    let log = format!("{ASIDE}/{LOG}");
    disk.create_dir(&log)?;
    for name in disk.list("")? {
        if name != ASIDE && name != LOG && !KEPT.contains(&name.as_str()) {
            disk.rename(&name, &format!("{ASIDE}/{name}"))?;
        }
    }
    if disk.exists(LOG)? {
        for name in disk.list(LOG)? {
            disk.rename(&format!("{LOG}/{name}"), &format!("{log}/{name}"))?;
        }
        disk.sync_dir(LOG)?;
    }
    disk.sync_dir(&log)?;
    disk.sync_dir(ASIDE)?;
    disk.sync_dir("")
}
