//! Access to a cluster's files without a mount, with an API modelled on `std::fs` and `tokio::fs`.
//! See docs/guide/library.md for the manual.
//!
//! Paths, with or without a leading slash, are relative to the root of the credential's export, and
//! so are absolute symbolic link targets. Calls fail with the same errors as Linux system calls,
//! and [`io::Error::raw_os_error`] returns the errno. EIO means that the cluster did not respond in
//! time or that the session ended; the operation may still have taken effect.
//!
//! Every call can be cancelled. Each step of a cancelled call either completes or does not happen
//! at all, and takes effect before later calls on the same path or [`File`].

mod attributes;
mod caller;
mod connecting;
mod drafts;
mod file;
mod metadata;
mod names;
mod opening;
mod paths;
mod watch;

pub use caller::Caller;
pub use connecting::ConnectOptions;
pub use file::{File, FileReader};
pub use metadata::{DirEntry, FileType, Metadata, ReadDir};
pub use opening::OpenOptions;
pub use watch::{Change, ChangeKind, Cursor, Watch};

use mooseng_client::Client;
use mooseng_client::connection::Connection;
use mooseng_core::errno::Errno;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// How often a call follows its path, if other clients keep replacing what it leads to.
const ATTEMPTS_MAX: u32 = 8;

/// The files of one export, accessed as one [`Caller`]. Clones share the session and the caches.
///
/// # Examples
///
/// Each task takes a clone, and the application closes the session once:
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// let other = files.clone();
/// let task = tokio::spawn(async move { other.write("/b", "second").await });
/// files.write("/a", "first").await?;
/// task.await??;
/// files.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Filesystem {
    connection: Connection,
    caller: Arc<Caller>,
}

impl Filesystem {
    /// Wraps a client that is already connected. The client shuts down when the last clone and the
    /// last file are dropped.
    pub fn over(client: Arc<Client>, caller: Caller) -> Filesystem {
        let connection = Connection::new(client);
        Filesystem { caller: caller.under(connection.client.grant()), connection }
    }

    /// Returns the same filesystem for a different caller. As on a mount, the export may map the
    /// caller to another user.
    pub fn as_caller(&self, caller: Caller) -> Filesystem {
        Filesystem {
            connection: self.connection.clone(),
            caller: caller.under(self.client().grant()),
        }
    }

    /// Waits until all earlier changes made through any clone are durable. If changes were lost
    /// after their calls succeeded, each loss is reported once. A [`File`] that is still open
    /// reports its own losses.
    ///
    /// # Examples
    ///
    /// One call makes many files durable:
    ///
    /// ```no_run
    /// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
    /// for number in 0..100 {
    ///     files.write(format!("/parts/{number}"), "content").await?;
    /// }
    /// files.sync_all().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn sync_all(&self) -> io::Result<()> {
        self.connection.settled().await;
        let synced = self.client().sync_all().await.map_err(|lost| lost.errno);
        Ok(synced.and(self.connection.take_error())?)
    }

    /// Calls [`Filesystem::sync_all`], then closes the session for all clones. A process that exits
    /// without calling this may lose its latest changes, and other clients wait up to 10 s for the
    /// files that it created; see [`ConnectOptions::leases`].
    pub async fn close(self) -> io::Result<()> {
        self.connection.settled().await;
        let client = self.connection.client.clone();
        let end = async move { client.end().await.map_err(|lost| lost.errno) };
        Ok(self.client().detached(end).await.and(self.connection.take_error())?)
    }

    fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Makes a call with paths for the caller. ESTALE tells that a path leads to another inode by
    /// now.
    async fn call<T, F: Future<Output = Result<T, Errno>>>(
        &self,
        operation: &str,
        path: &Path,
        attempt: impl Fn() -> F,
    ) -> io::Result<T> {
        let _turn = self.client().turn().await;
        for _ in 0..ATTEMPTS_MAX {
            let call = self.client().logged(operation, path.display(), attempt());
            match self.caller.runs(call).await {
                Err(Errno::ESTALE) => {}
                outcome => return Ok(outcome?),
            }
        }
        Err(Errno::ESTALE.into())
    }
}

impl std::fmt::Debug for Filesystem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Filesystem").field("caller", &self.caller).finish_non_exhaustive()
    }
}
