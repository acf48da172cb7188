//! The four listings of keys.

use super::answers::{Answer, etag, owner, standard, time};
use super::gate::Caller;
use super::service::{Reply, reply_xml};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as TOKEN, Engine};
use mooseng_core::pb::KeyEntry;
use mooseng_core::posix::objects::{PAGE_KEYS_MAX, common_prefix};
use mooseng_objects::Listing;
use s3s::dto::*;
use s3s::{S3Request, S3Result, s3_error};

/// How many entries a page gets.
pub fn limit(asked: Option<i32>) -> S3Result<usize> {
    let asked = asked.map_or(Ok(PAGE_KEYS_MAX), usize::try_from);
    Ok(asked
        .map_err(|_| {
            s3_error!(InvalidArgument, "the maximum number of results must not be negative")
        })?
        .min(PAGE_KEYS_MAX))
}

/// What all listings ask for.
struct Asked {
    prefix: String,
    delimiter: String,
    limit: usize,
    is_encoded: bool,
}

/// What they find.
#[derive(Default)]
struct Found {
    objects: Vec<Object>,
    prefixes: Vec<CommonPrefix>,
    /// The last key or prefix, if more follow.
    next: Option<String>,
}

impl Asked {
    fn new(
        prefix: Option<String>,
        delimiter: Option<String>,
        most: Option<i32>,
        encoding: Option<&EncodingType>,
    ) -> S3Result<Asked> {
        if encoding.is_some_and(|it| it.as_str() != EncodingType::URL) {
            return Err(s3_error!(InvalidArgument, "the only supported encoding type is `url`"));
        }
        let prefix = prefix.unwrap_or_default();
        let delimiter = delimiter.unwrap_or_default();
        Ok(Asked { prefix, delimiter, limit: limit(most)?, is_encoded: encoding.is_some() })
    }

    /// A key, or a part of one, for the answer.
    fn shown(&self, key: &str) -> Option<String> {
        Some(if self.is_encoded {
            urlencoding::encode(key).replace("%2F", "/")
        } else {
            key.to_owned()
        })
    }

    fn delimiter(&self) -> Option<String> {
        self.shown(&self.delimiter).filter(|it| !it.is_empty())
    }

    async fn list(
        &self,
        caller: &Caller,
        bucket: &str,
        after: &str,
        with_owners: bool,
    ) -> S3Result<Found> {
        let listing =
            Listing { prefix: &self.prefix, delimiter: &self.delimiter, after, limit: self.limit };
        let page = caller.bucket(bucket).await?.list(listing).await.answer()?;
        let next = page.entries.last().filter(|_| page.is_truncated).map(|last| last.key.clone());
        let mut found = Found { next, ..Found::default() };
        for KeyEntry { key, etag: tag, size, mtime_ns, uid, .. } in page.entries {
            if tag.is_empty() {
                found.prefixes.push(CommonPrefix { prefix: self.shown(&key) });
                continue;
            }
            found.objects.push(Object {
                key: self.shown(&key),
                e_tag: etag(tag),
                size: Some(size.cast_signed()),
                last_modified: time(mtime_ns),
                owner: if with_owners { owner(uid) } else { None },
                storage_class: standard(),
                ..Default::default()
            });
        }
        Ok(found)
    }
}

pub async fn list_objects(
    caller: Caller,
    request: S3Request<ListObjectsInput>,
) -> Reply<ListObjectsOutput> {
    let ListObjectsInput { bucket, prefix, delimiter, max_keys, encoding_type, marker, .. } =
        request.input;
    let asked = Asked::new(prefix, delimiter, max_keys, encoding_type.as_ref())?;
    let after = marker.unwrap_or_default();
    let found = asked.list(&caller, &bucket, &after, true).await?;
    reply_xml(&ListObjectsOutput {
        name: Some(bucket),
        prefix: asked.shown(&asked.prefix),
        delimiter: asked.delimiter(),
        marker: asked.shown(&after),
        max_keys: Some(asked.limit as i32),
        is_truncated: Some(found.next.is_some()),
        next_marker: found.next.and_then(|key| asked.shown(&key)),
        contents: Some(found.objects),
        common_prefixes: Some(found.prefixes),
        encoding_type,
        ..Default::default()
    })
}

pub async fn list_objects_v2(
    caller: Caller,
    request: S3Request<ListObjectsV2Input>,
) -> Reply<ListObjectsV2Output> {
    let input = request.input;
    let asked =
        Asked::new(input.prefix, input.delimiter, input.max_keys, input.encoding_type.as_ref())?;
    let after = match input.continuation_token.as_deref() {
        None | Some("") => Some(input.start_after.clone().unwrap_or_default()),
        Some(token) => TOKEN.decode(token).ok().and_then(|key| String::from_utf8(key).ok()),
    };
    let after =
        after.ok_or_else(|| s3_error!(InvalidArgument, "the continuation token is invalid"))?;
    let found = asked.list(&caller, &input.bucket, &after, input.fetch_owner == Some(true)).await?;
    reply_xml(&ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: asked.shown(&asked.prefix),
        delimiter: asked.delimiter(),
        start_after: input.start_after.and_then(|key| asked.shown(&key)),
        continuation_token: input.continuation_token,
        max_keys: Some(asked.limit as i32),
        key_count: Some((found.objects.len() + found.prefixes.len()) as i32),
        is_truncated: Some(found.next.is_some()),
        next_continuation_token: found.next.map(|key| TOKEN.encode(key)),
        contents: Some(found.objects),
        common_prefixes: Some(found.prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}

pub async fn list_object_versions(
    caller: Caller,
    request: S3Request<ListObjectVersionsInput>,
) -> Reply<ListObjectVersionsOutput> {
    let input = request.input;
    let null = || Some("null".to_owned());
    let asked =
        Asked::new(input.prefix, input.delimiter, input.max_keys, input.encoding_type.as_ref())?;
    let after = input.key_marker.unwrap_or_default();
    let found = asked.list(&caller, &input.bucket, &after, true).await?;
    let version = |Object { key, e_tag, size, last_modified, owner, .. }| {
        let version_id = null();
        let is_latest = Some(true);
        let storage_class = standard();
        ObjectVersion {
            key,
            e_tag,
            size,
            last_modified,
            owner,
            version_id,
            is_latest,
            storage_class,
            ..Default::default()
        }
    };
    reply_xml(&ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: asked.shown(&asked.prefix),
        delimiter: asked.delimiter(),
        key_marker: asked.shown(&after),
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        max_keys: Some(asked.limit as i32),
        is_truncated: Some(found.next.is_some()),
        next_version_id_marker: found.next.as_ref().and(null()),
        next_key_marker: found.next.and_then(|key| asked.shown(&key)),
        versions: Some(found.objects.into_iter().map(version).collect()),
        common_prefixes: Some(found.prefixes),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}

pub async fn list_multipart_uploads(
    caller: Caller,
    request: S3Request<ListMultipartUploadsInput>,
) -> Reply<ListMultipartUploadsOutput> {
    let input = request.input;
    let asked =
        Asked::new(input.prefix, input.delimiter, input.max_uploads, input.encoding_type.as_ref())?;
    let key = input.key_marker.unwrap_or_default();
    let id = input.upload_id_marker.unwrap_or_default();
    let all = caller.bucket(&input.bucket).await?.uploads(&asked.prefix).await.answer()?;
    // A common prefix has an empty id.
    let mut entries = Vec::from_iter(all.iter().map(|it| {
        match common_prefix(&it.about.key, &asked.prefix, &asked.delimiter) {
            Some(common) => (common, "", it.attr),
            None => (&it.about.key[..], &it.id[..], it.attr),
        }
    }));
    entries.dedup_by_key(|it| (it.0, it.1));
    entries.retain(|it| it.0 > &key[..] || (it.0 == key && !id.is_empty() && it.1 > &id[..]));
    let is_truncated = Some(entries.len() > asked.limit && asked.limit > 0);
    entries.truncate(asked.limit);
    let upload = |(key, id, attr): &(&str, &str, mooseng_core::pb::Attr)| MultipartUpload {
        key: asked.shown(key),
        upload_id: Some((*id).to_owned()),
        initiated: time(attr.btime_ns),
        initiator: owner(attr.uid).map(|Owner { id, display_name }| Initiator { id, display_name }),
        owner: owner(attr.uid),
        storage_class: standard(),
        ..Default::default()
    };
    let prefixes = entries
        .iter()
        .filter(|it| it.1.is_empty())
        .map(|it| CommonPrefix { prefix: asked.shown(it.0) });
    reply_xml(&ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: asked.shown(&asked.prefix),
        delimiter: asked.delimiter(),
        key_marker: asked.shown(&key),
        upload_id_marker: Some(id),
        max_uploads: Some(asked.limit as i32),
        is_truncated,
        next_key_marker: entries.last().and_then(|last| asked.shown(last.0)),
        next_upload_id_marker: entries.last().map(|last| last.1.to_owned()),
        uploads: Some(entries.iter().filter(|it| !it.1.is_empty()).map(upload).collect()),
        common_prefixes: Some(prefixes.collect()),
        encoding_type: input.encoding_type,
        ..Default::default()
    })
}
