//! What makes a file an object of S3, for masters and gateways alike (invariants W1 to W3).

pub mod lifecycle;
pub mod settings;

use crate::errno::{Errno, refuse_if};
use crate::pb::{Attr, Condition, Pattern};

/// The extended attribute with an [`About`](crate::pb::About).
pub const ABOUT: &str = "user.s3";
/// How the extended attributes with a [`BucketSetting`](crate::pb::BucketSetting) begin.
pub const SETTINGS: &str = "trusted.s3.";
/// The directory of a bucket that has its unfinished uploads. No listing shows this name.
pub const UPLOADS: &str = ".mooseng-uploads";
/// Longest key, bytes.
pub const KEY_BYTES_MAX: usize = 1024;
/// Longest id of an access key, bytes.
pub const KEY_ID_BYTES_MAX: usize = 128;
/// Most entries on one page of a listing.
pub const PAGE_KEYS_MAX: usize = 1000;
/// The ETag of a directory: the MD5 of no bytes.
pub const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";
/// The end of an ETag that is computed from attributes. Clients take one without a dash for an MD5.
const DERIVED: &str = "-1";

/// The ETag of a file whose content no gateway has seen. mtime rises with every change of the
/// content, unless a program chooses it, which `redated` counts.
pub fn derived_etag(attr: &Attr, redated: u64) -> String {
    let parts =
        [attr.inode, attr.mtime_ns.cast_unsigned(), attr.size, redated].map(u64::to_le_bytes);
    [&blake3::hash(parts.as_flattened()).to_hex()[..32], DERIVED].concat()
}

/// Whether a list of ETags in a [`Condition`] has this one.
pub fn lists(list: &str, etag: &str) -> bool {
    !etag.is_empty() && list.split(',').any(|listed| listed == "*" || listed == etag)
}

impl Condition {
    /// Refuses the object with this ETag, which is empty if there is no object. ENODATA: the
    /// condition demands an object. EEXIST: it demands another one, or none.
    pub fn vet(&self, etag: &str) -> Result<(), Errno> {
        if let Some(list) = &self.if_match {
            refuse_if(etag.is_empty(), Errno::ENODATA)?;
            refuse_if(!lists(list, etag), Errno::EEXIST)?;
        }
        refuse_if(self.if_none_match.as_ref().is_some_and(|list| lists(list, etag)), Errno::EEXIST)
    }
}

/// The common prefix that stands for the key in a listing, if there is one.
pub fn common_prefix<'a>(key: &'a str, prefix: &str, delimiter: &str) -> Option<&'a str> {
    let at = key.strip_prefix(prefix).filter(|_| !delimiter.is_empty())?.find(delimiter)?;
    Some(&key[..prefix.len() + at + delimiter.len()])
}

/// Where a listing goes on after this key, and after the common prefix that stands for it.
pub fn after(key: &str, prefix: &str, delimiter: &str) -> Vec<u8> {
    // No name has the byte 0, and no UTF-8 the byte 255.
    match common_prefix(key, prefix, delimiter) {
        Some(common) => [common.as_bytes(), &[255]].concat(),
        None => [key.as_bytes(), &[1]].concat(),
    }
}

/// Whether one of the patterns stands for the text.
pub fn covers(patterns: &[Pattern], text: &str) -> bool {
    patterns
        .iter()
        .any(|it| if it.is_prefix { text.starts_with(&it.text) } else { text == it.text })
}
