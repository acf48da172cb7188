//! Reported replicas that no row names. After a restore or `--alone` most of them are of the other
//! history (invariant R4).

use crate::Shared;
use crate::chunks::replicas;
use crate::leadership::is_restoring;
use mooseng_core::ids::{ChunkId, Generation, ServerId};
use mooseng_core::{mark, pb, seam};
use mooseng_namespace::tables::{Doomed, PendingReplicas};
use mooseng_tables::{Read, TableError, View};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Their bytes on each server.
#[derive(Default)]
pub(crate) struct Strays {
    /// By the last replica of each page of the report under way, because a page may arrive twice.
    arriving: BTreeMap<ServerId, BTreeMap<(u64, u64), u64>>,
    reported: BTreeMap<ServerId, u64>,
}

impl Strays {
    /// Their bytes in the last report of each server.
    pub(crate) fn bytes(&self) -> u64 {
        self.reported.values().fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    fn add_page(&mut self, page: &pb::ReportRequest, last: pb::ReplicaId, bytes: u64) {
        let server = ServerId(page.server);
        let pages = self.arriving.entry(server).or_default();
        if page.first {
            pages.clear();
        }
        pages.extend((bytes > 0).then_some(((last.chunk, last.r#gen), bytes)));
        if page.last {
            self.reported.insert(server, pages.values().fold(0, |sum, it| sum.saturating_add(*it)));
        }
    }
}

/// Counts the replicas of a page that are in no chunk, unless they are unfinished or doomed. Its
/// `last` replica names the page.
pub(super) fn count(
    shared: &Shared,
    view: &View,
    (page, last): (&pb::ReportRequest, pb::ReplicaId),
    outside: &[(pb::ReplicaId, u64)],
) -> Result<(), TableError> {
    // Those of another history are being deleted, unless a restore holds that back.
    let first =
        if is_restoring(shared) { 0 } else { mooseng_namespace::first_id(shared.raft.epoch()) };
    let mut bytes = 0_u64;
    for (id, length) in outside.iter().filter(|(id, _)| id.r#gen >= first) {
        let chunk = ChunkId(id.chunk);
        let generation = Generation(id.r#gen);
        let is_named = view.contains::<PendingReplicas>(&(chunk, generation))?
            || view.contains::<Doomed>(&(ServerId(page.server), chunk, generation))?;
        bytes = bytes.saturating_add(if is_named { 0 } else { *length });
    }
    shared.leader_state().strays.add_page(page, last, bytes);
    Ok(())
}

/// Of a server's replicas whose chunks the tables lack, deletes those with the id of an earlier
/// epoch. They belong to the other history: a leader has applied the beginning of its epoch, after
/// which no chunk gets such an id.
pub(super) fn delete_foreign(
    shared: &Arc<Shared>,
    server: ServerId,
    mut unknown: Vec<pb::ReplicaId>,
) {
    unknown.retain(|id| id.chunk < mooseng_namespace::first_id(shared.raft.epoch()));
    if unknown.is_empty() || !shared.raft.is_leader_ready() {
        return;
    }
    let shared = shared.clone();
    seam::spawn(async move {
        for id in unknown {
            mark!("replica of another history deleted");
            // The next full report names the rest again.
            if !replicas::delete_at(&shared, server, id).await {
                return;
            }
        }
    });
}
