//! The operations that the gateway has. s3s answers all others with `NotImplemented`.

use super::answers::Document;
use super::gate::Caller;
use super::lifecycle;
use mooseng_objects::Stored;
use s3s::{S3Request, S3Response, S3Result, dto, xml};

/// The answer to an operation.
pub type Reply<T> = S3Result<S3Response<T>>;

/// An answer without further headers.
pub fn reply<T>(output: T) -> Reply<T> {
    Ok(S3Response::new(output))
}

/// An answer whose XML has keys or other texts of clients. s3s gets an empty output, so the caller
/// must set those fields in it that become headers.
pub fn reply_xml<T: xml::Serialize + Default>(output: &T) -> Reply<T> {
    let mut response = S3Response::new(T::default());
    response.extensions.insert(Document::of(output)?);
    Ok(response)
}

/// The answer to a request that has stored an object.
pub fn reply_stored<T>(output: T, stored: &Stored) -> S3Response<T> {
    let mut response = S3Response::new(output);
    lifecycle::announce(&mut response.headers, stored.expiration.as_ref());
    response
}

pub struct Service;

macro_rules! operations {
    ($($file:ident::$name:ident($input:ident) -> $output:ident;)*) => {
        #[async_trait::async_trait]
        impl s3s::S3 for Service {
            $(async fn $name(&self, mut request: S3Request<dto::$input>) -> Reply<dto::$output> {
                let caller = Caller::of(&mut request)?;
                let uri = request.uri.clone();
                let work = super::$file::$name(caller.clone(), request);
                caller.runs(stringify!($name), uri.path(), work).await
            })*
        }
    };
}

operations! {
    acls::get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput;
    acls::put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput;
    acls::get_object_acl(GetObjectAclInput) -> GetObjectAclOutput;
    acls::put_object_acl(PutObjectAclInput) -> PutObjectAclOutput;
    buckets::list_buckets(ListBucketsInput) -> ListBucketsOutput;
    buckets::create_bucket(CreateBucketInput) -> CreateBucketOutput;
    buckets::head_bucket(HeadBucketInput) -> HeadBucketOutput;
    buckets::delete_bucket(DeleteBucketInput) -> DeleteBucketOutput;
    buckets::get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput;
    buckets::get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput;
    buckets::put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput;
    buckets::delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput;
    cors::put_bucket_cors(PutBucketCorsInput) -> PutBucketCorsOutput;
    cors::get_bucket_cors(GetBucketCorsInput) -> GetBucketCorsOutput;
    cors::delete_bucket_cors(DeleteBucketCorsInput) -> DeleteBucketCorsOutput;
    lifecycle::put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput) -> PutBucketLifecycleConfigurationOutput;
    lifecycle::get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput) -> GetBucketLifecycleConfigurationOutput;
    lifecycle::delete_bucket_lifecycle(DeleteBucketLifecycleInput) -> DeleteBucketLifecycleOutput;
    listings::list_objects(ListObjectsInput) -> ListObjectsOutput;
    listings::list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output;
    listings::list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput;
    listings::list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput;
    reads::get_object(GetObjectInput) -> GetObjectOutput;
    reads::head_object(HeadObjectInput) -> HeadObjectOutput;
    reads::get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput;
    reads::get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput;
    settings::get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput;
    settings::put_bucket_policy(PutBucketPolicyInput) -> PutBucketPolicyOutput;
    settings::get_bucket_policy(GetBucketPolicyInput) -> GetBucketPolicyOutput;
    settings::delete_bucket_policy(DeleteBucketPolicyInput) -> DeleteBucketPolicyOutput;
    settings::get_bucket_policy_status(GetBucketPolicyStatusInput) -> GetBucketPolicyStatusOutput;
    settings::get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput) -> GetBucketAccelerateConfigurationOutput;
    settings::get_bucket_encryption(GetBucketEncryptionInput) -> GetBucketEncryptionOutput;
    settings::get_bucket_logging(GetBucketLoggingInput) -> GetBucketLoggingOutput;
    settings::get_bucket_notification_configuration(GetBucketNotificationConfigurationInput) -> GetBucketNotificationConfigurationOutput;
    settings::get_bucket_ownership_controls(GetBucketOwnershipControlsInput) -> GetBucketOwnershipControlsOutput;
    settings::get_bucket_replication(GetBucketReplicationInput) -> GetBucketReplicationOutput;
    settings::get_bucket_request_payment(GetBucketRequestPaymentInput) -> GetBucketRequestPaymentOutput;
    settings::get_bucket_website(GetBucketWebsiteInput) -> GetBucketWebsiteOutput;
    settings::get_object_lock_configuration(GetObjectLockConfigurationInput) -> GetObjectLockConfigurationOutput;
    settings::get_public_access_block(GetPublicAccessBlockInput) -> GetPublicAccessBlockOutput;
    uploads::create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput;
    uploads::upload_part(UploadPartInput) -> UploadPartOutput;
    uploads::upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput;
    uploads::list_parts(ListPartsInput) -> ListPartsOutput;
    uploads::complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput;
    uploads::abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput;
    writes::put_object(PutObjectInput) -> PutObjectOutput;
    writes::copy_object(CopyObjectInput) -> CopyObjectOutput;
    writes::delete_object(DeleteObjectInput) -> DeleteObjectOutput;
    writes::delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput;
    writes::put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput;
    writes::delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput;
}
