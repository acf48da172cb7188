//! The mount options `cache_dir` and `cache_size`.

use mooseng_client::Client;
use mooseng_core::seam::real::RealDisk;
use mooseng_process::fail::Fail;
use mooseng_process::units;
use std::io::ErrorKind;
use std::path::PathBuf;

/// The sizes that a cache may have, and the default; bytes. Its index takes about 50 MB of memory
/// for each TiB.
const SIZES: std::ops::RangeInclusive<u64> = (16 << 20)..=(64 << 40);
const SIZE: u64 = 10 << 30;

/// The options as they were typed.
#[derive(Default)]
pub(super) struct Options {
    pub dir: Option<PathBuf>,
    pub size: Option<String>,
}

impl Options {
    /// Refuses what is wrong whatever the disk holds. Returns the size, bytes.
    pub(super) fn check(&self) -> Result<u64, Fail> {
        if let Some(dir) = self.dir.as_ref().filter(|dir| !dir.is_absolute()) {
            return Err(Fail::usage(format!(
                "cache_dir={}: the path must be absolute",
                dir.display()
            )));
        }
        let Some(size) = &self.size else { return Ok(SIZE) };
        if self.dir.is_none() {
            return Err(Fail::usage("cache_size requires a cache directory: add cache_dir=DIR"));
        }
        units::bytes(size).filter(|bytes| SIZES.contains(bytes)).ok_or_else(|| {
            Fail::usage(format!("cache_size={size}: specify a size from 16M to 64T, such as 100G"))
        })
    }

    /// Gives the client its cache, if it should have one. Makes the directory if it is missing.
    pub(super) async fn open(&self, client: &Client) -> Result<(), Fail> {
        let size = self.check()?;
        let Some(dir) = &self.dir else { return Ok(()) };
        let opened = async { client.set_cache(RealDisk::create_shared(dir)?, size).await };
        opened.await.map_err(|error| {
            let dir = dir.display();
            Fail::new(match error.kind() {
                ErrorKind::WouldBlock => {
                    format!(
                        "cache_dir={dir}: in use by another mount; give each mount its own \
                         directory"
                    )
                }
                ErrorKind::PermissionDenied if error.raw_os_error().is_none() => {
                    format!(
                        "cache_dir={dir}: {error}; remove it, or specify a directory that you own"
                    )
                }
                _ => format!(
                    "cache_dir={dir}: {error}; specify a writable directory on a local disk"
                ),
            })
        })
    }
}
