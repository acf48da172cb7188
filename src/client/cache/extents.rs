//! The part of a file's extents that this client knows.

use bytes::Bytes;
use mooseng_core::ids::ChunkId;
use mooseng_core::pb;
use mooseng_core::posix::rewrites::fingerprint;
use std::collections::BTreeMap;

/// Where a range of committed bytes is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Nowhere: the range reads as zeros.
    Hole,
    /// In the metadata.
    Inline(Bytes),
    /// In a chunk, from this logical offset on.
    Chunk(ChunkId, u64),
}

impl Source {
    /// The source of the `len` bytes that begin `skip` bytes later.
    fn part(&self, skip: u64, len: u64) -> Source {
        match self {
            Source::Hole => Source::Hole,
            Source::Inline(data) => {
                let from = (skip as usize).min(data.len());
                let to = from.saturating_add(len as usize).min(data.len());
                Source::Inline(data.slice(from..to))
            }
            Source::Chunk(chunk, off) => Source::Chunk(*chunk, off + skip),
        }
    }

    /// Whether `next` continues a range of `len` bytes from this source, so that both can be one
    /// entry.
    fn continues(&self, len: u64, next: &Source) -> bool {
        match (self, next) {
            (Source::Hole, Source::Hole) => true,
            (Source::Chunk(a, at), Source::Chunk(b, next)) => a == b && at + len == *next,
            _ => false,
        }
    }
}

/// Offset, length and source of a range of a file; `None` if the source is not known.
pub type Stretch = (u64, u64, Option<Source>);

/// Sources by file offset. The source of a range without an entry is not known.
#[derive(Clone, Debug, Default)]
pub struct ExtentMap {
    /// The inode's change counter at the version of the file that the map describes.
    pub change: u64,
    /// All changes since this value of the counter were made by this mount, and are in the map.
    base: u64,
    /// The counter when entries were last forgotten. An older answer could bring what this mount
    /// has overwritten there.
    forgotten_at: u64,
    /// Where the next eviction begins; `None` before the first one.
    hand: Option<u64>,
    map: BTreeMap<u64, (u64, Source)>,
    /// Sum of the lengths of all entries; `u64::MAX` if the whole file is known.
    known: u64,
    /// Sum of the lengths of the inline entries.
    inline: u64,
}

impl ExtentMap {
    /// The map of an empty file: one hole.
    pub fn of_new_file(change: u64) -> ExtentMap {
        let map = BTreeMap::from([(0, (u64::MAX, Source::Hole))]);
        ExtentMap { change, base: change, map, known: u64::MAX, ..ExtentMap::default() }
    }

    /// Forgets all entries; the map is for another version of the file from now on.
    pub fn reset(&mut self, change: u64) {
        *self = ExtentMap { change, base: change, ..ExtentMap::default() };
    }

    /// Whether this mount made every change of the file since this value of its counter.
    pub fn is_own_since(&self, change: u64) -> bool {
        (self.base..=self.change).contains(&change)
    }

    /// The least and the most value for which [`ExtentMap::is_own_since`] holds.
    pub fn own_changes(&self) -> (u64, u64) {
        (self.base, self.change)
    }

    /// Whether the whole file is known.
    pub fn is_complete(&self) -> bool {
        self.known == u64::MAX
    }

    /// Number of entries, which the caller limits.
    pub fn entries(&self) -> usize {
        self.map.len()
    }

    /// Records the source of `[off, off + len)` in place of older entries.
    pub fn set(&mut self, off: u64, len: u64, source: Source) {
        if len == 0 {
            return;
        }
        self.clear(off, off.saturating_add(len));
        let mut off = off;
        let mut len = len;
        let mut source = source;
        if let Some((at, (before, left))) = self.map.range(..off).next_back()
            && at + before == off
            && left.continues(*before, &source)
        {
            let at = *at;
            let (before, left) = self.remove(at);
            off = at;
            len += before;
            source = left;
        }
        let end = off.saturating_add(len);
        if let Some((_, right)) = self.map.get(&end)
            && source.continues(len, right)
        {
            len += self.remove(end).0;
        }
        self.insert(off, len, source);
    }

    fn insert(&mut self, off: u64, len: u64, source: Source) {
        self.known += len;
        self.inline += if matches!(source, Source::Inline(_)) { len } else { 0 };
        self.map.insert(off, (len, source));
    }

    fn remove(&mut self, off: u64) -> (u64, Source) {
        let (len, source) = self.map.remove(&off).expect("the caller has found this entry");
        self.known -= len;
        self.inline -= if matches!(source, Source::Inline(_)) { len } else { 0 };
        (len, source)
    }

    /// Records the masters' answer for `[from, to)` at the version `change`; ranges without an
    /// extent are holes.
    ///
    /// - An answer that is newer than the map replaces all of it.
    /// - An answer from before another mount's last change, or from before entries were forgotten,
    ///   is not used, and the result is `false`.
    /// - Otherwise the answer fills only the gaps of the map, whose entries are the same or newer.
    pub fn load(&mut self, change: u64, from: u64, to: u64, extents: &[pb::Extent]) -> bool {
        if change < self.base.max(self.forgotten_at) {
            return false;
        }
        if change > self.change {
            self.reset(change);
        }
        for (at, len, source) in self.lookup(from, to.saturating_sub(from)) {
            if source.is_none() {
                self.load_gap(at, at + len, extents);
            }
        }
        true
    }

    /// Fills `[from, to)`, of which nothing is known, from the masters' answer.
    fn load_gap(&mut self, from: u64, to: u64, extents: &[pb::Extent]) {
        let mut at = from;
        for extent in extents {
            let start = extent.file_off.max(at).min(to);
            let end = extent.file_off.saturating_add(extent.len).min(to);
            if start >= end {
                continue;
            }
            self.set(at, start - at, Source::Hole);
            let source = source_of(extent).part(start - extent.file_off, end - start);
            self.set(start, end - start, source);
            at = end;
        }
        self.set(at, to.saturating_sub(at), Source::Hole);
    }

    /// Records extents that this mount has committed.
    pub fn commit(&mut self, extents: &[pb::Extent]) {
        for extent in extents {
            self.set(extent.file_off, extent.len, source_of(extent));
        }
    }

    /// Records a commit of this mount, after which the file has the attributes `attr`.
    pub fn committed(&mut self, op: &pb::CommitOp, attr: &pb::Attr) {
        if !op.append {
            return self.commit(&op.extents);
        }
        // After other changes the masters may have left the inline pieces where they were.
        if op.if_change.is_some_and(|change| change + 1 == attr.change) {
            self.commit(&op.moved);
        }
        let old_size = attr.size.saturating_sub(op.size_at_least);
        for extent in &op.extents {
            self.set(old_size + extent.file_off, extent.len, source_of(extent));
        }
    }

    /// Records a rewrite of this mount. `taken` has a bit for each extent that the file has got.
    pub fn rewritten(&mut self, op: &pb::RewriteOp, taken: u64) {
        for (nth, (new, was)) in op.extents.iter().zip(&op.was).enumerate() {
            // The map may be of a later version already.
            if self.within(new.file_off, new.len).is_none_or(|old| fingerprint(&old) != *was) {
                continue;
            }
            if taken & (1 << nth) != 0 {
                self.set(new.file_off, new.len, source_of(new));
            } else {
                // Another mount has changed or rewritten the range.
                self.clear(new.file_off, new.file_off + new.len);
                self.forgotten_at = self.change;
            }
        }
    }

    /// The extents of `[off, off + len)`, cut to that range; `None` if part of it is not known.
    pub fn within(&self, off: u64, len: u64) -> Option<Vec<pb::Extent>> {
        let mut found = Vec::new();
        for (file_off, len, source) in self.lookup(off, len) {
            let source = match source? {
                Source::Hole => continue,
                Source::Inline(data) => pb::extent::Source::Inline(data),
                Source::Chunk(chunk, off) => {
                    let chunk = chunk.get();
                    pb::extent::Source::Chunk(pb::ChunkRange { chunk, off, commit_index: 0 })
                }
            };
            found.push(pb::Extent { file_off, len, source: Some(source) });
        }
        Some(found)
    }

    /// Records that the file was truncated or extended to `size`. Everything behind that is a hole.
    pub fn truncate(&mut self, size: u64) {
        self.set(size, u64::MAX - size, Source::Hole);
    }

    /// Splits `[off, off + len)` into ranges of one source each.
    pub fn lookup(&self, off: u64, len: u64) -> Vec<Stretch> {
        let end = off.saturating_add(len);
        let mut found = Vec::new();
        let mut at = off;
        let first = self.map.range(..=off).next_back().map_or(off, |(start, _)| *start);
        for (start, (length, source)) in self.map.range(first..end) {
            let a = (*start).max(at);
            let b = start.saturating_add(*length).min(end);
            if a >= b {
                continue;
            }
            if at < a {
                found.push((at, a - at, None));
            }
            found.push((a, b - a, Some(source.part(a - start, b - a))));
            at = b;
        }
        if at < end {
            found.push((at, end - at, None));
        }
        found
    }

    /// Bytes of inline pieces, which the map holds in memory.
    pub fn inline_bytes(&self) -> u64 {
        self.inline
    }

    /// Inline bytes outside of the given ranges; `None` if part of the file is not known.
    pub fn inline_bytes_beside(&self, ranges: &[(u64, u64)]) -> Option<u64> {
        if !self.is_complete() {
            return None;
        }
        let replaced = |(from, to): &(u64, u64)| -> u64 {
            let stretches = self.lookup(*from, to - from).into_iter();
            stretches.filter(|s| matches!(s.2, Some(Source::Inline(_)))).map(|s| s.1).sum()
        };
        Some(self.inline - ranges.iter().map(replaced).sum::<u64>())
    }

    /// The inline pieces in `[from, to)`; `None` if part of that range is not known.
    pub fn inline_within(&self, from: u64, to: u64) -> Option<Vec<(u64, Bytes)>> {
        let mut found = Vec::new();
        for (at, _, source) in self.lookup(from, to - from) {
            if let Source::Inline(data) = source? {
                found.push((at, data));
            }
        }
        Some(found)
    }

    /// Forgets all ranges that are stored in this chunk.
    pub fn forget_chunk(&mut self, chunk: ChunkId) {
        let points = |source: &Source| matches!(source, Source::Chunk(id, _) if *id == chunk);
        let gone: Vec<u64> =
            self.map.iter().filter(|(_, entry)| points(&entry.1)).map(|(off, _)| *off).collect();
        gone.into_iter().for_each(|off| drop(self.remove(off)));
        self.forgotten_at = self.change;
    }

    /// Forgets so many entries. Each eviction goes on where the last one ended.
    pub fn evict(&mut self, entries: usize) {
        let hand = self.hand.unwrap_or(0);
        let all = self.map.range(hand..).chain(self.map.range(..hand));
        let gone: Vec<u64> = all.take(entries).map(|(off, _)| *off).collect();
        self.hand = gone.last().copied();
        self.forgotten_at = self.change;
        gone.into_iter().for_each(|off| drop(self.remove(off)));
    }

    /// Whether the file has had more entries than the mount keeps.
    pub fn has_evicted(&self) -> bool {
        self.hand.is_some()
    }

    /// Where the first entry behind `off` begins.
    pub fn next_known(&self, off: u64) -> Option<u64> {
        self.map.range(off..).next().map(|(at, _)| *at).filter(|at| *at > off)
    }

    /// Forgets where those bytes of `[off, off + len)` are that are stored in chunks.
    pub fn forget_stored(&mut self, off: u64, len: u64) {
        for (at, len, source) in self.lookup(off, len) {
            if matches!(source, Some(Source::Chunk(..))) {
                self.clear(at, at + len);
            }
        }
        self.forgotten_at = self.change;
    }

    fn clear(&mut self, from: u64, to: u64) {
        let first = self.map.range(..from).next_back().map(|(start, _)| *start);
        let inside = self.map.range(from..to).map(|(start, _)| *start);
        let hit: Vec<u64> = first.into_iter().chain(inside).collect();
        for start in hit {
            let end = start.saturating_add(self.map[&start].0);
            if end <= from {
                continue;
            }
            let (_, source) = self.remove(start);
            if start < from {
                self.insert(start, from - start, source.part(0, from - start));
            }
            if end > to {
                self.insert(to, end - to, source.part(to - start, end - to));
            }
        }
    }
}

fn source_of(extent: &pb::Extent) -> Source {
    match &extent.source {
        Some(pb::extent::Source::Chunk(range)) => Source::Chunk(ChunkId(range.chunk), range.off),
        Some(pb::extent::Source::Inline(data)) => Source::Inline(data.clone()),
        None => Source::Hole,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(off: u64, len: u64, chunk: u64, at: u64) -> pb::Extent {
        let range = pb::ChunkRange { chunk, off: at, commit_index: 0 };
        pb::Extent { file_off: off, len, source: Some(pb::extent::Source::Chunk(range)) }
    }

    fn inline(off: u64, data: &'static [u8]) -> pb::Extent {
        let source = Some(pb::extent::Source::Inline(Bytes::from_static(data)));
        pb::Extent { file_off: off, len: data.len() as u64, source }
    }

    #[test]
    fn an_old_answer_does_not_fill_what_was_evicted() {
        let mut map = ExtentMap::of_new_file(1);
        let old = [inline(0, b"old")];
        map.commit(&[inline(0, b"new"), chunk(3, 5, 7, 0)]);
        map.change = 2;
        map.evict(1);
        assert_eq!((map.entries(), map.next_known(0), map.within(0, 3)), (2, Some(3), None));
        assert!(!map.load(1, 0, 3, &old));
        assert!(map.load(2, 0, 3, &[inline(0, b"new")]));
        assert_eq!(map.within(0, 99), Some(vec![inline(0, b"new"), chunk(3, 5, 7, 0)]));
    }

    #[test]
    fn loads_with_holes_and_unknown_ends() {
        let mut map = ExtentMap::default();
        map.load(0, 100, 300, &[chunk(50, 100, 7, 1000), inline(200, b"abc")]);
        let found = map.lookup(0, 400);
        assert_eq!(
            found,
            [
                (0, 100, None),
                (100, 50, Some(Source::Chunk(ChunkId(7), 1050))),
                (150, 50, Some(Source::Hole)),
                (200, 3, Some(Source::Inline(Bytes::from_static(b"abc")))),
                (203, 97, Some(Source::Hole)),
                (300, 100, None),
            ]
        );
    }

    #[test]
    fn commits_replace_and_join() {
        let mut map = ExtentMap::of_new_file(1);
        map.commit(&[chunk(0, 100, 1, 0)]);
        map.commit(&[chunk(100, 100, 1, 100)]);
        assert_eq!(map.lookup(0, 200), [(0, 200, Some(Source::Chunk(ChunkId(1), 0)))]);
        map.commit(&[inline(50, b"xy")]);
        assert_eq!(map.lookup(0, 200)[2], (52, 148, Some(Source::Chunk(ChunkId(1), 52))));
        map.truncate(51);
        assert_eq!(
            map.lookup(50, 10),
            [(50, 1, Some(Source::Inline(Bytes::from_static(b"x")))), (51, 9, Some(Source::Hole))]
        );
        map.forget_chunk(ChunkId(1));
        assert_eq!(map.lookup(0, 51)[0], (0, 50, None));
    }

    #[test]
    fn counts_inline_bytes_that_stay() {
        let mut map = ExtentMap::of_new_file(1);
        map.commit(&[inline(0, b"abcd"), inline(100, b"efgh")]);
        assert_eq!(map.inline_bytes_beside(&[]), Some(8));
        assert_eq!(map.inline_bytes_beside(&[(2, 102)]), Some(4));
        map.reset(2);
        assert_eq!(map.inline_bytes_beside(&[]), None);
        map.load(2, 0, u64::MAX, &[inline(7, b"abc")]);
        assert_eq!(map.inline_bytes_beside(&[]), Some(3));
    }

    #[test]
    fn finds_inline_pieces() {
        let mut map = ExtentMap::of_new_file(1);
        map.commit(&[inline(0, b"abc"), chunk(3, 7, 1, 0), inline(10, b"de")]);
        let bc = (1, Bytes::from_static(b"bc"));
        let de = (10, Bytes::from_static(b"de"));
        assert_eq!(map.inline_within(1, 100), Some(vec![bc, de.clone()]));
        map.forget_chunk(ChunkId(1));
        assert_eq!(map.inline_within(1, 100), None);
        assert_eq!(map.inline_within(10, 100), Some(vec![de]));
    }

    #[test]
    fn answers_from_before_another_mounts_change_are_refused() {
        let mut map = ExtentMap::default();
        map.reset(5);
        map.commit(&[chunk(0, 100, 1, 0)]);
        map.change = 6;
        assert!(map.load(5, 0, 200, &[chunk(0, 200, 9, 0)]), "only this mount changed it since");
        assert_eq!(map.lookup(0, 100), [(0, 100, Some(Source::Chunk(ChunkId(1), 0)))]);
        assert_eq!(map.lookup(100, 100), [(100, 100, Some(Source::Chunk(ChunkId(9), 100)))]);
        assert!(!map.load(4, 0, 200, &[]));
        assert!(map.load(9, 0, 50, &[]));
        assert_eq!(map.lookup(0, 100), [(0, 50, Some(Source::Hole)), (50, 50, None)]);
    }

    #[test]
    fn agrees_with_an_array() {
        const LEN: u64 = 120;
        let mut dice = mooseng_core::seam::testing::Dice(99);
        let mut next = |bound: u64| dice.below(bound as usize) as u64;
        for _ in 0..300 {
            let mut map = ExtentMap::default();
            let mut model: Vec<Option<(u64, u64)>> = vec![None; LEN as usize];
            for step in 1..30 {
                let off = next(LEN);
                let len = 1 + next((LEN - off).min(30));
                let id = 1 + next(2);
                let at = if next(2) == 0 { off } else { step * 1000 };
                let hole = next(4) == 0;
                map.set(off, len, if hole { Source::Hole } else { Source::Chunk(ChunkId(id), at) });
                for i in 0..len {
                    model[(off + i) as usize] = Some(if hole { (0, 0) } else { (id, at + i) });
                }
                let mut seen = Vec::new();
                for (off, len, source) in map.lookup(0, LEN) {
                    assert_eq!(off, seen.len() as u64);
                    for i in 0..len {
                        seen.push(source.as_ref().map(|s| match s {
                            Source::Chunk(id, at) => (id.0, at + i),
                            _ => (0, 0),
                        }));
                    }
                }
                assert_eq!(seen, model);
            }
        }
    }
}
