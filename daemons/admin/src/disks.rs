//! Adds, drains, removes and scrubs the disks of chunkservers, and scrubs the replicas below a
//! path.

use super::members::ChangedServer;
use super::status::Disk;
use super::{Masters, Target};
use bytes::Bytes;
use mooseng_core::ids::Uuid;
use mooseng_core::pb::{self, change_disk_request::Change};
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::path::Path;

/// Chunks that one call has checked. Their servers read them at full speed.
const CHUNKS_AT_ONCE: usize = 4;

/// What the scrub of a path has found; numbers of replicas.
#[derive(Default, Serialize)]
pub struct Scrubbed {
    pub good: u64,
    pub damaged: u64,
    /// Their servers have not answered.
    pub unchecked: u64,
}

fn id_of(disk: &Disk) -> Bytes {
    Uuid::parse(&disk.disk).map(|id| id.bytes()).unwrap_or_default()
}

impl Masters {
    /// The server's disk with this path or id.
    pub async fn disk(&self, server: u64, name: &str) -> Result<Disk, Fail> {
        let servers = self.status().await?.servers.into_iter();
        let mut disks = servers.filter(|it| it.server == server).flat_map(|it| it.disks);
        let has_path = |path: &String| Path::new(path) == Path::new(name);
        disks.find(|disk| disk.disk == name || disk.path.as_ref().is_some_and(has_path)).ok_or_else(|| {
            Fail::new(format!("chunkserver s{server} has no known disk {name}: see `mooseng chunkserver disks`"))
        })
    }

    /// Begins to move all replicas off a disk, or with `cancel` ends that.
    pub async fn drain_disk(
        &self,
        server: u64,
        name: &str,
        (cancel, force): (bool, bool),
    ) -> Result<ChangedServer, Fail> {
        let found = self.disk(server, name).await?;
        if found.path.is_none() {
            return Err(Fail::new(format!(
                "chunkserver s{server} is too old to drain a single disk: upgrade it"
            )));
        }
        let request = pb::DrainDiskCmd { server, disk: id_of(&found), cancel, force };
        self.call(request, method!(drain_disk)).await?;
        Ok(ChangedServer { server })
    }

    async fn change_disk(&self, request: pb::ChangeDiskRequest) -> Result<ChangedServer, Fail> {
        Ok(ChangedServer { server: self.call(request, method!(change_disk)).await?.id })
    }

    /// Gives a running server a directory of its machine. `kind` is empty for the one that Linux
    /// reports.
    pub async fn add_disk(
        &self,
        server: u64,
        path: &str,
        kind: String,
    ) -> Result<ChangedServer, Fail> {
        self.change_disk(pb::ChangeDiskRequest {
            server,
            change: Some(Change::Add(path.to_owned())),
            kind,
            force: false,
        })
        .await
    }

    /// Takes a disk away from a running server.
    pub async fn remove_disk(
        &self,
        server: u64,
        name: &str,
        force: bool,
    ) -> Result<ChangedServer, Fail> {
        let disk = self.disk(server, name).await?;
        let change = Some(Change::Remove(id_of(&disk)));
        self.change_disk(pb::ChangeDiskRequest { server, change, force, ..Default::default() })
            .await
    }

    /// Begins a new scrub of one disk of the server, or of all.
    pub async fn scrub_disks(
        &self,
        server: u64,
        name: Option<&str>,
    ) -> Result<ChangedServer, Fail> {
        let disk = match name {
            Some(name) => id_of(&self.disk(server, name).await?),
            None => Bytes::new(),
        };
        self.change_disk(pb::ChangeDiskRequest {
            server,
            change: Some(Change::Scrub(disk)),
            ..Default::default()
        })
        .await
    }
}

impl Target {
    /// Has all replicas of the file, or of the files below the directory, read and checked.
    pub async fn scrub(&self) -> Result<Scrubbed, Fail> {
        let request =
            pb::ScrubRequest { base: self.base, path: self.path.clone(), chunks: Vec::new() };
        let mut all = Scrubbed::default();
        for chunks in
            self.masters.call(request, method!(scrub)).await?.chunks.chunks(CHUNKS_AT_ONCE)
        {
            let request = pb::ScrubRequest { chunks: chunks.to_vec(), ..Default::default() };
            let found = self.masters.call(request, method!(scrub)).await?;
            all.good += found.good;
            all.damaged += found.damaged;
            all.unchecked += found.unchecked;
        }
        Ok(all)
    }
}
