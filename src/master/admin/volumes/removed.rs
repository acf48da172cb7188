//! Finds a removed volume in the trash, as the source of a new one (invariant Y7).

use super::text;
use crate::Shared;
use crate::admin::failure::Failure;
use crate::admin::{files, vet_rules};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, RemovedVolume, VolumeRow, VolumeStage};
use mooseng_core::posix::{Feature, trash};
use mooseng_namespace::tables::{Inodes, Trash};
use mooseng_tables::{Read, TableError, View};
use tonic::Code;

/// The row of a volume that is to get the files of the one that was last removed at this path.
pub(super) async fn like(
    shared: &Shared,
    base: u64,
    named: &pb::Descent,
) -> Result<VolumeRow, Failure> {
    vet_rules(shared, Feature::Claims)?;
    let missing = || {
        Failure::not_found(format!(
            "volume {} is not in the trash: its trash was disabled, it has expired, or it was \
             removed by a version older than 0.5.0; see `mooseng undo`",
            text(&named.path)
        ))
    };
    let (volume, removed) = find(shared, base, &named.path).await?.ok_or_else(missing)?;
    Ok(VolumeRow {
        history: removed.history,
        claim: removed.claim.clone(),
        stage: VolumeStage::Filling.into(),
        filling: Some(pb::Filling { snapshot: trash::SNAPSHOT, ..Default::default() }),
        descent: Some(pb::Descent { volume, removed: Some(removed), ..named.clone() }),
        ..Default::default()
    })
}

async fn find(
    shared: &Shared,
    base: u64,
    path: &[u8],
) -> Result<Option<(u64, RemovedVolume)>, Failure> {
    match super::find(shared, (base, path)).await {
        // Its snapshots keep its empty directory.
        Ok(row) if row.stage() == VolumeStage::Removing => {
            let root = shared.raft.view().get::<Inodes>(&InodeId(row.volume));
            if root.map_err(shared.stops())?.is_some_and(|root| root.entries > 0) {
                let why = "is still being removed: try again when its directory is empty";
                return Err(Failure::not_now(format!("volume {} {why}", text(path))));
            }
            return Ok(row.removed.map(|it| (row.volume, it)));
        }
        Ok(_) | Err(Failure { code: Code::NotFound, .. }) => {}
        Err(failure) => return Err(failure),
    }
    let mut names = Vec::from_iter(path.split(|byte| *byte == b'/').filter(|it| !it.is_empty()));
    let name = names.pop().unwrap_or_default().to_vec();
    let (view, dir) = files::resolve(shared, base, &names.join(&b'/')).await?;
    Ok(shared.aside(move || newest(&view, InodeId(dir.inode), &name)).await?)
}

/// The volume of this name whose removal began last. The times in the trash do not tell that,
/// because the leader's clock may have been set back.
fn newest(
    view: &View,
    dir: InodeId,
    name: &[u8],
) -> Result<Option<(u64, RemovedVolume)>, TableError> {
    let mut newest: Option<(u64, RemovedVolume)> = None;
    for row in view.range::<Trash>(&(dir, 0), Some(&(dir, u64::MAX))) {
        let (_, row) = row?;
        if row.name == name
            && let Some(volume) = row.volume
        {
            let is_older = newest.as_ref().is_some_and(|(_, other)| volume.index < other.index);
            if !guard!(OLDER_VOLUME_RETURNS, is_older) {
                newest = Some((row.inode, *volume));
            }
        }
    }
    Ok(newest)
}
