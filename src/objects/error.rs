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
    #[error("the bucket has objects, or files that only a mount shows, such as symbolic links")]
    BucketNotEmpty,
    #[error("the bucket exists, and CreateBucket does not change its ACL: use PutBucketAcl")]
    BucketExists,
    #[error(
        "a volume that shares a gateway with this one owns the public URLs of a bucket with this name: choose another name, or see `mooseng s3 release`"
    )]
    UrlsTaken,
    #[error(
        "the bucket is still public: first remove its policy, and make it and its objects private"
    )]
    StillPublic,
    #[error(
        "this cannot become public, because a directory on its path, or that directory's default ACL, shuts other users out: choose another key, or open the directory on a mount"
    )]
    ClosedToOthers,
    #[error("only the user who owns the bucket's directory or the object's file may change this")]
    NotOwner,
    #[error("the object does not meet the condition")]
    PreconditionFailed,
    #[error("a key has at most 1024 bytes, and 255 between two slashes")]
    KeyTooLong,
    #[error("{0}")]
    BadKey(&'static str),
    #[error(
        "objects are files, so `a` and `a/b` cannot both exist, and no key leads through a link: choose another key"
    )]
    Conflict,
    #[error(
        "the access key is limited to another bucket or prefix, or may not make this change: see `mooseng s3 key list`"
    )]
    Forbidden,
    #[error("the bytes do not have the checksum that the request names")]
    BadDigest,
    #[error("a part is missing, or has another ETag or checksum")]
    InvalidPart,
    #[error("the parts are not in the order of their numbers")]
    InvalidPartOrder,
    #[error("each part but the last needs at least 5 MiB")]
    PartTooSmall,
    #[error(
        "other clients have changed the object or its directories meanwhile: repeat the request"
    )]
    Changed,
    #[error("the cluster has not stored the change within 25 s: repeat the request")]
    Late,
    #[error("the chunkservers with the object's bytes do not answer: see `mooseng status`")]
    Unreachable,
    #[error(
        "the volume has reached a limit of its load, which `mooseng quota` shows: send requests more slowly"
    )]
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
