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
//! that fails with ESTALE, and the kernel repeats the call ([`super::second_attempts`]).

use super::calls::PossibleSources;
use super::promises::Name;
use super::view::CachedName;
use super::{Cacheable, Call, Frontend};
use futures_util::FutureExt;
use futures_util::future::{OptionFuture, join_all, join3};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::now;
use mooseng_core::{guard, mark};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;

/// The numbers of stand-ins begin here, far above those of files and below those of snapshots.
const FIRST_STAND_IN: u64 = 1 << 62;
/// How long the kernel may cache the attributes of a stand-in that only a rename uses.
const RENAME_TTL: Duration = Duration::from_secs(60);
/// A first attempt waits so long for an expiry. It often holds the lock itself, and can be repeated.
const FIRST_WAIT: Duration = Duration::from_millis(10);
/// The wait of a second attempt.
const LAST_WAIT: Duration = Duration::from_millis(500);
/// Longest time for which the expiry of an inode's surplus names goes on. The next one takes the rest.
const SURPLUS_WAIT: Duration = Duration::from_secs(3);

/// The stand-ins of one mount.
#[derive(Default)]
pub(super) struct StandIns {
    count: AtomicU64,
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
    /// The names by which a rename may hold this inode, if its target has this name.
    pub(super) fn former_names(&self, name: (InodeId, &[u8]), attr: &Attr) -> Vec<Name> {
        match guard!(RENAME_WINS_TWICE, !InodeId(attr.inode).is_past()) {
            true => self.view.former_names(attr, name),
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
    ) -> Option<Cacheable> {
        let is_target = self.cache.is_rename_target(call.caller.thread, name).await;
        if is_target.is_none()
            && let Some(sources) = self.callers.sources.of(call.caller.thread)
        {
            former.retain(|name| self.may_be_source(InodeId(attr.inode), name, &sources));
        }
        if is_target != Some(false) {
            former = self.without_true_links(attr, former).await;
        } else if attr.has_hard_links() {
            // A call that is no rename needs no answer, and the names stay in doubt.
            former.clear();
        }
        let earlier_rename = self.earlier_renames.end_in(call.ino);
        let has_unknown_name = self.may_hold_unknown_name(call.ino, InodeId(attr.inode));
        if former.is_empty() && earlier_rename.is_none() && !has_unknown_name {
            return None;
        }

        tracing::trace!(attr.inode, ?former, "inode has former names");
        let expired = self.expire_names(attr, former, is_target);
        let ruled_out = has_unknown_name.then(|| self.rule_out_unknown_source(call.ino));
        let is_safe =
            join3(expired, OptionFuture::from(earlier_rename), OptionFuture::from(ruled_out));
        match is_target {
            Some(false) => return None,
            Some(true) => {}
            None => {
                let is_last = self.callers.fails_by_stand_in(call, attr.kind());
                let mut wait = if is_last { LAST_WAIT } else { FIRST_WAIT };
                if let Some(unknown) = self.unknown_names.get().filter(|_| has_unknown_name) {
                    wait += unknown.patience(call.ino);
                }
                timeout(wait, is_safe).await.err()?;
            }
        }
        Some(self.new_stand_in((call.ino, name), attr, is_target.is_some()))
    }

    /// The answer that gives a name to a new stand-in for this inode.
    fn new_stand_in(&self, name: (InodeId, &[u8]), attr: &Attr, is_for_rename: bool) -> Cacheable {
        mark!("lookup answered with a stand-in");
        let inode = FIRST_STAND_IN + self.stand_ins.count.fetch_add(1, Relaxed);
        let attr = Attr { inode, has_acl: None, ..*attr };
        self.names(InodeId(inode));
        self.view.gives(&attr, name);

        let ttl = if is_for_rename { RENAME_TTL } else { Duration::ZERO };
        Cacheable { attr, ttl, name_ttl: Duration::ZERO }
    }

    fn may_be_source(&self, ino: InodeId, name: &Name, sources: &PossibleSources) -> bool {
        let is_usable = |cached: CachedName| sources.since <= cached.times.usable_until;
        let is_cached = self.view.cached(ino, name).is_some_and(is_usable);
        guard!(ENDED_WALK_TRUSTS_RENAME, sources.looked_up.contains(name))
            || guard!(ENDED_CALL_HIDES_CACHED_SOURCE, is_cached)
    }

    /// Leaves out the names that still lead to the file. A rename between them changes nothing.
    pub(super) async fn without_true_links(&self, attr: &Attr, names: Vec<Name>) -> Vec<Name> {
        if !attr.has_hard_links() {
            return names;
        }

        let checks = names.into_iter().map(async |name| {
            let found = self.client.lookup_now(name.0, &name.1).await.ok();
            let link = found.filter(|found| found.inode == attr.inode);
            link.inspect(|link| self.view.confirms(link, &name)).is_none().then_some(name)
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Expires the names of an inode that has too many, so that its record can forget them.
    pub(super) fn expire_surplus(&self, names: Vec<CachedName>) {
        if names.is_empty() {
            return;
        }

        let revoker = self.revoker.clone();
        let expire_all = async move {
            if revoker.expiry().is_none() {
                let lapse = names.iter().map(|cached| cached.times.usable_until).max();
                let wait = lapse.unwrap_or_default().since(now()) + Duration::from_millis(1);
                tokio::time::sleep(wait.min(SURPLUS_WAIT / 2)).await;
            }
            for (dir, names) in CachedName::by_directory(names) {
                revoker.expire_in(dir, names).await;
            }
        };
        self.client.runtime.spawn(async move { timeout(SURPLUS_WAIT, expire_all).await });
    }

    /// Begins to expire names of an inode, and returns the wait for that. If the system call
    /// is known, no caller waits, and this skips the names whose expiry has begun.
    pub(super) fn expire_names(
        &self,
        attr: &Attr,
        names: Vec<Name>,
        is_target: Option<bool>,
    ) -> impl Future<Output = ()> + use<> {
        let ino = InodeId(attr.inode);
        let is_directory = attr.kind() == FileKind::Directory;
        let names = names.iter().filter_map(|name| self.view.cached(ino, name));
        let names = names.filter(|cached| self.view.begin_expiry(cached) || is_target.is_none());
        let tasks = Vec::from_iter(names.map(|cached| {
            let is_replaced = self.given_as(&cached.name).is_some_and(|other| other != ino);
            let (view, revoker) = (self.view.clone(), self.revoker.clone());
            self.client.runtime.spawn(async move {
                // A drop need not wait for late answers, but would unmount what is below a directory.
                if !is_replaced && !is_directory && revoker.may_be_renewed(&cached) {
                    revoker.drop_name(&cached.name).await;
                    view.withdraw(&cached);
                } else if revoker.expire(&cached, !is_replaced).await || is_replaced {
                    view.withdraw(&cached);
                }
            })
        }));
        join_all(tasks).map(drop)
    }

    /// The real inode that the kernel has last got under this name, as far as that is known.
    fn given_as(&self, name: &Name) -> Option<InodeId> {
        let ino = self.client.cache.hint(name.0, &name.1)?.id;
        (self.view.latest_name(ino).as_ref() == Some(name)).then_some(ino)
    }
}
