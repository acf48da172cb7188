//! The state of a stopped master before a log entry that cannot be applied. An operator saves it as
//! a backup. Neither the tables nor the entries of the log change.

use super::TABLES;
use super::machine::{checkpoint_position, describe_failure};
use super::types::{entry_from_bytes, id_from_wal};
use mooseng_core::ids::LogIndex;
use mooseng_core::limits::Limits;
use mooseng_core::seam::{self, Disk};
use mooseng_namespace::Namespace;
use mooseng_tables::{Db, TableError, View};
use mooseng_wal::{Wal, WalError};
use openraft::entry::EntryPayload;
use std::sync::Arc;

/// The tables after some entry.
pub struct Exported {
    pub view: View,
    /// The last entry that they have applied.
    pub index: LogIndex,
    /// The addresses of the masters at that time.
    pub masters: Vec<String>,
    /// Why the next entry cannot be applied, if that has ended the replay.
    pub failure: Option<String>,
}

/// Why a state cannot be exported.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(transparent)]
    Log(#[from] WalError),
    #[error(transparent)]
    Tables(#[from] TableError),
    #[error("{0}; export from another master")]
    Malformed(String),
    /// Invariant C6.
    #[error(
        "this master has deleted its outdated metadata because its disk was full; export from \
         another master"
    )]
    Discarded,
    /// The directory has only the states before the entries from `first` to `last`.
    #[error(
        "this directory can only export the state before one of the log entries {first} to {last}: \
         choose an entry in that range, or export from another master"
    )]
    OutOfRange { first: u64, last: u64 },
}

/// Applies the committed entries in memory, up to the one before `before` or before the first that
/// fails. Blocks.
pub fn state_before(
    disk: &Arc<dyn Disk>,
    limits: &Arc<Limits>,
    before: Option<LogIndex>,
) -> Result<Exported, ExportError> {
    let wal = Wal::open(disk.clone(), limits)?;
    if Db::open_discarded(disk.clone(), TABLES, limits).is_some() {
        return Err(ExportError::Discarded);
    }
    let (db, checkpoint) = Db::open(disk.clone(), TABLES, limits)?;
    let position = checkpoint.as_ref().map(checkpoint_position).transpose();
    let (last, members) = position.map_err(ExportError::Malformed)?.unzip();
    let mut index = last.map_or(0, |id| id.index + 1);
    let mut members = members.unwrap_or_default().membership().clone();

    let end = wal.committed().map_or(0, |id| id.index.0).max(index) + 1;
    let before = before.map_or(end, |index| index.0);
    if !(index + 1..=end).contains(&before) {
        return Err(ExportError::OutOfRange { first: index + 1, last: end });
    }

    let mut machine = Namespace::new(db.scratch(), limits.clone());
    let mut failure = None;
    while index + 1 < before {
        let next = LogIndex(index + 1);
        let stored = wal.read(next, LogIndex(next.0 + 1), usize::MAX)?.pop();
        let stored =
            stored.ok_or(ExportError::Malformed(format!("log entry {next} is missing")))?;
        let entry = entry_from_bytes(id_from_wal(stored.id), stored.payload);
        let entry = entry.map_err(ExportError::Malformed)?;

        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(changed) => members = changed.clone(),
            EntryPayload::Normal(logged) => {
                let mut changed = machine.scratch();
                match seam::catch_panic(|| changed.apply(stored.id.term, next, &logged.command)) {
                    Ok(Ok(_)) => machine = changed,
                    Ok(Err(error @ TableError::Malformed { .. })) => {
                        failure = Some(describe_failure(&entry.log_id, &error));
                    }
                    Ok(Err(error)) => return Err(error.into()),
                    Err(panic) => failure = Some(describe_failure(&entry.log_id, &panic)),
                }
            }
        }
        if failure.is_some() {
            break;
        }
        index = next.0;
    }

    let masters = members.nodes().map(|(_, master)| master.address.clone()).collect();
    Ok(Exported { view: machine.db().view(), index: LogIndex(index), masters, failure })
}
