//! O6: once everything has converged, the shards of every chunk lie evenly in the racks of each region. Source: the
//! leader's tables. No rack holds two shards more than another rack that has an active server without a shard.
//!
//! Not checked: labels other than `rack=`, and servers without one (`placement_model`); full servers.

use crate::stats;
use mooseng::ids::{ChunkId, ServerId};
use mooseng::namespace::tables::{Chunks, Servers};
use mooseng::pb::{self, ChunkState, ServerState, region_of};
use mooseng::tables::Read;
use std::collections::BTreeMap;

/// The chunks that lie unevenly, each in a line.
pub fn crowded(view: &impl Read) -> Vec<String> {
    let rows = view.range::<Servers>(&ServerId(0), None).map(|row| row.expect("tables").1);
    let rows: Vec<pb::ServerRow> = rows.filter(|row| row.state() == ServerState::Active).collect();
    let chunks = view.range::<Chunks>(&ChunkId(0), None).map(|row| row.expect("tables").1);
    let in_use = chunks.filter(|chunk| chunk.state() != ChunkState::Deleting);
    in_use.filter_map(|chunk| uneven(&chunk, &rows)).collect()
}

fn uneven(chunk: &pb::Chunk, servers: &[pb::ServerRow]) -> Option<String> {
    // For each region and rack: its shards, and whether it has a server without any.
    let mut racks: BTreeMap<(&str, &str), (usize, bool)> = BTreeMap::new();
    for row in servers {
        let Some(rack) = row.labels.iter().find(|label| label.starts_with("rack=")) else {
            continue;
        };
        let (shards, has_room) = racks.entry((region_of(&row.labels), rack)).or_default();
        *shards += chunk.replicas.iter().filter(|replica| replica.server == row.id).count();
        *has_room |= chunk.stored().all(|replica| replica.server != row.id);
    }
    stats::add("O6 racks checked", racks.len() as u64);
    let is_uneven = racks.iter().any(|((region, _), (most, _))| {
        let mut others = racks.iter().filter(|((other, _), _)| other == region);
        others.any(|(_, (fewer, has_room))| *has_room && fewer + 2 <= *most)
    });
    is_uneven.then(|| format!("chunk {} lies unevenly in its racks: {racks:?}", chunk.id))
}
