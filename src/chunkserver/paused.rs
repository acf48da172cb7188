//! Rebuilds that rest between two slices. They are kept in memory only: after a restart a rebuild
//! begins anew.

use mooseng_core::seam::{self, Mutex};
use mooseng_store::{Build, ReplicaId, Store};
use std::collections::VecDeque;

/// Most rebuilds that rest. Beyond that the oldest is given up.
const PAUSED_MAX: usize = 64;

/// The rebuilds, oldest first.
#[derive(Default)]
pub(super) struct Paused(Mutex<VecDeque<(ReplicaId, Build)>>);

impl Paused {
    /// The rebuild of this replica, to go on with it.
    pub fn take(&self, id: ReplicaId) -> Option<Build> {
        let mut all = self.0.lock();
        let at = all.iter().position(|(paused, _)| *paused == id)?;
        all.remove(at).map(|(_, build)| build)
    }

    /// Keeps a rebuild until its next slice.
    pub async fn keep(&self, id: ReplicaId, build: Build) {
        let oldest = {
            let mut all = self.0.lock();
            all.push_back((id, build));
            all.front().map(|(oldest, _)| *oldest).filter(|_| all.len() > PAUSED_MAX)
        };
        if let Some(oldest) = oldest {
            self.give_up(oldest).await;
        }
    }

    /// Gives up the rebuilds that rest on this disk.
    pub async fn give_up_on(&self, store: &Store) {
        let ids = Vec::from_iter(self.0.lock().iter().map(|(id, _)| *id));
        for id in ids.into_iter().filter(|id| store.is_building(*id)) {
            self.give_up(id).await;
        }
    }

    /// Removes the file of this replica if its rebuild rests.
    pub async fn give_up(&self, id: ReplicaId) {
        if let Some(build) = self.take(id) {
            seam::blocking(move || drop(build)).await;
        }
    }
}
