//! Operations on names: lookup, create, link, remove, rename.

mod absent;
mod fleeting;

use super::opening::is_open;
use crate::Client;
use crate::cause::Cause;
use crate::handles::removals::Removal;
use crate::operations::create_op;
use crate::session::Operation;
use crate::types::{Handle, NewFile, NewNode};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, Attr, FileKind};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, mark, maybe, seam};
use std::time::Duration;

impl Client {
    /// Finds a name in a directory. If that directory was removed and another one has taken its
    /// place under the same path, searches the new one.
    pub async fn lookup(&self, parent: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        self.permit(parent, mooseng_core::posix::rights::SEARCH).await?;
        if let Some(known) = self.lookup_cached(parent, name) {
            return known;
        }
        if let Some(known) = self.lookup_in_prefetch(parent, name).await {
            return known;
        }
        match self.lookup_within(parent, name, self.limits.follower_age()).await {
            Err(errno) if guard!(REMADE_DIR_HIDES_FILE, self.is_gone(parent, errno)) => {
                Box::pin(self.lookup_in_successor(parent, name)).await.map_err(|_| errno)
            }
            found => found,
        }
    }

    /// Asks the leader for a name in exactly this directory.
    pub async fn lookup_now(&self, parent: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        self.lookup_within(parent, name, Duration::ZERO).await
    }

    async fn lookup_within(
        &self,
        parent: InodeId,
        name: &[u8],
        age: Duration,
    ) -> Result<Attr, Errno> {
        if self.enters_snapshots(parent, name) {
            return Box::pin(self.enter_snapshots(parent, name)).await;
        }
        self.ask_name(parent, name, age).await
    }

    pub(super) async fn ask_name(
        &self,
        parent: InodeId,
        name: &[u8],
        age: Duration,
    ) -> Result<Attr, Errno> {
        let query = Query::Lookup(pb::LookupQuery {
            parent: parent.get(),
            name: Bytes::copy_from_slice(name),
        });
        let answer = self.loader.ask_raw_within(query, age).await?;
        let found = match &answer.result.result {
            Some(Found::Attr(attr)) if answer.result.errno == 0 => Some(*attr),
            _ => None,
        };
        let errno = answer.result.errno;
        let dir = answer.result.dir.as_ref();
        if found.is_some() || errno == Errno::ENOENT.get() {
            self.cache.looked_up(parent, name, dir, found.as_ref(), answer.basis);
            dir.filter(|_| answer.age.is_zero())
                .inspect(|dir| self.cache.shown_by_leader(dir, answer.basis));
            // In a busy directory each share of a neighbour would cost a notice when it is removed.
            let is_busy = answer.basis.busy == parent;
            if !is_busy && (found.is_some() || !self.maybe_fill_filter(parent)) {
                self.maybe_prefetch(parent, name);
            }
        }
        Errno::check(errno)?;
        let attr = found.ok_or(Cause::UnexpectedAnswer)?;
        self.found_dir(parent, name, &attr);
        let Some(inode) = self.cache.table.get(InodeId(attr.inode)) else { return Ok(attr) };
        // The lookup has not waited for this mount's own changes of the file.
        let is_changed = || {
            let state = inode.lock();
            state.has_hold() || state.ahead.early > 0
        };
        if let Some(content) = answer.result.content.filter(|_| !is_changed()) {
            mark!("lookup has brought extents");
            self.loader.record_extents(&inode, (0, 0), &content, answer.basis)?;
            self.cache.closed_extents.closed(&inode);
        }
        let (view, ahead) = {
            let state = inode.lock();
            (state.view(), state.ahead.early > 0 && state.fresh(seam::now()).is_none())
        };
        if ahead {
            // This mount has removed another name of the file, and the masters did not know that
            // yet.
            return self.loader.getattr_fresh(inode.id).await;
        }
        // The masters do not know yet how uncommitted writes of this mount change the attributes.
        Ok(view.unwrap_or(attr))
    }

    /// Finds a name in the caches. `None` means that only the masters can tell.
    pub fn lookup_cached(&self, parent: InodeId, name: &[u8]) -> Option<Result<Attr, Errno>> {
        let found =
            self.cache.find(parent, name).filter(|_| !self.enters_snapshots(parent, name))?;
        if found.as_ref().is_err_and(|errno| self.is_gone(parent, *errno)) {
            // The path may lead to another directory by now.
            return None;
        }
        if let Ok(attr) = &found {
            // The cached name is out of date: its inode has no names left.
            if attr.nlink == 0 {
                return None;
            }
            self.found_dir(parent, name, attr);
        }
        Some(found)
    }

    /// Asks the leader for an inode's attributes. If the masters have deleted an inode that this
    /// mount may still use, returns the last known attributes, with a link count of 0.
    pub async fn getattr_now(&self, ino: InodeId) -> Result<Attr, Errno> {
        self.loader.getattr_fresh(ino).await
    }

    /// Creates a regular file and opens it. If the file exists, fails with `O_EXCL`; otherwise
    /// opens the existing file, and truncates it if `O_TRUNC` is set.
    pub async fn create(
        &self,
        parent: InodeId,
        name: &[u8],
        new: NewFile,
    ) -> Result<(Attr, Handle), Errno> {
        let node = NewNode {
            kind: FileKind::Regular,
            mode: new.mode,
            uid: new.uid,
            gid: new.gid,
            rdev: 0,
        };
        self.permit_name(parent, None, false).await?;
        let node = self.owned(node);
        if let Some((inode, attr)) = self.early.create(parent, name, node, &[]) {
            return Ok((attr, self.handles.open_new(inode, new.flags, seam::now())));
        }
        let op = Op::Create(create_op(parent, name, node, &[], true));
        // The waits for the masters are boxed, because an early answer would pay for the size of
        // their futures too.
        let result = Box::pin(self.session.execute(op)).await?;
        let attr = match (result.errno, result.attr) {
            (0, Some(attr)) => attr,
            (errno, _) if errno != Errno::EEXIST.get() || new.flags & libc::O_EXCL != 0 => {
                Errno::check(errno)?;
                return Err(Cause::UnexpectedAnswer.into());
            }
            (_, known) => {
                mark!("create found the file there");
                let attr = match known {
                    Some(attr) => attr,
                    None => Box::pin(self.lookup(parent, name)).await?,
                };
                let ino = InodeId(attr.inode);
                let handle = Box::pin(self.open(ino, new.flags & !libc::O_CREAT)).await?;
                return Ok((Box::pin(self.getattr(ino)).await?, handle));
            }
        };
        self.made_name(parent, name);
        let inode = self.cache.table.get_or_new(InodeId(attr.inode));
        if !self.classes.knows(attr.class) {
            // The new file inherits the storage class of its directory. This class was created
            // after the mount read the list of classes, so the client must read the list again to
            // know how to store the file's data.
            mark!("created in a class not known yet");
            if let Err(errno) = Box::pin(self.classes.refresh(&self.queries)).await {
                self.unpin(&inode, false);
                return Err(errno);
            }
        }
        let handle = self.handles.open_new(inode.clone(), new.flags, seam::now());
        let mut state = inode.lock();
        state.syncs_at_birth = Some(self.cache.syncs.count());
        Ok((state.view().unwrap_or(attr), handle))
    }

    /// Creates a directory.
    pub async fn mkdir(&self, parent: InodeId, name: &[u8], new: NewNode) -> Result<Attr, Errno> {
        let new = NewNode { kind: FileKind::Directory, ..new };
        let attr = self.make(parent, name, new, &[]).await?;
        self.found_dir(parent, name, &attr);
        Ok(attr)
    }

    /// Creates a FIFO, socket, device or regular file.
    pub async fn mknod(&self, parent: InodeId, name: &[u8], new: NewNode) -> Result<Attr, Errno> {
        match new.kind {
            FileKind::Directory | FileKind::Symlink | FileKind::Unspecified => Err(Errno::EINVAL),
            _ => self.make(parent, name, new, &[]).await,
        }
    }

    /// Creates a symbolic link.
    pub async fn symlink(
        &self,
        parent: InodeId,
        name: &[u8],
        target: &[u8],
        uid: u32,
        gid: u32,
    ) -> Result<Attr, Errno> {
        let new = NewNode { kind: FileKind::Symlink, mode: 0o777, uid, gid, rdev: 0 };
        self.make(parent, name, new, target).await
    }

    async fn make(
        &self,
        parent: InodeId,
        name: &[u8],
        new: NewNode,
        target: &[u8],
    ) -> Result<Attr, Errno> {
        self.permit_name(parent, None, false).await?;
        let new = self.owned(new);
        if let Some((_, attr)) = self.early.create(parent, name, new, target) {
            return Ok(attr);
        }
        let op = Op::Create(create_op(parent, name, new, target, false));
        let attr = Box::pin(self.session.run(op)).await?.attr.ok_or(Cause::UnexpectedAnswer)?;
        self.made_name(parent, name);
        Ok(attr)
    }

    /// Gives an inode another name. Data that was written to it is committed first (invariant B5).
    pub async fn link(&self, ino: InodeId, parent: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        let name = Bytes::copy_from_slice(name);
        let op = pb::LinkOp { inode: ino.get(), parent: parent.get(), name, ..Default::default() };
        self.run_link(op).await
    }

    /// Gives a nameless file its first name, and in the same step takes that name from the file that has
    /// it (invariant B11). EOPNOTSUPP while older masters are in the group.
    pub async fn link_over(&self, ino: InodeId, dir: InodeId, name: &[u8]) -> Result<Attr, Errno> {
        refuse_if(!self.session.masters_have(Feature::ReplacingLinks), Errno::EOPNOTSUPP)?;
        self.permit_name(dir, Some(name), false).await?;

        let name = Bytes::copy_from_slice(name);
        let op = pb::LinkOp { inode: ino.get(), parent: dir.get(), name, ..Default::default() };
        self.run_link(pb::LinkOp { replaces: true, ..op }).await
    }

    async fn run_link(&self, op: pb::LinkOp) -> Result<Attr, Errno> {
        let (ino, parent, name) = (InodeId(op.inode), InodeId(op.parent), op.name.clone());
        self.permit_link(ino, parent).await?;
        if let Some(inode) = self.cache.table.get(ino) {
            self.early.commit(&inode);
        }
        let session = self.session.unapplied();
        if let Some(inode) = self.cache.table.get(ino) {
            self.writeback.commit_to_name(&inode).await?;

            let answered = self.early.link(&inode, &op, session);
            self.walk_past(&inode, answered.is_none());
            if let Some(attr) = answered {
                return Ok(attr);
            }
        }

        let (pin_victim, removal) =
            if op.replaces { self.prepare_removal(parent, &name) } else { (false, None) };
        let op = Op::Link(pb::LinkOp { pin_victim, ..op });
        let linked = self.session.run(Operation { session, ..op.into() }).await?;
        drop(removal);
        self.settle_pin(linked.victim, pin_victim);
        self.made_name(parent, &name);
        linked.attr.ok_or_else(|| Cause::UnexpectedAnswer.into())
    }

    /// Removes a name, but not that of a directory. A file that is open on this mount stays
    /// readable and writable.
    pub async fn unlink(&self, parent: InodeId, name: &[u8]) -> Result<(), Errno> {
        if parent.is_past() {
            return Box::pin(self.discard(parent, name)).await;
        }
        self.permit_name(parent, Some(name), false).await?;
        let writer = self.takes_name(parent, name);
        if self.early.unlink(parent, name, writer).is_some() {
            return Ok(());
        }
        let (pin, removal) = self.prepare_removal(parent, name);
        let name = Bytes::copy_from_slice(name);
        let op = Op::Unlink(pb::UnlinkOp { parent: parent.get(), name, pin, writer });
        let result = self.session.run(op).await?;
        drop(removal);
        let victim = result.victim.or(result.attr);
        self.settle_pin(victim, pin);
        Ok(())
    }

    /// Removes an empty directory.
    pub async fn rmdir(&self, parent: InodeId, name: &[u8]) -> Result<(), Errno> {
        if parent.is_past() {
            return Box::pin(self.discard(parent, name)).await;
        }
        self.permit_name(parent, Some(name), false).await?;
        let writer = self.takes_name(parent, name);
        if self.early.rmdir(parent, name, writer).is_some() {
            return Ok(());
        }
        let name = Bytes::copy_from_slice(name);
        let op = Op::Rmdir(pb::RmdirOp { parent: parent.get(), name, writer });
        self.session.run(op).await.map(|_| ())
    }

    /// Renames a file or directory. `flags` may contain Linux's `RENAME_NOREPLACE` or
    /// `RENAME_EXCHANGE`. Data that was written to the file is committed first (invariant B5), so
    /// that after a crash the new name never leads to old data.
    pub async fn rename(
        &self,
        parent: InodeId,
        name: &[u8],
        new_parent: InodeId,
        new_name: &[u8],
        flags: u32,
    ) -> Result<(), Errno> {
        self.rename_leaving(None, (parent, name), (new_parent, new_name), flags).await
    }

    /// [`Client::rename`]. With an owner, a whiteout of this owner takes the old name in the same
    /// step (`RENAME_WHITEOUT`). That gives EINVAL while older masters are in the group.
    pub async fn rename_leaving(
        &self,
        whiteout: Option<pb::Owner>,
        old: (InodeId, &[u8]),
        new: (InodeId, &[u8]),
        flags: u32,
    ) -> Result<(), Errno> {
        self.move_name(whiteout, old, new, flags).await?;
        self.takes_name(old.0, old.1);
        self.made_name(new.0, new.1);
        Ok(())
    }

    async fn move_name(
        &self,
        whiteout: Option<pb::Owner>,
        (parent, name): (InodeId, &[u8]),
        (new_parent, new_name): (InodeId, &[u8]),
        flags: u32,
    ) -> Result<(), Errno> {
        if whiteout.is_some() && !self.session.masters_have(Feature::Whiteouts) {
            return Err(Errno::EINVAL);
        }
        let whiteout = whiteout.map(|owner| self.grant().owner(owner.uid, owner.gid));
        self.permit_name(parent, Some(name), parent != new_parent).await?;
        self.permit_name(new_parent, Some(new_name), parent != new_parent).await?;
        let early = || {
            let replaces = match flags {
                _ if whiteout.is_some() => return None,
                0 => true,
                libc::RENAME_NOREPLACE => false,
                _ => return None,
            };
            self.early.rename((parent, name), (new_parent, new_name), replaces)
        };
        if let Some(inode) = self.cache.hint(parent, name) {
            self.early.commit(&inode);
        }
        if early().is_some() {
            return Ok(());
        }
        // If content that was committed early is lost from now on, the rename must not be carried
        // out.
        let session = self.session.unapplied();
        self.commit_named(parent, name).await?;
        if flags & libc::RENAME_EXCHANGE != 0 {
            self.commit_named(new_parent, new_name).await?;
        }
        // The file may have had uncommitted data before.
        if early().is_some() {
            return Ok(());
        }
        if let Some(inode) = self.cache.hint(parent, name) {
            self.give_back_for_rename(&inode, new_parent);
        }
        let (pin_victim, removal) = self.prepare_removal(new_parent, new_name);
        let op = Op::Rename(pb::RenameOp {
            parent: parent.get(),
            name: Bytes::copy_from_slice(name),
            new_parent: new_parent.get(),
            new_name: Bytes::copy_from_slice(new_name),
            flags,
            pin_victim,
            whiteout: whiteout.map(|pb::Owner { uid, gid }| pb::Whiteout { inode: 0, uid, gid }),
        });
        let result = self.session.run(Operation { session, ..op.into() }).await?;
        drop(removal);
        if flags & libc::RENAME_EXCHANGE == 0 {
            self.settle_pin(result.victim, pin_victim);
        }
        Ok(())
    }

    /// Commits what was written to the file with this name. If the client cannot tell which file
    /// that is, it commits all dirty files.
    async fn commit_named(&self, parent: InodeId, name: &[u8]) -> Result<(), Errno> {
        // No file has data to commit or a loss of data to report.
        if self.cache.dirty.bytes() == 0 && self.cache.dirty.losses() == 0 {
            return Ok(());
        }
        let known = match self.cache.hint(parent, name) {
            Some(inode) => Some(inode),
            None => match self.lookup(parent, name).await {
                Ok(attr) => self.cache.table.get(InodeId(attr.inode)),
                Err(Errno::ENOENT) => return Ok(()),
                Err(_) => None,
            },
        };
        match known {
            Some(inode) => {
                maybe!(inode.lock().is_dirty(), "dirty file renamed");
                self.writeback.commit_to_name(&inode).await
            }
            None => self.writeback.commit_everything().await,
        }
    }

    /// Must be called before a name is removed. Returns whether the masters must pin the inode,
    /// because it may be open on this mount. The returned [`Removal`] must live until the masters
    /// have answered: through it, an opening of the same inode that is under way learns that the
    /// name is being removed.
    fn prepare_removal(&self, parent: InodeId, name: &[u8]) -> (bool, Option<Removal<'_>>) {
        // The client does not know which inode has this name, so the masters pin it in any case.
        // `settle_pin` drops the pin again if the inode is not open here.
        let Some(inode) = self.cache.hint(parent, name) else { return (true, None) };
        let removal = self.removals.begin(inode.id);
        // The hint may be out of date, and then the name belongs to an unknown inode that may be
        // open.
        let is_certain = || matches!(self.cache.find(parent, name), Some(Ok(_)));
        (is_open(&inode) || !is_certain(), Some(removal))
    }

    /// Must be called after a removal. `victim` is the inode that lost its name, and `pinned` tells
    /// whether the masters were asked to pin it. Drops the pin unless the inode is open on this
    /// mount.
    fn settle_pin(&self, victim: Option<Attr>, pinned: bool) {
        let Some(victim) = victim.filter(|_| pinned) else { return };
        let inode = self.cache.table.get_or_new(InodeId(victim.inode));
        // An opening of this inode that is under way learns through the removal that the pin may be
        // dropped.
        let _removal = self.removals.begin(inode.id);
        self.unpin(&inode, victim.nlink == 0);
    }

    /// The parent of `dir`; the root is its own parent. Always asks the masters, because another
    /// mount may have moved `dir`.
    pub async fn parent_of(&self, dir: InodeId) -> Result<Attr, Errno> {
        let query = pb::LookupQuery { parent: dir.get(), name: Bytes::from_static(b"..") };
        match self.loader.ask(Query::Lookup(query)).await?.result.result {
            Some(Found::Attr(attr)) => Ok(attr),
            _ => Err(Cause::UnexpectedAnswer.into()),
        }
    }
}
