//! Reads and changes extended attributes.

use super::attributes::data;
use crate::Client;
use crate::cache::inode::Inode;
use crate::cause::Cause;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::XATTR_NAME_BYTES_MAX;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::posix::acl::is_acl;
use mooseng_core::posix::objects::settings;
use mooseng_core::posix::{CAPABILITY, CHANGES_SINCE, feed, trash};
use mooseng_core::{guard, pb};

impl Client {
    /// The value of an extended attribute; `ENODATA` if there is none.
    pub async fn getxattr(&self, ino: InodeId, name: &[u8]) -> Result<Bytes, Errno> {
        if is_acl(name) {
            return self.acl(ino, name).await;
        }
        if !name.starts_with(b"security.") {
            self.permit(ino, mooseng_core::posix::rights::READ).await?;
        }
        self.stored_xattr(ino, name).await
    }

    /// An extended attribute that the masters compute: [`SUMS`](mooseng_core::posix::SUMS), or
    /// [`SNAPSHOT_BEFORE`](mooseng_core::posix::SNAPSHOT_BEFORE), [`CHANGES_SINCE`],
    /// [`trash::REMOVER`] or [`feed::XATTR`] with their numbers, or a setting of S3.
    /// `ENODATA` if the inode or the masters have none.
    pub async fn computed_xattr(&self, ino: InodeId, name: &[u8]) -> Result<Bytes, Errno> {
        if let Some(numbers) = name.strip_prefix(CHANGES_SINCE.as_bytes()) {
            return self.changes_since(ino, numbers).await;
        }
        if let Some(start) = name.strip_prefix(feed::XATTR.as_bytes()) {
            return self.feed_xattr(ino, start).await;
        }
        let is_setting = name.starts_with(settings::EXPLICIT.as_bytes());
        // `undo` asks every directory, and few have any attribute.
        let has_none = || self.cache.table.get(ino).is_some_and(|it| it.lock().has_no_xattrs());
        refuse_if(is_setting && has_none(), Errno::ENODATA)?;

        let is_of_past = is_setting
            || self.queries.views.lists_snapshots(ino)
            || name.starts_with(trash::REMOVER.as_bytes());
        refuse_if(ino.is_past() && !is_of_past, Errno::ENODATA)?;
        let query = pb::GetxattrQuery { inode: ino.get(), name: Bytes::copy_from_slice(name) };
        self.loader.ask_nearest(Query::Getxattr(query)).await.and_then(data)
    }

    /// The value as the masters have it.
    pub(super) async fn stored_xattr(&self, ino: InodeId, name: &[u8]) -> Result<Bytes, Errno> {
        if let Some(known) = self.stored_xattr_cached(ino, name) {
            return known;
        }
        let change = self.known_attr(ino).map(|attr| attr.change);
        let name = Bytes::copy_from_slice(name);
        let query = Query::Getxattr(pb::GetxattrQuery { inode: ino.get(), name: name.clone() });
        let found = self.loader.ask_nearest(query).await.and_then(data);
        let value = match &found {
            Ok(value) => Some(value.clone()),
            Err(Errno::ENODATA) => None,
            Err(errno) => return Err(*errno),
        };
        if let Some(inode) = self.cache.table.get(ino) {
            inode.lock().learn_xattr(change, name, value);
        }
        found
    }

    /// [`Client::getxattr`] from the cache, if that may still be used.
    pub fn getxattr_cached(&self, ino: InodeId, name: &[u8]) -> Option<Result<Bytes, Errno>> {
        if is_acl(name) { self.acl_cached(ino, name) } else { self.stored_xattr_cached(ino, name) }
    }

    fn stored_xattr_cached(&self, ino: InodeId, name: &[u8]) -> Option<Result<Bytes, Errno>> {
        if !(1..=XATTR_NAME_BYTES_MAX).contains(&name.len()) {
            return Some(Err(Errno::ERANGE));
        }
        let known = self.cache.table.get(ino)?.lock().xattr(name)?;
        Some(known.ok_or(Errno::ENODATA))
    }

    /// Names of the extended attributes.
    pub async fn listxattr(&self, ino: InodeId) -> Result<Vec<Bytes>, Errno> {
        let mut names = self.stored_names(ino).await?;
        names.extend(super::acls::names(&self.getattr(ino).await?).map(Bytes::from_static));
        Ok(names)
    }

    /// The same without ACLs.
    async fn stored_names(&self, ino: InodeId) -> Result<Vec<Bytes>, Errno> {
        let none = |inode: &Inode| inode.lock().has_no_xattrs();
        if self.cache.table.get(ino).is_some_and(|inode| none(&inode)) {
            return Ok(Vec::new());
        }
        let change = self.known_attr(ino).map(|attr| attr.change);
        let query = Query::Listxattr(pb::ListxattrQuery { inode: ino.get() });
        let pb::NamesResult { mut names, has_hidden } =
            match self.loader.ask_nearest(query).await?.result.result {
                Some(Found::Names(found)) => found,
                None => pb::NamesResult::default(),
                _ => return Err(Cause::UnexpectedAnswer.into()),
            };
        if let Some(inode) = self.cache.table.get(ino) {
            let mut state = inode.lock();
            if names.is_empty()
                && !guard!(HIDDEN_SETTINGS_SEEM_ABSENT, has_hidden)
                && change.is_some_and(|at| state.attr.is_some_and(|a| a.change == at))
            {
                state.no_xattrs();
            }
            if state.loses_capabilities() {
                names.retain(|name| name != CAPABILITY);
            }
        }
        Ok(names)
    }

    /// Sets an extended attribute; `flags` are `XATTR_CREATE` and `XATTR_REPLACE`.
    pub async fn setxattr(
        &self,
        ino: InodeId,
        name: &[u8],
        value: &[u8],
        flags: u32,
    ) -> Result<(), Errno> {
        if is_acl(name) {
            return self.set_acl(ino, name, value, false).await;
        }
        if name == CAPABILITY {
            self.follow_writes(ino).await;
        }
        self.vet_unhidden(ino, name).await?;
        let op = Op::Setxattr(pb::SetxattrOp {
            inode: ino.get(),
            name: Bytes::copy_from_slice(name),
            value: settings::for_mounts(name, Bytes::copy_from_slice(value)),
            flags,
        });
        self.change_xattr(ino, op).await
    }

    /// Removes an extended attribute; `ENODATA` if there is none.
    pub async fn removexattr(&self, ino: InodeId, name: &[u8]) -> Result<(), Errno> {
        if is_acl(name) {
            return self.set_acl(ino, name, &[], false).await;
        }
        if guard!(REMOVECAP_BEFORE_COMMIT, name == CAPABILITY) {
            self.follow_writes(ino).await;
        }
        self.vet_unhidden(ino, name).await?;
        let name = Bytes::copy_from_slice(name);
        self.change_xattr(ino, Op::Removexattr(pb::RemovexattrOp { inode: ino.get(), name })).await
    }

    /// Refuses an attribute that stores a setting of S3 with EPERM. An archive from version 0.5.0
    /// may have one (invariant W7).
    async fn vet_unhidden(&self, ino: InodeId, name: &[u8]) -> Result<(), Errno> {
        if !settings::is_hidden(name, true) {
            return Ok(());
        }
        let is_dir = self.getattr(ino).await?.kind() == pb::FileKind::Directory;
        refuse_if(settings::is_hidden(name, is_dir), Errno::EPERM)
    }

    /// Stores a setting of a bucket or object, if the caller owns the inode.
    pub async fn set_s3_setting(
        &self,
        ino: InodeId,
        setting: pb::S3Setting,
        value: Bytes,
    ) -> Result<(), Errno> {
        refuse_if(ino.is_past(), Errno::EROFS)?;
        refuse_if(!self.guards_settings(), Errno::EOPNOTSUPP)?;
        let op = pb::ConfigureOp {
            inode: ino.get(),
            setting: setting.into(),
            value: Some(value),
            ..Default::default()
        };
        self.run_on_xattrs(ino, Op::Configure(op)).await
    }

    /// Commits earlier writes before a change of the file's capabilities. The commit removes the
    /// capabilities, so the change must not overtake it.
    async fn follow_writes(&self, ino: InodeId) {
        if let Some(inode) = self.cache.table.get(ino) {
            // The descriptors that are open for writing report the error.
            let _ = self.writeback.commit_all(&inode).await;
        }
    }

    async fn change_xattr(&self, ino: InodeId, op: Op) -> Result<(), Errno> {
        self.permit(ino, mooseng_core::posix::rights::WRITE).await?;
        self.run_on_xattrs(ino, op).await
    }

    /// Runs an operation that makes the cached extended attributes of the inode wrong.
    pub(super) async fn run_on_xattrs(&self, ino: InodeId, op: Op) -> Result<(), Errno> {
        // Keeps the inode cached until the answer is there. It tells whether the inode still has a
        // name; otherwise the kernel must repeat the call (see `was_in_vain`).
        let inode = self.cache.table.get_or_new(ino);
        let done = self.session.run(op).await;
        // The cache is dropped after an error too, because the outcome may be unknown.
        inode.lock().xattrs = None;
        done.map(drop)
    }
}
