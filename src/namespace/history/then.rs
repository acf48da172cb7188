//! Reads the tables as a snapshot shows them.

use super::versions::{Stamped, past_key, prefix, split_key};
use crate::state::{Inode, Outcome, inode};
use crate::tables::{Cookies, Cuts, Dentries, Extents, Inodes, Past, Snapshots, Xattrs};
use crate::volumes::outwards;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::posix::trash;
use mooseng_tables::{Key, KeyRow, Read, Scan, Table, TableError, View, decode_row, malformed};
use std::iter::Peekable;

/// Stands for the present where a snapshot is expected. It is later than all snapshots.
pub(super) const PRESENT: u64 = u64::MAX - 1;

/// The tables with the rows of files as they were at a snapshot. Other tables are the present ones.
/// Only the rows of inodes that [`inode_then`] accepts are complete.
pub(crate) struct Then<'a> {
    now: &'a View,
    snapshot: u64,
}

/// An inode that had a name when the snapshot was taken, and the volume of that snapshot. ESTALE if
/// the snapshot is deleted, or does not show the inode.
pub(crate) fn inode_then(then: &Then<'_>, id: InodeId) -> Outcome<(Inode, u64)> {
    let found = inode(then, id)?;
    if then.snapshot == trash::SNAPSHOT {
        return Ok((found, 0));
    }
    for volume in outwards(then.now, found.attr.volume)?.into_iter().chain([0]) {
        if found.attr.nlink > 0 && then.now.contains::<Snapshots>(&(volume, then.snapshot))? {
            return Ok((found, volume));
        }
    }
    Err(Errno::ESTALE.into())
}

impl<'a> Then<'a> {
    pub fn new(now: &'a impl Read, snapshot: u64) -> Then<'a> {
        Then { now: now.levels(), snapshot }
    }

    /// The trash has no versions: its inodes keep their rows.
    fn has_versions<T: Table>(&self) -> bool {
        ![trash::SNAPSHOT, PRESENT].contains(&self.snapshot)
            && [Inodes::ID, Dentries::ID, Cookies::ID, Extents::ID, Cuts::ID, Xattrs::ID]
                .contains(&T::ID)
    }

    fn is_after(&self, since: u64) -> bool {
        since <= self.snapshot && guard!(SNAPSHOT_SHOWS_LATER_ROWS, since != self.snapshot)
    }

    /// The next row that the snapshot shows, of present rows and past ones that are both in the
    /// order of their keys.
    fn next<T: Table>(
        &self,
        present: &mut Peekable<Scan<'_, Stamped<T>>>,
        past: &mut Peekable<Scan<'_, Past>>,
    ) -> Result<Option<KeyRow<T>>, TableError> {
        loop {
            let is_past_first = match (present.peek(), past.peek()) {
                (Some(Ok((now, _))), Some(Ok((then, _)))) => {
                    split_key(then).0 <= &prefix::<T>(now)[..]
                }
                (Some(Err(_)), _) | (_, None) => false,
                _ => true,
            };
            // The times of a key's versions do not overlap, so the snapshot shows one of them at
            // most.
            if !is_past_first {
                let Some((key, found)) = present.next().transpose()? else { return Ok(None) };
                if self.is_after(found.since) {
                    return Ok(Some((key, found.row)));
                }
            } else if let Some((key, found)) = past.next().transpose()?
                && self.is_after(found.since)
                && self.snapshot <= split_key(&key).1
            {
                return Ok(Some((key_in::<T>(&key)?, decode_row::<T>(&key, &found.row)?)));
            }
        }
    }
}

/// The key of `T` in a key of `Past`.
fn key_in<T: Table>(past: &[u8]) -> Result<T::Key, TableError> {
    let key = split_key(past).0.get(1..).and_then(T::Key::decode);
    key.ok_or_else(|| malformed(Past::NAME, past, &"the key is malformed"))
}

impl Read for Then<'_> {
    fn levels(&self) -> &View {
        self.now
    }

    fn get<T: Table>(&self, key: &T::Key) -> Result<Option<T::Row>, TableError> {
        if self.snapshot == trash::SNAPSHOT && T::ID == Inodes::ID {
            let raw = prefix::<T>(key);
            let row =
                super::removed::row_of(self.now, InodeId::decode(&raw[1..]).unwrap_or_default())?;
            return row
                .map(|row| decode_row::<T>(&raw, &prost::Message::encode_to_vec(&row)))
                .transpose();
        }
        if !self.has_versions::<T>() {
            return self.now.get::<T>(key);
        }
        if let Some(found) =
            self.now.get::<Stamped<T>>(key)?.filter(|found| self.is_after(found.since))
        {
            return Ok(Some(found.row));
        }
        let from = past_key::<T>(key, self.snapshot);
        let to = past_key::<T>(key, u64::MAX);
        let first = self.now.range::<Past>(&from, Some(&to)).next().transpose()?;
        let shown =
            first.filter(|(found, row)| found.len() == from.len() && self.is_after(row.since));
        shown.map(|(key, past)| decode_row::<T>(&key, &past.row)).transpose()
    }

    fn contains<T: Table>(&self, key: &T::Key) -> Result<bool, TableError> {
        Ok(self.get::<T>(key)?.is_some())
    }

    fn range<T: Table>(&self, from: &T::Key, to: Option<&T::Key>) -> Scan<'_, T> {
        if !self.has_versions::<T>() {
            return self.now.range::<T>(from, to);
        }
        let end = to.map_or_else(|| vec![T::ID + 1], prefix::<T>);
        let mut present = self.now.range::<Stamped<T>>(from, to).peekable();
        let mut past = self.now.range::<Past>(&prefix::<T>(from), Some(&end)).peekable();
        Scan::of(std::iter::from_fn(move || self.next::<T>(&mut present, &mut past).transpose()))
    }

    /// Searches only the rows of the key's inode, because a snapshot may show none of a million
    /// rows before them.
    fn last_before<T: Table>(&self, key: &T::Key) -> Result<Option<KeyRow<T>>, TableError> {
        if !self.has_versions::<T>() {
            return self.now.last_before::<T>(key);
        }
        let of_inode = prefix::<T>(key)[..1 + size_of::<InodeId>()].to_vec();
        let present_before = |key: &T::Key| {
            Ok::<_, TableError>(self.now.last_before::<T>(key)?.map(|(key, _)| prefix::<T>(&key)))
        };
        let past_before = |raw: &Vec<u8>| {
            Ok::<_, TableError>(
                self.now.last_before::<Past>(raw)?.map(|(key, _)| split_key(&key).0.to_vec()),
            )
        };
        let mut present = present_before(key)?;
        let mut past = past_before(&prefix::<T>(key))?;
        while let Some(raw) =
            present.clone().max(past.clone()).filter(|raw| raw.starts_with(&of_inode))
        {
            let key = key_in::<T>(&[&raw[..], &[0; 9]].concat())?;
            if let Some(row) = self.get::<T>(&key)? {
                return Ok(Some((key, row)));
            }
            if present.as_ref() == Some(&raw) {
                present = present_before(&key)?;
            }
            if past.as_ref() == Some(&raw) {
                past = past_before(&raw)?;
            }
        }
        Ok(None)
    }
}
