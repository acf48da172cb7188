//! A report of this server's replicas. It first narrows the chunk ids down to the ranges in which
//! the leader's digests differ from the server's own, and then lists the replicas in these
//! (invariant A13).

use super::{Shared, handler};
use mooseng_core::checksum::{DIGEST_LEVELS, REPORT_RANGES_MAX, replica_digest};
use mooseng_core::ids::{ChunkId, Generation};
use mooseng_core::pb::{self, ChunkIds};
use mooseng_core::{guard, shrunk};
use mooseng_store::{ReplicaId, Status, Store};
use std::collections::BTreeMap;

/// Replicas that are read while a store's list is locked.
const LISTED_AT_ONCE: usize = 64;

/// A report that is under way.
#[derive(Clone)]
pub(super) struct Report {
    number: u64,
    /// The term of the leader that asked for the report; 0 if the server began it by itself.
    pub asked_in: u64,
    /// The ids that may differ, in ascending order.
    ranges: Vec<ChunkIds>,
    /// The level of the next digests to compare.
    level: u32,
    /// The term of the first ones; 0 before these.
    term: u64,
    /// The disk and the last replica of the last page; `None` before the first.
    sent: Option<(usize, ReplicaId)>,
}

impl Report {
    /// The report with this number. It lists all replicas unless it is narrowed.
    pub fn new(number: u64, asked_in: u64) -> Report {
        Report { number, asked_in, ranges: vec![ChunkIds::ALL], level: 0, term: 0, sent: None }
    }

    /// The request for the next digests; `None` when the pages come next.
    pub fn question(&self, server: u64) -> Option<pb::DigestsRequest> {
        let can_narrow =
            self.sent.is_none() && self.level < DIGEST_LEVELS && !self.ranges.is_empty();
        can_narrow.then(|| pb::DigestsRequest {
            server,
            level: self.level,
            ranges: self.ranges.clone(),
        })
    }

    /// Keeps the ranges whose digests differ from these. It reads the state of all replicas in the
    /// present ranges.
    pub fn narrow(&mut self, shared: &Shared, theirs: pb::DigestsReply) {
        let pb::DigestsReply { term, bits, end, ranges, sums } = theirs;
        if end == 0 || bits >= u64::BITS {
            self.level = DIGEST_LEVELS;
            return;
        }
        let mut sums = BTreeMap::from_iter(ranges.into_iter().zip(sums));
        for found in shared.drives().stores().flat_map(|store| self.replicas(store, None)) {
            // Every length is a multiple of the block size, so the leader's digest differs for
            // these replicas.
            let is_doubtful = guard!(DIGEST_HIDES_DAMAGE, found.corrupt || !found.sealed);
            let id = found.id;
            let length = found.length + u64::from(is_doubtful);
            let sum = sums.entry(id.chunk.get() >> bits).or_default();
            *sum = sum.wrapping_sub(replica_digest(id.chunk, id.to_pb().key(), length));
        }
        let differing = sums.into_iter().filter(|(_, sum)| *sum != 0).map(|(nth, _)| nth << bits);
        let differing =
            differing.filter(|from| *from < end).map(|from| (from, from.saturating_add(1 << bits)));
        let before = std::mem::take(&mut self.ranges).into_iter();
        let uncompared = before.filter(|ids| ids.end > end).map(|ids| (ids.from.max(end), ids.end));
        for (from, end) in differing.chain(uncompared) {
            let is_full = self.ranges.len() >= shrunk!(REPORT_RANGES_MAX);
            match self.ranges.last_mut().filter(|last| is_full || last.end >= from) {
                Some(last) => last.end = end,
                None => self.ranges.push(ChunkIds { from, end }),
            }
        }
        self.term = if self.level == 0 { term } else { self.term.min(term) };
        self.level += 1;
    }

    /// A disk's replicas in the ranges, beginning after this one.
    fn replicas(&self, store: &Store, after: Option<ReplicaId>) -> impl Iterator<Item = Status> {
        let left =
            self.ranges.iter().filter(move |ids| after.is_none_or(|it| it.chunk.get() < ids.end));
        left.flat_map(move |ids| {
            let chunk = ChunkId(ids.from);
            let generation = Generation(0);
            let mut after =
                after.max(Some(ReplicaId { chunk, generation, shard: 0, data_shards: 0 }));
            let lists = std::iter::from_fn(move || {
                let listed = store.list(after, shrunk!(LISTED_AT_ONCE));
                after = Some(listed.last()?.id);
                Some(listed)
            });
            lists.flatten().take_while(|found| found.id.chunk.get() < ids.end)
        })
    }

    /// The next page, and the report without it unless it is the last.
    pub fn page(&self, shared: &Shared, server: u64) -> (pb::ReportRequest, Option<Report>) {
        let drives = shared.drives();
        let disks = drives.stores().enumerate().skip(self.sent.map_or(0, |(disk, _)| disk));
        let mut left = disks.flat_map(|(disk, store)| {
            let after = self.sent.filter(|sent| sent.0 == disk).map(|(_, after)| after);
            self.replicas(store, after).map(move |found| (disk, found))
        });
        let listed = Vec::from_iter(left.by_ref().take(shared.limits.report_page));
        let sent = listed.last().map(|(disk, found)| (*disk, found.id));
        let rest = left.next().map(|_| Report { sent, ..self.clone() });
        let page = pb::ReportRequest {
            server,
            incarnation: shared.incarnation.0,
            report: self.number,
            replicas: listed.into_iter().map(|(_, found)| handler::state(found)).collect(),
            last: rest.is_none(),
            first: self.sent.is_none(),
            has_adopted: drives.stores().any(|store| store.is_adopted()),
            term: self.term,
            ranges: if rest.is_none() { self.ranges.clone() } else { Vec::new() },
        };
        (page, rest)
    }
}
