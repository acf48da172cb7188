//! O6: once everything has converged, the replicas of every chunk are as the masters' tables say.
//! Source: the leader's tables and the chunkservers' disks, read as docs/internals/disk-format.md
//! describes them.
//!
//! - Every shard of the layout is on one disk of an active server. It reaches at least to the
//!   committed length, and every block before that length matches its CRC.
//! - Shards of sealed chunks end at the committed length and are marked as sealed.
//! - Copies are equal up to the committed length; parity shards are the encoding of the data
//!   shards.
//! - Each copy in another region is equal to its twin.
//! - The shards lie evenly in the racks (`domains`).
//! - Extents refer only to committed ranges.
//! - No repair has left an unfinished replica behind.
//! - Servers have holes only where the masters have committed them. According to the masters'
//!   tables every server has punched all of these holes, and no sealed chunk has much garbage.
//! - Deleted files and replicas are gone (`garbage`).
//!
//! A scrub finds rot only when it comes past, so the repair of bad shards may take a minute. But if
//! a chunk has fewer good shards than a read needs, that is a violation at once.
//!
//! Not checked: whether the bytes are those that were written (O2); the erasure code itself, whose
//! encoder this oracle uses too.

use crate::cluster::full::Cluster;
use crate::cluster::is_chunkserver;
use crate::disk::SimDisk;
use crate::failure::{Oracle, stuck, violation};
use crate::oracles::garbage::{self, Disks};
use crate::oracles::truth::may_lack_room;
use crate::stats;
use crate::world::{Role, World};
use mooseng_core::checksum::{block_crc, hole_crc};
use mooseng_core::codec;
use mooseng_core::erasure::{Codec, Layout};
use mooseng_core::ids::{ChunkId, InodeId, ServerId};
use mooseng_core::pb::{self, ChunkState, Hole, ServerState, extent::Source};
use mooseng_namespace::tables::{
    Chunks, Extents, Garbage, Holes, PendingReplicas, Punching, Servers,
};
use mooseng_raft::RaftNode;
use mooseng_tables::Read;
use prost::Message;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Sizes that docs/internals/disk-format.md names, bytes.
const BLOCK: usize = 4096;
const CELL: usize = 64 << 10;
const CHUNK_MAX: usize = 64 << 20;
const HEADER: usize = 4096;

/// Seconds within which bad shards must be repaired. The oracle looks once a second.
const ROUNDS: usize = 60;

/// Garbage that may stay in one sealed chunk, bytes. This does not depend on the limits of the run.
const GARBAGE_MAX: u64 = 1 << 20;

/// What is wrong with the chunks.
enum Broken {
    /// A chunk cannot be read any more, or returns wrong bytes. This must never happen.
    Lost(String),
    /// A chunk lacks good shards, or garbage is left over. This may last for a while.
    Degraded(String),
}

/// Waits until nothing is wrong with the chunks. Fails if that takes too long, or as soon as a
/// chunk is lost.
pub async fn check(world: &World, cluster: &Cluster) {
    until_right(world, cluster, look).await;
}

/// The same only for the replicas that the masters count, while garbage may still be left.
pub async fn check_replicas(world: &World, cluster: &Cluster) {
    until_right(world, cluster, |world, leader| {
        look_at_replicas(world, &leader.view(), false).map(drop)
    })
    .await;
}

/// The same for chunks that may have no good replica at first. Replicas may be longer than their
/// chunk, as they are after the restore of a backup from before their last appends.
pub async fn become_whole(world: &World, cluster: &Cluster) {
    until_right(world, cluster, |world, leader| {
        match look_at_replicas(world, &leader.view(), true) {
            Ok(_) => Ok(()),
            Err(Broken::Lost(why) | Broken::Degraded(why)) => Err(Broken::Degraded(why)),
        }
    })
    .await;
}

async fn until_right(
    world: &World,
    cluster: &Cluster,
    look: fn(&World, &RaftNode) -> Result<(), Broken>,
) {
    let mut why = String::new();
    for _ in 0..ROUNDS {
        if let Some(leader) = cluster.leader(world) {
            match look(world, &leader) {
                Ok(()) => return,
                Err(Broken::Lost(why)) => violation(Oracle::Redundancy, why),
                Err(Broken::Degraded(now)) => why = now,
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    stuck(
        Oracle::Redundancy,
        format!("chunks are still degraded {ROUNDS} s after the cluster converged: {why}"),
    );
}

/// Describes what is wrong with chunks now, for the message of another oracle.
pub fn diagnosis(world: &World, cluster: &Cluster) -> String {
    match cluster.leader(world).map(|leader| look(world, &leader)) {
        None => "no master leads".to_owned(),
        Some(Ok(())) => "all chunks are fully redundant".to_owned(),
        Some(Err(Broken::Lost(why) | Broken::Degraded(why))) => why,
    }
}

/// Returns the committed length of each chunk.
fn look_at_replicas(
    world: &World,
    view: &impl Read,
    is_restored: bool,
) -> Result<BTreeMap<u64, u64>, Broken> {
    let servers = disks(world, view, |_| true);
    let mut lengths = BTreeMap::new();
    let mut chunks = 0;
    let mut striped = 0;
    for row in view.range::<Chunks>(&ChunkId(0), None) {
        let (id, chunk) = row.expect("tables");
        lengths.insert(id.0, chunk.committed_len);
        if chunk.state() != ChunkState::Deleting && chunk.committed_len > 0 {
            let holes = view.get::<Holes>(&id).expect("tables").unwrap_or_default();
            check_chunk(&chunk, &holes.holes, &servers, is_restored)?;
            chunks += 1;
            striped += u64::from(chunk.layout.is_some_and(|layout| layout.data > 1));
        }
    }
    stats::add("O6 chunks checked", chunks);
    stats::add("O6 chunks of k+m checked", striped);
    Ok(lengths)
}

fn look(world: &World, leader: &RaftNode) -> Result<(), Broken> {
    let view = leader.view();
    let lengths = look_at_replicas(world, &view, false)?;
    let working = disks(world, &view, |name| !world.has_failing_disk(name));
    check_holes(&view)?;
    holes_are_empty(&view, &working)?;
    super::domains::crowded(world, &view).pop().map_or(Ok(()), |why| Err(Broken::Degraded(why)))?;
    garbage::look(&view, &working).map_err(Broken::Degraded)?;
    for row in view.range::<Extents>(&(InodeId(0), 0), None) {
        let ((inode, at), extent) = row.expect("tables");
        let Some(Source::Chunk(range)) = &extent.source else { continue };
        let end = range.off + extent.len;
        if lengths.get(&range.chunk).is_none_or(|committed| end > *committed) {
            let extent = format!("the extent of {inode} at {at}");
            let chunk = range.chunk;
            return Err(Broken::Lost(format!(
                "{extent} refers to chunk {chunk} up to {end}, beyond its committed length"
            )));
        }
    }
    let unfinished = view.range::<PendingReplicas>(&Default::default(), None).count();
    if unfinished > 0 {
        return Err(Broken::Degraded(format!(
            "repairs have left {unfinished} unfinished replicas behind"
        )));
    }
    Ok(())
}

/// Fails if servers have not punched all committed holes, or if a sealed chunk has garbage that
/// should be a hole.
fn check_holes(view: &impl Read) -> Result<(), Broken> {
    if let Some(row) = view.range::<Punching>(&ChunkId(0), None).next() {
        let (id, _) = row.expect("tables");
        return Err(Broken::Degraded(format!(
            "not every server of chunk {id} has punched its holes"
        )));
    }
    for row in view.range::<Garbage>(&ChunkId(0), None) {
        let (id, row) = row.expect("tables");
        let chunk = view.get::<Chunks>(&id).expect("tables").unwrap_or_default();
        if chunk.state() == ChunkState::Sealed && row.bytes >= GARBAGE_MAX {
            return Err(Broken::Degraded(format!(
                "chunk {id} still holds {} bytes of garbage",
                row.bytes
            )));
        }
    }
    Ok(())
}

/// Fails if a disk still has the bytes of a hole.
fn holes_are_empty(view: &impl Read, disks: &Disks) -> Result<(), Broken> {
    for (id, row) in view.range::<Holes>(&ChunkId(0), None).flatten() {
        let chunk = view.get::<Chunks>(&id).expect("tables").unwrap_or_default();
        let k = chunk.layout.unwrap_or_default().data as usize;
        for replica in chunk.stored() {
            let path = garbage::path(&chunk, replica);
            let sound = disks.get(&replica.server).into_iter().flatten();
            let file = sound.filter(|it| !it.has_silent_damage()).find_map(|it| it.written(&path));
            let data = file.as_ref().and_then(|it| it.get(data_offset(k)..)).unwrap_or_default();
            let is_filled = |hole: &&Hole| {
                data.get(in_shard(k, hole)).is_some_and(|bytes| bytes != vec![0; bytes.len()])
            };
            if let Some(hole) = row.holes.iter().find(is_filled) {
                let server = replica.server;
                return Err(Broken::Degraded(format!(
                    "server {server} keeps the bytes of {hole:?} in {path}"
                )));
            }
        }
    }
    Ok(())
}

/// Where the bytes of a shard begin in its file, after the header and the table of CRCs.
fn data_offset(k: usize) -> usize {
    HEADER + (shard_len(k, CHUNK_MAX) / BLOCK * 4).next_multiple_of(BLOCK)
}

/// The disks of the active servers. `wanted` chooses among them by the names of their machines.
fn disks(world: &World, view: &impl Read, wanted: impl Fn(&str) -> bool) -> Disks {
    let machines = world.names(Role::Chunkserver);
    let rows = view.range::<Servers>(&ServerId(0), None).map(|row| row.expect("tables").1);
    let active = rows.filter(|row| row.state() == ServerState::Active);
    let disk_of = |row: pb::ServerRow| {
        let name = machines.iter().find(|name| {
            let number = name.trim_start_matches('s').parse().expect("s1, s2, ...");
            is_chunkserver(&row.address, number)
        })?;
        wanted(name).then(|| (row.id, world.disks(name)))
    };
    active.filter_map(disk_of).collect()
}

/// The length of each shard of a chunk with `k` data shards and this many bytes.
fn shard_len(k: usize, bytes: usize) -> usize {
    match k {
        1 => bytes.next_multiple_of(BLOCK),
        k => bytes.div_ceil(k * CELL) * CELL,
    }
}

/// The range that a hole of the chunk takes in each shard. With k+m a hole consists of whole
/// stripes.
fn in_shard(k: usize, hole: &Hole) -> Range<usize> {
    let stripe = if k == 1 { 1 } else { k * CELL };
    let cell = if k == 1 { 1 } else { CELL };
    hole.from as usize / stripe * cell..hole.end as usize / stripe * cell
}

fn check_chunk(
    chunk: &pb::Chunk,
    holes: &[Hole],
    disks: &Disks,
    is_restored: bool,
) -> Result<(), Broken> {
    let layout = chunk.layout.unwrap_or_default();
    let k = layout.data as usize;
    let m = layout.parity as usize;
    let len = shard_len(k, chunk.committed_len as usize);
    let holes: Vec<Range<usize>> = holes.iter().map(|hole| in_shard(k, hole)).collect();
    let mut shards: Vec<Option<Vec<u8>>> = vec![None; k + m];
    let mut bad = Vec::new();
    for replica in &chunk.replicas {
        let at = replica.shard as usize;
        let found = disks.get(&replica.server).ok_or("its server is not active".to_owned());
        // If the disk misdirected a write, it may have been the one that marks the replica as
        // sealed. Then the mark is not required.
        let misdirects = |disk: &Arc<SimDisk>| disk.counters().misdirected > 0;
        let misdirected = found.as_ref().is_ok_and(|disks| disks.iter().any(misdirects));
        match found.and_then(|disks| shard(disks, chunk, replica, (len, &holes), is_restored)) {
            Ok(found) => {
                shards[at] = Some(found.bytes);
                let sealed_correctly = found.sealed && (found.surplus == 0 || is_restored);
                if !sealed_correctly && !misdirected && chunk.state() == ChunkState::Sealed {
                    let server = replica.server;
                    let surplus = found.surplus;
                    let sealed = if found.sealed { "sealed" } else { "not sealed" };
                    bad.push(format!(
                        "shard {at} on server {server}: {sealed}, {surplus} bytes too long"
                    ));
                }
            }
            Err(why) => bad.push(format!("shard {at} on server {}: {why}", replica.server)),
        }
    }
    let good = shards.iter().flatten().count();
    let id = chunk.id;
    let all = k + m;
    let problems = bad.join("; ");
    let layout = format!("{k}+{m}, {len} bytes a shard");
    let what = format!("chunk {id} ({layout}) has {good} of {all} good shards: {problems}");
    if good < k {
        return Err(Broken::Lost(what));
    }
    agree(chunk, &shards, k, m)?;
    for copy in &chunk.copies {
        let at = copy.shard as usize;
        let server = copy.server;
        let what = format!("the copy of shard {at} of chunk {id} on server {server}");
        let found = disks.get(&server).ok_or("its server is not active".to_owned());
        let found = found.and_then(|disks| shard(disks, chunk, copy, (len, &holes), is_restored));
        let found = found.map_err(|why| Broken::Degraded(format!("{what}: {why}")))?;
        let upto = if k == 1 { chunk.committed_len as usize } else { len };
        if shards[at].as_ref().is_some_and(|twin| twin[..upto] != found.bytes[..upto]) {
            return Err(Broken::Lost(format!("{what} differs from its twin")));
        }
        stats::count("O6 copies checked");
    }
    if good < k + m || !bad.is_empty() {
        return Err(Broken::Degraded(what));
    }
    Ok(())
}

/// A shard as it is on a disk.
struct Found {
    /// Its bytes up to the committed length, with zeros for holes.
    bytes: Vec<u8>,
    /// Number of bytes after the committed length.
    surplus: usize,
    /// Whether it is marked as sealed.
    sealed: bool,
}

/// Whether a replica is marked as sealed. Its file has two copies of the header, and one of them
/// suffices.
fn is_sealed(file: &[u8]) -> bool {
    let copies = [0, HEADER / 2].map(|at| file.get(at..).unwrap_or_default());
    copies.iter().any(|copy| {
        let body = codec::decode_record(codec::kind::REPLICA_HEADER, copy).map(|(body, _)| body);
        let header = body.ok().and_then(|body| pb::ReplicaHeader::decode(body).ok());
        header.is_some_and(|header| header.sealed)
    })
}

/// Reads the shard from one of the server's disks and checks every block against its CRC.
fn shard(
    disks: &[Arc<SimDisk>],
    chunk: &pb::Chunk,
    replica: &pb::Replica,
    (len, holes): (usize, &[Range<usize>]),
    is_restored: bool,
) -> Result<Found, String> {
    let k = chunk.layout.unwrap_or_default().data as usize;
    let path = garbage::path(chunk, replica);
    let mut files = disks.iter().filter_map(|disk| disk.written(&path));
    let file = files.next().ok_or("its file is missing")?;
    if files.next().is_some() {
        return Err("two disks of its server have it".to_owned());
    }
    let data = file.get(data_offset(k)..data_offset(k) + len);
    let data = data.ok_or_else(|| format!("its file is too short: {} bytes", file.len()))?;
    let seed = if k == 1 { 0 } else { replica.shard as u8 };
    let mut bytes = data.to_vec();
    for (index, block) in data.chunks(BLOCK).enumerate() {
        if holes.iter().any(|hole| hole.contains(&(index * BLOCK))) {
            bytes[index * BLOCK..][..block.len()].fill(0);
            continue;
        }
        let at = HEADER + index * 4;
        let crc = u32::from_le_bytes(file[at..at + 4].try_into().expect("four bytes"));
        // Full disks end the delay of freeing, so a backup may not know all holes. The audit has
        // read the bytes that files refer to.
        if is_restored && may_lack_room() && crc == hole_crc(ChunkId(chunk.id), seed, index as u32)
        {
            bytes[index * BLOCK..][..block.len()].fill(0);
        } else if block_crc(ChunkId(chunk.id), seed, index as u32, block) != crc {
            return Err(format!("block {index} does not match its CRC"));
        }
    }
    let surplus = file.len() - data_offset(k) - len;
    Ok(Found { bytes, surplus, sealed: is_sealed(&file) })
}

/// Checks that copies are equal, or that parity shards fit the data shards.
fn agree(chunk: &pb::Chunk, shards: &[Option<Vec<u8>>], k: usize, m: usize) -> Result<(), Broken> {
    let wrong = |why: &str| Err(Broken::Lost(format!("chunk {}: {why}", chunk.id)));
    if k == 1 {
        let upto = chunk.committed_len as usize;
        let mut copies = shards.iter().flatten().map(|bytes| &bytes[..upto]);
        let first = copies.next().expect("one is good");
        return if copies.all(|copy| copy == first) { Ok(()) } else { wrong("its copies differ") };
    }
    let Some(data) = shards[..k].iter().map(Option::as_deref).collect::<Option<Vec<&[u8]>>>()
    else {
        // Without all data shards the parity cannot be computed. The caller reports the missing
        // ones.
        return Ok(());
    };
    let layout = Layout::new(k as u32, m as u32).expect("a layout of the cluster");
    let parity = Codec::new(layout).encode(&data);
    let right = shards[k..].iter().zip(&parity).all(|(s, p)| s.as_ref().is_none_or(|s| s == p));
    if right { Ok(()) } else { wrong("its parity shards are not the encoding of its data") }
}
