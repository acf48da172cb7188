//! Opens files, and reads, writes and copies whole ones.

use super::{File, Filesystem};
use mooseng_client::{Attempt, NewFile};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::posix::rights::{READ, SEARCH, WRITE};
use std::io;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Options for [`Filesystem::open_with`]. They have the same meaning as in `std::fs`.
///
/// # Examples
///
/// Processes on several machines can append to the same log:
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// use mooseng::fs::OpenOptions;
/// use tokio::io::AsyncWriteExt;
///
/// let options = OpenOptions::new().append(true).create(true).mode(0o640);
/// let mut log = files.open_with("/events.log", options).await?;
/// log.write_all(b"started\n").await?;
/// log.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    read: bool,
    write: bool,
    append: bool,
    truncate: bool,
    create: bool,
    create_new: bool,
    mode: u32,
}

impl Default for OpenOptions {
    fn default() -> OpenOptions {
        let [read, write, append, truncate, create, create_new] = [false; 6];
        OpenOptions { read, write, append, truncate, create, create_new, mode: 0o666 }
    }
}

impl OpenOptions {
    /// Returns options with every flag off.
    pub fn new() -> OpenOptions {
        OpenOptions::default()
    }

    /// Opens the file for reading.
    pub fn read(self, read: bool) -> OpenOptions {
        OpenOptions { read, ..self }
    }

    /// Opens the file for writing.
    pub fn write(self, write: bool) -> OpenOptions {
        OpenOptions { write, ..self }
    }

    /// Appends every write to the end of the file, even with concurrent writers on other machines.
    pub fn append(self, append: bool) -> OpenOptions {
        OpenOptions { append, ..self }
    }

    /// Truncates the file to zero length if it exists.
    pub fn truncate(self, truncate: bool) -> OpenOptions {
        OpenOptions { truncate, ..self }
    }

    /// Creates the file if it does not exist.
    pub fn create(self, create: bool) -> OpenOptions {
        OpenOptions { create, ..self }
    }

    /// Creates the file, which must not exist. If several clients try concurrently, one succeeds
    /// and the others get EEXIST.
    pub fn create_new(self, create_new: bool) -> OpenOptions {
        OpenOptions { create_new, ..self }
    }

    /// Sets the mode of a new file, before the umask is applied; 0o666 by default.
    pub fn mode(self, mode: u32) -> OpenOptions {
        OpenOptions { mode, ..self }
    }

    /// The flags of open(2) for the client, and the permissions that they need.
    fn access(self) -> Result<(i32, u32), Errno> {
        let append = if self.append { libc::O_APPEND } else { 0 };
        refuse_if(self.append && self.truncate && !self.create_new, Errno::EINVAL)?;
        match (self.read, self.write || self.append) {
            (true, true) => Ok((libc::O_RDWR | append, READ | WRITE)),
            (false, true) => Ok((libc::O_WRONLY | append, WRITE)),
            (true, false) if !(self.truncate || self.create || self.create_new) => {
                Ok((libc::O_RDONLY, READ))
            }
            _ => Err(Errno::EINVAL),
        }
    }
}

impl Filesystem {
    /// Opens a regular file, as open(2) does. Fails with EISDIR for a directory, ENXIO for a
    /// device, FIFO or socket, and EINVAL for conflicting options.
    pub async fn open_with(
        &self,
        path: impl AsRef<Path>,
        options: OpenOptions,
    ) -> io::Result<File> {
        let path = path.as_ref();
        self.call("open", path, || self.try_open(path, options)).await
    }

    async fn try_open(&self, path: &Path, options: OpenOptions) -> Result<File, Errno> {
        let (flags, wanted) = options.access()?;
        let client = self.client();
        let caller = &self.caller;
        let end = self.walk(path, !options.create_new).await?;
        let creates = options.create || options.create_new;
        let file = |inode, handle| {
            File::new(self.connection.opened(inode, handle), caller.clone(), options.append)
        };
        refuse_if(creates && end.has_slash && end.is_entry(), Errno::EISDIR)?;
        if creates && end.attr.is_none() {
            self.may(&end.dir, WRITE | SEARCH).await?;
            let mode = caller.mode_in(&end.dir, options.mode);
            let flags = flags | libc::O_EXCL;
            let new = NewFile { mode, uid: caller.uid, gid: caller.gid(), flags };
            return match client.create(end.parent(), &end.name, new).await {
                // Another client has just made the file, whose permissions the next attempt checks.
                Err(Errno::EEXIST) if !options.create_new => Err(Errno::ESTALE),
                made => made.map(|(attr, handle)| file(attr.inode, handle)),
            };
        }
        refuse_if(options.create_new, Errno::EEXIST)?;
        let attr = end.found()?;
        let is_dir = attr.kind() == FileKind::Directory;
        refuse_if(is_dir && wanted != READ, Errno::EISDIR)?;
        self.may(&attr, wanted).await?;
        refuse_if(
            attr.kind() != FileKind::Regular,
            if is_dir { Errno::EISDIR } else { Errno::ENXIO },
        )?;
        let mut file = file(
            attr.inode,
            client.open_by_path(InodeId(attr.inode), flags, Attempt::First).await?,
        );
        file.is_writable = wanted != READ;
        if options.truncate {
            file.set_len(0).await?;
        }
        Ok(file)
    }

    /// Opens a file for reading.
    pub async fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_with(path, OpenOptions::new().read(true)).await
    }

    /// Opens a file for writing, creating or truncating it.
    pub async fn create(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_with(path, OpenOptions::new().write(true).create(true).truncate(true)).await
    }

    /// Reads a whole file.
    pub async fn read(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let mut file = self.open(path).await?;
        let mut all = Vec::new();
        all.try_reserve_exact(file.metadata().await?.len().try_into().unwrap_or(usize::MAX))?;
        file.read_to_end(&mut all).await.map(|_| all)
    }

    /// Reads a whole file as text. Fails with `InvalidData` if it is not valid UTF-8.
    pub async fn read_to_string(&self, path: impl AsRef<Path>) -> io::Result<String> {
        String::from_utf8(self.read(path).await?)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Writes `bytes` as the entire contents of a file. Other clients see the data once the call
    /// returns, and [`Filesystem::sync_all`] makes it durable.
    pub async fn write(&self, path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        let mut file = self.create(path).await?;
        file.write_all(bytes.as_ref()).await?;
        file.close().await
    }

    /// Copies the contents of `from` to `to`, and returns the length. A new file gets the mode of
    /// `from` minus the umask. Within the same volume and storage class, the two files share their
    /// data. Fails with EINVAL if both paths refer to the same file.
    pub async fn copy(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<u64> {
        let to = to.as_ref();
        let mut source = self.open(from).await?;
        let attr = source.metadata().await?.0;
        let mut target = self
            .open_with(to, OpenOptions::new().write(true).create(true).mode(attr.mode & 0o777))
            .await?;
        refuse_if(target.open.inode == source.open.inode, Errno::EINVAL)?;
        target.set_len(0).await?;
        let copied =
            self.call("copy", to, || target.open.copy_from(&source.open, 0..attr.size, 0)).await?;
        target.close().await.map(|()| copied)
    }
}
