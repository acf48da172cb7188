//! The ACLs of buckets and objects. Each is private or public-read.

use super::answers::{Answer, owner};
use super::gate::Caller;
use super::headers::text;
use super::service::{Reply, reply};
use hyper::HeaderMap;
use mooseng_core::pb::About;
use mooseng_objects::Acl;
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Result, s3_error};

const EVERYONE: &str = "http://acs.amazonaws.com/groups/global/AllUsers";

fn lacking(acl: &str) -> S3Error {
    s3_error!(NotImplemented, "the gateway does not support {acl}: use private or public-read")
}

/// The request's canned ACL; `None` if it has none that matters.
pub fn canned(headers: &HeaderMap) -> S3Result<Option<Acl>> {
    match text(headers, "x-amz-acl") {
        None | Some("" | "bucket-owner-full-control" | "bucket-owner-read") => Ok(None),
        Some("private") => Ok(Some(Acl::Private)),
        Some("public-read") => Ok(Some(Acl::PublicRead)),
        Some(other) => Err(lacking(&format!("the ACL {other:?}"))),
    }
}

/// The description of a new object, with the request's canned ACL.
pub async fn with_canned(
    bucket: &mooseng_objects::Bucket,
    key: &str,
    about: About,
    headers: &HeaderMap,
) -> S3Result<About> {
    match canned(headers)? {
        Some(acl) => bucket.with_acl(key, about, acl).await.answer(),
        None => Ok(about),
    }
}

/// The canned ACL of a request, or the one that equals its list of grants.
fn asked(headers: &HeaderMap, policy: Option<AccessControlPolicy>) -> S3Result<Option<Acl>> {
    let Some(AccessControlPolicy { grants, owner }) = policy else { return canned(headers) };
    let owner = owner.and_then(|it| it.id);
    let mut acl = Acl::Private;
    for Grant { grantee, permission } in grants.unwrap_or_default() {
        let (id, uri) = grantee.map(|it| (it.id, it.uri)).unwrap_or_default();
        match (permission.as_ref().map(Permission::as_str), uri.as_deref()) {
            (Some(Permission::FULL_CONTROL), None) if id.is_some() && id == owner => {}
            (Some(Permission::READ), Some(EVERYONE)) => acl = Acl::PublicRead,
            _ => return Err(lacking("grants to individual users or other groups")),
        }
    }
    Ok(Some(acl))
}

fn grants(uid: u32, is_public: bool) -> Option<Vec<Grant>> {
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
    let own = grant(Type::CANONICAL_USER, Some(uid.to_string()), None, Permission::FULL_CONTROL);
    let public =
        is_public.then(|| grant(Type::GROUP, None, Some(EVERYONE.to_owned()), Permission::READ));
    Some([own].into_iter().chain(public).collect())
}

pub async fn get_bucket_acl(
    caller: Caller,
    request: S3Request<GetBucketAclInput>,
) -> Reply<GetBucketAclOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let uid = bucket.head().await.answer()?.0.uid;
    let grants = grants(uid, bucket.is_public().await.answer()?);
    reply(GetBucketAclOutput { grants, owner: owner(uid) })
}

pub async fn put_bucket_acl(
    caller: Caller,
    request: S3Request<PutBucketAclInput>,
) -> Reply<PutBucketAclOutput> {
    let acl = asked(&request.headers, request.input.access_control_policy)?;
    let acl = acl.ok_or_else(|| lacking("this ACL for a bucket"))?;
    caller
        .bucket(&request.input.bucket)
        .await?
        .set_public(acl == Acl::PublicRead)
        .await
        .answer()?;
    reply(Default::default())
}

pub async fn get_object_acl(
    caller: Caller,
    request: S3Request<GetObjectAclInput>,
) -> Reply<GetObjectAclOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let (acl, object) = bucket.acl(&request.input.key).await.answer()?;
    let grants = grants(object.attr.uid, acl == Acl::PublicRead);
    reply(GetObjectAclOutput { grants, owner: owner(object.attr.uid), ..Default::default() })
}

pub async fn put_object_acl(
    caller: Caller,
    request: S3Request<PutObjectAclInput>,
) -> Reply<PutObjectAclOutput> {
    let PutObjectAclInput { bucket, key, access_control_policy, .. } = request.input;
    let bucket = caller.bucket(&bucket).await?;
    let is_list = access_control_policy.is_some();
    match asked(&request.headers, access_control_policy)? {
        // s3cmd gives each copy the grants of its source, also if they are the same.
        Some(acl) if is_list && bucket.acl(&key).await.answer()?.0 == acl => Ok(()),
        Some(acl) => bucket.set_acl(&key, acl).await,
        None => bucket.get(&key).await.map(drop),
    }
    .answer()?;
    reply(Default::default())
}
