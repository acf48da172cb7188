//! Whole volumes: their clones, their removal, and what they hold.

use super::exports::Volume;
use super::{Masters, Target};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{self, VolumeInfo, volume_request::Kind};
use mooseng_process::fail::Fail;
use serde::Serialize;

/// How long one call waits for the leader's work on a volume, milliseconds.
pub const WAIT_MS: u32 = 10_000;

/// All about one volume.
#[derive(Serialize)]
pub struct Details {
    #[serde(flatten)]
    pub volume: Volume,
    pub used_bytes: u64,
    pub used_inodes: u64,
    pub quota_bytes: Option<u64>,
    /// The volume or snapshot that it was cloned from.
    pub source: Option<String>,
    /// If it has come back from the trash: how many inodes it had at its removal.
    pub removed_inodes: Option<u64>,
    /// Why the clone does not go on.
    pub problem: Option<String>,
    pub snapshots: Vec<String>,
    /// Also those of the volumes inside it.
    pub exports: Vec<String>,
}

impl From<VolumeInfo> for Details {
    fn from(info: VolumeInfo) -> Details {
        let row = info.row.unwrap_or_default();
        let used = info.used.unwrap_or_default();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let source = |it: &pb::Descent| match (text(&it.path), text(&it.name)) {
            (path, name) if name.is_empty() => format!("/{path}"),
            (path, name) => format!("/{path}/.snapshots/{name}"),
        };
        let problem = |errno| match errno {
            Errno::ESTALE => "its source was deleted: remove the new volume too".to_owned(),
            Errno::EDQUOT => {
                "its quota or a parent volume's quota is exhausted: raise the quota".to_owned()
            }
            other => format!("{other}: the leader keeps retrying until the new volume is removed"),
        };
        Details {
            used_bytes: used.bytes,
            used_inodes: used.inodes,
            quota_bytes: info.limit.map(|it| it.bytes).filter(|bytes| *bytes > 0),
            source: row.descent.as_ref().map(source),
            removed_inodes: row.descent.as_ref().and_then(|it| Some(it.removed.as_ref()?.inodes)),
            problem: Errno::check(row.filling.unwrap_or_default().errno).err().map(problem),
            snapshots: info.snapshots.iter().map(|one| text(&one.name)).collect(),
            exports: info.exports,
            volume: row.into(),
        }
    }
}

impl Masters {
    /// A page of the volumes that the credential manages; with a name only of those that have such
    /// a snapshot.
    pub async fn volume_page(
        &self,
        page: pb::Page,
        snapshot: &str,
    ) -> Result<pb::VolumeReply, Fail> {
        let request = pb::VolumeRequest {
            kind: Some(Kind::List(page)),
            snapshot: snapshot.to_owned().into(),
            ..Default::default()
        };
        self.call(request, method!(volume)).await
    }

    /// At most so many volumes.
    pub async fn first_volumes(&self, most: usize) -> Result<Vec<Details>, Fail> {
        let mut all = Vec::new();
        let mut page = pb::Page::default();
        loop {
            page.limit = (most - all.len()).try_into().unwrap_or_default();
            let reply = self.volume_page(page.clone(), "").await?;
            all.extend(reply.volumes.into_iter().map(Details::from));
            if reply.next.is_empty() || all.len() >= most {
                return Ok(all);
            }
            page.from = reply.next;
        }
    }
}

impl Target {
    /// Makes a call about the volume with exactly this path. `None` if it has gone meanwhile.
    pub async fn volume(
        &self,
        kind: Option<Kind>,
        wait_ms: u32,
    ) -> Result<Option<VolumeInfo>, Fail> {
        let request = pb::VolumeRequest {
            base: self.base,
            path: self.path.clone(),
            kind,
            wait_ms,
            ..Default::default()
        };
        Ok(self.masters.call(request, method!(volume)).await?.volumes.pop())
    }

    /// The same for a volume that must stay.
    pub async fn existing_volume(
        &self,
        kind: Option<Kind>,
        wait_ms: u32,
    ) -> Result<VolumeInfo, Fail> {
        self.volume(kind, wait_ms).await?.ok_or_else(|| {
            Fail::at(&self.typed, "the volume was removed while the command was running")
        })
    }

    /// A new volume with the files of this one, or with those of its snapshot unless that name is
    /// empty.
    pub fn as_source(&self, snapshot: &str) -> pb::NewVolume {
        let source = pb::Descent {
            path: self.path.clone(),
            name: snapshot.to_owned().into(),
            ..Default::default()
        };
        pb::NewVolume { source: Some(source), source_base: self.base, ..Default::default() }
    }

    /// A new volume with the files that this one had when it was removed.
    pub fn as_removed(&self) -> pb::NewVolume {
        let mut new = self.as_source(mooseng_core::posix::trash::NAME);
        new.source.iter_mut().for_each(|source| source.removed = Some(Default::default()));
        new
    }

    /// Makes this volume as a clone, and waits until it has all files. `new` names the source.
    pub async fn clone_volume(&self, source: &Target, new: pb::NewVolume) -> Result<Details, Fail> {
        if (source.base, self.base) != (0, 0)
            && !source.is_in(&self.masters).await
            && !self.is_in(&source.masters).await
        {
            return Err(Fail::usage("the source and the new volume must be in the same cluster"));
        }
        if let Ok(Some(old)) = self.volume(None, 0).await
            && Details::from(old).volume.state == "ready"
        {
            return Err(Fail::at(
                &self.typed,
                "this volume already exists: choose a different name",
            ));
        }
        let mut kind = Some(Kind::Create(new));
        loop {
            let new = Details::from(self.existing_volume(kind.take(), WAIT_MS).await?);
            match (new.volume.state, &new.problem) {
                (_, Some(why)) => {
                    return Err(Fail::at(&self.typed, format!("the clone stopped because {why}")));
                }
                ("cloning", _) => {}
                ("ready", _) => return Ok(new),
                _ => {
                    return Err(Fail::at(
                        &self.typed,
                        "the volume was removed while the command was running",
                    ));
                }
            }
        }
    }

    /// Takes or deletes a snapshot of this volume. Returns the new one.
    pub async fn change_snapshot(
        &self,
        kind: pb::snapshot_cmd::Kind,
    ) -> Result<Option<pb::SnapshotRow>, Fail> {
        let command = Some(pb::SnapshotCmd { volume: 0, kind: Some(kind) });
        let request = pb::SnapshotRequest {
            flushes: false,
            settings_after: None,
            base: self.base,
            path: self.path.clone(),
            command,
            with_sizes: false,
        };
        let mut reply = self.masters.call(request, method!(snapshot)).await?;
        if !reply.silent.is_empty() {
            tracing::warn!(mounts = ?reply.silent, "the snapshot may be missing data that these clients have not synced");
        }
        Ok(reply.snapshots.pop())
    }
}
