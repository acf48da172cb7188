//! Chooses the servers for the shards of a chunk.

use super::domains::Domains;
use mooseng_core::guard;
use mooseng_core::ids::ServerId;

/// A chunkserver as placement sees it.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The chunkserver.
    pub server: ServerId,
    /// Failure domains of the server, such as `rack=a`. The shards of a chunk go to different ones
    /// if possible.
    pub labels: Vec<String>,
    /// Free bytes on all its working disks together.
    pub free_bytes: u64,
    /// Free bytes on its emptiest disk. A shard lies on one disk, so it must fit there.
    pub room_bytes: u64,
    /// The leader has heard from the server lately, and the masters have not declared it dead.
    pub alive: bool,
    /// The server is being emptied, so it gets no new shards.
    pub draining: bool,
}

/// Fewer servers can take a shard than the layout needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{usable} chunkservers can store a shard, but {needed} are needed")]
pub struct NoRoom {
    /// Servers that are alive, not draining, not avoided and have space.
    pub usable: usize,
    /// Fewest servers that the layout accepts.
    pub needed: usize,
}

/// A server gets no new shards if its emptiest disk has no more free space than this: the rest is
/// for deletes, seals and repairs that are under way.
pub const RESERVE_BYTES: u64 = 8 << 20;

/// Whether a server gets new shards if its emptiest disk has this many bytes free.
pub fn has_room(room_bytes: u64) -> bool {
    room_bytes > RESERVE_BYTES
}

/// How many of a server's free bytes files can fill. Checksums take a thousandth, and the file
/// system's records about as much.
pub fn writable(free_bytes: u64) -> u64 {
    (free_bytes - free_bytes / 512).saturating_sub(RESERVE_BYTES)
}

/// Picks distinct servers for a chunk of `data` + `parity` shards, none of them in `avoid`. Each
/// shard goes to one of the servers that share the fewest failure domains with the shards before
/// it: at random, weighted by free space. The same arguments give the same answer.
///
/// Only a replicated chunk (`data == 1`) may get fewer than `data + parity` servers, but at least
/// two if it asks for two copies or more. Repair adds the other copies later.
pub fn choose(
    candidates: &[Candidate],
    data: usize,
    parity: usize,
    avoid: &[ServerId],
    seed: u64,
) -> Result<Vec<ServerId>, NoRoom> {
    spread(candidates, (data, parity, 0), avoid, &[], seed)
}

/// Picks one more server for a chunk that has shards on the servers `beside`: another server, in
/// another failure domain if possible, and with room for a shard of `length` bytes.
pub fn choose_one(
    candidates: &[Candidate],
    beside: &[ServerId],
    length: u64,
    seed: u64,
) -> Result<ServerId, NoRoom> {
    spread(candidates, (1, 0, length), beside, beside, seed).map(|chosen| chosen[0])
}

impl Candidate {
    /// Whether the server can take a shard of `length` bytes now.
    pub fn can_take(&self, length: u64) -> bool {
        self.alive && !self.draining && self.room_bytes > RESERVE_BYTES.saturating_add(length)
    }
}

/// Picks distinct servers for `data + parity` shards of `length` bytes, of a chunk that has shards
/// on `beside` already.
fn spread(
    candidates: &[Candidate],
    (data, parity, length): (usize, usize, u64),
    avoid: &[ServerId],
    beside: &[ServerId],
    seed: u64,
) -> Result<Vec<ServerId>, NoRoom> {
    let wanted = data + parity;
    let needed = if data == 1 { wanted.min(2) } else { wanted };
    let mut pool: Vec<&Candidate> =
        candidates.iter().filter(|c| c.can_take(length) && !avoid.contains(&c.server)).collect();
    if pool.len() < needed {
        return Err(NoRoom { usable: pool.len(), needed });
    }
    let domains = Domains::new(candidates.iter().map(|c| (c.server, &c.labels[..])));
    let mut random = seed;
    let mut placed = beside.to_vec();
    while placed.len() < beside.len() + wanted && !pool.is_empty() {
        let shared: Vec<usize> = pool.iter().map(|c| domains.shared(c.server, &placed)).collect();
        let least = shared.iter().min().copied().unwrap_or(0);
        let weight = |(c, shared): (&&Candidate, usize)| {
            if guard!(SHARDS_SHARE_FAILURE_DOMAIN, shared > least) {
                0
            } else {
                (c.free_bytes >> 8).max(1)
            }
        };
        let weights: Vec<u64> = pool.iter().zip(shared).map(weight).collect();
        let left = beside.len() + wanted - placed.len();
        let drawn = pick(&weights, split_mix(&mut random));
        placed.push(pool.remove(needed_by_all(&weights, left).unwrap_or(drawn)).server);
    }
    Ok(placed.split_off(beside.len()))
}

/// The server that must get one of the `left` shards of every chunk, if its free space is ever to
/// be used up: the others together have no more than the other shards need.
fn needed_by_all(weights: &[u64], left: usize) -> Option<usize> {
    let (at, most) = weights.iter().enumerate().max_by_key(|(_, weight)| **weight)?;
    let total: u128 = weights.iter().map(|w| u128::from(*w)).sum();
    let has_choice = weights.iter().filter(|weight| **weight > 0).count() > left;
    (has_choice && u128::from(*most) * left as u128 >= total).then_some(at)
}

/// A random index, each with a probability in proportion to its weight. `random` is evenly
/// distributed.
fn pick(weights: &[u64], random: u64) -> usize {
    let total: u128 = weights.iter().map(|w| u128::from(*w)).sum();
    let mut point = (u128::from(random) * total) >> 64;
    for (at, weight) in weights.iter().enumerate() {
        if point < u128::from(*weight) {
            return at;
        }
        point -= u128::from(*weight);
    }
    weights.len() - 1
}

/// SplitMix64: the same seed always gives the same sequence, so that a choice can be repeated.
fn split_mix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn server(id: u64, free: u64, label: &str) -> Candidate {
        Candidate {
            server: ServerId(id),
            labels: if label.is_empty() { vec![] } else { vec![label.to_owned()] },
            free_bytes: free,
            room_bytes: free,
            alive: true,
            draining: false,
        }
    }

    #[test]
    fn servers_are_distinct_alive_and_have_space() {
        let mut all: Vec<_> = (1..=6).map(|i| server(i, 1 << 30, "")).collect();
        all[0].alive = false;
        all[1].draining = true;
        all[2].room_bytes = RESERVE_BYTES;
        for seed in 0..100 {
            let mut got = choose(&all, 1, 1, &[ServerId(4)], seed).unwrap();
            got.sort();
            assert_eq!(got, [ServerId(5), ServerId(6)]);
        }
        assert_eq!(
            choose(&all, 1, 1, &[ServerId(4), ServerId(5)], 1),
            Err(NoRoom { usable: 1, needed: 2 })
        );
    }

    #[test]
    fn replication_accepts_two_copies_and_erasure_coding_needs_all_shards() {
        let two: Vec<_> = (1..=2).map(|i| server(i, 1 << 30, "")).collect();
        assert_eq!(choose(&two, 1, 2, &[], 7).unwrap().len(), 2);
        assert_eq!(choose(&two[..1], 1, 0, &[], 7).unwrap().len(), 1);
        let five: Vec<_> = (1..=5).map(|i| server(i, 1 << 30, "")).collect();
        assert_eq!(choose(&five, 4, 2, &[], 7), Err(NoRoom { usable: 5, needed: 6 }));
    }

    #[test]
    fn a_shard_must_fit_on_one_disk() {
        let mut all: Vec<_> = (1..=2).map(|i| server(i, 1 << 30, "")).collect();
        all[0].room_bytes = RESERVE_BYTES + (64 << 20);
        assert_eq!(choose_one(&all, &[ServerId(2)], 63 << 20, 7), Ok(ServerId(1)));
        let full = choose_one(&all, &[ServerId(2)], 64 << 20, 7);
        assert_eq!(full, Err(NoRoom { usable: 0, needed: 1 }));
    }

    #[test]
    fn copies_go_to_different_racks_and_more_often_to_emptier_servers() {
        let all: Vec<_> = (1..=6)
            .map(|i| server(i, 64 << 30, if i <= 4 { "rack=a" } else { "rack=b" }))
            .collect();
        let shared = (0..1000)
            .filter(|seed| {
                let got = choose(&all, 1, 1, &[], *seed).unwrap();
                got.iter().all(|s| s.0 <= 4) || got.iter().all(|s| s.0 > 4)
            })
            .count();
        assert_eq!(shared, 0, "chunks have both copies in one rack");

        let uneven = [server(1, 90 << 30, ""), server(2, 10 << 30, "")];
        let mut counts: BTreeMap<ServerId, u32> = BTreeMap::new();
        for seed in 0..1000 {
            *counts.entry(choose(&uneven, 1, 0, &[], seed).unwrap()[0]).or_default() += 1;
        }
        assert!((850..950).contains(&counts[&ServerId(1)]), "{counts:?}");
    }
}
