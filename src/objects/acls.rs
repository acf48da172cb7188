//! The canned ACLs of buckets and objects. A request for public-read either takes effect or is
//! refused, and never changes the mode of a directory.

use super::bucket::Extras;
use super::rights::Scope;
use super::settings::{Openness, Update};
use super::{ATTEMPTS_MAX, Bucket, Error, Listing, Object, Result, as_gateway};
use libc::{S_IROTH, S_IXOTH};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{About, Attr, CannedAcl, ConfigureOp, ObjectResult, S3Setting};
use mooseng_core::posix::objects::covers;
use prost::Message;

/// The canned ACLs that a gateway can keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acl {
    /// Anonymous callers may not read the object.
    Private,
    /// They may.
    PublicRead,
}

/// Whether an ACL is for an object that exists.
#[derive(Clone, Copy, PartialEq)]
enum Target {
    New,
    Existing,
}

fn update(attr: Attr, about: About, acl: CannedAcl) -> Update {
    let value = Some(acl.encode_to_vec());
    Update { attr, about, setting: S3Setting::Acl, value, is_initial: false, key: None }
}

fn vet_open(mode: u32, wanted: u32) -> Result<()> {
    if mode & wanted == wanted { Ok(()) } else { Err(Error::ClosedToOthers) }
}

impl Bucket {
    /// Whether the bucket has the ACL public-read.
    pub async fn is_public(&self) -> Result<bool> {
        self.head().await.map(|(attr, about)| about.public == attr.inode)
    }

    /// Lets anonymous callers read and list the bucket, or ends that.
    pub async fn set_public(&self, is_public: bool) -> Result<()> {
        self.vet_owner()?;
        let (attr, about) = self.head().await?;
        self.vet_owner_of(&attr)?;

        let mut acl = CannedAcl::default();
        if is_public {
            self.prepare_public_bucket(S_IROTH | S_IXOTH).await?;
            acl.public = attr.inode;
        }
        self.update_bucket(update(attr, about, acl)).await
    }

    /// Publishes the directory that this request has made, unless another one has set its ACL since.
    pub(super) async fn publish_new(&self, attr: Attr) -> Result<()> {
        self.prepare_public_bucket(S_IROTH | S_IXOTH).await?;
        let acl = CannedAcl { public: attr.inode, ..Default::default() };
        self.update_bucket(Update { is_initial: true, ..update(attr, About::default(), acl) }).await
    }

    /// Makes sure that anonymous callers reach the bucket, and have these permissions there.
    pub(super) async fn prepare_public_bucket(&self, wanted: u32) -> Result<()> {
        vet_open(self.find_as_stranger("").await?.attr.unwrap_or_default().mode, wanted)?;
        self.store.claim_urls(self.name()).await
    }

    /// The same for a key.
    async fn prepare_public_key(&self, key: &str, target: Target) -> Result<()> {
        let found = self.find_as_stranger(key).await?;
        let lacks_dirs = found.dirs.len() <= key.matches('/').count();
        let inherited = found.dir.and_then(|dir| dir.default_acl).map_or(0o777, |acl| acl.mode);
        match found.attr {
            Some(folder) if key.ends_with('/') => vet_open(folder.mode, S_IROTH)?,
            _ if target == Target::Existing => {}
            _ => vet_open(inherited, if lacks_dirs { S_IROTH | S_IXOTH } else { S_IROTH })?,
        }
        self.store.claim_urls(self.name()).await
    }

    async fn find_as_stranger(&self, key: &str) -> Result<Box<ObjectResult>> {
        match self.store.named(self.name(), Scope::Public).find(key).await {
            Err(Error::Failed(Errno::EACCES)) => Err(Error::ClosedToOthers),
            found => found,
        }
    }

    /// What an object with this ACL stores. That is nothing if the bucket has the ACL anyway, so
    /// that such objects follow a later change of the bucket.
    async fn canned(&self, key: &str, acl: Acl, target: Target) -> Result<CannedAcl> {
        let Openness { attr, by_acl, public, .. } = self.openness().await?;
        let is_public = covers(&public.reads, key);
        if acl == Acl::Private {
            return Ok(CannedAcl { is_private: is_public, ..Default::default() });
        }

        self.vet_change(key)?;
        let public = match self.vet_owner() {
            Ok(()) if !by_acl => attr.inode,
            Err(refusal) if !is_public => return Err(refusal),
            _ => 0,
        };
        self.prepare_public_key(key, target).await?;
        Ok(CannedAcl { public, is_private: false, opens_file: true })
    }

    /// The description of a new object with this ACL.
    pub async fn with_acl(&self, key: &str, about: About, acl: Acl) -> Result<About> {
        let CannedAcl { public, is_private, opens_file } =
            self.canned(key, acl, Target::New).await?;
        Ok(About { public, is_private, opens_file, keeps_privacy: acl == Acl::Private, ..about })
    }

    /// The ACL of an object, and the object. As in S3 it does not show the policy, or a tool that
    /// copies ACLs would publish a copy.
    pub async fn acl(&self, key: &str) -> Result<(Acl, Object)> {
        let object = self.get(key).await?;
        let Openness { attr, by_acl, .. } = self.openness().await?;
        let is_named = by_acl || object.about.public == attr.inode;
        let is_public = is_named && !object.is_private && object.attr.mode & S_IROTH != 0;
        Ok((if is_public { Acl::PublicRead } else { Acl::Private }, object))
    }

    /// Changes the ACL of an object, and with it the permissions of others at its file.
    pub async fn set_acl(&self, key: &str, acl: Acl) -> Result<()> {
        self.vet_owner()?;
        for _ in 0..ATTEMPTS_MAX {
            let Object { attr, about, key: object_key, .. } = self.get(key).await?;
            self.vet_owner_of(&attr)?;

            let mut canned = self.canned(key, acl, Target::Existing).await?;
            canned.is_private |= acl == Acl::Private && about.is_private;
            match self.update(Update { key: object_key, ..update(attr, about, canned) }).await {
                Err(error) if error.is_stale() => {}
                done => return done,
            }
        }
        Err(Error::Changed)
    }

    /// Records the keys of the private objects that older gateways have stored, or that have been
    /// renamed or restored (invariant W9). Returns false if it has not searched the bucket, because
    /// the bucket is not public or some masters are too old.
    pub async fn record_private_keys(&self) -> Result<bool> {
        if !self.store.client().guards_settings() || !self.openness().await?.admits_strangers() {
            return Ok(false);
        }

        let extras = Extras { with_about: true, skips_closed: true };
        let mut after = String::new();
        loop {
            let listing = Listing { after: &after, limit: usize::MAX, ..Listing::default() };
            let mut page = self.list_with(listing, extras).await?;
            for entry in &page.entries {
                if About::decode(entry.about.clone()).is_ok_and(|about| about.is_private) {
                    self.record_private_key(&entry.key).await?;
                }
            }
            match page.entries.pop().filter(|_| page.is_truncated) {
                Some(last) => after = last.key,
                None => return Ok(true),
            }
        }
    }

    async fn record_private_key(&self, key: &str) -> Result<()> {
        let found = self.find(key).await?;
        let is_recorded = found.settings.as_ref().is_some_and(|settings| settings.is_private);
        let Some(attr) = found.attr.filter(|_| !is_recorded) else { return Ok(()) };

        let op = ConfigureOp {
            inode: attr.inode,
            setting: S3Setting::PrivateKey.into(),
            value: Some(Default::default()),
            key: self.object_key(&found.dirs, key),
            ..Default::default()
        };
        match as_gateway(self.store.client().configure(op)).await.map_err(Error::from) {
            Err(error) if error.is_stale() => Ok(()),
            done => done,
        }
    }

    /// Takes the permissions of others from a file whose description demands that. So gateways of
    /// all releases refuse anonymous callers.
    pub(super) async fn keep_private(&self, attr: &Attr, about: &About) -> Result<()> {
        let mode = if about.is_private { attr.mode & !libc::S_IRWXO } else { attr.mode };
        self.set_mode(attr, mode).await
    }
}
