//! Backups of the masters in an S3 bucket. They pass through a local file in both directions.

use super::store::{Outside, failure};
use mooseng_offsite::store::{Failure, Store};
use mooseng_process::fail::Fail;
use object_store::{ObjectStoreExt, WriteMultipart};
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

/// The size of each request. An object has at most 10,000 parts.
const PART_BYTES: usize = 16 << 20;

/// A bucket with a prefix.
pub(crate) struct Bucket(Outside);

impl Bucket {
    /// Whether the user means a bucket by this path.
    pub(crate) fn is_named(path: &Path) -> bool {
        path.to_str().and_then(|it| it.get(..5)).is_some_and(|it| it.eq_ignore_ascii_case("s3://"))
    }

    /// Sends no request.
    pub(crate) fn open(url: &Path) -> Result<Bucket, Fail> {
        Outside::open(&url.to_string_lossy()).map(Bucket)
    }

    /// The URL of an object.
    pub(crate) fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.0.place)
    }

    fn failed(&self, name: &str, failure: Failure) -> Fail {
        let why = match failure {
            Failure::Missing => "there is no such backup: check its name".to_owned(),
            Failure::Exists => "the name is taken: repeat the command".to_owned(),
            Failure::Other(why) => why,
        };
        Fail::new(format!("{}: {why}", self.url(name)))
    }

    /// The names of the objects.
    pub(crate) async fn names(&self) -> Result<Vec<String>, Fail> {
        let all = self.0.list("").await.map_err(|why| self.failed("", why))?;
        Ok(all.into_iter().map(|(name, _)| name).collect())
    }

    /// Succeeds also if the object is missing.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Fail> {
        self.0.delete(name).await.map_err(|why| self.failed(name, why))
    }

    /// Stores a file. The object appears whole or not at all.
    pub(crate) async fn upload(&self, path: &Path, name: &str) -> Result<(), Fail> {
        let failed = |error| self.failed(name, failure(error));
        let mut file = File::open(path).map_err(|error| Fail::at(path, error))?;
        let upload = self.0.objects.put_multipart(&name.into()).await.map_err(failed)?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        let mut buffer = vec![0; 1 << 20];
        let sent = async {
            while let len @ 1.. = file.read(&mut buffer).map_err(|error| Fail::at(path, error))? {
                upload.wait_for_capacity(2).await.map_err(failed)?;
                upload.write(&buffer[..len]);
            }
            Ok(())
        };
        match sent.await {
            Ok(()) => upload.finish().await.map(drop).map_err(failed),
            Err(fail) => {
                let _ = upload.abort().await;
                Err(fail)
            }
        }
    }

    /// Writes an object to a new file.
    pub(crate) async fn download(&self, name: &str, path: &Path) -> Result<(), Fail> {
        let head = self.0.objects.head(&name.into()).await;
        let len = head.map_err(|error| self.failed(name, failure(error)))?.size;
        let mut file = File::create_new(path).map_err(|error| Fail::at(path, error))?;
        for from in (0..len).step_by(PART_BYTES) {
            let part = self.0.read(name, from..len.min(from + PART_BYTES as u64)).await;
            let part = part.map_err(|why| self.failed(name, why))?;
            file.write_all(&part).map_err(|error| Fail::at(path, error))?;
        }
        Ok(())
    }
}
