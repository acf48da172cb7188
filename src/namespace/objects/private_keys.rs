//! Remembers the keys that S3 clients have made private (invariant W9). The record belongs to the
//! key and not to its file, because a restore on a mount changes the file's mode or replaces the file.

use super::stored;
use crate::state::{Fault, Inode, Outcome, State};
use crate::tables::{PrivateKeyCounts, PrivateKeys};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, About, ObjectAction, ObjectKey, ObjectOp, S3Setting};
use mooseng_tables::{Read, TableError};
use prost::Message;

/// A bucket with more private keys forgets some that have no file. No quota counts these rows.
const KEYS_KEPT: u64 = if cfg!(test) { 10 } else { 100_000 };
/// Each new key beyond that checks so many others, so about a quarter of the keys stay unused.
const KEYS_CHECKED: usize = 4;

/// A change that is validated, and is stored when the rest of its operation has succeeded.
pub(super) struct PrivacyChange {
    key: (InodeId, Vec<u8>),
    is_private: bool,
}

/// Whether an ACL for an existing object makes it private; `None` if it says nothing about that.
fn privacy_by(acl: pb::CannedAcl) -> Option<bool> {
    (acl.is_private || acl.opens_file).then_some(acl.is_private)
}

fn end_of(bucket: InodeId) -> (InodeId, Vec<u8>) {
    (InodeId(bucket.get() + 1), Vec::new())
}

impl State<'_> {
    /// What a PUT or a new description changes. ESTALE if the key leads elsewhere.
    pub(super) fn privacy_after_object(&self, op: &ObjectOp) -> Outcome<Option<PrivacyChange>> {
        let About { public, is_private, opens_file, .. } =
            About::decode(op.about.clone()).unwrap_or_default();
        let wanted = match op.action() {
            ObjectAction::Put => Some(is_private),
            ObjectAction::Describe => privacy_by(pb::CannedAcl { public, is_private, opens_file }),
            _ => None,
        };
        let Some(key) = &op.key else { return Ok(None) };
        let Some(change) = self.privacy_change(key, wanted)? else { return Ok(None) };

        let place = self.place_of_key(&self.live_dir(key.bucket)?, &key.key)?;
        refuse_if(place.is_none_or(|place| !place.is_that_of(op)), Errno::ESTALE)?;
        Ok(Some(change))
    }

    /// What a new ACL changes, or the record of a file that an older gateway has made private.
    pub(super) fn privacy_after_setting(
        &self,
        op: &pb::ConfigureOp,
        file: &Inode,
    ) -> Outcome<Option<PrivacyChange>> {
        let Some(key) = op.key.as_ref().filter(|_| !file.is_dir()) else { return Ok(None) };
        let wanted = match op.setting() {
            S3Setting::Acl => pb::CannedAcl::decode(op.value.clone().unwrap_or_default())
                .ok()
                .and_then(privacy_by),
            S3Setting::PrivateKey => {
                let about = About::decode(stored(self.db, file, S3Setting::Acl)?);
                let is_closed = file.attr.mode & libc::S_IROTH == 0;
                (is_closed && about.is_ok_and(|about| about.is_private)).then_some(true)
            }
            _ => None,
        };
        let Some(change) = self.privacy_change(key, wanted)? else { return Ok(None) };

        let found = self.inode_of_key(&self.live_dir(key.bucket)?, &key.key)?;
        refuse_if(found != Some(op.inode), Errno::ESTALE)?;
        Ok(Some(change))
    }

    fn privacy_change(
        &self,
        key: &ObjectKey,
        wanted: Option<bool>,
    ) -> Outcome<Option<PrivacyChange>> {
        let Some(is_private) = wanted else { return Ok(None) };
        let key = (InodeId(key.bucket), key.key.as_bytes().to_vec());
        let is_new = self.db.contains::<PrivateKeys>(&key)? != is_private;
        Ok(is_new.then_some(PrivacyChange { key, is_private }))
    }

    fn inode_of_key(&self, bucket: &Inode, key: &str) -> Outcome<Option<u64>> {
        let Some(place) = self.place_of_key(bucket, key)? else { return Ok(None) };
        Ok(self.dentry(&place.dir, place.name.as_bytes())?.map(|entry| entry.inode))
    }

    pub(super) fn store_privacy(&mut self, change: Option<PrivacyChange>) -> Outcome<()> {
        let Some(PrivacyChange { key, is_private }) = change else { return Ok(()) };
        let bucket = key.0;
        let mut row = self.db.get::<PrivateKeyCounts>(&bucket)?.unwrap_or_default();
        if is_private {
            if row.count >= KEYS_KEPT {
                self.forget_unused_keys(bucket, &mut row)?;
            }
            self.db.put::<PrivateKeys>(&key, &pb::EmptyRow {})?;
            row.count += 1;
        } else {
            self.db.delete::<PrivateKeys>(&key)?;
            row.count -= 1;
        }
        Ok(self.save_key_count(bucket, &row)?)
    }

    fn forget_unused_keys(&mut self, bucket: InodeId, row: &mut pb::PrivateKeysRow) -> Outcome<()> {
        let from = (bucket, row.cursor.to_vec());
        let rows = self.db.range::<PrivateKeys>(&from, Some(&end_of(bucket)));
        let mut rows = rows.take(KEYS_CHECKED + 1).collect::<Result<Vec<_>, _>>()?;
        let next = if rows.len() > KEYS_CHECKED { rows.pop() } else { None };
        row.cursor = next.map(|((_, key), _)| key.into()).unwrap_or_default();

        let dir = self.inode(bucket.get())?;
        for (key, _) in rows {
            match self.inode_of_key(&dir, &String::from_utf8_lossy(&key.1)) {
                Ok(None) => {
                    self.db.delete::<PrivateKeys>(&key)?;
                    row.count -= 1;
                }
                // A mount holds a directory of the key, and may be restoring the file.
                Ok(Some(_)) | Err(Fault::Held(_)) => {}
                Err(fault) => return Err(fault),
            }
        }
        Ok(())
    }

    fn save_key_count(
        &mut self,
        bucket: InodeId,
        row: &pb::PrivateKeysRow,
    ) -> Result<(), TableError> {
        match row.count {
            0 => self.db.delete::<PrivateKeyCounts>(&bucket),
            _ => self.db.put::<PrivateKeyCounts>(&bucket, row),
        }
    }

    /// Whether this inode is a bucket with private keys.
    pub(crate) fn has_private_keys(&self, inode: &Inode) -> Result<bool, TableError> {
        Ok(inode.is_dir() && self.db.contains::<PrivateKeyCounts>(&inode.id())?)
    }

    /// Frees at most `max` private keys of a bucket that is gone. Returns how many.
    pub(crate) fn free_private_keys(&mut self, inode: &Inode, max: u32) -> Result<u32, TableError> {
        if !self.has_private_keys(inode)? {
            return Ok(0);
        }
        let bucket = inode.id();
        let mut row = self.db.get::<PrivateKeyCounts>(&bucket)?.unwrap_or_default();
        let from = (bucket, Vec::new());
        let keys = self.db.first_rows::<PrivateKeys>(&from, Some(&end_of(bucket)), max as usize)?;
        keys.iter().try_for_each(|(key, _)| self.db.delete::<PrivateKeys>(key))?;

        row.count -= keys.len() as u64;
        self.save_key_count(bucket, &row)?;
        Ok(keys.len() as u32)
    }
}
