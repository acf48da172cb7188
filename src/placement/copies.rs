//! Which copies a chunk gets in other regions, and what becomes of them (invariant R3). A region
//! *has* a chunk if it can be read there without any other region.

use super::choose::choose_one;
use super::regions::{Regions, servers_of};
use super::repair::{Bad, Repair, distinct, is_good, plan};
use mooseng_core::erasure::Layout;
use mooseng_core::guard;
use mooseng_core::ids::{Generation, ServerId};
use mooseng_core::pb::{self, ChunkState, Replica, ServerState};

fn data_shards(chunk: &pb::Chunk) -> usize {
    chunk.layout.unwrap_or_default().data as usize
}

impl Regions<'_> {
    fn region_of(&self, replica: &Replica) -> &str {
        self.region(ServerId(replica.server))
    }

    /// Whether the replica is good and need not move.
    fn stays(&self, replica: &Replica, bad: &Bad) -> bool {
        is_good(replica, self.servers, bad)
            && self.servers[&ServerId(replica.server)].state == ServerState::Active
    }

    fn answers(&self, replica: &Replica) -> bool {
        self.servers.get(&ServerId(replica.server)).is_some_and(|server| server.alive)
    }

    /// The regions that should have the chunk's committed bytes, and do not.
    pub fn behind<'a>(
        &'a self,
        chunk: &'a pb::Chunk,
        bad: &'a Bad,
    ) -> impl Iterator<Item = &'a str> {
        let has_bytes = match chunk.state() {
            ChunkState::Open => guard!(STATUS_OMITS_OPEN_CHUNKS, chunk.committed_len > 0),
            state => state == ChunkState::Sealed && chunk.committed_len > 0,
        };
        self.policy.copies.iter().map(String::as_str).filter(move |region| {
            let there =
                self.shards(chunk, bad).good_stored().filter(|one| self.region_of(one) == *region);
            has_bytes && distinct(chunk, there) < data_shards(chunk)
        })
    }

    /// Whether the chunk is not as its policy wants it.
    pub fn is_unsettled(&self, chunk: &pb::Chunk, bad: &Bad) -> bool {
        self.is_below_policy(chunk)
            || self.behind(chunk, bad).next().is_some()
            || chunk
                .copies
                .iter()
                .any(|copy| !self.stays(copy, bad) || !self.is_wanted(chunk, copy, bad))
    }

    /// Whether the policy needs this copy: its region gets copies, and does not have the shard
    /// otherwise.
    fn is_wanted(&self, chunk: &pb::Chunk, copy: &Replica, bad: &Bad) -> bool {
        let region = self.region_of(copy);
        let is_twin = |other: &Replica| {
            (other.shard == copy.shard || data_shards(chunk) == 1)
                && self.region_of(other) == region
                && self.stays(other, bad)
        };
        self.policy.copies.iter().any(|wanted| wanted == region)
            && !chunk.stored().filter(|other| *other != copy).any(is_twin)
    }

    /// A copy that should take the place of its shard's replica: the replica is lost or misplaced,
    /// and the copy lies where the policy wants a replica and no copy. So a class moves to the
    /// region of its copies without moving bytes.
    pub(super) fn heir(&self, chunk: &pb::Chunk, bad: &Bad) -> Option<Replica> {
        let parity = chunk.layout?.parity as usize;
        let fits = |one: &Replica| {
            let others = chunk.replicas.iter().filter(|other| other.shard != one.shard);
            let others = servers_of(others.filter(|other| is_good(other, self.servers, bad)));
            let region = self.region_of(one);
            self.stays(one, bad) && self.allows(region, self.count_in(region, &others) + 1, parity)
        };
        let is_heir = |copy: &&Replica| {
            fits(copy)
                && self.answers(copy)
                && !self.is_wanted(chunk, copy, bad)
                && !chunk
                    .replicas
                    .iter()
                    .any(|replica| replica.shard == copy.shard && fits(replica))
        };
        chunk.copies.iter().find(is_heir).copied()
    }

    /// The step for a chunk whose repair finds no server but those of its copies. The set comes
    /// first.
    pub(super) fn make_way(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Option<Repair> {
        self.shards(chunk, bad).sources()?;
        let settled = self.shards(chunk, bad).settled();
        let is_heir = |copy: &&Replica| {
            !settled.contains(&copy.shard) && self.stays(copy, bad) && self.answers(copy)
        };
        if let Some(copy) = chunk.copies.iter().find(is_heir) {
            return Some(Repair::Promote(*copy));
        }
        // Only if the set can be repaired without the copy.
        chunk.copies.iter().find_map(|copy| {
            let mut without = chunk.clone();
            without.copies.retain(|other| other != copy);
            matches!(plan(&without, self.servers, bad, seed), Repair::Rebuild { .. })
                .then_some(Repair::Discard(*copy))
        })
    }

    /// The step for a chunk with a whole set: a copy that a region lacks, or else the end of one
    /// that is not wanted. A good copy stays until all wanted ones are whole.
    pub(super) fn plan_copies(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Option<Repair> {
        let is_behind = self.behind(chunk, bad).next().is_some();
        if chunk.state() != ChunkState::Sealed || chunk.committed_len == 0 {
            return is_behind.then_some(Repair::SealToCopy);
        }
        let mut regions = self.policy.copies.iter();
        regions.find_map(|region| self.copy_into(region, chunk, bad, seed)).or_else(|| {
            let may_go = |copy: &&Replica| {
                let stands_in = is_behind && is_good(copy, self.servers, bad);
                !self.is_wanted(chunk, copy, bad) && !stands_in
            };
            let set_answers = chunk.replicas.iter().all(|replica| self.answers(replica));
            chunk.copies.iter().filter(|_| set_answers).find(may_go).copied().map(Repair::Discard)
        })
    }

    fn copy_into(&self, region: &str, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Option<Repair> {
        let is_there = |one: &&Replica| self.region_of(one) == region;
        let there = chunk.stored().filter(is_there).filter(|one| self.stays(one, bad));
        if distinct(chunk, there.clone()) >= data_shards(chunk) {
            return None;
        }
        let shard =
            (0..chunk.layout?.data).find(|shard| there.clone().all(|one| one.shard != *shard))?;
        let old = chunk.copies.iter().filter(is_there).find(|copy| copy.shard == shard);
        // The server of a bad copy can take the new one.
        let beside = servers_of(chunk.stored().filter(|one| Some(*one) != old));
        let length = Layout::try_from(&chunk.layout?).ok()?.shard_len(chunk.committed_len);
        let target = self.wish.kinds().find_map(|kind| {
            let candidates = self.candidates((kind, false), |server| self.region(server) == region);
            choose_one(&candidates, &beside, length, seed).ok()
        })?;
        let sources = self.nearest(chunk, self.shards(chunk, bad).sources()?, target);
        Some(Repair::Copy { shard, old: old.map(|old| Generation(old.r#gen)), target, sources })
    }
}
