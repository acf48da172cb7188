//! Brings the short extents of one read into the cache together. After random overwrites a
//! megabyte of a file has hundreds of them, and a call for each would cost more than their bytes.

use super::{BLOCK, Claim, Fetcher, READ_BYTES};
use crate::cache::parts::Part;
use futures_util::future::join_all;
use mooseng_core::ids::ChunkId;
use mooseng_core::{guard, mark};
use std::collections::BTreeMap;
use std::ops::Range;

/// A longer extent is worth a call of its own.
const SHORT_EXTENT_BYTES: u64 = 128 << 10;

/// Ranges of one chunk that a reader has claimed, of at most [`READ_BYTES`] together.
struct List<'a> {
    chunk: ChunkId,
    ranges: Vec<Range<u64>>,
    bytes: u64,
    claims: Vec<Claim<'a>>,
}

impl Fetcher {
    /// Claims the short parts that share a chunk and are not cached, and returns the work that
    /// fetches them. [`Fetcher::get`] waits for the claims, and fetches what is missing afterwards.
    pub fn prefetch_scattered<'a>(
        &'a self,
        parts: &[Part],
    ) -> impl Future<Output = Vec<()>> + use<'a> {
        // The cache on the disk is filled read by read.
        let is_useful =
            guard!(EACH_EXTENT_TAKES_A_CALL, parts.len() > 2) && self.disk.get().is_none();
        let lists = if is_useful { self.claim_lists(parts) } else { Vec::new() };
        join_all(lists.into_iter().map(|list| Box::pin(self.fetch_list(list))))
    }

    fn claim_lists(&self, parts: &[Part]) -> Vec<List<'_>> {
        let mut lists: Vec<List<'_>> = Vec::new();
        for (chunk, mut ranges) in self.missing_blocks(parts) {
            // One claimed block must not cost a merged range its place in a list.
            ranges.retain(|range| !self.is_claimed(chunk, range));
            for range in merged(ranges) {
                if self.claim(chunk, range.start, range.end).is_some() {
                    continue;
                }

                let len = range.end - range.start;
                if lists.last().is_none_or(|it| it.chunk != chunk || it.bytes + len > READ_BYTES) {
                    lists.push(List { chunk, ranges: Vec::new(), bytes: 0, claims: Vec::new() });
                }
                let list = lists.last_mut().expect("a list has been added");
                list.claims.push(Claim { fetcher: self, key: (chunk, range.start) });
                list.ranges.push(range);
                list.bytes += len;
            }
        }
        lists
    }

    fn is_claimed(&self, chunk: ChunkId, range: &Range<u64>) -> bool {
        let under_way = self.under_way.lock();
        let before = under_way.range((chunk, 0)..(chunk, range.end)).next_back();
        before.is_some_and(|(_, other)| other.end > range.start)
    }

    /// The blocks of short parts that the cache lacks, of the chunks with several such parts.
    fn missing_blocks(&self, parts: &[Part]) -> BTreeMap<ChunkId, Vec<Range<u64>>> {
        let blocks = self.blocks.lock();
        let mut by_chunk: BTreeMap<ChunkId, Vec<Range<u64>>> = BTreeMap::new();
        for part in parts {
            if let Part::Chunk(chunk, at, len @ ..=SHORT_EXTENT_BYTES) = *part {
                for (from, to) in blocks.missing(chunk, at, len) {
                    let range = from / BLOCK * BLOCK..to.next_multiple_of(BLOCK);
                    by_chunk.entry(chunk).or_default().push(range);
                }
            }
        }
        by_chunk.retain(|_, ranges| ranges.len() > 1);
        by_chunk
    }

    async fn fetch_list(&self, list: List<'_>) {
        let Some(info) = self.chunks.lock().get(&list.chunk).cloned() else { return };
        let until = self.now() + self.limits.operation_deadline;
        let Ok(_room) = self.room(list.bytes, until).await else { return };

        mark!("short extents fetched together");
        let found = self.replicas.listed(&info, &list.ranges).await;
        let mut blocks = self.blocks.lock();
        found.iter().for_each(|(at, data)| blocks.insert(list.chunk, *at, data));
    }
}

/// Sorts the ranges, and joins those that touch, unless the result would be too long for one read.
fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, before| {
        let is_joined = next.start <= before.end && next.end - before.start <= READ_BYTES;
        if is_joined {
            before.end = before.end.max(next.end);
        }
        is_joined
    });
    ranges
}
