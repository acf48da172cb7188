//! Replicas that should leave their disks: all those of a disk that an administrator drains, and
//! some of a disk that is fuller than its neighbours (invariant D3). The heartbeats name them, and
//! the leader has them rebuilt.

use super::Shared;
use super::drives::Drive;
use bytes::Bytes;
use mooseng_core::fill::{BEGIN_PPM, END_PPM, Fill};
use mooseng_core::{guard, shrunk};
use mooseng_store::ReplicaId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most replicas of a draining disk in a heartbeat.
const PAGE: usize = 64;
/// Most replicas of a full disk in a heartbeat.
const SURPLUS_MAX: usize = 8;

/// How a disk gives replicas to emptier ones.
#[derive(Default)]
pub(super) struct Giving {
    is_uneven: bool,
    /// The last replica that a heartbeat has named.
    after: Option<ReplicaId>,
    /// The lengths of the replicas that another disk has taken over. The delay of freeing may keep
    /// them for hours.
    moved: BTreeMap<ReplicaId, u64>,
    moved_bytes: u64,
}

impl Giving {
    pub fn moved_bytes(&self) -> u64 {
        self.moved_bytes
    }

    pub fn has_moved(&mut self, id: ReplicaId, bytes: u64) {
        self.is_deleted(id);
        self.moved.insert(id, bytes);
        self.moved_bytes += bytes;
    }

    pub fn is_deleted(&mut self, id: ReplicaId) {
        self.moved_bytes -= self.moved.remove(&id).unwrap_or(0);
    }
}

impl Drive {
    /// Some replicas that should leave, and the bytes of all that should, for a disk beside one
    /// that is as full as `emptiest`. `builds` are under way, and do not show in the disks' space
    /// yet.
    fn surplus(&self, emptiest: Fill, builds: usize) -> (Vec<ReplicaId>, u64) {
        let own = self.fill();
        let giving = &mut self.state.lock().giving;
        let difference = own.ppm().saturating_sub(emptiest.ppm());
        giving.is_uneven = difference > if giving.is_uneven { END_PPM } else { BEGIN_PPM };
        if !giving.is_uneven {
            return Default::default();
        }
        let bytes = own.used.saturating_sub(own.share_of(Fill::sum([own, emptiest].into_iter())));
        let page = self.store().list(giving.after.take(), shrunk!(PAGE));
        let mut named = Vec::new();
        let mut sum = 0;
        for found in &page {
            giving.after = (page.len() == shrunk!(PAGE)).then_some(found.id);
            let may_move = found.sealed && !found.corrupt && !giving.moved.contains_key(&found.id);
            if may_move && (1..=bytes).contains(&(sum + found.length * (builds as u64 + 1))) {
                sum += found.length;
                named.push(found.id);
            }
            if named.len() == SURPLUS_MAX {
                break;
            }
        }
        let waiting = if named.is_empty() && builds == 0 { 0 } else { bytes };
        (named, waiting)
    }
}

impl Shared {
    /// Takes the ids of all draining disks from the leader.
    pub(super) fn drain(&self, ids: &[Bytes]) {
        for drive in &self.drives().open {
            let draining = &mut drive.state.lock().draining;
            *draining = ids.contains(&drive.store().uuid().bytes()).then(|| draining.flatten());
        }
    }

    /// The next replicas of the draining disks. They take turns, so that those that cannot move
    /// hold up no others.
    pub(super) fn leaving(&self) -> Vec<ReplicaId> {
        let mut all = Vec::new();
        for drive in &self.drives().open {
            let Some(after) = &mut drive.state.lock().draining else { continue };
            let page = drive.store().list(*after, shrunk!(PAGE));
            *after = page.last().filter(|_| page.len() == shrunk!(PAGE)).map(|last| last.id);
            all.extend(page.iter().map(|status| status.id));
        }
        all
    }

    /// Some replicas of the fullest disk of each kind that has a much emptier neighbour, and the
    /// bytes of all that should move.
    pub(super) fn surplus(&self) -> (Vec<ReplicaId>, u64) {
        let drives = self.drives();
        let mut kinds = BTreeMap::<_, Vec<&Arc<Drive>>>::new();
        if !guard!(NEW_DISK_STAYS_EMPTY, drives.open.len() > 1) {
            return Default::default();
        }
        // A disk without inodes looks full, and would look empty again after its first move.
        let takes_part = |it: &&Arc<Drive>| it.status().takes_replicas() && it.is_sound();
        for drive in drives.open.iter().filter(takes_part) {
            kinds.entry(self.has_tiers().then(|| drive.kind())).or_default().push(drive);
        }
        let builds = drives.stores().map(|it| it.builds()).sum();
        let mut all = (Vec::new(), 0);
        for mut alike in kinds.into_values() {
            alike.sort_by_cached_key(|drive| drive.fill().ppm());
            let emptiest = alike[0].fill();
            let filesystem = alike[0].device.filesystem;
            let givers = alike
                .iter()
                .rev()
                .filter(|it| filesystem == 0 || it.device.filesystem != filesystem);
            // A disk that is full of other files has nothing to give.
            if let Some((named, bytes)) =
                givers.map(|it| it.surplus(emptiest, builds)).find(|it| it.1 > 0)
            {
                all.0.extend(named);
                all.1 += bytes;
            }
        }
        all
    }
}
