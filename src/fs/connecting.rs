//! Opens a session.

#[cfg(not(feature = "sim"))]
use super::{Caller, Filesystem};
use mooseng_core::limits::Limits;
#[cfg(not(feature = "sim"))]
use std::{io, path::Path};

/// Options for [`Filesystem::connect_with`](super::Filesystem). The defaults match those of a mount
/// on a small machine.
///
/// # Examples
///
/// For one of many worker processes, any of which may be killed:
///
/// ```no_run
/// # async fn example() -> std::io::Result<()> {
/// use mooseng::fs::{ConnectOptions, Filesystem};
///
/// let options = ConnectOptions::new().cache_bytes(16 << 20).leases(false);
/// let files = Filesystem::connect_with("data.credential", options).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct ConnectOptions {
    cache_bytes: usize,
    cached_inodes: usize,
    leases: bool,
}

impl Default for ConnectOptions {
    fn default() -> ConnectOptions {
        let Limits { data_cache_bytes, inodes_cached_max, .. } = Limits::production();
        ConnectOptions {
            cache_bytes: data_cache_bytes,
            cached_inodes: inodes_cached_max,
            leases: true,
        }
    }
}

impl ConnectOptions {
    /// Returns the default options.
    pub fn new() -> ConnectOptions {
        ConnectOptions::default()
    }

    /// Sets the size of the in-memory data cache in bytes; 128 MiB by default. Read-ahead uses at
    /// most half of it.
    pub fn cache_bytes(self, cache_bytes: usize) -> ConnectOptions {
        ConnectOptions { cache_bytes, ..self }
    }

    /// Sets the number of files and directories whose attributes are cached; 131,072 by default,
    /// and at least 16.
    pub fn cached_inodes(self, cached_inodes: usize) -> ConnectOptions {
        ConnectOptions { cached_inodes, ..self }
    }

    /// Sets whether the client takes leases (on by default). With leases, it creates files without
    /// waiting for the masters. Without them, a killed process loses none of the files that it
    /// closed, and delays other clients by at most 2.5 s instead of 10 s.
    pub fn leases(self, leases: bool) -> ConnectOptions {
        ConnectOptions { leases, ..self }
    }

    /// **Internal:** these limits with the options.
    #[doc(hidden)]
    pub fn limits(self, usual: Limits) -> Limits {
        let mut limits = Limits {
            data_cache_bytes: self.cache_bytes,
            inodes_cached_max: self.cached_inodes,
            inodes_held_max: if self.leases { usual.inodes_held_max } else { 0 },
            ..usual
        };
        limits.fit();
        limits
    }
}

#[cfg(not(feature = "sim"))]
impl Filesystem {
    /// Connects as the user of this process, using a credential file written by `mooseng export
    /// create`. Background tasks run on the caller's tokio runtime.
    ///
    /// Fails with `NotFound` if the file is missing, `InvalidData` if it is invalid, `TimedOut` if
    /// no master responds within 30 s, and `PermissionDenied` if the masters reject the credential.
    /// The file must not be readable by other users, unless `MOOSENG_CLUSTER__READABLE_CREDENTIALS`
    /// is `true`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> std::io::Result<()> {
    /// use mooseng::fs::Filesystem;
    ///
    /// let files = Filesystem::connect("data.credential").await?;
    /// println!("{}", files.read_to_string("/notes/today").await?);
    /// files.close().await
    /// # }
    /// ```
    pub async fn connect(credential: impl AsRef<Path>) -> io::Result<Filesystem> {
        Filesystem::connect_with(credential, ConnectOptions::new()).await
    }

    /// Like [`Filesystem::connect`], but with options.
    pub async fn connect_with(
        credential: impl AsRef<Path>,
        options: ConnectOptions,
    ) -> io::Result<Filesystem> {
        // The error for a readable credential recommends this variable.
        let readable = std::env::var("MOOSENG_CLUSTER__READABLE_CREDENTIALS").unwrap_or_default();
        if ["true", "yes", "on", "1"].contains(&readable.trim().to_lowercase().as_str()) {
            mooseng_core::trust::credential::allow_readable();
        }
        let limits = options.limits(Limits::production());
        let client = mooseng_client::connection::connect(credential.as_ref(), limits).await?;
        Ok(Filesystem::over(client, Caller::current()?))
    }
}
