//! Finds and lists the keys of a bucket, and describes the bucket itself.

use super::{Error, Result, Store, as_gateway};
use bytes::Bytes;
use mooseng_client::connection::OwnedFile;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::{self, About, Attr, ObjectResult};
use mooseng_core::posix::PAST_DIRS;
use mooseng_core::posix::objects::{ABOUT, KEY_BYTES_MAX, PAGE_KEYS_MAX, UPLOADS, after};
use prost::Message;

/// A directory whose files are objects. Each call follows its path anew.
#[derive(Clone)]
pub struct Bucket {
    pub(super) store: Store,
    /// Where the path begins.
    top: InodeId,
    /// Empty, or names with a slash after each.
    path: String,
    is_anonymous: bool,
    /// What the directories for its keys are made for.
    pub(super) origin: pb::Origin,
}

/// Which keys a listing wants.
#[derive(Clone, Copy, Debug, Default)]
pub struct Listing<'a> {
    /// They begin so.
    pub prefix: &'a str,
    /// Unless it is empty, keys that have it after the prefix are shown only up to there, and once.
    pub delimiter: &'a str,
    /// They follow this key or common prefix.
    pub after: &'a str,
    /// Most entries; more than 1,000 count as 1,000.
    pub limit: usize,
}

/// Keys and common prefixes in the order of their bytes.
#[derive(Debug, Default)]
pub struct Page {
    /// As many as the listing wants, unless these are the last.
    pub entries: Vec<pb::KeyEntry>,
    /// Whether more may follow.
    pub is_truncated: bool,
}

/// Refuses a key that no file or directory can have.
pub(super) fn vet_key(key: &str) -> Result<()> {
    for name in key.strip_suffix('/').unwrap_or(key).split('/') {
        return Err(match name {
            _ if name.len() > NAME_BYTES_MAX || key.len() > KEY_BYTES_MAX => Error::KeyTooLong,
            "" => Error::BadKey(
                "a key is the path of a file, so it neither begins with a slash nor has two in a row",
            ),
            "." | ".." => Error::BadKey(
                "a key is the path of a file, so it has neither `.` nor `..` as a name",
            ),
            _ if name.contains('\0') => {
                Error::BadKey("a key is the path of a file, so it has no NUL")
            }
            UPLOADS => {
                Error::BadKey("the name .mooseng-uploads is reserved for unfinished uploads")
            }
            _ => continue,
        });
    }
    Ok(())
}

/// The same for a new key, which must not hide the snapshots from mounts.
pub(super) fn vet_new_key(key: &str) -> Result<()> {
    match key.split('/').any(|name| PAST_DIRS.contains(&name)) {
        true => Err(Error::BadKey(
            "the names .snapshots, .snapshots-by-time and .mooseng-snapshots are reserved",
        )),
        false => vet_key(key),
    }
}

/// The metadata in which programs such as rclone and s3cmd keep a file's time or hash, and which
/// they trust more than the ETag. Other metadata outlives a content, because a file that `undo` or
/// `cp -a` has made may need it to be decrypted.
const OF_CONTENT: [&str; 5] = ["mtime", "md5chksum", "s3cmd-attrs", "file-mtime", "mc-attrs"];

/// The description of an inode that has this ETag now. A mount may have stored any bytes there, or
/// changed the file since.
pub(super) fn about(stored: Bytes, etag: &str) -> About {
    let mut about = About::decode(stored).unwrap_or_default();
    if about.etag == etag {
        return about;
    } else if !about.etag.is_empty() {
        about.headers.retain(|it| !OF_CONTENT.contains(&it.name.trim_start_matches("x-amz-meta-")));
    }
    About { checksum: None, parts: 0, upload: String::new(), ..about }
}

impl Bucket {
    pub(super) fn new(store: &Store, (top, path): (InodeId, String), is_anonymous: bool) -> Bucket {
        Bucket { store: store.clone(), top, path, is_anonymous, origin: pb::Origin::Prefix }
    }

    /// The directory with this key as a bucket of its own.
    pub(super) fn within(&self, key: &str) -> Bucket {
        Bucket { path: [&self.path, key].concat(), ..self.clone() }
    }

    /// Tells a key of this bucket from those of all buckets.
    pub(super) fn place(&self, key: &str) -> (InodeId, String) {
        (self.top, [&self.path, key].concat())
    }

    /// Refuses all changes of a snapshot, and those of an anonymous caller.
    pub(super) fn vet_change(&self) -> Result<()> {
        refuse_if(self.is_anonymous, Errno::EACCES)?;
        Ok(refuse_if(self.top.is_past() || self.store.client().grant().read_only, Errno::EROFS)?)
    }

    /// Follows a key. In the result the directories begin with the bucket. With `opens` a readable
    /// file is opened.
    pub(super) async fn follow(
        &self,
        key: &str,
        opens: bool,
    ) -> Result<(Box<ObjectResult>, Option<OwnedFile>)> {
        let Bucket { store, top, path, is_anonymous, .. } = self;
        let query = pb::ObjectQuery {
            inode: top.get(),
            path: [path, key].concat(),
            is_anonymous: *is_anonymous,
        };
        let (mut found, handle) = match as_gateway(store.client().find_object(query, opens)).await {
            Err(Errno::ESTALE) => return Err(Error::NoSuchBucket),
            found => found?,
        };
        let open = found
            .attr
            .zip(handle)
            .map(|(attr, handle)| store.connection.opened(attr.inode, handle));
        found.dirs.drain(..path.matches('/').count().min(found.dirs.len()));
        if found.dirs.is_empty() { Err(Error::NoSuchBucket) } else { Ok((found, open)) }
    }

    pub(super) async fn find(&self, key: &str) -> Result<Box<ObjectResult>> {
        Ok(self.follow(key, false).await?.0)
    }

    /// The attributes and the description of its directory.
    pub async fn head(&self) -> Result<(Attr, About)> {
        let found = self.find("").await?;
        Ok((found.attr.ok_or(Error::NoSuchBucket)?, about(found.about, &found.etag)))
    }

    /// Whether it needs no signature to be read.
    pub async fn is_public(&self) -> Result<bool> {
        self.head().await.map(|(attr, about)| about.public == attr.inode)
    }

    /// Lets anonymous callers read the bucket, or ends that.
    pub async fn set_public(&self, is_public: bool) -> Result<()> {
        let (attr, about) = self.head().await?;
        self.describe(&attr, About { public: if is_public { attr.inode } else { 0 }, ..about })
            .await
    }

    /// Replaces the tags of an object, or with an empty key those of the bucket. No ETag changes.
    pub async fn set_tags(&self, key: &str, tags: Vec<pb::Pair>) -> Result<()> {
        let (attr, about) = match key {
            "" => self.head().await?,
            key => self.get(key).await.map(|object| (object.attr, object.about))?,
        };
        self.describe(&attr, About { tags, ..about }).await
    }

    pub(super) async fn describe(&self, attr: &Attr, about: About) -> Result<()> {
        self.vet_change()?;
        let inode = InodeId(attr.inode);
        let value = about.encode_to_vec();
        Ok(as_gateway(self.store.client().setxattr(inode, ABOUT.as_bytes(), &value, 0)).await?)
    }

    /// One page of keys. It shows every change whose call has returned, of gateways and of mounts.
    pub async fn list(&self, listing: Listing<'_>) -> Result<Page> {
        let Listing { prefix, delimiter, limit, .. } = listing;
        if [prefix, delimiter, listing.after].iter().any(|text| text.len() > KEY_BYTES_MAX) {
            return Err(Error::KeyTooLong);
        }
        let mut query = pb::KeysQuery {
            inode: self.head().await?.0.inode,
            prefix: prefix.to_owned(),
            delimiter: delimiter.to_owned(),
            from: after(listing.after, prefix, delimiter).into(),
            limit: limit.min(PAGE_KEYS_MAX) as u32,
            with_about: self.origin == pb::Origin::Upload,
            is_anonymous: self.is_anonymous,
        };
        let mut page = Page::default();
        while query.limit > 0 && !query.from.is_empty() {
            let found = match as_gateway(self.store.client().list_keys(query.clone())).await {
                Err(Errno::ESTALE) => return Err(Error::NoSuchBucket),
                found => found?,
            };
            page.is_truncated = !found.next.is_empty();
            query.limit = query.limit.saturating_sub(found.entries.len() as u32);
            query.from = found.next;
            page.entries.extend(found.entries);
        }
        Ok(page)
    }
}
