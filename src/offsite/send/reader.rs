//! Reads bytes of files for a sender. A client waits out its whole deadline for each read from a dead
//! chunkserver; the sender waits for each server only once.

use bytes::Bytes;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::Extent;
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::{guard, mark};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A read that takes this long makes the sender ask the masters about its chunkservers.
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// A chunkserver gets this time to restart. After it, the copy lacks the bytes that only this server has,
/// and the next run tries them again.
const RESTART_TIME: Duration = Duration::from_secs(15);

pub struct Reader {
    client: Arc<Client>,
    /// When the sender first had to wait for each chunkserver.
    awaited_since: Mutex<BTreeMap<ServerId, Mono>>,
}

impl Reader {
    pub fn new(client: Arc<Client>) -> Reader {
        Reader { client, awaited_since: Mutex::default() }
    }

    /// As [`Client::read_extents`].
    pub async fn read(&self, extents: &[Extent]) -> Vec<Result<Vec<Bytes>, Errno>> {
        let mut results = vec![Err(Errno::EIO); extents.len()];
        let mut open = Vec::from_iter(0..extents.len());
        while !open.is_empty() {
            let wanted = Vec::from_iter(open.iter().map(|nth| extents[*nth].clone()));
            tokio::select! {
                biased;
                read = self.client.read_extents(&wanted) => {
                    open.drain(..).zip(read).for_each(|(nth, result)| results[nth] = result);
                }
                hopeless = self.hopeless(&wanted), if guard!(SENDER_WAITS_FOR_EACH_LOST_READ, true) => {
                    mark!("sender skips bytes of a dead chunkserver");
                    let mut hopeless = hopeless.into_iter();
                    open.retain(|_| hopeless.next() == Some(false));
                }
            }
        }
        results
    }

    /// Waits until some of the extents are not worth waiting for, and tells which.
    async fn hopeless(&self, extents: &[Extent]) -> Vec<bool> {
        if self.awaited_since.lock().is_empty() {
            tokio::time::sleep(POLL_PERIOD).await;
        }

        loop {
            let awaited = self.client.awaited_servers(extents).await;
            let hopeless = Vec::from_iter(awaited.iter().map(|servers| self.has_waited(servers)));
            if hopeless.contains(&true) {
                return hopeless;
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    /// Whether there are servers, and each has had its time to restart.
    fn has_waited(&self, servers: &[ServerId]) -> bool {
        let mut awaited_since = self.awaited_since.lock();
        let since = servers.iter().map(|id| *awaited_since.entry(*id).or_insert_with(seam::now));
        since.max().is_some_and(|since| seam::now() >= since + RESTART_TIME)
    }
}
