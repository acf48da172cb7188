//! What the leader's tables say about chunkservers and chunks.

use super::full::Cluster;
use super::is_chunkserver;
use crate::failure::{Oracle, violation};
use crate::oracles::liveness::{CONVERGED, within};
use crate::trace;
use crate::world::World;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::{Chunk, ServerState};
use mooseng_namespace::tables::{Chunks, Servers};
use mooseng_tables::Read;
use std::collections::BTreeMap;

impl Cluster {
    /// The tables of the master that leads.
    pub fn leader_view(&self, world: &World) -> Result<impl Read + use<>, String> {
        Ok(self.leader(world).ok_or("no master leads")?.view())
    }

    /// The tables of the master that leads, at a time without faults: if no master leads, the run
    /// fails.
    pub fn calm_view(&self, world: &World) -> impl Read + use<> {
        self.leader_view(world).unwrap_or_else(|why| violation(Oracle::Availability, why))
    }

    /// Waits until this server is declared dead and all its replicas have been replaced.
    pub async fn repaired(&self, world: &World, server: ServerId) {
        within("ms until repaired", 2 * CONVERGED, trace::now_ns(), || {
            let view = self.leader_view(world)?;
            let row = view.get::<Servers>(&server).expect("tables").unwrap_or_default();
            let mut chunks = view.range::<Chunks>(&ChunkId(0), None).flatten();
            // A deleted chunk needs no repair. Its row names the replica until the server is back
            // (invariant A2).
            let has_replicas = chunks.any(|(_, chunk)| {
                chunk.state() != mooseng_core::pb::ChunkState::Deleting
                    && homes(&chunk).any(|home| home == server)
            });
            if row.state() == ServerState::Dead && !has_replicas {
                Ok(())
            } else {
                let state = row.state();
                Err(format!("{server} is {state:?}; chunks have replicas on it: {has_replicas}"))
            }
        })
        .await;
    }
}

/// The servers that hold the replicas of a chunk.
pub fn homes(chunk: &Chunk) -> impl Iterator<Item = ServerId> {
    chunk.replicas.iter().map(|replica| ServerId(replica.server))
}

/// The chunks with committed data, each with the servers that hold its replicas.
pub fn chunks_with_data(view: &impl Read) -> BTreeMap<ChunkId, Vec<ServerId>> {
    let chunks = view.range::<Chunks>(&ChunkId(0), None).flatten();
    let used = chunks.filter(|(_, chunk)| chunk.committed_len > 0);
    used.map(|(id, chunk)| (id, homes(&chunk).collect())).collect()
}

/// The name of the machine on which this server runs.
pub fn machine(world: &World, view: &impl Read, server: ServerId) -> String {
    let row = view.get::<Servers>(&server).expect("tables").expect("the server is registered");
    let is_it =
        |name: &String| name[1..].parse().is_ok_and(|nth| is_chunkserver(&row.address, nth));
    let name = world.names(crate::world::Role::Chunkserver).into_iter().find(is_it);
    name.expect("the address is that of a chunkserver")
}
