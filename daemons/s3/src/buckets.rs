//! The operations on whole buckets.

use super::acls;
use super::answers::{Answer, REGION, custom, owner, time};
use super::gate::Caller;
use super::headers;
use super::service::{Reply, reply, reply_xml};
use mooseng_objects::Acl;
use s3s::S3Request;
use s3s::dto::*;

/// Most tags of a bucket, and most buckets on a page.
const TAGS_MAX: usize = 50;
const BUCKETS_MAX: i32 = 10_000;

pub async fn list_buckets(
    caller: Caller,
    request: S3Request<ListBucketsInput>,
) -> Reply<ListBucketsOutput> {
    let ListBucketsInput { continuation_token: after, max_buckets, prefix, .. } = request.input;
    let mut all = caller.store.buckets(&caller.rights).await.answer()?;
    all.retain(|(name, _)| {
        Some(name) > after.as_ref() && name.starts_with(prefix.as_deref().unwrap_or_default())
    });
    let most = max_buckets.map_or(usize::MAX, |most| most.clamp(1, BUCKETS_MAX) as usize);
    let continuation_token = (all.len() > most).then(|| all[most - 1].0.clone());
    let buckets = all.into_iter().take(most).map(|(name, attr)| Bucket {
        name: Some(name),
        creation_date: time(attr.btime_ns),
        ..Default::default()
    });
    let owner = owner(caller.store.uid());
    reply_xml(&ListBucketsOutput {
        buckets: Some(buckets.collect()),
        continuation_token,
        owner,
        prefix,
    })
}

pub async fn create_bucket(
    caller: Caller,
    request: S3Request<CreateBucketInput>,
) -> Reply<CreateBucketOutput> {
    let Caller { store, rights, .. } = &caller;
    match acls::canned(&request.headers)? {
        Some(Acl::PublicRead) => store.create_public_bucket(&request.input.bucket, rights).await,
        _ => store.create_bucket(&request.input.bucket, rights).await,
    }
    .answer()?;
    let location = Some(format!("/{}", request.input.bucket));
    reply(CreateBucketOutput { location, ..Default::default() })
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
    caller.store.delete_bucket(&request.input.bucket, &caller.rights).await.answer()?;
    reply(Default::default())
}

pub async fn get_bucket_location(
    caller: Caller,
    request: S3Request<GetBucketLocationInput>,
) -> Reply<GetBucketLocationOutput> {
    caller.bucket(&request.input.bucket).await?.head().await.answer()?;
    reply(Default::default())
}

pub async fn get_bucket_tagging(
    caller: Caller,
    request: S3Request<GetBucketTaggingInput>,
) -> Reply<GetBucketTaggingOutput> {
    match headers::tag_set(caller.bucket(&request.input.bucket).await?.head().await.answer()?.1) {
        none if none.is_empty() => Err(custom(404, "NoSuchTagSet", "the bucket has no tags")),
        tag_set => reply_xml(&GetBucketTaggingOutput { tag_set }),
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
