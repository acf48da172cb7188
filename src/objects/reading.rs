//! Reads objects. All bytes that a reader gets belong to one ETag (invariant W2).

use super::admission::begin_transfer;
use super::bucket::{about, vet_key};
use super::checksums::Hasher;
use super::{Actor, Bucket, Error, Expiration, Result, as_gateway};
use bytes::Bytes;
use mooseng_client::connection::OwnedFile;
use mooseng_client::{Use, as_visitor};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::pb::{self, About, Attr};
use mooseng_core::posix::objects::settings::public_in;
use mooseng_core::posix::objects::{ABOUT, covers};
use mooseng_core::seam::BoxFuture;
use mooseng_core::{guard, shrunk};
use prost::Message;
use std::ops::Range;

/// Most bytes of one read. Each download keeps that many in memory.
const READ_BYTES: usize = 512 << 10;
/// So many parts share an extended attribute.
pub(super) const PARTS_PER_XATTR: usize = 1000;

/// The extended attribute with the `nth` thousand of an object's parts.
pub(super) fn parts_xattr(nth: usize) -> Vec<u8> {
    format!("{ABOUT}.parts.{nth}").into_bytes()
}

/// An open object. It stays readable when its key is replaced or deleted.
pub struct Object {
    /// Those of its file when it was opened.
    pub attr: Attr,
    /// Without quotes.
    pub etag: String,
    /// Its headers, tags and checksum.
    pub about: About,
    /// When a lifecycle rule will delete it.
    pub expiration: Option<Expiration>,
    /// `None` for a directory.
    pub(super) open: Option<OwnedFile>,
    /// See [`Bucket::place`].
    pub(super) place: (mooseng_core::ids::InodeId, String),
    /// The latest change counter with which the file was seen to have the object's bytes.
    change: u64,
    /// How often the file had been overwritten; `None` if the masters do not count that.
    overwritten: Option<u64>,
    /// A download outlives the call that has opened the object.
    reader: Actor,
    is_anonymous: bool,
    /// Whether it has been read from.
    has_begun: bool,
    pub(super) key: Option<pb::ObjectKey>,
    /// Whether the masters have recorded its key as private.
    pub(super) is_private: bool,
}

impl Bucket {
    /// Opens an object.
    pub async fn get(&self, key: &str) -> Result<Object> {
        match self.scope.vet_signed(key) {
            Ok(()) => self.open(key).await,
            Err(_) if self.scope.is_anonymous() => self.open_public(key).await,
            Err(_) if self.scope.own_dir(key).is_some() => Err(Error::NoSuchKey),
            Err(refusal) => Err(refusal),
        }
    }

    async fn open(&self, key: &str) -> Result<Object> {
        // Clients ask whether such keys exist, and take a 400 for a failure.
        if vet_key(key).is_err() {
            return self.head().await.and(Err(Error::NoSuchKey));
        }
        let (found, open) = self.follow(self.query(key), true).await?;
        self.object(key, *found, open)
    }

    /// One query finds the object and the settings, so no change between two queries can show an
    /// object that was never public. The caller learns of a missing key only if it could read it.
    async fn open_public(&self, key: &str) -> Result<Object> {
        if vet_key(key).is_err() {
            refuse_if(!covers(&self.openness().await?.public.reads, key), Errno::EACCES)?;
            return Err(Error::NoSuchKey);
        }

        let (found, open) = self.follow(self.query(key), true).await?;
        let bucket = found.dirs[0];
        let is_covered = match &found.settings {
            Some(settings) => settings.is_public,
            // Masters before version 0.6.0 do not tell.
            None => {
                let openness = self.openness().await?;
                openness.attr.inode == bucket && covers(&openness.public.reads, key)
            }
        };
        let has_acl = !found.etag.is_empty() && public_in(&found.about) == bucket;
        refuse_if(!is_covered && !has_acl, Errno::EACCES)?;
        self.object(key, *found, open)
    }

    /// Whether the key has an object with the ACL public-read.
    pub(super) async fn has_public_acl(&self, key: &str) -> Result<bool> {
        if vet_key(key).is_err() {
            return Ok(false);
        }
        let found = self.find(key).await?;
        Ok(public_in(&found.about) == found.dirs[0])
    }

    fn object(
        &self,
        key: &str,
        found: pb::ObjectResult,
        open: Option<OwnedFile>,
    ) -> Result<Object> {
        let attr = found.attr.filter(|_| !found.etag.is_empty()).ok_or(Error::NoSuchKey)?;
        refuse_if(!found.is_readable, Errno::EACCES)?;

        let about = about(found.about, &found.etag);
        let is_counted = self.store.client().has_bucket_settings();
        Ok(Object {
            attr,
            expiration: Expiration::of(found.settings.as_ref(), key, &attr, &about),
            about,
            key: self.object_key(&found.dirs, key),
            is_private: found.settings.is_some_and(|settings| settings.is_private),
            etag: found.etag,
            open,
            place: self.place(key),
            change: attr.change,
            overwritten: is_counted.then_some(found.overwritten),
            reader: Actor::current(),
            is_anonymous: self.scope.is_anonymous(),
            has_begun: false,
        })
    }
}

impl Object {
    /// Reads the first bytes of a range within the object, and takes them out of the range. Fails
    /// with [`Error::Changed`] rather than return bytes that a mount has written since.
    pub fn read<'a>(&'a mut self, range: &'a mut Range<u64>) -> BoxFuture<'a, Result<Vec<Bytes>>> {
        let Object { reader, is_anonymous, .. } = *self;
        let read = as_gateway(async move {
            let open = self.open.as_ref().ok_or(Errno::EISDIR)?;
            let len = (range.end - range.start).min(shrunk!(READ_BYTES, 4096) as u64);
            if !std::mem::replace(&mut self.has_begun, true) {
                begin_transfer(open.client(), Use::Read, len as usize).await?;
            }
            let pieces = open.client().read(open.handle, range.start, len as usize).await?;
            // The client reads by the extents of the attributes that it knows.
            let known = open.client().known_attr(open.inode).map(|attr| attr.change);
            if guard!(READ_MIXES_CONTENTS, known != Some(self.change)) {
                self.vet().await?;
            }
            refuse_if(
                pieces.iter().map(|piece| piece.len() as u64).sum::<u64>() != len,
                Errno::EIO,
            )?;
            range.start += len;
            Ok(pieces)
        });
        let read = reader.runs(read);
        if is_anonymous { Box::pin(as_visitor(read)) } else { Box::pin(read) }
    }

    /// Asks the leader whether the file still has the object's bytes, perhaps with further ones
    /// after them. Neither an ETag nor a count returns, so it has had them all the time.
    pub(super) async fn vet(&mut self) -> Result<()> {
        let Some(open) = &self.open else { return Ok(()) };
        let query = pb::ObjectQuery { inode: open.inode.get(), ..Default::default() };
        let (found, handle) = as_gateway(open.client().find_object(query, true)).await?;
        drop(handle.map(|handle| open.connection.opened(open.inode.get(), handle)));
        let is_same = found.etag == self.etag || self.overwritten == Some(found.overwritten);
        self.change = found.attr.filter(|_| is_same).ok_or(Error::Changed)?.change;
        Ok(())
    }

    /// A checksum of a range. The bytes are read unless the object has that one.
    pub async fn checksum(
        &mut self,
        algorithm: &str,
        mut range: Range<u64>,
    ) -> Result<pb::Checksum> {
        let known =
            self.about.checksum.as_ref().filter(|it| it.algorithm == algorithm && !it.is_composite);
        if let Some(known) = known.filter(|_| range == (0..self.attr.size)) {
            return Ok(known.clone());
        }
        let mut hasher = Hasher::new(algorithm).ok_or(Errno::EINVAL)?;
        while !range.is_empty() {
            self.read(&mut range).await?.iter().for_each(|piece| hasher.update(piece));
        }
        Ok(hasher.finish())
    }

    /// The parts that it was uploaded in; none if it came in one request, or if a mount has changed
    /// it or their list.
    pub async fn parts(&self) -> Result<Vec<pb::Part>> {
        let Some(open) = &self.open else { return Ok(Vec::new()) };
        let mut all = Vec::new();
        for nth in 0..(self.about.parts.min(super::PARTS_MAX) as usize).div_ceil(PARTS_PER_XATTR) {
            match as_gateway(open.client().getxattr(open.inode, &parts_xattr(nth))).await {
                Err(Errno::ENODATA) => break,
                found => all.extend(pb::Parts::decode(found?).unwrap_or_default().parts),
            }
        }
        let size = all.iter().try_fold(0_u64, |sum, part| sum.checked_add(part.size));
        Ok(if size == Some(self.attr.size) { all } else { Vec::new() })
    }
}
