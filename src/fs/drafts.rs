//! Replaces files in one step. The new content goes into a draft, which has no name until it is complete
//! and so ends with the session of a killed program (invariant B11).

use super::paths::End;
use super::{File, Filesystem};
use bytes::Bytes;
use mooseng_client::{NewFile, SetAttr};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::CAPABILITY;
use mooseng_core::posix::acl::is_acl;
use mooseng_core::posix::effects::without_privileges;
use mooseng_core::posix::rights::{SEARCH, WRITE};
use mooseng_core::{guard, mark};
use std::io;
use std::path::Path;
use tokio::io::AsyncWriteExt;

/// With masters of 0.5.0 a draft has such a name for a moment.
const DRAFT_PREFIX: &str = ".mooseng-draft-";

/// What has become of a draft.
enum Publication {
    Named,
    /// The old file must stay, so the draft's bytes must be copied into it.
    InPlace,
}

/// `None` if the caller may not do that.
fn if_allowed<T>(outcome: Result<T, Errno>) -> Result<Option<T>, Errno> {
    match outcome {
        Err(Errno::EPERM | Errno::EACCES | Errno::EOPNOTSUPP | Errno::EBUSY) => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Filesystem {
    /// Opens a draft: a new, unnamed file that [`Filesystem::publish`] can later link at `path`. An
    /// unpublished draft leaves nothing behind when it is closed or dropped, or when the process is
    /// killed.
    ///
    /// Fails in the same cases as [`Filesystem::create`], and with EACCES if the caller has no
    /// write permission on the directory.
    ///
    /// # Examples
    ///
    /// Readers see either the old or the new contents, never a partial file:
    ///
    /// ```no_run
    /// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
    /// let mut draft = files.create_draft("/settings").await?;
    /// draft.write_at(b"colour = blue\n", 0).await?;
    /// files.publish(&mut draft, "/settings").await?;
    /// draft.close().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn create_draft(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let path = path.as_ref();
        let caller = &self.caller;
        self.call("create_draft", path, || async {
            let end = self.writable_end(path).await?;
            self.may(&end.dir, WRITE | SEARCH).await?;

            let mode = caller.mode_in(&end.dir, 0o666);
            let new = NewFile { mode, uid: caller.uid, gid: caller.gid(), flags: libc::O_RDWR };
            let (attr, handle) = self.client().create_nameless(end.parent(), new).await?;
            let mut draft =
                File::new(self.connection.opened(attr.inode, handle), caller.clone(), false);
            draft.is_draft = true;

            // Otherwise the bytes would be stored in the directory's class first.
            if let Some(old) = end.attr.filter(|old| old.class != attr.class) {
                if_allowed(self.client().convert(draft.open.inode, old.class).await)?;
            }
            Ok(draft)
        })
        .await
    }

    /// Atomically makes the draft the file at `path`, following symbolic links. The draft stays
    /// open.
    ///
    /// The draft inherits the owner, mode, ACL, extended attributes and storage class of the file
    /// that it replaces. If the caller is not allowed to set these, or if the file has hard links,
    /// the draft's data is copied into the existing file instead, which is not atomic.
    pub async fn publish(&self, draft: &mut File, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        let attr = finish(draft).await?;

        if let Publication::InPlace = self.call("publish", path, || self.name(attr, path)).await? {
            mark!("draft copied in place");
            let options = super::OpenOptions::new().write(true).create(true);
            let mut file = self.open_with(path, options).await?;
            // The file is cut last, so that it is never empty.
            self.call("publish", path, || file.open.copy_from(&draft.open, 0..attr.size, 0))
                .await?;
            file.set_len(attr.size).await?;
            file.flush().await?;
            file.position = draft.position;
            *draft = file;
        }
        draft.is_draft = false;
        Ok(())
    }

    /// Like [`Filesystem::publish`], but `path` must not exist. If several clients try
    /// concurrently, one succeeds and the others get EEXIST.
    pub async fn publish_new(&self, draft: &mut File, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        let inode = InodeId(finish(draft).await?.inode);

        self.call("publish", path, || async {
            let end = self.vacant(path, false).await?;
            self.may(&end.dir, WRITE | SEARCH).await?;
            self.client().link(inode, end.parent(), &end.name).await
        })
        .await?;
        draft.is_draft = false;
        Ok(())
    }

    /// The end of a path that leads to no file, or to a regular file that the caller may write.
    async fn writable_end(&self, path: &Path) -> Result<End, Errno> {
        let end = self.walk(path, true).await?;
        refuse_if(end.has_slash && end.is_entry(), Errno::EISDIR)?;
        if let Some(old) = &end.attr {
            refuse_if(old.kind() == FileKind::Directory, Errno::EISDIR)?;
            self.may(old, WRITE).await?;
            refuse_if(old.kind() != FileKind::Regular, Errno::ENXIO)?;
        }
        Ok(end)
    }

    async fn name(&self, draft: Attr, path: &Path) -> Result<Publication, Errno> {
        let inode = InodeId(draft.inode);
        let end = self.writable_end(path).await?;
        let Some(old) = end.attr else {
            self.may(&end.dir, WRITE | SEARCH).await?;
            return match self.client().link(inode, end.parent(), &end.name).await {
                // Another client has just made the file, which the next attempt replaces.
                Err(Errno::EEXIST) => Err(Errno::ESTALE),
                linked => linked.map(|_| Publication::Named),
            };
        };

        let has_links = guard!(DRAFT_BREAKS_HARD_LINK, old.nlink > 1);
        if has_links
            || if_allowed(self.may_remove(&end.dir, &old, false).await)?.is_none()
            || if_allowed(self.take_over(inode, &old).await)?.is_none()
        {
            return Ok(Publication::InPlace);
        }
        match self.client().link_over(inode, end.parent(), &end.name).await {
            Err(Errno::EOPNOTSUPP) => self.link_and_rename(inode, end).await?,
            linked => _ = linked?,
        }
        Ok(Publication::Named)
    }

    /// Gives the draft all that the old file would keep in a write.
    async fn take_over(&self, draft: InodeId, old: &Attr) -> Result<(), Errno> {
        let client = self.client();
        let new = client.getattr(draft).await?;
        let may_give = self.caller.owns(old) && (old.gid == new.gid || self.caller.is_in(old.gid));
        refuse_if(!may_give, Errno::EPERM)?;

        if new.class != old.class {
            client.convert(draft, old.class).await?;
        }
        self.copy_xattrs(InodeId(old.inode), draft).await?;

        // An ACL has changed the mode.
        let new = client.getattr(draft).await?;
        let mode = if self.caller.uid == 0 { old.mode } else { without_privileges(old.mode) };
        let changed = |old: u32, new: u32| (old != new).then_some(old);
        let set = SetAttr {
            uid: changed(old.uid, new.uid),
            gid: changed(old.gid, new.gid),
            mode: changed(mode, new.mode),
            ..SetAttr::default()
        };
        if set.is_empty() { Ok(()) } else { client.setattr(draft, set).await.map(drop) }
    }

    /// Makes the extended attributes and the ACL of `to` those of `from`. A write removes capabilities.
    async fn copy_xattrs(&self, from: InodeId, to: InodeId) -> Result<(), Errno> {
        let client = self.client();
        let mut names = client.listxattr(from).await?;
        names.retain(|name| name != CAPABILITY);
        // The draft may have inherited an ACL from its directory.
        for name in client.listxattr(to).await?.iter().filter(|name| !names.contains(name)) {
            client.removexattr(to, name).await?;
        }

        // An ACL may take away the permission to set the others.
        names.sort_by_key(|name| is_acl(name));
        for name in names {
            let value = match client.getxattr(from, &name).await {
                Err(Errno::ENODATA) => continue,
                value => value?,
            };
            match is_acl(&name) {
                true => client.set_acl(to, &name, &value, false).await?,
                false => client.setxattr(to, &name, &value, 0).await?,
            }
        }
        Ok(())
    }

    /// Replaces a file in the two steps that masters of 0.5.0 need. A cancelled call does both.
    async fn link_and_rename(&self, draft: InodeId, end: End) -> Result<(), Errno> {
        let client = self.connection.client.clone();
        let passing = Bytes::from(format!("{DRAFT_PREFIX}{}", draft.get()));
        let dir = end.parent();
        let steps = async move {
            client.link(draft, dir, &passing).await?;
            let renamed = client.rename(dir, &passing, dir, &end.name, 0).await;
            if renamed.is_err() {
                _ = client.unlink(dir, &passing).await;
            }
            renamed
        };
        self.client().detached(self.caller.runs(steps)).await
    }
}

/// Commits the draft's bytes. EINVAL for another file.
async fn finish(draft: &mut File) -> io::Result<Attr> {
    refuse_if(!draft.is_draft, Errno::EINVAL)?;
    draft.flush().await?;
    Ok(draft.metadata().await?.0)
}
