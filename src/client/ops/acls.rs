//! Reads and changes ACLs. An inode's attributes say which ACLs it has, so an inode without one
//! costs no query.

use crate::{Client, SetAttr};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Attr, op::Op};
use mooseng_core::posix::acl::{ACCESS, Acl, DEFAULT};
use mooseng_core::posix::rights::Guarded;

/// The names of the inode's ACLs among its extended attributes.
pub(super) fn names(attr: &Attr) -> impl Iterator<Item = &'static [u8]> + use<> {
    [attr.has_acl().then_some(ACCESS), attr.default_acl.map(|_| DEFAULT)].into_iter().flatten()
}

/// An ACL as programs see it (invariant Z1).
fn shown(name: &[u8], attr: &Attr, stored: &[u8]) -> Result<Bytes, Errno> {
    let acl = Acl::parse(stored)?.ok_or(Errno::ENODATA)?;
    Ok(if name == ACCESS { acl.with_mode(attr.mode) } else { acl }.value())
}

impl Client {
    /// [`Client::getxattr`] for an ACL, which every user may read.
    pub(super) async fn acl(&self, ino: InodeId, name: &[u8]) -> Result<Bytes, Errno> {
        let attr = self.getattr(ino).await?;
        names(&attr).find(|has| *has == name).ok_or(Errno::ENODATA)?;
        let stored = self.stored_xattr(ino, name).await?;
        shown(name, &self.getattr(ino).await?, &stored)
    }

    /// [`Client::acl`] from the cache.
    pub(super) fn acl_cached(&self, ino: InodeId, name: &[u8]) -> Option<Result<Bytes, Errno>> {
        let attr = self.rights_cached(ino)?;
        if !names(&attr).any(|has| has == name) {
            return Some(Err(Errno::ENODATA));
        }
        let stored = self.cache.table.get(ino)?.lock().xattr(name)??;
        Some(shown(name, &attr, &stored))
    }

    /// These attributes with the inode's ACL.
    pub async fn guarded(&self, attr: Attr) -> Result<Guarded, Errno> {
        if !attr.has_acl() {
            return Ok(Guarded { attr, acl: Bytes::new() });
        }
        match Box::pin(self.stored_xattr(InodeId(attr.inode), ACCESS)).await {
            // Another mount has just removed the ACL, and may have changed the mode with it.
            Err(Errno::ENODATA) => {
                let attr = Box::pin(self.getattr_now(InodeId(attr.inode))).await?;
                if attr.has_acl() {
                    Err(Errno::EACCES)
                } else {
                    Ok(Guarded { attr, acl: Bytes::new() })
                }
            }
            found => Ok(Guarded { attr, acl: found? }),
        }
    }

    /// Sets the ACL whose extended attribute has this name, or with an empty value removes it. An
    /// access ACL also sets the mode, and with `kill_setgid` clears that bit.
    ///
    /// - EINVAL, ENOSPC: the ACL is malformed or too long.
    /// - EOPNOTSUPP: the volume allows no ACLs.
    /// - EBUSY: a mount that ignores ACLs can reach the volume.
    pub async fn set_acl(
        &self,
        ino: InodeId,
        name: &[u8],
        value: &[u8],
        kill_setgid: bool,
    ) -> Result<(), Errno> {
        let acl = Acl::parse(value)?;
        let default = name == DEFAULT;
        let value = acl.as_ref().map(Acl::value).unwrap_or_default();
        let op = Op::SetAcl(pb::SetAclOp { inode: ino.get(), default, value, kill_setgid });
        self.grant().vet(&op, true)?;
        refuse_if(ino.is_past(), Errno::EROFS)?;
        self.vet(ino, |user, attr| user.may_set_acl(attr)).await?;
        let attr = self.getattr(ino).await?;
        // `cp -p` sets each mode by such calls. A chmod needs no ACLs in the volume, and can be
        // answered early.
        match acl {
            _ if names(&attr).any(|has| has == name) => {}
            None => return Ok(()),
            Some(acl) if !default && !acl.is_extended() => {
                let mode = Some(attr.mode & if kill_setgid { 0o5000 } else { 0o7000 } | acl.mode());
                return self.setattr(ino, SetAttr { mode, ..SetAttr::default() }).await.map(drop);
            }
            Some(_) => {}
        }
        let done = self.run_on_xattrs(ino, op).await;
        if done == Err(Errno::EBUSY) {
            tracing::warn!(
                "cannot set an ACL: a client of this volume is older than 0.3.0, or was mounted \
                 before the masters were upgraded; unmount that client and mount it again"
            );
        }
        done
    }
}
