//! Which keys of a bucket a caller may use, besides what the modes of files allow (invariant W4).

use super::{Error, Result};
use mooseng_core::errno::Errno;
use mooseng_core::pb::KeyLimit;

/// What a caller may do in an export.
#[derive(Clone, Debug, PartialEq)]
pub enum Rights {
    /// All that the export allows.
    Export,
    /// Reading and perhaps writing the objects within the limit, but no change of a bucket.
    Limited(KeyLimit),
    /// Reading what is public, if all users may read it.
    Anonymous,
}

/// What a caller may do in one bucket.
#[derive(Clone)]
pub(super) enum Scope {
    All,
    Prefix {
        prefix: String,
        read_only: bool,
    },
    /// The settings decide, as they are when the object or the listing is found.
    Public,
}

impl Rights {
    /// `None` unless these are the rights of a key, and they cover the bucket.
    pub(super) fn scope_in(&self, name: &str) -> Option<Scope> {
        match self {
            Rights::Export => Some(Scope::All),
            Rights::Limited(KeyLimit { bucket, prefix, read_only }) => {
                let scope = Scope::Prefix { prefix: prefix.clone(), read_only: *read_only };
                (bucket.is_empty() || bucket == name).then_some(scope)
            }
            Rights::Anonymous => None,
        }
    }
}

impl Scope {
    pub fn is_anonymous(&self) -> bool {
        matches!(self, Scope::Public)
    }

    /// Refuses a key or a prefix, unless the caller's access key covers it.
    pub fn vet_signed(&self, key: &str) -> Result<()> {
        match self {
            Scope::All => Ok(()),
            Scope::Prefix { prefix, .. } if key.starts_with(prefix) => Ok(()),
            Scope::Prefix { .. } => Err(Error::Forbidden),
            Scope::Public => Err(Errno::EACCES.into()),
        }
    }

    /// The directory to which the caller is limited, if this is its name without the slash. Tools
    /// first ask whether such a name is an object.
    pub fn own_dir(&self, name: &str) -> Option<&str> {
        let Scope::Prefix { prefix, .. } = self else { return None };
        (prefix.strip_suffix('/') == Some(name)).then_some(prefix)
    }

    pub fn vet_write(&self, key: &str) -> Result<()> {
        match self {
            Scope::Prefix { read_only: true, .. } => Err(Error::Forbidden),
            _ => self.vet_signed(key),
        }
    }

    /// Refuses a change of the bucket itself, or of an ACL.
    pub fn vet_owner(&self) -> Result<()> {
        match self {
            Scope::Prefix { .. } => Err(Error::Forbidden),
            _ => self.vet_signed(""),
        }
    }

    /// The scope for the parts of an upload whose key this one covers.
    pub fn of_parts(&self) -> Scope {
        match *self {
            Scope::Prefix { read_only, .. } => Scope::Prefix { prefix: String::new(), read_only },
            _ => self.clone(),
        }
    }
}
