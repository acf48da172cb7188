//! Reads descriptions, conditions and checksums from headers, and writes them.

use super::answers::{Answer, custom, time};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Uri};
use mooseng_core::pb::{About, Checksum, Condition, Pair};
use mooseng_core::posix::objects::lists;
use mooseng_objects::{Error, Object};
use s3s::dto::{ChecksumType, Tag, Timestamp};
use s3s::{S3Result, s3_error};

/// With an algorithm: the header of a checksum.
pub const CHECKSUM: &str = "x-amz-checksum-";
/// How the headers with the user's metadata begin.
pub const META: &str = "x-amz-meta-";
/// The other headers that an object keeps.
pub const KEPT: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];
/// Most bytes of the names and values of all of them.
const KEPT_BYTES_MAX: usize = 8 << 10;
/// Most tags of an object.
pub const TAGS_MAX: usize = 10;

/// Sets the fields `checksum_…` that many types of s3s have.
macro_rules! with_checksum {
    ($kind:ident, $checksum:expr, $parts:expr) => {{
        let checksum: Option<&mooseng_core::pb::Checksum> = $checksum;
        let field = |name| {
            checksum.filter(|it| it.algorithm == name).map(|it| super::headers::shown(it, $parts))
        };
        $kind {
            checksum_crc32: field("crc32"),
            checksum_crc32c: field("crc32c"),
            checksum_crc64nvme: field("crc64nvme"),
            checksum_sha1: field("sha1"),
            checksum_sha256: field("sha256"),
            ..Default::default()
        }
    }};
}
pub(super) use with_checksum;

pub fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Sets a header, unless the name or the value can be none.
pub fn set(headers: &mut HeaderMap, name: &str, value: impl AsRef<[u8]>) {
    if let (Ok(name), Ok(value)) =
        (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_ref()))
    {
        headers.insert(name, value);
    }
}

fn pairs(query: &str) -> impl Iterator<Item = (String, String)> {
    form_urlencoded::parse(query.as_bytes()).into_owned()
}

/// The names and values in the query of a URL.
pub fn query(uri: &Uri) -> impl Iterator<Item = (String, String)> {
    pairs(uri.query().unwrap_or_default())
}

/// The value of a name in the query of a URL.
pub fn in_query(uri: &Uri, name: &str) -> Option<String> {
    query(uri).find(|(it, _)| it == name).map(|(_, value)| value)
}

/// Whether the word is one of these, which blanks separate.
pub fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|it| it == word)
}

/// The headers of an object with this key. A file that no gateway has stored gets its type by its
/// name. Other objects do not, or a client could store a web page that its signer has not allowed.
pub fn of_object(object: &Object, key: &str) -> Vec<Pair> {
    // A mount can store any description.
    let mut all =
        Vec::from_iter(object.about.headers.iter().filter(|it| is_kept(&it.name)).cloned());
    let is_untyped =
        object.about.etag.is_empty() && !all.iter().any(|it| it.name == "content-type");
    if let Some(kind) = mime_guess::from_path(key).first_raw().filter(|_| is_untyped) {
        all.push(Pair { name: "content-type".to_owned(), value: kind.into() });
    }
    all
}

pub fn is_kept(name: &str) -> bool {
    name.starts_with(META) || KEPT.contains(&name)
}

/// The headers and tags for a new object.
pub fn about(headers: &HeaderMap) -> S3Result<About> {
    let mut about = About::default();
    for (name, value) in headers.iter().filter(|(name, _)| is_kept(name.as_str())) {
        let mut value = value.as_bytes().to_vec();
        if name == "content-encoding" {
            let own =
                value.split(|byte| *byte == b',').filter(|it| it.trim_ascii() != b"aws-chunked");
            value = Vec::from_iter(own).join(&b',').trim_ascii().to_vec();
        }
        if !value.is_empty() || name.as_str().starts_with(META) {
            about.headers.push(Pair { name: name.to_string(), value: value.into() });
        }
    }
    if about.headers.iter().map(|it| it.name.len() + it.value.len()).sum::<usize>() > KEPT_BYTES_MAX
    {
        return Err(s3_error!(MetadataTooLarge, "object metadata must not exceed 8 KiB"));
    }
    let named = pairs(text(headers, "x-amz-tagging").unwrap_or_default());
    about.tags = tags(
        named.map(|(key, value)| Tag { key: Some(key), value: Some(value) }).collect(),
        TAGS_MAX,
    )?;
    about.tags.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(about)
}

/// At most `most` tags, as they are stored.
pub fn tags(named: Vec<Tag>, most: usize) -> S3Result<Vec<Pair>> {
    let mut all: Vec<Pair> = Vec::new();
    for Tag { key, value } in named {
        let name = key.unwrap_or_default();
        let value = value.unwrap_or_default();
        let fits = |text: &str, most| {
            text.encode_utf16().count() <= most && !text.contains(char::is_control)
        };
        if all.len() == most
            || name.is_empty()
            || !fits(&name, 128)
            || !fits(&value, 256)
            || all.iter().any(|it| it.name == name)
        {
            let why = format!(
                "at most {most} tags are allowed, with unique keys of 1 to 128 characters and \
                 values of at most 256 characters"
            );
            return Err(custom(400, "InvalidTag", why));
        }
        all.push(Pair { name, value: value.into() });
    }
    Ok(all)
}

/// Stored tags, for an answer.
pub fn tag_set(about: About) -> Vec<Tag> {
    let tag = |Pair { name, value }| Tag {
        key: Some(name),
        value: Some(String::from_utf8_lossy(&value).into_owned()),
    };
    about.tags.into_iter().map(tag).collect()
}

/// If-Match and If-None-Match, whose names have this prefix. A weak ETag counts only for the
/// second.
pub fn condition(headers: &HeaderMap, prefix: &str) -> Condition {
    let list = |name, weak| {
        let all = String::from_utf8_lossy(headers.get([prefix, name].concat())?.as_bytes());
        let etags = all.split(',').map(|it| it.trim().trim_start_matches(weak).trim_matches('"'));
        (!all.is_empty()).then(|| Vec::from_iter(etags).join(","))
    };
    Condition { if_match: list("if-match", ""), if_none_match: list("if-none-match", "W/") }
}

/// The time in a header.
pub fn date(headers: &HeaderMap, name: &str) -> Option<Timestamp> {
    httpdate::parse_http_date(text(headers, name)?).ok().map(Timestamp::from)
}

/// Applies the conditions of a read in the order of RFC 9110. Returns whether the client has the
/// object already.
pub fn is_unmodified(headers: &HeaderMap, prefix: &str, object: &Object) -> S3Result<bool> {
    let Condition { if_match, if_none_match } = condition(headers, prefix);
    let is_same = |list: Option<String>, since| match list {
        Some(list) => Some(lists(&list, &object.etag)),
        None => date(headers, &[prefix, since].concat())
            .map(|then| time(object.attr.mtime_ns) <= Some(then)),
    };
    match is_same(if_match, "if-unmodified-since") {
        Some(false) => Err(Error::PreconditionFailed).answer(),
        _ => Ok(is_same(if_none_match, "if-modified-since") == Some(true)),
    }
}

/// A checksum as a client writes it. One that is malformed equals no other.
pub fn parsed(algorithm: &str, text: &str) -> Checksum {
    let (digits, parts) = text.split_once('-').unwrap_or((text, ""));
    let value = BASE64_STANDARD.decode(digits).map(Bytes::from).unwrap_or_default();
    Checksum { algorithm: algorithm.to_owned(), value, is_composite: !parts.is_empty() }
}

/// The checksum in these headers.
pub fn checksum(headers: &HeaderMap) -> S3Result<Option<Checksum>> {
    let mut all = headers.iter().filter_map(|(name, value)| {
        let algorithm = name
            .as_str()
            .strip_prefix(CHECKSUM)
            .filter(|it| !["algorithm", "mode", "type"].contains(it))?;
        Some(parsed(algorithm, value.to_str().unwrap_or_default()))
    });
    match (all.next(), all.next()) {
        (first, None) => Ok(first),
        _ => Err(s3_error!(InvalidRequest, "a request can have only one checksum")),
    }
}

/// The checksum of an object with so many parts, or with 0 that of a part.
pub fn shown(checksum: &Checksum, parts: u32) -> String {
    let digits = BASE64_STANDARD.encode(&checksum.value);
    if checksum.is_composite && parts > 0 { format!("{digits}-{parts}") } else { digits }
}

pub fn type_of(checksum: &Checksum) -> ChecksumType {
    ChecksumType::from_static(if checksum.is_composite {
        ChecksumType::COMPOSITE
    } else {
        ChecksumType::FULL_OBJECT
    })
}

/// The headers for a checksum, as for [`shown`].
pub fn of_checksum(checksum: Option<&Checksum>, parts: u32) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(checksum) = checksum {
        set(&mut headers, &[CHECKSUM, &checksum.algorithm].concat(), shown(checksum, parts));
        set(&mut headers, "x-amz-checksum-type", type_of(checksum).as_str());
    }
    headers
}
