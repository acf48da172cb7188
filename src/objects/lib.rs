//! What the operations of S3 mean for files, without HTTP (invariants W1 to W5). A bucket is a
//! directory in the root of an export, and an object is a file below it.
//!
//! **Invariant:** a gateway keeps no state that matters. It takes no leases and no shares, so it
//! asks the leader for each request, and no mount ever waits for a dead one.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod bucket;
pub mod checksums;
mod error;
mod reading;
mod removing;
mod tidying;
mod uploads;
mod writing;

pub use bucket::{Bucket, Listing, Page};
pub use error::{Error, Result};
pub use reading::Object;
pub use uploads::{Completion, PARTS_MAX, Part, Sweeper, Upload};
pub use writing::{Stored, Writer};

use bytes::Bytes;
use mooseng_client::connection::Connection;
use mooseng_client::{Client, as_user};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::{Limits, SECRET_RELIED_ON};
use mooseng_core::pb::{self, FileKind};
use mooseng_core::posix::{HISTORY_DIR, trash};
use mooseng_core::seam::{self, BoxFuture, Mono, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Stands between the names of a bucket and of its snapshot.
const BEFORE_SNAPSHOT: &str = "--";
/// How often a change starts again, if others keep removing the directories that it needs.
const ATTEMPTS_MAX: u32 = 16;
/// The umask of new files and directories.
const UMASK: u32 = 0o022;

/// Runs calls of the client as root, which the export may take for another user.
fn as_gateway<'a, T>(calls: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(as_user(0, calls))
}

/// The last step of a change is given up after this time (invariant W5). A proxy or a cut network
/// may hide that the client has left, which SDKs do after 60 s.
pub const STORED_WITHIN: std::time::Duration = std::time::Duration::from_secs(25);

/// Runs the last step of a change.
async fn in_time<T>(step: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(STORED_WITHIN, step).await.unwrap_or(Err(Error::Late))
}

/// Whether a directory of this name is a bucket.
pub fn is_bucket_name(name: &str) -> bool {
    let is_inner = |c: char| c == '.' || c == '-';
    (3..=63).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || is_inner(c))
        && !(name.starts_with(is_inner) || name.ends_with(is_inner) || name.contains(".."))
        && name.parse::<std::net::Ipv4Addr>().is_err()
}

/// The buckets of one export.
#[derive(Clone)]
pub struct Store {
    connection: Connection,
    /// By their ids, the secrets of keys and when the masters were asked for them.
    secrets: Arc<Mutex<BTreeMap<String, (Bytes, Mono)>>>,
    untidy: tidying::Queue,
    /// Least size of a part that is not the last, bytes.
    pub part_bytes_min: u64,
}

impl Store {
    /// The limits for the client of a gateway.
    pub fn limits(limits: &Limits) -> Limits {
        // Each request asks for its inode anyway, so only extents are worth caching.
        let inodes_cached_max = limits.inodes_cached_max.min(1 << 14);
        // No kernel reads ahead above a gateway, and a socket takes several MiB at once.
        let readahead_bytes = limits.readahead_bytes * 4;
        Limits {
            inodes_held_max: 0,
            share_blocks_max: 0,
            inodes_cached_max,
            readahead_bytes,
            ..limits.clone()
        }
    }

    /// Connects the gateway at this URL with a credential file. The error is a line for the
    /// administrator.
    #[cfg(not(feature = "sim"))]
    pub async fn connect(
        credential: &std::path::Path,
        limits: &Limits,
        url: &str,
    ) -> std::io::Result<Store> {
        let client = mooseng_client::connection::connect(credential, Store::limits(limits)).await?;
        Store::over(client, url).ok_or_else(|| {
            std::io::Error::other("some masters are too old for S3: upgrade all of them")
        })
    }

    /// Uses a client with [`Store::limits`]; `None` if the masters are too old.
    pub fn over(client: Arc<Client>, url: &str) -> Option<Store> {
        let store = Store {
            connection: Connection::new(client),
            secrets: Arc::default(),
            untidy: tidying::start(),
            part_bytes_min: 5 << 20,
        };
        store.client().serve_objects(url).then_some(store)
    }

    /// For its counters, and to end its session.
    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// The secret of a key, if the masters have just told it.
    pub fn known_secret(&self, id: &str) -> Option<Bytes> {
        let known = self.secrets.lock().get(id).cloned();
        known
            .filter(|(_, asked)| seam::now().since(*asked) < SECRET_RELIED_ON)
            .map(|(secret, _)| secret)
    }

    /// Asks for the secret of a key; `None` if the export has no such key.
    pub async fn secret(&self, id: &str) -> Result<Option<Bytes>> {
        let asked = seam::now();
        let secret = match as_gateway(self.client().secret(id)).await {
            Err(Errno::ENOENT | Errno::EACCES) => return Ok(None),
            found => found?,
        };
        let mut known = self.secrets.lock();
        known.retain(|_, (_, then)| asked.since(*then) < SECRET_RELIED_ON);
        known.insert(id.to_owned(), (secret.clone(), asked));
        Ok(Some(secret))
    }

    /// The directories in a directory, by their names.
    async fn subdirs(&self, dir: InodeId) -> Result<Vec<(String, pb::Attr)>> {
        Ok(self.entries(dir).await?.0)
    }

    /// [`Store::subdirs`], and the number of the other entries.
    async fn entries(&self, dir: InodeId) -> Result<(Vec<(String, pb::Attr)>, usize)> {
        let mut all = Vec::new();
        let mut cookie = 0;
        let mut count = 0;
        loop {
            let (entries, is_end) =
                as_gateway(self.client().readdir(dir, cookie, usize::MAX)).await?;
            cookie = entries.last().map_or(cookie, |last| last.cookie);
            count += entries.len();
            let dirs = entries.into_iter().filter(|entry| entry.kind() == FileKind::Directory);
            all.extend(
                dirs.filter_map(|entry| String::from_utf8(entry.name.into()).ok().zip(entry.attr)),
            );
            if is_end {
                all.sort_unstable_by(|one, other| one.0.cmp(&other.0));
                let others = count - all.len();
                return Ok((all, others));
            }
        }
    }

    /// All buckets in the order of their names, without those of snapshots.
    pub async fn buckets(&self) -> Result<Vec<(String, pb::Attr)>> {
        let mut all = self.subdirs(self.client().root()).await?;
        all.retain(|(name, _)| is_bucket_name(name));
        Ok(all)
    }

    /// Makes a bucket unless it exists.
    pub async fn create_bucket(&self, name: &str) -> Result<Bucket> {
        if !is_bucket_name(name) {
            return Err(Error::BadKey(
                "a bucket has 3 to 63 small letters, digits, dots and dashes",
            ));
        }
        // Some clients make sure of a bucket before each upload, also where they may make none.
        let bucket = self.bucket(name, false).await?;
        let client = self.client();
        match bucket.head().await {
            Err(Error::NoSuchBucket) => {
                let mode = mooseng_client::with_umask(0o777, UMASK);
                as_gateway(client.ensure_dir(client.root(), name, mode, pb::Origin::Unspecified))
                    .await?;
            }
            found => _ = found?,
        }
        Ok(bucket)
    }

    /// The bucket of this name, which need not exist. `BUCKET--SNAPSHOT` is a snapshot unless a
    /// directory has that name. An anonymous caller needs a public bucket, and reads only what all
    /// users may read.
    pub async fn bucket(&self, name: &str, is_anonymous: bool) -> Result<Bucket> {
        let named =
            |name| Bucket::new(self, (self.client().root(), format!("{name}/")), is_anonymous);
        if !is_bucket_name(name) {
            return Err(Error::NoSuchBucket);
        }
        let bucket = named(name);
        if is_anonymous {
            return match bucket.is_public().await {
                Ok(false) | Err(Error::NoSuchBucket) => Err(Errno::EACCES.into()),
                public => public.map(|_| bucket),
            };
        }
        for (at, _) in name.match_indices(BEFORE_SNAPSHOT) {
            if bucket.head().await.err() == Some(Error::NoSuchBucket) && is_bucket_name(&name[..at])
            {
                match self.snapshot(&named(&name[..at]), &name[at + BEFORE_SNAPSHOT.len()..]).await
                {
                    Err(Error::NoSuchBucket | Error::Failed(Errno::ENOENT | Errno::ESTALE)) => {}
                    found => return Ok(Bucket::new(self, (found?, String::new()), false)),
                }
            }
        }
        Ok(bucket)
    }

    /// The bucket's directory in the snapshot that has this name, or else in the only one that has
    /// it in the letters of a bucket.
    async fn snapshot(&self, bucket: &Bucket, wanted: &str) -> Result<InodeId> {
        let client = self.client();
        let dir = InodeId(bucket.head().await?.0.inode);
        let listing = InodeId(as_gateway(client.lookup(dir, HISTORY_DIR.as_bytes())).await?.inode);
        if !listing.is_past() || wanted == trash::NAME {
            return Err(Error::NoSuchBucket);
        }
        match as_gateway(client.lookup(listing, wanted.as_bytes())).await {
            Err(Errno::ENOENT) => {}
            found => return Ok(InodeId(found?.inode)),
        }
        let spelt = |name: &str| {
            name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-")
        };
        let mut all = self.subdirs(listing).await?;
        all.retain(|(name, _)| spelt(name).trim_matches('-') == wanted);
        let [(name, _)] = &all[..] else { return Err(Error::NoSuchBucket) };
        Ok(InodeId(as_gateway(client.lookup(listing, name.as_bytes())).await?.inode))
    }
}
