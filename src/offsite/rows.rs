//! The rows of a copy's tree. A key has the number of an inode, one byte for the kind of row, and a rest.

use crate::tree::{Scan, Tree, span_in};
use crate::{Error, Harm, pb};
use bytes::Bytes;
use prost::Message;

/// The kinds of row, in the order of their keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// No rest. The value is a [`pb::Inode`].
    Inode = 0,
    /// The rest is the name of an extended attribute, whose value the row has.
    Xattr = 1,
    /// The rest is the number of the named inode, and the name. So a directory is read in about the order
    /// in which its files were sent.
    Name = 2,
    /// The rest is the offset after its last byte. The value is a [`pb::Span`].
    Extent = 3,
    /// Only of inode 0. The rest is the number of a file that may have extents without bytes.
    Lacking = 4,
    /// Only of inode 0. The rest is the masters' key for the value, which is a setting of a volume.
    Setting = 5,
}

/// Stands for the pack of bytes that the sender could not read.
pub const NO_PACK: u64 = 0;
/// No span ends after this offset. A forged extent could otherwise keep a reader busy for ever.
const PACK_BYTES_MAX: u64 = 1 << 30;
/// Length of a key without its rest.
const PREFIX_BYTES: usize = 9;

pub fn key(inode: u64, kind: Kind, rest: &[u8]) -> Bytes {
    [&inode.to_be_bytes()[..], &[kind as u8], rest].concat().into()
}

pub fn name_key(dir: u64, inode: u64, name: &[u8]) -> Bytes {
    key(dir, Kind::Name, &[&inode.to_be_bytes(), name].concat())
}

/// The rest of a key.
pub fn rest(key: &Bytes) -> Bytes {
    key.slice(PREFIX_BYTES.min(key.len())..)
}

/// The number at the beginning of a key's rest, and what follows it.
pub fn numbered_rest(key: &Bytes) -> Result<(u64, Bytes), Error> {
    let rest = rest(key);
    let number = u64::from_be_bytes(*rest.first_chunk().ok_or_else(malformed)?);
    Ok((number, rest.slice(size_of::<u64>()..)))
}

/// The error for a row that breaks the format.
pub fn malformed() -> Error {
    Harm::Malformed.of("that holds the backup's metadata")
}

/// A scan of an inode's rows of these kinds.
pub fn scan(inode: u64, first: Kind, last: Kind) -> Scan {
    Scan::new((key(inode, first, &[]), after(inode, last)))
}

/// A scan of all rows.
pub fn scan_all() -> Scan {
    Scan::new((Bytes::new(), after(u64::MAX, Kind::Setting)))
}

/// The number of the inode to which a key belongs.
pub fn inode_of(key: &Bytes) -> Result<u64, Error> {
    Ok(u64::from_be_bytes(*key.first_chunk().ok_or_else(malformed)?))
}

fn after(inode: u64, kind: Kind) -> Bytes {
    [&inode.to_be_bytes()[..], &[kind as u8 + 1]].concat().into()
}

/// A scan of a file's extents that end after this offset.
pub fn extents_after(inode: u64, offset: u64) -> Scan {
    let from = key(inode, Kind::Extent, &offset.saturating_add(1).to_be_bytes());
    Scan::new((from, after(inode, Kind::Extent)))
}

pub async fn inode(tree: &Tree, inode: u64) -> Result<Option<pb::Inode>, Error> {
    let row = tree.get(&key(inode, Kind::Inode, &[])).await?;
    row.map(pb::Inode::decode).transpose().map_err(|_| malformed())
}

/// A range of a file, and where its bytes are.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub at: u64,
    pub span: pb::Span,
}

impl Extent {
    /// The extent in a row; `None` if the row is of another kind.
    pub fn of(row: &pb::Entry) -> Result<Option<Extent>, Error> {
        if row.key.get(PREFIX_BYTES - 1) != Some(&(Kind::Extent as u8)) {
            return Ok(None);
        }
        let span = span_in(&row.value);
        let is_sound = span.len > 0 && span.offset.saturating_add(span.len) <= PACK_BYTES_MAX;
        let at = numbered_rest(&row.key)?.0.checked_sub(span.len).filter(|_| is_sound);
        Ok(Some(Extent { at: at.ok_or_else(malformed)?, span }))
    }

    /// The next extent of a scan of extents.
    pub async fn next(scan: &mut Scan, tree: &Tree) -> Result<Option<Extent>, Error> {
        scan.next(tree).await?.map_or(Ok(None), |row| Extent::of(&row))
    }

    pub fn end(self) -> u64 {
        self.at + self.span.len
    }

    /// Its part in `[from, to)`, unless that is empty.
    pub fn within(self, from: u64, to: u64) -> Option<Extent> {
        let at = from.max(self.at);
        let len = to.min(self.end()).checked_sub(at).filter(|len| *len > 0)?;
        Some(Extent {
            at,
            span: pb::Span { offset: self.span.offset + (at - self.at), len, ..self.span },
        })
    }

    pub fn key(self, inode: u64) -> Bytes {
        key(inode, Kind::Extent, &self.end().to_be_bytes())
    }
}
