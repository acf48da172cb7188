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

/// A position in the change feed at which a [`Watch`] starts. An application can save it as text
/// and parse it after a restart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cursor(Start);

impl Cursor {
    /// Starts with the next change.
    pub const NOW: Cursor = Cursor(Start::Now);
    /// Starts with the oldest change in the change feed.
    pub const OLDEST: Cursor = Cursor(Start::Oldest);
}

impl fmt::Display for Cursor {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(to)
    }
}

impl std::str::FromStr for Cursor {
    type Err = io::Error;

    /// Fails with EINVAL if the text is not a valid cursor.
    fn from_str(text: &str) -> io::Result<Cursor> {
        Ok(Cursor(Start::parse(text.trim()).ok_or(Errno::EINVAL)?))
    }
}

/// The type of a change. It is displayed as its name in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeKind {
    /// Some changes before the next one are missing, so the application must rescan the whole
    /// directory.
    Gap,
    /// An entry was created, or an S3 object was uploaded.
    Create,
    /// An entry was removed.
    Remove,
    /// An entry was renamed from the old path, replacing any entry at the new path.
    Rename,
    /// The files at the two paths were swapped.
    Exchange,
    /// The contents or the size of a file changed.
    Write,
    /// A file was closed after writing, and its data is visible to every client.
    Close,
    /// The mode, owner, times or extended attributes changed.
    Attrib,
}

impl fmt::Display for ChangeKind {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A change under the directory of a [`Watch`].
#[derive(Clone, Debug)]
pub struct Change {
    found: pb::FeedChange,
    cursor: Cursor,
}

impl Change {
    /// The type of the change. A type added in a later release is reported as a gap.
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

    /// The path at the time of the change, relative to the watched directory; empty for that
    /// directory itself. `None` for a gap, and for an entry that was moved out of the directory.
    pub fn path(&self) -> Option<&Path> {
        self.found.path.as_deref().map(|path| OsStr::from_bytes(path).as_ref())
    }

    /// The path before a rename or exchange, if it was inside the watched directory.
    pub fn old_path(&self) -> Option<&Path> {
        self.found.old_path.as_deref().map(|path| OsStr::from_bytes(path).as_ref())
    }

    /// The time of the change, in nanoseconds since the Unix epoch.
    pub fn time_ns(&self) -> u64 {
        self.found.time_ns
    }

    /// The user whose process made the change, or `None` if the client did not report it.
    pub fn user(&self) -> Option<u32> {
        self.found.user
    }

    /// The host of the client (mount, S3 gateway or application) that made the change.
    pub fn host(&self) -> &str {
        &self.found.host
    }

    /// The inode number; 0 for a gap.
    pub fn ino(&self) -> u64 {
        self.found.inode
    }

    /// The file type; `None` for a gap.
    pub fn file_type(&self) -> Option<FileType> {
        (self.found.inode != 0).then(|| type_of(self.found.file()))
    }

    /// The file's size in bytes after the change.
    pub fn size(&self) -> u64 {
        self.found.size
    }

    /// A cursor that resumes the watch right after this change.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }
}

/// The changes that any client makes under a directory, each delivered once and in the order in
/// which they took effect. The watch follows the directory across renames, and ends when the
/// directory is removed.
///
/// A watch is a [`Stream`]. After an error such as EIO, it resumes where it left off.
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
    /// Starts watching a directory. Fails with ENODATA unless its volume has a change feed
    /// (`mooseng feed DIR on`), with EPERM unless the caller is root and the export allows root,
    /// and with EBUSY while the cluster's first change feed is being prepared.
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
    /// Waits for the next change. Returns `None` once the directory has been removed. Cancelling
    /// the call loses no changes.
    pub async fn next_change(&mut self) -> io::Result<Option<Change>> {
        self.next().await.transpose()
    }

    /// Returns a cursor that resumes at the change that this watch would return next. It also
    /// advances when only other directories change, so save it periodically even if no changes
    /// arrive.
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
