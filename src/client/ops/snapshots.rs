//! The way into snapshots and the trash: the name `.snapshots`, and the names in that directory
//! (invariants X5, X7).

use crate::Client;
use crate::cause::Cause;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Attr, op::Op};
use mooseng_core::posix::rights::WRITE;
use mooseng_core::posix::{
    BY_TIME_DIR, Feature, HISTORY_DIR, NLINK_OF_EMPTY, PAST_DIRS, SNAPSHOTS_DIR, trash,
};
use mooseng_core::seam;
use std::time::Duration;

impl Client {
    /// Whether a lookup of this name leads into snapshots, at least if the directory has no such
    /// entry.
    pub(super) fn enters_snapshots(&self, dir: InodeId, name: &[u8]) -> bool {
        (PAST_DIRS.map(str::as_bytes).contains(&name) && !dir.is_past())
            || self.queries.views.lists_snapshots(dir)
    }

    /// Looks up a name that [`Client::enters_snapshots`].
    pub(super) async fn enter_snapshots(&self, dir: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        if dir.is_past() {
            return self.enter_view(dir, name).await;
        }
        let real = match self.cache.find(dir, name) {
            Some(Ok(attr)) if attr.nlink > 0 => Ok(attr),
            Some(Err(Errno::ENOENT)) => Err(Errno::ENOENT),
            _ => self.ask_name(dir, name, Duration::ZERO).await,
        };
        if real != Err(Errno::ENOENT) {
            return real;
        }
        let door =
            PAST_DIRS.into_iter().find(|door| door.as_bytes() == name).ok_or(Errno::ENOENT)?;
        refuse_if(
            door == BY_TIME_DIR && !self.session.masters_have(Feature::Objects),
            Errno::ENOENT,
        )?;
        let id = InodeId(self.queries.views.snapshots_in(dir.get(), door)?);
        // The cache keeps the attributes of a directory that has gone, with its last snapshot in
        // this case. An empty `.snapshots` would only be in the way of a real one.
        let exists =
            |attr: &Attr| attr.nlink > 0 && (door != SNAPSHOTS_DIR || attr.nlink != NLINK_OF_EMPTY);
        let mut listing = self.getattr(id).await;
        if !listing.as_ref().is_ok_and(exists) {
            self.session.early_applied().await?;
            listing = self.loader.getattr_fresh(id).await;
        }
        match listing {
            Ok(attr) if !exists(&attr) => Err(Errno::ENOENT),
            Err(Errno::ESTALE) => Err(Errno::ENOENT),
            listing => listing,
        }
    }

    /// Finds a snapshot or the trash. Only a share proves that a name still leads to the same snapshot
    /// (invariant S12).
    async fn enter_view(&self, listing: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        // A user who has just removed a name must find it in the trash.
        if name == trash::NAME.as_bytes() {
            self.session.early_applied().await?;
        }
        let views = &self.queries.views;
        let top = match self.shared_view(listing, name) {
            Some(top) => top,
            None => self.ask_name(listing, name, Duration::ZERO).await?,
        };
        let id = InodeId(top.inode);
        let past = views.past(id)?;
        let above = views.above(id).ok_or(Cause::Gone)?;
        if past.snapshot != trash::SNAPSHOT {
            return self.permit_snapshot(InodeId(past.inode), &above).await.map(|()| top);
        }
        let Some(user) = self.permit_trash(&above)? else { return Ok(top) };
        let own = views.for_user(past, user)?;
        match self.getattr_cached(own) {
            Some(known) if known.change == top.change => Ok(known),
            _ => self.loader.getattr_fresh(own).await,
        }
    }

    /// The top of the shared snapshot that has this name.
    fn shared_view(&self, listing: InodeId, name: &[u8]) -> Option<Attr> {
        let top = self.cache.names_of(listing, |dir| dir.lasting.get(name, seam::now()))??;
        self.getattr_cached(top)
    }

    /// Refuses the present task a new name in this directory, which the kernel has not checked.
    pub(crate) async fn permit_unchecked(&self, dir: InodeId) -> Result<(), Errno> {
        let dir = self.guarded(self.getattr(dir).await?).await?;
        refuse_if(!self.masters.may_enter(&[dir], WRITE), Errno::EACCES)
    }

    /// Removes a name from a directory of the past. Only the trash allows that, to the inode's
    /// owner, and only by the second name: a script that removes a `.snapshots` of its own must not
    /// empty the trash.
    pub(super) async fn discard(&self, dir: InodeId, name: &[u8]) -> Result<(), Errno> {
        let past = self.queries.views.past(dir)?;
        let is_purged = past.snapshot == trash::SNAPSHOT && past.door == HISTORY_DIR;
        refuse_if(!is_purged || !self.session.masters_have(Feature::PrivateTrash), Errno::EROFS)?;
        let Attr { uid: owner, inode, .. } = self.lookup_now(dir, name).await?;
        refuse_if(self.masters.ordinary_caller().is_some_and(|it| it.uid != owner), Errno::EPERM)?;
        let time_ns = trash::Entry::parse(name).ok_or(Errno::ENOENT)?.time_ns;
        let inode = self.queries.views.past(InodeId(inode))?.inode;
        self.session.run(Op::Discard(pb::DiscardOp { dir: past.inode, time_ns, inode })).await?;
        // The new attributes void the cached names.
        self.loader.getattr_fresh(dir).await.map(drop)
    }
}
