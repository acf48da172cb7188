//! The ordered tables in which the masters' state machine keeps its state. All tables share one
//! ordered space of byte keys, which begin with the table's id. A row may be in several levels; the
//! topmost one counts:
//!
//! ```text
//!   apply --> overlay          rows changed since the last checkpoint began (in memory)
//!             frozen overlay   rows that a running checkpoint is writing   (in memory)
//!             base             redb, over a file whose blocks carry CRCs   (on disk)
//! ```
//! A scan merges the levels lazily. A [`View`] shows all levels at one moment. After any error of a
//! table the master stops serving; the error is never sent as a reply (invariant C2). The module
//! `scrub` looks for damage before a read meets it.
//!
//! **A full disk.** A checkpoint or a received snapshot that finds no room changes nothing and can
//! be tried again: see [`Checkpoint`], [`Install`] and the module `blocks`.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

mooseng_core::assert_same_world!();

mod base;
mod blocks;
mod checkpoint;
mod db;
mod discard;
mod fault;
mod hash;
mod install;
mod key;
mod layout;
mod merge;
mod piece;
mod reclaim;
mod scrub;
mod view;

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests damage files and remove directories")]
mod disk_tests;
#[cfg(test)]
mod tests;

pub use checkpoint::{Checkpoint, Finished, Garbage};
pub use db::Db;
pub use discard::Discard;
pub use hash::row_hash;
pub use install::{Install, Installed, Received};
pub use key::{FixedPart, Key, Part};
pub use merge::Rows;
pub use piece::rows_of;
pub use scrub::{BlockScrub, RowScrub, ScrubPart};
pub use view::View;

use std::io;

/// A table: the type of its keys and of its rows.
pub trait Table: 'static {
    /// First byte of every key. 255 is reserved, and the id of a former table is never used again.
    const ID: u8;
    /// The table's name in error messages.
    const NAME: &'static str;
    type Key: Key + Send;
    type Row: prost::Message + Default + Clone;
}

/// Why a table cannot be read or written. The error is never sent as a reply.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The disk returned other bytes than were written. A snapshot of another master can replace
    /// the file.
    #[error(
        "{file} is corrupt: {detail}; a master repairs this automatically from a healthy master; \
         if there is none, restore a metadata backup (`mooseng restore`) or an earlier copy of the \
         whole directory, which loses all later changes"
    )]
    Corrupt {
        /// Path of the file.
        file: String,
        detail: String,
    },
    /// Rows have changed in memory, or no longer add up to the state hash.
    #[error("{0}")]
    Mismatch(&'static str),
    /// The rows were deleted to make room for a snapshot, which has not arrived yet.
    #[error("the metadata was discarded to make room for a current copy")]
    Discarded,
    /// The disk failed.
    #[error("{file}: {error}")]
    Io {
        /// Path of the file.
        file: String,
        /// The first error.
        error: io::Error,
    },
    /// The log holds a command of a newer program.
    #[error(
        "the log uses feature level {0}, but this version only supports up to {1}: run a newer \
         version"
    )]
    Rules(u32, u32),
    /// The tables, the log or a received snapshot are those of a build between two releases.
    #[error("the metadata {0}")]
    Unreleased(mooseng_core::posix::UnreleasedRules),
    /// The received rows are not a valid snapshot. The tables are unchanged.
    #[error("snapshot refused: {0}")]
    Snapshot(&'static str),
    /// A row is intact, but does not decode as a row of its table: a program with another schema
    /// wrote it.
    #[error("table {table}, key {key}: {detail}")]
    Malformed {
        table: &'static str,
        /// The raw key, hexadecimal.
        key: String,
        detail: String,
    },
}

impl TableError {
    /// Whether the tables are damaged. A snapshot of another master can replace them.
    pub fn is_corrupt(&self) -> bool {
        matches!(self, TableError::Corrupt { .. } | TableError::Mismatch(_))
    }

    /// What is wrong, without a remedy.
    pub fn finding(&self) -> String {
        match self {
            TableError::Corrupt { file, detail } => format!("{file} is corrupt: {detail}"),
            other => other.to_string(),
        }
    }

    /// Whether the process had no file descriptor left. The call can be repeated.
    pub fn is_out_of_files(&self) -> bool {
        matches!(self, TableError::Io { error, .. } if mooseng_core::seam::is_out_of_files(error))
    }

    /// Whether the disk was full. The file is intact, and the call can be repeated.
    pub fn is_full(&self) -> bool {
        matches!(self, TableError::Io { error, .. } if mooseng_core::seam::is_full(error))
    }
}

/// Typed reads of all levels at one moment.
pub trait Read {
    fn levels(&self) -> &View;

    /// The row of a key.
    fn get<T: Table>(&self, key: &T::Key) -> Result<Option<T::Row>, TableError> {
        let raw = raw_key::<T>(key);
        self.levels().raw(&raw)?.map(|row| decode_row::<T>(&raw, &row)).transpose()
    }

    /// Whether a key has a row.
    fn contains<T: Table>(&self, key: &T::Key) -> Result<bool, TableError> {
        Ok(self.levels().raw(&raw_key::<T>(key))?.is_some())
    }

    /// Rows from `from` (inclusive) to `to` (exclusive; `None` is the end of the table), in order
    /// of keys.
    fn range<T: Table>(&self, from: &T::Key, to: Option<&T::Key>) -> Scan<'_, T> {
        let end = to.map_or_else(|| vec![T::ID + 1], raw_key::<T>);
        Scan(Source::Rows(self.levels().raw_range(&raw_key::<T>(from), &end)))
    }

    /// The last row before `key` (exclusive).
    fn last_before<T: Table>(&self, key: &T::Key) -> Result<Option<KeyRow<T>>, TableError> {
        let rows = self.levels().raw_range_back(&[T::ID], &raw_key::<T>(key));
        Scan::<T>(Source::Rows(rows)).next().transpose()
    }
}

/// A key and its row.
pub type KeyRow<T> = (<T as Table>::Key, <T as Table>::Row);

/// Rows of one table, read lazily.
pub struct Scan<'a, T: Table>(Source<'a, T>);

#[expect(clippy::large_enum_variant, reason = "a scan of stored rows must not allocate")]
enum Source<'a, T: Table> {
    Rows(Rows<'a>),
    Computed(Box<dyn Iterator<Item = Result<KeyRow<T>, TableError>> + Send + 'a>),
}

impl<'a, T: Table> Scan<'a, T> {
    /// Rows that are not stored as such.
    pub fn of(
        rows: impl Iterator<Item = Result<KeyRow<T>, TableError>> + Send + 'a,
    ) -> Scan<'a, T> {
        Scan(Source::Computed(Box::new(rows)))
    }
}

impl<T: Table> Iterator for Scan<'_, T> {
    type Item = Result<KeyRow<T>, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rows = match &mut self.0 {
            Source::Rows(rows) => rows,
            Source::Computed(rows) => return rows.next(),
        };
        Some(rows.next_raw().transpose()?.and_then(|(raw, row)| {
            let key = T::Key::decode(&raw[1..])
                .ok_or_else(|| malformed(T::NAME, &raw, &"the key is malformed"))?;
            Ok((key, decode_row::<T>(&raw, &row)?))
        }))
    }
}

fn raw_key<T: Table>(key: &T::Key) -> Vec<u8> {
    const { assert!(T::ID < u8::MAX, "table id 255 is reserved") };
    let mut raw = Vec::with_capacity(48);
    raw.push(T::ID);
    key.encode(&mut raw);
    raw
}

/// The row of `T` in these bytes, which are stored under this raw key.
pub fn decode_row<T: Table>(raw: &[u8], row: &[u8]) -> Result<T::Row, TableError> {
    <T::Row as prost::Message>::decode(row).map_err(|error| malformed(T::NAME, raw, &error))
}

/// The error for a row that cannot be decoded.
pub fn malformed(table: &'static str, raw: &[u8], detail: &dyn std::fmt::Display) -> TableError {
    let key = raw.iter().map(|byte| format!("{byte:02x}")).collect();
    TableError::Malformed { table, key, detail: detail.to_string() }
}
