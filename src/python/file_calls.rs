//! The calls of one open file, which take effect once and in their order.
//!
//! A call that has begun is never cancelled. So a signal handler that raises an exception, or uses the
//! file itself, cannot make bytes go missing or appear twice.

use crate::process::bad_descriptor;
use crate::stat::{Stat, stat};
use mooseng::fs::{File, Filesystem};
use pyo3::pybacked::PyBackedBytes;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};
use tokio::io::AsyncWriteExt;
use tokio::sync::{RwLock, oneshot};

/// Bytes that the program counts as written, and their offset.
#[derive(Default)]
pub struct Buffer {
    pub bytes: Vec<u8>,
    pub offset: u64,
}

pub enum Call {
    /// Only writes the buffer.
    Drain,
    Write {
        bytes: PyBackedBytes,
        offset: u64,
    },
    Stat,
    Truncate(u64),
    Flush,
    Sync,
    /// Holds the lock for reading, so that the end of the session can wait.
    Close(Arc<RwLock<()>>),
    Publish {
        files: Filesystem,
        path: PathBuf,
        is_new: bool,
    },
    Discard,
    /// Waits for a close that is under way, and reports its loss too.
    AwaitClose,
}

/// The errno with which bytes were lost, for the file's close; 0 if none were.
#[derive(Clone, Default)]
pub struct Loss(Arc<AtomicI32>);

impl Loss {
    /// Returns whether this is the first loss.
    fn note(&self, error: &io::Error) -> bool {
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        self.0.compare_exchange(0, errno, Relaxed, Relaxed).is_ok()
    }

    pub fn check(&self) -> io::Result<()> {
        match self.0.load(Relaxed) {
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    pub fn forget(&self) {
        self.0.store(0, Relaxed);
    }
}

/// How a call has ended.
pub struct Outcome {
    pub result: io::Result<Option<Stat>>,
    /// The call has noted its own error as the loss, in case that error does not reach the program.
    pub has_noted: bool,
}

/// Passes the file from each call to the next.
pub struct Calls {
    /// Gives the file, unless that is closed, when the latest call has ended.
    latest: oneshot::Receiver<Option<File>>,
    pub loss: Loss,
}

impl Calls {
    pub fn new(file: File) -> Calls {
        let (pass, latest) = oneshot::channel();
        _ = pass.send(Some(file));
        Calls { latest, loss: Loss::default() }
    }

    /// Moves the file and its calls to the result. Later calls of `self` find the file closed.
    pub fn take(&mut self) -> Calls {
        std::mem::replace(self, Calls { latest: oneshot::channel().1, loss: Loss::default() })
    }

    /// Queues the call, which writes the buffer first. The future must be polled to its end.
    pub fn push(&mut self, buffer: Buffer, call: Call) -> impl Future<Output = Outcome> + use<> {
        let (pass, next) = oneshot::channel();
        let earlier = std::mem::replace(&mut self.latest, next);
        let loss = self.loss.clone();
        async move {
            let _closing = match &call {
                Call::Close(closes) => Some(closes.clone().read_owned().await),
                _ => None,
            };
            let mut file = earlier.await.ok().flatten();
            let outcome = make(&mut file, buffer, call, &loss).await;
            _ = pass.send(file);
            outcome
        }
    }
}

async fn make(file: &mut Option<File>, buffer: Buffer, call: Call, loss: &Loss) -> Outcome {
    if let Some(open) = file.as_ref().filter(|_| !buffer.bytes.is_empty())
        && let Err(error) = open.write_at(&buffer.bytes, buffer.offset).await
    {
        loss.note(&error);
        if !matches!(call, Call::Close(_)) {
            return Outcome { result: Err(error), has_noted: false };
        }
    }

    // A failed flush has lost bytes that the program has long counted as written.
    let is_final = matches!(call, Call::Flush);
    let changes = !matches!(call, Call::Stat);
    let result = apply(file, call, loss).await;
    let is_first = changes && result.as_ref().is_err_and(|error| loss.note(error));
    Outcome { result, has_noted: is_first && !is_final }
}

async fn apply(file: &mut Option<File>, call: Call, loss: &Loss) -> io::Result<Option<Stat>> {
    let Some(open) = file else {
        return match call {
            Call::Discard => Ok(None),
            Call::AwaitClose => loss.check().map(|()| None),
            _ => Err(bad_descriptor()),
        };
    };
    match call {
        Call::Drain => {}
        Call::Write { bytes, offset } => open.write_at(&bytes, offset).await?,
        Call::Stat => return Ok(Some(stat(&open.metadata().await?))),
        Call::Truncate(size) => open.set_len(size).await?,
        Call::Flush => open.flush().await?,
        Call::Sync => open.sync_all().await?,
        Call::Close(_) => {
            let closed = file.take().ok_or_else(bad_descriptor)?.close().await;
            loss.check().and(closed)?;
        }
        Call::Publish { files, path, is_new } => {
            loss.check()?;
            match is_new {
                true => files.publish_new(open, path).await?,
                false => files.publish(open, path).await?,
            }
        }
        Call::AwaitClose => loss.check()?,
        Call::Discard => *file = None,
    }
    Ok(None)
}
