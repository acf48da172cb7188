//! A client whose files are closed, and whose session ends, when the values for them are dropped.

use crate::{Client, Handle, Manner};
use bytes::Bytes;
use futures_util::future::{Shared, join_all};
use futures_util::{FutureExt, StreamExt};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{self, BoxFuture, Mutex};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Most bytes of one read or write of the client.
pub const PIECE_BYTES: usize = 1 << 20;

/// Connects with a credential file.
#[cfg(not(feature = "sim"))]
pub async fn connect(
    credential: &std::path::Path,
    limits: mooseng_core::limits::Limits,
) -> std::io::Result<Arc<Client>> {
    use crate::{ClientConfig, ConnectError};
    use std::io::{Error, ErrorKind};
    let failed = |kind, why: &dyn std::fmt::Display| {
        Error::new(kind, format!("{}: {why}", credential.display()))
    };
    let place = mooseng_core::trust::credential::Place::at(credential)
        .map_err(|error| failed(error.kind(), &error))?;
    if place.load().map_err(|why| Error::new(ErrorKind::InvalidData, why))?.is_none() {
        return Err(failed(
            ErrorKind::NotFound,
            &"there is no such credential file; `mooseng export create` writes one",
        ));
    }
    let host = format!("{}:{}", seam::host_name(), std::process::id());
    let config =
        ClientConfig { masters: Vec::new(), cluster: None, host, limits: Arc::new(limits) };
    let admission = mooseng_admission::Admission { credential: Some(place), ..Default::default() };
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
    /// By their handles, the accepted writes that wait for room in the client, or whose errors were
    /// not reported yet.
    behind: Arc<Mutex<BTreeMap<Handle, Behind>>>,
}

type Behind = Shared<BoxFuture<'static, Result<(), Errno>>>;

impl Connection {
    pub fn new(client: Arc<Client>) -> Connection {
        let (dropped, mut handles) = mpsc::unbounded_channel();
        let closing = client.clone();
        seam::spawn(async move {
            let handles = futures_util::stream::poll_fn(|context| handles.poll_recv(context));
            handles.for_each_concurrent(None, |handle| closing.release(handle)).await;
            if let Err(lost) = closing.end().await {
                tracing::warn!("not all changes have reached the cluster: {lost}");
            }
        });
        Connection { client, dropped, behind: Arc::default() }
    }

    /// Takes over an open file.
    pub fn opened(&self, inode: u64, handle: Handle) -> OwnedFile {
        OwnedFile { connection: self.clone(), inode: InodeId(inode), handle }
    }

    /// Waits until the client has all accepted writes. Returns the first error that no file has
    /// reported.
    pub async fn settled(&self) -> Result<(), Errno> {
        let all = Vec::from_iter(self.behind.lock().values().cloned());
        let ended = join_all(all.clone()).await;
        self.behind.lock().retain(|_, write| !all.iter().any(|it| it.ptr_eq(write)));
        ended.into_iter().collect()
    }
}

/// An open file, which is closed when it is dropped.
pub struct OwnedFile {
    pub connection: Connection,
    pub inode: InodeId,
    pub handle: Handle,
}

impl OwnedFile {
    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Starts a write that goes on when the file is dropped. The last one must have ended.
    pub fn write_behind(
        self: Arc<OwnedFile>,
        at: u64,
        bytes: Bytes,
        manner: Manner,
    ) -> impl Future<Output = Result<(), Errno>> {
        let (tell, told) = tokio::sync::oneshot::channel();
        let all = self.connection.behind.clone();
        let handle = self.handle;
        let ended = told.map(|told| told.unwrap_or(Err(Errno::EIO))).boxed().shared();
        all.lock().insert(handle, ended.clone());
        seam::spawn(async move {
            let written = self.client().write_with(handle, at, bytes, manner).await;
            let _ = tell.send(written.map(|_| drop(self.connection.behind.lock().remove(&handle))));
        });
        ended.inspect(move |_| drop(all.lock().remove(&handle)))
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
                    (len - done).min(PIECE_BYTES as u64) as usize,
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
        let _ = self.connection.dropped.send(self.handle);
    }
}
