//! Disks that an administrator drains. They get no new replicas, and the heartbeats name theirs, which the leader has
//! rebuilt elsewhere.

use super::Shared;
use crate::store::ReplicaId;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Most replicas of one disk in a heartbeat.
const PAGE: usize = 64;

/// By the index of each draining disk, the last replica that a heartbeat has named.
pub(super) type Draining = BTreeMap<usize, Option<ReplicaId>>;

impl Shared {
    /// Takes the ids of all draining disks from the leader.
    pub(super) fn drain(&self, ids: &[Bytes]) {
        let mut draining = self.draining.lock();
        for (disk, writer) in self.writers.iter().enumerate() {
            if ids.iter().any(|id| writer.store().uuid().0 == id[..]) {
                draining.entry(disk).or_default();
            } else {
                draining.remove(&disk);
            }
        }
    }

    pub(super) fn is_draining(&self, disk: usize) -> bool {
        self.draining.lock().contains_key(&disk)
    }

    /// The next replicas of the draining disks. They take turns, so that those that cannot move hold up no others.
    pub(super) fn leaving(&self) -> Vec<ReplicaId> {
        let mut all = Vec::new();
        for (disk, after) in self.draining.lock().iter_mut() {
            let page = self.writers[*disk].store().list(*after, crate::shrunk!(PAGE));
            *after = page.last().filter(|_| page.len() == crate::shrunk!(PAGE)).map(|last| last.id);
            all.extend(page.iter().map(|status| status.id));
        }
        all
    }
}
