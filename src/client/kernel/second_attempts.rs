//! Prepares the kernel's second attempt of a call, so that it needs no stand-in (invariant S13).
//!
//! The kernel repeats a call only once, so a stand-in in the second attempt would fail the call. But
//! a mount that cannot see system calls never knows that a lookup belongs to that attempt: the kernel
//! may have ended the call by itself, and the thread may be renaming a file by now. So the mount
//! delays ESTALE until the kernel can use no former name of what the path leads to. A rename must then
//! look its source up, which the mount sees.

use super::promises::Name;
use super::view::CachedName;
use super::{Call, Frontend};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::now;
use mooseng_core::{guard, mark, shrunk};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Longest delay of ESTALE. The second attempt is safe after any delay, but it may fail.
const PREPARED_WITHIN: Duration = Duration::from_secs(4);
/// An expiry takes less than this, unless its directory is locked. The failed call itself may hold that
/// lock, so the mount waits longer only for a request that it sees.
const EXPIRED_WITHIN: Duration = Duration::from_millis(300);
/// Longest wait for such a request, or for the end of a time to live.
const LAPSE_WAIT: Duration = Duration::from_secs(2);
/// Longest wait for other names if the path has not changed so far, or the call blocks a directory.
const PRECAUTION_WAIT: Duration = Duration::from_millis(20);
/// For this long after the wait, the kernel caches no names beside those that the call will look up.
const ATTEMPT_ENDS_WITHIN: Duration = Duration::from_millis(500);
/// Most directories whose names are expired at the same time. Each needs a thread.
const DIRECTORIES_AT_ONCE: usize = 4;

/// What has happened to a name in a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Unchanged,
    Removed,
    /// It leads to another regular file.
    Replaced,
    /// It leads to another inode of any other type, through which a path may go on.
    Redirected,
}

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
        let prepared = async {
            if let Some(unknown) = self.unknown_names.get()
                && guard!(SECOND_ATTEMPT_MEETS_UNKNOWN_NAME, true)
            {
                unknown.await_end_within(EXPIRED_WITHIN).await;
            }

            let paths = self.view.names_of(call.ino).into_iter().map(|name| {
                let path = self.path_to(Component { name, ino: call.ino });
                self.follow_path(call, path)
            });
            let fates = Vec::from_iter(join_all(paths).await.into_iter().flatten());
            if guard!(SECOND_LOOKUP_GETS_STAND_IN, true) {
                self.expire_other_names(call, &fates).await;
            }
        };
        _ = timeout(PREPARED_WITHIN, prepared).await;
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

    /// Follows a path at the masters, and expires the former names of what it leads to. Returns the
    /// directories of its last name and of each changed one.
    async fn follow_path(&self, call: Call, path: Vec<Component>) -> Vec<(InodeId, Fate)> {
        let mut fates = Vec::new();
        let mut successor = None;
        for Component { name: (dir, name), ino } in path {
            // The call may have begun inside a replaced directory, so both it and its successor count.
            for dir in [Some(dir), successor.take()].into_iter().flatten() {
                let Ok(found) = self.client.lookup_now(dir, &name).await else {
                    fates.push((dir, Fate::Removed));
                    continue;
                };

                if found.inode != ino.get() {
                    let is_file = found.kind() == FileKind::Regular;
                    fates.push((dir, if is_file { Fate::Replaced } else { Fate::Redirected }));
                    let is_directory = found.kind() == FileKind::Directory;
                    successor = is_directory.then_some(InodeId(found.inode)).or(successor);
                } else if ino == call.ino {
                    fates.push((dir, Fate::Unchanged));
                }
                self.expire_former_names((dir, &name), &found).await;
            }
        }
        fates
    }

    /// Waits until the kernel cannot use the former names of the inode that a name leads to.
    async fn expire_former_names(&self, name: (InodeId, &[u8]), attr: &Attr) {
        let former = self.without_true_links(attr, self.former_names(name, attr)).await;
        let dirs = Vec::from_iter(former.iter().map(|(dir, _)| *dir));
        let mut expired = pin!(self.expire_names(attr, former, None));

        let deadline = now() + LAPSE_WAIT;
        while timeout(EXPIRED_WITHIN, &mut expired).await.is_err()
            && now() < deadline
            && dirs.iter().any(|dir| self.revoker.is_blocked(*dir))
        {}
    }

    /// Expires the names of files that the second attempt may find although the path did not lead to
    /// them. A neighbour may replace the file next. And if the path has changed, the attempt may go on
    /// anywhere, through a symbolic link or below the inode that got ESTALE.
    async fn expire_other_names(&self, call: Call, fates: &[(InodeId, Fate)]) {
        let near = BTreeSet::from_iter(fates.iter().map(|(dir, _)| *dir));
        let has_changed = fates.iter().any(|(_, fate)| *fate != Fate::Unchanged);
        let lapse = self.lapse_of_neighbours(call, fates);
        let wait =
            if has_changed && !call.locks_directory() { EXPIRED_WITHIN } else { PRECAUTION_WAIT };
        for dir in &near {
            self.revoker.promises.lock().suspend(*dir, now() + lapse + wait + ATTEMPT_ENDS_WITHIN);
        }
        if !lapse.is_zero() {
            sleep(lapse).await;
        }

        let is_anywhere = guard!(REPEATED_WALK_GETS_STAND_IN, has_changed);
        let mut names = self.view.unexpired_names(|dir| is_anywhere || near.contains(&dir));
        if !fates.iter().any(|(_, fate)| matches!(fate, Fate::Removed | Fate::Redirected)) {
            // A file may be replaced many times a second, and late answers elsewhere would delay each call.
            names.retain(|it| near.contains(&it.name.0) || !self.revoker.may_be_renewed(it));
        }
        let mut by_directory = CachedName::by_directory(names);
        let is_own = |dir| call.locks_directory() && dir == call.ino;
        by_directory.retain(|dir, _| !is_own(*dir) && !self.revoker.is_blocked(*dir));

        // The wait may end before the last directory, so the nearest ones come first.
        let mut directories = Vec::from_iter(by_directory);
        directories.sort_by_key(|(dir, _)| !near.contains(dir));
        let expired = stream::iter(directories)
            .for_each_concurrent(shrunk!(DIRECTORIES_AT_ONCE), |(dir, names)| {
                self.revoker.expire_in(dir, names)
            });
        _ = timeout(wait, expired).await;
    }

    /// How long the names beside a replaced one take to run out, if the kernel cannot expire them.
    fn lapse_of_neighbours(&self, call: Call, fates: &[(InodeId, Fate)]) -> Duration {
        if self.revoker.expiry().is_some() || call.locks_directory() {
            return Duration::ZERO;
        }

        let is_replaced =
            |dir| [Fate::Replaced, Fate::Redirected].iter().any(|it| fates.contains(&(dir, *it)));
        let neighbours = self.view.unexpired_names(is_replaced);
        let others = neighbours.iter().filter(|cached| cached.ino != call.ino);
        let last = others.map(|cached| cached.times.usable_until).max().unwrap_or_default();
        (last + Duration::from_millis(1)).since(now()).min(LAPSE_WAIT)
    }
}
