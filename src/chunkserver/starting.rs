//! Claims and opens the disks at a start. A disk that fails or does not answer stops no server that
//! has another one (invariant D1).

use super::ChunkserverConfig;
use super::drives::Drive;
use futures_util::future::{self, join_all};
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, BoxFuture, Disk};
use mooseng_store::{Assembled, Claimed, DiskError, DiskList, MissingDisk, Unclaimed};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Opens a data directory, and may block. The error is one line with the remedy.
#[derive(Clone)]
pub struct Opener(pub Arc<OpenDir>);
type OpenDir = dyn Fn(&Path) -> Result<Arc<dyn Disk>, String> + Send + Sync;

impl std::fmt::Debug for Opener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Opener")
    }
}

impl Opener {
    /// Opens and claims a directory on another thread.
    pub(super) async fn claim(self, dir: PathBuf) -> Result<Claimed, Unclaimed> {
        seam::blocking(move || {
            let disk = (self.0)(&dir);
            mooseng_store::claim(
                disk.map_err(|line| Unclaimed::unopened(dir.display().to_string(), line))?,
            )
        })
        .await
    }

    /// The same, unless that takes so long that a disk would count as hanging.
    pub(super) async fn claim_in_time(
        &self,
        dir: &Path,
        limits: &Limits,
    ) -> Result<Claimed, Unclaimed> {
        let claim =
            tokio::time::timeout(limits.disk_silence_max, self.clone().claim(dir.to_owned()));
        claim.await.unwrap_or_else(|_| {
            let line = format!("{}: not responding; check the disk", dir.display());
            Err(Unclaimed::unopened(dir.display().to_string(), line))
        })
    }
}

/// Adopts and forgets disks as configured, and claims all: the open `disks`, or else the configured
/// and the added directories.
pub(super) async fn claim(
    config: &ChunkserverConfig,
    disks: Vec<Arc<dyn Disk>>,
) -> Result<Assembled, DiskError> {
    let cluster = config.cluster;
    let moved = config.adopt_disks.clone();
    // An adopted disk has a new id, so its old one is missing if it returns to its own server.
    let forget = [&config.forget_disks[..], &moved].concat();
    let has_token = config.admission.as_ref().is_some_and(|it| it.token.is_some());
    let knows_masters = has_token || !config.masters.is_empty();
    let Some(opener) = config.opener.clone().filter(|_| disks.is_empty()) else {
        let assemble = move || {
            mooseng_store::adopt(&disks, cluster, &moved, knows_masters)?;
            mooseng_store::assemble(disks, cluster, &forget)
        };
        return seam::blocking(assemble).await;
    };
    if !moved.is_empty() {
        let opener = opener.clone();
        let dirs = config.dirs.clone();
        let adopt = move || {
            let disks = Vec::from_iter(dirs.iter().filter_map(|dir| (opener.0)(dir).ok()));
            mooseng_store::adopt(&disks, cluster, &moved, knows_masters)
        };
        seam::blocking(adopt).await?;
    }
    let claim = |dir| opener.claim_in_time(dir, &config.limits);
    let mut claims = join_all(Vec::from_iter(config.dirs.iter().map(|dir| claim(dir)))).await;
    let list = DiskList::newest(claims.iter().flatten());
    let added = list.added().filter(|(id, path)| {
        let is_here = claims.iter().flatten().any(|disk| disk.uuid() == *id);
        !is_here && !forget.contains(id) && config.dirs.iter().all(|dir| dir != Path::new(path))
    });
    let added = Vec::from_iter(
        added.map(|(_, path)| opener.claim_in_time(Path::new(path), &config.limits)),
    );
    claims.extend(join_all(added).await);
    seam::blocking(move || mooseng_store::assemble_claims(claims, cluster, &forget)).await
}

/// The end of the opening of a disk.
pub(super) type Opening = BoxFuture<'static, Result<Arc<Drive>, DiskError>>;

/// Begins to open a disk, whose kind is that of its directory in the settings, or else the one in
/// the list, or that of all disks.
pub(super) fn opening(config: &ChunkserverConfig, list: &DiskList, disk: Claimed) -> Opening {
    let given = Some(list.kind(disk.uuid())).filter(|kind| !kind.is_empty());
    let kind = config.kind_of(&disk.describe()).or(given).or(config.kind_of(""));
    let kind = kind.unwrap_or_default().to_owned();
    let limits = config.limits.clone();
    Box::pin(seam::blocking(move || Drive::open(disk, kind, &limits)))
}

/// Opens all disks at the same time. If some hang while others are open, returns those as missing,
/// each with its opening.
pub(super) async fn open(
    config: &ChunkserverConfig,
    list: &DiskList,
    disks: Vec<Claimed>,
) -> Result<(Vec<Arc<Drive>>, Vec<(MissingDisk, Opening)>), DiskError> {
    let order = Vec::from_iter(disks.iter().map(Claimed::uuid));
    let mut waiting = Vec::from_iter(disks.iter().map(|disk| {
        let why = mooseng_core::pb::HANGS.to_owned();
        (MissingDisk { id: disk.uuid(), path: disk.describe(), why }, disk.pulse().clone())
    }));
    let mut all = Vec::from_iter(disks.into_iter().map(|disk| opening(config, list, disk)));
    let mut open = Vec::new();
    let silence_max = config.limits.disk_silence_max;
    while !all.is_empty() {
        if !open.is_empty() && waiting.iter().all(|(_, pulse)| pulse.silence() > silence_max) {
            break;
        }
        let next = future::select_all(all.iter_mut());
        let ended = match open.is_empty() {
            true => Some(next.await),
            false => tokio::time::timeout(config.limits.server_heartbeat, next).await.ok(),
        };
        if let Some((drive, at, _)) = ended {
            open.push(drive?);
            drop((all.remove(at), waiting.remove(at)));
        }
    }
    open.sort_by_key(|drive| order.iter().position(|id| *id == drive.store().uuid()));
    Ok((open, waiting.into_iter().map(|(disk, _)| disk).zip(all).collect()))
}
