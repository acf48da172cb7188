//! The state of the cluster, its masters and its chunkservers.

use super::Masters;
use crate::fail::Fail;
use mooseng::pb;
use serde::Serialize;
use std::collections::BTreeMap;

/// The state of the cluster. [`pb::StatusReply`] explains the fields.
#[derive(Serialize)]
pub(crate) struct Status {
    pub cluster: String,
    pub leader: u64,
    pub term: u64,
    pub applied_index: u64,
    pub masters: Vec<Master>,
    pub servers: Vec<Server>,
    pub chunks: u64,
    pub under_replicated: u64,
    pub below_policy: u64,
    /// By name, the regions that get copies or have a limit.
    pub copies_behind: BTreeMap<String, Behind>,
    pub region_order: Vec<String>,
    pub epoch: u64,
    pub unreadable: u64,
    pub deleting: u64,
    pub inodes: u64,
    pub bytes: u64,
    pub sessions: u64,
    pub log_fsyncs: u64,
    pub log_operations: u64,
    pub warning: String,
    pub has_identity: bool,
    pub enforced: bool,
    pub in_clear: Vec<String>,
}

/// How far the copies in a region are behind.
#[derive(Serialize)]
pub(crate) struct Behind {
    pub bytes: u64,
    pub seconds: u64,
    /// The limit of rebuilds into the region; 0 if there is none.
    #[serde(skip)]
    pub limit_bytes_per_second: u64,
}

/// A member of the group. [`pb::MasterStatus`] explains the fields.
#[derive(Serialize)]
pub(crate) struct Master {
    pub node: u64,
    pub address: String,
    pub voter: bool,
    pub observer: bool,
    pub last_index: u64,
    pub region: String,
    pub round_trip_us: u64,
    pub leader: bool,
}

/// A chunkserver. [`pb::ServerStatus`] explains the fields.
#[derive(Serialize)]
pub(crate) struct Server {
    pub server: u64,
    pub address: String,
    pub state: &'static str,
    pub alive: bool,
    pub starting: bool,
    pub disks: Vec<Disk>,
    pub replicas: u64,
    pub labels: Vec<String>,
}

/// A disk of a chunkserver.
#[derive(Serialize)]
pub(crate) struct Disk {
    /// Its id in hexadecimal digits.
    pub disk: String,
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub failed: bool,
    pub replicas: u64,
}

impl Masters {
    /// The state of the cluster, from any of its masters.
    pub(crate) async fn status(&self) -> Result<Status, Fail> {
        let request = pb::StatusRequest {};
        self.call(request, |mut to, request| async move { to.status(request).await })
            .await
            .map(Status::from)
    }
}

impl From<pb::StatusReply> for Status {
    fn from(reply: pb::StatusReply) -> Status {
        let behind = |region: pb::RegionStatus| {
            let behind = Behind {
                bytes: region.behind_bytes,
                seconds: region.behind_ms.div_ceil(1000),
                limit_bytes_per_second: region.bytes_per_second,
            };
            (region.name, behind)
        };
        Status {
            cluster: reply.cluster,
            leader: reply.leader,
            term: reply.term,
            applied_index: reply.applied_index,
            masters: reply.masters.into_iter().map(Master::from).collect(),
            servers: reply.servers.into_iter().map(Server::from).collect(),
            chunks: reply.chunks,
            under_replicated: reply.under_replicated,
            below_policy: reply.below_policy,
            copies_behind: reply.regions.into_iter().map(behind).collect(),
            region_order: reply.region_order,
            epoch: reply.epoch,
            unreadable: reply.unreadable,
            deleting: reply.deleting,
            inodes: reply.inodes,
            bytes: reply.bytes,
            sessions: reply.sessions,
            log_fsyncs: reply.log_fsyncs,
            log_operations: reply.log_operations,
            warning: reply.warning,
            has_identity: reply.has_identity,
            enforced: reply.enforced,
            in_clear: reply.in_clear,
        }
    }
}

impl From<pb::MasterStatus> for Master {
    fn from(master: pb::MasterStatus) -> Master {
        Master {
            node: master.node,
            address: master.address,
            voter: master.voter,
            observer: master.observer,
            last_index: master.last_index,
            region: master.region,
            round_trip_us: master.round_trip_us,
            leader: master.leader,
        }
    }
}

impl From<pb::ServerStatus> for Server {
    fn from(server: pb::ServerStatus) -> Server {
        let disk = |disk: &pb::DiskStatus| Disk {
            disk: disk.disk.iter().map(|byte| format!("{byte:02x}")).collect(),
            total_bytes: disk.total_bytes,
            free_bytes: disk.free_bytes,
            failed: disk.failed,
            replicas: disk.replicas,
        };
        Server {
            server: server.server,
            state: state(&server),
            address: server.address,
            alive: server.alive,
            starting: server.starting,
            disks: server.disks.iter().map(disk).collect(),
            replicas: server.replicas,
            labels: server.labels,
        }
    }
}

fn state(server: &pb::ServerStatus) -> &'static str {
    match server.state() {
        pb::ServerState::Active => "active",
        pb::ServerState::Draining => "draining",
        pb::ServerState::Dead => "dead",
        pb::ServerState::Removed => "removed",
        pb::ServerState::Unspecified => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_warning() {
        let as_json = |reply| serde_json::to_value(Status::from(reply)).unwrap();
        let warning = "the disk of master m1 is nearly full".to_owned();
        let status = pb::StatusReply { warning: warning.clone(), ..Default::default() };
        assert_eq!(as_json(status)["warning"], warning);
        assert_eq!(as_json(pb::StatusReply::default())["warning"], "");
    }
}
