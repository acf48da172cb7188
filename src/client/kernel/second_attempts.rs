//! Prepares the kernel's second attempt of a call, so that it needs no stand-in (invariant S13).
//!
//! The kernel repeats a call only once, so a stand-in in the second attempt would fail the call. But
//! a mount that cannot see system calls never knows that a lookup belongs to that attempt: the kernel
//! may have ended the call by itself, and the thread may be renaming a file by now. So the mount
//! delays ESTALE until the kernel can use no former name of what the path leads to. A rename must then
//! look its source up, which the mount sees.

use super::promises::Name;
use super::{Call, Frontend};
use futures_util::future::join_all;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::{Mono, now};
use mooseng_core::{guard, mark};
use std::time::Duration;
use tokio::time::timeout;

/// Longest delay of ESTALE. The second attempt is safe after any delay, but it may fail.
const PREPARED_WITHIN: Duration = Duration::from_secs(4);
/// Longest wait for the expiry of names that the second attempt is likely to meet.
const EXPIRY_WAIT: Duration = Duration::from_secs(2);
/// The same for the names beside a file that has not been replaced so far.
const PRECAUTION_WAIT: Duration = Duration::from_millis(20);

/// A name in a path, and the inode that the kernel has got for it.
struct Component {
    name: Name,
    ino: InodeId,
}

impl Frontend {
    /// Must be awaited with the result of each request that may have a path, before the kernel gets it.
    pub async fn prepare_retry<T>(
        &self,
        call: Call,
        outcome: Result<T, Errno>,
    ) -> Result<T, Errno> {
        if matches!(outcome, Err(Errno::ESTALE)) && call.handle.is_none() {
            // The box keeps the futures of requests small.
            Box::pin(self.prepare_second_attempt(call)).await;
        }
        outcome
    }

    async fn prepare_second_attempt(&self, call: Call) {
        let is_visible = self.cache.is_rename_target(call.caller.thread, b"").await.is_some();
        if !guard!(REPEATED_CALL_GETS_STAND_IN, !is_visible) {
            return;
        }

        mark!("second attempt prepared");
        let paths = self.view.names_of(call.ino).into_iter().map(|name| {
            let path = self.path_to(Component { name, ino: call.ino });
            self.clear_path(call, path)
        });
        _ = timeout(PREPARED_WITHIN, join_all(paths)).await;
        self.callers.retry_begins(call);
    }

    /// The components from the root to this one, as far as the kernel has cached them.
    fn path_to(&self, last: Component) -> Vec<Component> {
        let parent = |child: &Component| {
            let ino = child.name.0;
            Some(Component { name: self.view.name_of(ino)?, ino })
        };
        let way_up = std::iter::successors(Some(last), parent).take(super::calls::DEPTH_MAX);
        let mut path = Vec::from_iter(way_up);
        path.reverse();
        path
    }

    /// Follows a path at the masters, and expires the names that could make the second attempt fail.
    async fn clear_path(&self, call: Call, path: Vec<Component>) {
        let mut successor = None;
        for Component { name: (dir, name), ino } in path {
            let is_last = ino == call.ino;
            if !guard!(REPEATED_WALK_GETS_STAND_IN, true) && !is_last {
                continue;
            }

            // The call may have begun inside a replaced directory, so both it and its successor count.
            for dir in [Some(dir), successor.take()].into_iter().flatten() {
                let found = self.client.lookup_now(dir, &name).await.ok();
                let replacement = found.filter(|found| found.inode != ino.get());
                let name = (dir, name.clone());
                let neighbours = async {
                    if is_last || replacement.is_some() {
                        self.expire_neighbours(call, &name, replacement.is_some()).await;
                    }
                };
                tokio::join!(biased; self.expire_former_names(call, &name, found), neighbours);

                let new_dir = replacement.filter(|found| found.kind() == FileKind::Directory);
                successor = new_dir.map(|found| InodeId(found.inode)).or(successor);
            }
        }
    }

    /// Waits until the kernel cannot use the former names of the inode that a name leads to.
    async fn expire_former_names(&self, call: Call, (dir, name): &Name, found: Option<Attr>) {
        let Some(attr) = found else { return };
        let former = self.former_names((*dir, name), &attr);
        let former = self.without_true_links(&attr, former).await;

        let ino = InodeId(attr.inode);
        let Some(lapse) = former.iter().map(|name| self.usable_until(ino, name)).max() else {
            return;
        };
        // Only a thread with a number is known to have begun its call after a lapse.
        let wait = if call.caller.thread == 0 { EXPIRY_WAIT } else { wait_until(lapse) };
        _ = timeout(wait, self.expire_names(&attr, former, None)).await;
    }

    /// Waits until the kernel cannot use the other names in a directory, because one of their files
    /// may take this name next. The wait is short unless the name's own file `is_replaced` already.
    async fn expire_neighbours(&self, call: Call, name: &Name, is_replaced: bool) {
        // Without a thread's number, the mount cannot tell which names the caller has looked up.
        if !guard!(SECOND_LOOKUP_GETS_STAND_IN, call.caller.thread != 0) {
            return;
        }

        let dir = name.0;
        let inodes = self.revoker.promises.lock().cached_names.suspend_in(dir, now());

        let mut names = Vec::from_iter(inodes.iter().flat_map(|ino| self.view.names_in(*ino, dir)));
        names.retain(|it| it.name != *name && now() <= self.usable_until(it.ino, &it.name));
        let lapses = names.iter().map(|it| self.usable_until(it.ino, &it.name));
        let Some(lapse) = lapses.max() else { return };

        let wait = if is_replaced { wait_until(lapse) } else { PRECAUTION_WAIT };
        let (view, revoker) = (self.view.clone(), self.revoker.clone());
        let expiry = self.client.runtime.spawn(async move {
            let is_expired = revoker.expire_in(dir, &names).await;
            names.iter().filter(|_| is_expired).for_each(|name| view.has_expired(name));
            is_expired
        });
        // An old kernel cannot expire names, so they must run out.
        let expired = async {
            if !expiry.await.unwrap_or(false) && is_replaced {
                std::future::pending::<()>().await;
            }
        };
        _ = timeout(wait, expired).await;
    }

    /// Until when the kernel may use this name of an inode without a lookup.
    pub(super) fn usable_until(&self, ino: InodeId, name: &Name) -> Mono {
        let promised = self.revoker.entered().name_until(name);
        promised.max(self.view.timed(ino, name).until)
    }
}

/// The wait that ends just after this time.
fn wait_until(lapse: Mono) -> Duration {
    (lapse.since(now()) + Duration::from_millis(1)).min(EXPIRY_WAIT)
}
