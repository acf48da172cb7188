//! Adds and removes masters, and drains and removes chunkservers.

use super::Masters;
use mooseng_core::pb;
use mooseng_process::fail::Fail;
use serde::Serialize;

/// The master that a call has changed.
#[derive(Serialize)]
pub struct ChangedMaster {
    pub node: u64,
}

/// The chunkserver that a call has changed.
#[derive(Serialize)]
pub struct ChangedServer {
    pub server: u64,
}

impl Masters {
    /// Gives a vote to the master at `address`, which is `host:port`.
    pub async fn add_master(&self, address: &str) -> Result<ChangedMaster, Fail> {
        let request = pb::AddMasterRequest { address: address.to_owned() };
        let reply = self.call(request, method!(add_master)).await?;
        Ok(ChangedMaster { node: reply.id })
    }

    /// Removes a master from the group.
    pub async fn remove_master(&self, node: u64) -> Result<ChangedMaster, Fail> {
        let request = pb::RemoveMasterRequest { node };
        self.call(request, method!(remove_master)).await?;
        Ok(ChangedMaster { node })
    }

    /// Begins to copy all replicas of a chunkserver to others, or with `cancel` ends that.
    pub async fn drain_server(
        &self,
        server: u64,
        (cancel, force): (bool, bool),
    ) -> Result<ChangedServer, Fail> {
        let request = pb::DrainServerRequest { server, cancel, force };
        self.call(request, method!(drain_server)).await?;
        Ok(ChangedServer { server })
    }

    /// Removes a chunkserver that will never come back.
    pub async fn remove_server(&self, server: u64) -> Result<ChangedServer, Fail> {
        let request = pb::RemoveServerRequest { server };
        self.call(request, method!(remove_server)).await?;
        Ok(ChangedServer { server })
    }
}
