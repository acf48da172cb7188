//! An open file with a position.

use super::{Caller, Metadata};
use bytes::Bytes;
use futures_util::future::OptionFuture;
use mooseng_client::connection::{OwnedFile, PIECE_BYTES};
use mooseng_client::{Manner, SetAttr};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::seam::{BoxFuture, Mutex};
use mooseng_core::{guard, shrunk};
use std::io::{self, SeekFrom};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, AsyncWriteExt, ReadBuf};

/// How a step of a file has ended.
enum Done {
    Read(Vec<Bytes>),
    Changed,
    Flushed,
    /// The position is this one now.
    Moved(u64),
}

/// An open regular file.
///
/// As with `tokio::fs`, a write may continue in the background, in which case the next call reports
/// its error. After `flush` or [`File::close`], every client that opens the file sees the data;
/// [`File::sync_all`] makes it durable. A dropped file is closed in the background, and only
/// [`Filesystem::sync_all`](super::Filesystem::sync_all) can report an error from that close.
///
/// # Examples
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// use std::io::SeekFrom;
/// use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};
///
/// let mut file = files.create("/greeting").await?;
/// file.write_all(b"hello, world").await?;
/// file.close().await?;
///
/// let mut file = files.open("/greeting").await?;
/// let mut end = String::new();
/// file.seek(SeekFrom::End(-5)).await?;
/// file.read_to_string(&mut end).await?;
/// assert_eq!(end, "world");
/// # Ok(())
/// # }
/// ```
pub struct File {
    pub(super) open: Arc<OwnedFile>,
    pub(super) is_writable: bool,
    /// A draft that is dropped needs none of its bytes.
    pub(super) is_draft: bool,
    caller: Arc<Caller>,
    appends: bool,
    pub(super) position: u64,
    /// The outcome of the step under way, whose caller may have given up. The step has a task of
    /// its own, so that it holds nothing while no caller polls. The lock only makes the file `Sync`.
    step: Mutex<Option<BoxFuture<'static, Result<Done, Errno>>>>,
    /// [`File::write_at`] was called since the last step, and may have been given up.
    has_written_at: AtomicBool,
}

impl File {
    pub(super) fn new(open: OwnedFile, caller: Arc<Caller>, appends: bool) -> File {
        File {
            open: Arc::new(open),
            is_writable: true,
            is_draft: false,
            caller,
            appends,
            position: 0,
            step: Mutex::default(),
            has_written_at: AtomicBool::new(false),
        }
    }

    /// Begins a step whose outcome only this file needs.
    fn begin<F: Future<Output = Result<Done, Errno>> + Send + 'static>(
        &mut self,
        step: impl FnOnce(Arc<OwnedFile>) -> F,
    ) {
        let step = self.caller.runs(step(self.open.clone()));
        let open = self.open.clone();
        let step = async move { open.client().logged("read or seek", open.inode, step).await };
        *self.step.get_mut() = Some(Box::pin(self.open.client().detached(step)));
    }

    /// Begins a step that changes the file or writes it back. If the file is dropped, its
    /// filesystem reports an error of that step.
    fn begin_writing<F: Future<Output = Result<(), Errno>> + Send + 'static>(
        &mut self,
        done: Done,
        step: impl FnOnce(Arc<OwnedFile>) -> F,
    ) {
        let step = self.caller.runs(step(self.open.clone()));
        let ended = self.open.clone().begin_step(matches!(done, Done::Changed), step);
        *self.step.get_mut() = Some(Box::pin(async { ended.await.map(|()| done) }));
    }

    /// Ends the step under way; `None` if there is none.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Done>>> {
        if guard!(CANCELLED_WRITE_AT_OVERTAKEN, std::mem::take(self.has_written_at.get_mut())) {
            let open = self.open.clone();
            let own = self.step.get_mut().take();
            *self.step.get_mut() = Some(Box::pin(async move {
                open.connection.changed(open.inode).await;
                // Bytes that a cancelled read has found may be outdated by now.
                match OptionFuture::from(own).await.transpose()? {
                    Some(Done::Moved(position)) => Ok(Done::Moved(position)),
                    _ => Ok(Done::Changed),
                }
            }));
        }
        let Some(step) = self.step.get_mut() else { return Poll::Ready(Ok(None)) };
        let done = ready!(step.as_mut().poll(context));
        *self.step.get_mut() = None;
        if let Ok(Done::Moved(position)) = done {
            self.position = position;
        }
        Poll::Ready(Ok(Some(done?)))
    }

    async fn settle(&mut self) -> io::Result<()> {
        std::future::poll_fn(|context| self.poll_step(context)).await.map(drop)
    }

    /// Reads into the buffer from `offset`, as pread(2) does. Returns the number of bytes read,
    /// which is less than the buffer's length only at the end of the file. The file position does
    /// not change, so tasks can share the file.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
    /// let file = files.open("/records").await?;
    /// let mut first = [0; 512];
    /// let mut tenth = [0; 512];
    /// tokio::try_join!(file.read_at(&mut first, 0), file.read_at(&mut tenth, 9 * 512))?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.reader().read_at(buffer, offset).await
    }

    /// Returns a handle with which other tasks can read the file while its owner calls methods that
    /// need exclusive access.
    pub fn reader(&self) -> FileReader {
        FileReader { open: self.open.clone(), caller: self.caller.clone() }
    }

    /// Writes all of `bytes` at `offset`, as pwrite(2) does: in append mode, the data goes to the
    /// end of the file. The file position does not change, so tasks can share the file. After an
    /// error, some of the data may have been written.
    ///
    /// If the call is cancelled and the write then fails, only
    /// [`Filesystem::sync_all`](super::Filesystem::sync_all) reports the error.
    pub async fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        refuse_if(!self.is_writable, Errno::EBADF)?;
        refuse_if(i64::try_from(offset).is_err(), Errno::EINVAL)?;
        self.open.connection.changed(self.open.inode).await;
        self.has_written_at.store(true, Relaxed);
        let mut at = offset;
        for part in bytes.chunks(shrunk!(PIECE_BYTES, 4096)) {
            if let Some(step) = self.write_or_step(part, at)? {
                self.open.clone().begin_step(true, self.caller.runs(step)).await?;
            }
            at += part.len() as u64;
        }
        Ok(())
    }

    /// Writes if that needs no wait. Otherwise returns the step that does it.
    fn write_or_step(
        &self,
        bytes: &[u8],
        at: u64,
    ) -> Result<Option<impl Future<Output = Result<(), Errno>> + use<>>, Errno> {
        let manner = Manner { appends: self.appends, synchronous: false };
        let open = self.open.clone();
        if self.caller.uid != 0 && !bytes.is_empty() {
            open.client().kill_priv(open.handle);
        }
        if open.client().write_buffered(open.handle, at, bytes, manner).transpose()?.is_some() {
            return Ok(None);
        }
        let bytes = Bytes::copy_from_slice(bytes);
        Ok(Some(
            async move { open.client().write_with(open.handle, at, bytes, manner).await.map(drop) },
        ))
    }

    /// Returns the file's attributes, as fstat(2) does.
    pub async fn metadata(&mut self) -> io::Result<Metadata> {
        self.settle().await?;
        Ok(Metadata(self.open.client().getattr(self.open.inode).await?))
    }

    /// Truncates the file or extends it with zeros, as ftruncate(2) does.
    pub async fn set_len(&mut self, size: u64) -> io::Result<()> {
        self.settle().await?;
        refuse_if(!self.is_writable, Errno::EINVAL)?;
        let set =
            SetAttr { size: Some(size), kill_priv: self.caller.uid != 0, ..SetAttr::default() };
        self.begin_writing(Done::Changed, |open| async move {
            open.client().setattr(open.inode, set).await.map(drop)
        });
        self.settle().await
    }

    /// Makes the file's data and its directory entry durable, as fsync(2) does.
    pub async fn sync_all(&mut self) -> io::Result<()> {
        self.settle().await?;
        self.begin_writing(Done::Flushed, |open| async move {
            let _turn = open.client().turn().await;
            open.client().fsync(open.handle, false).await
        });
        self.settle().await
    }

    /// Closes the file, and reports errors as close(2) does.
    pub async fn close(mut self) -> io::Result<()> {
        let flushed = self.flush().await.map_err(Errno::from);
        self.is_writable = false;

        // The step keeps the error, in case the caller gives up during the release.
        self.begin_writing(Done::Flushed, |open| async move {
            open.client().release(open.handle).await;
            flushed
        });
        self.settle().await
    }
}

impl Drop for File {
    /// Only a flush finds out whether a write-back has failed. Its step keeps the error.
    fn drop(&mut self) {
        if guard!(DROPPED_FILE_HIDES_LOSS, self.is_writable) && !self.is_draft {
            self.begin_writing(Done::Flushed, |open| async move {
                open.connection.changed(open.inode).await;
                open.client().flush(open.handle).await
            });
        }
    }
}

/// A handle that reads an open [`File`] at any offset. It keeps a dropped file open, but fails with
/// EBADF after [`File::close`].
#[derive(Clone)]
pub struct FileReader {
    open: Arc<OwnedFile>,
    caller: Arc<Caller>,
}

impl FileReader {
    /// See [`File::read_at`].
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        refuse_if(i64::try_from(offset).is_err(), Errno::EINVAL)?;
        self.open.connection.changed(self.open.inode).await;
        let mut filled = 0;
        for part in buffer.chunks_mut(shrunk!(PIECE_BYTES, 4096)) {
            let step =
                self.caller.runs(read(self.open.clone(), offset + filled as u64, part.len()));
            let mut rest = ReadBuf::new(part);
            let client = self.open.client();
            let pieces = client.logged("read", self.open.inode, client.detached(step)).await?;
            pieces.iter().for_each(|piece| rest.put_slice(piece));
            filled += rest.filled().len();
            if rest.remaining() > 0 {
                break;
            }
        }
        Ok(filled)
    }
}

impl std::fmt::Debug for FileReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileReader").field("inode", &self.open.inode).finish()
    }
}

async fn read(open: Arc<OwnedFile>, at: u64, len: usize) -> Result<Vec<Bytes>, Errno> {
    // The attributes tell the client whether another one has changed the file.
    open.client().getattr(open.inode).await?;
    open.client().read(open.handle, at, len).await
}

impl AsyncRead for File {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while buffer.remaining() > 0 {
            if let Some(Done::Read(pieces)) = ready!(self.poll_step(context))? {
                for piece in pieces {
                    // A read that was given up may have had a longer buffer.
                    let len = piece.len().min(buffer.remaining());
                    buffer.put_slice(&piece[..len]);
                    self.position += len as u64;
                }
                break;
            }
            let at = self.position;
            let len = buffer.remaining().min(shrunk!(PIECE_BYTES, 4096));
            self.begin(|open| async move { read(open, at, len).await.map(Done::Read) });
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for File {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let bytes = &bytes[..bytes.len().min(shrunk!(PIECE_BYTES, 4096))];
        refuse_if(!self.is_writable, Errno::EBADF)?;
        ready!(self.poll_step(context))?;
        let mut at = self.position;
        if self.appends {
            at = self.open.client().known_attr(self.open.inode).map_or(at, |attr| attr.size);
        }
        if let Some(step) = self.write_or_step(bytes, at)? {
            self.begin_writing(Done::Changed, |_| step);
        }
        self.position = at + bytes.len() as u64;
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !matches!(ready!(self.poll_step(context))?, Some(Done::Flushed)) {
            self.begin_writing(Done::Flushed, |open| async move {
                open.client().flush(open.handle).await
            });
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}

impl AsyncSeek for File {
    fn start_seek(mut self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        refuse_if(self.step.get_mut().is_some(), Errno::EBUSY)?;
        let position = self.position;
        self.begin(|open| async move {
            let (base, distance) = match to {
                SeekFrom::Start(at) => (at, 0),
                SeekFrom::Current(distance) => (position, distance),
                SeekFrom::End(distance) => {
                    (open.client().getattr(open.inode).await?.size, distance)
                }
            };
            let at = base.checked_add_signed(distance).filter(|at| i64::try_from(*at).is_ok());
            at.map(Done::Moved).ok_or(Errno::EINVAL)
        });
        Ok(())
    }

    fn poll_complete(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<u64>> {
        self.poll_step(context).map_ok(|_| self.position)
    }
}

impl std::fmt::Debug for File {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("File")
            .field("inode", &self.open.inode)
            .field("position", &self.position)
            .finish()
    }
}
