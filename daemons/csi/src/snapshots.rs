//! The controller's calls about snapshots.

use super::cluster::{Claims, SNAPSHOTS, file_name};
use super::controller::Controller;
use super::pb::*;
use super::{Result, given, if_found};
use mooseng_core::pb::{Page, SnapshotRow, VolumeInfo, snapshot_cmd::Kind};
use tonic::Status;

fn shown(volume: &str, row: &SnapshotRow) -> Snapshot {
    Snapshot {
        size_bytes: row.used_bytes.cast_signed(),
        snapshot_id: [volume, SNAPSHOTS, &String::from_utf8_lossy(&row.name)].concat(),
        source_volume_id: volume.to_owned(),
        creation_time: Some(Timestamp {
            seconds: row.time_ns / 1_000_000_000,
            nanos: (row.time_ns % 1_000_000_000) as i32,
        }),
        ready_to_use: true,
    }
}

/// The volumes that have a snapshot of this name, or any if it is empty.
async fn having(claims: &Claims<'_>, name: &str) -> Result<Vec<VolumeInfo>> {
    let mut page = Page::default();
    let mut all = Vec::new();
    loop {
        let found = claims.masters.volume_page(page.clone(), name).await?;
        all.extend(found.volumes.into_iter().filter(|it| !it.snapshots.is_empty()));
        page.from = found.next;
        if page.from.is_empty() {
            return Ok(all);
        }
    }
}

impl Controller {
    pub(super) async fn create_snapshot(
        &self,
        request: CreateSnapshotRequest,
    ) -> Result<CreateSnapshotResponse> {
        let name = file_name(given(&request.name, "name")?);
        let volume = &request.source_volume_id;
        let claims = self.0.claims().await?;
        let known = claims.find(volume).await?.unwrap_or_default();
        if let Some(old) = known.snapshots.iter().find(|old| old.name == name) {
            return Ok(CreateSnapshotResponse { snapshot: Some(shown(volume, old)) });
        }
        let number = |it: &VolumeInfo| it.row.as_ref().map(|row| row.volume);
        if let Some(other) =
            having(&claims, &name).await?.iter().find(|it| number(it) != number(&known))
        {
            return Err(Status::already_exists(format!(
                "volume {} already has a snapshot named {name}",
                claims.id_of(other)
            )));
        }
        claims.get(volume).await?;
        // With one nonce for all calls, a repeated one finds its snapshot.
        let new = Kind::Take(SnapshotRow { name: name.into(), nonce: 1, ..Default::default() });
        let taken = claims.at(volume)?.change_snapshot(new).await?;
        let taken =
            taken.ok_or_else(|| Status::aborted("the snapshot was deleted concurrently"))?;
        Ok(CreateSnapshotResponse { snapshot: Some(shown(volume, &taken)) })
    }

    pub(super) async fn delete_snapshot(
        &self,
        request: DeleteSnapshotRequest,
    ) -> Result<DeleteSnapshotResponse> {
        let Some((volume, name)) = given(&request.snapshot_id, "snapshot")?.rsplit_once(SNAPSHOTS)
        else {
            return Ok(DeleteSnapshotResponse {});
        };
        let claims = self.0.claims().await?;
        if claims.find(volume).await?.is_some() {
            if_found(
                claims.at(volume)?.change_snapshot(Kind::Delete(name.to_owned().into())).await,
            )?;
        }
        Ok(DeleteSnapshotResponse {})
    }

    /// The snapshots in the order in which they were taken, without those of schedules. A token is
    /// the number of the next one.
    pub(super) async fn list_snapshots(
        &self,
        request: ListSnapshotsRequest,
    ) -> Result<ListSnapshotsResponse> {
        let ListSnapshotsRequest { max_entries, starting_token, source_volume_id, snapshot_id } =
            request;
        let from = if starting_token.is_empty() { Ok(0) } else { starting_token.parse() };
        let from: u64 = from.map_err(|_| {
            Status::aborted("invalid starting token: list again from the beginning")
        })?;
        let claims = self.0.claims().await?;
        let (of, name) = snapshot_id.rsplit_once(SNAPSHOTS).unwrap_or((&source_volume_id, ""));
        let volumes = match of {
            "" => Vec::from_iter(
                having(&claims, "").await?.into_iter().map(|it| (claims.id_of(&it), it)),
            ),
            id => Vec::from_iter(claims.find(id).await?.map(|it| (id.to_owned(), it))),
        };
        let mut all = Vec::from_iter(
            volumes.iter().flat_map(|(id, it)| it.snapshots.iter().map(move |row| (id, row))),
        );
        all.retain(|(_, row)| {
            row.id >= from
                && if snapshot_id.is_empty() { row.period == 0 } else { row.name == name }
        });
        all.sort_by_key(|(_, row)| row.id);
        let limit = if max_entries > 0 { max_entries as usize } else { usize::MAX };
        let next_token = all.get(limit).map(|(_, row)| row.id.to_string()).unwrap_or_default();
        let entries = all
            .into_iter()
            .take(limit)
            .map(|(id, row)| list_snapshots_response::Entry { snapshot: Some(shown(id, row)) });
        Ok(ListSnapshotsResponse { entries: entries.collect(), next_token })
    }
}
