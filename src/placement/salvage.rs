//! The last resort for a chunk with too few good replicas: its damaged ones may have their bad
//! blocks at different places.

use super::regions::Regions;
use super::repair::{Bad, Repair, Shards, plan};
use mooseng_core::{guard, pb};

impl Regions<'_> {
    /// The step that builds one damaged or missing replica from all replicas, also the damaged ones.
    pub fn salvage(&self, chunk: &pb::Chunk, bad: &Bad, seed: u64) -> Repair {
        let all = Shards { chunk, servers: self.servers, bad: &Bad::new() }.sources();
        let damaged = chunk.replicas.iter().find(|it| bad.contains(&it.key()));
        let (Some(sources), Some(damaged)) = (all, damaged) else { return Repair::Blocked };
        match plan(chunk, self.servers, &Bad::from([damaged.key()]), seed) {
            Repair::Rebuild { shard, old, target, .. } => {
                Repair::Rebuild { shard, old, target, sources }
            }
            // The damaged replica is needed itself. Its read may have failed only once, so a shard
            // that is missing may still be built from it.
            _ => match plan(chunk, self.servers, &Bad::new(), seed) {
                step @ Repair::Rebuild { .. } if guard!(LAST_COPY_NOT_SALVAGED, true) => step,
                _ => Repair::Blocked,
            },
        }
    }
}
