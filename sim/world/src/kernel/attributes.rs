//! Calls that read or change attributes, also extended ones, and truncation. The kernel caches no
//! extended attributes.

use super::Kernel;
use super::inode::{Group, Inode};
use super::walk::{LastLink, Try};
use bytes::Bytes;
use mooseng_client::{Handle, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::acl::is_acl;

impl Kernel {
    pub(super) async fn stat(
        &self,
        path: &str,
        last: LastLink,
        attempt: Try,
    ) -> Result<Attr, Errno> {
        let inode = self.resolve(path, last, attempt).await?;
        self.attributes(&inode, attempt.thread).await
    }

    /// The attributes that stat(2) returns.
    pub(super) async fn attributes(&self, inode: &Inode, thread: u32) -> Result<Attr, Errno> {
        if inode.knows(Group::Times) {
            return Ok(inode.state().attr);
        }
        self.fetch_attributes(inode, None, thread).await
    }

    /// Asks the client for attributes if this group of them is out of date.
    pub(super) async fn refresh(
        &self,
        inode: &Inode,
        group: Group,
        thread: u32,
    ) -> Result<(), Errno> {
        if inode.knows(group) {
            return Ok(());
        }
        let asked = self.cache.version();
        let found = self.ask_attributes(thread, (inode.ino, None), group).await?;
        self.cache.learn(inode, &found, asked).await;
        Ok(())
    }

    /// Asks the client for attributes. The request of a read names its open file.
    pub(super) async fn fetch_attributes(
        &self,
        inode: &Inode,
        handle: Option<Handle>,
        thread: u32,
    ) -> Result<Attr, Errno> {
        let asked = self.cache.version();
        let found = self.ask_attributes(thread, (inode.ino, handle), Group::Times).await?;
        self.cache.learn(inode, &found, asked).await;
        Ok(found.attr)
    }

    /// Changes attributes of the inode that a path leads to.
    pub(super) async fn change(
        &self,
        path: &str,
        last: LastLink,
        set: SetAttr,
        attempt: Try,
    ) -> Result<(), Errno> {
        let inode = self.resolve(path, last, attempt).await?;
        if set.size.is_some() {
            match inode.kind() {
                FileKind::Regular => self.check_rights(&inode, attempt.thread).await?,
                FileKind::Directory => return Err(Errno::EISDIR),
                _ => return Err(Errno::EINVAL),
            }
        }
        self.set_attributes((&inode, None), set, attempt.thread).await
    }

    /// The mount's own stat(2) of a file. Returns the size that the kernel has afterwards.
    pub(super) async fn probe(&self, ino: InodeId) -> Option<u64> {
        let asked = self.cache.version();
        let found = self.ask_probed(ino).await.ok()?;
        Some(self.cache.inode(&found, asked).await.size())
    }

    /// Changes attributes of an inode, perhaps through an open file.
    pub(super) async fn set_attributes(
        &self,
        (inode, handle): (&Inode, Option<Handle>),
        set: SetAttr,
        thread: u32,
    ) -> Result<(), Errno> {
        let _inode = inode.lock.write().await;
        if set.size.is_some() {
            self.check_capabilities(inode, thread).await;
        }
        self.set_locked((inode, handle), set, thread).await
    }

    /// The same with the inode's lock. The kernel applies a new size when the thread runs again
    /// after the client's answer, and ignores all other sizes until then.
    pub(super) async fn set_locked(
        &self,
        (inode, handle): (&Inode, Option<Handle>),
        set: SetAttr,
        thread: u32,
    ) -> Result<(), Errno> {
        let resizes = set.size.is_some();
        if resizes {
            inode.state().set_resizing(true);
            inode.set_truncating(true);
        }
        let answer = self.ask_change(thread, (inode.ino, handle), set).await;
        inode.set_truncating(false);
        if let Ok(found) = &answer {
            let old = inode.state().learn(found, self.cache.next_version());
            // The kernel keeps the pages if only the modification time has changed.
            if old.size != found.attr.size {
                inode.drop_pages(0, u64::MAX).await;
            }
        }
        if resizes {
            inode.state().set_resizing(false);
        }
        answer.map(drop)
    }

    /// Sets an extended attribute, or without a value removes it.
    pub(super) async fn set_xattr(
        &self,
        path: &str,
        name: &str,
        value: Option<&[u8]>,
        attempt: Try,
    ) -> Result<(), Errno> {
        let inode = self.resolve(path, LastLink::Followed, attempt).await?;
        let _inode = inode.lock.write().await;
        inode.state().no_capabilities = false;
        self.ask_set_xattr(attempt.thread, inode.ino, name.as_bytes(), value).await?;
        // An ACL changes the mode.
        inode.outdate(if is_acl(name.as_bytes()) { Group::Rights } else { Group::Times });
        Ok(())
    }

    /// The value of an extended attribute.
    pub(super) async fn xattr(&self, path: &str, name: &str, attempt: Try) -> Result<Bytes, Errno> {
        let inode = self.resolve(path, LastLink::Followed, attempt).await?;
        self.ask_xattr(attempt.thread, inode.ino, name.as_bytes()).await
    }

    /// Must be called before a file's content changes, because the change removes the file's
    /// capabilities.
    pub(super) async fn check_capabilities(&self, inode: &Inode, thread: u32) {
        if !inode.state().no_capabilities {
            // The kernel only needs to know whether there are any.
            let _ = self.ask_xattr(thread, inode.ino, b"security.capability").await;
            inode.state().no_capabilities = true;
        }
    }
}
