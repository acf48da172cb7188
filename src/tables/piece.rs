//! The form in which snapshots and backups carry rows. A *piece* is whole rows in the order of
//! their keys. Each is the lengths of key and row (two little-endian u32), the key, and the row.

use super::{TableError, View};
use bytes::{BufMut, Bytes, BytesMut};

impl View {
    /// The rows after the key `after`, until they have `bytes` bytes. Also returns the piece's last
    /// key, after which the next piece begins, or `None` if there is no next piece.
    pub fn piece(
        &self,
        after: &[u8],
        bytes: usize,
    ) -> Result<(Bytes, Option<Vec<u8>>), TableError> {
        let from = if after.is_empty() { Vec::new() } else { [after, &[0]].concat() };
        let mut rows = self.rows_from(&from);
        let mut out = BytesMut::new();
        while let Some((key, row)) = rows.next_raw()? {
            out.put_u32_le(u32::try_from(key.len()).expect("a key is bounded"));
            out.put_u32_le(u32::try_from(row.len()).expect("a row is bounded"));
            out.put_slice(&key);
            out.put_slice(&row);
            if out.len() >= bytes {
                return Ok((out.freeze(), Some(key.to_vec())));
            }
        }
        Ok((out.freeze(), None))
    }
}

/// The keys and rows of a piece. An error ends them.
pub fn rows_of(mut piece: &[u8]) -> impl Iterator<Item = Result<(&[u8], &[u8]), TableError>> {
    std::iter::from_fn(move || {
        let next = split(Some(piece).filter(|piece| !piece.is_empty())?);
        piece = next.map_or(&[], |[_, _, rest]| rest);
        Some(
            next.map(|[key, row, _]| (key, row)).ok_or(TableError::Snapshot("a row is incomplete")),
        )
    })
}

/// The first key, its row, and the rest of the piece.
fn split(piece: &[u8]) -> Option<[&[u8]; 3]> {
    let (key_len, rest) = piece.split_first_chunk()?;
    let (row_len, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_len) as usize)?;
    let (row, rest) = rest.split_at_checked(u32::from_le_bytes(*row_len) as usize)?;
    (!key.is_empty()).then_some([key, row, rest])
}
