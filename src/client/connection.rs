//! A client whose files are closed, and whose session ends, when the values for them are dropped.

use crate::cause::Cause;
use crate::{Client, Handle};
use futures_util::future::{Shared, join_all};
use futures_util::{FutureExt, StreamExt};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{self, BoxFuture, Mutex};
use mooseng_core::shrunk;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::mpsc;

/// Most bytes of one read or write of the client.
pub const PIECE_BYTES: usize = 1 << 20;

/// Connects with a credential file. The setting `survivor` comes from the environment.
#[cfg(not(feature = "sim"))]
pub async fn connect(
    credential: &std::path::Path,
    limits: mooseng_core::limits::Limits,
) -> std::io::Result<Arc<Client>> {
    let survivor = std::env::var("MOOSENG_CLUSTER__SURVIVOR").unwrap_or_default();
    connect_after_restore(credential, limits, &survivor).await
}

/// [`connect`] that also trusts the restored master with the key `survivor`, unless that is empty.
#[cfg(not(feature = "sim"))]
pub async fn connect_after_restore(
    credential: &std::path::Path,
    limits: mooseng_core::limits::Limits,
    survivor: &str,
) -> std::io::Result<Arc<Client>> {
    use crate::{ClientConfig, ConnectError};
    use mooseng_core::trust::credential::{Ownership, Place};
    use std::io::{Error, ErrorKind};
    let failed = |kind, why: &dyn std::fmt::Display| {
        Error::new(kind, format!("{}: {why}", credential.display()))
    };
    let place =
        Place::at(credential, Ownership::Keep).map_err(|error| failed(error.kind(), &error))?;
    if place.load().map_err(|why| Error::new(ErrorKind::InvalidData, why))?.is_none() {
        return Err(failed(
            ErrorKind::NotFound,
            &"credential file not found; create one with `mooseng export create`",
        ));
    }
    let host = format!("{}:{}", seam::host_name(), std::process::id());
    let config =
        ClientConfig { masters: Vec::new(), cluster: None, host, limits: Arc::new(limits) };
    let admission = mooseng_admission::Admission {
        credential: Some(place),
        survivor: mooseng_admission::Survivor::new(survivor),
        ..Default::default()
    };
    Client::connect_with(config, Some(admission)).await.map_err(|error| match error {
        ConnectError::NoMasters => failed(ErrorKind::InvalidData, &error),
        ConnectError::Unreachable { .. } => failed(ErrorKind::TimedOut, &error),
        ConnectError::Refused(_) => failed(ErrorKind::PermissionDenied, &error),
    })
}

/// A client, and the task that cleans up for it.
#[derive(Clone)]
pub struct Connection {
    pub client: Arc<Client>,
    /// It holds at most the open handles.
    dropped: mpsc::UnboundedSender<Handle>,
    /// By their handles and numbers, the steps of files that are under way, or whose errors were not
    /// reported yet.
    behind: Arc<Mutex<BTreeMap<(Handle, u64), Behind>>>,
}

/// A step that goes on without its caller.
struct Behind {
    ended: Shared<BoxFuture<'static, Result<(), Errno>>>,
    /// The file whose content it changes; none for a step that only writes back.
    changes: Option<InodeId>,
}

impl Connection {
    pub fn new(client: Arc<Client>) -> Connection {
        let (dropped, mut handles) = mpsc::unbounded_channel();
        let closing = client.clone();
        seam::spawn(async move {
            let handles = futures_util::stream::poll_fn(|context| handles.poll_recv(context));
            handles.for_each_concurrent(None, |handle| closing.release(handle)).await;
            if let Err(lost) = closing.end().await {
                tracing::warn!("some changes did not reach the cluster: {lost}");
            }
        });
        Connection { client, dropped, behind: Arc::default() }
    }

    /// Takes over an open file.
    pub fn opened(&self, inode: u64, handle: Handle) -> OwnedFile {
        OwnedFile {
            connection: self.clone(),
            inode: InodeId(inode),
            handle,
            steps: AtomicU64::new(0),
        }
    }

    /// Waits for the steps that are under way.
    pub async fn settled(&self) {
        let all = Vec::from_iter(self.behind.lock().values().map(|it| it.ended.clone()));
        join_all(all).await;
    }

    /// Waits for the steps that change this file, so that none comes after a later call. Returns
    /// whether there were any.
    pub async fn changed(&self, file: InodeId) -> bool {
        let of_file = |it: &Behind| (it.changes == Some(file)).then(|| it.ended.clone());
        let all = Vec::from_iter(self.behind.lock().values().filter_map(of_file));
        !join_all(all).await.is_empty()
    }

    /// Takes the errors of steps that no file has reported, and returns the first one.
    pub fn take_error(&self) -> Result<(), Errno> {
        let mut first = Ok(());
        self.behind.lock().retain(|_, step| {
            step.ended.peek().inspect(|ended| first = first.and(**ended)).is_none()
        });
        first
    }
}

/// An open file, which is closed when it is dropped.
pub struct OwnedFile {
    pub connection: Connection,
    pub inode: InodeId,
    pub handle: Handle,
    /// How many steps have begun.
    steps: AtomicU64,
}

impl OwnedFile {
    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Starts a step that goes on when its caller gives up, or when the file is dropped. `changes`
    /// tells whether it changes the content.
    pub fn begin_step<W: Future<Output = Result<(), Errno>> + Send + 'static>(
        self: Arc<OwnedFile>,
        changes: bool,
        work: W,
    ) -> impl Future<Output = Result<(), Errno>> + use<W> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let all = self.connection.behind.clone();
        let key = (self.handle, self.steps.fetch_add(1, Relaxed));
        let ended =
            told.map(|told| told.unwrap_or_else(|_| Err(Cause::Closed.into()))).boxed().shared();
        let changes = changes.then_some(self.inode);
        all.lock().insert(key, Behind { ended: ended.clone(), changes });
        self.connection.client.runtime.clone().spawn_eager(async move {
            let done = self.connection.client.logged("write", self.inode, work).await;
            let _ = tell.send(done.map(|()| drop(self.connection.behind.lock().remove(&key))));
        });
        ended.inspect(move |_| drop(all.lock().remove(&key)))
    }

    /// Gives this file the bytes of a range of `source`, from the offset `to` on. The files share
    /// them where they can. Returns their number, which is smaller at the end of the source.
    pub async fn copy_from(
        &self,
        source: &OwnedFile,
        range: Range<u64>,
        to: u64,
    ) -> Result<u64, Errno> {
        let client = self.client();
        let len = range.end - range.start;
        let mut done = 0;
        while done < len {
            let from = range.start + done;
            let before = done;
            match client
                .clone_range((source.handle, from), (self.handle, to + done), len - done, false)
                .await
            {
                Err(Errno::EXDEV | Errno::EOPNOTSUPP) => break,
                shared => done += shared?,
            }
            if done == before {
                return Ok(done);
            }
        }
        while done < len {
            let pieces = client
                .read(
                    source.handle,
                    range.start + done,
                    (len - done).min(shrunk!(PIECE_BYTES, 4096) as u64) as usize,
                )
                .await?;
            if pieces.iter().all(|piece| piece.is_empty()) {
                break;
            }
            for piece in pieces {
                done += client.write(self.handle, to + done, piece).await? as u64;
            }
        }
        Ok(done)
    }
}

impl Drop for OwnedFile {
    fn drop(&mut self) {
        let (client, handle) = (&self.connection.client, self.handle);
        if client.handles.get(handle).is_ok_and(|open| open.writable()) {
            let _ = self.connection.dropped.send(handle);
            return;
        }

        // Closing a reader hardly ever waits, and takes less time than waking another thread. The
        // clone keeps the session open meanwhile.
        let connection = self.connection.clone();
        client.runtime.spawn_eager(async move {
            connection.client.release(handle).await;
            drop(connection);
        });
    }
}
