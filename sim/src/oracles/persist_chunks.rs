//! O13 for chunkservers: when a chunkserver sends its reply to Append with sync, or to Sync, the
//! replica is durable up to the requested length, so that a power loss at that moment would not
//! shorten it. Source: the chunkservers' frames and disks.
//!
//! Not checked are replicas that a master has asked to seal or delete: bytes behind the sealed
//! length may be cut off, and no commit will ever name them. Nor are disks with rotten bytes or
//! misdirected writes.
//!
//! Not checked: whether the bytes are the right ones (block CRCs and O2 do that).

use crate::failure::violation;
use crate::stats;
use crate::world::World;
use crate::world::frames::Watcher;
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_store::{ReplicaId, inspect_replica};
use mooseng_wire::calls::{Append, Delete, Seal, Sync};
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
    /// By machine: replicas that a master has asked to seal or delete.
    cut: Mutex<BTreeSet<(String, ReplicaId)>>,
}

impl PersistChunks {
    /// Watches all frames of a world.
    pub fn new(world: &Arc<World>) -> PersistChunks {
        PersistChunks {
            world: Arc::downgrade(world),
            asked: Mutex::default(),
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
                "O13",
                format!(
                    "{node} reports {id:?} synced up to {wanted}, but only {durable} are durable"
                ),
            );
        }
    }
}

impl Watcher for PersistChunks {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        let chunk_call = frame.method == Append::METHOD || frame.method == Sync::METHOD;
        if !chunk_call || frame.from.role != Role::Chunkserver || frame.is_request {
            return;
        }
        let key = (node.to_owned(), frame.request_id);
        let asked = self.asked.lock().remove(&key);
        if let (Kind::Reply, Some((id, wanted))) = (frame.kind, asked) {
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
