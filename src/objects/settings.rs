//! The settings of a bucket, and the canned ACLs of buckets and objects.

use super::bucket::about;
use super::rights::{Scope, covers};
use super::{Bucket, Error, Object, Result, as_gateway};
use mooseng_client::SetAttr;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, About, Attr, BucketSetting, ObjectResult, Pattern, PublicPolicy};
use prost::Message;

/// Each has an extended attribute of its own, so that clients can change several at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// What anonymous callers may read and list.
    Policy,
    /// Which web pages may use the bucket.
    Cors,
    /// When objects and uploads expire.
    Lifecycle,
}

impl Setting {
    fn name(self) -> &'static str {
        match self {
            Setting::Policy => "policy",
            Setting::Cors => "cors",
            Setting::Lifecycle => "lifecycle",
        }
    }
}

/// The canned ACLs that a gateway can keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acl {
    /// Anonymous callers may not read the object.
    Private,
    /// They may.
    PublicRead,
}

/// What a bucket allows to anonymous callers.
pub(super) struct Openness {
    inode: u64,
    /// Whether it has the ACL public-read.
    by_acl: bool,
    /// What that and the policy allow together.
    pub public: PublicPolicy,
}

fn setting_of(found: &ObjectResult) -> Option<BucketSetting> {
    let setting = BucketSetting::decode(found.setting.clone()).ok();
    setting.filter(|it| found.attr.is_some_and(|attr| attr.inode == it.bucket))
}

impl Bucket {
    async fn with_setting(&self, setting: Setting) -> Result<Box<ObjectResult>> {
        let query = pb::ObjectQuery { setting: setting.name().to_owned(), ..self.query("") };
        Ok(self.follow(query, false).await?.0)
    }

    /// A setting, if the bucket has it.
    pub async fn setting(&self, setting: Setting) -> Result<Option<BucketSetting>> {
        refuse_if(self.scope.is_anonymous(), Errno::EACCES)?;
        Ok(setting_of(&*self.with_setting(setting).await?))
    }

    /// Stores or removes a setting. EPERM unless the export's user owns the bucket or is root.
    /// EOPNOTSUPP if some masters are too old.
    pub async fn configure(&self, setting: Setting, value: Option<BucketSetting>) -> Result<()> {
        self.vet_owner()?;
        let client = self.store.client();
        let bucket = self.head().await?.0.inode;
        refuse_if(!client.has_bucket_settings(), Errno::EOPNOTSUPP)?;
        let uid = self.store.uid();
        let value = value.map(|it| BucketSetting { bucket, uid, ..it }.encode_to_vec().into());
        match as_gateway(client.store_setting(InodeId(bucket), setting.name(), value)).await {
            Ok(()) | Err(Errno::ENODATA) => Ok(()),
            Err(Errno::ESTALE) => Err(Error::NoSuchBucket),
            Err(errno) => Err(errno.into()),
        }
    }

    pub(super) async fn openness(&self) -> Result<Openness> {
        let found = self.with_setting(Setting::Policy).await?;
        let inode = found.attr.ok_or(Error::NoSuchBucket)?.inode;
        let by_acl = about(found.about.clone(), &found.etag).public == inode;
        let all = || vec![Pattern { text: String::new(), is_prefix: true }];
        let public = match by_acl {
            true => PublicPolicy { reads: all(), lists: all() },
            false => setting_of(&found).and_then(|it| it.policy).unwrap_or_default(),
        };
        Ok(Openness { inode, by_acl, public })
    }

    /// Whether the caller is anonymous, and the bucket's ACL or policy allows it anything.
    pub fn admits_strangers(&self) -> bool {
        matches!(&self.scope, Scope::Public(public) if **public != PublicPolicy::default())
    }

    /// Whether the bucket has the ACL public-read.
    pub async fn is_public(&self) -> Result<bool> {
        self.head().await.map(|(attr, about)| about.public == attr.inode)
    }

    /// Lets anonymous callers read and list the bucket, or ends that.
    pub async fn set_public(&self, is_public: bool) -> Result<()> {
        self.vet_owner()?;
        let (attr, about) = self.head().await?;
        self.describe(&attr, About { public: if is_public { attr.inode } else { 0 }, ..about })
            .await
    }

    /// The description of a new object with this ACL. It records no ACL that the bucket has anyway,
    /// so that such objects follow a later change of the bucket.
    pub async fn with_acl(&self, key: &str, about: About, acl: Acl) -> Result<About> {
        let Openness { inode, by_acl, public } = self.openness().await?;
        let about = About { public: 0, is_private: false, ..about };
        let is_public = covers(&public.reads, key);
        match (acl, self.vet_owner()) {
            (Acl::Private, _) => Ok(About { is_private: is_public, ..about }),
            (Acl::PublicRead, Ok(())) if !by_acl => Ok(About { public: inode, ..about }),
            (Acl::PublicRead, Err(refusal)) if !is_public => Err(refusal),
            (Acl::PublicRead, _) => Ok(about),
        }
    }

    /// The ACL of an object, and the object. As in S3 it does not show the policy, or a tool that
    /// copies ACLs would publish a copy.
    pub async fn acl(&self, key: &str) -> Result<(Acl, Object)> {
        let object = self.get(key).await?;
        let Openness { inode, by_acl, .. } = self.openness().await?;
        let is_named = by_acl || object.about.public == inode;
        let is_public = is_named && object.attr.mode & libc::S_IROTH != 0;
        Ok((if is_public { Acl::PublicRead } else { Acl::Private }, object))
    }

    /// Changes the ACL of an object, and with it the permissions of others at its file.
    pub async fn set_acl(&self, key: &str, acl: Acl) -> Result<()> {
        self.vet_owner()?;
        let Object { attr, about: old, .. } = self.get(key).await?;
        let new = self.with_acl(key, old.clone(), acl).await?;
        match acl {
            Acl::Private => self.keep_private(&attr, &new).await?,
            Acl::PublicRead => self.set_mode(&attr, attr.mode | libc::S_IROTH).await?,
        }
        if new.public == old.public { Ok(()) } else { self.describe(&attr, new).await }
    }

    /// Takes the permissions of others from a file whose description demands that. So gateways of
    /// all releases refuse anonymous callers.
    pub(super) async fn keep_private(&self, attr: &Attr, about: &About) -> Result<()> {
        let mode = if about.is_private { attr.mode & !libc::S_IRWXO } else { attr.mode };
        self.set_mode(attr, mode).await
    }

    /// A directory keeps its mode, because that concerns all keys below it.
    async fn set_mode(&self, attr: &Attr, mode: u32) -> Result<()> {
        if mode != attr.mode && attr.kind() == pb::FileKind::Regular {
            let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
            as_gateway(self.store.client().setattr(InodeId(attr.inode), set)).await?;
        }
        Ok(())
    }
}
