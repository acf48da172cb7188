//! The steps of `world::damage` that need the cluster.

use super::full::Cluster;
use crate::world::World;
use crate::world::damage::Operator;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::{pb, seam};
use mooseng_namespace::tables::{Chunks, Servers};
use mooseng_tables::Read;
use std::sync::Arc;

/// The operator that `world::damage` asks to change the cluster. It tells the oracles which masters
/// lost data.
pub struct Hands {
    /// The cluster.
    pub cluster: Cluster,
    /// Its machines.
    pub world: Arc<World>,
    /// Called with each master that lost its log.
    pub lost: Box<dyn Fn(&str) + Send + Sync>,
    /// Called with each master that got an empty disk.
    pub replaced: Box<dyn Fn(&str) + Send + Sync>,
}

impl Operator for Hands {
    fn add_master(&self, number: u32) {
        self.cluster.add_master(&self.world, number);
    }

    fn add_server(&self, number: u32) {
        self.cluster.add_server(&self.world, number);
    }

    fn drain(&self, name: &str) {
        let number = name.trim_start_matches('s').parse().expect("s1, s2, ...");
        let cluster = self.cluster.clone();
        let world = self.world.clone();
        seam::spawn(async move { cluster.drain(&world, number).await });
    }

    fn store_alone(&self, names: &[String]) -> Option<bool> {
        let view = self.cluster.leader_view(&self.world).ok()?;
        let hosts = Vec::from_iter(names.iter().map(|it| format!("{}:", self.world.address(it))));
        let is_there = |replica: &pb::Replica| {
            let row = view.get::<Servers>(&ServerId(replica.server)).ok().flatten();
            row.is_some_and(|row| hosts.iter().any(|host| row.address.starts_with(host)))
        };
        let mut chunks = view.range::<Chunks>(&ChunkId(0), None).map_while(Result::ok);
        Some(chunks.any(|(_, chunk)| {
            let pb::Layout { data, parity } = chunk.layout.unwrap_or_default();
            let has_few = data == 1 && (2..=parity as usize).contains(&chunk.replicas.len());
            has_few
                && chunk.state() != pb::ChunkState::Deleting
                && chunk.replicas.iter().all(is_there)
        }))
    }

    fn master_lost(&self, name: &str) {
        self.world.disk_was_lost(name);
        (self.lost)(name);
    }

    fn master_replaced(&self, name: &str) {
        (self.replaced)(name);
    }
}
