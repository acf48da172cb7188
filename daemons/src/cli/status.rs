//! `mooseng status`.

use super::{Common, out};
use crate::api::status::{Behind, Server, Status};
use crate::cli::out::say;
use crate::fail::Fail;

pub(super) async fn run(common: &Common) -> Result<(), Fail> {
    let status = common.connect()?.status().await?;
    if common.json {
        out::json(&status);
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
    for (region, copies) in status.copies_behind.iter().filter(|(_, copies)| copies.bytes > 0) {
        say!("the copies in {region} are behind by {}", behind(copies));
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
pub(super) fn behind(copies: &Behind) -> String {
    format!("{}, {} s", out::size(copies.bytes), copies.seconds)
}

pub(super) fn masters_table(status: &Status) {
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

pub(super) fn servers_table(status: &Status) {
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
            server.state.to_owned(),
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

fn alive(server: &Server) -> &'static str {
    if server.alive {
        "yes"
    } else if server.starting {
        "starting"
    } else {
        "no"
    }
}
