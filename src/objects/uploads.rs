//! Uploads in parts. An upload is the directory `.mooseng-uploads/ID` of its bucket while that is
//! an object, and its parts are the objects in there. So every gateway knows it, and its completion
//! only joins extents.

use super::bucket::{about, vet_new_key};
use super::checksums::{self, Hasher};
use super::reading::{PARTS_PER_XATTR, parts_xattr};
use super::tidying::Remains;
use super::writing::operation;
use super::{
    ATTEMPTS_MAX, Bucket, Error, Expiration, Listing, Object, Result, Stored, Writer, as_gateway,
    in_time,
};
use futures_util::future::{join_all, try_join_all};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, About, Attr, Checksum, Condition, ObjectAction, Origin};
use mooseng_core::posix::objects::{EMPTY_ETAG, UPLOADS};
use mooseng_core::seam::{self, BoxFuture};
use mooseng_core::shrunk;
use mooseng_core::trust::hex;
use prost::Message;
use std::ops::Range;

/// Highest number of a part.
pub const PARTS_MAX: u32 = 10_000;
/// So many parts are joined or removed at once, so that they share entries of the log.
pub(super) const AT_ONCE: usize = 32;

/// An unfinished upload.
pub struct Upload {
    /// Hexadecimal digits, in the order in which uploads have begun.
    pub id: String,
    /// Those of its directory.
    pub attr: Attr,
    /// The key, the headers and the tags of its object, and the kind of its checksum.
    pub about: About,
    parts: Bucket,
}

/// A part of an upload.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Part {
    pub number: u32,
    pub etag: String,
    pub checksum: Option<Checksum>,
    pub size: u64,
    pub mtime_ns: i64,
}

/// What a client says about the object that an upload is to become.
#[derive(Clone, Debug, Default)]
pub struct Completion {
    /// Only their numbers, ETags and checksums count.
    pub parts: Vec<Part>,
    /// About the object that has the key now.
    pub condition: Condition,
    /// Of the new object.
    pub checksum: Option<Checksum>,
    /// Of the new object, bytes.
    pub size: Option<u64>,
}

pub(super) fn key_of(id: &str) -> String {
    format!("{UPLOADS}/{id}/")
}

fn name_of(number: u32) -> String {
    format!("{number:05}")
}

/// The parts have the directory of their upload as their bucket.
fn of_upload(error: Error) -> Error {
    if error == Error::NoSuchBucket { Error::NoSuchUpload } else { error }
}

impl Bucket {
    /// Begins an upload of an object with this description, and returns its id.
    pub async fn create_upload(&self, key: &str, about: About) -> Result<String> {
        self.vet_change(key)?;
        vet_new_key(key)?;
        let client = self.store.client();
        let id = format!("{:016x}{}", client.time_ns(), hex(&seam::rng::random_bytes(12)));
        let about =
            About { key: key.to_owned(), etag: EMPTY_ETAG.to_owned(), ..about }.encode_to_vec();
        for _ in 0..ATTEMPTS_MAX {
            let pb::Attr { inode, class, .. } = self.place_of(key).await?.dir.unwrap_or_default();
            let (top, _) = self.head().await?;
            let made = as_gateway(async {
                let make = |parent, name, mode| {
                    client.ensure_dir(
                        InodeId(parent),
                        name,
                        mode,
                        Origin::Upload,
                        Some(InodeId(inode)),
                    )
                };
                let all = make(top.inode, UPLOADS, top.mode & 0o1777 | 0o555).await?.attr.inode;
                let own = make(all, &id, 0o700).await?.attr;
                // The object can share only bytes of its own class.
                if own.class != class {
                    client.choose_class(InodeId(own.inode), class).await?;
                }
                let op = pb::ObjectOp {
                    about: about.clone().into(),
                    ..operation(ObjectAction::PutFolder, all, &id)
                };
                client.change_object(op).await
            });
            match made.await {
                Err(Errno::ENOENT | Errno::ESTALE) => {}
                made => return Ok(made.map(|_| id.clone())?),
            }
        }
        Err(Error::Changed)
    }

    pub(super) async fn find_upload(&self, id: &str) -> Result<Option<Upload>> {
        if !(1..=64).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(None);
        }
        let found = self.find(&key_of(id)).await?;
        let about = about(found.about, &found.etag);
        let attr = found.attr.filter(|_| !found.etag.is_empty() && !about.key.is_empty());
        Ok(attr.map(|attr| Upload {
            id: id.to_owned(),
            attr,
            about,
            parts: self.of_parts(&key_of(id)),
        }))
    }

    /// An upload of this key.
    pub async fn upload(&self, key: &str, id: &str) -> Result<Upload> {
        self.scope.vet_signed(key)?;
        self.find_upload(id)
            .await?
            .filter(|upload| upload.about.key == key)
            .ok_or(Error::NoSuchUpload)
    }

    /// The directories of all uploads, also of those that a dead gateway has half made or half
    /// removed.
    pub(super) async fn upload_dirs(&self) -> Result<Vec<(String, Attr)>> {
        let Some(dir) = self.find(&format!("{UPLOADS}/")).await?.attr else {
            return Ok(Vec::new());
        };
        self.store
            .subdirs(InodeId(dir.inode))
            .await
            .or_else(|error| error.is_stale().then(Vec::new).ok_or(error))
    }

    /// The uploads of keys with this prefix, by their keys and ids, and without their headers and
    /// tags.
    pub async fn uploads(&self, prefix: &str) -> Result<Vec<Upload>> {
        self.scope.vet_signed(prefix)?;
        let mut all = Vec::new();
        for some in self.upload_dirs().await?.chunks(shrunk!(AT_ONCE, 1)) {
            for mut upload in try_join_all(some.iter().map(|(id, _)| self.find_upload(id)))
                .await?
                .into_iter()
                .flatten()
            {
                (upload.about.headers, upload.about.tags) = Default::default();
                all.extend(upload.about.key.starts_with(prefix).then_some(upload));
            }
        }
        all.sort_by(|one, other| one.about.key.cmp(&other.about.key));
        Ok(all)
    }

    /// Ends an upload, and frees its parts.
    pub async fn abort(&self, key: &str, id: &str) -> Result<()> {
        self.vet_change(key)?;
        let parts = Remains::Parts(self.upload(key, id).await?.id);
        self.tidily(parts, self.remove_upload(id)).await
    }

    pub(super) async fn remove_upload(&self, id: &str) -> Result<()> {
        let key = key_of(id);
        let parts = self.of_parts(&key);
        // No part begins after this, so the loop ends.
        self.delete_any(&key, Condition::default(), false).await?;
        let emptied = async {
            loop {
                let page = parts
                    .list(Listing { limit: shrunk!(AT_ONCE, 1), ..Listing::default() })
                    .await?;
                if page.entries.is_empty() {
                    return Ok(());
                }
                try_join_all(
                    page.entries
                        .iter()
                        .map(|it| parts.delete_any(&it.key, Condition::default(), false)),
                )
                .await?;
            }
        };
        match emptied.await {
            Ok(()) | Err(Error::NoSuchBucket) => {
                self.prune(&key, &self.find(&key).await?.dirs, false).await
            }
            failed => return failed,
        }
        Ok(())
    }

    /// Makes the parts of an upload one object. A repeated call succeeds for as long as that object
    /// has the key.
    pub fn complete<'a>(
        &'a self,
        key: &'a str,
        id: &'a str,
        completion: Completion,
    ) -> BoxFuture<'a, Result<Stored>> {
        Box::pin(async move {
            self.vet_change(key)?;
            let joined = match self.completed(key, id).await? {
                Some(stored) => Ok(stored),
                None => self.join(key, id, completion).await,
            };
            // An earlier attempt may have ended meanwhile.
            let stored = match joined {
                Ok(stored) => stored,
                Err(error) => self.completed(key, id).await?.ok_or(error)?,
            };
            match self.abort(key, id).await {
                Ok(()) | Err(Error::NoSuchUpload) => {}
                Err(error) => {
                    tracing::warn!(
                        id,
                        %error,
                        "cannot remove the parts of a completed upload; they remain until they \
                         expire"
                    )
                }
            }
            Ok(stored)
        })
    }

    /// The object that has the key, if this upload has made it.
    async fn completed(&self, key: &str, id: &str) -> Result<Option<Stored>> {
        vet_new_key(key)?;
        let found = *self.find(key).await?;
        let about = about(found.about, &found.etag);
        Ok(found.attr.filter(|_| about.upload == id && !id.is_empty()).map(|attr| Stored {
            etag: found.etag,
            expiration: Expiration::of(found.settings.as_ref(), key, &attr, &about),
            attr,
            about,
        }))
    }

    async fn join(&self, key: &str, id: &str, completion: Completion) -> Result<Stored> {
        let upload = self.upload(key, id).await?;
        let parts = upload.chosen(&completion.parts).await?;
        let value = |part: &Part| part.checksum.clone().unwrap_or_default().value;
        let listed = Vec::from_iter(
            parts.iter().map(|part| pb::Part { size: part.size, checksum: value(part) }),
        );
        let kind = upload.about.checksum.as_ref().or(completion.checksum.as_ref());
        let checksum = kind.and_then(|kind| checksums::of_parts(kind, &listed));
        if completion.checksum.is_some_and(|named| !is_same(&named, checksum.as_ref())) {
            return Err(Error::BadDigest);
        }
        if completion
            .size
            .is_some_and(|size| size != parts.iter().map(|part| part.size).sum::<u64>())
        {
            return Err(Error::InvalidPart);
        }
        // Clients copy a large object to itself in parts, when they change its metadata.
        let old = match self.get(key).await {
            Err(Error::NoSuchKey | Error::Failed(Errno::EACCES)) => None,
            found => Some(found?),
        };
        if let Some(old) = old.filter(|old| old.open.is_some() && are_copy_of(&parts, old)) {
            let About { checksum, parts, .. } = old.about.clone();
            let etag = old.etag.clone();
            let about = About {
                etag,
                checksum,
                parts,
                upload: upload.id,
                key: String::new(),
                ..upload.about
            };
            return in_time(self.redescribe(&old, key, about, completion.condition)).await;
        }
        let writer = self.begin(key, completion.condition).await?;
        if let Ok(file) = writer.file() {
            for (nth, some) in listed.chunks(PARTS_PER_XATTR).enumerate() {
                let value = pb::Parts { parts: some.to_vec() }.encode_to_vec();
                as_gateway(file.client().setxattr(file.inode, &parts_xattr(nth), &value, 0))
                    .await?;
            }
        }
        upload.fill(&writer, &parts).await?;
        let etag = joined_etag(&parts);
        let parts = parts.len() as u32;
        let key = String::new();
        writer.finish(About { etag, checksum, parts, upload: upload.id, key, ..upload.about }).await
    }
}

fn is_same(named: &Checksum, found: Option<&Checksum>) -> bool {
    found.is_some_and(|found| (&found.algorithm, &found.value) == (&named.algorithm, &named.value))
}

/// The ETag of a part that is a copy of this range of an object.
fn copied_etag(source: &str, range: &Range<u64>) -> String {
    let mut md5 = Hasher::md5();
    md5.update(format!("{source} {range:?}").as_bytes());
    hex(&md5.finish().value)
}

/// Whether the parts are copies of all ranges of the object, in their order.
fn are_copy_of(parts: &[Part], object: &Object) -> bool {
    let end = parts.iter().try_fold(0, |from, part| {
        let range = from..from + part.size;
        (part.etag == copied_etag(&object.etag, &range)).then_some(range.end)
    });
    end == Some(object.attr.size)
}

/// The MD5 of the parts' MD5s, and their number.
fn joined_etag(parts: &[Part]) -> String {
    let mut md5 = Hasher::md5();
    for part in parts {
        let digits = part.etag.split('-').next().unwrap_or_default();
        md5.update(&u128::from_str_radix(digits, 16).unwrap_or(0).to_be_bytes());
    }
    format!("{}-{}", hex(&md5.finish().value), parts.len())
}

impl Upload {
    /// Begins a part, which replaces an earlier one of its number.
    pub async fn begin(&self, number: u32) -> Result<Writer> {
        self.parts.begin(&name_of(number), Condition::default()).await.map_err(of_upload)
    }

    /// Stores a part that [`Upload::begin`] has begun.
    pub async fn finish(
        &self,
        part: Writer,
        etag: String,
        checksum: Option<Checksum>,
    ) -> Result<Stored> {
        part.finish(About { etag, checksum, ..About::default() }).await.map_err(of_upload)
    }

    /// Makes a range within an object a part. Its bytes are read only for a checksum that the
    /// upload wants.
    pub async fn copy(
        &self,
        number: u32,
        source: &mut Object,
        range: Range<u64>,
    ) -> Result<Stored> {
        let part = self.begin(number).await?;
        let is_md5 = range == (0..source.attr.size) && !source.etag.contains('-');
        let etag = if is_md5 { source.etag.clone() } else { copied_etag(&source.etag, &range) };
        let checksum = match &self.about.checksum {
            Some(kind) => Some(source.checksum(&kind.algorithm, range.clone()).await?),
            None => None,
        };
        part.copy_from(source, range, 0).await?;
        self.finish(part, etag, checksum).await
    }

    /// At most `limit` parts after this number, and whether more follow.
    pub async fn parts(&self, after: u32, limit: usize) -> Result<(Vec<Part>, bool)> {
        let after = name_of(after.min(PARTS_MAX));
        let page = self
            .parts
            .list(Listing { after: &after, limit, ..Listing::default() })
            .await
            .map_err(of_upload)?;
        let part = |pb::KeyEntry { key, etag, size, mtime_ns, about: stored, .. }| {
            let number = key
                .parse()
                .ok()
                .filter(|number| name_of(*number) == key && *number <= PARTS_MAX)?;
            Some(Part { number, checksum: about(stored, &etag).checksum, etag, size, mtime_ns })
        };
        let parts = Vec::from_iter(page.entries.into_iter().filter_map(part));
        let is_truncated = page.is_truncated && !parts.is_empty();
        Ok((parts, is_truncated))
    }

    /// The stored parts that a client has named.
    async fn chosen(&self, named: &[Part]) -> Result<Vec<Part>> {
        if !named.is_sorted_by(|one, next| one.number < next.number) {
            return Err(Error::InvalidPartOrder);
        }
        let mut all = Vec::<Part>::new();
        let mut has_more = true;
        while has_more {
            let page;
            (page, has_more) =
                self.parts(all.last().map_or(0, |last| last.number), usize::MAX).await?;
            all.extend(page);
        }
        let stored = |named: &Part| {
            let found = &all[all.binary_search_by_key(&named.number, |part| part.number).ok()?];
            let has_checksum =
                named.checksum.as_ref().is_none_or(|it| is_same(it, found.checksum.as_ref()));
            (found.etag == named.etag && has_checksum).then(|| found.clone())
        };
        let parts: Vec<Part> =
            named.iter().map(stored).collect::<Option<_>>().ok_or(Error::InvalidPart)?;
        let (_, before_last) = parts.split_last().ok_or(Error::InvalidPart)?;
        match before_last.iter().any(|part| part.size < self.parts.store.part_bytes_min) {
            true => Err(Error::PartTooSmall),
            false => Ok(parts),
        }
    }

    /// Gives the writer the bytes of the parts. A quota counts them twice meanwhile, so where it
    /// refuses that, the parts go that the writer has already. The client must send these again if
    /// the completion fails afterwards.
    async fn fill(&self, writer: &Writer, parts: &[Part]) -> Result<()> {
        let mut left = Vec::new();
        let mut end = 0;
        let mut joined = Vec::new();
        for part in parts {
            left.push((part, end));
            end += part.size;
        }
        while !left.is_empty() {
            let some = Vec::from_iter(left.drain(..left.len().min(shrunk!(AT_ONCE, 1))));
            let mut refused = Vec::new();
            for (outcome, one) in
                join_all(some.iter().map(|(part, to)| self.add(writer, part, *to)))
                    .await
                    .into_iter()
                    .zip(&some)
            {
                match outcome {
                    Err(Error::Failed(Errno::EDQUOT)) => refused.push(*one),
                    outcome => outcome.map(|()| joined.push(name_of(one.0.number)))?,
                }
            }
            if !refused.is_empty() {
                mooseng_core::errno::refuse_if(joined.is_empty(), Errno::EDQUOT)?;
                for name in std::mem::take(&mut joined) {
                    self.parts.delete(&name, Condition::default()).await.map_err(of_upload)?;
                }
                left.splice(..0, refused);
            }
        }
        Ok(())
    }

    async fn add(&self, writer: &Writer, part: &Part, to: u64) -> Result<()> {
        let _step = self.parts.pace().await;
        match self.parts.get(&name_of(part.number)).await {
            Ok(mut source) if source.etag == part.etag => {
                writer.copy_from(&mut source, 0..part.size, to).await
            }
            Ok(_) | Err(Error::NoSuchKey) => Err(Error::InvalidPart),
            Err(error) => Err(of_upload(error)),
        }
    }
}
