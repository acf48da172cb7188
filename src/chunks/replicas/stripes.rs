//! Reads chunks of k+m shards. The data shards are read directly, and a lost one is computed from
//! any k others. So is one whose server has a long queue, while that of a parity shard rests.

use super::{Bad, Info, Replicas, Site, worse};
use bytes::Bytes;
use futures_util::future::{join_all, try_join3};
use mooseng_core::erasure::{Codec, Layout, Piece};
use mooseng_core::ids::ServerId;
use mooseng_core::seam::Mutex;
use mooseng_core::{guard, mark};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::OnceCell;

/// One read of a k+m chunk. The bytes of its data shards also serve to compute lost ones, so it
/// fetches them once.
#[derive(Default)]
struct Stripes {
    /// The range that the reader needs of each data shard.
    wanted: BTreeMap<usize, (u64, u64)>,
    /// The parity shard that is read instead of a data shard.
    stand_ins: BTreeMap<usize, usize>,
    /// By server and shard.
    fetches: Mutex<BTreeMap<(ServerId, u32), Arc<Fetch>>>,
}

impl Stripes {
    /// Whether the read fetches this replica's shard in any case.
    fn is_source(&self, site: &Site) -> bool {
        let shard = site.replica.shard as usize;
        (self.wanted.contains_key(&shard) && !self.stand_ins.contains_key(&shard))
            || self.stand_ins.values().any(|parity| *parity == shard)
    }
}

/// The first range that a read has asked of a replica.
struct Fetch {
    off: u64,
    len: u64,
    answer: OnceCell<Result<Bytes, Bad>>,
}

impl Replicas {
    /// Reads blocks of a chunk of k+m shards: the needed range of each data shard, all at once.
    pub(super) async fn striped(
        &self,
        info: &Info,
        low: u64,
        high: u64,
    ) -> Result<Vec<(u64, Bytes)>, Bad> {
        let mut stripes = Stripes::default();
        for piece in info.layout.pieces(low, high - low) {
            let range = stripes.wanted.entry(piece.shard).or_insert((piece.shard_off, 0));
            range.1 = piece.shard_off + piece.len;
        }
        stripes.stand_ins = self.stand_ins(info, &stripes.wanted);
        let stripes @ Stripes { wanted, .. } = &stripes;
        let reads = wanted.iter().map(|(shard, (from, to))| async move {
            let range = (*from, to - from);
            if stripes.stand_ins.contains_key(shard) {
                // The box keeps the future of every read small.
                return (*shard, Box::pin(self.by_parity(info, stripes, *shard, range)).await);
            }
            (*shard, self.shard(info, stripes, *shard, range).await)
        });
        let mut shards = BTreeMap::new();
        for (shard, data) in join_all(reads).await {
            shards.insert(shard, data?);
        }
        let cut = |piece: Piece| {
            let from = (piece.shard_off - wanted[&piece.shard].0) as usize;
            (piece.logical_off, shards[&piece.shard].slice(from..from + piece.len as usize))
        };
        Ok(info.layout.pieces(low, high - low).map(cut).collect())
    }

    /// Chooses parity shards instead of data shards behind crowded links, where that costs no further
    /// bytes (invariant N4).
    fn stand_ins(
        &self,
        info: &Info,
        wanted: &BTreeMap<usize, (u64, u64)>,
    ) -> BTreeMap<usize, usize> {
        let k = info.layout.data();
        let is_usual = |it: &Site| it.region == info.sites[0].region && !self.is_doubtful(info, it);
        let is_whole =
            || info.sites.len() == info.layout.shards() && info.sites.iter().all(is_usual);
        if !guard!(PARITY_SERVERS_REST, wanted.len() == k && is_whole()) {
            return BTreeMap::new();
        }
        let shard = |site: &Site| site.replica.shard as usize;
        let queued = |site: &Site| self.queue(site).bytes.load(Ordering::Relaxed);
        let common =
            wanted.values().fold((0, u64::MAX), |all, one| (all.0.max(one.0), all.1.min(one.1)));
        let may_rest = |it: &Site| {
            wanted.get(&shard(it)) == Some(&common) && self.pool.is_crowded(&it.address)
        };
        let mut by_queue = Vec::from_iter(&info.sites);
        by_queue.sort_by_cached_key(|site| queued(site));
        let busiest = by_queue.iter().rev().filter(|it| may_rest(it));
        let idlest = by_queue.iter().filter(|it| shard(it) >= k && self.has_room(it));
        busiest
            .zip(idlest)
            .filter(|(data, parity)| queued(data) > queued(parity))
            .map(|(data, parity)| (shard(data), shard(parity)))
            .collect()
    }

    /// Computes a range of a data shard that has a stand-in. Reads it after all if that fails or is late.
    async fn by_parity(
        &self,
        info: &Info,
        stripes: &Stripes,
        shard: usize,
        range: (u64, u64),
    ) -> Result<Bytes, Bad> {
        mark!("parity read instead of a busy data shard");
        let sources = info.sites.iter().filter(|it| stripes.is_source(it));
        let slowest = sources.max_by_key(|it| self.backlog(it)).ok_or(Bad::Unlisted)?;
        let computed = || self.compute(info, stripes, shard, range);
        self.hedged(info, slowest, range.1, computed, || self.shard(info, stripes, shard, range))
            .await
    }

    /// Reads a range of one data shard, or computes it from k others.
    async fn shard(
        &self,
        info: &Info,
        stripes: &Stripes,
        shard: usize,
        range: (u64, u64),
    ) -> Result<Bytes, Bad> {
        let holds = |site: &&Site| site.replica.shard as usize == shard;
        // Computing the shard from another doubtful server would wait for that one, with no hedge.
        let is_doubtful = |site: &&Site| {
            info.dead.contains(&site.server) || (self.is_slow(site) && !self.is_needed(info, shard))
        };
        // The servers of the shard and of its copies, nearest first.
        let mut holders: Vec<&Site> = info.sites.iter().filter(holds).collect();
        if holders.len() > 1 {
            let region = self.region();
            holders.sort_by_key(|site| *site.region != *region);
        }
        let (doubtful, good): (Vec<&Site>, Vec<&Site>) = holders.into_iter().partition(is_doubtful);
        let otherwise = || async {
            let copies = self.any_of(info, good.get(1..).unwrap_or_default(), range).await;
            let Err(first) = copies else { return copies };
            mark!("degraded read");
            let computed = self.compute(info, stripes, shard, range).await;
            let Err(second) = computed else {
                self.counts.degraded.fetch_add(range.1, Ordering::Relaxed);
                return computed;
            };
            // Fewer than k other shards could be read, so the servers are asked that were passed
            // over as slow or dead.
            let last = self.any_of(info, &doubtful, range).await;
            last.map_err(|third| worse(worse(first, second), third))
        };
        match good.first() {
            Some(site) => {
                self.hedged(
                    info,
                    site,
                    range.1,
                    || self.read_once(info, stripes, site, range),
                    otherwise,
                )
                .await
            }
            None => Box::pin(otherwise()).await,
        }
    }

    /// Whether fewer than k other shards have a server that is not doubtful.
    fn is_needed(&self, info: &Info, shard: usize) -> bool {
        let good = info.sites.iter().filter(|site| !self.is_doubtful(info, site));
        let others = good.map(|site| site.replica.shard as usize).filter(|other| *other != shard);
        let is_needed = BTreeSet::from_iter(others).len() < info.layout.data();
        guard!(SHARD_COMPUTED_FROM_SLOW_SERVER, is_needed)
    }

    /// Reads from one replica, except what the same read has asked of it before.
    async fn read_once(
        &self,
        info: &Info,
        stripes: &Stripes,
        site: &Site,
        (off, len): (u64, u64),
    ) -> Result<Bytes, Bad> {
        let new = || Arc::new(Fetch { off, len, answer: OnceCell::new() });
        let first = stripes
            .fetches
            .lock()
            .entry((site.server, site.replica.shard))
            .or_insert_with(new)
            .clone();
        let fetched = || async {
            first.answer.get_or_init(|| self.read(info, site, first.off, first.len)).await.clone()
        };
        let from = off.max(first.off);
        let to = (off + len).min(first.off + first.len);
        if !guard!(DATA_SHARD_FETCHED_TWICE, from < to) {
            return self.read(info, site, off, len).await;
        }
        let shared = (from - first.off) as usize..(to - first.off) as usize;
        if to - from == len {
            return Ok(fetched().await?.slice(shared));
        }
        mark!("shards of a read overlap in part");
        let rest = |from, to| async move {
            if from == to { Ok(Bytes::new()) } else { self.read(info, site, from, to - from).await }
        };
        // The box keeps the future of every read small.
        let (head, data, tail) =
            Box::pin(try_join3(rest(off, from), fetched(), rest(to, off + len))).await?;
        Ok([head, data.slice(shared), tail].concat().into())
    }

    /// Computes a range of a data shard from k others.
    async fn compute(
        &self,
        info: &Info,
        stripes: &Stripes,
        shard: usize,
        (off, len): (u64, u64),
    ) -> Result<Bytes, Bad> {
        let mut worst = Bad::Unlisted;
        let k = info.layout.data();
        let mut sources: Vec<(usize, Bytes)> = Vec::new();
        let mut others = self.order(info);
        others.sort_by_cached_key(|site| !stripes.is_source(site) || self.is_doubtful(info, site));
        while sources.len() < k {
            let mut known: BTreeSet<usize> = sources.iter().map(|(other, _)| *other).collect();
            known.insert(shard);
            let is_new = |site: &mut &Site| known.insert(site.replica.shard as usize);
            let next: Vec<&Site> = others.extract_if(.., is_new).take(k - sources.len()).collect();
            if next.is_empty() {
                return Err(worst);
            }
            let reads = next.iter().map(|site| async move {
                let data = self.read_once(info, stripes, site, (off, len)).await;
                (site.replica.shard as usize, data)
            });
            for (other, data) in join_all(reads).await {
                match data {
                    Ok(data) => sources.push((other, data)),
                    Err(bad) => worst = worse(worst, bad),
                }
            }
        }
        rebuild(info.layout, &sources, shard, len as usize).ok_or(Bad::Corrupt)
    }
}

fn rebuild(layout: Layout, sources: &[(usize, Bytes)], target: usize, len: usize) -> Option<Bytes> {
    let (shards, data): (Vec<usize>, Vec<&[u8]>) =
        sources.iter().map(|(shard, data)| (*shard, &data[..])).unzip();
    let combination = Codec::new(layout).combination(&shards, target).ok()?;
    let mut out = vec![0; len];
    combination.apply(&data, &mut out);
    Some(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_shard_is_computed_from_any_k() {
        let layout = Layout::new(3, 2).unwrap();
        let cells: Vec<Vec<u8>> = (0..3u8).map(|i| vec![i * 31 + 1; 5000]).collect();
        let slices: Vec<&[u8]> = cells.iter().map(Vec::as_slice).collect();
        let parity = Codec::new(layout).encode(&slices);
        let all: Vec<Bytes> = cells.into_iter().chain(parity).map(Bytes::from).collect();
        let sources = [(4, all[4].clone()), (0, all[0].clone()), (3, all[3].clone())];
        assert_eq!(rebuild(layout, &sources, 1, 5000).unwrap(), all[1]);
        assert_eq!(rebuild(layout, &sources, 2, 5000).unwrap(), all[2]);
        assert!(rebuild(layout, &sources[..2], 1, 5000).is_none());
    }
}
