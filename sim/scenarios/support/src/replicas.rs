//! Finds the files of replicas on simulated disks, and damages them.

use mooseng_core::ids::ChunkId;
use mooseng_core::pb::{Chunk, ChunkState};
use mooseng_namespace::tables::Chunks;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::cluster::rows::{homes, machine};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use mooseng_tables::Read;

/// Where data begins in the file of a replica: after the header and the CRC table.
pub const DATA: u64 = 4096 + (64 << 10);
/// The bytes that one CRC covers.
pub const BLOCK: u64 = 4096;

/// The open chunk with data, and the machines of its two servers.
pub fn open_chunk(world: &World, cluster: &Cluster) -> (Chunk, [String; 2]) {
    let view = cluster.calm_view(world);
    let rows = view.range::<Chunks>(&ChunkId(0), None).flatten();
    let mut open = rows.filter(|(_, c)| c.state() == ChunkState::Open && c.committed_len > 0);
    let (_, chunk) = open.next().expect("a mount keeps its last chunk open");
    let machines: Vec<String> = homes(&chunk).map(|home| machine(world, &view, home)).collect();
    (chunk, machines.try_into().expect("two copies"))
}

/// The file of the chunk's replica on this disk.
pub fn replica_path(disk: &SimDisk, chunk: &Chunk) -> String {
    let prefix = format!("{:016x}-", chunk.id);
    disk.paths().into_iter().find(|path| path.contains(&prefix)).expect("its replica")
}

/// Damages one block of a replica.
pub fn rot(disk: &SimDisk, path: &str, block: u64) {
    if plan::strikes(FaultClass::Rot) {
        assert!(disk.rot(path, DATA + block * BLOCK, 1), "{path} has data");
        stats::count("blocks rotten");
    }
}
