//! A tenant locks its own files, and goes on writing after it has lost the locks with its session.

use super::features::Feature;
use super::tenant::{Own, Tenant};
use super::visits::Step;
use bytes::Bytes;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::stats;

/// The counter of descriptors that have refused a write after the loss of their lock.
pub const REFUSED: &str = "writes refused after a lost lock";

/// The lock of an open file.
#[derive(Clone, Copy)]
pub struct OwnLock {
    /// How many sessions of the mount had ended when the call returned.
    ended_sessions: usize,
}

impl Tenant {
    /// Locks a file until its close, so that all other steps meet locks and their leases.
    pub async fn lock_own(&mut self) -> Step {
        let (at, file) = self.draw_file().await?;
        // A lock by another system call could wait for the first one.
        if self.home.files[at].lock.is_none() {
            self.take_lock(file).await?;
            self.home.files[at].lock = Some(OwnLock { ended_sessions: self.ended_sessions() });
        }
        Ok(())
    }

    /// O15: a descriptor whose lock has ended with its session stores nothing more, even after a
    /// takeover. The tenant does not know the content of these files afterwards.
    pub async fn write_without_locks(&mut self) {
        let ended = self.ended_sessions();
        let has_lost = |own: &&Own| own.lock.is_some_and(|lock| lock.ended_sessions < ended);
        let files =
            Vec::from_iter(self.home.files.iter().filter(has_lost).filter_map(|own| own.open));

        for file in files {
            // The first fsync reports the errors from before, which would hide a missing one.
            let _ = self.mount.fsync(file).await;
            if self.stage.features.has(Feature::Takeovers) && self.rng.chance(1, 2) {
                self.upgrade().await;
            }

            let written = self.mount.write(file, 0, &Bytes::from_static(b"late")).await;
            if written.and(self.mount.fsync(file).await).is_ok() {
                let text = format!("{} writes inode {} after losing its lock", self.host, file.ino);
                violation(Oracle::Locks, text);
            }
            stats::count(REFUSED);
        }
    }

    fn ended_sessions(&self) -> usize {
        self.stage.truth.model().ended_sessions(&self.host)
    }
}
