//! Changes modes, owners, times and extended attributes. All these calls follow symbolic links.
#![expect(
    clippy::disallowed_types,
    reason = "the public interface has the times of std, and reads no clock"
)]

use super::Filesystem;
use mooseng_client::{SetAttr, SetTime};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::acl::{DEFAULT, is_acl};
use mooseng_core::posix::effects::without_privileges;
use mooseng_core::posix::rights::{READ, WRITE};
use std::ffi::{OsStr, OsString};
use std::fs::Permissions;
use std::io;
use std::os::unix::{ffi::OsStrExt, fs::PermissionsExt};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// The nearest time that an inode can have.
fn at(time: SystemTime) -> SetTime {
    SetTime::At(match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().try_into().unwrap_or(i64::MAX),
        Err(before) => -before.duration().as_nanos().try_into().unwrap_or(i64::MAX),
    })
}

impl Filesystem {
    /// Makes the change that `allowed` returns for the inode; EPERM if it returns none.
    async fn set(
        &self,
        path: &Path,
        allowed: &(dyn Fn(&Attr) -> Option<SetAttr> + Sync),
    ) -> io::Result<()> {
        self.call("set_attributes", path, || async {
            let attr = self.find(path, true).await?;
            self.client()
                .setattr(InodeId(attr.inode), allowed(&attr).ok_or(Errno::EPERM)?)
                .await
                .map(drop)
        })
        .await
    }

    /// Sets the mode, as chmod(2) does.
    pub async fn set_permissions(
        &self,
        path: impl AsRef<Path>,
        permissions: Permissions,
    ) -> io::Result<()> {
        self.set(path.as_ref(), &|attr| {
            let mode = Some(
                permissions.mode() & if self.caller.is_in(attr.gid) { 0o7777 } else { 0o5777 },
            );
            self.caller.owns(attr).then(|| SetAttr { mode, ..SetAttr::default() })
        })
        .await
    }

    /// Sets the owner and group, as chown(2) does. `None` leaves that value unchanged.
    pub async fn chown(
        &self,
        path: impl AsRef<Path>,
        uid: Option<u32>,
        gid: Option<u32>,
    ) -> io::Result<()> {
        let caller = &self.caller;
        self.set(path.as_ref(), &|attr| {
            let kill_priv =
                attr.kind() != FileKind::Directory && without_privileges(attr.mode) != attr.mode;
            let set = SetAttr { uid, gid, kill_priv, ..SetAttr::default() };
            let is_allowed = (set.is_empty() || caller.owns(attr))
                && uid.is_none_or(|uid| uid == attr.uid || caller.uid == 0)
                && gid.is_none_or(|gid| gid == attr.gid || caller.is_in(gid));
            is_allowed.then_some(set)
        })
        .await
    }

    /// Sets the access and modification times, as utimensat(2) does. `None` leaves that time
    /// unchanged.
    pub async fn set_times(
        &self,
        path: impl AsRef<Path>,
        accessed: Option<SystemTime>,
        modified: Option<SystemTime>,
    ) -> io::Result<()> {
        let set =
            SetAttr { atime: accessed.map(at), mtime: modified.map(at), ..SetAttr::default() };
        self.set(path.as_ref(), &|attr| (set.is_empty() || self.caller.owns(attr)).then_some(set))
            .await
    }

    /// The inode, if the caller may read or write its extended attribute.
    async fn with_xattr(&self, path: &Path, name: &[u8], wanted: u32) -> Result<Attr, Errno> {
        let attr = self.find(path, true).await?;
        let is_root = self.caller.uid == 0;
        let writes = wanted == WRITE;
        let refusal = if writes { Errno::EPERM } else { Errno::ENODATA };
        match name.split_inclusive(|byte| *byte == b'.').next().unwrap_or_default() {
            _ if writes && name == DEFAULT && attr.kind() != FileKind::Directory => {
                return Err(Errno::EACCES);
            }
            _ if is_acl(name) => refuse_if(writes && !self.caller.owns(&attr), refusal)?,
            b"security." => refuse_if(writes && !is_root, refusal)?,
            b"trusted." => refuse_if(!is_root, refusal)?,
            b"user." => {
                let is_dir = attr.kind() == FileKind::Directory;
                let is_sticky =
                    is_dir && attr.mode & libc::S_ISVTX != 0 && !self.caller.owns(&attr);
                refuse_if(
                    (writes && is_sticky) || !(is_dir || attr.kind() == FileKind::Regular),
                    refusal,
                )?;
                self.may(&attr, wanted).await?;
            }
            _ => return Err(Errno::EOPNOTSUPP),
        }
        Ok(attr)
    }

    /// Returns the value of an extended attribute, as getxattr(2) does, or fails with ENODATA if it
    /// is not set. ACLs use the same attribute names and format as on Linux.
    pub async fn xattr(
        &self,
        path: impl AsRef<Path>,
        name: impl AsRef<OsStr>,
    ) -> io::Result<Vec<u8>> {
        let path = path.as_ref();
        let name = name.as_ref().as_bytes();
        self.call("xattr", path, || async {
            let attr = self.with_xattr(path, name, READ).await?;
            self.client().getxattr(InodeId(attr.inode), name).await.map(Vec::from)
        })
        .await
    }

    /// Lists the names of the extended attributes, as listxattr(2) does.
    pub async fn xattr_names(&self, path: impl AsRef<Path>) -> io::Result<Vec<OsString>> {
        let path = path.as_ref();
        let all = self.call("xattr_names", path, || async {
            self.client().listxattr(InodeId(self.find(path, true).await?.inode)).await
        });
        let shown = all
            .await?
            .into_iter()
            .filter(|name| self.caller.uid == 0 || !name.starts_with(b"trusted."));
        Ok(shown.map(|name| OsStr::from_bytes(&name).to_owned()).collect())
    }

    /// Sets an extended attribute of at most 64 KiB, as setxattr(2) does.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
    /// files.set_xattr("/photo.jpg", "user.place", "Oslo").await?;
    /// assert_eq!(files.xattr("/photo.jpg", "user.place").await?, b"Oslo");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_xattr(
        &self,
        path: impl AsRef<Path>,
        name: impl AsRef<OsStr>,
        value: impl AsRef<[u8]>,
    ) -> io::Result<()> {
        let path = path.as_ref();
        let name = name.as_ref().as_bytes();
        let value = value.as_ref();
        refuse_if(value.len() > mooseng_core::limits::XATTR_VALUE_BYTES_MAX, Errno::E2BIG)?;
        self.call("set_xattr", path, || async {
            let Attr { inode, gid, .. } = self.with_xattr(path, name, WRITE).await?;
            match is_acl(name) {
                true => {
                    self.client()
                        .set_acl(InodeId(inode), name, value, !self.caller.is_in(gid))
                        .await
                }
                false => self.client().setxattr(InodeId(inode), name, value, 0).await,
            }
        })
        .await
    }

    /// Removes an extended attribute, as removexattr(2) does.
    pub async fn remove_xattr(
        &self,
        path: impl AsRef<Path>,
        name: impl AsRef<OsStr>,
    ) -> io::Result<()> {
        let path = path.as_ref();
        let name = name.as_ref().as_bytes();
        self.call("remove_xattr", path, || async {
            let attr = self.with_xattr(path, name, WRITE).await?;
            self.client().removexattr(InodeId(attr.inode), name).await
        })
        .await
    }
}
