//! The operations that make, change and delete whole objects.

use super::acls::with_canned;
use super::answers::{Answer, etag, time};
use super::bodies::Receiver;
use super::gate::Caller;
use super::headers::{self, text, with_checksum};
use super::service::{Reply, reply, reply_stored, reply_xml};
use super::vetting::vet_version;
use futures_util::future::join_all;
use hyper::HeaderMap;
use mooseng_core::pb::{About, Condition};
use mooseng_objects::checksums::Hasher;
use s3s::dto::*;
use s3s::{S3Request, S3Result, s3_error};

/// Most keys of one deletion, and how many of them go at once.
const DELETED_MAX: usize = 1000;
const DELETED_AT_ONCE: usize = 128;

pub async fn put_object(
    caller: Caller,
    mut request: S3Request<PutObjectInput>,
) -> Reply<PutObjectOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let body = request.input.body.take();
    let about = headers::about(&request.headers)?;
    let receiver = Receiver::of(&request, body, None)?;
    let key = &request.input.key;
    let about = with_canned(&bucket, key, about, &request.headers).await?;
    let condition = headers::condition(&request.headers, "");
    let stored = if receiver.is_small() {
        let (bytes, etag, checksum) = receiver.collect().await?;
        bucket.put(key, bytes, About { etag, checksum, ..about }, condition).await.answer()?
    } else {
        let mut writer = bucket.begin(key, condition).await.answer()?;
        let (etag, checksum) = receiver.write(&mut writer).await?;
        writer.finish(About { etag, checksum, ..about }).await.answer()?
    };
    let output = PutObjectOutput { e_tag: etag(stored.etag.clone()), ..Default::default() };
    let mut response = reply_stored(output, &stored);
    response.headers.extend(headers::of_checksum(stored.about.checksum.as_ref(), 0));
    Ok(response)
}

/// Opens the source of a copy, if it meets the request's conditions.
pub async fn source(
    caller: &Caller,
    named: &CopySource,
    headers: &HeaderMap,
) -> S3Result<mooseng_objects::Object> {
    let CopySource::Bucket { bucket, key, version_id } = named else {
        return Err(s3_error!(NotImplemented, "the copy source must have the form BUCKET/KEY"));
    };
    vet_version(version_id.as_deref())?;
    let mut object = caller.bucket(bucket).await?.get(key).await.answer()?;
    object.about.headers = headers::of_object(&object, key);
    match headers::is_unmodified(headers, "x-amz-copy-source-", &object)? {
        true => Err(mooseng_objects::Error::PreconditionFailed).answer(),
        false => Ok(object),
    }
}

pub async fn copy_object(
    caller: Caller,
    request: S3Request<CopyObjectInput>,
) -> Reply<CopyObjectOutput> {
    let S3Request { input, headers: asked, .. } = &request;
    let bucket = caller.bucket(&input.bucket).await?;
    let mut source = source(&caller, &input.copy_source, asked).await?;
    let replaces = |name| match text(asked, name) {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "{name} must be COPY or REPLACE")),
    };
    let mut about = with_canned(&bucket, &input.key, headers::about(asked)?, asked).await?;
    let algorithm = input.checksum_algorithm.as_ref().map(|it| it.as_str().to_ascii_lowercase());
    if !replaces("x-amz-metadata-directive")? {
        let is_itself = matches!(&input.copy_source, CopySource::Bucket { bucket, key, .. } if **bucket == input.bucket && **key == input.key);
        if is_itself && algorithm.is_none() {
            return Err(s3_error!(
                InvalidRequest,
                "copying an object to itself requires replacing its metadata"
            ));
        }
        about.headers = source.about.headers.clone();
    }
    if !replaces("x-amz-tagging-directive")? {
        about.tags = source.about.tags.clone();
    }
    about.checksum = match algorithm {
        Some(name) if Hasher::new(&name).is_none() => {
            return Err(s3_error!(
                NotImplemented,
                "the gateway does not support the checksum algorithm {name:?}"
            ));
        }
        Some(name) => Some(source.checksum(&name, 0..source.attr.size).await.answer()?),
        None => source.about.checksum.clone().filter(|it| !it.is_composite),
    };
    let stored = bucket
        .copy(&mut source, &input.key, about, headers::condition(asked, ""))
        .await
        .answer()?;
    let checksum = stored.about.checksum.as_ref();
    let e_tag = etag(stored.etag.clone());
    let last_modified = time(stored.attr.mtime_ns);
    let checksum_type = checksum.map(headers::type_of);
    let result = CopyObjectResult {
        e_tag,
        last_modified,
        checksum_type,
        ..with_checksum!(CopyObjectResult, checksum, 0)
    };
    let output = CopyObjectOutput { copy_object_result: Some(result), ..Default::default() };
    Ok(reply_stored(output, &stored))
}

pub async fn delete_object(
    caller: Caller,
    request: S3Request<DeleteObjectInput>,
) -> Reply<DeleteObjectOutput> {
    let condition = headers::condition(&request.headers, "");
    caller
        .bucket(&request.input.bucket)
        .await?
        .delete(&request.input.key, condition)
        .await
        .answer()?;
    reply(Default::default())
}

async fn delete_one(bucket: &mooseng_objects::Bucket, named: &ObjectIdentifier) -> S3Result {
    vet_version(named.version_id.as_deref().filter(|id| !id.is_empty()))?;
    if named.size.is_some() || named.last_modified_time.is_some() {
        return Err(s3_error!(NotImplemented, "a conditional delete supports only the ETag"));
    }
    let if_match = named.e_tag.as_ref().map(|etag| mooseng_core::pb::clip(etag.value(), 128));
    let _step = bucket.pace().await;
    bucket.delete(&named.key, Condition { if_match, if_none_match: None }).await.answer()
}

pub async fn delete_objects(
    caller: Caller,
    request: S3Request<DeleteObjectsInput>,
) -> Reply<DeleteObjectsOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let Delete { objects, quiet } = request.input.delete;
    if objects.len() > DELETED_MAX {
        return Err(s3_error!(MalformedXML, "a single request can delete at most 1,000 objects"));
    }
    bucket.head().await.answer()?;
    let mut deleted = Vec::new();
    let mut errors = Vec::new();
    for some in objects.chunks(DELETED_AT_ONCE) {
        for (outcome, named) in join_all(some.iter().map(|named| delete_one(&bucket, named)))
            .await
            .into_iter()
            .zip(some)
        {
            let key = Some(named.key.clone());
            let version_id = named.version_id.clone();
            match outcome {
                Ok(()) => deleted.push(DeletedObject { key, version_id, ..Default::default() }),
                Err(why) => {
                    let code = Some(why.code().as_str().to_owned());
                    let message = why.message().map(str::to_owned);
                    errors.push(Error { code, key, message, version_id });
                }
            }
        }
    }
    let deleted = (quiet != Some(true)).then_some(deleted);
    reply_xml(&DeleteObjectsOutput { deleted, errors: Some(errors), ..Default::default() })
}

pub async fn put_object_tagging(
    caller: Caller,
    request: S3Request<PutObjectTaggingInput>,
) -> Reply<PutObjectTaggingOutput> {
    let tags = headers::tags(request.input.tagging.tag_set, headers::TAGS_MAX)?;
    caller
        .bucket(&request.input.bucket)
        .await?
        .set_tags(&request.input.key, tags)
        .await
        .answer()?;
    reply(Default::default())
}

pub async fn delete_object_tagging(
    caller: Caller,
    request: S3Request<DeleteObjectTaggingInput>,
) -> Reply<DeleteObjectTaggingOutput> {
    caller
        .bucket(&request.input.bucket)
        .await?
        .set_tags(&request.input.key, Vec::new())
        .await
        .answer()?;
    reply(Default::default())
}
