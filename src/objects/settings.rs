//! Reads and changes the settings of a bucket, and the tags of an object (invariant W7).

use super::bucket::{Extras, about};
use super::{ATTEMPTS_MAX, Bucket, Error, Listing, Result, as_gateway};
use bytes::Bytes;
use mooseng_client::SetAttr;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::guard;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, About, Attr, BucketSetting, Pattern, PublicPolicy, S3Setting};
use mooseng_core::posix::objects::settings::{in_effect, public_in};
use prost::Message;

/// The settings that a client stores as documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// What anonymous callers may read and list.
    Policy,
    /// Which web pages may use the bucket.
    Cors,
    /// When objects and uploads expire.
    Lifecycle,
}

impl From<Setting> for S3Setting {
    fn from(setting: Setting) -> S3Setting {
        match setting {
            Setting::Policy => S3Setting::Policy,
            Setting::Cors => S3Setting::Cors,
            Setting::Lifecycle => S3Setting::Lifecycle,
        }
    }
}

/// What is public in a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exposure {
    /// Whether it has the ACL public-read.
    pub by_acl: bool,
    /// Whether its policy allows anything.
    pub by_policy: bool,
    /// The number of objects with an ACL public-read of their own.
    pub objects: u64,
    /// Whether all objects were looked at.
    pub is_complete: bool,
}

/// What a bucket allows to anonymous callers.
pub(super) struct Openness {
    /// Those of its directory.
    pub attr: Attr,
    /// Whether it has the ACL public-read.
    pub by_acl: bool,
    pub by_policy: bool,
    /// What both allow together.
    pub public: PublicPolicy,
}

impl Openness {
    pub fn admits_strangers(&self) -> bool {
        self.by_acl || self.by_policy
    }
}

/// A new value for one setting of an inode.
pub(super) struct Update {
    pub attr: Attr,
    /// Its description as it was found. Only masters before version 0.6.0 need it.
    pub about: About,
    pub setting: S3Setting,
    /// `None` removes the setting.
    pub value: Option<Vec<u8>>,
    /// Fail with EEXIST if the inode has a description already.
    pub is_initial: bool,
    /// That of an object whose ACL changes.
    pub key: Option<pb::ObjectKey>,
}

impl Bucket {
    /// The bucket's directory, its description, and a setting if it has that.
    async fn with_setting(&self, setting: Setting) -> Result<(Attr, About, Option<BucketSetting>)> {
        let setting = S3Setting::from(setting).name().to_owned();
        let (found, _) = self.follow(pb::ObjectQuery { setting, ..self.query("") }, false).await?;
        let attr = found.attr.ok_or(Error::NoSuchBucket)?;
        Ok((attr, about(found.about, &found.etag), in_effect(found.setting, attr.inode)))
    }

    /// A setting, if the bucket has it.
    pub async fn setting(&self, setting: Setting) -> Result<Option<BucketSetting>> {
        refuse_if(self.scope.is_anonymous(), Errno::EACCES)?;
        Ok(self.with_setting(setting).await?.2)
    }

    /// Stores or removes a setting, if the export's user owns the bucket or is root. EOPNOTSUPP if
    /// some masters are too old.
    pub async fn configure(&self, setting: Setting, value: Option<BucketSetting>) -> Result<()> {
        self.vet_owner()?;
        let (attr, about) = self.head().await?;
        refuse_if(!self.store.client().has_bucket_settings(), Errno::EOPNOTSUPP)?;
        self.vet_owner_of(&attr)?;

        let policy = value.as_ref().and_then(|it| it.policy.as_ref());
        if let Some(policy) = policy.filter(|it| **it != PublicPolicy::default()) {
            let lists = if policy.reads.is_empty() { libc::S_IROTH } else { 0 };
            self.prepare_public_bucket(libc::S_IXOTH | lists).await?;
        }

        let uid = self.store.uid();
        let value = value.map(|it| BucketSetting { uid, ..it }.encode_to_vec());
        let update =
            Update { attr, about, setting: setting.into(), value, is_initial: false, key: None };
        self.update_bucket(update).await
    }

    /// Replaces the tags of an object, or with an empty key those of the bucket. No ETag changes.
    pub async fn set_tags(&self, key: &str, tags: Vec<pb::Pair>) -> Result<()> {
        let value = pb::TagSet { tags }.encode_to_vec();
        let update = |attr, about| Update {
            attr,
            about,
            setting: S3Setting::Tags,
            value: Some(value.clone()),
            is_initial: false,
            key: None,
        };
        if key.is_empty() {
            self.vet_owner()?;
            let (attr, about) = self.head().await?;
            return self.update_bucket(update(attr, about)).await;
        }

        self.vet_change(key)?;
        for _ in 0..ATTEMPTS_MAX {
            let object = self.get(key).await?;
            match self.update(update(object.attr, object.about)).await {
                Err(error) if error.is_stale() => {}
                done => return done,
            }
        }
        Err(Error::Changed)
    }

    /// The masters check this again. The gateway checks first, so that a request which they would
    /// refuse claims no public URL.
    pub(super) fn vet_owner_of(&self, attr: &Attr) -> Result<()> {
        let is_foreign = ![0, attr.uid].contains(&self.store.uid());
        if guard!(WRITER_PUBLISHES, is_foreign) { Err(Error::NotOwner) } else { Ok(()) }
    }

    pub(super) async fn update_bucket(&self, update: Update) -> Result<()> {
        let done = self.update(update).await;
        done.map_err(|error| if error.is_stale() { Error::NoSuchBucket } else { error })
    }

    /// ESTALE if the inode has lost its name since it was found.
    pub(super) async fn update(&self, update: Update) -> Result<()> {
        let client = self.store.client();
        let Update { attr, about, setting, value, is_initial, key } = update;
        let value = value.map(Bytes::from);
        let done = if guard!(SETTINGS_OVERWRITE_EACH_OTHER, client.guards_settings()) {
            let op = pb::ConfigureOp {
                inode: attr.inode,
                setting: setting.into(),
                value,
                is_initial,
                key,
                ..Default::default()
            };
            as_gateway(client.configure(op)).await
        } else {
            self.set_mode(&attr, setting.mode_after(&attr, value.clone())).await?;
            let content = setting.stored_after(about.encode_to_vec().into(), value, attr.inode)?;
            as_gateway(client.replace_setting(InodeId(attr.inode), setting, content, is_initial))
                .await
        };
        match done {
            Ok(()) | Err(Errno::ENODATA) => Ok(()),
            Err(Errno::EEXIST) => Err(Error::BucketExists),
            Err(errno) => Err(errno.into()),
        }
    }

    /// A directory keeps its mode, because that concerns all keys below it.
    pub(super) async fn set_mode(&self, attr: &Attr, mode: u32) -> Result<()> {
        if mode != attr.mode && attr.kind() == pb::FileKind::Regular {
            let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
            as_gateway(self.store.client().setattr(InodeId(attr.inode), set)).await?;
        }
        Ok(())
    }

    pub(super) async fn openness(&self) -> Result<Openness> {
        let (attr, about, setting) = self.with_setting(Setting::Policy).await?;
        let policy = setting.and_then(|it| it.policy).unwrap_or_default();
        let by_policy = policy != PublicPolicy::default();
        let by_acl = about.public == attr.inode;
        let all = || vec![Pattern { text: String::new(), is_prefix: true }];
        let public = if by_acl { PublicPolicy { reads: all(), lists: all() } } else { policy };
        Ok(Openness { attr, by_acl, by_policy, public })
    }

    /// Finds out what is public. It looks at so many pages of keys, and skips the directories that
    /// the export's user may not read.
    pub async fn exposure(&self, pages_max: usize) -> Result<Exposure> {
        let Openness { attr, by_acl, by_policy, .. } = self.openness().await?;
        let mut exposure = Exposure { by_acl, by_policy, objects: 0, is_complete: true };

        let extras = Extras { with_about: true, skips_closed: true };
        let mut after = String::new();
        for _ in 0..pages_max {
            let listing = Listing { after: &after, limit: usize::MAX, ..Listing::default() };
            let mut page = self.list_with(listing, extras).await?;
            let public = page.entries.iter().filter(|it| public_in(&it.about) == attr.inode);
            exposure.objects += public.count() as u64;
            exposure.is_complete &= page.skipped.is_empty();
            let Some(last) = page.entries.pop().filter(|_| page.is_truncated) else {
                return Ok(exposure);
            };
            after = last.key;
        }
        Ok(Exposure { is_complete: false, ..exposure })
    }
}
