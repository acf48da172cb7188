//! Stores whole stripes as m+1 copies while too few chunkservers run for k+m shards. The copies
//! survive the same number of failures, and the mover encodes them later.

use super::{Key, Placed, Writers};
use mooseng_chunks::encode::{Rope, partial_layout};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::{mark, seam};
use std::sync::Arc;

impl Writers {
    /// Appends runs (offset and bytes) to chunks of this layout, or to copies that are as durable.
    /// If it is k+m with k > 1, the runs must be whole stripes. Returns when all servers have
    /// acknowledged the bytes. With `sync` the last append also syncs its chunk. The caller must pass
    /// each placement to [`Writers::release`] in the end.
    pub async fn place(
        self: &Arc<Writers>,
        file: InodeId,
        (class, volume): (u32, u64),
        layout: Layout,
        runs: Vec<(u64, Rope)>,
        sync: bool,
    ) -> Result<Vec<Placed>, Errno> {
        if layout.is_copies() || runs.is_empty() {
            return self.place_as(file, (class, volume), layout, runs, sync).await;
        }

        let key = Key { class, volume, layout };
        let copies = partial_layout(layout);
        let mut backoff = self.limits.backoff().within(self.limits.operation_deadline);
        loop {
            if self.uncoded_until.lock().get(&key).is_none_or(|until| *until <= seam::now()) {
                match self.place_as(file, (class, volume), layout, runs.clone(), sync).await {
                    Err(Errno::EAGAIN) => {}
                    placed => return placed,
                }
                let until = seam::now() + self.limits.server_suspect;
                self.uncoded_until.lock().insert(key, until);
            }

            mark!("stripes stored as copies");
            let placed = self.place_as(file, (class, volume), copies, runs.clone(), sync).await?;
            // The masters open a chunk with fewer copies if further servers are missing.
            let short = placed.iter().filter(|part| part.chunk.sites().len() < copies.shards());
            let short = Vec::from_iter(short.map(|part| part.chunk.id));
            if short.is_empty() {
                return Ok(placed);
            }
            self.retire_if(|chunk| short.contains(&chunk.id));
            placed.iter().for_each(|part| self.release(part));
            self.uncoded_until.lock().remove(&key);
            if !backoff.wait().await {
                return Err(Errno::ENOSPC);
            }
        }
    }
}
