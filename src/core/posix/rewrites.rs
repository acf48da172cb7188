//! What masters and clients agree on about bytes that a client stores a second time (invariant
//! A12).

use crate::pb::{Extent, extent::Source};
use bytes::Bytes;

/// With logged writes a file may have so many times the inline bytes that it may have otherwise.
pub const LOGGED_FACTOR: u64 = 64;
/// Most extents of one rewrite, because its result has a bit for each.
pub const REWRITTEN_MAX: usize = u64::BITS as usize;

/// Identifies the content of a range by its extents, which are in their order. The bytes of chunks
/// never change, so their place stands for them. How neighbours are split or joined makes no
/// difference.
pub fn fingerprint(extents: &[Extent]) -> Bytes {
    let mut hasher = blake3::Hasher::new();
    let place = |extent: &Extent, skip: u64| match &extent.source {
        Some(Source::Chunk(range)) => [extent.file_off + skip, range.chunk, range.off + skip],
        _ => [extent.file_off + skip, 0, 0],
    };
    for run in extents.chunk_by(|one, next| place(one, one.len) == place(next, 0)) {
        let len = run.iter().map(|extent| extent.len).sum();
        for number in place(&run[0], 0).into_iter().chain([len]) {
            hasher.update(&number.to_le_bytes());
        }
        for extent in run {
            if let Some(Source::Inline(data)) = &extent.source {
                hasher.update(data);
            }
        }
    }
    Bytes::copy_from_slice(&hasher.finalize().as_bytes()[..16])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::ChunkRange;

    #[test]
    fn a_fingerprint_changes_with_the_content_only() {
        let inline = |file_off, text: &'static str| Extent {
            file_off,
            len: text.len() as u64,
            source: Some(Source::Inline(text.into())),
        };
        let stored = |file_off, len, off| Extent {
            file_off,
            len,
            source: Some(Source::Chunk(ChunkRange { chunk: 3, off, commit_index: file_off })),
        };
        let whole = fingerprint(&[inline(0, "abc"), stored(3, 4, 10)]);
        let split = [inline(0, "a"), inline(1, "bc"), stored(3, 1, 10), stored(4, 3, 11)];
        assert_eq!(fingerprint(&split), whole);
        for other in [
            &[inline(0, "abd"), stored(3, 4, 10)][..],
            &[inline(0, "abc"), stored(3, 4, 11)],
            &[inline(0, "abc"), stored(3, 3, 10)],
            &[inline(0, "abc"), stored(3, 1, 10), stored(5, 2, 12)],
        ] {
            assert_ne!(fingerprint(other), whole);
        }
    }
}
