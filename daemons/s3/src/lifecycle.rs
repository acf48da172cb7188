//! The operations on lifecycle rules, and the gateway's rounds that apply them.

use super::answers::{from_xml, to_xml};
use super::gate::Caller;
use super::service::{Reply, reply_xml};
use super::{headers, settings};
use futures_util::future::select_all;
use hyper::HeaderMap;
use mooseng_core::errno::Errno;
use mooseng_core::pb::{BucketSetting, ExpiryRule};
use mooseng_core::posix::objects::KEY_BYTES_MAX;
use mooseng_objects::{Error, Expiration, Rights, Setting, Store, Sweeper, uncharged};
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Result, s3_error};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

const RULES_MAX: usize = 1000;
/// So many rounds run in a day.
const ROUNDS: u32 = 24;

fn lacking(what: &str) -> S3Error {
    s3_error!(
        NotImplemented,
        "the gateway does not support {what} in a lifecycle rule: objects expire by prefix, tags, size and Days"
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
        Some(_) => Err(s3_error!(
            InvalidArgument,
            "the number of days in a lifecycle rule must be positive"
        )),
    }
}

/// The objects that a rule selects.
fn filter(rule: &LifecycleRule) -> S3Result<ExpiryRule> {
    let filter = rule.filter.clone().unwrap_or_default();
    let and = filter.and.unwrap_or_default();

    let prefixes = [rule.prefix.clone(), filter.prefix, and.prefix];
    let mut prefixes = prefixes.into_iter().flatten().filter(|it| !it.is_empty());
    let prefix = prefixes.next().unwrap_or_default();
    if prefixes.next().is_some() || prefix.len() > KEY_BYTES_MAX {
        return Err(s3_error!(
            MalformedXML,
            "a lifecycle rule can have only one prefix, of at most 1024 bytes"
        ));
    }

    let size_above = size_bound(filter.object_size_greater_than, and.object_size_greater_than)?;
    let size_below = size_bound(filter.object_size_less_than, and.object_size_less_than)?;
    // Terraform sends 0 for both bounds if it lacks them.
    let size_below = size_below.filter(|below| (size_above, *below) != (Some(0), 0));
    if size_below.is_some_and(|below| below <= size_above.unwrap_or(0)) {
        return Err(s3_error!(
            InvalidArgument,
            "ObjectSizeLessThan must be greater than 0 and greater than ObjectSizeGreaterThan"
        ));
    }

    let tags = filter.tag.into_iter().chain(and.tags.unwrap_or_default()).collect();
    let tags = headers::tags(tags, headers::TAGS_MAX)?;
    Ok(ExpiryRule { prefix, tags, size_above, size_below, ..Default::default() })
}

/// The bound that a filter has directly or within its `And`.
fn size_bound(direct: Option<i64>, within_and: Option<i64>) -> S3Result<Option<u64>> {
    if direct.zip(within_and).is_some_and(|(one, other)| one != other) {
        return Err(s3_error!(
            MalformedXML,
            "a lifecycle rule can specify each size limit only once"
        ));
    }
    let bound = direct.or(within_and).map(u64::try_from).transpose();
    bound.map_err(|_| s3_error!(InvalidArgument, "a size limit must not be negative"))
}

/// What a rule means; `None` if it is disabled. Its actions for earlier versions find nothing to do.
fn meaning(rule: &LifecycleRule, day: Duration) -> S3Result<Option<ExpiryRule>> {
    let expiration = rule.expiration.clone().unwrap_or_default();
    if rule.transitions.is_some() || rule.noncurrent_version_transitions.is_some() {
        return Err(lacking("Transition"));
    } else if expiration.date.is_some() {
        return Err(lacking("Date"));
    }
    let upload_days =
        rule.abort_incomplete_multipart_upload.as_ref().and_then(|it| it.days_after_initiation);
    let meaning = ExpiryRule {
        id: rule.id.clone().unwrap_or_default(),
        objects_s: age_s(expiration.days, day)?,
        uploads_s: age_s(upload_days, day)?,
        ..filter(rule)?
    };
    let has_size = meaning.size_above > Some(0) || meaning.size_below.is_some();
    if meaning.uploads_s > 0 && (has_size || !meaning.tags.is_empty()) {
        return Err(s3_error!(
            InvalidRequest,
            "a rule with AbortIncompleteMultipartUpload cannot filter by tags or size"
        ));
    }
    match rule.status.as_str() {
        ExpirationStatus::ENABLED => Ok(Some(meaning)),
        ExpirationStatus::DISABLED => Ok(None),
        _ => Err(s3_error!(
            MalformedXML,
            "the Status of a lifecycle rule must be Enabled or Disabled"
        )),
    }
}

pub async fn put_bucket_lifecycle_configuration(
    caller: Caller,
    request: S3Request<PutBucketLifecycleConfigurationInput>,
) -> Reply<PutBucketLifecycleConfigurationOutput> {
    let lifecycle = request.input.lifecycle_configuration.filter(|it| it.rules.len() <= RULES_MAX);
    let mut lifecycle = lifecycle.ok_or_else(|| {
        s3_error!(MalformedXML, "a lifecycle configuration must have 1 to 1,000 rules")
    })?;
    let mut ids = BTreeSet::new();
    let mut rules = Vec::new();
    for rule in &mut lifecycle.rules {
        rule.id.take_if(|id| id.is_empty());
        let id = rule
            .id
            .get_or_insert_with(|| format!("{:016x}", mooseng_core::seam::rng::random_u64()));
        if id.len() > 255 || !ids.insert(id.clone()) {
            return Err(s3_error!(
                InvalidArgument,
                "each lifecycle rule must have a unique ID of at most 255 bytes"
            ));
        }
        rules.extend(meaning(rule, caller.day)?);
    }
    let setting =
        BucketSetting { document: to_xml(&lifecycle)?, ..BucketSetting::with_rules(rules) };
    settings::store(&caller, &request.input.bucket, Setting::Lifecycle, Some(setting)).await
}

pub async fn get_bucket_lifecycle_configuration(
    caller: Caller,
    request: S3Request<GetBucketLifecycleConfigurationInput>,
) -> Reply<GetBucketLifecycleConfigurationOutput> {
    let setting = settings::load(&caller, &request.input.bucket, Setting::Lifecycle).await?;
    let lifecycle: BucketLifecycleConfiguration = from_xml(setting.document.as_bytes())?;
    let mut response = reply_xml(&GetBucketLifecycleConfigurationOutput {
        rules: Some(lifecycle.rules),
        ..Default::default()
    })?;
    // Terraform waits until it reads this default.
    let size = TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K.to_owned();
    response.output.transition_default_minimum_object_size = Some(size.into());
    Ok(response)
}

pub async fn delete_bucket_lifecycle(
    caller: Caller,
    request: S3Request<DeleteBucketLifecycleInput>,
) -> Reply<DeleteBucketLifecycleOutput> {
    settings::store(&caller, &request.input.bucket, Setting::Lifecycle, None).await
}

/// Applies the rules of all buckets, and removes the uploads that have got no part for `upload_expiry`.
/// Each export has rounds of its own, because its limit of load may make them slow.
pub async fn run_rounds(stores: &[Store], upload_expiry: Duration, day: Duration) -> ! {
    let pause = (day / ROUNDS).min(upload_expiry / 2);
    let rounds = stores.iter().map(|store| Box::pin(run_rounds_of(store, upload_expiry, pause)));
    select_all(rounds).await.0
}

async fn run_rounds_of(store: &Store, upload_expiry: Duration, pause: Duration) -> ! {
    let mut sweeper = Sweeper::default();
    // The buckets whose private keys this process has recorded.
    let mut searched = BTreeSet::new();
    // Those in which it has looked for public objects without a claim.
    let mut adopted = BTreeSet::new();
    loop {
        let was_upgraded = store.client().guards_settings();
        let actor = store.client().agent("expiry of uploads");
        match actor.runs(Box::pin(sweeper.sweep(store, upload_expiry))).await {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "removed expired multipart uploads"),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot scan an export for expired objects and uploads; they remain until the \
                     next scan"
                )
            }
        }

        let buckets = store.buckets(&Rights::Export).await.unwrap_or_default();
        let present = BTreeSet::from_iter(buckets.iter().map(|(_, attr)| attr.inode));
        searched.retain(|bucket| present.contains(bucket));
        adopted.retain(|bucket| present.contains(bucket));
        for (name, attr) in buckets {
            // This records the owner of a public bucket that has no claim and no visitors yet.
            let _ = store.publisher(&name, None).await;
            if !adopted.contains(&attr.inode) && store.adopt_urls(&name).await == Ok(true) {
                adopted.insert(attr.inode);
            }
            if !searched.contains(&attr.inode) && record_private_keys(store, &name).await {
                searched.insert(attr.inode);
            }
            expire(store, &name).await;
        }

        // What older gateways have left is recorded as soon as the masters can do so.
        let upgrade = async {
            while was_upgraded || !store.client().guards_settings() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        let _ = tokio::time::timeout(pause, upgrade).await;
    }
}

/// Returns whether it has searched the whole bucket.
async fn record_private_keys(store: &Store, bucket: &str) -> bool {
    let search = async { store.bucket(bucket, &Rights::Export).await?.record_private_keys().await };
    match uncharged(Box::pin(search)).await {
        Ok(is_searched) => is_searched,
        Err(Error::NoSuchBucket | Error::Failed(Errno::EACCES)) => false,
        Err(error) => {
            tracing::warn!(
                bucket,
                %error,
                "cannot record which objects are private; retrying in the next scan"
            );
            false
        }
    }
}

/// Adds the header `x-amz-expiration` if a rule covers the object.
pub fn announce(headers: &mut HeaderMap, expiration: Option<&Expiration>) {
    let Some(Expiration { time_ns, rule }) = expiration else { return };
    let date = UNIX_EPOCH + Duration::from_nanos((*time_ns).try_into().unwrap_or(0));
    let date = httpdate::fmt_http_date(date);
    let rule = urlencoding::encode(rule);
    headers::set(headers, "x-amz-expiration", format!(r#"expiry-date="{date}", rule-id="{rule}""#));
}

async fn expire(store: &Store, bucket: &str) {
    match async { store.bucket(bucket, &Rights::Export).await?.expire().await }.await {
        Ok(0) | Err(Error::NoSuchBucket) => {}
        Ok(count) => {
            tracing::info!(bucket, count, "lifecycle rules expired objects or uploads")
        }
        Err(error) => {
            tracing::warn!(
                bucket,
                %error,
                "cannot remove some expired objects; they remain until the next scan"
            )
        }
    }
}
