//! An administrator can hold an upgrade: the masters then keep their rules although all of them know
//! newer ones, so the old version can still be installed again (invariant V5).
//!
//! The hold is a file in each master's directory, and not a row: the old version may lead, and must
//! understand every entry.

use super::ProposeError;
use super::core::Core;
use mooseng_core::ids::NodeId;
use mooseng_core::mark;
use mooseng_core::pb::{self, MasterOrder};
use mooseng_core::seam::{Disk, OpenMode};
use mooseng_wire::Refusal;
use std::io;
use std::sync::atomic::Ordering;

/// The empty file that holds the upgrade.
pub const HOLD: &str = "hold-upgrade";

/// Creates or removes the file, durably. Blocks.
pub fn store_hold(disk: &dyn Disk, is_held: bool) -> io::Result<()> {
    if is_held {
        disk.open(HOLD, OpenMode::Create)?;
    } else {
        disk.remove_if_present(HOLD)?;
    }
    disk.sync_dir("")
}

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

    /// Holds the upgrade, or finalizes it.
    pub(super) async fn set_hold(&self, is_held: bool) -> io::Result<()> {
        self.is_finalized.store(!is_held, Ordering::Relaxed);
        let disk = self.disk.clone();
        let store = move || store_hold(&*disk, is_held);
        self.shared.work.run(store).await.unwrap_or(Err(io::ErrorKind::Interrupted.into()))
    }

    /// Makes sure that the hold outlasts a master that is about to be removed. A new master may not
    /// have adopted it yet.
    pub(super) async fn pass_hold_on(&self, leaving: NodeId) -> Result<(), ProposeError> {
        let refused = |refusal: Refusal| ProposeError::Refused(refusal.message);
        let holders = |reply: pb::MastersReply| {
            let holds =
                |master: &pb::MasterAnswer| master.report.as_ref().is_some_and(|it| it.holds_rules);
            Vec::from_iter(
                reply.masters.into_iter().filter(holds).map(|master| NodeId(master.node)),
            )
        };
        let before = holders(self.order_all(MasterOrder::Report).await.map_err(refused)?);
        if before == [leaving]
            && holders(self.order_all(MasterOrder::Hold).await.map_err(refused)?) == before
        {
            return Err(ProposeError::Refused(format!(
                "{leaving} is the only master that keeps the upgrade on hold: start or upgrade \
                 another master first, or run `mooseng upgrade finalize`"
            )));
        }
        Ok(())
    }

    /// Another master holds the upgrade. This one does so too, so that the hold outlasts that one.
    pub(super) async fn adopt_hold(&self) {
        if self.is_finalized.load(Ordering::Relaxed) || self.is_upgrade_held() {
            return;
        }

        mark!("raft: hold of an upgrade adopted");
        if let Err(error) = self.set_hold(true).await {
            tracing::warn!(%error, "cannot create {HOLD}; will retry");
        }
    }
}
