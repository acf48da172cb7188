//! Writes objects. The bytes go into a file without a name, which ends with the gateway's session.
//! One operation of the masters then gives it its key (invariant W1).

use super::admission::begin_transfer;
use super::bucket::vet_new_key;
use super::tidying::Remains;
use super::{ATTEMPTS_MAX, Bucket, Error, Expiration, Object, Result, UMASK, as_gateway, in_time};
use bytes::Bytes;
use mooseng_client::connection::OwnedFile;
use mooseng_client::{Manner, NewFile, Use, uncharged, with_umask};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::mark;
use mooseng_core::pb::{self, About, Condition, FileKind, KeySettings, ObjectAction, ObjectResult};
use mooseng_core::posix::objects::{EMPTY_ETAG, derived_etag};
use mooseng_core::seam::BoxFuture;
use prost::Message;
use std::ops::Range;
use std::time::Duration;

/// Shorter pieces are copied, because each may keep a much larger buffer alive.
const SHARED_BYTES_MIN: usize = 64 << 10;

/// An object that is durable.
#[derive(Clone, Debug)]
pub struct Stored {
    /// Without quotes.
    pub etag: String,
    /// Those of its file.
    pub attr: pb::Attr,
    /// Its headers, tags and checksum.
    pub about: About,
    /// When a lifecycle rule will delete it.
    pub expiration: Option<Expiration>,
}

impl Stored {
    fn new(key: &str, attr: pb::Attr, about: About, settings: Option<&KeySettings>) -> Stored {
        let etag = if about.etag.is_empty() { derived_etag(&attr, 0) } else { about.etag.clone() };
        Stored { etag, attr, expiration: Expiration::of(settings, key, &attr, &about), about }
    }
}

/// An object on its way. Nothing stays of it if it is dropped.
pub struct Writer {
    bucket: Bucket,
    key: String,
    condition: Condition,
    /// The directories of the key that exist, from the bucket on.
    dirs: Vec<u64>,
    /// `None` if the key is that of a directory.
    file: Option<OwnedFile>,
    len: u64,
    settings: Option<KeySettings>,
}

impl Bucket {
    /// Begins an object. Fails already if it could not be stored now.
    pub async fn begin(&self, key: &str, condition: Condition) -> Result<Writer> {
        self.vet_change(key)?;
        vet_new_key(key)?;
        for _ in 0..ATTEMPTS_MAX {
            let ObjectResult { dirs, etag, settings, .. } = *self.place_of(key).await?;
            condition.vet(&etag)?;
            // Directories that are made later pass the volume, the class, the group and the default
            // ACL of this one on.
            let dir = InodeId(dirs[dirs.len() - 1]);
            let new = NewFile {
                mode: with_umask(0o666, UMASK),
                flags: libc::O_WRONLY,
                ..NewFile::default()
            };
            let mut file = None;
            if !key.ends_with('/') {
                match as_gateway(self.store.client().create_nameless(dir, new)).await {
                    Ok((attr, handle)) => {
                        file = Some(self.store.connection.opened(attr.inode, handle))
                    }
                    Err(Errno::ENOENT | Errno::ESTALE) => continue,
                    Err(errno) => return Err(errno.into()),
                }
            }
            return Ok(Writer {
                bucket: self.clone(),
                key: key.to_owned(),
                condition,
                dirs,
                file,
                len: 0,
                settings,
            });
        }
        Err(Error::Changed)
    }

    /// Stores an object whose bytes are all in memory, with the ETag in `about`. That takes fewer
    /// round trips than a [`Writer`].
    pub async fn put(
        &self,
        key: &str,
        bytes: Bytes,
        about: About,
        condition: Condition,
    ) -> Result<Stored> {
        begin_transfer(self.store.client(), Use::Write, bytes.len()).await?;
        // The wait for a limit must not use up the time for storing.
        self.store.client().pay(Use::Write, bytes.len() as u64).await;
        in_time(self.put_small(key, bytes, about, condition)).await
    }

    async fn put_small(
        &self,
        key: &str,
        bytes: Bytes,
        about: About,
        condition: Condition,
    ) -> Result<Stored> {
        self.vet_change(key)?;
        vet_new_key(key)?;
        let found = self.place_of(key).await?;
        let name = key.rsplit('/').next().unwrap_or(key);
        condition.vet(&found.etag)?;
        if let Some(dir) = found.dirs.get(key.matches('/').count()).filter(|_| !name.is_empty()) {
            let op = pb::ObjectOp {
                key: self.object_key(&found.dirs, key),
                ..self.described(operation(ObjectAction::Put, *dir, name), &about, &condition)
            };
            match as_gateway(self.store.client().put_object(
                op,
                with_umask(if about.is_private { 0o660 } else { 0o666 }, UMASK),
                bytes.clone(),
            ))
            .await
            {
                Ok(result) => {
                    let attr = result.attr.ok_or(Errno::EIO)?;
                    return Ok(Stored::new(key, attr, about, found.settings.as_ref()));
                }
                Err(errno @ (Errno::EIO | Errno::ENOSPC | Errno::EEXIST | Errno::ENODATA)) => {
                    return Err(errno.into());
                }
                // A writer repeats each step, or tells why it fails.
                Err(_) => {
                    mark!("small object stored step by step");
                }
            }
        }
        let mut writer = self.begin(key, condition).await?;
        uncharged(writer.append(bytes)).await?;
        writer.finish(about).await
    }

    fn described(&self, op: pb::ObjectOp, about: &About, condition: &Condition) -> pb::ObjectOp {
        pb::ObjectOp {
            etag: about.etag.clone(),
            about: about.encode_to_vec().into(),
            condition: Some(condition.clone()),
            is_part: self.origin == pb::Origin::Upload,
            ..op
        }
    }

    /// Follows the key of a new object. Directories without keys make way for a file.
    pub(super) async fn place_of(&self, key: &str) -> Result<Box<ObjectResult>> {
        let found = self.find(key).await?;
        let is_free = match found.attr.map(|attr| attr.kind()) {
            Some(FileKind::Directory) => {
                key.ends_with('/') || self.prune_tree(&format!("{key}/")).await?
            }
            kind => !found.is_blocked && kind.is_none_or(|kind| kind == FileKind::Regular),
        };
        if is_free { Ok(found) } else { Err(Error::Conflict) }
    }

    /// Copies an object. Within one volume and class no bytes move. The copy has the headers, tags
    /// and checksum of `about`. An object that is copied to its own key stays the same file.
    pub async fn copy(
        &self,
        source: &mut Object,
        key: &str,
        about: About,
        condition: Condition,
    ) -> Result<Stored> {
        let about = About { etag: source.etag.clone(), ..about };
        if source.open.is_some() && source.place == self.place(key) {
            return in_time(self.redescribe(source, key, about, condition)).await;
        }
        let writer = self.begin(key, condition).await?;
        writer.copy_from(source, 0..source.attr.size, 0).await?;
        writer.finish(about).await
    }

    /// Replaces only the description, so that the file keeps its mode, its owner and its writers.
    pub(super) async fn redescribe(
        &self,
        object: &Object,
        key: &str,
        about: About,
        condition: Condition,
    ) -> Result<Stored> {
        self.vet_change(key)?;
        let client = self.store.client();
        condition.vet(&object.etag)?;
        self.keep_private(&object.attr, &about).await?;
        if !client.describes_objects() {
            let inode = InodeId(object.attr.inode);
            let content = Some(about.encode_to_vec().into());
            as_gateway(client.replace_setting(inode, pb::S3Setting::Tags, content, false)).await?;
            return Ok(Stored::new(key, object.attr, about, None));
        }

        let found = self.find(key).await?;
        let dir = *found.dirs.get(key.matches('/').count()).ok_or(Error::Changed)?;
        let name = key.rsplit('/').next().unwrap_or(key);
        let op = pb::ObjectOp {
            inode: object.attr.inode,
            key: self.object_key(&found.dirs, key),
            ..self.described(operation(ObjectAction::Describe, dir, name), &about, &condition)
        };
        let attr = match as_gateway(client.change_object(op)).await {
            Err(Errno::ENOENT | Errno::ESTALE) => return Err(Error::Changed),
            result => result?.attr.ok_or(Errno::EIO)?,
        };
        if about.opens_file {
            self.set_mode(&attr, attr.mode | libc::S_IROTH).await?;
        }
        Ok(Stored::new(key, attr, about, found.settings.as_ref()))
    }
}

impl Writer {
    pub(super) fn file(&self) -> Result<&OwnedFile> {
        self.file.as_ref().ok_or(Error::BadKey(
            "a key that ends with a slash is a directory, so the object must be empty",
        ))
    }

    /// Appends bytes. Waits while the gateway has too many that are not stored yet.
    pub fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.len == 0 {
                begin_transfer(self.bucket.store.client(), Use::Write, bytes.len()).await?;
            }
            self.append(bytes).await
        })
    }

    fn append(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        as_gateway(async move {
            if bytes.is_empty() {
                return Ok(());
            }
            let file = self.file()?;
            let at = self.len;
            let client = file.client();
            let handle = file.handle;
            let written = if bytes.len() >= SHARED_BYTES_MIN {
                client.write(handle, at, bytes).await
            } else if let Some(written) =
                client.write_buffered(handle, at, &bytes, Manner::default())
            {
                written
            } else {
                client.write(handle, at, Bytes::copy_from_slice(&bytes)).await
            };
            self.len += written? as u64;
            Ok(())
        })
    }

    /// Takes a range within another object as the bytes from the offset `to` on.
    pub(super) async fn copy_from(
        &self,
        source: &mut Object,
        range: Range<u64>,
        to: u64,
    ) -> Result<()> {
        let Some(from) = source.open.as_ref().filter(|_| !range.is_empty()) else { return Ok(()) };
        as_gateway(self.file()?.copy_from(from, range, to)).await?;
        source.vet().await
    }

    /// Gives the object its key, with the ETag in `about`. Every gateway and mount finds it
    /// afterwards.
    pub fn finish(mut self, mut about: About) -> BoxFuture<'static, Result<Stored>> {
        as_gateway(in_time(async move {
            match &self.file {
                // A gateway that dies while it stores the bytes must leave no directory.
                Some(file) if self.dirs.len() <= self.key.matches('/').count() => {
                    file.client().fsync(file.handle, false).await?
                }
                Some(_) => {}
                None => EMPTY_ETAG.clone_into(&mut about.etag),
            }
            if let Some(file) = self.file.as_ref().filter(|_| about.is_private) {
                self.bucket.keep_private(&file.client().getattr(file.inode).await?, &about).await?;
            }
            let bucket = self.bucket.clone();
            let dirs = Remains::Dirs(self.key.clone());
            let named = bucket.tidily(dirs, self.name_patiently(&about)).await;
            if named.is_err_and(|error| error != Error::Failed(Errno::EIO)) {
                self.bucket.prune(&self.key, &self.dirs, false).await;
            }
            Ok(Stored::new(&self.key, named?, about, self.settings.as_ref()))
        }))
    }

    /// The deletion of another key may prune the directories of this one at any time.
    async fn name_patiently(&mut self, about: &About) -> Result<pb::Attr> {
        let mut backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
        for _ in 0..ATTEMPTS_MAX {
            match self.name(about).await {
                Err(error) if error.is_stale() => {
                    mark!("directory of a new key was pruned");
                }
                named => return named,
            }
            backoff.wait().await;
            self.dirs = self.bucket.place_of(&self.key).await?.dirs;
        }
        Err(Error::Changed)
    }

    async fn name(&mut self, about: &About) -> Result<pb::Attr> {
        let client = self.bucket.store.client();
        let names = Vec::from_iter(self.key.split('/'));
        while self.dirs.len() < names.len() {
            let at = self.dirs.len() - 1;
            let mode = with_umask(0o777, UMASK);
            let dir = client
                .ensure_dir(InodeId(self.dirs[at]), names[at], mode, self.bucket.origin, None)
                .await?;
            self.dirs.push(dir.attr.inode);
        }
        let (action, at) = match self.file {
            Some(_) => (ObjectAction::Put, names.len() - 1),
            None => (ObjectAction::PutFolder, names.len() - 2),
        };
        let op = pb::ObjectOp {
            inode: self.file.as_ref().map_or(0, |file| file.inode.get()),
            key: self.bucket.object_key(&self.dirs, &self.key),
            ..self.bucket.described(
                operation(action, self.dirs[at], names[at]),
                about,
                &self.condition,
            )
        };
        Ok(client.change_object(op).await?.attr.ok_or(Errno::EIO)?)
    }
}

/// An operation on a name, without a condition.
pub(super) fn operation(action: ObjectAction, parent: u64, name: &str) -> pb::ObjectOp {
    pb::ObjectOp {
        action: action.into(),
        parent,
        name: name.to_owned().into(),
        ..Default::default()
    }
}
