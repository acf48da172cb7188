//! The administrator's calls that add and remove masters.

use super::failure::Failure;
use super::{access, linearizable_view};
use crate::Shared;
use crate::access::authority::{self, Change};
use crate::chunkservers;
use crate::node::moves;
use mooseng_core::ids::NodeId;
use mooseng_core::{pb, seam};
use mooseng_namespace::tables::Masters;
use mooseng_tables::Read;
use std::time::Duration;

/// How long `add_master` waits until the new master is a voter.
const ADMISSION_DEADLINE: Duration = Duration::from_secs(20);

/// Lets the master that has joined at `address` vote, and waits until it does.
pub(super) async fn add_master(shared: &Shared, address: &str) -> Result<u64, Failure> {
    let give_up = seam::now() + ADMISSION_DEADLINE;
    loop {
        let is_there = |member: &mooseng_raft::Member| {
            let others = moves::others_of(shared, member).unwrap_or_default();
            member.address == address || others.iter().any(|other| other == address)
        };
        let found = shared.raft.members().into_iter().find(is_there);
        let row = found.as_ref().map(|member| shared.raft.view().get::<Masters>(&member.node));
        let row = row.transpose().map_err(shared.stops())?.flatten();
        if row.as_ref().is_some_and(|row| row.observer) {
            let text = format!(
                "the master at {address} is an observer: to make it a voter, start it in an empty \
                 directory without --observer"
            );
            return Err(Failure::not_now(text));
        }
        if found.is_some() && authority::gate(shared, &shared.raft.view())?.is_some() {
            if let Some(row) = row.filter(|row| row.waits) {
                authority::commit(shared, pb::access_cmd::Kind::Promote(row.node)).await?;
            }
            authority::change_roster(shared, Change::Members).await?;
        }
        match found {
            Some(member) if member.voter => {
                // A chunkserver that knows only the earlier voters is locked out if these are lost
                // (invariant H2).
                chunkservers::await_servers(shared).await?;
                return Ok(member.node.get());
            }
            _ if seam::now() < give_up && shared.raft.is_leader() => {}
            Some(member) => {
                let text = format!("{} at {address} is still catching up: try again", member.node);
                return Err(Failure::not_now(text));
            }
            None => {
                let text = format!(
                    "no master at {address} is waiting to be admitted: start one there with an \
                     empty data directory and --join TOKEN, using a token from `mooseng \
                     token master`"
                );
                return Err(Failure::not_now(text));
            }
        }
        tokio::time::sleep(shared.limits.heartbeat).await;
    }
}

pub(super) async fn remove_master(shared: &Shared, node: NodeId) -> Result<u64, Failure> {
    let known = linearizable_view(shared).await?.get::<Masters>(&node);
    if known.map_err(shared.stops())?.is_none() {
        return Err(Failure::not_found(format!(
            "master {node} has never been part of this cluster"
        )));
    }
    let has_identity = authority::gate(shared, &shared.raft.view())?.is_some();
    if has_identity {
        // A key is revoked when it leaves the roster, so that of a master that has just joined must
        // be in it.
        authority::change_roster(shared, Change::Members).await?;
    }
    shared.raft.remove_master(node).await?;
    // After a leader has removed itself, the next one changes the roster in its first round.
    if has_identity && node != shared.raft.node() {
        access::settle_roster(shared, Change::Members).await?;
    }
    Ok(node.get())
}
