//! Opening files, and pinning files and directories so that they outlive their last name while they
//! are open.

use crate::cache::inode::Inode;
use crate::session::Operation;
use crate::types::{Handle, SetAttr};
use crate::{Attempt, Client};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::op::Op;
use mooseng_core::{guard, mark, pb, seam};
use std::sync::Arc;

/// The client pins a file or directory that stays open for longer than this, so that the masters
/// keep it if its last name is removed. Until then it needs no pin, because a removed inode lingers
/// for a few seconds.
const PIN_AFTER: std::time::Duration = std::time::Duration::from_millis(200);

impl Client {
    /// Opens a regular file. Asks the masters for its attributes and extents unless this mount
    /// shares or holds the file, so that reads return what another mount has written and closed
    /// before.
    pub async fn open(&self, ino: InodeId, flags: i32) -> Result<Handle, Errno> {
        self.open_by_path(ino, flags, Attempt::Second).await
    }

    /// [`Client::open`] for a call with a path. If the file has no name left, the first attempt
    /// fails with ESTALE, because the path may lead to another file by now.
    pub async fn open_by_path(
        &self,
        ino: InodeId,
        flags: i32,
        attempt: Attempt,
    ) -> Result<Handle, Errno> {
        self.permit_open(ino, flags).await?;
        let inode = self.cache.table.get_or_new(ino);
        self.queries.expect_reads();
        let opening = self.removals.open();
        let current = inode.lock().current_content(seam::now());
        let loaded = match current {
            Some(attr) => Ok(attr),
            None => {
                self.load_neighbours(ino);
                self.loader.load_extents(&inode, 0, self.cache.timed.followers.open_age()).await
            }
        };
        let attr = match loaded {
            Ok(attr) => attr,
            // The masters have deleted the file. It cannot be opened from the cache either, because
            // the cache may have an older version than the last one.
            Err(Errno::ESTALE) => {
                self.cache.deleted(&inode);
                return Err(Errno::ESTALE);
            }
            Err(errno) => return Err(errno),
        };
        if guard!(OPEN_FINDS_REMOVED_FILE, attr.nlink == 0 && attempt == Attempt::First) {
            mark!("path led to a file without names");
            return Err(Errno::ESTALE);
        }
        if !self.classes.knows(attr.class) {
            self.classes.refresh(&self.queries).await?;
        }
        let handle = self.handles.open(inode.clone(), flags, seam::now());
        // Without a name the file exists only while a client pins it, and that client may be
        // closing it now. So this client needs a pin of its own.
        let removed = (opening.may_be_removed(ino) && !ino.is_past()) || attr.nlink == 0;
        drop(opening);
        if removed && let Err(errno) = self.pin(&inode).await {
            mark!("file removed while it was opened");
            self.release(handle).await;
            return Err(errno);
        }
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if flags & libc::O_TRUNC != 0 && writes {
            let cut = SetAttr { size: Some(0), ..SetAttr::default() };
            if let Err(errno) = self.setattr(ino, cut).await {
                self.release(handle).await;
                return Err(errno);
            }
        }
        Ok(handle)
    }

    /// Whether a call with a path has changed an inode that has no name left. The path may lead to
    /// another inode by now, so the kernel must repeat the call. `false` if the file is open here,
    /// because the call may have used a descriptor.
    pub fn was_in_vain(&self, ino: InodeId) -> bool {
        self.cache.table.get(ino).is_some_and(|inode| {
            let nameless = inode.lock().attr.is_some_and(|attr| attr.nlink == 0);
            nameless && !is_open(&inode)
        })
    }

    /// Pins the inode and waits for the masters. ESTALE means that they have deleted it.
    pub(super) async fn pin(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let pin = Op::Pin(pb::PinOp { inode: inode.id.get() });
        self.session.run(Operation::of(self.session.for_writing().await?, pin)).await.map(drop)
    }

    /// Drops the pin unless the inode is open here. With `now` the operation is sent at once,
    /// otherwise with the next batch.
    pub(super) fn unpin(&self, inode: &Arc<Inode>, now: bool) {
        let (release, session) = {
            let mut state = inode.lock();
            (state.file().opens.release_pin(), self.session.writing())
        };
        if release {
            let unpin = Op::Unpin(pb::UnpinOp { inode: inode.id.get() });
            self.session.submit_lazy(Operation::of(session, unpin));
            if now {
                self.session.kick();
            }
        }
    }

    /// Pins files and directories that have been open for a while, and drops the pins of closed
    /// directories.
    pub(crate) fn pin_open_files(&self) {
        let now = seam::now();
        let dirs = self.handles.dirs.recount(now - PIN_AFTER);
        dirs.iter().for_each(|dir| self.unpin(dir, false));
        for inode in
            self.handles.inodes().into_iter().chain(dirs).filter(|inode| !inode.id.is_past())
        {
            let (request, session) = {
                let mut state = inode.lock();
                let file = state.file();
                let old = now.since(file.opens.since()) >= PIN_AFTER;
                (
                    guard!(OPEN_FILES_NOT_PINNED, old) && file.opens.request_pin(),
                    self.session.writing(),
                )
            };
            if request {
                let pin = Op::Pin(pb::PinOp { inode: inode.id.get() });
                self.session.submit_lazy(Operation::of(session, pin));
            }
        }
    }
}

/// Whether the inode is open on this mount.
pub(super) fn is_open(inode: &Inode) -> bool {
    inode.lock().file.as_ref().is_some_and(|file| file.opens.any())
}
