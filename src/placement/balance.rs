//! Which replicas move so that the servers of a region are equally full (rule U4).

use super::regions::{Regions, servers_of};
use super::repair::{Bad, Repair};
use crate::ids::ServerId;
use crate::pb;

/// Moves begin when a server or a disk is this much fuller than another, in millionths.
pub const BEGIN_PPM: u64 = 50_000;
/// They end at this difference.
pub const END_PPM: u64 = 20_000;

/// How full a server is, or several together; bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fill {
    /// In use, by replicas or by anything else on the disks.
    pub used: u64,
    /// The size of the disks.
    pub total: u64,
}

impl Fill {
    /// All of these together.
    pub fn sum(all: impl Iterator<Item = Fill>) -> Fill {
        all.fold(Fill::default(), |sum, one| Fill {
            used: sum.used.saturating_add(one.used),
            total: sum.total.saturating_add(one.total),
        })
    }

    /// The part that is used, in millionths.
    pub fn ppm(self) -> u64 {
        (u128::from(self.used) * 1_000_000 / u128::from(self.total.max(1))) as u64
    }

    /// The bytes that would be in use if the server were as full as `mean`.
    pub fn share_of(self, mean: Fill) -> u64 {
        (u128::from(self.total) * u128::from(mean.used) / u128::from(mean.total.max(1))) as u64
    }
}

impl Regions<'_> {
    /// The step that moves a replica or copy of a sealed chunk to `target`. `None` if the chunk would then share more
    /// failure domains, or if the server cannot take `length` bytes of it.
    pub fn shift(
        &self,
        (chunk, bad): (&pb::Chunk, &Bad),
        (moved, length): (&pb::Replica, u64),
        target: ServerId,
    ) -> Option<Repair> {
        let others = self.shards(chunk, bad).others(moved.shard);
        let shared = |server| self.domains.shared(server, &others);
        let crowds = shared(target) > shared(ServerId(moved.server));
        let fits = self.servers.get(&target)?.offer(target, self.wish.kind, false).can_take(length)
            && !servers_of(chunk.stored()).contains(&target)
            && !crate::guard!(BALANCE_CROWDS_RACK, crowds);
        self.moving(chunk, bad, moved, fits.then_some(target)?)
    }
}
