//! Cache of chunk bytes whose CRCs were checked. A chunk's bytes never change, so nothing in the
//! cache expires. The cache does not know files; a file's extent map says which chunk bytes belong
//! to the file.

use bytes::Bytes;
use mooseng_core::ids::ChunkId;
use std::collections::BTreeMap;
use std::ops::Range;

type Key = (ChunkId, u64);

/// Stretches of bytes by chunk and logical offset, without overlaps. The least recently used one is
/// evicted first.
#[derive(Debug, Default)]
pub struct BlockCache {
    /// The bytes of each stretch, and the number of its last use.
    stretches: BTreeMap<Key, (Bytes, u64)>,
    /// The stretches by the number of their last use.
    by_use: BTreeMap<u64, Key>,
    /// The number of the latest use.
    last_use: u64,
    /// Bytes of all stretches together.
    pub bytes: usize,
    bytes_max: usize,
}

impl BlockCache {
    /// An empty cache for at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> BlockCache {
        BlockCache { bytes_max, ..BlockCache::default() }
    }

    /// Adds verified bytes; parts that are already cached stay as they are.
    pub fn insert(&mut self, chunk: ChunkId, off: u64, data: &Bytes) {
        for (from, to) in self.missing(chunk, off, data.len() as u64) {
            let piece = data.slice((from - off) as usize..(to - off) as usize);
            self.bytes += piece.len();
            self.last_use += 1;
            self.by_use.insert(self.last_use, (chunk, from));
            self.stretches.insert((chunk, from), (piece, self.last_use));
        }
        while self.bytes > self.bytes_max {
            let Some((_, key)) = self.by_use.pop_first() else { break };
            let (gone, _) = self.stretches.remove(&key).expect("every stretch is in both maps");
            self.bytes -= gone.len();
        }
    }

    /// The bytes `[off, off + len)`, if all of them are cached.
    pub fn get(&mut self, chunk: ChunkId, off: u64, len: u64) -> Option<Vec<Bytes>> {
        let end = off + len;
        let mut found = Vec::new();
        let mut hits = Vec::new();
        let mut at = off;
        while at < end {
            let (key, (data, _)) = self.stretches.range(..=(chunk, at)).next_back()?;
            let start = key.1;
            let stop = key.1 + data.len() as u64;
            if key.0 != chunk || stop <= at {
                return None;
            }
            let upto = stop.min(end);
            found.push(data.slice((at - start) as usize..(upto - start) as usize));
            hits.push(*key);
            at = upto;
        }
        for key in hits {
            self.touch(key);
        }
        Some(found)
    }

    /// The cached bytes at the start of `[from, to)`, the range from the first to the last missing
    /// byte, and the cached bytes after it. Read-ahead and a program's reads overlap in part, and
    /// no byte should cross the link twice.
    pub fn around_gap(
        &mut self,
        chunk: ChunkId,
        from: u64,
        to: u64,
    ) -> (Vec<Bytes>, Range<u64>, Vec<Bytes>) {
        let gaps = self.missing(chunk, from, to - from);
        let gap = gaps.first().zip(gaps.last()).map_or(to..to, |(first, last)| first.0..last.1);
        let mut cached = |from, to: u64| self.get(chunk, from, to - from).expect("outside the gap");
        (cached(from, gap.start), gap.clone(), cached(gap.end, to))
    }

    /// The parts of `[off, off + len)` that are not cached.
    pub fn missing(&self, chunk: ChunkId, off: u64, len: u64) -> Vec<(u64, u64)> {
        let end = off + len;
        let first = self
            .stretches
            .range(..=(chunk, off))
            .next_back()
            .map_or(off, |(key, _)| if key.0 == chunk { key.1 } else { off });
        let mut gaps = Vec::new();
        let mut at = off;
        for (key, (data, _)) in self.stretches.range((chunk, first)..(chunk, end)) {
            let a = key.1.max(off);
            let b = (key.1 + data.len() as u64).min(end);
            if a >= b {
                continue;
            }
            if at < a {
                gaps.push((at, a));
            }
            at = b;
        }
        if at < end {
            gaps.push((at, end));
        }
        gaps
    }

    fn touch(&mut self, key: Key) {
        self.last_use += 1;
        if let Some((_, used)) = self.stretches.get_mut(&key) {
            self.by_use.remove(used);
            *used = self.last_use;
            self.by_use.insert(self.last_use, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const C: ChunkId = ChunkId(3);

    fn bytes(from: u8, len: usize) -> Bytes {
        (0..len).map(|i| from.wrapping_add(i as u8)).collect::<Vec<_>>().into()
    }

    #[test]
    fn a_range_may_span_several_stretches() {
        let mut cache = BlockCache::new(1000);
        cache.insert(C, 100, &bytes(0, 50));
        cache.insert(C, 140, &bytes(40, 50));
        assert_eq!(cache.missing(C, 90, 120), [(90, 100), (190, 210)]);
        let found = cache.get(C, 120, 60).unwrap().concat();
        assert_eq!(found, bytes(20, 60));
        assert!(cache.get(C, 99, 5).is_none());
        assert!(cache.get(C, 185, 10).is_none());
        assert!(cache.get(ChunkId(4), 120, 1).is_none());
        assert!(cache.get(ChunkId(2), 120, 1).is_none());
        assert_eq!(cache.bytes, 90);
    }

    #[test]
    fn only_the_gap_of_a_range_must_be_fetched() {
        let mut cache = BlockCache::new(1000);
        [0, 40, 80].into_iter().for_each(|at| cache.insert(C, at.into(), &bytes(at, 20)));
        assert_eq!(cache.around_gap(C, 10, 90), (vec![bytes(10, 10)], 20..80, vec![bytes(80, 10)]));
        assert_eq!(cache.around_gap(C, 25, 30), (vec![], 25..30, vec![]));
        assert_eq!(cache.around_gap(C, 45, 50), (vec![bytes(45, 5)], 50..50, vec![]));
    }

    #[test]
    fn the_least_recently_used_stretch_is_evicted_first() {
        let mut cache = BlockCache::new(100);
        cache.insert(C, 0, &bytes(0, 40));
        cache.insert(C, 40, &bytes(0, 40));
        assert!(cache.get(C, 0, 40).is_some());
        cache.insert(C, 80, &bytes(0, 40));
        assert!(cache.get(C, 0, 40).is_some());
        assert!(cache.get(C, 40, 1).is_none());
        assert!(cache.bytes <= 100);
        assert_eq!(cache.stretches.len(), cache.by_use.len());
    }
}
