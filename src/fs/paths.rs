//! Follows paths as Linux does.

use super::Filesystem;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::TARGET_BYTES_MAX;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::rights::SEARCH;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Most symbolic links in one path.
const LINKS_MAX: u32 = 40;

/// Where a path ends.
pub(super) struct End {
    /// The directory of the last name.
    pub dir: Attr,
    /// The directories above that one.
    above: Vec<Attr>,
    /// Empty for the root.
    pub name: Bytes,
    /// What has the name.
    pub attr: Option<Attr>,
    /// A slash follows the name.
    pub has_slash: bool,
}

impl End {
    pub fn parent(&self) -> InodeId {
        InodeId(self.dir.inode)
    }

    /// Whether the name is one that a directory can gain or lose.
    pub fn is_entry(&self) -> bool {
        !matches!(&self.name[..], b"" | b"." | b"..")
    }

    /// Whether the name lies below this directory.
    pub fn is_below(&self, dir: &Attr) -> bool {
        self.above.iter().chain([&self.dir]).any(|it| it.inode == dir.inode)
    }

    /// The inode that the path leads to.
    pub fn found(&self) -> Result<Attr, Errno> {
        let attr = self.attr.ok_or(Errno::ENOENT)?;
        refuse_if(self.has_slash && attr.kind() != FileKind::Directory, Errno::ENOTDIR)?;
        Ok(attr)
    }

    /// Puts the names of a path before those that are `left`, of which the last one is next.
    fn take(&mut self, path: &Bytes, left: &mut Vec<Bytes>) {
        self.has_slash |= left.is_empty() && path.ends_with(b"/");
        if path.starts_with(b"/") {
            self.dir = self.above.drain(..).next().unwrap_or(self.dir);
        }
        self.name = Bytes::new();
        self.attr = Some(self.dir);
        let names = path.rsplit(|byte| *byte == b'/').filter(|name| !name.is_empty());
        left.extend(names.map(|name| path.slice_ref(name)));
    }
}

impl Filesystem {
    /// Follows a path, and with `follows` also a symbolic link at its end.
    pub(super) async fn walk(&self, path: &Path, follows: bool) -> Result<End, Errno> {
        let client = self.client();
        let path = path.as_os_str().as_bytes();
        refuse_if(path.is_empty(), Errno::ENOENT)?;
        refuse_if(path.len() > TARGET_BYTES_MAX, Errno::ENAMETOOLONG)?;
        refuse_if(path.contains(&0), Errno::EINVAL)?;
        let dir = client.getattr(client.root()).await?;
        let mut left = Vec::new();
        let mut links = 0;
        let mut end =
            End { dir, above: Vec::new(), name: Bytes::new(), attr: None, has_slash: false };
        end.take(&Bytes::copy_from_slice(path), &mut left);
        while let Some(name) = left.pop() {
            self.may(&end.dir, SEARCH).await?;
            end.name = name;
            if !end.is_entry() {
                end.dir = end.above.pop_if(|_| end.name == "..").unwrap_or(end.dir);
                end.attr = Some(end.dir);
                continue;
            }
            let attr = match client.lookup(end.parent(), &end.name).await {
                Err(Errno::ENOENT) if left.is_empty() => return Ok(End { attr: None, ..end }),
                found => found?,
            };
            end.attr = Some(attr);
            match attr.kind() {
                FileKind::Symlink if follows || !left.is_empty() => {
                    links += 1;
                    refuse_if(links > LINKS_MAX, Errno::ELOOP)?;
                    end.take(&client.readlink(InodeId(attr.inode)).await?, &mut left);
                }
                FileKind::Regular if left.is_empty() => {
                    if self.connection.changed(InodeId(attr.inode)).await {
                        end.attr = Some(client.getattr(InodeId(attr.inode)).await?);
                    }
                }
                _ if left.is_empty() => {}
                FileKind::Directory => end.above.push(std::mem::replace(&mut end.dir, attr)),
                _ => return Err(Errno::ENOTDIR),
            }
        }
        Ok(end)
    }

    /// The inode of a path. A symbolic link before a last slash is always followed.
    pub(super) async fn find(&self, path: &Path, follows: bool) -> Result<Attr, Errno> {
        self.walk(path, follows || path.as_os_str().as_bytes().ends_with(b"/")).await?.found()
    }
}
