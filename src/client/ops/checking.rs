//! Finds out whether the chunkservers can deliver a file now. A read does not tell: it succeeds from
//! the caches, and otherwise waits for minutes.

use crate::Client;
use crate::cause::Cause;
use crate::chunks::fetch::ReadError;
use crate::masters::throttle::Use;
use bytes::Bytes;
use futures_util::future::try_join_all;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, InodeId};
use mooseng_core::pb::{self, admin_answer::Answer, extent::Source};
use mooseng_core::posix::clip;
use mooseng_core::shrunk;
use std::time::Duration;

/// One call checks at most so many stored bytes.
const CHECKED_BYTES: u64 = 4 << 20;
/// A chunkserver gets this time to restart.
const PATIENCE: Duration = Duration::from_secs(15);
/// The bytes are looked for so often while they move.
const ATTEMPTS_MAX: usize = 8;

impl Client {
    /// Reads the next stored bytes from this offset on, bypassing all caches. Returns the value of
    /// [`CHECK`](mooseng_core::posix::xattrs::CHECK), or EIO if the bytes cannot be read.
    pub async fn check_bytes(&self, ino: InodeId, from: u64) -> Result<Bytes, Errno> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(Answer::File(page)) = self.file_info(ino, from, usize::MAX).await?.answer
            else {
                return Err(Cause::Unreadable.into());
            };
            let extents = first_bytes(&page.extents, from);
            self.fetcher.learn(&page.chunks);
            self.masters.throttle.pay(Use::Read, extents.iter().map(stored_bytes).sum()).await;

            let checks = extents.iter().filter_map(|extent| match &extent.source {
                Some(Source::Chunk(at)) => {
                    Some(self.fetcher.check(ChunkId(at.chunk), at.off, extent.len, PATIENCE))
                }
                _ => None,
            });
            match try_join_all(checks).await {
                Ok(_) => {
                    let next = extents.last().map(|last| (last.file_off + last.len).to_string());
                    return Ok(next.unwrap_or_default().into());
                }
                Err(ReadError::Stale) => {}
                Err(ReadError::Failed) => break,
            }
        }
        Err(Cause::Unreadable.into())
    }
}

fn stored_bytes(extent: &pb::Extent) -> u64 {
    extent.source.as_ref().map_or(0, |_| extent.len)
}

/// The parts of the extents from this offset on that one call checks.
fn first_bytes(extents: &[pb::Extent], from: u64) -> Vec<pb::Extent> {
    let mut room = shrunk!(CHECKED_BYTES, 16 << 10);
    let mut parts = Vec::new();
    for extent in extents.iter().filter(|extent| extent.file_off + extent.len > from) {
        let start = extent.file_off.max(from);
        let most = extent.source.as_ref().map_or(u64::MAX, |_| room);
        let part = clip(extent, start, start.saturating_add(most));
        room -= stored_bytes(&part);
        parts.push(part);
        if room == 0 {
            break;
        }
    }
    parts
}
