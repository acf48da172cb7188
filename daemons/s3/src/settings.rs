//! Loads and stores the settings of buckets, and has the operations on policies. For a setting that
//! the gateway lacks it answers as S3 does when none is set, because tools read all of them.

use super::answers::{Answer, custom};
use super::gate::Caller;
use super::service::{Reply, reply};
use mooseng_core::pb::BucketSetting;
use mooseng_objects::Setting;
use mooseng_objects::policy::{self, Refusal};
use s3s::dto::*;
use s3s::{S3Error, S3Request, S3Result};

fn absent(code: &'static str) -> S3Error {
    custom(404, code, "the bucket has no such configuration")
}

/// A setting that the bucket must have.
pub async fn load(caller: &Caller, bucket: &str, setting: Setting) -> S3Result<BucketSetting> {
    caller.bucket(bucket).await?.setting(setting).await.answer()?.ok_or_else(|| {
        absent(match setting {
            Setting::Policy => "NoSuchBucketPolicy",
            Setting::Cors => "NoSuchCORSConfiguration",
            Setting::Lifecycle => "NoSuchLifecycleConfiguration",
        })
    })
}

/// Stores or removes a setting, and makes the empty answer.
pub async fn store<T: Default>(
    caller: &Caller,
    bucket: &str,
    setting: Setting,
    value: Option<BucketSetting>,
) -> Reply<T> {
    caller.bucket(bucket).await?.configure(setting, value).await.answer()?;
    reply(T::default())
}

pub async fn put_bucket_policy(
    caller: Caller,
    request: S3Request<PutBucketPolicyInput>,
) -> Reply<PutBucketPolicyOutput> {
    let PutBucketPolicyInput { bucket, policy: document, .. } = request.input;
    let policy = policy::parse(&bucket, &document).map_err(|why| match why {
        Refusal::Malformed(_) => custom(400, "MalformedPolicy", why),
        Refusal::Unsupported(_) => custom(501, "NotImplemented", why),
    })?;
    let setting = BucketSetting { document, policy: Some(policy), ..Default::default() };
    store(&caller, &bucket, Setting::Policy, Some(setting)).await
}

pub async fn get_bucket_policy(
    caller: Caller,
    request: S3Request<GetBucketPolicyInput>,
) -> Reply<GetBucketPolicyOutput> {
    let setting = load(&caller, &request.input.bucket, Setting::Policy).await?;
    reply(GetBucketPolicyOutput { policy: Some(setting.document) })
}

pub async fn delete_bucket_policy(
    caller: Caller,
    request: S3Request<DeleteBucketPolicyInput>,
) -> Reply<DeleteBucketPolicyOutput> {
    store(&caller, &request.input.bucket, Setting::Policy, None).await
}

pub async fn get_bucket_policy_status(
    caller: Caller,
    request: S3Request<GetBucketPolicyStatusInput>,
) -> Reply<GetBucketPolicyStatusOutput> {
    let bucket = caller.bucket(&request.input.bucket).await?;
    let policy = bucket.setting(Setting::Policy).await.answer()?.and_then(|it| it.policy);
    let is_public =
        policy.unwrap_or_default() != Default::default() || bucket.is_public().await.answer()?;
    reply(GetBucketPolicyStatusOutput {
        policy_status: Some(PolicyStatus { is_public: Some(is_public) }),
    })
}

macro_rules! never_set {
    ($($name:ident($input:ident) -> $output:ident = $answer:expr;)*) => {
        $(pub async fn $name(caller: Caller, request: S3Request<$input>) -> Reply<$output> {
            caller.bucket(&request.input.bucket).await?.head().await.answer()?;
            $answer
        })*
    };
}

never_set! {
    get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput)
        -> GetBucketAccelerateConfigurationOutput = reply(Default::default());
    get_bucket_encryption(GetBucketEncryptionInput)
        -> GetBucketEncryptionOutput = Err(absent("ServerSideEncryptionConfigurationNotFoundError"));
    get_bucket_logging(GetBucketLoggingInput)
        -> GetBucketLoggingOutput = reply(Default::default());
    get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
        -> GetBucketNotificationConfigurationOutput = reply(Default::default());
    get_bucket_ownership_controls(GetBucketOwnershipControlsInput)
        -> GetBucketOwnershipControlsOutput = Err(absent("OwnershipControlsNotFoundError"));
    get_bucket_replication(GetBucketReplicationInput)
        -> GetBucketReplicationOutput = Err(absent("ReplicationConfigurationNotFoundError"));
    get_bucket_request_payment(GetBucketRequestPaymentInput)
        -> GetBucketRequestPaymentOutput = reply(GetBucketRequestPaymentOutput {
            payer: Some(Payer::from_static(Payer::BUCKET_OWNER)),
        });
    get_bucket_versioning(GetBucketVersioningInput)
        -> GetBucketVersioningOutput = reply(Default::default());
    get_bucket_website(GetBucketWebsiteInput)
        -> GetBucketWebsiteOutput = Err(absent("NoSuchWebsiteConfiguration"));
    get_object_lock_configuration(GetObjectLockConfigurationInput)
        -> GetObjectLockConfigurationOutput = Err(absent("ObjectLockConfigurationNotFoundError"));
    get_public_access_block(GetPublicAccessBlockInput)
        -> GetPublicAccessBlockOutput = Err(absent("NoSuchPublicAccessBlockConfiguration"));
}
