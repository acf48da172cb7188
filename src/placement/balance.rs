//! Which replicas move so that the servers of a region are equally full (invariant U4).

use super::regions::{Regions, servers_of};
use super::repair::{Bad, Repair};
use mooseng_core::ids::ServerId;
use mooseng_core::{guard, pb};

impl Regions<'_> {
    /// The step that moves a replica or copy of a sealed chunk to `target`. `None` if the chunk
    /// would then share more failure domains, or if the server cannot take `length` bytes of it.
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
            && !guard!(BALANCE_CROWDS_RACK, crowds);
        self.moving(chunk, bad, moved, fits.then_some(target)?)
    }
}
