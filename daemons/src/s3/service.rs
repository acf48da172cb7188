//! The operations that the gateway has. s3s answers all others with `NotImplemented`.

use super::gate::Caller;
use s3s::{S3Request, S3Response, S3Result, dto};

/// The answer to an operation.
pub type Reply<T> = S3Result<S3Response<T>>;

/// An answer without further headers.
pub fn reply<T>(output: T) -> Reply<T> {
    Ok(S3Response::new(output))
}

pub struct Service;

macro_rules! operations {
    ($($file:ident::$name:ident($input:ident) -> $output:ident;)*) => {
        #[async_trait::async_trait]
        impl s3s::S3 for Service {
            $(async fn $name(&self, mut request: S3Request<dto::$input>) -> Reply<dto::$output> {
                super::$file::$name(Caller::of(&mut request)?, request).await
            })*
        }
    };
}

operations! {
    buckets::list_buckets(ListBucketsInput) -> ListBucketsOutput;
    buckets::create_bucket(CreateBucketInput) -> CreateBucketOutput;
    buckets::head_bucket(HeadBucketInput) -> HeadBucketOutput;
    buckets::delete_bucket(DeleteBucketInput) -> DeleteBucketOutput;
    buckets::get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput;
    buckets::get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput;
    buckets::get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput;
    buckets::put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput;
    buckets::get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput;
    buckets::put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput;
    buckets::delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput;
    listings::list_objects(ListObjectsInput) -> ListObjectsOutput;
    listings::list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output;
    listings::list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput;
    listings::list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput;
    reads::get_object(GetObjectInput) -> GetObjectOutput;
    reads::head_object(HeadObjectInput) -> HeadObjectOutput;
    reads::get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput;
    reads::get_object_acl(GetObjectAclInput) -> GetObjectAclOutput;
    reads::get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput;
    writes::put_object(PutObjectInput) -> PutObjectOutput;
    writes::copy_object(CopyObjectInput) -> CopyObjectOutput;
    writes::delete_object(DeleteObjectInput) -> DeleteObjectOutput;
    writes::delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput;
    writes::put_object_acl(PutObjectAclInput) -> PutObjectAclOutput;
    writes::put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput;
    writes::delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput;
    uploads::create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput;
    uploads::upload_part(UploadPartInput) -> UploadPartOutput;
    uploads::upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput;
    uploads::list_parts(ListPartsInput) -> ListPartsOutput;
    uploads::complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput;
    uploads::abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput;
}
