//! Remembers the keys that S3 clients have made private (invariant W9). The record belongs to the
//! key and not to its file, because a restore on a mount changes the file's mode or replaces the file.

use super::stored;
use crate::Covers;
use crate::state::{Fault, Inode, Outcome, State};
use crate::tables::{Inodes, PrivateKeyCounts, PrivateKeys};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, About, Grant, ObjectAction, ObjectKey, ObjectOp, S3Setting};
use mooseng_tables::{Read, TableError};
use prost::Message;

/// A bucket with more private keys forgets some that have no file. No quota counts these rows.
const KEYS_KEPT: u64 = if cfg!(test) { 10 } else { 100_000 };
/// Each new key beyond that checks so many others, so about a quarter of the keys stay unused.
const KEYS_CHECKED: usize = 4;

/// A change that is validated, and is stored when the rest of its operation has succeeded.
pub(super) struct PrivacyChange {
    bucket: InodeId,
    key: Vec<u8>,
    is_private: bool,
}

/// Whether anonymous callers may not read this key of the bucket.
pub(super) fn is_private(read: &impl Read, bucket: InodeId, key: &str) -> Result<bool, TableError> {
    match read.get::<PrivateKeyCounts>(&bucket)? {
        Some(row) => read.contains::<PrivateKeys>(&(InodeId(row.set), key.into())),
        None => Ok(false),
    }
}

/// The value of the setting by which a restored directory takes over the private keys of this one.
pub(crate) fn as_former_bucket(read: &impl Read, dir: &Inode) -> Outcome<Bytes> {
    refuse_if(!read.contains::<PrivateKeyCounts>(&dir.id())?, Errno::ENODATA)?;
    Ok(pb::FormerBucket { inode: dir.attr.inode }.encode_to_vec().into())
}

/// The inode that such a value names.
fn former_bucket(op: &pb::ConfigureOp) -> Result<u64, Errno> {
    let former = pb::FormerBucket::decode(op.value.clone().unwrap_or_default());
    Ok(former.map_err(|_| Errno::EINVAL)?.inode)
}

/// The key of a folder ends with a slash, and leads to its directory.
fn path_of(key: &str) -> &str {
    key.strip_suffix('/').unwrap_or(key)
}

/// Whether an ACL for an existing object makes it private; `None` if it says nothing about that.
fn privacy_by(acl: pb::CannedAcl) -> Option<bool> {
    (acl.is_private || acl.opens_file).then_some(acl.is_private)
}

fn end_of(set: InodeId) -> (InodeId, Vec<u8>) {
    (InodeId(set.get() + 1), Vec::new())
}

impl State<'_> {
    /// What a PUT or a new description changes. ESTALE if the key leads elsewhere.
    pub(super) fn privacy_after_object(&self, op: &ObjectOp) -> Outcome<Option<PrivacyChange>> {
        let About { public, is_private, opens_file, keeps_privacy, .. } =
            About::decode(op.about.clone()).unwrap_or_default();
        let wanted = match op.action() {
            ObjectAction::Put | ObjectAction::PutFolder => {
                (is_private || !keeps_privacy).then_some(is_private)
            }
            ObjectAction::Describe => privacy_by(pb::CannedAcl { public, is_private, opens_file }),
            _ => None,
        };
        let Some(key) = &op.key else { return Ok(None) };
        let Some(change) = self.privacy_change(key, wanted)? else { return Ok(None) };

        let place = self.place_of_key(&self.live_dir(key.bucket)?, path_of(&key.key))?;
        refuse_if(place.is_none_or(|place| !place.is_that_of(op)), Errno::ESTALE)?;
        Ok(Some(change))
    }

    /// What a new ACL changes, or the record of a file that an older gateway has made private.
    pub(super) fn privacy_after_setting(
        &self,
        op: &pb::ConfigureOp,
        file: &Inode,
    ) -> Outcome<Option<PrivacyChange>> {
        let key = op.key.as_ref().filter(|key| file.is_dir() == key.key.ends_with('/'));
        let Some(key) = key else { return Ok(None) };
        let wanted = match op.setting() {
            S3Setting::Acl => pb::CannedAcl::decode(op.value.clone().unwrap_or_default())
                .ok()
                .and_then(privacy_by),
            S3Setting::PrivateKey => {
                let about = About::decode(stored(self.db, file, S3Setting::Acl)?);
                let is_closed = file.is_dir() || file.attr.mode & libc::S_IROTH == 0;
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
        let Some(wanted) = wanted else { return Ok(None) };
        let bucket = InodeId(key.bucket);
        let is_new = is_private(self.db, bucket, &key.key)? != wanted;
        Ok(is_new.then(|| PrivacyChange {
            bucket,
            key: key.key.clone().into(),
            is_private: wanted,
        }))
    }

    fn inode_of_key(&self, bucket: &Inode, key: &str) -> Outcome<Option<u64>> {
        let Some(place) = self.place_of_key(bucket, path_of(key))? else { return Ok(None) };
        Ok(self.dentry(&place.dir, place.name.as_bytes())?.map(|entry| entry.inode))
    }

    pub(super) fn store_privacy(&mut self, change: Option<PrivacyChange>) -> Outcome<()> {
        let Some(PrivacyChange { bucket, key, is_private }) = change else { return Ok(()) };
        let first = pb::PrivateKeysRow { set: bucket.get(), ..Default::default() };
        let mut row = self.db.get::<PrivateKeyCounts>(&bucket)?.unwrap_or(first);
        let key = (InodeId(row.set), key);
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

    /// Hands the private keys of a removed bucket to the directory that replaces it. It does nothing
    /// if they are gone, as when the operation is repeated. EEXIST if that directory has its own.
    pub(super) fn take_over_private_keys(&mut self, op: &pb::ConfigureOp) -> Outcome<()> {
        let (bucket, former) = (self.live_dir(op.inode)?, InodeId(former_bucket(op)?));
        let row = self.db.get::<PrivateKeyCounts>(&former)?;
        let Some(row) = row.filter(|_| guard!(RESTORED_BUCKET_FORGETS_PRIVATE_KEYS, true)) else {
            return Ok(());
        };

        let removed = self.db.get::<Inodes>(&former)?.and_then(|row| row.attr).unwrap_or_default();
        refuse_if(removed.nlink > 0, Errno::EPERM)?;
        let is_foreign = |caller: u32| caller != removed.uid || caller != bucket.attr.uid;
        refuse_if(self.caller.is_some_and(is_foreign), Errno::EPERM)?;
        refuse_if(self.has_private_keys(&bucket)?, Errno::EEXIST)?;

        self.db.delete::<PrivateKeyCounts>(&former)?;
        Ok(self.db.put::<PrivateKeyCounts>(&bucket.id(), &row)?)
    }

    /// Refuses to take private keys from a volume outside the grant.
    pub(crate) fn vet_former_bucket(&self, grant: &Grant, op: &pb::ConfigureOp) -> Outcome<()> {
        refuse_if(grant.read_only, Errno::EROFS)?;
        let Some(former) = self.db.get::<Inodes>(&InodeId(former_bucket(op)?))? else {
            return Ok(());
        };
        let volume = former.attr.unwrap_or_default().volume;
        Ok(refuse_if(!grant.covers(self.db, volume)?, Errno::ESTALE)?)
    }

    fn forget_unused_keys(&mut self, bucket: InodeId, row: &mut pb::PrivateKeysRow) -> Outcome<()> {
        let set = InodeId(row.set);
        let rows = self.db.range::<PrivateKeys>(&(set, row.cursor.to_vec()), Some(&end_of(set)));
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
        let set = InodeId(row.set);
        let from = (set, Vec::new());
        let keys = self.db.first_rows::<PrivateKeys>(&from, Some(&end_of(set)), max as usize)?;
        keys.iter().try_for_each(|(key, _)| self.db.delete::<PrivateKeys>(key))?;

        row.count -= keys.len() as u64;
        self.save_key_count(bucket, &row)?;
        Ok(keys.len() as u32)
    }
}
