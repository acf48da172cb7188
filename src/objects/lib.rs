//! What the operations of S3 mean for files, without HTTP (invariants W1 to W9). A bucket is a
//! directory in the root of an export, and an object is a file below it.
//!
//! **Invariant:** a gateway keeps no state that matters. It takes no leases and no shares, so it
//! asks the leader for each request, and no mount ever waits for a dead one.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod acls;
mod admission;
mod bucket;
pub mod checksums;
mod error;
mod expiry;
mod neighbours;
pub mod policy;
mod public_urls;
mod reading;
mod removing;
mod rights;
mod settings;
mod tidying;
mod uploads;
mod writing;

pub use acls::Acl;
pub use admission::{Admission, Demand};
pub use bucket::{Bucket, Listing, Page};
pub use error::{Error, Result};
pub use expiry::{Expiration, Sweeper};
pub use mooseng_client::{Actor, uncharged};
pub use neighbours::UrlConflict;
pub use reading::Object;
pub use rights::Rights;
pub use settings::{Exposure, Setting};
pub use uploads::{Completion, PARTS_MAX, Part, Upload};
pub use writing::{Stored, Writer};

use mooseng_client::connection::Connection;
use mooseng_client::{Client, as_user};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::limits::{Limits, SECRET_RELIED_ON};
use mooseng_core::pb::{self, FileKind};
use mooseng_core::posix::{HISTORY_DIR, trash};
use mooseng_core::seam::{self, BoxFuture, Mono, Mutex};
use rights::Scope;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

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

/// What an access key stands for.
#[derive(Clone)]
pub struct Signer {
    /// The key's secret.
    pub secret: String,
    /// What its requests may do.
    pub rights: Rights,
}

/// The buckets of one export.
#[derive(Clone)]
pub struct Store {
    connection: Connection,
    /// By their ids, access keys and when the masters were asked for them.
    signers: Arc<Mutex<BTreeMap<String, (Signer, Mono)>>>,
    untidy: tidying::Queue,
    /// The places of signed and of anonymous requests that wait for a limit of load.
    seats: Arc<[Semaphore; 2]>,
    publishers: public_urls::Publishers,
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
            signers: Arc::default(),
            untidy: tidying::start(),
            seats: Arc::new([(); 2].map(|()| Semaphore::new(admission::WAITING_MAX))),
            publishers: public_urls::Publishers::default(),
            part_bytes_min: 5 << 20,
        };
        store.client().serve_objects(url).then_some(store)
    }

    /// For its counters, and to end its session.
    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// An access key, if the masters have just told it.
    pub fn known_signer(&self, id: &str) -> Option<Signer> {
        let known = self.signers.lock().get(id).cloned();
        known
            .filter(|(_, asked)| seam::now().since(*asked) < SECRET_RELIED_ON)
            .map(|(signer, _)| signer)
    }

    /// Asks for an access key; `None` if the export has no such key.
    pub async fn signer(&self, id: &str) -> Result<Option<Signer>> {
        let asked = seam::now();
        let key = match as_gateway(self.client().access_key(id)).await {
            Err(Errno::ENOENT | Errno::EACCES) => return Ok(None),
            found => found?,
        };
        let rights = key.limit.map_or(Rights::Export, Rights::Limited);
        let signer = Signer { secret: key.secret, rights };
        let mut known = self.signers.lock();
        known.retain(|_, (_, then)| asked.since(*then) < SECRET_RELIED_ON);
        known.insert(id.to_owned(), (signer.clone(), asked));
        Ok(Some(signer))
    }

    /// Fails unless the leader answers a query about the export.
    pub async fn vet_served(&self) -> Result<()> {
        let query = pb::ObjectQuery { inode: self.client().root().get(), ..Default::default() };
        Ok(as_gateway(uncharged(self.client().find_object(query, false))).await.map(drop)?)
    }

    /// The user whose permissions count for all requests.
    pub fn uid(&self) -> u32 {
        self.client().grant().owner(0, 0).uid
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

    /// The buckets within the rights, in the order of their names and without those of snapshots.
    pub async fn buckets(&self, rights: &Rights) -> Result<Vec<(String, pb::Attr)>> {
        let mut all = self.subdirs(self.client().root()).await?;
        all.retain(|(name, _)| is_bucket_name(name) && rights.scope_in(name).is_some());
        Ok(all)
    }

    /// Makes a bucket unless it exists.
    pub async fn create_bucket(&self, name: &str, rights: &Rights) -> Result<Bucket> {
        let bucket = self.bucket_to_create(name, rights).await?;
        self.make_missing(name, &bucket).await?;
        Ok(bucket)
    }

    /// Makes a bucket with the ACL public-read. Some clients ask for that before each upload of a
    /// public object, so a bucket that exists keeps its ACL.
    pub async fn create_public_bucket(&self, name: &str, rights: &Rights) -> Result<Bucket> {
        let bucket = self.bucket_to_create(name, rights).await?;
        bucket.scope.vet_owner()?;
        if bucket.head().await.err() == Some(Error::NoSuchBucket) {
            self.vet_urls_free(name).await?;
        }

        match self.make_missing(name, &bucket).await? {
            Some(new) => bucket.publish_new(new).await?,
            None if bucket.is_public().await? => {}
            None if guard!(CREATE_PUBLISHES_OLD_BUCKET, true) => return Err(Error::BucketExists),
            None => bucket.set_public(true).await?,
        }
        Ok(bucket)
    }

    async fn bucket_to_create(&self, name: &str, rights: &Rights) -> Result<Bucket> {
        if !is_bucket_name(name) {
            return Err(Error::BadKey(
                "a bucket name must consist of 3 to 63 lowercase letters, digits, dots and hyphens",
            ));
        }
        self.bucket(name, rights).await
    }

    /// Returns the attributes of the bucket's directory if this call has made it.
    async fn make_missing(&self, name: &str, bucket: &Bucket) -> Result<Option<pb::Attr>> {
        // Some clients make sure of a bucket before each upload, also where they may make none.
        match bucket.head().await {
            Err(Error::NoSuchBucket) => bucket.scope.vet_write("")?,
            found => return found.map(|_| None),
        }

        let client = self.client();
        let mode = mooseng_client::with_umask(0o777, UMASK);
        let origin = pb::Origin::Unspecified;
        let dir = as_gateway(client.ensure_dir(client.root(), name, mode, origin, None)).await?;
        Ok(dir.is_new.then_some(dir.attr))
    }

    /// The directory of this name, never a snapshot.
    fn named(&self, name: &str, scope: Scope) -> Bucket {
        Bucket::new(self, self.client().root(), format!("{name}/"), scope)
    }

    /// The bucket of this name, whose methods obey the rights. `BUCKET--SNAPSHOT` is a snapshot
    /// unless a directory has that name. The bucket need not exist.
    pub async fn bucket(&self, name: &str, rights: &Rights) -> Result<Bucket> {
        let named = |name, scope| self.named(name, scope);
        if matches!(rights, Rights::Anonymous) {
            refuse_if(!is_bucket_name(name), Errno::EACCES)?;
            return Ok(named(name, Scope::Public));
        }
        if !is_bucket_name(name) {
            return Err(Error::NoSuchBucket);
        }
        for (at, _) in name.match_indices(BEFORE_SNAPSHOT) {
            let base = &name[..at];
            let Some(scope) = rights.scope_in(base) else { continue };
            let is_free = named(name, Scope::All).head().await.err() == Some(Error::NoSuchBucket);
            if is_free && is_bucket_name(base) {
                match self
                    .snapshot(&named(base, Scope::All), &name[at + BEFORE_SNAPSHOT.len()..])
                    .await
                {
                    Err(Error::NoSuchBucket | Error::Failed(Errno::ENOENT | Errno::ESTALE)) => {}
                    found => return Ok(Bucket::new(self, found?, String::new(), scope)),
                }
            }
        }
        Ok(named(name, rights.scope_in(name).ok_or(Error::Forbidden)?))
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
