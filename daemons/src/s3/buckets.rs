//! The operations on whole buckets. The only ACL is that a bucket is public or private, with all
//! its objects.

use super::answers::{Answer, custom, owner, time};
use super::gate::Caller;
use super::headers::{self, text};
use super::service::{Reply, reply};
use hyper::HeaderMap;
use s3s::dto::*;
use s3s::{S3Request, S3Result, s3_error};

/// The region that the gateway names. It accepts signatures for any.
const REGION: &str = "us-east-1";
/// Most tags of a bucket, and most buckets on a page.
const TAGS_MAX: usize = 50;
const BUCKETS_MAX: i32 = 10_000;

fn no_acl() -> s3s::S3Error {
    s3_error!(
        NotImplemented,
        "a bucket has the canned ACL private or public-read, and each object that of its bucket"
    )
}

/// Whether the request's canned ACL is the public one; `None` if it has none that matters.
fn wants_public(headers: &HeaderMap) -> S3Result<Option<bool>> {
    match text(headers, "x-amz-acl") {
        None | Some("" | "bucket-owner-full-control") => Ok(None),
        Some("private") => Ok(Some(false)),
        Some("public-read") => Ok(Some(true)),
        Some(_) => Err(no_acl()),
    }
}

/// Refuses an ACL for an object, unless the object has it anyway.
pub async fn vet_acl(
    bucket: &mooseng_objects::Bucket,
    headers: &HeaderMap,
    policy: Option<&AccessControlPolicy>,
) -> S3Result {
    match wants_public(headers)? {
        Some(wanted) if wanted != bucket.is_public().await.answer()? => Err(no_acl()),
        _ => policy.map_or(Ok(()), |_| Err(no_acl())),
    }
}

/// The ACL of a bucket, or of an object in it, with this owner.
pub async fn grants(bucket: &mooseng_objects::Bucket, uid: u32) -> S3Result<Option<Vec<Grant>>> {
    let grant = |kind, id: Option<String>, uri, permission| Grant {
        grantee: Some(Grantee {
            display_name: id.clone(),
            email_address: None,
            id,
            type_: Type::from_static(kind),
            uri,
        }),
        permission: Some(Permission::from_static(permission)),
    };
    let mut all =
        vec![grant(Type::CANONICAL_USER, Some(uid.to_string()), None, Permission::FULL_CONTROL)];
    if bucket.is_public().await.answer()? {
        let everyone = "http://acs.amazonaws.com/groups/global/AllUsers".to_owned();
        all.push(grant(Type::GROUP, None, Some(everyone), Permission::READ));
    }
    Ok(Some(all))
}

pub async fn list_buckets(
    caller: Caller,
    request: S3Request<ListBucketsInput>,
) -> Reply<ListBucketsOutput> {
    let ListBucketsInput { continuation_token: after, max_buckets, prefix, .. } = request.input;
    let mut all = caller.store.buckets().await.answer()?;
    all.retain(|(name, _)| {
        Some(name) > after.as_ref() && name.starts_with(prefix.as_deref().unwrap_or_default())
    });
    let most = max_buckets.map_or(usize::MAX, |most| most.clamp(1, BUCKETS_MAX) as usize);
    let continuation_token = (all.len() > most).then(|| all[most - 1].0.clone());
    let buckets = all.into_iter().take(most).map(|(name, attr)| Bucket {
        name: Some(name),
        creation_date: time(attr.btime_ns),
        bucket_region: None,
    });
    let owner = owner(caller.store.client().grant().owner(0, 0).uid);
    reply(ListBucketsOutput { buckets: Some(buckets.collect()), continuation_token, owner, prefix })
}

pub async fn create_bucket(
    caller: Caller,
    request: S3Request<CreateBucketInput>,
) -> Reply<CreateBucketOutput> {
    let is_public = wants_public(&request.headers)? == Some(true);
    let bucket = caller.store.create_bucket(&request.input.bucket).await.answer()?;
    if is_public {
        bucket.set_public(true).await.answer()?;
    }
    reply(CreateBucketOutput { location: Some(format!("/{}", request.input.bucket)) })
}

pub async fn head_bucket(
    caller: Caller,
    request: S3Request<HeadBucketInput>,
) -> Reply<HeadBucketOutput> {
    caller.bucket(&request.input.bucket).await?.head().await.answer()?;
    reply(HeadBucketOutput { bucket_region: Some(REGION.to_owned()), ..Default::default() })
}

pub async fn delete_bucket(
    caller: Caller,
    request: S3Request<DeleteBucketInput>,
) -> Reply<DeleteBucketOutput> {
    caller.store.delete_bucket(&request.input.bucket).await.answer()?;
    reply(Default::default())
}

pub async fn get_bucket_location(
    caller: Caller,
    request: S3Request<GetBucketLocationInput>,
) -> Reply<GetBucketLocationOutput> {
    caller.bucket(&request.input.bucket).await?.head().await.answer()?;
    reply(Default::default())
}

pub async fn get_bucket_versioning(
    caller: Caller,
    request: S3Request<GetBucketVersioningInput>,
) -> Reply<GetBucketVersioningOutput> {
    caller.bucket(&request.input.bucket).await?.head().await.answer()?;
    reply(Default::default())
}

pub async fn get_bucket_acl(
    caller: Caller,
    request: S3Request<GetBucketAclInput>,
) -> Reply<GetBucketAclOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let uid = bucket.head().await.answer()?.0.uid;
    reply(GetBucketAclOutput { grants: grants(&bucket, uid).await?, owner: owner(uid) })
}

pub async fn put_bucket_acl(
    caller: Caller,
    request: S3Request<PutBucketAclInput>,
) -> Reply<PutBucketAclOutput> {
    let is_public =
        wants_public(&request.headers)?.filter(|_| request.input.access_control_policy.is_none());
    caller
        .bucket(&request.input.bucket)
        .await?
        .set_public(is_public.ok_or_else(no_acl)?)
        .await
        .answer()?;
    reply(Default::default())
}

pub async fn get_bucket_tagging(
    caller: Caller,
    request: S3Request<GetBucketTaggingInput>,
) -> Reply<GetBucketTaggingOutput> {
    match headers::tag_set(caller.bucket(&request.input.bucket).await?.head().await.answer()?.1) {
        none if none.is_empty() => Err(custom(404, "NoSuchTagSet", "the bucket has no tags")),
        tag_set => reply(GetBucketTaggingOutput { tag_set }),
    }
}

pub async fn put_bucket_tagging(
    caller: Caller,
    request: S3Request<PutBucketTaggingInput>,
) -> Reply<PutBucketTaggingOutput> {
    let tags = headers::tags(request.input.tagging.tag_set, TAGS_MAX)?;
    caller.bucket(&request.input.bucket).await?.set_tags("", tags).await.answer()?;
    reply(Default::default())
}

pub async fn delete_bucket_tagging(
    caller: Caller,
    request: S3Request<DeleteBucketTaggingInput>,
) -> Reply<DeleteBucketTaggingOutput> {
    caller.bucket(&request.input.bucket).await?.set_tags("", Vec::new()).await.answer()?;
    reply(Default::default())
}
