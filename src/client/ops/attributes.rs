//! Attributes of single inodes, and the space of the whole cluster.

use crate::Client;
use crate::cache::validity::{Fact, Reasons};
use crate::cause::Cause;
use crate::operations::setattr_op;
use crate::types::SetAttr;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::pb::{self, Attr};
use mooseng_core::seam;

impl Client {
    /// The inode's attributes, including this mount's uncommitted writes.
    pub async fn getattr(&self, ino: InodeId) -> Result<Attr, Errno> {
        match self.getattr_cached(ino) {
            Some(attr) => Ok(attr),
            None => self.loader.getattr_nearest(ino).await,
        }
    }

    /// [`Client::getattr`] from the cache; `None` if the cached attributes are missing or have
    /// expired.
    pub fn getattr_cached(&self, ino: InodeId) -> Option<Attr> {
        self.cache.table.get(ino)?.lock().fresh(seam::now())
    }

    /// [`Client::getattr_cached`] for a check of permissions. The times, size and link count of a
    /// directory may be old.
    pub fn rights_cached(&self, ino: InodeId) -> Option<Attr> {
        let inode = self.cache.table.get(ino)?;
        let state = inode.lock();
        state.view().filter(|_| state.reasons(Fact::Rights).is_valid(seam::now()))
    }

    /// The cached attributes of the inode, however old they are, including this mount's uncommitted
    /// writes.
    pub fn known_attr(&self, ino: InodeId) -> Option<Attr> {
        self.cache.table.get(ino)?.lock().view()
    }

    /// How long the cached attributes of `ino` stay valid, and with `parent` also the cached names
    /// of that directory. The kernel must not get a longer time to live.
    pub fn usable_for(&self, parent: Option<InodeId>, ino: InodeId) -> std::time::Duration {
        if parent.is_some_and(|dir| self.judges_each_lookup(dir)) {
            return std::time::Duration::ZERO;
        }
        self.cache.usable_for(parent, ino, Reasons::until)
    }

    /// The target of a symbolic link.
    pub async fn readlink(&self, ino: InodeId) -> Result<Bytes, Errno> {
        let query = Query::Readlink(pb::ReadlinkQuery { inode: ino.get() });
        data(self.loader.ask_nearest(query).await?)
    }

    /// Space and inode counts of the cluster.
    pub async fn statfs(&self) -> Result<pb::StatfsResult, Errno> {
        self.statfs_of(InodeId(0)).await
    }

    /// [`Client::statfs`] for the volume that has this inode.
    pub async fn statfs_of(&self, ino: InodeId) -> Result<pb::StatfsResult, Errno> {
        self.statfs_for(ino, None).await
    }

    /// The same within the quotas of a user and a group.
    pub(crate) async fn statfs_for(
        &self,
        ino: InodeId,
        owner: Option<pb::Owner>,
    ) -> Result<pb::StatfsResult, Errno> {
        match self
            .queries
            .ask(Query::Statfs(pb::StatfsQuery { inode: ino.get(), owner }))
            .await?
            .result
            .result
        {
            Some(Found::Statfs(found)) => Ok(found),
            _ => Err(Cause::UnexpectedAnswer.into()),
        }
    }

    /// Changes attributes. A change of size is ordered with the writes around it.
    pub async fn setattr(&self, ino: InodeId, set: SetAttr) -> Result<Attr, Errno> {
        self.setattr_by(ino, set, 0).await
    }

    /// [`Client::setattr`] on behalf of `thread`, which waits in the kernel for the answer (0 if
    /// the thread is not known). Once this thread reads again, the kernel has applied the new size
    /// (see [`Client::read_pages`]).
    pub async fn setattr_by(&self, ino: InodeId, set: SetAttr, thread: u32) -> Result<Attr, Errno> {
        if set.is_empty() {
            return self.getattr(ino).await;
        }
        refuse_if(set.size.is_some_and(|size| size > FILE_BYTES_MAX), Errno::EFBIG)?;
        self.permit_setattr(setattr_op(ino, &set)).await?;
        let inode = self.cache.table.get_or_new(ino);
        if let Some(size) = set.size {
            return self.resize(&inode, set, size, thread).await;
        }
        if set.mtime.is_some() {
            self.early.commit(&inode);
        }
        if self.moves_quota(&inode, &set) {
            // The file's descriptors report an error.
            let _ = self.writeback.commit_all(&inode).await;
        } else {
            let answered = self.early.setattr(&inode, &set);
            // Another mount can change a file with several names, even while this one holds it.
            if inode.lock().attr.is_some_and(|attr| attr.nlink == 1) {
                self.walk_past(&inode, answered.is_none());
            }
            if let Some(attr) = answered {
                return Ok(attr);
            }
        }
        // A commit sets mtime, so data written before must be committed before the requested mtime
        // is set.
        if set.mtime.is_some() {
            self.writeback.commit_all(&inode).await?;
        }
        // Commits of earlier writes must not clear the setuid and setgid bits that are set here. So
        // these writes are committed now, and a flag that is left for the next commit is removed.
        let sets = set.mode.is_some_and(|mode| mode & (libc::S_ISUID | libc::S_ISGID) != 0);
        if sets && inode.lock().file.as_ref().is_some_and(|file| file.kills_priv()) {
            // The error is ignored here, because the descriptors that are open for writing report
            // it.
            let _ = self.writeback.commit_all(&inode).await;
        }
        let flag_removed =
            sets && inode.lock().file.as_mut().is_some_and(|file| file.privileges.take());
        let done = self.session.run(setattr_op(ino, &set)).await;
        if flag_removed && done.is_err() {
            inode.lock().file().privileges.clear_at_commit();
        }
        done?;
        let view = inode.lock().view();
        view.ok_or_else(|| Cause::Gone.into())
    }
}

/// The bytes that a query has returned: the target of a symbolic link or the value of an extended
/// attribute.
pub(super) fn data(answer: crate::masters::query::Answer) -> Result<Bytes, Errno> {
    match answer.result.result {
        Some(Found::Data(data)) => Ok(data),
        // An empty value may arrive as an answer without a result.
        None => Ok(Bytes::new()),
        _ => Err(Cause::UnexpectedAnswer.into()),
    }
}
