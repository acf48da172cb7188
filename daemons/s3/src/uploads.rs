//! The operations of uploads in parts.

use super::acls::with_canned;
use super::answers::{Answer, etag, owner, standard, time};
use super::bodies::{Exchange, PUT_BYTES_MAX, Receiver};
use super::gate::Caller;
use super::headers::{self, with_checksum};
use super::service::{Reply, reply, reply_xml};
use super::{lifecycle, listings, writes};
use mooseng_core::pb;
use mooseng_objects::{Completion, PARTS_MAX};
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};

fn number(asked: i32) -> S3Result<u32> {
    let number = u32::try_from(asked).ok().filter(|number| (1..=PARTS_MAX).contains(number));
    number.ok_or_else(|| s3_error!(InvalidArgument, "the part number must be between 1 and 10,000"))
}

/// The kind of checksum for an upload. The newer algorithms are only for single requests.
fn kind(algorithm: &ChecksumAlgorithm, asked: Option<&ChecksumType>) -> S3Result<pb::Checksum> {
    let algorithm = algorithm.as_str().to_ascii_lowercase();
    let is_composite = match (&algorithm[..], asked.map(ChecksumType::as_str)) {
        ("crc32" | "crc32c" | "crc64nvme", Some(ChecksumType::FULL_OBJECT))
        | ("crc64nvme", None) => false,
        ("crc32" | "crc32c" | "sha1" | "sha256", None | Some(ChecksumType::COMPOSITE)) => true,
        _ => {
            return Err(s3_error!(
                NotImplemented,
                "a multipart upload must use a full-object CRC, or a composite CRC32, CRC32C, SHA1 \
                 or SHA256"
            ));
        }
    };
    Ok(pb::Checksum { algorithm, is_composite, ..Default::default() })
}

pub async fn create_multipart_upload(
    caller: Caller,
    request: S3Request<CreateMultipartUploadInput>,
) -> Reply<CreateMultipartUploadOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let input = request.input;
    let checksum = input
        .checksum_algorithm
        .as_ref()
        .map(|it| kind(it, input.checksum_type.as_ref()))
        .transpose()?;
    let about = pb::About { checksum, ..headers::about(&request.headers)? };
    let about = with_canned(&bucket, &input.key, about, &request.headers).await?;
    let checksum_type = about.checksum.as_ref().map(headers::type_of);
    let mut response = reply_xml(&CreateMultipartUploadOutput {
        upload_id: Some(bucket.create_upload(&input.key, about).await.answer()?),
        bucket: Some(input.bucket),
        key: Some(input.key),
        ..Default::default()
    })?;
    response.output.checksum_algorithm = input.checksum_algorithm;
    response.output.checksum_type = checksum_type;
    Ok(response)
}

pub async fn upload_part(
    caller: Caller,
    mut request: S3Request<UploadPartInput>,
) -> Reply<UploadPartOutput> {
    let body = request.input.body.take();
    let input = &request.input;
    let upload =
        caller.bucket(&input.bucket).await?.upload(&input.key, &input.upload_id).await.answer()?;
    let receiver =
        Receiver::of(&request, body, upload.about.checksum.as_ref().map(|it| &it.algorithm[..]))?;
    let mut writer = upload.begin(number(input.part_number)?).await.answer()?;
    let (md5, checksum) = receiver.write(&mut writer).await?;
    let stored = upload.finish(writer, md5, checksum).await.answer()?;
    let output = UploadPartOutput { e_tag: etag(stored.etag), ..Default::default() };
    Ok(S3Response::with_headers(output, headers::of_checksum(stored.about.checksum.as_ref(), 0)))
}

pub async fn upload_part_copy(
    caller: Caller,
    request: S3Request<UploadPartCopyInput>,
) -> Reply<UploadPartCopyOutput> {
    let input = request.input;
    let upload =
        caller.bucket(&input.bucket).await?.upload(&input.key, &input.upload_id).await.answer()?;
    let mut source = writes::source(&caller, &input.copy_source, &request.headers).await?;
    let range = match input.copy_source_range.as_deref().map(Range::parse) {
        None => 0..source.attr.size,
        Some(Ok(Range::Int { first, last: Some(last) }))
            if first <= last && last < source.attr.size =>
        {
            first..last + 1
        }
        Some(Ok(Range::Int { last: Some(_), .. })) => {
            return Err(s3_error!(InvalidRange, "the range is outside the source object"));
        }
        Some(_) => {
            return Err(s3_error!(
                InvalidArgument,
                "the copy source range must have the form bytes=FIRST-LAST"
            ));
        }
    };
    if range.end - range.start > PUT_BYTES_MAX {
        return Err(s3_error!(EntityTooLarge, "a part must not exceed 5 GiB"));
    }
    let stored = upload.copy(number(input.part_number)?, &mut source, range).await.answer()?;
    let e_tag = etag(stored.etag);
    let last_modified = time(stored.attr.mtime_ns);
    let result = CopyPartResult {
        e_tag,
        last_modified,
        ..with_checksum!(CopyPartResult, stored.about.checksum.as_ref(), 0)
    };
    reply(UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() })
}

pub async fn list_parts(
    caller: Caller,
    request: S3Request<ListPartsInput>,
) -> Reply<ListPartsOutput> {
    let input = request.input;
    let upload =
        caller.bucket(&input.bucket).await?.upload(&input.key, &input.upload_id).await.answer()?;
    let after = input.part_number_marker.unwrap_or(0).max(0);
    let most = listings::limit(input.max_parts)?;
    let (parts, is_truncated) = upload.parts(after.cast_unsigned(), most).await.answer()?;
    let part = |part: mooseng_objects::Part| Part {
        part_number: Some(part.number.cast_signed()),
        e_tag: etag(part.etag),
        size: Some(part.size.cast_signed()),
        last_modified: time(part.mtime_ns),
        ..with_checksum!(Part, part.checksum.as_ref(), 0)
    };
    reply_xml(&ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        checksum_algorithm: upload
            .about
            .checksum
            .as_ref()
            .map(|it| it.algorithm.to_ascii_uppercase().into()),
        checksum_type: upload.about.checksum.as_ref().map(headers::type_of),
        is_truncated: Some(is_truncated),
        max_parts: Some(most as i32),
        part_number_marker: Some(after),
        next_part_number_marker: parts.last().map(|last| last.number.cast_signed()),
        parts: Some(parts.into_iter().map(part).collect()),
        owner: owner(upload.attr.uid),
        storage_class: standard(),
        ..Default::default()
    })
}

fn named_part(part: CompletedPart) -> S3Result<mooseng_objects::Part> {
    let newer = [
        part.checksum_md5,
        part.checksum_sha512,
        part.checksum_xxhash3,
        part.checksum_xxhash64,
        part.checksum_xxhash128,
    ];
    if newer.iter().any(Option::is_some) {
        return Err(s3_error!(
            MalformedXML,
            "the checksum of a part must be a CRC32, CRC32C, CRC64NVME, SHA1 or SHA256"
        ));
    }
    let checksums = [
        ("crc32", part.checksum_crc32),
        ("crc32c", part.checksum_crc32c),
        ("crc64nvme", part.checksum_crc64nvme),
        ("sha1", part.checksum_sha1),
        ("sha256", part.checksum_sha256),
    ];
    Ok(mooseng_objects::Part {
        number: number(part.part_number.unwrap_or(0))?,
        etag: part.e_tag.map(ETag::into_value).unwrap_or_default(),
        checksum: checksums.into_iter().find_map(|(name, text)| {
            Some(headers::parsed(name, &text.filter(|it| !it.is_empty())?))
        }),
        ..Default::default()
    })
}

pub async fn complete_multipart_upload(
    caller: Caller,
    request: S3Request<CompleteMultipartUploadInput>,
) -> Reply<CompleteMultipartUploadOutput> {
    let input = request.input;
    let parts = input
        .multipart_upload
        .and_then(|it| it.parts)
        .ok_or_else(|| s3_error!(MalformedXML, "the request must specify at least one part"))?;
    let completion = Completion {
        parts: parts.into_iter().map(named_part).collect::<S3Result<_>>()?,
        condition: headers::condition(&request.headers, ""),
        checksum: headers::checksum(&request.headers)?,
        size: input.mpu_object_size.map(i64::cast_unsigned),
    };
    let stored = caller
        .bucket(&input.bucket)
        .await?
        .complete(&input.key, &input.upload_id, completion)
        .await
        .answer()?;
    let checksum = stored.about.checksum.as_ref();
    let output = CompleteMultipartUploadOutput {
        location: Some(
            Exchange::of(&request.extensions)?.url(&request.headers, request.uri.path()),
        ),
        bucket: Some(input.bucket),
        key: Some(input.key),
        e_tag: etag(stored.etag.clone()),
        checksum_type: checksum.map(headers::type_of),
        ..with_checksum!(CompleteMultipartUploadOutput, checksum, stored.about.parts)
    };
    let mut response = reply_xml(&output)?;
    lifecycle::announce(&mut response.headers, stored.expiration.as_ref());
    Ok(response)
}

pub async fn abort_multipart_upload(
    caller: Caller,
    request: S3Request<AbortMultipartUploadInput>,
) -> Reply<AbortMultipartUploadOutput> {
    caller
        .bucket(&request.input.bucket)
        .await?
        .abort(&request.input.key, &request.input.upload_id)
        .await
        .answer()?;
    reply(Default::default())
}
