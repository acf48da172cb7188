//! An administrator can hold an upgrade: the masters then keep their rules although all of them know
//! newer ones, so the old version can still be installed again (invariant V5).
//!
//! The hold is a file in each master's directory, and not a row: the old version may lead, and must
//! understand every entry.

use super::core::Core;
use mooseng_core::mark;
use mooseng_core::seam::OpenMode;
use std::io;
use std::sync::atomic::Ordering;

/// The empty file that holds the upgrade.
pub const HOLD: &str = "hold-upgrade";

impl Core {
    /// Whether this master holds the upgrade. If its disk cannot tell, it does: only the other answer
    /// cannot be taken back.
    pub fn is_upgrade_held(&self) -> bool {
        self.has_hold_file().unwrap_or(true)
    }

    /// The same for other masters, which would adopt a guess.
    pub(super) fn has_hold_file(&self) -> io::Result<bool> {
        self.disk.exists(HOLD)
    }

    /// Creates or removes the file, durably.
    pub(super) async fn set_hold(&self, is_held: bool) -> io::Result<()> {
        self.is_finalized.store(!is_held, Ordering::Relaxed);
        let disk = self.disk.clone();
        let store = move || {
            if is_held {
                disk.open(HOLD, OpenMode::Create)?;
            } else {
                disk.remove_if_present(HOLD)?;
            }
            disk.sync_dir("")
        };
        self.shared.work.run(store).await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
    }

    /// Another master holds the upgrade. This one does so too, so that the hold outlasts that one.
    pub(super) async fn adopt_hold(&self) {
        let is_pending = (1..self.limits.rules_known).contains(&self.shared.rules());
        if !is_pending || self.is_finalized.load(Ordering::Relaxed) || self.is_upgrade_held() {
            return;
        }

        mark!("raft: hold of an upgrade adopted");
        if let Err(error) = self.set_hold(true).await {
            tracing::warn!(%error, "cannot create {HOLD}; the next round tries again");
        }
    }
}
