//! The changes below a directory, from the feed of its volume.

use super::metadata::type_of;
use super::{FileType, Filesystem};
use futures_util::{Stream, StreamExt};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb;
use mooseng_core::posix::feed::Start;
use mooseng_core::seam::{BoxFuture, Mutex};
use std::collections::VecDeque;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{fmt, io};

/// Where a [`Watch`] begins. A program stores it as text, and parses that after its restart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cursor(Start);

impl Cursor {
    /// The watch begins with the next change.
    pub const NOW: Cursor = Cursor(Start::Now);
    /// The watch begins with the oldest change that the feed has.
    pub const OLDEST: Cursor = Cursor(Start::Oldest);
}

impl fmt::Display for Cursor {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(to)
    }
}

impl std::str::FromStr for Cursor {
    type Err = io::Error;

    /// EINVAL if the text is not that of a cursor.
    fn from_str(text: &str) -> io::Result<Cursor> {
        Ok(Cursor(Start::parse(text.trim()).ok_or(Errno::EINVAL)?))
    }
}

/// What has happened. Its text is its name in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// Changes are missing before the next one, so the reader must look at the whole directory.
    Gap,
    /// A name was made, or an object of S3 was put.
    Create,
    /// A name was removed.
    Remove,
    /// A name has moved from the old path, and has replaced what had the new one.
    Rename,
    /// The two paths have exchanged their files.
    Exchange,
    /// The content or the size of a file has changed.
    Write,
    /// A written file was closed, and every client finds its bytes.
    Close,
    /// Mode, owner, times or extended attributes have changed.
    Attrib,
}

impl fmt::Display for ChangeKind {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// One change below the directory of a [`Watch`].
#[derive(Clone, Debug)]
pub struct Change {
    found: pb::FeedChange,
    cursor: Cursor,
}

impl Change {
    /// What has happened. A kind of a later release counts as a gap.
    pub fn kind(&self) -> ChangeKind {
        match self.found.kind() {
            pb::ChangeKind::Gap => ChangeKind::Gap,
            pb::ChangeKind::Create => ChangeKind::Create,
            pb::ChangeKind::Remove => ChangeKind::Remove,
            pb::ChangeKind::Rename => ChangeKind::Rename,
            pb::ChangeKind::Exchange => ChangeKind::Exchange,
            pb::ChangeKind::Write => ChangeKind::Write,
            pb::ChangeKind::Close => ChangeKind::Close,
            pb::ChangeKind::Attrib => ChangeKind::Attrib,
        }
    }

    /// The path at that time, from the watched directory on. It is empty for that directory itself.
    /// `None` for a gap, and for a name that has moved out of the directory.
    pub fn path(&self) -> Option<&Path> {
        self.found.path.as_deref().map(|path| OsStr::from_bytes(path).as_ref())
    }

    /// The path before a rename or exchange, if it lay in the watched directory.
    pub fn old_path(&self) -> Option<&Path> {
        self.found.old_path.as_deref().map(|path| OsStr::from_bytes(path).as_ref())
    }

    /// When it has happened, nanoseconds since 1970.
    pub fn time_ns(&self) -> u64 {
        self.found.time_ns
    }

    /// The user whose program has made it; `None` if its mount has not said that.
    pub fn user(&self) -> Option<u32> {
        self.found.user
    }

    /// The machine of that mount, gateway or program.
    pub fn host(&self) -> &str {
        &self.found.host
    }

    /// The number of the inode; 0 for a gap.
    pub fn ino(&self) -> u64 {
        self.found.inode
    }

    /// The type of that inode; `None` for a gap.
    pub fn file_type(&self) -> Option<FileType> {
        (self.found.inode != 0).then(|| type_of(self.found.file()))
    }

    /// Its size after the change, bytes.
    pub fn size(&self) -> u64 {
        self.found.size
    }

    /// A watch from this cursor begins with the next change.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }
}

/// The changes below a directory from all clients, each once and in the order in which they took
/// effect. It follows the directory through renames, and ends after its removal.
///
/// A watch is a [`Stream`]. After an error such as EIO it goes on where it was.
///
/// # Examples
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// use mooseng::fs::{ChangeKind, Cursor};
///
/// let mut watch = files.watch("/incoming", Cursor::NOW).await?;
/// while let Some(change) = watch.next_change().await? {
///     if let (ChangeKind::Close, Some(path)) = (change.kind(), change.path()) {
///         println!("{} is ready, with {} bytes", path.display(), change.size());
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct Watch {
    files: Filesystem,
    dir: InodeId,
    /// After the last change that the caller has got, and after the last one of `page`.
    cursor: Cursor,
    next: Cursor,
    page: VecDeque<Change>,
    /// The lock only makes the watch `Sync`.
    reading: Mutex<Option<BoxFuture<'static, Result<pb::FeedReply, Errno>>>>,
}

impl Filesystem {
    /// Begins to watch a directory. Its volume needs a feed (`mooseng feed DIR on`), or the call fails
    /// with ENODATA. EPERM unless the caller is root, and the export allows root. EBUSY while the first
    /// feed of a cluster is being prepared.
    pub async fn watch(&self, path: impl AsRef<Path>, from: Cursor) -> io::Result<Watch> {
        let path = path.as_ref();
        let dir = InodeId(self.call("watch", path, || self.find(path, true)).await?.inode);
        let mut watch = Watch {
            files: self.clone(),
            dir,
            cursor: from,
            next: from,
            page: VecDeque::new(),
            reading: Mutex::default(),
        };
        let first = watch.read().await?;
        watch.receive(first);
        Ok(watch)
    }
}

impl Watch {
    /// Waits for the next change; `None` after the removal of the directory. A call that is cancelled
    /// loses no change.
    pub async fn next_change(&mut self) -> io::Result<Option<Change>> {
        self.next().await.transpose()
    }

    /// A watch from this cursor begins with the change that this one returns next. It moves on while
    /// only other directories change, so store it now and then even if no change comes.
    pub fn cursor(&self) -> Cursor {
        if self.page.is_empty() { self.next } else { self.cursor }
    }

    /// The inode number of the watched directory.
    pub fn ino(&self) -> u64 {
        self.dir.get()
    }

    fn read(&self) -> BoxFuture<'static, Result<pb::FeedReply, Errno>> {
        let client = self.files.connection.client.clone();
        let dir = self.dir;
        let Cursor(start) = self.next;
        let read = self.files.caller.runs(async move { client.read_feed(dir, start).await });
        // The call holds nothing while no caller polls the watch.
        Box::pin(self.files.client().detached(read))
    }

    fn receive(&mut self, reply: pb::FeedReply) {
        let next = reply.next.unwrap_or_default();
        let at = |serial| Cursor(Start::After(pb::FeedCursor { serial, ..next }));
        self.cursor = std::mem::replace(&mut self.next, at(next.serial));
        let change = |found: pb::FeedChange| Change { cursor: at(found.next_serial), found };
        self.page.extend(reply.changes.into_iter().map(change));
    }
}

impl Stream for Watch {
    type Item = io::Result<Change>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(change) = self.page.pop_front() {
                self.cursor = change.cursor;
                return Poll::Ready(Some(Ok(change)));
            }
            let begun = self.reading.get_mut().take().unwrap_or_else(|| self.read());
            let outcome = ready!(self.reading.get_mut().insert(begun).as_mut().poll(context));
            *self.reading.get_mut() = None;
            match outcome {
                Ok(reply) => self.receive(reply),
                Err(Errno::ENOENT) => return Poll::Ready(None),
                Err(errno) => return Poll::Ready(Some(Err(errno.into()))),
            }
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.debug_struct("Watch").field("dir", &self.dir).field("cursor", &self.cursor()).finish()
    }
}
