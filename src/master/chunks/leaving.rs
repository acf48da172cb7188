//! Replicas on disks that are being drained. The tables do not say on which disk a replica lies, so
//! each heartbeat names some of them.

use mooseng_core::ids::{ReplicaKey, ServerId};
use mooseng_core::{pb, shrunk};
use std::collections::BTreeMap;

/// Most replicas that are taken from one heartbeat.
const NAMED_MAX: usize = 256;

/// The replicas that the latest heartbeat of each server has named, by their chunks.
#[derive(Default)]
pub(crate) struct Leaving(BTreeMap<ServerId, BTreeMap<u64, ReplicaKey>>);

impl Leaving {
    /// Takes what a heartbeat names. Unless the server `drains` a disk, it has not heard of the
    /// drain's end yet.
    pub(crate) fn take(&mut self, server: ServerId, named: &[pb::ReplicaId], drains: bool) {
        self.0.remove(&server);
        if drains {
            let named = named.iter().take(shrunk!(NAMED_MAX)).map(|id| (id.chunk, id.key()));
            self.0.insert(server, named.collect());
        }
    }

    /// The chunks of all these replicas.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = u64> {
        self.0.values().flat_map(|named| named.keys().copied())
    }

    /// A replica or copy of this chunk that must leave its disk.
    pub(crate) fn of(&self, chunk: &pb::Chunk) -> Option<pb::Replica> {
        let named = |replica: &pb::Replica| self.0.get(&ServerId(replica.server))?.get(&chunk.id);
        chunk.stored().find(|replica| named(replica) == Some(&replica.key())).copied()
    }
}
