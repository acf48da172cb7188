//! How the settings of buckets and objects are stored, and what mounts see of them (invariant W7).
//!
//! The settings lie in extended attributes, so that snapshots and the trash keep them. But mounts
//! neither list nor write them. So no program that copies files copies a setting, and a command
//! that restores one must ask for that by name: see [`EXPLICIT`].

use super::{ABOUT, SETTINGS};
use crate::errno::Errno;
use crate::guard;
use crate::pb::{About, Attr, BucketSetting, CannedAcl, FileKind, S3Setting, TagSet};
use bytes::Bytes;
use prost::Message;

/// With the name of a setting: the virtual attribute by which a mount reads the setting, and by
/// which the inode's owner stores it.
pub const EXPLICIT: &str = "mooseng.s3.";

impl S3Setting {
    /// The settings that a bucket's directory stores. An object has the first two.
    pub const STORED: [S3Setting; 5] =
        [Self::Acl, Self::Tags, Self::Policy, Self::Cors, Self::Lifecycle];

    /// Whether it lies in an extended attribute. The others have tables, and change no inode.
    pub fn is_stored(self) -> bool {
        S3Setting::STORED.contains(&self)
    }

    /// Its name in extended attributes.
    pub fn name(self) -> &'static str {
        match self {
            S3Setting::Acl => "acl",
            S3Setting::Tags => "tags",
            S3Setting::Policy => "policy",
            S3Setting::Cors => "cors",
            S3Setting::Lifecycle => "lifecycle",
            S3Setting::PrivateKeys => "private_keys",
            S3Setting::PublicUrl
            | S3Setting::UrlNeighbours
            | S3Setting::PrivateKey
            | S3Setting::Unspecified => "",
        }
    }

    /// The name of its [`EXPLICIT`] attribute.
    pub fn explicit_xattr(self) -> String {
        [EXPLICIT, self.name()].concat()
    }

    /// The setting that has this [`EXPLICIT`] attribute.
    pub fn of_explicit_xattr(name: &[u8]) -> Option<S3Setting> {
        let name = name.strip_prefix(EXPLICIT.as_bytes())?;
        let mut all = S3Setting::STORED.into_iter().chain([S3Setting::PrivateKeys]);
        all.find(|it| it.name().as_bytes() == name)
    }

    /// The extended attribute that stores it.
    pub fn stored_xattr(self) -> String {
        match self {
            S3Setting::Acl | S3Setting::Tags => ABOUT.to_owned(),
            _ => [SETTINGS, self.name()].concat(),
        }
    }

    /// The setting of an inode whose attribute has this content; `None` unless one is in effect.
    pub fn value_in(self, stored: Bytes, inode: u64) -> Option<Bytes> {
        let about = || About::decode(stored.clone()).unwrap_or_default();
        let value = match self {
            S3Setting::Acl => {
                let About { public, is_private, .. } = about();
                CannedAcl { public, is_private, opens_file: false }.encode_to_vec().into()
            }
            S3Setting::Tags => TagSet { tags: about().tags }.encode_to_vec().into(),
            _ => in_effect(stored.clone(), inode).and(Some(stored))?,
        };
        Some(value).filter(|value: &Bytes| !value.is_empty())
    }

    /// The content of the attribute after the setting has got this value; `None` if the attribute
    /// goes. EINVAL if the value is malformed.
    pub fn stored_after(
        self,
        stored: Bytes,
        value: Option<Bytes>,
        inode: u64,
    ) -> Result<Option<Bytes>, Errno> {
        let about = || About::decode(stored).unwrap_or_default();
        let content = match (self, value) {
            (S3Setting::Acl, value) => {
                let CannedAcl { public, is_private, .. } = decode(value.unwrap_or_default())?;
                About { public, is_private, opens_file: false, keeps_privacy: false, ..about() }
                    .encode_to_vec()
            }
            (S3Setting::Tags, value) => {
                let TagSet { tags } = decode(value.unwrap_or_default())?;
                About { tags, ..about() }.encode_to_vec()
            }
            _ if !self.is_stored() => return Err(Errno::EINVAL),
            (_, None) => return Ok(None),
            (_, Some(value)) => BucketSetting { bucket: inode, ..decode(value)? }.encode_to_vec(),
        };
        Ok(Some(content.into()))
    }

    /// The mode of an inode after the setting has got this value. A directory keeps its mode,
    /// because that concerns all keys below it.
    pub fn mode_after(self, attr: &Attr, value: Option<Bytes>) -> u32 {
        let value = value.filter(|_| self == S3Setting::Acl && attr.kind() == FileKind::Regular);
        match value.and_then(|value| CannedAcl::decode(value).ok()) {
            Some(acl) if acl.is_private => attr.mode & !libc::S_IRWXO,
            Some(acl) if acl.opens_file => attr.mode | libc::S_IROTH,
            _ => attr.mode,
        }
    }
}

fn decode<M: Message + Default>(value: Bytes) -> Result<M, Errno> {
    M::decode(value).map_err(|_| Errno::EINVAL)
}

/// The stored setting, if it is this bucket's own. Version 0.5.0 copied the attribute with the
/// directory.
pub fn in_effect(stored: Bytes, bucket: u64) -> Option<BucketSetting> {
    BucketSetting::decode(stored).ok().filter(|setting| setting.bucket == bucket)
}

/// The bucket in which an inode with this description has the ACL public-read; 0 for none.
pub fn public_in(about: &[u8]) -> u64 {
    About::decode(about).map_or(0, |about| about.public)
}

/// Whether mounts neither list nor write this extended attribute.
pub fn is_hidden(name: &[u8], is_dir: bool) -> bool {
    let is_setting = name.starts_with(SETTINGS.as_bytes()) || (is_dir && name == ABOUT.as_bytes());
    guard!(COPY_CARRIES_SETTINGS, is_setting)
}

/// The value of an extended attribute as mounts read and write it, which is without a public ACL.
pub fn for_mounts(name: &[u8], value: Bytes) -> Bytes {
    if name != ABOUT.as_bytes() || !guard!(COPY_CARRIES_PUBLIC_ACL, public_in(&value) != 0) {
        return value;
    }
    About { public: 0, ..About::decode(value).unwrap_or_default() }.encode_to_vec().into()
}
