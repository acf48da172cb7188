//! Adds and removes masters, and drains and removes chunkservers.

use super::Masters;
use crate::fail::Fail;
use mooseng::ids::Uuid;
use mooseng::pb;
use serde::Serialize;
use std::path::Path;

/// The master that a call has changed.
#[derive(Serialize)]
pub(crate) struct ChangedMaster {
    pub node: u64,
}

/// The chunkserver that a call has changed.
#[derive(Serialize)]
pub(crate) struct ChangedServer {
    pub server: u64,
}

impl Masters {
    /// Gives a vote to the master at `address`, which is `host:port`.
    pub(crate) async fn add_master(&self, address: &str) -> Result<ChangedMaster, Fail> {
        let request = pb::AddMasterRequest { address: address.to_owned() };
        let reply = self.call(request, method!(add_master)).await?;
        Ok(ChangedMaster { node: reply.id })
    }

    /// Removes a master from the group.
    pub(crate) async fn remove_master(&self, node: u64) -> Result<ChangedMaster, Fail> {
        let request = pb::RemoveMasterRequest { node };
        self.call(request, method!(remove_master)).await?;
        Ok(ChangedMaster { node })
    }

    /// Begins to copy all replicas of a chunkserver to others, or with `cancel` ends that.
    pub(crate) async fn drain_server(
        &self,
        server: u64,
        cancel: bool,
    ) -> Result<ChangedServer, Fail> {
        let request = pb::DrainServerRequest { server, cancel };
        self.call(request, method!(drain_server)).await?;
        Ok(ChangedServer { server })
    }

    /// The same for one disk of the server, which is named by its path or its id.
    pub(crate) async fn drain_disk(
        &self,
        server: u64,
        name: &str,
        cancel: bool,
    ) -> Result<ChangedServer, Fail> {
        let servers = self.status().await?.servers;
        let mut disks = servers.iter().filter(|it| it.server == server).flat_map(|it| &it.disks);
        let has_path = |path: &String| Path::new(path) == Path::new(name);
        let Some(found) =
            disks.find(|disk| disk.disk == name || disk.path.as_ref().is_some_and(has_path))
        else {
            return Err(Fail::new(format!(
                "no disk {name} of chunkserver s{server} is known: see `mooseng chunkserver disks`"
            )));
        };
        if found.path.is_none() {
            return Err(Fail::new(format!(
                "chunkserver s{server} is too old to drain one disk: upgrade it"
            )));
        }
        let disk = Uuid::parse(&found.disk).map(|id| id.bytes()).unwrap_or_default();
        let request = pb::DrainDiskCmd { server, disk, cancel };
        self.call(request, method!(drain_disk)).await?;
        Ok(ChangedServer { server })
    }

    /// Removes a chunkserver that will never come back.
    pub(crate) async fn remove_server(&self, server: u64) -> Result<ChangedServer, Fail> {
        let request = pb::RemoveServerRequest { server };
        self.call(request, method!(remove_server)).await?;
        Ok(ChangedServer { server })
    }
}
