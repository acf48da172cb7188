//! Finds and lists the keys of a bucket, and describes the bucket itself.

use super::rights::Scope;
use super::{Error, Result, Store, as_gateway};
use bytes::Bytes;
use mooseng_client::connection::OwnedFile;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::{self, About, Attr, ObjectResult};
use mooseng_core::posix::PAST_DIRS;
use mooseng_core::posix::objects::{KEY_BYTES_MAX, PAGE_KEYS_MAX, UPLOADS, after, covers};
use prost::Message;
use std::sync::Arc;

/// A directory whose files are objects. Each call follows its path anew.
#[derive(Clone)]
pub struct Bucket {
    pub(super) store: Store,
    /// Where the path begins.
    top: InodeId,
    /// Empty, or names with a slash after each.
    path: String,
    pub(super) scope: Scope,
    /// What the directories for its keys are made for.
    pub(super) origin: pb::Origin,
    /// A step of long work holds this while it waits for a limit of load.
    pub(super) steps: Arc<tokio::sync::Mutex<()>>,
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
    /// Some of the directories that were left out because they may not be read.
    pub skipped: Vec<String>,
}

/// What a listing for the gateway's own use needs besides.
#[derive(Clone, Copy, Default)]
pub(super) struct Extras {
    /// Each entry has its description.
    pub with_about: bool,
    /// A directory that may not be read does not fail the listing.
    pub skips_closed: bool,
}

/// Refuses a key that no file or directory can have.
pub(super) fn vet_key(key: &str) -> Result<()> {
    for name in key.strip_suffix('/').unwrap_or(key).split('/') {
        return Err(match name {
            _ if name.len() > NAME_BYTES_MAX || key.len() > KEY_BYTES_MAX => Error::KeyTooLong,
            "" => Error::BadKey(
                "object keys are file paths, so they cannot start with a slash or contain two \
                 slashes in a row",
            ),
            "." | ".." => Error::BadKey(
                "object keys are file paths, so they cannot have `.` or `..` as a component",
            ),
            _ if name.contains('\0') => {
                Error::BadKey("object keys are file paths, so they cannot contain NUL")
            }
            UPLOADS => {
                Error::BadKey("the name .mooseng-uploads is reserved for incomplete uploads")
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
    pub(super) fn new(store: &Store, top: InodeId, path: String, scope: Scope) -> Bucket {
        let origin = pb::Origin::Prefix;
        Bucket { store: store.clone(), top, path, scope, origin, steps: Arc::default() }
    }

    /// The name of its directory; empty for a snapshot.
    pub(super) fn name(&self) -> &str {
        self.path.split('/').next().unwrap_or_default()
    }

    /// The directory of an upload, which has this key, as a bucket of its own.
    pub(super) fn of_parts(&self, key: &str) -> Bucket {
        let path = [&self.path, key].concat();
        Bucket { path, scope: self.scope.of_parts(), origin: pb::Origin::Upload, ..self.clone() }
    }

    /// Tells a key of this bucket from those of all buckets.
    pub(super) fn place(&self, key: &str) -> (InodeId, String) {
        (self.top, [&self.path, key].concat())
    }

    /// Names a key for the masters. `dirs` are those that the key has led through.
    pub(super) fn object_key(&self, dirs: &[u64], key: &str) -> Option<pb::ObjectKey> {
        let bucket = *dirs.first().filter(|_| self.origin == pb::Origin::Prefix)?;
        Some(pb::ObjectKey { bucket, key: key.to_owned() })
    }

    /// Refuses a change of this key that the caller may not make.
    pub(super) fn vet_change(&self, key: &str) -> Result<()> {
        self.scope.vet_write(key)?;
        Ok(refuse_if(self.top.is_past() || self.store.client().grant().read_only, Errno::EROFS)?)
    }

    /// The same for a change of the bucket itself, or of an ACL.
    pub(super) fn vet_owner(&self) -> Result<()> {
        self.scope.vet_owner()?;
        self.vet_change("")
    }

    /// The plain query for a key.
    pub(super) fn query(&self, key: &str) -> pb::ObjectQuery {
        pb::ObjectQuery {
            inode: self.top.get(),
            path: [&self.path, key].concat(),
            is_anonymous: self.scope.is_anonymous(),
            with_settings: !(self.path.is_empty() || key.is_empty())
                && self.origin == pb::Origin::Prefix,
            ..Default::default()
        }
    }

    /// Follows a key. In the result the directories begin with the bucket. With `opens` a readable
    /// file is opened.
    pub(super) async fn follow(
        &self,
        query: pb::ObjectQuery,
        opens: bool,
    ) -> Result<(Box<ObjectResult>, Option<OwnedFile>)> {
        let Bucket { store, path, .. } = self;
        let (mut found, handle) = match as_gateway(store.client().find_object(query, opens)).await {
            Err(Errno::ESTALE) => return Err(self.missing()),
            found => found?,
        };
        let open = found
            .attr
            .zip(handle)
            .map(|(attr, handle)| store.connection.opened(attr.inode, handle));
        found.dirs.drain(..path.matches('/').count().min(found.dirs.len()));
        if found.dirs.is_empty() { Err(self.missing()) } else { Ok((found, open)) }
    }

    /// An anonymous caller must not learn whether a bucket exists.
    fn missing(&self) -> Error {
        if self.scope.is_anonymous() { Errno::EACCES.into() } else { Error::NoSuchBucket }
    }

    pub(super) async fn find(&self, key: &str) -> Result<Box<ObjectResult>> {
        Ok(self.follow(self.query(key), false).await?.0)
    }

    /// The attributes and the description of its directory. An anonymous caller gets these only
    /// for a public bucket.
    pub async fn head(&self) -> Result<(Attr, About)> {
        if self.scope.is_anonymous() {
            refuse_if(!self.openness().await?.admits_strangers(), Errno::EACCES)?;
        }
        let found = self.find("").await?;
        Ok((found.attr.ok_or(Error::NoSuchBucket)?, about(found.about, &found.etag)))
    }

    /// One page of keys. It shows every change whose call has returned, of gateways and of mounts.
    pub async fn list(&self, listing: Listing<'_>) -> Result<Page> {
        match self.scope.own_dir(listing.prefix) {
            None if self.scope.is_anonymous() => self.list_public(listing).await,
            None if self.origin == pb::Origin::Upload => {
                self.list_with(listing, Extras { with_about: true, ..Extras::default() }).await
            }
            None => self.list_with(listing, Extras::default()).await,
            Some(dir) if listing.delimiter == "/" => {
                let inner =
                    Listing { prefix: dir, limit: listing.limit.min(1), ..Listing::default() };
                let is_shown = !self.list_with(inner, Extras::default()).await?.entries.is_empty()
                    && listing.after < dir;
                let entry =
                    is_shown.then(|| pb::KeyEntry { key: dir.to_owned(), ..Default::default() });
                Ok(Page { entries: Vec::from_iter(entry), ..Page::default() })
            }
            Some(dir) => {
                self.list_with(Listing { prefix: dir, ..listing }, Extras::default()).await
            }
        }
    }

    /// The bucket must allow the listing before and after it, or the page could have keys that were
    /// stored after the bucket was closed.
    async fn list_public(&self, listing: Listing<'_>) -> Result<Page> {
        let allowing = async || {
            let openness = self.openness().await?;
            refuse_if(!covers(&openness.public.lists, listing.prefix), Errno::EACCES)?;
            Ok::<_, Error>(openness.attr.inode)
        };
        let inode = allowing().await?;
        let page = self.list_in(inode, listing, Extras::default()).await?;
        if allowing().await? == inode { Ok(page) } else { Err(Error::Changed) }
    }

    /// One page of keys for a caller with an access key.
    pub(super) async fn list_with(&self, listing: Listing<'_>, extras: Extras) -> Result<Page> {
        self.scope.vet_signed(listing.prefix)?;
        self.list_in(self.head().await?.0.inode, listing, extras).await
    }

    async fn list_in(&self, inode: u64, listing: Listing<'_>, extras: Extras) -> Result<Page> {
        let Listing { prefix, delimiter, limit, .. } = listing;
        if [prefix, delimiter, listing.after].iter().any(|text| text.len() > KEY_BYTES_MAX) {
            return Err(Error::KeyTooLong);
        }
        let mut query = pb::KeysQuery {
            inode,
            prefix: prefix.to_owned(),
            delimiter: delimiter.to_owned(),
            from: after(listing.after, prefix, delimiter).into(),
            limit: limit.min(PAGE_KEYS_MAX) as u32,
            with_about: extras.with_about,
            skips_closed: extras.skips_closed,
            is_anonymous: self.scope.is_anonymous(),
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
            if page.skipped.is_empty() {
                page.skipped = found.skipped;
            }
        }
        Ok(page)
    }
}
