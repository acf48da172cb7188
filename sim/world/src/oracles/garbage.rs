//! O6, the part about garbage: once everything has converged, nothing is left of deleted files and
//! replicas. Source: the leader's tables and the chunkservers' disks.
//!
//! - Inodes without name and pin are purged, and so are truncated ranges. Ended sessions hold no
//!   pins. Chunks without references are deleted, and so are replicas that were taken out of their
//!   chunk's set.
//! - The disks of active servers hold only replicas that the masters know.
//!
//! Not checked:
//!
//! - That the replicas which the masters know exist (`chunks` checks that).
//! - Disks of dead servers. The masters delete the replicas there when the server returns.
//! - Disks on which a write or fsync has failed. Their server deletes nothing there before its next
//!   start.

use crate::disk::SimDisk;
use crate::stats;
use mooseng_core::ids::{ChunkId, Generation, InodeId, ServerId, SessionId};
use mooseng_core::pb;
use mooseng_namespace::tables::{
    Chunks, Deletable, Deleting, Doomed, Orphans, SessionPins, Sessions,
};
use mooseng_tables::Read;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The disks of each active server, by the server's number.
pub type Disks = BTreeMap<u64, Vec<Arc<SimDisk>>>;

/// The file of a replica, relative to its disk (docs/internals/disk-format.md).
pub fn path(chunk: &pb::Chunk, replica: &pb::Replica) -> String {
    let k = chunk.layout.unwrap_or_default().data;
    let id = chunk.id;
    let generation = replica.r#gen;
    let shard = replica.shard;
    format!("chunks/{:02x}/{id:016x}-{generation:x}-{shard}-{k}.dat", id & 0xff)
}

/// Fails if any garbage is left.
pub fn look(view: &impl Read, disks: &Disks) -> Result<(), String> {
    files(view)?;
    replicas(view, disks)?;
    strays(view, disks)
}

/// Fails if inodes wait to be purged, or an ended session still has pins.
fn files(view: &impl Read) -> Result<(), String> {
    if let Some(row) = view.range::<Orphans>(&InodeId(0), None).next() {
        let inode = row.expect("tables").0;
        return Err(format!("inode {inode} still waits to be purged, whole or in part"));
    }
    for row in view.range::<SessionPins>(&(SessionId(0), InodeId(0)), None) {
        let ((session, inode), _) = row.expect("tables");
        if view.get::<Sessions>(&session).expect("tables").is_none_or(|row| row.ended) {
            return Err(format!("{session} has ended, but still pins inode {inode}"));
        }
    }
    Ok(())
}

/// Fails if chunks or replicas wait for deletion on servers that are available.
fn replicas(view: &impl Read, disks: &Disks) -> Result<(), String> {
    if let Some(row) = view.range::<Deletable>(&ChunkId(0), None).next() {
        let id = row.expect("tables").0;
        return Err(format!("no file refers to chunk {id}, but the leader does not delete it"));
    }
    for row in view.range::<Deleting>(&ChunkId(0), None) {
        let (id, _) = row.expect("tables");
        let chunk = view.get::<Chunks>(&id).expect("tables").unwrap_or_default();
        if let Some(replica) = chunk.stored().find(|r| disks.contains_key(&r.server)) {
            return Err(format!(
                "deleted chunk {id} still has a replica on server {}",
                replica.server
            ));
        }
    }
    let first = (ServerId(0), ChunkId(0), Generation(0));
    for row in view.range::<Doomed>(&first, None) {
        let ((server, id, generation), _) = row.expect("tables");
        if disks.contains_key(&server.get()) {
            let generation = generation.get();
            return Err(format!(
                "replica {generation:x} was taken out of chunk {id}, but is not deleted on {server}"
            ));
        }
    }
    Ok(())
}

/// Fails if a disk holds replicas that the masters do not know: they would take space for ever.
fn strays(view: &impl Read, disks: &Disks) -> Result<(), String> {
    let mut known: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
    for row in view.range::<Chunks>(&ChunkId(0), None) {
        let (_, chunk) = row.expect("tables");
        for replica in chunk.stored() {
            known.entry(replica.server).or_default().insert(path(&chunk, replica));
        }
    }
    let disks = disks.iter().flat_map(|(server, all)| all.iter().map(move |disk| (server, disk)));
    for (server, disk) in disks {
        let known = known.entry(*server).or_default();
        let there = disk.paths().into_iter().filter(|path| path.starts_with("chunks/"));
        let (there, strays): (Vec<_>, Vec<_>) = there.partition(|path| known.contains(path));
        if !strays.is_empty() {
            return Err(format!("server {server} holds {strays:?}, which the masters do not know"));
        }
        stats::add("O6 files of replicas known", there.len() as u64);
    }
    Ok(())
}
