//! The operations on lifecycle rules, and the gateway's rounds that apply them.

use super::answers::{from_xml, to_xml};
use super::gate::Caller;
use super::service::{Reply, reply};
use super::{headers, settings};
use mooseng_core::pb::{BucketSetting, ExpiryRule};
use mooseng_core::posix::objects::KEY_BYTES_MAX;
use mooseng_objects::{Rights, Setting, Store, Sweeper};
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Result, s3_error};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

const RULES_MAX: usize = 1000;
/// So many rounds run in a day.
const ROUNDS: u32 = 24;

fn lacking(what: &str) -> S3Error {
    s3_error!(
        NotImplemented,
        "the gateway does not support {what} in a lifecycle rule: objects expire by prefix, tags and Days"
    )
}

/// The age for a number of days, seconds. The time of one round is added, because the masters take
/// steps of their clocks by up to two minutes for time.
fn age_s(days: Option<i32>, day: Duration) -> S3Result<u64> {
    match days.map(u32::try_from) {
        None => Ok(0),
        Some(Ok(days @ 1..)) => {
            Ok((day.saturating_mul(days).saturating_add(day / ROUNDS)).as_secs())
        }
        Some(_) => {
            Err(s3_error!(InvalidArgument, "the days of a lifecycle rule are a positive number"))
        }
    }
}

/// The prefix and the tags of a rule.
fn filter(rule: &LifecycleRule) -> S3Result<(String, Vec<Tag>)> {
    let filter = rule.filter.clone().unwrap_or_default();
    let and = filter.and.unwrap_or_default();
    let sizes = [filter.object_size_greater_than, and.object_size_greater_than];
    // Terraform sends 0 for a bound that it lacks.
    let sizes = sizes.into_iter().chain([filter.object_size_less_than, and.object_size_less_than]);
    if sizes.flatten().any(|size| size != 0) {
        return Err(lacking("ObjectSizeGreaterThan and ObjectSizeLessThan"));
    }
    let prefixes = [rule.prefix.clone(), filter.prefix, and.prefix];
    let mut prefixes = prefixes.into_iter().flatten().filter(|it| !it.is_empty());
    let prefix = prefixes.next().unwrap_or_default();
    if prefixes.next().is_some() || prefix.len() > KEY_BYTES_MAX {
        return Err(s3_error!(
            MalformedXML,
            "a lifecycle rule has one prefix, of at most 1024 bytes"
        ));
    }
    Ok((prefix, filter.tag.into_iter().chain(and.tags.unwrap_or_default()).collect()))
}

/// What a rule means; `None` if it is disabled. Its actions for earlier versions find nothing to do.
fn meaning(rule: &LifecycleRule, day: Duration) -> S3Result<Option<ExpiryRule>> {
    let expiration = rule.expiration.clone().unwrap_or_default();
    if rule.transitions.is_some() || rule.noncurrent_version_transitions.is_some() {
        return Err(lacking("Transition"));
    } else if expiration.date.is_some() {
        return Err(lacking("Date"));
    }
    let (prefix, tags) = filter(rule)?;
    let upload_days =
        rule.abort_incomplete_multipart_upload.as_ref().and_then(|it| it.days_after_initiation);
    let meaning = ExpiryRule {
        prefix,
        tags: headers::tags(tags, headers::TAGS_MAX)?,
        objects_s: age_s(expiration.days, day)?,
        uploads_s: age_s(upload_days, day)?,
    };
    if meaning.uploads_s > 0 && !meaning.tags.is_empty() {
        return Err(s3_error!(
            InvalidRequest,
            "a rule with AbortIncompleteMultipartUpload has no tags"
        ));
    }
    match rule.status.as_str() {
        ExpirationStatus::ENABLED => Ok(Some(meaning)),
        ExpirationStatus::DISABLED => Ok(None),
        _ => Err(s3_error!(MalformedXML, "the Status of a lifecycle rule is Enabled or Disabled")),
    }
}

pub async fn put_bucket_lifecycle_configuration(
    caller: Caller,
    request: S3Request<PutBucketLifecycleConfigurationInput>,
) -> Reply<PutBucketLifecycleConfigurationOutput> {
    let lifecycle = request.input.lifecycle_configuration.filter(|it| it.rules.len() <= RULES_MAX);
    let mut lifecycle =
        lifecycle.ok_or_else(|| s3_error!(MalformedXML, "a lifecycle has 1 to 1,000 rules"))?;
    let mut ids = BTreeSet::new();
    let mut rules = Vec::new();
    for rule in &mut lifecycle.rules {
        rules.extend(meaning(rule, caller.day)?);
        let id = rule
            .id
            .get_or_insert_with(|| format!("{:016x}", mooseng_core::seam::rng::random_u64()));
        if id.len() > 255 || !ids.insert(id.clone()) {
            return Err(s3_error!(
                InvalidArgument,
                "each lifecycle rule has an ID of its own, of at most 255 bytes"
            ));
        }
    }
    let setting = BucketSetting { document: to_xml(&lifecycle)?, rules, ..Default::default() };
    settings::store(&caller, &request.input.bucket, Setting::Lifecycle, Some(setting)).await
}

pub async fn get_bucket_lifecycle_configuration(
    caller: Caller,
    request: S3Request<GetBucketLifecycleConfigurationInput>,
) -> Reply<GetBucketLifecycleConfigurationOutput> {
    let setting = settings::load(&caller, &request.input.bucket, Setting::Lifecycle).await?;
    let lifecycle: BucketLifecycleConfiguration = from_xml(setting.document.as_bytes())?;
    // Terraform waits until it reads this default.
    let size = TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K.to_owned();
    reply(GetBucketLifecycleConfigurationOutput {
        rules: Some(lifecycle.rules),
        transition_default_minimum_object_size: Some(size.into()),
    })
}

pub async fn delete_bucket_lifecycle(
    caller: Caller,
    request: S3Request<DeleteBucketLifecycleInput>,
) -> Reply<DeleteBucketLifecycleOutput> {
    settings::store(&caller, &request.input.bucket, Setting::Lifecycle, None).await
}

/// Applies the rules of all buckets, and removes the uploads that have got no part for `upload_expiry`.
pub async fn run_rounds(stores: &[Store], upload_expiry: Duration, day: Duration) -> Infallible {
    let mut sweepers = Vec::from_iter(stores.iter().map(|store| (store, Sweeper::default())));
    loop {
        for (store, sweeper) in &mut sweepers {
            match sweeper.sweep(store, upload_expiry).await {
                Ok(0) => {}
                Ok(count) => tracing::info!(count, "abandoned uploads have expired"),
                Err(error) => {
                    tracing::warn!(%error, "cannot search an export for what has expired; that stays until the next search")
                }
            }
            for (name, _) in store.buckets(&Rights::Export).await.unwrap_or_default() {
                expire(store, &name).await;
            }
        }
        tokio::time::sleep((day / ROUNDS).min(upload_expiry / 2)).await;
    }
}

async fn expire(store: &Store, bucket: &str) {
    match async { store.bucket(bucket, &Rights::Export).await?.expire().await }.await {
        Ok(0) | Err(mooseng_objects::Error::NoSuchBucket) => {}
        Ok(count) => {
            tracing::info!(bucket, count, "objects or uploads have expired by lifecycle rules")
        }
        Err(error) => {
            tracing::warn!(bucket, %error, "some objects cannot expire; they stay until the next search")
        }
    }
}
