//! The administrator's orders to all masters: scrub the tables, hold an upgrade, or finalize it. Any
//! master passes them on, because the leader may be of an older version, or missing.

use super::failure::Failure;
use crate::Shared;
use mooseng_core::pb::{self, MasterOrder};

pub(super) async fn carry_out(
    shared: &Shared,
    request: pb::MastersRequest,
) -> Result<pb::MastersReply, Failure> {
    let order = MasterOrder::try_from(request.order)
        .map_err(|_| Failure::invalid("this master does not support the command: upgrade it"))?;
    if order == MasterOrder::Finalize {
        vet_finalize(&shared.raft.order_all(MasterOrder::Report).await?)?;
    }
    Ok(shared.raft.order_all(order).await?)
}

/// The hold ends on all masters or on none. Otherwise the upgrade would become final by itself at
/// some later time, or a master that returns would bring the hold back.
fn vet_finalize(before: &pb::MastersReply) -> Result<(), Failure> {
    let reports = before.masters.iter().filter_map(|master| master.report.as_ref());
    let newest = reports.map(|report| report.rules_known).max().unwrap_or(0);

    for master in &before.masters {
        let remedy = match &master.report {
            _ if !master.answers => "is not responding: start it, or remove it",
            Some(report) if report.rules_known == newest => continue,
            _ => "runs an older version: upgrade it first",
        };
        let (node, address) = (master.node, &master.address);
        return Err(Failure::not_now(format!("master m{node} at {address} {remedy}")));
    }
    Ok(())
}

/// What the order does to the cluster, for the events.
pub(super) fn describe(request: &pb::MastersRequest) -> Option<String> {
    match request.order() {
        MasterOrder::Hold => Some("put the upgrade on hold".to_owned()),
        MasterOrder::Finalize => Some("finalized the upgrade".to_owned()),
        MasterOrder::Report | MasterOrder::Scrub => None,
    }
}
