//! Recalls inodes that other mounts hold (invariant G1). When the masters refuse an operation or
//! query on such an inode, the client asks the leader to recall the lease, and then retries.

use super::Masters;
use mooseng_core::backoff::Backoff;
use mooseng_core::{pb, seam, shrunk};
use mooseng_wire::calls;
use std::time::Duration;

/// Most inodes that one call names.
const INODES_MAX: usize = 1024;
/// Deadline of one call. The leader answers after 250 ms at the latest.
const ANSWER_TIME: Duration = Duration::from_secs(2);

impl Masters {
    /// Asks the leader to recall these inodes. Returns when their holders have given them back, or
    /// after a short while. Either way the caller retries its operation or query.
    pub async fn recall(&self, mut inodes: Vec<u64>) {
        inodes.truncate(shrunk!(INODES_MAX));
        let request = pb::RecallRequest { session: self.session().get(), inodes };
        let answer = self.call::<calls::Recall>(&request, seam::now() + ANSWER_TIME).await;
        // Without an answer, or if this mount's session is over, the caller must not repeat its
        // operation at once.
        if answer.is_err() || answer.is_ok_and(|reply| reply.errno != 0) {
            Backoff::constant(self.limits.retry_pause).with_jitter().wait().await;
        }
    }
}
