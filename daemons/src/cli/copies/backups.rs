//! Backups of the masters in an S3 bucket. They pass through a local file in both directions.

use super::store;
use mooseng_offsite::retry::Retrying;
use mooseng_offsite::store::{Failure, Store};
use mooseng_process::fail::Fail;
use object_store::{ObjectStore, ObjectStoreExt, WriteMultipart};
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

/// The size of each request. An object has at most 10,000 parts.
const PART_BYTES: usize = 16 << 20;

/// A bucket with a prefix.
pub(crate) struct Bucket {
    bucket: Arc<store::Bucket>,
    objects: Arc<Retrying>,
}

impl Bucket {
    /// Whether the user means a bucket by this path.
    pub(crate) fn is_named(path: &Path) -> bool {
        path.to_str().and_then(|it| it.get(..5)).is_some_and(|it| it.eq_ignore_ascii_case("s3://"))
    }

    /// Sends no request.
    pub(crate) fn open(url: &Path) -> Result<Bucket, Fail> {
        let url = url.to_string_lossy();
        let rest = url.split_once("://").map_or("", |(_, rest)| rest);
        let bucket = Arc::new(store::Bucket::open(rest)?);
        Ok(Bucket { objects: store::retrying(bucket.clone(), &bucket.url), bucket })
    }

    /// The URL of an object.
    pub(crate) fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.bucket.url)
    }

    fn failed(&self, name: &str, failure: Failure) -> Fail {
        let why = match failure {
            Failure::Missing => "no such backup: check its name".to_owned(),
            Failure::Exists => "the object already exists: run the command again".to_owned(),
            Failure::Unreadable(why)
            | Failure::Withheld(why)
            | Failure::Full(why)
            | Failure::Busy(why)
            | Failure::Unreachable(why)
            | Failure::Other(why) => why,
        };
        Fail::new(format!("{}: {why}", self.url(name)))
    }

    /// The names of the objects.
    pub(crate) async fn names(&self) -> Result<Vec<String>, Fail> {
        let all = self.objects.list("", "").await.map_err(|why| self.failed("", why))?;
        Ok(all.into_iter().map(|(name, _)| name).collect())
    }

    /// Succeeds also if the object is missing.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Fail> {
        self.objects.delete(name).await.map_err(|why| self.failed(name, why))
    }

    /// Stores a file. The object appears whole or not at all.
    pub(crate) async fn upload(&self, path: &Path, name: &str) -> Result<(), Fail> {
        let attempt = || async {
            let written = self.bucket.write(|objects| upload(objects, path, name)).await;
            written.map_err(|error| store::failure(&error))
        };
        self.objects.repeat(attempt).await.map_err(|why| self.failed(name, why))
    }

    /// Writes an object to a new file, but at most so many bytes of it.
    pub(crate) async fn download(
        &self,
        name: &str,
        path: &Path,
        bytes_max: u64,
    ) -> Result<(), Fail> {
        let len = self.objects.repeat(|| self.bucket.len(name)).await;
        let len = len.map_err(|why| self.failed(name, why))?.min(bytes_max);
        let mut file = File::create_new(path).map_err(|error| Fail::at(path, error))?;
        for from in (0..len).step_by(PART_BYTES) {
            let part = self.objects.read(name, from..len.min(from + PART_BYTES as u64)).await;
            let part = part.map_err(|why| self.failed(name, why))?;
            file.write_all(&part).map_err(|error| Fail::at(path, error))?;
        }
        Ok(())
    }
}

async fn upload(objects: &impl ObjectStore, path: &Path, name: &str) -> object_store::Result<()> {
    let unreadable = |error: std::io::Error| object_store::Error::Generic {
        store: "the temporary file",
        source: format!("{}: {error}", path.display()).into(),
    };
    let mut file = File::open(path).map_err(unreadable)?;
    let upload = objects.put_multipart(&name.into()).await?;
    let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);

    let mut buffer = vec![0; 1 << 20];
    let sent = async {
        while let len @ 1.. = file.read(&mut buffer).map_err(unreadable)? {
            upload.wait_for_capacity(2).await?;
            upload.write(&buffer[..len]);
        }
        Ok(())
    };
    match sent.await {
        Ok(()) => upload.finish().await.map(drop),
        Err(error) => {
            let _ = upload.abort().await;
            Err(error)
        }
    }
}
