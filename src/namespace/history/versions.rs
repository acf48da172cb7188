//! Writes the rows of files, and keeps those that snapshots show (invariants X1 and X2).

use crate::state::{Inode, State};
use crate::tables::{Extents, Kept, Past, Refs, Snapshots};
use crate::volumes::outwards;
use bytes::{Buf, BufMut};
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::{self, extent::Source};
use mooseng_tables::{Key, Read, Table, TableError, decode_row};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use std::marker::PhantomData;

/// Stands for the inode in the key of a past extent's reference. So every search for references
/// finds these too.
pub(crate) const PAST: InodeId = InodeId(0);
/// The field of `since` in the rows of all tables with versions. Their messages do not declare it,
/// because they are also sent to clients.
const SINCE_FIELD: u32 = 63;

/// A row with its `since`.
#[derive(Clone, Default)]
pub(crate) struct Version<R> {
    pub since: u64,
    pub row: R,
}

impl<R: Message> Message for Version<R> {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.row.encode_raw(buf);
        if self.since != 0 {
            encoding::uint64::encode(SINCE_FIELD, &self.since, buf);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            SINCE_FIELD => encoding::uint64::merge(wire_type, &mut self.since, buf, context),
            _ => self.row.merge_field(tag, wire_type, buf, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let stamp =
            (self.since != 0).then(|| encoding::uint64::encoded_len(SINCE_FIELD, &self.since));
        self.row.encoded_len() + stamp.unwrap_or(0)
    }

    fn clear(&mut self) {
        self.since = 0;
        self.row.clear();
    }
}

/// The table `T` with the `since` of each row.
pub(crate) struct Stamped<T>(PhantomData<T>);

impl<T: Table> Table for Stamped<T> {
    const ID: u8 = T::ID;
    const NAME: &'static str = T::NAME;
    type Key = T::Key;
    type Row = Version<T::Row>;
}

/// The table's id and the key: how the keys of its versions in `Past` begin.
pub(super) fn prefix<T: Table>(key: &T::Key) -> Vec<u8> {
    let mut raw = vec![T::ID];
    key.encode(&mut raw);
    raw
}

/// The key of a version in `Past`. No name has a NUL, so the versions of a name come before those
/// of all longer ones.
pub(crate) fn past_key<T: Table>(key: &T::Key, until: u64) -> Vec<u8> {
    [&prefix::<T>(key)[..], &[0], &until.to_be_bytes()].concat()
}

/// The [`prefix`] and the `until` in a key of `Past`.
pub(crate) fn split_key(key: &[u8]) -> (&[u8], u64) {
    match key.split_last_chunk() {
        Some(([prefix @ .., 0], until)) => (prefix, u64::from_be_bytes(*until)),
        _ => (&[], 0),
    }
}

/// The extent in a row of `Past`, and its inode; `None` if the row is of another table.
pub(crate) fn extent_of(
    key: &[u8],
    past: &pb::PastRow,
) -> Result<Option<(InodeId, pb::Extent)>, TableError> {
    let of_extents = split_key(key).0.strip_prefix(&[Extents::ID]);
    let Some((inode, _)) = of_extents.and_then(<(InodeId, u64)>::decode) else { return Ok(None) };
    Ok(Some((inode, decode_row::<Extents>(key, &past.row)?)))
}

/// Which snapshots may show the rows of an inode: those of its volume and of the volumes around, up
/// to an id.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Scope {
    pub volume: u64,
    pub until: u64,
}

impl Scope {
    /// 0 if there is none.
    fn newest_snapshot(self, read: &impl Read) -> Result<u64, TableError> {
        let mut newest = 0;
        for volume in outwards(read, self.volume)?.into_iter().chain([0]) {
            let last = read.last_before::<Snapshots>(&(volume, self.until + 1))?;
            newest =
                newest.max(last.filter(|(key, _)| key.0 == volume).map_or(0, |(key, _)| key.1));
        }
        Ok(newest)
    }
}

/// Whether a snapshot shows bytes of this removed file. Until the file is purged, their references
/// name the file and not the past.
pub fn is_in_snapshot(read: &impl Read, removed: &pb::InodeRow) -> Result<bool, TableError> {
    let pb::Attr { inode, volume, .. } = removed.attr.unwrap_or_default();
    let keeper = Scope { volume, until: removed.last_snapshot }.newest_snapshot(read)?;
    for row in read.range::<Stamped<Extents>>(&(InodeId(inode), 0), Some(&(InodeId(inode + 1), 0)))
    {
        if row?.1.since < keeper {
            return Ok(true);
        }
    }
    Ok(false)
}

impl State<'_> {
    /// No snapshot that was taken after an inode's removal keeps its rows.
    pub(crate) fn scope(&self, inode: &Inode) -> Scope {
        let is_removed = inode.attr.nlink == 0;
        let until =
            if is_removed { inode.row.last_snapshot } else { self.counters.newest_snapshot };
        Scope { volume: inode.attr.volume, until }
    }

    /// The newest snapshot of the scope; 0 if there is none. It keeps a row whose `since` is lower.
    pub(crate) fn keeper(&mut self, scope: Scope) -> Result<u64, TableError> {
        if self.counters.snapshots == 0 {
            return Ok(0);
        }
        if let Some((_, known)) = self.last_keeper.filter(|(of, _)| *of == scope) {
            return Ok(known);
        }
        let newest = scope.newest_snapshot(self.db)?;
        self.last_keeper = Some((scope, newest));
        Ok(newest)
    }

    /// Writes a row whose key has none.
    pub(crate) fn insert_row<T: Table>(
        &mut self,
        key: &T::Key,
        row: T::Row,
    ) -> Result<(), TableError> {
        self.db.insert::<Stamped<T>>(key, &Version { since: self.counters.newest_snapshot, row })
    }

    pub(crate) fn put_row<T: Table>(
        &mut self,
        scope: Scope,
        key: &T::Key,
        row: T::Row,
    ) -> Result<(), TableError> {
        self.retire::<T>(scope, key)?;
        self.db.put::<Stamped<T>>(key, &Version { since: self.counters.newest_snapshot, row })
    }

    pub(crate) fn delete_row<T: Table>(
        &mut self,
        scope: Scope,
        key: &T::Key,
    ) -> Result<(), TableError> {
        self.retire::<T>(scope, key)?;
        self.db.delete::<T>(key)
    }

    /// Copies a row to `Past` if a snapshot shows it. Must be called before the row is replaced or
    /// deleted.
    pub(crate) fn retire<T: Table>(
        &mut self,
        scope: Scope,
        key: &T::Key,
    ) -> Result<(), TableError> {
        if self.keeper(scope)? > 0
            && let Some(old) = self.db.get::<Stamped<T>>(key)?
        {
            self.keep::<T>(scope, key, (old.since, &old.row))?;
        }
        Ok(())
    }

    /// Adds a row with its `since` to `Past`, if a snapshot shows it.
    pub(crate) fn keep<T: Table>(
        &mut self,
        scope: Scope,
        key: &T::Key,
        (since, row): (u64, &T::Row),
    ) -> Result<(), TableError> {
        let keeper = self.keeper(scope)?;
        if since >= keeper {
            return Ok(());
        }
        self.counters.past_rows += 1;
        let key = past_key::<T>(key, scope.until);
        let serial = self.counters.past_rows;
        let past = pb::PastRow {
            row: row.encode_to_vec().into(),
            since,
            volume: scope.volume,
            serial,
            keeper,
        };
        if let Some((inode, extent)) = extent_of(&key, &past)? {
            self.counters.past_bytes += extent.len;
            if let Some(Source::Chunk(at)) = extent.source {
                let inode = inode.get();
                let file_off = extent.file_off;
                let row = pb::RefRow { len: extent.len, inode, file_off, until: scope.until };
                self.db.insert::<Refs>(&(ChunkId(at.chunk), at.off, PAST, serial), &row)?;
                self.borrow(scope.volume, &at, extent.len)?;
            }
        }
        self.db.insert::<Past>(&key, &past)?;
        self.db.insert::<Kept>(&(keeper, serial), &pb::KeptRow { key: key.into() })
    }

    /// Deletes a row of `Past`. Returns its extent, for which the
    /// caller calls [`State::note_unreferenced`].
    pub(crate) fn forget(
        &mut self,
        key: &Vec<u8>,
        past: &pb::PastRow,
    ) -> Result<Option<pb::Extent>, TableError> {
        self.db.delete::<Past>(key)?;
        self.db.delete::<Kept>(&(past.keeper, past.serial))?;
        let Some((_, extent)) = extent_of(key, past)? else { return Ok(None) };
        self.counters.past_bytes -= extent.len;
        if let Some(Source::Chunk(at)) = &extent.source {
            self.db.delete::<Refs>(&(ChunkId(at.chunk), at.off, PAST, past.serial))?;
            self.end_borrowing(past.volume, at)?;
        }
        Ok(Some(extent))
    }
}
