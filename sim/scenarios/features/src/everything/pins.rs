//! A file that stays open is pinned, so that it survives its removal by another mount.

use super::tenant::Tenant;
use super::visits::{Step, Trouble, XATTR};
use mooseng_sim_world::stats;
use std::time::Duration;

/// The counter of checks in which all open files were pinned.
pub const CHECKED: &str = "pins of open files checked";

/// Longer than a mount lets a file stay open without a pin.
const PAUSE: Duration = Duration::from_millis(300);
/// A process that was stopped may run its timers in any order, so one pause proves nothing.
const PAUSES_MAX: usize = 6;

impl Tenant {
    /// O3: the mount's present session pins each open file that has a name.
    pub async fn check_pins(&mut self) -> Step {
        let dir = self.home.path.clone();
        self.calls(0, "keep the files open".to_owned());

        let before = self.session();
        for _ in 0..PAUSES_MAX {
            if self.unpinned_file().is_none() {
                stats::count(CHECKED);
                return Ok(());
            }

            // Operations reach the log in order, so this one follows the pins.
            tokio::time::sleep(PAUSE).await;
            self.mount.set_xattr(&dir, XATTR, b"open").await?;
            self.mount.client.sync_all().await.map_err(|lost| lost.errno)?;
        }

        match self.unpinned_file().filter(|_| before == self.session()) {
            Some(ino) => Err(Trouble::Wrong(ino, "the open file is not pinned".to_owned())),
            None => Ok(()),
        }
    }

    fn unpinned_file(&self) -> Option<u64> {
        let session = self.session()?;
        let model = self.stage.truth.model();
        let named = self.home.names.values().map(|at| &self.home.files[*at]);
        let mut open = named.filter(|own| own.open.is_some()).map(|own| own.ino);
        open.find(|ino| !model.is_pinned(session, *ino))
    }
}
