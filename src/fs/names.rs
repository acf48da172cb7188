//! Makes, moves and removes names.

use super::paths::End;
use super::{FileType, Filesystem};
use mooseng_client::NewNode;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::posix::effects::without_privileges;
use mooseng_core::posix::rights::{READ, SEARCH, WRITE};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

impl Filesystem {
    /// The end of a path whose last name must be new.
    pub(super) async fn vacant(&self, path: &Path, is_dir: bool) -> Result<End, Errno> {
        let end = self.walk(path, false).await?;
        refuse_if(end.attr.is_some(), Errno::EEXIST)?;
        refuse_if(end.has_slash && !is_dir, Errno::ENOENT)?;
        Ok(end)
    }

    /// Creates a directory with mode 0o777 minus the umask, as mkdir(2) does.
    pub async fn create_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        let caller = &self.caller;
        self.call("create_dir", path, || async {
            let end = self.vacant(path, true).await?;
            self.may(&end.dir, WRITE | SEARCH).await?;
            let kind = FileKind::Directory;
            let mode = caller.mode_in(&end.dir, 0o777);
            let new = NewNode { kind, mode, uid: caller.uid, gid: caller.gid(), rdev: 0 };
            self.client().mkdir(end.parent(), &end.name, new).await.map(drop)
        })
        .await
    }

    /// Creates a directory and any missing parent directories.
    pub async fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut dirs =
            Vec::from_iter(path.as_ref().ancestors().filter(|dir| !dir.as_os_str().is_empty()));
        while let Some(dir) = dirs.pop() {
            if let Err(error) = self.create_dir(dir).await
                && !self.metadata(dir).await.is_ok_and(|found| found.is_dir())
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Creates `link` as a symbolic link to `target`, as symlink(2) does.
    pub async fn symlink(
        &self,
        target: impl AsRef<Path>,
        link: impl AsRef<Path>,
    ) -> io::Result<()> {
        let target = target.as_ref().as_os_str().as_bytes();
        let link = link.as_ref();
        let caller = &self.caller;
        refuse_if(target.is_empty(), Errno::ENOENT)?;
        refuse_if(target.contains(&0), Errno::EINVAL)?;
        self.call("symlink", link, || async {
            let end = self.vacant(link, false).await?;
            self.may(&end.dir, WRITE | SEARCH).await?;
            self.client()
                .symlink(end.parent(), &end.name, target, caller.uid, caller.gid())
                .await
                .map(drop)
        })
        .await
    }

    /// Creates `link` as a hard link to a file, as link(2) does with `fs.protected_hardlinks`.
    pub async fn hard_link(
        &self,
        original: impl AsRef<Path>,
        link: impl AsRef<Path>,
    ) -> io::Result<()> {
        let original = original.as_ref();
        let link = link.as_ref();
        self.call("hard_link", link, || async {
            let attr = self.find(original, false).await?;
            let end = self.vacant(link, false).await?;
            if !self.caller.owns(&attr) {
                let is_plain =
                    attr.kind() == FileKind::Regular && without_privileges(attr.mode) == attr.mode;
                refuse_if(!is_plain || self.may(&attr, READ | WRITE).await.is_err(), Errno::EPERM)?;
            }
            self.may(&end.dir, WRITE | SEARCH).await?;
            self.client().link(InodeId(attr.inode), end.parent(), &end.name).await.map(drop)
        })
        .await
    }

    /// Removes a file or any other entry that is not a directory, as unlink(2) does.
    pub async fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        self.call("remove_file", path, || async {
            let end = self.walk(path, false).await?;
            let attr = end.found()?;
            refuse_if(!end.is_entry() || end.has_slash, Errno::EISDIR)?;
            self.may_remove(&end.dir, &attr, false).await?;
            self.client().unlink(end.parent(), &end.name).await
        })
        .await
    }

    /// Removes an empty directory, as rmdir(2) does.
    pub async fn remove_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        self.call("remove_dir", path, || async {
            let end = self.walk(path, false).await?;
            match &end.name[..] {
                b"" => return Err(Errno::EBUSY),
                b"." => return Err(Errno::EINVAL),
                b".." => return Err(Errno::ENOTEMPTY),
                _ => self.may_remove(&end.dir, &end.attr.ok_or(Errno::ENOENT)?, true).await?,
            }
            self.client().rmdir(end.parent(), &end.name).await
        })
        .await
    }

    /// Removes a directory and all its contents. Symbolic links are never followed, even if one
    /// replaces a directory during the removal.
    pub async fn remove_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        let client = self.client();
        let top = self.symlink_metadata(path).await?;
        if top.file_type() == FileType::Symlink {
            return self.remove_file(path).await;
        }
        let mut open = vec![(
            self.call("remove_dir_all", path, || self.open_dir(top.0, path)).await?,
            Vec::new(),
        )];
        while let Some((listing, _)) = open.last_mut() {
            let (attr, name) = match listing.next_entry().await? {
                None => open
                    .pop()
                    .map(|(listing, name)| (listing.attr, name))
                    .expect("it was just read"),
                Some(entry) => {
                    let attr = entry.metadata()?.0;
                    let name = entry.file_name().as_bytes().to_vec();
                    if attr.kind() == FileKind::Directory {
                        open.push((
                            self.call("remove_dir_all", path, || self.open_dir(attr, path)).await?,
                            name,
                        ));
                        continue;
                    }
                    (attr, name)
                }
            };
            let Some(dir) = open.last().map(|(listing, _)| listing.attr) else { break };
            let parent = InodeId(dir.inode);
            let is_dir = attr.kind() == FileKind::Directory;
            let removed = self.call("remove_dir_all", path, || async {
                self.may_remove(&dir, &attr, is_dir).await?;
                if is_dir {
                    client.rmdir(parent, &name).await
                } else {
                    client.unlink(parent, &name).await
                }
            });
            removed.await.or_else(|error| {
                if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
            })?;
        }
        self.remove_dir(path).await
    }

    /// Renames a file or directory, replacing `to`, as rename(2) does. After a crash, `to` never
    /// has an older version of the renamed file's contents.
    ///
    /// # Examples
    ///
    /// Readers see either the old or the new contents, never a partial file:
    ///
    /// ```no_run
    /// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
    /// files.write("/settings.new", "colour = blue\n").await?;
    /// files.rename("/settings.new", "/settings").await?;
    /// files.sync_all().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        let from = from.as_ref();
        let to = to.as_ref();
        self.call("rename", from, || async {
            let old = self.walk(from, false).await?;
            let new = self.walk(to, false).await?;
            refuse_if(!old.is_entry() || !new.is_entry(), Errno::EBUSY)?;
            let moved = old.found()?;
            let is_dir = moved.kind() == FileKind::Directory;
            refuse_if(new.has_slash && !is_dir, Errno::ENOTDIR)?;
            refuse_if(new.is_below(&moved), Errno::EINVAL)?;
            refuse_if(new.attr.is_some_and(|it| old.is_below(&it)), Errno::ENOTEMPTY)?;
            if new.attr.is_some_and(|it| it.inode == moved.inode) {
                return self.confirm_links(moved.inode, [&new, &old]).await;
            }
            self.may_remove(&old.dir, &moved, is_dir).await?;
            match &new.attr {
                Some(replaced) => self.may_remove(&new.dir, replaced, is_dir).await?,
                None => self.may(&new.dir, WRITE | SEARCH).await?,
            }
            if is_dir && old.parent() != new.parent() {
                self.may(&moved, WRITE).await?;
            }
            self.client().rename(old.parent(), &old.name, new.parent(), &new.name, 0).await
        })
        .await
    }

    /// ESTALE unless both names lead to the inode, so that their rename has nothing to do.
    ///
    /// Two walks also find one inode if the same rename has happened between them, or since the
    /// source was cached. So the leader is asked, and for the source last.
    async fn confirm_links(&self, inode: u64, target_then_source: [&End; 2]) -> Result<(), Errno> {
        for end in target_then_source {
            let found = match guard!(CACHE_CONFIRMS_RENAME, true) {
                true => self.client().lookup_now(end.parent(), &end.name).await,
                false => self.client().lookup(end.parent(), &end.name).await,
            };
            let is_linked = match found {
                Err(Errno::ENOENT) => false,
                found => found?.inode == inode,
            };
            refuse_if(guard!(BOTH_RENAMES_SUCCEED, !is_linked), Errno::ESTALE)?;
        }
        Ok(())
    }
}
