//! `mooseng status`.

use super::{Common, out};
use crate::cli::out::say;
use crate::fail::Fail;
use mooseng::pb;
use serde_json::{Value, json};

pub(super) async fn run(common: &Common) -> Result<(), Fail> {
    let status = fetch(common).await?;
    if common.json {
        out::json(&as_json(&status));
        return Ok(());
    }
    say!(
        "cluster {}  leader m{}  term {}  applied #{}",
        status.cluster,
        status.leader,
        status.term,
        status.applied_index
    );
    say!(
        "{} inodes  {}  {} chunks  {} under-replicated  {} unreadable  {} being deleted  {} sessions",
        status.inodes,
        out::size(status.bytes),
        status.chunks,
        status.under_replicated,
        status.unreadable,
        status.deleting,
        status.sessions
    );
    if status.below_policy > 0 {
        say!(
            "{} chunks are below policy: too many shards in one failure domain, or in the wrong region",
            status.below_policy
        );
    }
    for region in status.regions.iter().filter(|region| region.behind_bytes > 0) {
        say!("the copies in {} are behind by {}", region.name, behind(region));
    }
    if !status.warning.is_empty() {
        say!("warning: {}", status.warning);
    }
    if !status.has_identity {
        say!("the cluster has no identity yet and answers every process: run `mooseng ca create`");
    } else if !status.enforced {
        say!("the cluster answers every process until `mooseng ca enforce`");
        status.in_clear.iter().for_each(|process| say!("  in clear: {process}"));
    }
    say!("");
    masters_table(&status);
    say!("");
    servers_table(&status);
    Ok(())
}

/// How far the copies in a region are behind.
pub(super) fn behind(region: &pb::RegionStatus) -> String {
    format!("{}, {} s", out::size(region.behind_bytes), region.behind_ms.div_ceil(1000))
}

/// The status of the cluster, from any of its masters.
pub(super) async fn fetch(common: &Common) -> Result<pb::StatusReply, Fail> {
    let ask = |mut client: super::connect::Client| async move {
        client.status(pb::StatusRequest {}).await
    };
    common.connect()?.call(ask).await
}

pub(super) fn masters_table(status: &pb::StatusReply) {
    let rows = status.masters.iter().map(|master| {
        let role = if master.leader {
            "leader"
        } else if master.voter {
            "voter"
        } else if master.observer {
            "observer"
        } else {
            "learner"
        };
        vec![format!("m{}", master.node), master.address.clone(), role.to_owned()]
    });
    out::table(&["MASTER", "ADDRESS", "ROLE"], rows);
}

pub(super) fn servers_table(status: &pb::StatusReply) {
    let rows = status.servers.iter().map(|server| {
        let free = server.disks.iter().map(|disk| disk.free_bytes).sum();
        let total = server.disks.iter().map(|disk| disk.total_bytes).sum();
        let failed = server.disks.iter().filter(|disk| disk.failed).count();
        let disks = match failed {
            0 => server.disks.len().to_string(),
            n => format!("{} ({n} failed)", server.disks.len()),
        };
        vec![
            format!("s{}", server.server),
            server.address.clone(),
            state(server).to_owned(),
            alive(server).to_owned(),
            disks,
            format!("{} of {}", out::size(free), out::size(total)),
            server.replicas.to_string(),
            server.labels.join(","),
        ]
    });
    let header = ["SERVER", "ADDRESS", "STATE", "ALIVE", "DISKS", "FREE", "REPLICAS", "LABELS"];
    out::table(&header, rows);
}

fn alive(server: &pb::ServerStatus) -> &'static str {
    if server.alive {
        "yes"
    } else if server.starting {
        "starting"
    } else {
        "no"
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

pub(super) fn masters_json(status: &pb::StatusReply) -> Value {
    let master = |m: &pb::MasterStatus| {
        json!({
            "node": m.node,
            "address": m.address,
            "voter": m.voter,
            "observer": m.observer,
            "last_index": m.last_index,
            "region": m.region,
            "round_trip_us": m.round_trip_us,
            "leader": m.leader,
        })
    };
    status.masters.iter().map(master).collect()
}

pub(super) fn servers_json(status: &pb::StatusReply) -> Value {
    let disk = |d: &pb::DiskStatus| {
        json!({
            "disk": out::hex(&d.disk),
            "total_bytes": d.total_bytes,
            "free_bytes": d.free_bytes,
            "failed": d.failed,
            "replicas": d.replicas,
        })
    };
    let server = |s: &pb::ServerStatus| {
        json!({
            "server": s.server,
            "address": s.address,
            "state": state(s),
            "alive": s.alive,
            "starting": s.starting,
            "disks": s.disks.iter().map(disk).collect::<Value>(),
            "replicas": s.replicas,
            "labels": s.labels,
        })
    };
    status.servers.iter().map(server).collect()
}

fn as_json(status: &pb::StatusReply) -> Value {
    let behind = |region: &pb::RegionStatus| {
        let seconds = region.behind_ms.div_ceil(1000);
        (region.name.clone(), json!({ "bytes": region.behind_bytes, "seconds": seconds }))
    };
    json!({
        "cluster": status.cluster,
        "leader": status.leader,
        "term": status.term,
        "applied_index": status.applied_index,
        "masters": masters_json(status),
        "servers": servers_json(status),
        "chunks": status.chunks,
        "under_replicated": status.under_replicated,
        "below_policy": status.below_policy,
        "copies_behind": status.regions.iter().map(behind).collect::<serde_json::Map<_, _>>(),
        "region_order": status.region_order,
        "epoch": status.epoch,
        "unreadable": status.unreadable,
        "deleting": status.deleting,
        "inodes": status.inodes,
        "bytes": status.bytes,
        "sessions": status.sessions,
        "log_fsyncs": status.log_fsyncs,
        "log_operations": status.log_operations,
        "warning": status.warning,
        "has_identity": status.has_identity,
        "enforced": status.enforced,
        "in_clear": status.in_clear,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_warning() {
        let warning = "the disk of master m1 is nearly full".to_owned();
        let status = pb::StatusReply { warning: warning.clone(), ..Default::default() };
        assert_eq!(as_json(&status)["warning"], warning);
        assert_eq!(as_json(&pb::StatusReply::default())["warning"], "");
    }
}
