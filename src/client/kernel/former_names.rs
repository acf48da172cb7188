//! Makes sure that the masters decide each rename (invariant S13).
//!
//! The kernel looks up the source of a rename, or takes it from its cache, and then looks up the
//! target. If both lead to one inode, it reports success without a request. That happens when
//! another mount has just done the same rename. So the lookup of a target never finds an inode that
//! the kernel may still know by a former name. It finds a *stand-in*, whose number no file has, and
//! the kernel sends the rename.
//!
//! A lookup does not say what it is for. If the mount cannot see the caller's system call, it first
//! has the kernel expire the former name. That needs the directory's lock, and so proves that no
//! rename is between its two lookups. Otherwise the caller gets the stand-in. Any other use of
//! that fails with ESTALE, and the kernel repeats the call. It does so only once, so the lookup that
//! is known to repeat a call gets the real inode.

use super::calls::Repeat;
use super::promises::Name;
use super::{Cacheable, Call, Frontend};
use futures_util::FutureExt;
use futures_util::future::join_all;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::Attr;
use mooseng_core::seam::{Mono, now};
use mooseng_core::{guard, mark};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The numbers of stand-ins begin here, far above those of files and below those of snapshots.
const FIRST_STAND_IN: u64 = 1 << 62;
/// How long the kernel may cache the attributes of a stand-in that only a rename uses.
const RENAME_TTL: Duration = Duration::from_secs(60);
/// A first attempt waits so long for an expiry. It often holds the lock itself, and can be repeated.
const FIRST_WAIT: Duration = Duration::from_millis(10);
/// The wait of a second attempt, and of a request about a stand-in.
const LAST_WAIT: Duration = Duration::from_millis(500);
/// A lookup that repeats a call waits at most so long for the time to live of a former name to end.
const LAPSE_WAIT: Duration = Duration::from_secs(2);

/// The stand-ins of one mount.
#[derive(Default)]
pub(super) struct StandIns {
    count: AtomicU64,
    /// Has a receiver for each expiry of a former name that is under way.
    expiries: watch::Sender<()>,
}

impl StandIns {
    /// Whether the kernel has ever got one.
    pub(super) fn was_any_given(&self) -> bool {
        self.count.load(Relaxed) > 0
    }
}

/// Whether this is the number of a stand-in.
pub fn is_stand_in(ino: InodeId) -> bool {
    (FIRST_STAND_IN..2 * FIRST_STAND_IN).contains(&ino.get())
}

impl Frontend {
    /// The names by which a rename may hold this inode, if this lookup finds it, and the kernel has
    /// got the rename's source since this time.
    pub(super) fn former_names(
        &self,
        call: Call,
        name: &[u8],
        attr: &Attr,
        since: Mono,
    ) -> Vec<Name> {
        match guard!(RENAME_WINS_TWICE, !InodeId(attr.inode).is_past()) {
            true => self.view.former_names(attr, (call.ino, name), since),
            false => Vec::new(),
        }
    }

    /// The answer to a lookup that must not find this inode; `None` if it may.
    pub(super) async fn stand_in_for(
        &self,
        call: Call,
        name: &[u8],
        attr: &Attr,
        mut former: Vec<Name>,
        repeat: Option<Repeat>,
    ) -> Option<Cacheable> {
        let is_target = self.cache.is_rename_target(call.caller.thread, name).await;
        let mut wait = FIRST_WAIT;
        // A second stand-in would fail a repeated call. But what looks like one may be the thread's
        // next call, so the names still count that the kernel could use when the attempt began.
        if is_target.is_none()
            && let Some(since) = self.callers.repeats_since(call, attr.kind())
        {
            let recent = self.former_names(call, name, attr, since);
            let promises = self.revoker.entered();
            let is_promised =
                |name: &Name| promises.names.get(name).is_some_and(|it| it.until >= since);
            former.retain(|name| recent.contains(name) || is_promised(name));
            wait = LAST_WAIT;
        }
        if attr.has_hard_links() {
            former = self.without_true_links(attr, former, is_target).await;
        }
        if former.is_empty() {
            return None;
        }

        tracing::trace!(
            attr.inode,
            ?former,
            is_repeat = repeat.is_some(),
            "inode has former names"
        );
        let times = self.view.times_of(InodeId(attr.inode), &former);
        let expired = self.expire_names(attr, former, is_target);
        let is_repeat = repeat.is_some_and(|it| !it.may_hold(attr.kind(), times.given));
        if is_target.is_none() && guard!(REPEATED_CALL_GETS_STAND_IN, is_repeat) {
            mark!("repeated call finds a renamed inode");
            // If the kernel had cached the name, it asks again, which looks like the thread's next
            // call. So no call may use the former names by then.
            let lapse = times.timed_until.since(now()) + Duration::from_millis(1);
            _ = timeout(lapse.min(LAPSE_WAIT), expired).await;
            self.callers.has_not_renamed(call.caller.thread);
            return None;
        }

        let ttl = match is_target {
            Some(false) => return None,
            Some(true) => RENAME_TTL,
            None => {
                timeout(wait, expired).await.err()?;
                Duration::ZERO
            }
        };
        mark!("lookup answered with a stand-in");
        let inode = FIRST_STAND_IN + self.stand_ins.count.fetch_add(1, Relaxed);
        let attr = Attr { inode, has_acl: None, ..*attr };
        self.names(InodeId(inode));
        self.view.gives(&attr, (call.ino, name));
        Some(Cacheable { attr, ttl, name_ttl: Duration::ZERO })
    }

    /// Leaves out the names that still lead to the file. A rename between them changes nothing.
    async fn without_true_links(
        &self,
        attr: &Attr,
        names: Vec<Name>,
        is_target: Option<bool>,
    ) -> Vec<Name> {
        let mut former = Vec::new();
        // A call that is no rename needs no answer, and the names stay in doubt.
        for (dir, name) in names.into_iter().filter(|_| is_target != Some(false)) {
            match self.client.lookup_now(dir, &name).await {
                Ok(found) if found.inode == attr.inode => self.view.gives(&found, (dir, &name)),
                _ => former.push((dir, name)),
            }
        }
        former
    }

    /// Begins to expire names of an inode, and returns the wait for that. If the system call
    /// is known, no caller waits, and this skips the names whose expiry has begun.
    fn expire_names(
        &self,
        attr: &Attr,
        mut names: Vec<Name>,
        is_target: Option<bool>,
    ) -> impl Future<Output = ()> + use<> {
        let ino = InodeId(attr.inode);
        let may_be_links = attr.has_hard_links() && is_target == Some(false);
        names.retain(|name| self.view.begin_expiry(ino, name) || is_target.is_none());
        let tasks = Vec::from_iter(names.into_iter().map(|name| {
            let is_replaced = self.given_as(&name).is_some_and(|other| other != ino);
            let (view, revoker) = (self.view.clone(), self.revoker.clone());
            let under_way = self.stand_ins.expiries.subscribe();
            self.client.runtime.spawn(async move {
                if revoker.expire(&name, !may_be_links && !is_replaced).await || is_replaced {
                    view.end_expiry(ino, &name);
                }
                drop(under_way);
            })
        }));
        join_all(tasks).map(drop)
    }

    /// The real inode that the kernel has last got under this name, as far as that is known.
    fn given_as(&self, name: &Name) -> Option<InodeId> {
        let ino = self.client.cache.hint(name.0, &name.1)?.id;
        (self.view.latest_name(ino).as_ref() == Some(name)).then_some(ino)
    }

    /// Must be called before a request about this inode fails. If it is a stand-in, the second
    /// attempt then finds the real inode.
    pub(super) async fn await_expiries(&self, ino: InodeId) {
        if is_stand_in(ino) {
            // The box keeps the futures of requests small.
            _ = Box::pin(timeout(LAST_WAIT, self.withdraw(ino))).await;
        }
    }

    /// Waits until the former names have expired, and takes the stand-in's name from the kernel.
    /// Otherwise the kernel would look the name up twice, first to revalidate it. The second lookup
    /// cannot be told from the thread's next call, so it might get another stand-in.
    async fn withdraw(&self, stand_in: InodeId) {
        self.stand_ins.expiries.closed().await;

        let name = self.view.latest_name(stand_in).filter(|name| self.given_as(name).is_none());
        if let Some(name) = name.filter(|_| guard!(KERNEL_KEEPS_STAND_IN, true)) {
            self.revoker.drop_name(name).await;
        }
    }
}
