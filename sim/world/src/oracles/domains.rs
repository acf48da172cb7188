//! O6: once everything has converged, the shards of every chunk lie evenly in the racks of each
//! region. Source: the leader's tables. No rack holds two shards more than another rack that has an
//! active server without a shard. If the class names kinds of disk, that server must have those of
//! the shards' servers, because the kind counts for more.
//!
//! Not checked: labels other than `rack=`, and servers without one (`placement_model`); full
//! servers.

use crate::cluster::rows::machine;
use crate::stats;
use crate::world::World;
use mooseng_core::ids::{ChunkId, ServerId};
use mooseng_core::pb::{self, ChunkState, ServerState, region_of};
use mooseng_namespace::tables::{Chunks, Classes, Servers};
use mooseng_tables::Read;
use std::collections::{BTreeMap, BTreeSet};

/// The chunks that lie unevenly, each in a line.
pub fn crowded(world: &World, view: &impl Read) -> Vec<String> {
    let rows = view.range::<Servers>(&ServerId(0), None).map(|row| row.expect("tables").1);
    let rows: Vec<pb::ServerRow> = rows.filter(|row| row.state() == ServerState::Active).collect();
    let chunks = view.range::<Chunks>(&ChunkId(0), None).map(|row| row.expect("tables").1);
    let in_use = chunks.filter(|chunk| chunk.state() != ChunkState::Deleting);
    let kinds = |server| {
        let disks = world.disks(&machine(world, view, ServerId(server)));
        BTreeSet::from_iter(disks.iter().map(|disk| disk.kind()))
    };
    let line = |chunk: pb::Chunk| {
        let class = view.get::<Classes>(&chunk.class.into()).expect("tables").unwrap_or_default();
        let holders = rows.iter().filter(|row| chunk.replicas.iter().any(|it| it.server == row.id));
        let fits = |server| {
            class.tiers.is_none()
                || holders.clone().all(|row| kinds(row.id).is_subset(&kinds(server)))
        };
        uneven(&chunk, &rows, fits)
    };
    in_use.filter_map(line).collect()
}

fn uneven(
    chunk: &pb::Chunk,
    servers: &[pb::ServerRow],
    fits: impl Fn(u64) -> bool,
) -> Option<String> {
    // For each region and rack: its shards, and whether it has a server without any.
    let mut racks: BTreeMap<(&str, &str), (usize, bool)> = BTreeMap::new();
    for row in servers {
        let Some(rack) = row.labels.iter().find(|label| label.starts_with("rack=")) else {
            continue;
        };
        let (shards, has_room) = racks.entry((region_of(&row.labels), rack)).or_default();
        *shards += chunk.replicas.iter().filter(|replica| replica.server == row.id).count();
        *has_room |= chunk.stored().all(|replica| replica.server != row.id) && fits(row.id);
    }
    stats::add("O6 racks checked", racks.len() as u64);
    let is_uneven = racks.iter().any(|((region, _), (most, _))| {
        let mut others = racks.iter().filter(|((other, _), _)| other == region);
        others.any(|(_, (fewer, has_room))| *has_room && fewer + 2 <= *most)
    });
    is_uneven.then(|| format!("chunk {} lies unevenly in its racks: {racks:?}", chunk.id))
}
