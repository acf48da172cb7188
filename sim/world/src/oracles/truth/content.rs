//! The bytes of a file or a chunk, with holes.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// A sparse run of bytes. Clones share the bytes.
#[derive(Clone, Debug, Default)]
pub struct Content {
    size: u64,
    /// The stored bytes by their offsets. No two pieces overlap.
    pieces: BTreeMap<u64, Bytes>,
}

impl Content {
    /// The length, bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The bytes that are no holes.
    pub fn stored(&self) -> u64 {
        self.pieces.values().map(|piece| piece.len() as u64).sum()
    }

    /// Cuts the content off, or extends it with a hole.
    pub fn resize(&mut self, size: u64) {
        self.clear(size..u64::MAX);
        self.size = size;
    }

    /// Extends the content with a hole, if it is shorter.
    pub fn grow(&mut self, size: u64) {
        self.size = self.size.max(size);
    }

    /// Writes bytes at an offset.
    pub fn put(&mut self, at: u64, bytes: Bytes) {
        if !bytes.is_empty() {
            self.clear(at..at + bytes.len() as u64);
            self.grow(at + bytes.len() as u64);
            self.pieces.insert(at, bytes);
        }
    }

    /// Makes a range a hole. The size stays.
    pub fn clear(&mut self, range: Range<u64>) {
        let after = self.part(range.end..u64::MAX).into_iter();
        let kept = self.part(0..range.start).into_iter().chain(after);
        self.pieces = kept.collect();
    }

    /// Gives the range that begins at `to` the bytes and holes of a range of `source`.
    pub fn copy(&mut self, source: &Content, from: Range<u64>, to: u64) {
        if !from.is_empty() {
            let end = to + from.end - from.start;
            self.clear(to..end);
            self.grow(end);
            let moved = |(at, piece)| (at - from.start + to, piece);
            self.pieces.extend(source.part(from.clone()).into_iter().map(moved));
        }
    }

    /// The stored pieces within a range, with their offsets.
    fn part(&self, range: Range<u64>) -> Vec<(u64, Bytes)> {
        let clipped = |(at, piece): (&u64, &Bytes)| {
            let from = range.start.max(*at);
            let to = range.end.min(at + piece.len() as u64);
            (from < to).then(|| (from, piece.slice((from - at) as usize..(to - at) as usize)))
        };
        self.pieces.range(..range.end).filter_map(clipped).collect()
    }

    /// What a read of all bytes returns.
    pub fn bytes(&self) -> Vec<u8> {
        let mut all = vec![0; self.size as usize];
        for (at, piece) in &self.pieces {
            all[*at as usize..][..piece.len()].copy_from_slice(piece);
        }
        all
    }

    /// Says where `found` first differs from this content; `None` if the two are equal.
    pub fn difference(&self, found: &[u8]) -> Option<String> {
        let own = self.bytes();
        if own == found {
            return None;
        }
        let at = own.iter().zip(found).take_while(|(own, found)| own == found).count();
        let from = |bytes: &[u8]| format!("{:02x?}", &bytes[at..bytes.len().min(at + 6)]);
        Some(format!(
            "{} bytes with {} at offset {at}, where {} bytes with {} are right",
            found.len(),
            from(found),
            own.len(),
            from(&own)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_holes_and_copies_keep_bytes_and_their_count() {
        let mut file = Content::default();
        file.put(2, Bytes::from_static(b"abcdef"));
        file.put(3, Bytes::from_static(b"X"));
        file.clear(5..6);
        assert_eq!((&file.bytes()[..], file.stored()), (&b"\0\0aXc\0ef"[..], 5));
        file.copy(&file.clone(), 4..7, 7);
        assert_eq!((&file.bytes()[..], file.stored()), (&b"\0\0aXc\0ec\0e"[..], 6));
        file.resize(3);
        file.resize(5);
        assert_eq!(file.difference(b"\0\0a\0\0"), None);
        assert!(file.difference(b"\0\0aX\0").is_some_and(|why| why.contains("offset 3")));
    }
}
