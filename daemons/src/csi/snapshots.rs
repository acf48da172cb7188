//! The controller's calls about snapshots.

use super::cluster::{Claims, SNAPSHOTS, file_name};
use super::controller::Controller;
use super::pb::*;
use super::{Result, given, if_found};
use mooseng_core::pb::{Page, SnapshotRow, VolumeInfo, snapshot_cmd::Kind};
use tonic::Status;

fn shown(volume: &str, row: &SnapshotRow) -> OneSnapshot {
    let taken = Some(Time {
        seconds: row.time_ns / 1_000_000_000,
        nanos: (row.time_ns % 1_000_000_000) as i32,
    });
    let id = [volume, SNAPSHOTS, &String::from_utf8_lossy(&row.name)].concat();
    OneSnapshot {
        snapshot: Some(Snapshot {
            bytes: row.used_bytes.cast_signed(),
            id,
            volume: volume.to_owned(),
            taken,
            is_ready: true,
        }),
    }
}

/// The volumes that have a snapshot of this name, or any if it is empty.
async fn having(claims: &Claims<'_>, name: &str) -> Result<Vec<VolumeInfo>> {
    let (mut page, mut all) = (Page::default(), Vec::new());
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
    pub(super) async fn create_snapshot(&self, request: NewSnapshot) -> Result<OneSnapshot> {
        let (name, claims) = (file_name(given(&request.name, "name")?), self.0.claims().await?);
        let known = claims.find(&request.volume).await?.unwrap_or_default();
        if let Some(old) = known.snapshots.iter().find(|old| old.name == name) {
            return Ok(shown(&request.volume, old));
        }
        let number = |it: &VolumeInfo| it.row.as_ref().map(|row| row.volume);
        if let Some(other) =
            having(&claims, &name).await?.iter().find(|it| number(it) != number(&known))
        {
            return Err(Status::already_exists(format!(
                "volume {} has the snapshot {name}",
                claims.id_of(other)
            )));
        }
        claims.get(&request.volume).await?;
        // With one nonce for all calls, a repeated one finds its snapshot.
        let new = Kind::Take(SnapshotRow { name: name.into(), nonce: 1, ..Default::default() });
        let taken = claims.at(&request.volume)?.change_snapshot(new).await?;
        Ok(shown(
            &request.volume,
            &taken.ok_or_else(|| Status::aborted("the snapshot was deleted meanwhile"))?,
        ))
    }

    pub(super) async fn delete_snapshot(&self, Id { id }: Id) -> Result<Empty> {
        let Some((volume, name)) = given(&id, "snapshot")?.rsplit_once(SNAPSHOTS) else {
            return Ok(Empty {});
        };
        let claims = self.0.claims().await?;
        if claims.find(volume).await?.is_some() {
            if_found(
                claims.at(volume)?.change_snapshot(Kind::Delete(name.to_owned().into())).await,
            )?;
        }
        Ok(Empty {})
    }

    /// The snapshots in the order in which they were taken, without those of schedules. A token is the number of the next one.
    pub(super) async fn list_snapshots(
        &self,
        Listing { limit, from, volume, snapshot }: Listing,
    ) -> Result<Snapshots> {
        let from = if from.is_empty() { Ok(0) } else { from.parse() };
        let from: u64 =
            from.map_err(|_| Status::aborted("no page begins at this token: list from the start"))?;
        let (claims, (of, name)) =
            (self.0.claims().await?, snapshot.rsplit_once(SNAPSHOTS).unwrap_or((&volume, "")));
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
            row.id >= from && if snapshot.is_empty() { row.period == 0 } else { row.name == name }
        });
        all.sort_by_key(|(_, row)| row.id);
        let rest = all.split_off(if limit > 0 { all.len().min(limit as usize) } else { all.len() });
        let next = rest.first().map(|(_, row)| row.id.to_string()).unwrap_or_default();
        Ok(Snapshots { all: all.into_iter().map(|(id, row)| shown(id, row)).collect(), next })
    }
}
