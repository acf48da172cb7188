//! Changes the settings of buckets and objects, each by one operation, and only for their owner
//! (invariant W7).

use crate::state::{Inode, Outcome, State};
use crate::tables::Xattrs;
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::pb::{self, ConfigureOp, OpResult, S3Setting};
use mooseng_core::posix::Feature;
use mooseng_core::posix::objects::ABOUT;
use mooseng_core::posix::objects::settings::public_in;
use mooseng_tables::Read;
use prost::Message;

/// The content of the extended attribute that stores a setting; empty if there is none.
pub(crate) fn stored(read: &impl Read, inode: &Inode, setting: S3Setting) -> Outcome<Bytes> {
    if inode.row.xattrs == 0 {
        return Ok(Bytes::new());
    }
    let row = read.get::<Xattrs>(&(inode.id(), setting.stored_xattr().into()))?;
    Ok(row.unwrap_or_default().value)
}

impl State<'_> {
    /// The result has the inode's attributes if the setting lies in an extended attribute.
    pub(crate) fn configure(&mut self, op: &ConfigureOp) -> Outcome<OpResult> {
        refuse_if(op.deadline_ns != 0 && self.now > op.deadline_ns, Errno::ETIMEDOUT)?;
        match op.setting() {
            S3Setting::PublicUrl => self.set_public_url(op)?,
            S3Setting::UrlNeighbours => self.add_url_neighbours(op)?,
            S3Setting::PrivateKeys => self.take_over_private_keys(op)?,
            S3Setting::PrivateKey => {
                let privacy = self.privacy_after_setting(op, &self.unheld(op.inode)?)?;
                self.store_privacy(privacy)?
            }
            setting => return self.store_setting(op, setting),
        }
        Ok(OpResult::default())
    }

    fn store_setting(&mut self, op: &ConfigureOp, setting: S3Setting) -> Outcome<OpResult> {
        let inode = self.unheld(op.inode)?;
        refuse_if(inode.attr.nlink == 0, Errno::ESTALE)?;
        self.vet_configurer(&inode, op)?;
        let privacy = self.privacy_after_setting(op, &inode)?;

        let name = Bytes::from(setting.stored_xattr());
        let old = stored(self.db, &inode, setting)?;
        match setting.stored_after(old, op.value.clone(), op.inode)? {
            Some(value) => {
                let flags = if op.is_initial { crate::xattrs::CREATE } else { 0 };
                self.setxattr(&pb::SetxattrOp { inode: op.inode, name, value, flags })?
            }
            None => self.removexattr(&pb::RemovexattrOp { inode: op.inode, name })?,
        };
        self.store_privacy(privacy)?;

        let mut inode = self.inode(op.inode)?;
        inode.attr.mode = setting.mode_after(&inode.attr, op.value.clone());
        Ok(OpResult { attr: Some(self.save(inode)?), ..OpResult::default() })
    }

    fn vet_configurer(&self, inode: &Inode, op: &ConfigureOp) -> Outcome<()> {
        let setting = op.setting();
        // The permission to write suffices for tags, and was checked with the export.
        if setting != S3Setting::Tags {
            self.vet_owner(inode)?;
        }

        // Gateways of the user that the rules name apply them, with that user's permissions.
        let rules = op.value.clone().filter(|_| setting == S3Setting::Lifecycle);
        if let Some((rules, caller)) = rules.zip(self.caller) {
            let named = pb::BucketSetting::decode(rules).map(|rules| rules.uid);
            refuse_if(named != Ok(caller), Errno::EPERM)?;
        }
        Ok(())
    }

    fn vet_owner(&self, inode: &Inode) -> Result<(), Errno> {
        let is_foreign = self.caller.is_some_and(|uid| uid != inode.attr.uid);
        refuse_if(guard!(WRITER_PUBLISHES, is_foreign), Errno::EPERM)
    }

    /// Refuses a whole description that makes an inode public, except to the owner. A PUT or a copy
    /// stores one, and so do older gateways and mounts.
    pub(crate) fn vet_publisher(&self, op: &pb::SetxattrOp) -> Outcome<()> {
        if op.name != ABOUT || !self.has(Feature::GuardedSettings) {
            return Ok(());
        }
        let bucket = public_in(&op.value);
        if bucket == 0 {
            return Ok(());
        }

        let inode = self.unheld(op.inode)?;
        if public_in(&stored(self.db, &inode, S3Setting::Acl)?) != bucket {
            self.vet_owner(&inode)?;
        }
        Ok(())
    }
}
