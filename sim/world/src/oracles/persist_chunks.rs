//! O13 for chunkservers: when a chunkserver sends its reply to Append with sync, or to Sync, the
//! replica is durable up to the requested length, so that a power loss at that moment would not
//! shorten it. A client commits only bytes that each replica has promised in this way. Source: the
//! frames, and the chunkservers' disks.
//!
//! Not checked are replicas that a master has asked to seal or delete: bytes behind the sealed
//! length may be cut off, and no commit will ever name them. Nor are disks with rotten bytes or
//! misdirected writes.
//!
//! Not checked: whether the bytes are the right ones (block CRCs and O2 do that).

use crate::failure::{Oracle, violation};
use crate::stats;
use crate::world::World;
use crate::world::frames::Watcher;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_store::{ReplicaId, inspect_replica};
use mooseng_wire::calls::{Append, Delete, Seal, SubmitBatch, Sync};
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call, Role};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// The oracle.
pub struct PersistChunks {
    world: Weak<World>,
    /// By machine and request id: the replica and the length that a reply to this request promises.
    asked: Mutex<BTreeMap<(String, u64), (ReplicaId, u64)>>,
    /// By chunk: the replicas that have got appends, and the length that each has promised.
    promised: Mutex<BTreeMap<u64, BTreeMap<ReplicaId, u64>>>,
    /// By machine: replicas that a master has asked to seal or delete.
    cut: Mutex<BTreeSet<(String, ReplicaId)>>,
}

impl PersistChunks {
    /// Watches all frames of a world.
    pub fn new(world: &Arc<World>) -> PersistChunks {
        PersistChunks {
            world: Arc::downgrade(world),
            asked: Mutex::default(),
            promised: Mutex::default(),
            cut: Mutex::default(),
        }
    }

    /// The replica and the length that a reply to this request promises.
    fn promise(frame: &FrameInfo<'_>) -> Option<(ReplicaId, u64)> {
        if frame.method == Append::METHOD {
            let request = pb::AppendRequest::decode(frame.body).ok().filter(|r| r.sync)?;
            let bytes: usize = frame.payload.iter().map(|piece| piece.len()).sum();
            let id = ReplicaId::from_pb(request.replica.as_ref()?)?;
            return Some((id, request.offset + bytes as u64));
        }
        let request = pb::SyncRequest::decode(frame.body).ok()?;
        Some((ReplicaId::from_pb(request.replica.as_ref()?)?, request.up_to))
    }

    /// The replica that this request seals or deletes.
    fn cuts(frame: &FrameInfo<'_>) -> Option<ReplicaId> {
        let replica = match frame.method {
            Seal::METHOD => pb::SealRequest::decode(frame.body).ok()?.replica,
            Delete::METHOD => pb::DeleteRequest::decode(frame.body).ok()?.replica,
            _ => None,
        };
        ReplicaId::from_pb(replica.as_ref()?)
    }

    fn cut(&self) -> mooseng_core::seam::MutexGuard<'_, BTreeSet<(String, ReplicaId)>> {
        self.cut.lock()
    }

    fn promises(&self, id: ReplicaId, length: u64) {
        let mut all = self.promised.lock();
        let known = all.entry(id.chunk.get()).or_default().entry(id).or_default();
        *known = length.max(*known);
    }

    fn vet_commit(&self, node: &str, commit: &pb::CommitOp) {
        let all = self.promised.lock();
        for extent in &commit.extents {
            let Some(pb::extent::Source::Chunk(range)) = &extent.source else { continue };
            let end = range.off + extent.len;
            let mut replicas = all.get(&range.chunk).into_iter().flatten();
            if let Some((id, length)) =
                replicas.find(|(id, it)| **it * u64::from(id.data_shards) < end)
            {
                violation(
                    Oracle::DurableAcks,
                    format!(
                        "{node} commits a chunk up to {end}, but {id:?} has synced only {length} bytes"
                    ),
                );
            }
        }
    }

    fn check(&self, node: &str, id: ReplicaId, wanted: u64) {
        let Some(world) = self.world.upgrade() else { return };
        let disks = world.disks(node);
        let damaged = disks.iter().any(|disk| disk.has_silent_damage());
        if damaged || self.cut().contains(&(node.to_owned(), id)) {
            return;
        }
        stats::count("O13 chunk syncs checked");
        let durable = disks
            .iter()
            .map(|disk| inspect_replica(disk.durable().as_ref(), id).ok().flatten().unwrap_or(0));
        let durable = durable.max().unwrap_or(0);
        if durable < wanted {
            violation(
                Oracle::DurableAcks,
                format!(
                    "{node} reports {id:?} synced up to {wanted}, but only {durable} are durable"
                ),
            );
        }
    }
}

impl Watcher for PersistChunks {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        if frame.is_request && frame.method == SubmitBatch::METHOD {
            for op in pb::Batch::decode(frame.body).unwrap_or_default().ops {
                if let Some(pb::op::Op::Commit(commit)) = &op.op {
                    self.vet_commit(node, commit);
                }
            }
        } else if frame.is_request && frame.method == Append::METHOD {
            let replica = pb::AppendRequest::decode(frame.body).unwrap_or_default().replica;
            replica.as_ref().and_then(ReplicaId::from_pb).inspect(|id| self.promises(*id, 0));
        }
        let chunk_call = frame.method == Append::METHOD || frame.method == Sync::METHOD;
        if !chunk_call || frame.from.role != Role::Chunkserver || frame.is_request {
            return;
        }
        let key = (node.to_owned(), frame.request_id);
        // A doubled request may be refused once, and answered the other time.
        let asked = (frame.kind == Kind::Reply).then(|| self.asked.lock().remove(&key)).flatten();
        if let Some((id, wanted)) = asked {
            self.promises(id, wanted);
            self.check(node, id, wanted);
        }
    }

    fn received(&self, node: &str, frame: &FrameInfo<'_>) {
        let chunk_call = frame.method == Append::METHOD || frame.method == Sync::METHOD;
        if chunk_call
            && frame.kind == Kind::Request
            && let Some(promise) = PersistChunks::promise(frame)
        {
            let key = (node.to_owned(), frame.request_id);
            self.asked.lock().insert(key, promise);
        }
        if frame.kind == Kind::Request
            && let Some(id) = PersistChunks::cuts(frame)
        {
            self.cut().insert((node.to_owned(), id));
        }
    }
}
