//! Fills the cache with what the masters know.
//!
//! Queries do not travel in the session's stream. So [`Loader::ask`] first waits for the operations
//! on the inode that were answered early: their effects must be in the answer.

use crate::cache::Cache;
use crate::cache::inode::Inode;
use crate::cause::Cause;
use crate::chunks::fetch::Fetcher;
use crate::masters::query::{Answer, Basis, Queries};
use crate::session::Session;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::Limits;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::posix::{clip, rights::subject};
use mooseng_core::{guard, mark, pb, seam, shrunk};
use std::sync::Arc;
use std::time::Duration;

/// Extents asked for at a time.
const EXTENTS_ASKED: u32 = 1024;

/// The same for a short read of a file with more extents than the mount keeps. Further ones would
/// be evicted unused.
const EXTENTS_ASKED_FEW: u32 = 32;

/// Asks the masters about inodes, and records attributes and extents in the cache.
pub struct Loader {
    limits: Arc<Limits>,
    cache: Arc<Cache>,
    session: Arc<Session>,
    queries: Arc<Queries>,
    pub fetcher: Arc<Fetcher>,
}

impl Loader {
    /// A loader that fills `cache`, and tells `fetcher` where the chunks of loaded extents are.
    pub fn new(
        cache: Arc<Cache>,
        session: Arc<Session>,
        queries: Arc<Queries>,
        fetcher: Arc<Fetcher>,
    ) -> Loader {
        Loader { limits: cache.limits.clone(), cache, session, queries, fetcher }
    }

    /// Like [`Queries::ask`], but only after the masters have applied what was answered early about
    /// the inode.
    pub async fn ask(&self, query: Query) -> Result<Answer, Errno> {
        self.ask_within(query, Duration::ZERO).await
    }

    /// [`Loader::ask_within`] for answers that may be as old as cached ones.
    pub async fn ask_nearest(&self, query: Query) -> Result<Answer, Errno> {
        self.ask_within(query, self.limits.follower_age()).await
    }

    /// Like [`Loader::ask_raw_within`], but an errno in the answer is returned as the error.
    pub async fn ask_within(&self, query: Query, age: Duration) -> Result<Answer, Errno> {
        self.ask_raw_within(query, age).await?.checked()
    }

    /// Like [`Loader::ask`], but the answer may come from a state that is `age` old, and may hold
    /// an errno.
    pub async fn ask_raw_within(&self, query: Query, age: Duration) -> Result<Answer, Errno> {
        self.catch_up(&query).await?;
        let followers = &self.cache.timed.followers;
        let age = if self.cache.timed.is_allowed() { age } else { Duration::ZERO };
        if let Some(answer) = self.queries.ask_near(&query, age).await {
            let counts = match Errno::check(answer.result.errno) {
                Ok(()) | Err(Errno::ENODATA) => true,
                Err(Errno::ENOENT) => {
                    !guard!(FOLLOWER_LOOKUP_PROVES_ABSENCE, answer.age > followers.open_age())
                }
                Err(_) => false,
            };
            if counts {
                if !answer.age.is_zero() {
                    followers.cached(self.cache.until(seam::now()));
                }
                return Ok(answer);
            }
        }
        self.queries.ask_raw(query).await
    }

    /// Waits until the masters have applied what was answered early about the inode of the query.
    pub async fn catch_up(&self, query: &Query) -> Result<(), Errno> {
        let ahead = subject(query).and_then(|id| self.cache.table.get(id));
        let ahead = ahead.map(|inode| inode.lock().ahead).unwrap_or_default();
        if guard!(QUERY_OVERTAKES_OWN_CHANGES, ahead.early > 0) {
            self.session.passed(ahead.place).await?;
        }
        Ok(())
    }

    /// Loads the extents from the file offset `from` on, together with the attributes, from a state
    /// that is at most `age` old.
    pub async fn load_extents(
        &self,
        inode: &Arc<Inode>,
        from: u64,
        age: Duration,
    ) -> Result<pb::Attr, Errno> {
        self.load(inode, (from, 0), shrunk!(EXTENTS_ASKED), age).await
    }

    /// [`Loader::load_extents`] for a read that lacks the extent at `from`. Asks for none that are
    /// cached. With `is_short` the read needs only few.
    pub async fn load_gap(
        &self,
        inode: &Arc<Inode>,
        (from, is_short): (u64, bool),
        age: Duration,
    ) -> Result<pb::Attr, Errno> {
        let (to, is_full) = {
            let mut state = inode.lock();
            (state.file().extents.next_known(from), state.file().extents.has_evicted())
        };
        let limit = if is_short && is_full { EXTENTS_ASKED_FEW } else { shrunk!(EXTENTS_ASKED) };
        self.load(inode, (from, to.filter(|_| is_short).unwrap_or(0)), limit, age).await
    }

    /// The first extents of `[from, to)` as the leader has them now, without caching them, and
    /// whether these are all.
    pub async fn extents(
        &self,
        inode: InodeId,
        (from, to): (u64, u64),
    ) -> Result<(Vec<pb::Extent>, bool), Errno> {
        let query =
            pb::ExtentsQuery { inode: inode.get(), from, to, limit: shrunk!(EXTENTS_ASKED) };
        let answer = self.ask(Query::Extents(query)).await?;
        let Some(Found::Extents(found)) = answer.result.result else {
            return Err(Cause::UnexpectedAnswer.into());
        };
        self.fetcher.learn(&found.chunks);
        Ok((found.extents.iter().map(|extent| clip(extent, from, to)).collect(), found.end))
    }

    /// If `to` is 0, the range goes to the end of the file.
    async fn load(
        &self,
        inode: &Arc<Inode>,
        (from, to): (u64, u64),
        limit: u32,
        age: Duration,
    ) -> Result<pb::Attr, Errno> {
        let query = Query::Extents(pb::ExtentsQuery { inode: inode.id.get(), from, to, limit });
        let answer = self.ask_within(query, age).await?;
        let Some(Found::Extents(found)) = answer.result.result else {
            return Err(Cause::UnexpectedAnswer.into());
        };
        self.record_extents(inode, (from, to), &found, answer.basis)
    }

    /// Caches the answer to a query for the extents of `[from, to)`.
    pub fn record_extents(
        &self,
        inode: &Inode,
        (from, to): (u64, u64),
        found: &pb::ExtentsResult,
        basis: Basis,
    ) -> Result<pb::Attr, Errno> {
        let attr = found.attr.ok_or(Cause::UnexpectedAnswer)?;
        self.fetcher.learn(&found.chunks);
        let mut state = inode.lock();
        state.learn(&attr, self.cache.valid(basis, inode.id));
        let file = state.file();
        let last = found.extents.last().map_or(from, |extent| extent.file_off + extent.len);
        let known_to = match (found.end, to) {
            (true, 0) => u64::MAX,
            (true, to) => to,
            (false, _) => last,
        };
        let used = file.extents.load(attr.change, from, known_to, &found.extents);
        let version = attr.change;
        let known = file.extents.change;
        tracing::trace!(inode = %inode.id, from, known_to, version, known, used, "extents loaded");
        if !used {
            mark!("extents changed while asked for");
        }
        Ok(attr)
    }

    /// Asks the leader for the inode's attributes. Returns them with this mount's uncommitted
    /// writes included.
    pub async fn getattr_fresh(&self, ino: InodeId) -> Result<pb::Attr, Errno> {
        self.getattr_within(ino, Duration::ZERO).await
    }

    /// [`Loader::getattr_fresh`] for attributes that may be as old as cached ones.
    pub async fn getattr_nearest(&self, ino: InodeId) -> Result<pb::Attr, Errno> {
        self.getattr_within(ino, self.limits.follower_age()).await
    }

    async fn getattr_within(&self, ino: InodeId, age: Duration) -> Result<pb::Attr, Errno> {
        let query = Query::Getattr(pb::GetattrQuery { inode: ino.get() });
        let answer = match self.ask_within(query, age).await {
            Err(Errno::ESTALE) => {
                // The masters have deleted the inode. If it may still be in use here, programs get
                // its last known attributes.
                let inode = self.cache.table.get(ino).ok_or(Errno::ESTALE)?;
                self.cache.deleted(&inode);
                let view = inode.lock().view();
                return view.filter(|attr| attr.nlink == 0).ok_or(Errno::ESTALE);
            }
            other => other?,
        };
        let Some(Found::Attr(attr)) = answer.result.result else {
            return Err(Cause::UnexpectedAnswer.into());
        };
        let inode = self.cache.learn(&attr, answer.basis);
        let view = inode.lock().view();
        view.ok_or_else(|| Cause::Gone.into())
    }
}
