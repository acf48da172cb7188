//! `mooseng send`, `receive` and `prune`, and the bucket of `mooseng backup`.

pub(crate) mod backups;
pub(crate) mod offsite;
pub(crate) mod prune;
pub(crate) mod receive;
mod restore;
pub(crate) mod send;
mod store;
mod volumes;

use indicatif::{ProgressBar, ProgressStyle};
use mooseng_offsite::{Archive, Error, pb};
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::path::PathBuf;

/// More threads would only wait for the store.
const THREADS_MAX: usize = 4;

/// A store and its key, as the command line names them.
#[derive(clap::Args)]
struct Place {
    /// Backup repository: a directory or s3://BUCKET/PREFIX; for S3, set AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL in the environment
    #[arg(value_name = "REPOSITORY")]
    store: String,
    /// Encryption key file for the repository, created by `mooseng key`
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
}

impl Place {
    async fn open(&self) -> Result<(store::Outside, Archive), Fail> {
        let key = crate::cli::key::read(&self.key)?;
        let store = store::Outside::open(&self.store)?;
        let archive =
            Archive::open(store.objects.clone(), key).await.map_err(|error| self.failed(&error))?;
        Ok((store, archive))
    }

    fn failed(&self, error: &Error) -> Fail {
        Fail::new(format!("{}: {error}", self.store))
    }
}

/// A copy in a store, for `--json`.
#[derive(Serialize)]
struct Copy {
    number: u64,
    /// Of its snapshot, nanoseconds since 1970.
    time_ns: i64,
    /// Files of which the sender could not read all bytes.
    lacking_files: u64,
}

impl From<&pb::Copy> for Copy {
    fn from(&pb::Copy { number, time_ns, lacking_files, .. }: &pb::Copy) -> Copy {
        Copy { number, time_ns, lacking_files }
    }
}

fn listed(copies: &[pb::Copy]) -> Vec<Copy> {
    copies.iter().map(Copy::from).collect()
}

/// A bar of bytes, which shows only on a terminal and vanishes when it is dropped.
fn bar() -> ProgressBar {
    let bar = ProgressBar::no_length();
    bar.set_style(style("{bytes}  {bytes_per_sec}  {msg}"));
    bar
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("a valid template")
}

/// Runs a command while other threads carry its connections.
fn wait(work: impl Future<Output = Result<(), Fail>>) -> Result<(), Fail> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    runtime.map_err(Fail::runtime)?.block_on(work)
}
