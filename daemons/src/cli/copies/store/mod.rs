//! A bucket or a directory as a store.

mod bucket;
mod directory;
mod http;
mod tls;

pub(super) use bucket::{Bucket, failure};

use directory::Directory;
use mooseng_offsite::retry::{PATIENCE, Retrying};
use mooseng_offsite::store::Store;
use mooseng_process::fail::Fail;
use mooseng_process::out;
use std::path::Path;
use std::sync::Arc;

/// A store outside of the cluster.
pub(super) struct Outside {
    pub objects: Arc<Retrying>,
    /// Its directory, if it is one.
    pub directory: Option<Directory>,
    /// Its URL or absolute path.
    pub place: String,
}

impl Outside {
    /// Sends no request. A directory must exist, so that an unmounted disk does not look like a new store.
    pub fn open(text: &str) -> Result<Outside, Fail> {
        match text.split_once("://") {
            None => Outside::directory(text.as_ref()),
            Some(("file", path)) => Outside::directory(path.as_ref()),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
                let bucket = Arc::new(Bucket::open(rest)?);
                let place = bucket.url.clone();
                Ok(Outside { objects: retrying(bucket, &place), directory: None, place })
            }
            Some(_) => Err(Fail::usage(
                "a repository must be a directory or s3://BUCKET/PREFIX; set the S3 server's \
                 address in AWS_ENDPOINT_URL",
            )),
        }
    }

    fn directory(path: &Path) -> Result<Outside, Fail> {
        let directory = Directory::open(path).map_err(|error| {
            let remedy = "specify an existing directory or s3://BUCKET/PREFIX";
            Fail::usage(format!("{}: {error}; {remedy}", path.display()))
        })?;
        let place = directory.path.to_string_lossy().into_owned();
        let objects = retrying(Arc::new(directory.clone()), &place);
        Ok(Outside { objects, directory: Some(directory), place })
    }
}

/// Lets the requests to a store outlast an outage, of which the user hears meanwhile.
pub(super) fn retrying(store: Arc<dyn Store>, place: &str) -> Arc<Retrying> {
    let place = place.to_owned();
    let minutes = PATIENCE.as_secs() / 60;
    Arc::new(Retrying::new(store, move |why| {
        let cause = out::plain(why.rsplit_once("; ").map_or(why, |(cause, _remedy)| cause));
        eprintln!("mooseng: {place}: {cause}; retrying for up to {minutes} minutes");
    }))
}
