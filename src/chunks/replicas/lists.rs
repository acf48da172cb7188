//! Reads many short ranges of a chunk with few calls, as the scan of an overwritten file needs.
//!
//! This is only a shortcut. It returns the blocks that arrive intact and in time, and the reader
//! fetches the others one by one. So holes, damage, lost shards and servers that know no lists
//! need no handling here.

use super::{Info, Queued, Replicas, Site, verifies};
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::erasure::Piece;
use mooseng_core::limits::{BLOCK_BYTES, READ_RANGES_MAX};
use mooseng_core::{guard, mark, pb};
use mooseng_wire::PIECE_TIME;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// Lists may take so much longer than other reads, because a disk seeks for each range.
const LISTS_TAKE: Duration = Duration::from_millis(200);

impl Replicas {
    /// Reads these ranges of whole blocks. Returns verified bytes, each part with its offset.
    pub async fn listed(&self, info: &Info, ranges: &[Range<u64>]) -> Vec<(u64, Bytes)> {
        let mut by_shard: BTreeMap<usize, Vec<Piece>> = BTreeMap::new();
        for piece in ranges.iter().flat_map(|it| info.layout.pieces(it.start, it.end - it.start)) {
            by_shard.entry(piece.shard).or_default().push(piece);
        }

        let order = self.order(info);
        let mut calls = Vec::new();
        for (shard, pieces) in &by_shard {
            let has_shard =
                |site: &&&Site| info.layout.is_copies() || site.replica.shard as usize == *shard;
            let site = order.iter().find(has_shard).filter(|site| !self.is_doubtful(info, site));
            let Some(site) = site else { continue };
            calls.push(self.read_lists(info, site, pieces));
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Reads pieces of one replica, in as few calls as its link allows.
    async fn read_lists(&self, info: &Info, site: &Site, pieces: &[Piece]) -> Vec<(u64, Bytes)> {
        let bytes = pieces.iter().map(|piece| piece.len).sum();
        let allowed = PIECE_TIME * self.backlog(site) + LISTS_TAKE;
        let (Queued(queue, _), fits_link) = &self.enqueue(site, bytes);
        let mut found = Vec::with_capacity(pieces.len());

        let read = async {
            if *fits_link {
                let lists = pieces.chunks(READ_RANGES_MAX);
                let answers = join_all(lists.map(|list| self.read_list(info, site, list))).await;
                found.extend(answers.into_iter().flatten().flatten());
                return;
            }

            let _turn = queue.turns.acquire().await;
            let mut rest = pieces;
            while !rest.is_empty() {
                let _way = self.make_way(site, queue).await;
                let count = fitting(rest, self.piece_of(site, queue).0);
                let Some(list) = rest.split_off(..count).filter(|it| !it.is_empty()) else {
                    return;
                };
                let Some(blocks) = self.read_list(info, site, list).await else { return };
                found.extend(blocks);
            }
        };
        tokio::select! {
            biased;
            () = read => {}
            _ = self.is_overdue(info, site, bytes.min(self.piece()), allowed) => {}
        }
        found
    }

    /// Makes one call; `None` if it fails.
    async fn read_list(
        &self,
        info: &Info,
        site: &Site,
        pieces: &[Piece],
    ) -> Option<Vec<(u64, Bytes)>> {
        let range = |piece: &Piece| pb::ReadRange { offset: piece.shard_off, len: piece.len };
        let request = pb::ReadRequest {
            replica: Some(site.replica),
            offset: pieces[0].shard_off,
            len: pieces[0].len,
            ticket: site.ticket.clone(),
            further: pieces[1..].iter().map(range).collect(),
        };
        let (reply, mut payload) = self.call(info.chunk, site, &request).await.ok()?;

        let shard = info.layout.crc_shard(site.replica.shard as usize);
        let mut crcs = &reply.crcs[..];
        let mut found = Vec::with_capacity(pieces.len());
        for piece in pieces {
            let len = piece.len as usize;
            let Some(own_crcs) = crcs.split_off(..len / BLOCK_BYTES) else { break };
            if payload.len() < len {
                break;
            }

            let data = payload.split_to(len);
            let is_bad = !verifies(info.chunk, shard, piece.shard_off, &data, own_crcs);
            if guard!(LISTED_BLOCKS_NOT_CHECKED, is_bad) {
                mark!("listed range left to a read of its own");
                continue;
            }
            found.push((piece.logical_off, data));
        }
        Some(found)
    }
}

/// How many of the first pieces fit into one call of at most so many bytes.
fn fitting(pieces: &[Piece], bytes_max: u64) -> usize {
    let mut bytes = 0;
    let fits = |piece: &&Piece| {
        bytes += piece.len;
        bytes <= bytes_max
    };
    pieces.iter().take(READ_RANGES_MAX).take_while(fits).count()
}
