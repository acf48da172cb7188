//! Saves the state of a stopped master as a backup. That is the way out if no master can apply some
//! entry of the log (invariant C5).

use super::superblock::{self, IdentityError};
use crate::MasterConfig;
use mooseng_core::ids::LogIndex;
use mooseng_core::pb;
use mooseng_core::seam::{self, Disk};
use mooseng_namespace::backup::{self, BackupError, PIECE_BYTES};
use mooseng_namespace::tables::Counters;
use mooseng_tables::{Read, TableError};
use std::sync::Arc;

/// What was saved.
#[derive(Clone, Debug)]
pub struct SavedState {
    /// The last entry that the backup has applied.
    pub index: LogIndex,
    /// Why the next entry cannot be applied, if the state ends there for that reason.
    pub failure: Option<String>,
}

/// Why a state was not saved: one line that names the remedy.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] IdentityError),
    /// The state cannot be computed.
    #[error(transparent)]
    State(#[from] mooseng_raft::ExportError),
    /// The tables cannot be read.
    #[error(transparent)]
    Tables(#[from] TableError),
    /// The file cannot be written.
    #[error("failed to write the metadata backup: {0}")]
    Backup(#[from] BackupError),
}

/// Writes the state before the entry `before` to the file `name` on `target`. Without `before` the
/// state has all committed entries up to the first that cannot be applied. Blocks.
pub async fn export(
    config: &MasterConfig,
    disk: &Arc<dyn Disk>,
    before: Option<LogIndex>,
    target: Arc<dyn Disk>,
    name: &str,
) -> Result<SavedState, SaveError> {
    let _lock = superblock::lock(disk)?;
    let member = superblock::load(disk, &MasterConfig { join: Vec::new(), ..config.clone() })?;
    let state = mooseng_raft::state_before(disk, &config.limits, before)?;

    let view = &state.view;
    let counters = view.get::<Counters>(&0)?.unwrap_or_default();
    let head = pb::BackupHead {
        cluster: member.cluster,
        time_ns: if counters.time_ns > 0 { counters.time_ns } else { seam::wall_ns() },
        index: state.index.get(),
        epoch: member.epoch,
        state_hash: view.hash(),
        masters: state.masters,
        rules: counters.rules,
        inodes: counters.inodes,
        bytes: counters.bytes,
        holds_upgrade: disk.exists(mooseng_raft::HOLD).unwrap_or(true),
    };
    let piece_after = |after: &[u8]| -> Result<pb::BackupPiece, TableError> {
        let (rows, last_key) = view.piece(after, PIECE_BYTES)?;
        Ok(pb::BackupPiece {
            rows,
            last_key: last_key.unwrap_or_default().into(),
            ..Default::default()
        })
    };

    let first = pb::BackupPiece { head: Some(head), ..piece_after(&[])? };
    let next = |request: pb::BackupRequest| std::future::ready(piece_after(&request.after));
    backup::write((target, name), None, first, next).await??;
    Ok(SavedState { index: state.index, failure: state.failure })
}
