//! Gets shares for a mount that is far from the leader (invariant S8).
//!
//! The nearest master answers such a mount, and only the leader can grant a share. So the client
//! afterwards asks the leader about the same inodes, while no program waits. It leaves out those
//! that have changed lately: their writers would wait for the long way of each notice.

use crate::Client;
use crate::cache::validity::Fact;
use futures_util::future::join_all;
use mooseng_core::ids::InodeId;
use mooseng_core::{seam, shrunk};
use std::sync::Weak;
use std::time::Duration;

/// An inode counts as busy for this long after a change.
const BUSY_FOR: Duration = Duration::from_secs(10);
/// Inodes that the client asks about at a time. They take two of the four calls that may be under
/// way to the leader.
const ASKED_AT_ONCE: usize = 128;
/// The client gathers inodes for this long, so that they share calls.
const GATHERED_FOR: Duration = Duration::from_millis(100);

/// Runs until the client is closed.
pub(crate) async fn run(client: Weak<Client>) {
    let Some(cache) = client.upgrade().map(|client| client.cache.clone()) else { return };
    loop {
        cache.timed.followers.any_unshared().await;
        tokio::time::sleep(GATHERED_FOR).await;
        let Some(client) = client.upgrade() else { return };
        for some in cache.timed.followers.take_unshared().chunks(shrunk!(ASKED_AT_ONCE)) {
            let wanted = some.iter().filter(|ino| client.wants_share(**ino));
            join_all(wanted.map(|ino| client.loader.getattr_fresh(*ino))).await;
        }
    }
}

impl Client {
    fn wants_share(&self, ino: InodeId) -> bool {
        let Some(inode) = self.cache.table.peek(ino) else { return false };
        let state = inode.lock();
        let busy_from = self.masters.clock.now_ns() - BUSY_FOR.as_nanos() as i64;
        let is_quiet = state.attr.is_some_and(|attr| attr.ctime_ns < busy_from);
        is_quiet
            && !state.reasons(Fact::Attributes).is_current(seam::now())
            && self.cache.shares.are_granted()
    }
}
