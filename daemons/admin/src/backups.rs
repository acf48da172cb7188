//! Fetches backups, ends a restore, and sets the delay of freeing and the speed of moves.

use super::Masters;
use mooseng_core::pb::{self, upkeep_cmd::Kind};
use mooseng_process::fail::Fail;
use serde::Serialize;

/// Backups, and bytes that wait. [`pb::UpkeepStatus`] explains the fields.
#[derive(Serialize)]
pub struct Upkeep {
    pub backup_age_seconds: Option<u64>,
    pub keep_seconds: u64,
    pub restoring: bool,
    pub move_bytes_per_second: u64,
    pub freeing_bytes: u64,
    pub balancing_bytes: u64,
    pub moving_bytes: u64,
    pub moving_obstacle: String,
    pub unknown_bytes: u64,
    pub balancing_obstacle: String,
    pub delayed_bytes: u64,
    pub tiering_bytes: u64,
    pub tiering_obstacle: String,
    pub repairing_bytes: u64,
    pub repair_bytes_per_second: u64,
    pub repaired_per_second: u64,
    pub moved_per_second: u64,
}

impl From<pb::UpkeepStatus> for Upkeep {
    fn from(status: pb::UpkeepStatus) -> Upkeep {
        Upkeep {
            backup_age_seconds: status.backup_age_ms.map(|ms| ms / 1000),
            keep_seconds: status.keep_ms / 1000,
            restoring: status.restoring,
            move_bytes_per_second: status.move_bytes_per_second,
            freeing_bytes: status.freeing_bytes,
            balancing_bytes: status.balancing_bytes,
            moving_bytes: status.moving_bytes,
            moving_obstacle: status.moving_obstacle,
            unknown_bytes: status.unknown_bytes,
            balancing_obstacle: status.balancing_obstacle,
            delayed_bytes: status.delayed_bytes,
            tiering_bytes: status.tiering_bytes,
            tiering_obstacle: status.tiering_obstacle,
            repairing_bytes: status.repairing_bytes,
            repair_bytes_per_second: status.repair_bytes_per_second,
            repaired_per_second: status.repaired_per_second,
            moved_per_second: status.moved_per_second,
        }
    }
}

impl Masters {
    /// Begins a backup. Its first piece has the head.
    pub async fn begin_backup(&self) -> Result<(pb::BackupHead, pb::BackupPiece), Fail> {
        let first = self.backup_piece(Default::default()).await?;
        Ok((
            first.head.clone().ok_or_else(|| Fail::new("the metadata backup has no header"))?,
            first,
        ))
    }

    /// The piece of a backup that follows the one in the request.
    pub async fn backup_piece(&self, request: pb::BackupRequest) -> Result<pb::BackupPiece, Fail> {
        self.call(request, method!(backup)).await
    }

    /// Changes a setting, or records a backup. Returns the delay of freeing, milliseconds.
    pub async fn set_upkeep(&self, kind: Kind) -> Result<u64, Fail> {
        let request = pb::UpkeepCmd { kind: Some(kind) };
        let reply = self.call(request, method!(set_upkeep));
        Ok(reply.await?.id)
    }

    /// What the end of the restore costs. With `confirmed` the restore ends.
    pub async fn finish_restore(
        &self,
        lost: &[u64],
        confirmed: bool,
    ) -> Result<pb::FinishRestoreReply, Fail> {
        let request = pb::FinishRestoreRequest { lost: lost.to_vec(), confirmed };
        self.call(request, method!(finish_restore)).await
    }
}
