//! Deletes objects and buckets. A directory that a gateway has made goes with its last key. One
//! that a mount has made goes too if a client deletes that key, unless it has settings of its own.

use super::bucket::vet_key;
use super::tidying::Remains;
use super::writing::operation;
use super::{ATTEMPTS_MAX, Bucket, Error, Listing, Result, Rights, Store, as_gateway, in_time};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Condition, ObjectAction};
use mooseng_core::posix::objects::UPLOADS;

/// A directory's parent, name and inode.
type Dir = (u64, String, u64);

impl Bucket {
    /// Deletes an object. A missing one is no error, unless the condition demands one.
    pub async fn delete(&self, key: &str, condition: Condition) -> Result<()> {
        self.vet_change(key)?;
        match vet_key(key) {
            Ok(()) => {
                let dirs = Remains::Dirs(key.to_owned());
                let is_part = self.origin == pb::Origin::Upload;
                let prunes_plain = !is_part && self.store.client().has_bucket_settings();
                in_time(self.tidily(dirs, self.delete_any(key, condition, prunes_plain))).await
            }
            Err(_) => self.head().await.and_then(|_| Ok(condition.vet("")?)),
        }
    }

    /// The same for reserved keys too.
    pub(super) async fn delete_any(
        &self,
        key: &str,
        condition: Condition,
        prunes_plain: bool,
    ) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let found = self.find(key).await?;
            if found.etag.is_empty() {
                return Ok(condition.vet("")?);
            }
            let op = pb::ObjectOp {
                condition: Some(condition.clone()),
                prunes_plain,
                ..Default::default()
            };
            if self.remove(key, &found.dirs, op).await? {
                return Ok(());
            }
        }
        Err(Error::Changed)
    }

    /// Removes an object that was found below `dirs`, with the conditions of `op`. Returns false if
    /// the key has changed since.
    pub(super) async fn remove(&self, key: &str, dirs: &[u64], op: pb::ObjectOp) -> Result<bool> {
        let (action, path) = match key.strip_suffix('/') {
            Some(path) => (ObjectAction::DeleteFolder, path),
            None => (ObjectAction::Delete, key),
        };
        let at = path.matches('/').count();
        let name = path.rsplit('/').next().unwrap_or(path);
        let pb::ObjectOp { condition, unchanged, key: object_key, prunes_plain, .. } = op;
        let op = pb::ObjectOp {
            condition,
            unchanged,
            key: object_key,
            prunes_plain,
            ..operation(action, dirs[at], name)
        };
        match as_gateway(self.store.client().change_object(op)).await {
            Err(Errno::ENOENT | Errno::ESTALE | Errno::ENODATA) => Ok(false),
            Err(Errno::EISDIR | Errno::ENOTDIR | Errno::ECANCELED) => Ok(false),
            done => {
                if done?.is_hollow {
                    self.prune(key, &dirs[..=at], prunes_plain).await;
                }
                Ok(true)
            }
        }
    }

    /// Removes those of a key's directories that have become needless, with `prunes_plain` also
    /// those of mounts. One of a gateway that stays after an error shows in no listing.
    pub(super) async fn prune(&self, key: &str, dirs: &[u64], prunes_plain: bool) {
        let ends = key.match_indices('/').map(|(at, _)| at + 1);
        let mut levels =
            Vec::from_iter(dirs[..dirs.len() - 1].iter().zip(key.split('/')).zip(ends));
        while let Some(((parent, name), end)) = levels.pop() {
            let prunes_plain = prunes_plain && self.scope.vet_write(&key[..end]).is_ok();
            let op = pb::ObjectOp { prunes_plain, ..operation(ObjectAction::Prune, *parent, name) };
            let pruned = as_gateway(self.store.client().change_object(op));
            if !pruned.await.is_ok_and(|result| result.is_hollow) {
                break;
            }
        }
    }

    /// Whether it has other keys than the empty directories of mounts. A client that deletes all
    /// keys which it has listed leaves such directories, and then expects to delete the bucket.
    async fn has_objects(&self) -> Result<bool> {
        let mut last = String::new();
        loop {
            let mut page = self
                .list(Listing { after: &last, limit: usize::MAX, ..Listing::default() })
                .await?;
            if page.entries.iter().any(|entry| !entry.is_bare) {
                return Ok(true);
            }
            let Some(entry) = page.entries.pop().filter(|_| page.is_truncated) else {
                return Ok(false);
            };
            last = entry.key;
        }
    }

    /// Removes the directory with this key and those below it, if all are left over from keys.
    /// Returns whether it is gone.
    pub(super) async fn prune_tree(&self, key: &str) -> Result<bool> {
        if !self
            .list(Listing { prefix: key, limit: 1, ..Listing::default() })
            .await?
            .entries
            .is_empty()
        {
            return Ok(false);
        }
        let Some(dirs) = self.empty_tree(key).await? else { return Ok(false) };
        self.remove_dirs(dirs, false).await
    }

    /// The directory with this key and those below it, each after its parent; `None` if they have
    /// other files than parts.
    async fn empty_tree(&self, key: &str) -> Result<Option<Vec<Dir>>> {
        let found = self.find(key).await?;
        let parent = found.dirs.iter().rev().nth(1).copied().unwrap_or(0);
        let name = key.rsplit('/').nth(1).unwrap_or_default().to_owned();
        let mut dirs = Vec::from_iter(found.attr.map(|top| (parent, name, top.inode)));
        let mut next = 0;
        while let Some((_, name, dir)) = dirs.get(next).cloned() {
            next += 1;
            match self.store.entries(InodeId(dir)).await {
                _ if name == UPLOADS => {}
                Err(error) if error.is_stale() => {}
                Ok((_, 1..)) => return Ok(None),
                below => {
                    dirs.extend(below?.0.into_iter().map(|(name, attr)| (dir, name, attr.inode)))
                }
            }
        }
        Ok(Some(dirs))
    }

    /// Returns whether all but the bucket itself are gone. With `ends_bucket` those that mounts
    /// have made go too.
    async fn remove_dirs(&self, mut dirs: Vec<Dir>, ends_bucket: bool) -> Result<bool> {
        while let Some((parent @ 1.., name, _)) = dirs.pop() {
            let op = pb::ObjectOp { ends_bucket, ..operation(ObjectAction::Prune, parent, &name) };
            match as_gateway(self.store.client().change_object(op)).await {
                Ok(_) | Err(Errno::ENOENT | Errno::ESTALE | Errno::ENODATA) => {}
                Err(Errno::ENOTEMPTY | Errno::ENOTDIR) => return Ok(false),
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(true)
    }
}

impl Store {
    /// Removes a bucket without objects, and its unfinished uploads. EBUSY if it is a volume.
    pub async fn delete_bucket(&self, name: &str, rights: &Rights) -> Result<()> {
        let bucket = self.bucket(name, rights).await?;
        let client = self.client();
        bucket.vet_owner()?;
        if bucket.has_objects().await? {
            return Err(Error::BucketNotEmpty);
        }
        let (attr, _) = bucket.head().await?;
        mooseng_core::errno::refuse_if(attr.volume == attr.inode, Errno::EBUSY)?;
        let dirs = bucket.empty_tree("").await?.ok_or(Error::BucketNotEmpty)?;
        for (id, _) in bucket.upload_dirs().await? {
            bucket.remove_upload(&id).await?;
        }
        bucket.remove_dirs(dirs, true).await?;
        as_gateway(client.rmdir(client.root(), name.as_bytes())).await.map_err(
            |errno| match errno {
                Errno::ENOTEMPTY => Error::BucketNotEmpty,
                Errno::ENOENT => Error::NoSuchBucket,
                other => other.into(),
            },
        )
    }
}
