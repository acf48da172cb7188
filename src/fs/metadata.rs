//! Reads attributes and directories.
#![expect(
    clippy::disallowed_types,
    reason = "the public interface has the times of std, and reads no clock"
)]

use super::Filesystem;
use mooseng_client::{ListedEntry, OpenDir};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::posix::rights::{READ, SEARCH};
use mooseng_core::shrunk;
use std::ffi::OsStr;
use std::fs::Permissions;
use std::io;
use std::os::unix::{ffi::OsStrExt, fs::PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Entries that a listing asks for at a time.
const PAGE_ENTRIES: usize = 1024;

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum FileType {
    File,
    Dir,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

pub(super) fn type_of(kind: FileKind) -> FileType {
    match kind {
        FileKind::Regular | FileKind::Unspecified => FileType::File,
        FileKind::Directory => FileType::Dir,
        FileKind::Symlink => FileType::Symlink,
        FileKind::Fifo => FileType::Fifo,
        FileKind::Socket => FileType::Socket,
        FileKind::CharDevice => FileType::CharDevice,
        FileKind::BlockDevice => FileType::BlockDevice,
    }
}

fn time(ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(ns.unsigned_abs());
    if ns < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

/// The attributes of a file.
///
/// # Examples
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// let found = files.metadata("/reports/today").await?;
/// if found.is_file() {
///     println!("{} bytes of user {}", found.len(), found.uid());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Metadata(pub(super) Attr);

#[expect(clippy::len_without_is_empty, reason = "as in std::fs")]
impl Metadata {
    /// The file type.
    pub fn file_type(&self) -> FileType {
        type_of(self.0.kind())
    }

    /// Whether it is a regular file.
    pub fn is_file(&self) -> bool {
        self.file_type() == FileType::File
    }

    /// Whether it is a directory.
    pub fn is_dir(&self) -> bool {
        self.file_type() == FileType::Dir
    }

    /// Whether it is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.file_type() == FileType::Symlink
    }

    /// The size in bytes.
    pub fn len(&self) -> u64 {
        self.0.size
    }

    /// The mode, without the file type bits.
    pub fn permissions(&self) -> Permissions {
        Permissions::from_mode(self.0.mode)
    }

    /// The inode number. It is never reused for another file, except in snapshots.
    pub fn ino(&self) -> u64 {
        self.0.inode
    }

    /// The number of hard links.
    pub fn nlink(&self) -> u64 {
        self.0.nlink.into()
    }

    /// The owner's user ID.
    pub fn uid(&self) -> u32 {
        self.0.uid
    }

    /// The group ID.
    pub fn gid(&self) -> u32 {
        self.0.gid
    }

    /// The access time, as set at creation or explicitly afterwards. Reads do not update it.
    pub fn accessed(&self) -> SystemTime {
        time(self.0.atime_ns)
    }

    /// The time when the contents were last modified (mtime).
    pub fn modified(&self) -> SystemTime {
        time(self.0.mtime_ns)
    }

    /// The time when the contents, attributes or links last changed (ctime).
    pub fn changed(&self) -> SystemTime {
        time(self.0.ctime_ns)
    }

    /// The creation time, or `None` if the file was created before version 0.3.0.
    pub fn created(&self) -> Option<SystemTime> {
        (self.0.btime_ns != 0).then(|| time(self.0.btime_ns))
    }
}

/// A directory entry.
#[derive(Clone, Debug)]
pub struct DirEntry {
    path: PathBuf,
    listed: ListedEntry,
}

impl DirEntry {
    /// The directory's path joined with the entry's name.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The entry's name, without the directory.
    pub fn file_name(&self) -> &OsStr {
        OsStr::from_bytes(&self.listed.name)
    }

    /// The file type. Symbolic links are not followed.
    pub fn file_type(&self) -> FileType {
        type_of(self.listed.kind)
    }

    /// Returns the attributes that were fetched with the listing. Fails with EACCES if the caller
    /// has no search permission on the directory.
    pub fn metadata(&self) -> io::Result<Metadata> {
        Ok(Metadata(self.listed.attr.ok_or(Errno::EACCES)?))
    }
}

/// The entries of a directory, excluding `.` and `..`, in no particular order. An entry that exists
/// throughout the listing is returned exactly once.
///
/// # Examples
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// let mut entries = files.read_dir("/reports").await?;
/// while let Some(entry) = entries.next_entry().await? {
///     println!("{}: {} bytes", entry.path().display(), entry.metadata()?.len());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ReadDir {
    files: Filesystem,
    path: PathBuf,
    pub(super) attr: Attr,
    dir: OpenDir,
    with_attrs: bool,
    page: std::vec::IntoIter<ListedEntry>,
    offset: u64,
}

impl ReadDir {
    /// Returns the next entry, or `None` at the end.
    pub async fn next_entry(&mut self) -> io::Result<Option<DirEntry>> {
        loop {
            if let Some(listed) = self.page.find(|entry| entry.name != "." && entry.name != "..") {
                return Ok(Some(DirEntry {
                    path: self.path.join(OsStr::from_bytes(&listed.name)),
                    listed,
                }));
            }
            let ReadDir { files, dir, offset, with_attrs, .. } = &*self;
            let page = files
                .call("read_dir", &self.path, || {
                    files.client().list(dir, *offset, shrunk!(PAGE_ENTRIES, 1), *with_attrs)
                })
                .await?;
            let Some(last) = page.last() else { return Ok(None) };
            self.offset = last.offset;
            self.page = page.into_iter();
        }
    }
}

impl Filesystem {
    /// Returns the attributes of a path, as stat(2) does.
    pub async fn metadata(&self, path: impl AsRef<Path>) -> io::Result<Metadata> {
        let path = path.as_ref();
        self.call("metadata", path, || self.find(path, true)).await.map(Metadata)
    }

    /// Returns the attributes of a path without following a final symbolic link, as lstat(2) does.
    pub async fn symlink_metadata(&self, path: impl AsRef<Path>) -> io::Result<Metadata> {
        let path = path.as_ref();
        self.call("symlink_metadata", path, || self.find(path, false)).await.map(Metadata)
    }

    /// Returns whether the path exists. Fails if that cannot be determined.
    pub async fn try_exists(&self, path: impl AsRef<Path>) -> io::Result<bool> {
        match self.metadata(path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Returns the target of a symbolic link, as readlink(2) does.
    pub async fn read_link(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let path = path.as_ref();
        let target = self.call("read_link", path, || async {
            self.client().readlink(InodeId(self.find(path, false).await?.inode)).await
        });
        Ok(OsStr::from_bytes(&target.await?).into())
    }

    /// Opens a directory, as opendir(3) does.
    pub async fn read_dir(&self, path: impl AsRef<Path>) -> io::Result<ReadDir> {
        let path = path.as_ref();
        self.call("read_dir", path, || async {
            self.open_dir(self.find(path, true).await?, path).await
        })
        .await
    }

    pub(super) async fn open_dir(&self, attr: Attr, path: &Path) -> Result<ReadDir, Errno> {
        refuse_if(attr.kind() != FileKind::Directory, Errno::ENOTDIR)?;
        self.may(&attr, READ).await?;
        let dir = self.client().open_dir(InodeId(attr.inode)).await?;
        let with_attrs = self.may(&attr, SEARCH).await.is_ok();
        Ok(ReadDir {
            files: self.clone(),
            path: path.to_owned(),
            attr,
            dir,
            with_attrs,
            page: Default::default(),
            offset: 0,
        })
    }
}
