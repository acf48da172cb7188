//! The operations that read one object.

use super::answers::{Answer, blob, etag, standard, time};
use super::gate::Caller;
use super::headers::{self, KEPT, set, text, with_checksum};
use super::service::{Reply, reply, reply_xml};
use super::{lifecycle, listings};
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::{HeaderMap, Uri};
use mooseng_core::pb;
use mooseng_objects::Error;
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};
use std::time::Duration;

/// SDKs give up after 60 s, and should see the reason before. A limit of load may take 30 s of this.
const FIRST_BYTES_WITHIN: Duration = Duration::from_secs(40);

/// The bytes that a GET asks for, or that a HEAD describes.
struct Selection {
    object: mooseng_objects::Object,
    range: std::ops::Range<u64>,
    /// Those of the response.
    headers: HeaderMap,
}

impl Selection {
    /// The whole object, if it meets the conditions of the request.
    fn new(
        object: mooseng_objects::Object,
        key: &str,
        asked: &HeaderMap,
        uri: &Uri,
    ) -> S3Result<Selection> {
        let mut headers = HeaderMap::new();
        let mut modified = Vec::new();
        time(object.attr.mtime_ns)
            .map(|time| time.format(TimestampFormat::HttpDate, &mut modified));
        set(&mut headers, "last-modified", modified);
        set(&mut headers, "etag", format!("\"{}\"", object.etag));
        set(&mut headers, "accept-ranges", "bytes");
        set(&mut headers, "content-type", "application/octet-stream");
        for pair in headers::of_object(&object, key) {
            set(&mut headers, &pair.name, &pair.value);
        }
        for (name, value) in headers::query(uri) {
            if let Some(name) = name.strip_prefix("response-").filter(|name| KEPT.contains(name)) {
                set(&mut headers, name, value);
            }
        }
        if !object.about.tags.is_empty() {
            set(&mut headers, "x-amz-tagging-count", object.about.tags.len().to_string());
        }
        lifecycle::announce(&mut headers, object.expiration.as_ref());
        if headers::is_unmodified(asked, "", &object)? {
            let mut same = s3_error!(NotModified);
            same.set_headers(headers);
            return Err(same);
        }
        Ok(Selection { range: 0..object.attr.size, object, headers })
    }

    /// Narrows it to a range or a part.
    async fn narrow(
        mut self,
        asked: &HeaderMap,
        range: Option<Range>,
        part: Option<i32>,
    ) -> S3Result<Selection> {
        let object = &self.object;
        let headers = &mut self.headers;
        let range = range.filter(|_| {
            asked
                .get("if-range")
                .is_none_or(|it| it == headers["etag"] || it == headers["last-modified"])
        });
        let size = object.attr.size;
        let mut checksum = object.about.checksum.clone();
        let mut parts = object.about.parts;
        match (range, part) {
            (None, None) => {}
            (Some(_), Some(_)) => {
                return Err(s3_error!(
                    InvalidRequest,
                    "a request cannot specify both a range and a part number"
                ));
            }
            (Some(range), None) => (self.range, checksum) = (within(range, size)?, None),
            (None, Some(number)) => {
                let all = object.parts().await.answer()?;
                let at = (number as usize).wrapping_sub(1);
                if let Some(part) = all.get(at) {
                    let from = all[..at].iter().map(|part| part.size).sum();
                    self.range = from..from + part.size;
                    parts = 0;
                    checksum =
                        checksum.map(|it| pb::Checksum { value: part.checksum.clone(), ..it });
                    set(headers, "x-amz-mp-parts-count", all.len().to_string());
                } else if number != 1 {
                    return Err(Error::InvalidPart).answer();
                }
            }
        }
        let std::ops::Range { start, end } = self.range;
        if (range.is_some() || part.is_some()) && start < end {
            set(headers, "content-range", format!("bytes {start}-{}/{size}", end - 1));
        }
        set(headers, "content-length", (end - start).to_string());
        if text(asked, "x-amz-checksum-mode")
            .is_some_and(|mode| mode.eq_ignore_ascii_case("enabled"))
        {
            headers.extend(headers::of_checksum(checksum.as_ref(), parts));
        }
        Ok(self)
    }
}

/// AWS's common runtime learns from the error that an object is empty.
fn within(range: Range, size: u64) -> S3Result<std::ops::Range<u64>> {
    range.check(size).map_err(|_| {
        let mut error =
            s3_error!(InvalidRange, "the range is beyond the end of the object ({size} bytes)");
        let mut headers = HeaderMap::new();
        set(&mut headers, "content-range", format!("bytes */{size}"));
        error.set_headers(headers);
        error
    })
}

pub async fn get_object(
    caller: Caller,
    request: S3Request<GetObjectInput>,
) -> Reply<GetObjectOutput> {
    let GetObjectInput { bucket, key, range, part_number, .. } = &request.input;
    let object = caller.bucket(bucket).await?.get(key).await.answer()?;
    let Selection { mut object, mut range, headers } =
        Selection::new(object, key, &request.headers, &request.uri)?
            .narrow(&request.headers, *range, *part_number)
            .await?;
    // An error in the first bytes gets a status. A later one can only cut the connection.
    let mut first = Vec::new();
    if !range.is_empty() {
        let read = tokio::time::timeout(FIRST_BYTES_WITHIN, object.read(&mut range)).await;
        first = read.unwrap_or(Err(Error::Unreachable)).answer()?;
    }
    let rest = stream::try_unfold((object, range), |(mut object, mut range)| async move {
        if range.is_empty() {
            return Ok(None);
        }
        let inode = object.attr.inode;
        let pieces = object.read(&mut range).await;
        let pieces = pieces.inspect_err(|error| {
            tracing::warn!(
                inode,
                %error,
                "a download failed partway through"
            )
        })?;
        Ok::<_, Error>(Some((stream::iter(pieces).map(Ok::<_, Error>), (object, range))))
    });
    let body = Some(blob(stream::iter(first).map(Ok).chain(rest.try_flatten())));
    Ok(S3Response::with_headers(GetObjectOutput { body, ..Default::default() }, headers))
}

pub async fn head_object(
    caller: Caller,
    request: S3Request<HeadObjectInput>,
) -> Reply<HeadObjectOutput> {
    let HeadObjectInput { bucket, key, range, part_number, .. } = &request.input;
    let whole = Selection::new(
        caller.bucket(bucket).await?.get(key).await.answer()?,
        key,
        &request.headers,
        &request.uri,
    )?;
    Ok(S3Response::with_headers(
        Default::default(),
        whole.narrow(&request.headers, *range, *part_number).await?.headers,
    ))
}

pub async fn get_object_attributes(
    caller: Caller,
    request: S3Request<GetObjectAttributesInput>,
) -> Reply<GetObjectAttributesOutput> {
    let input = request.input;
    let object = caller.bucket(&input.bucket).await?.get(&input.key).await.answer()?;
    let wants = |name| {
        input
            .object_attributes
            .iter()
            .any(|list| list.as_str().split(',').any(|it| it.trim() == name))
    };
    let all = if wants("ObjectParts") { object.parts().await.answer()? } else { Vec::new() };
    let after = input.part_number_marker.unwrap_or(0).max(0);
    let most = listings::limit(input.max_parts)?;
    let parts =
        Vec::from_iter((1..).zip(&all).skip(after as usize).take(most).map(|(number, part)| {
            let checksum = object
                .about
                .checksum
                .clone()
                .map(|it| pb::Checksum { value: part.checksum.clone(), ..it });
            ObjectPart {
                part_number: Some(number),
                size: Some(part.size.cast_signed()),
                ..with_checksum!(ObjectPart, checksum.as_ref(), 0)
            }
        }));
    let checksum = object.about.checksum.as_ref().filter(|_| wants("Checksum"));
    reply(GetObjectAttributesOutput {
        checksum: checksum.map(|it| Checksum {
            checksum_type: Some(headers::type_of(it)),
            ..with_checksum!(Checksum, checksum, object.about.parts)
        }),
        e_tag: etag(object.etag).filter(|_| wants("ETag")),
        last_modified: time(object.attr.mtime_ns),
        object_size: wants("ObjectSize").then_some(object.attr.size.cast_signed()),
        storage_class: standard().filter(|_| wants("StorageClass")),
        object_parts: (!all.is_empty()).then(|| GetObjectAttributesParts {
            is_truncated: Some(after as usize + parts.len() < all.len()),
            max_parts: Some(most as i32),
            next_part_number_marker: parts.last().and_then(|last| last.part_number),
            part_number_marker: Some(after),
            parts: Some(parts),
            total_parts_count: Some(all.len() as i32),
        }),
        ..Default::default()
    })
}

pub async fn get_object_tagging(
    caller: Caller,
    request: S3Request<GetObjectTaggingInput>,
) -> Reply<GetObjectTaggingOutput> {
    let object =
        caller.bucket(&request.input.bucket).await?.get(&request.input.key).await.answer()?;
    reply_xml(&GetObjectTaggingOutput { tag_set: headers::tag_set(object.about), version_id: None })
}
