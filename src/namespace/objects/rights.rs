//! What a gateway's user may do beyond the permissions of files: keep uploads in a bucket that the
//! user cannot write, and store the settings of the user's own bucket.

use crate::state::{Inode, Outcome, State};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::pb::{self, CreateOp, FileKind, ObjectAction, ObjectOp, Origin, op::Op};
use mooseng_core::posix::Feature;
use mooseng_core::posix::objects::{KEY_BYTES_MAX, SETTINGS, UPLOADS};
use mooseng_core::posix::rights::{SEARCH, User, WRITE};
use prost::Message;
use std::borrow::Cow;

impl State<'_> {
    /// The directory whose setting the operation changes.
    pub(crate) fn bucket_of_setting(&self, op: &Op) -> Option<u64> {
        let (Op::Setxattr(pb::SetxattrOp { inode, name, .. })
        | Op::Removexattr(pb::RemovexattrOp { inode, name })) = op
        else {
            return None;
        };
        let is_setting = name.starts_with(SETTINGS.as_bytes());
        (is_setting && self.has(Feature::BucketSettings)).then_some(*inode)
    }

    /// Only the owner changes a setting. It must name the owner, or a gateway of another user would
    /// apply the owner's lifecycle rules.
    pub(crate) fn vet_setting(&self, user: pb::Owner, bucket: u64, op: &Op) -> Outcome<()> {
        if let Op::Setxattr(op) = op {
            let named = pb::BucketSetting::decode(op.value.clone()).map(|setting| setting.uid);
            refuse_if(named != Ok(user.uid), Errno::EPERM)?;
        }
        Ok(User::Mapped(user).may_set_acl(&self.unheld(bucket)?.attr)?)
    }

    /// Whether the user may make or remove this directory of uploads, without the permission to
    /// write its parent.
    pub(crate) fn is_own_upload(&self, user: User, op: &Op) -> Outcome<bool> {
        match op {
            Op::Create(op) if op.upload_for != 0 => self.vet_new_upload(user, op).map(|()| true),
            Op::Object(op) if self.has(Feature::BucketSettings) => self.changes_upload(user, op),
            _ => Ok(false),
        }
    }

    fn vet_new_upload(&self, user: User, op: &CreateOp) -> Outcome<()> {
        let is_fit = op.kind() == FileKind::Directory && op.origin() == Origin::Upload;
        refuse_if(!is_fit || op.nameless, Errno::EINVAL)?;
        let is_own = matches!(user, User::Mapped(own) if (own.uid, own.gid) == (op.uid, op.gid));
        refuse_if(!is_own, Errno::EPERM)?;
        let parent = self.unheld(op.parent)?;
        let mut bucket = op.parent;
        if op.name != UPLOADS {
            bucket = parent.row.parent;
            let all = self.dentry(&self.inode(bucket)?, UPLOADS.as_bytes())?;
            refuse_if(all.is_none_or(|entry| entry.inode != op.parent), Errno::ESTALE)?;
        }
        user.may(&parent.guarded(), SEARCH)?;
        user.may(&self.live_dir(op.upload_for)?.guarded(), WRITE | SEARCH)?;
        let mut at = op.upload_for;
        // Each directory takes at least two bytes of a key.
        for _ in 0..=KEY_BYTES_MAX / 2 {
            if at == bucket {
                return Ok(());
            }
            at = self.inode(at)?.row.parent;
        }
        Err(Errno::ESTALE.into())
    }

    fn changes_upload(&self, user: User, op: &ObjectOp) -> Outcome<bool> {
        use ObjectAction::*;
        if !matches!(op.action(), PutFolder | DeleteFolder | Prune) {
            return Ok(false);
        }
        let parent = self.inode(op.parent)?;
        let Some(entry) = self.dentry(&parent, &op.name)? else { return Ok(false) };
        let dir = self.inode(entry.inode)?;
        let is_all = op.name == UPLOADS;
        let is_allowed = if is_all { op.action() == Prune } else { user.may_own(&dir.attr) };
        let is_upload = dir.is_dir() && dir.row.origin() == Origin::Upload;
        Ok(is_upload && is_allowed && user.may(&parent.guarded(), SEARCH).is_ok())
    }
}

/// The directory of all uploads belongs to the bucket's owner, so that its maker has no power over
/// the uploads of others.
pub(crate) fn with_owner<'a>(op: &'a CreateOp, parent: &Inode) -> Cow<'a, CreateOp> {
    if op.upload_for == 0 || op.name != UPLOADS {
        return Cow::Borrowed(op);
    }
    let pb::Attr { uid, gid, mode, .. } = parent.attr;
    Cow::Owned(CreateOp { uid, gid, mode: mode & 0o1777 | 0o555, umasked: 0, ..op.clone() })
}
