//! Uses the files of a cluster without a mount, in the manner of `std::fs` and `tokio::fs`.
//! docs/guide/library.md is the manual.
//!
//! Paths begin at the root of the credential's export, with or without a slash, and so do the
//! absolute targets of symbolic links. Calls fail as the system calls of Linux do, and
//! [`io::Error::raw_os_error`] has their errno. EIO means that the cluster has not answered in
//! time, or that the session has ended; the call may then have taken effect.
//!
//! Every call can be cancelled. Each of its steps is then whole or absent, and takes effect before
//! the later calls with that path or that [`File`].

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

/// The files of one export, as one [`Caller`] may use them. Clones share their session and their
/// caches.
///
/// # Examples
///
/// Each task takes a clone, and the program closes the session once:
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
    /// Uses a client that is connected already. It ends with the last clone and the last file.
    pub fn over(client: Arc<Client>, caller: Caller) -> Filesystem {
        let connection = Connection::new(client);
        Filesystem { caller: caller.under(connection.client.grant()), connection }
    }

    /// The same files for another caller. As on a mount, the export may take that for another user.
    pub fn as_caller(&self, caller: Caller) -> Filesystem {
        Filesystem {
            connection: self.connection.clone(),
            caller: caller.under(self.client().grant()),
        }
    }

    /// Returns when all earlier changes of all clones are durable. Fails once for each loss of
    /// changes whose calls had succeeded. A [`File`] that is still open reports its own losses.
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

    /// [`Filesystem::sync_all`], and then ends the session of all clones. A program that exits
    /// without it may lose its latest changes, and others wait up to 10 s for the files that it has
    /// made; see [`ConnectOptions::leases`].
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
