//! Why an operation on objects has failed.

use mooseng_core::errno::Errno;

/// The outcome of an operation on objects.
pub type Result<T> = std::result::Result<T, Error>;

/// No object has changed, except perhaps after [`Error::Late`], or [`Error::Failed`] with EIO.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Error {
    #[error("the bucket does not exist")]
    NoSuchBucket,
    #[error("the key does not exist")]
    NoSuchKey,
    #[error("the upload does not exist: it was completed or aborted, or has expired")]
    NoSuchUpload,
    #[error(
        "the bucket is not empty: it contains objects, or files that are visible only on a mount, \
         such as symbolic links"
    )]
    BucketNotEmpty,
    #[error(
        "the bucket already exists, and CreateBucket does not change its ACL: use PutBucketAcl"
    )]
    BucketExists,
    #[error(
        "the public URLs for this bucket name belong to another volume on the same gateway: choose \
         a different name, or see `mooseng s3 release`"
    )]
    UrlsTaken,
    #[error(
        "the bucket is still public: first remove its policy, and make it and its objects private"
    )]
    StillPublic,
    #[error(
        "cannot make this public, because a directory on its path, or that directory's default \
         ACL, denies access to other users: choose a different key, or change the directory's \
         permissions on a mount"
    )]
    ClosedToOthers,
    #[error("only the owner of the bucket's directory or the object's file can change this")]
    NotOwner,
    #[error("the object does not meet the request's precondition")]
    PreconditionFailed,
    #[error("an object key must not exceed 1024 bytes, or 255 bytes between slashes")]
    KeyTooLong,
    #[error("{0}")]
    BadKey(&'static str),
    #[error(
        "objects are files, so `a` and `a/b` cannot both exist, and a key cannot pass through a \
         symbolic link: choose a different key"
    )]
    Conflict,
    #[error(
        "the access key is restricted to a different bucket or prefix, or is not allowed to make \
         this change: see `mooseng s3 key list`"
    )]
    Forbidden,
    #[error("the data does not match the checksum in the request")]
    BadDigest,
    #[error("a part is missing, or its ETag or checksum does not match")]
    InvalidPart,
    #[error("the parts must be listed in ascending order of part number")]
    InvalidPartOrder,
    #[error("every part except the last must be at least 5 MiB")]
    PartTooSmall,
    #[error(
        "another client modified the object or its parent directories concurrently: retry the \
         request"
    )]
    Changed,
    #[error("the cluster did not store the change within 25 s: retry the request")]
    Late,
    #[error("the chunkservers that store the object are not responding: see `mooseng status`")]
    Unreachable,
    #[error("the volume reached its rate limit (see `mooseng quota`): reduce your request rate")]
    Limited,
    #[error("{0}")]
    Failed(Errno),
}

impl From<Errno> for Error {
    fn from(errno: Errno) -> Error {
        match errno {
            Errno::EEXIST => Error::PreconditionFailed,
            Errno::ENODATA => Error::NoSuchKey,
            Errno::EISDIR | Errno::ENOTDIR => Error::Conflict,
            Errno::ETIMEDOUT => Error::Late,
            other => Error::Failed(other),
        }
    }
}

impl Error {
    /// Whether an inode has gone since its path was followed.
    pub(super) fn is_stale(self) -> bool {
        matches!(self, Error::Failed(Errno::ENOENT | Errno::ESTALE))
    }
}
