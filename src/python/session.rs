//! One session with the cluster, and its calls with paths.

use crate::errors::os_error;
use crate::file::{Access, OpenFile, read_bytes};
use crate::process::{Local, wait, wait_in_drop};
use crate::stat::{Stat, nanoseconds, stat};
use crate::watch::Watcher;
use futures_util::{StreamExt, stream};
use mooseng::fs::{Caller, ConnectOptions, FileReader, Filesystem, OpenOptions};
use mooseng_core::pb::Credential;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::RwLock;

/// Most files that one `read_many` has open.
const READS_AT_ONCE: usize = 64;
/// The umask of calls that create nothing.
const NO_UMASK: u32 = 0;

/// The bytes of a file from a start to an end. As in Python's slices, a negative number counts from
/// the end of the file.
type Slice = (PathBuf, Option<i64>, Option<i64>);

#[pyclass(frozen, module = "mooseng._native")]
pub struct Session {
    files: Local<Filesystem>,
    /// Each close of a file holds this for reading. It may go on after an exception.
    closes: Arc<RwLock<()>>,
    /// A drop must not leave the end of the session to the background, because the process is ending,
    /// or because its exit would lose changes that were answered early.
    ends_in_drop: AtomicBool,
}

impl Drop for Session {
    fn drop(&mut self) {
        if *self.ends_in_drop.get_mut() {
            wait_in_drop(async { self.files.get()?.clone().close().await });
        }
    }
}

/// The public key in the text of a credential file. It stays when the client rewrites the file.
#[pyfunction]
pub fn credential_key(text: &[u8]) -> Option<Vec<u8>> {
    crate::forks::inside(|| Some(Credential::from_text(text).ok()?.key().to_vec()))
}

/// Opens the file of a slice. Also returns the slice's offset and length.
async fn open_slice(
    files: &Filesystem,
    (path, start, end): &Slice,
) -> io::Result<(FileReader, u64, usize)> {
    let mut file = files.open(path).await?;
    let size = file.metadata().await?.len();
    let place = |at: i64| u64::try_from(at).unwrap_or(size.saturating_add_signed(at)).min(size);
    let offset = start.map_or(0, place);
    let len = end.map_or(size, place).saturating_sub(offset);
    Ok((file.reader(), offset, len.try_into().unwrap_or(usize::MAX)))
}

async fn read_slice(files: &Filesystem, slice: Slice) -> io::Result<Vec<u8>> {
    let (file, offset, len) = open_slice(files, &slice).await?;
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(len)?;
    bytes.resize(len, 0);
    let filled = file.read_at(&mut bytes, offset).await?;
    bytes.truncate(filled);
    Ok(bytes)
}

/// Succeeds also if the caller may not make this change.
fn unless_refused(outcome: io::Result<()>) -> io::Result<()> {
    let refusals = [libc::EPERM, libc::EACCES, libc::EOPNOTSUPP, libc::ENODATA];
    match outcome {
        Err(error) if error.raw_os_error().is_some_and(|it| refusals.contains(&it)) => Ok(()),
        outcome => outcome,
    }
}

/// Copies the times and the mode, and the owner, group and extended attributes that the target accepts.
async fn copy_attributes(files: &Filesystem, from: &Path, to: &Path) -> io::Result<()> {
    let found = files.metadata(from).await?;
    unless_refused(files.chown(to, None, Some(found.gid())).await)?;
    unless_refused(files.chown(to, Some(found.uid()), None).await)?;

    for name in files.xattr_names(from).await? {
        let copied = async { files.set_xattr(to, &name, files.xattr(from, &name).await?).await };
        unless_refused(copied.await)?;
    }
    files.set_times(to, Some(found.accessed()), Some(found.modified())).await?;

    // A program must not come to run with the rights of another user or group.
    let copy = files.metadata(to).await?;
    let is_foreign = found.is_file() && (copy.uid(), copy.gid()) != (found.uid(), found.gid());
    let dropped = if is_foreign { libc::S_ISUID | libc::S_ISGID } else { 0 };
    files.set_permissions(to, Permissions::from_mode(found.permissions().mode() & !dropped)).await
}

impl Session {
    /// Makes a call as the user that the process is now. An error names the paths.
    fn call<const N: usize, T: Send + 'static, F: Future<Output = io::Result<T>> + Send>(
        &self,
        py: Python<'_>,
        paths: [PathBuf; N],
        umask: u32,
        call: impl FnOnce(Filesystem, [PathBuf; N]) -> F + Send + 'static,
    ) -> PyResult<T> {
        let files = self.files.get()?.clone();
        let owned = paths.clone();
        wait(py, &paths.each_ref().map(PathBuf::as_path), async move {
            call(files.as_caller(Caller::current()?.umask(umask)), owned).await
        })
    }
}

#[pymethods]
impl Session {
    #[new]
    fn new(
        py: Python<'_>,
        credential: PathBuf,
        cache_bytes: usize,
        cached_inodes: usize,
        leases: bool,
    ) -> PyResult<Session> {
        let options = ConnectOptions::new().cache_bytes(cache_bytes).cached_inodes(cached_inodes);
        // These errors name the credential themselves.
        let files = wait(py, &[], Filesystem::connect_with(credential, options.leases(leases)))?;
        let ends_in_drop = AtomicBool::new(leases);
        Ok(Session { files: Local::new(files)?, closes: Arc::default(), ends_in_drop })
    }

    fn is_inherited(&self) -> bool {
        self.files.is_inherited()
    }

    /// `mode` has the letters of Python's `open`.
    fn open(&self, py: Python<'_>, path: PathBuf, mode: &str, umask: u32) -> PyResult<OpenFile> {
        let has = |letters: &str| mode.contains(|letter| letters.contains(letter));
        let options = OpenOptions::new().read(has("r+")).write(has("wxa+")).append(has("a"));
        let options = options.create(has("wa")).truncate(has("w")).create_new(has("x"));
        let access = match (has("a"), has("wx+")) {
            (true, _) => Access::Append,
            (false, true) => Access::Write,
            (false, false) => Access::Read,
        };

        let file = self.call(py, [path.clone()], umask, async move |files, [path]| {
            files.open_with(path, options).await
        })?;
        Ok(OpenFile::new(file, path, access, self.closes.clone())?)
    }

    fn draft(&self, py: Python<'_>, path: PathBuf, umask: u32) -> PyResult<OpenFile> {
        let (file, files) = self.call(py, [path.clone()], umask, async |files, [path]| {
            Ok((files.create_draft(path).await?, files))
        })?;
        Ok(OpenFile::new(file, path, Access::Draft(files), self.closes.clone())?)
    }

    fn read<'py>(&self, py: Python<'py>, slice: Slice) -> PyResult<Bound<'py, PyBytes>> {
        let (path, start, end) = slice;
        let (file, offset, len) =
            self.call(py, [path.clone()], NO_UMASK, async move |files, [path]| {
                open_slice(&files, &(path, start, end)).await
            })?;
        read_bytes(py, Local::new(file)?, len, offset, &path)
    }

    /// For each slice its bytes, or the exception.
    fn read_many(&self, py: Python<'_>, slices: Vec<Slice>) -> PyResult<Vec<Py<PyAny>>> {
        let wanted = slices.clone();
        let all = self.call(py, [], NO_UMASK, async |files, []| {
            let reads = stream::iter(wanted).map(|slice| read_slice(&files, slice));
            Ok(reads.buffered(READS_AT_ONCE).collect::<Vec<_>>().await)
        })?;

        let object = |(read, slice): (io::Result<Vec<u8>>, &Slice)| match read {
            Ok(bytes) => PyBytes::new(py, &bytes).into_any().unbind(),
            Err(error) => os_error(&error, &[&slice.0]).into_value(py).into_any(),
        };
        Ok(all.into_iter().zip(&slices).map(object).collect())
    }

    fn stat(&self, py: Python<'_>, path: PathBuf) -> PyResult<Stat> {
        self.call(py, [path], NO_UMASK, async |files, [path]| {
            Ok(stat(&files.metadata(path).await?))
        })
    }

    fn lstat(&self, py: Python<'_>, path: PathBuf) -> PyResult<Stat> {
        self.call(py, [path], NO_UMASK, async |files, [path]| {
            Ok(stat(&files.symlink_metadata(path).await?))
        })
    }

    /// The time of birth in nanoseconds, or for a file without one its ctime.
    fn created(&self, py: Python<'_>, path: PathBuf) -> PyResult<i128> {
        let found =
            self.call(py, [path], NO_UMASK, async |files, [path]| files.metadata(path).await)?;
        Ok(nanoseconds(found.created().unwrap_or(found.changed())))
    }

    fn entries(&self, py: Python<'_>, path: PathBuf) -> PyResult<Vec<(OsString, Stat)>> {
        self.call(py, [path], NO_UMASK, async |files, [path]| {
            let mut listing = files.read_dir(path).await?;
            let mut all = Vec::new();
            while let Some(entry) = listing.next_entry().await? {
                all.push((entry.file_name().to_owned(), stat(&entry.metadata()?)));
            }
            Ok(all)
        })
    }

    fn names(&self, py: Python<'_>, path: PathBuf) -> PyResult<Vec<OsString>> {
        self.call(py, [path], NO_UMASK, async |files, [path]| {
            let mut listing = files.read_dir(path).await?;
            let mut all = Vec::new();
            while let Some(entry) = listing.next_entry().await? {
                all.push(entry.file_name().to_owned());
            }
            Ok(all)
        })
    }

    fn readlink(&self, py: Python<'_>, path: PathBuf) -> PyResult<OsString> {
        self.call(py, [path], NO_UMASK, async |files, [path]| {
            Ok(files.read_link(path).await?.into())
        })
    }

    fn mkdir(&self, py: Python<'_>, path: PathBuf, umask: u32) -> PyResult<()> {
        self.call(py, [path], umask, async |files, [path]| files.create_dir(path).await)
    }

    fn makedirs(&self, py: Python<'_>, path: PathBuf, umask: u32) -> PyResult<()> {
        self.call(py, [path], umask, async |files, [path]| files.create_dir_all(path).await)
    }

    fn remove(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.call(py, [path], NO_UMASK, async |files, [path]| files.remove_file(path).await)
    }

    fn rmdir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.call(py, [path], NO_UMASK, async |files, [path]| files.remove_dir(path).await)
    }

    fn rmtree(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        self.call(py, [path], NO_UMASK, async |files, [path]| files.remove_dir_all(path).await)
    }

    fn rename(&self, py: Python<'_>, from: PathBuf, to: PathBuf) -> PyResult<()> {
        self.call(py, [from, to], NO_UMASK, async |files, [from, to]| files.rename(from, to).await)
    }

    fn copy(&self, py: Python<'_>, from: PathBuf, to: PathBuf, umask: u32) -> PyResult<u64> {
        self.call(py, [from, to], umask, async |files, [from, to]| files.copy(from, to).await)
    }

    fn copystat(&self, py: Python<'_>, from: PathBuf, to: PathBuf) -> PyResult<()> {
        self.call(py, [from, to], NO_UMASK, async |files, [from, to]| {
            copy_attributes(&files, &from, &to).await
        })
    }

    fn symlink(&self, py: Python<'_>, target: PathBuf, link: PathBuf) -> PyResult<()> {
        self.call(py, [target, link], NO_UMASK, async |files, [target, link]| {
            files.symlink(target, link).await
        })
    }

    fn link(&self, py: Python<'_>, original: PathBuf, link: PathBuf) -> PyResult<()> {
        self.call(py, [original, link], NO_UMASK, async |files, [original, link]| {
            files.hard_link(original, link).await
        })
    }

    fn chmod(&self, py: Python<'_>, path: PathBuf, mode: u32) -> PyResult<()> {
        self.call(py, [path], NO_UMASK, async move |files, [path]| {
            files.set_permissions(path, Permissions::from_mode(mode)).await
        })
    }

    /// Sets atime and mtime to the present.
    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "never simulated")]
    fn touch(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let now = Some(std::time::SystemTime::now());
        self.call(py, [path], NO_UMASK, async move |files, [path]| {
            files.set_times(path, now, now).await
        })
    }

    fn watch(&self, py: Python<'_>, path: PathBuf, cursor: String) -> PyResult<Watcher> {
        let watch = self.call(py, [path.clone()], NO_UMASK, async move |files, [path]| {
            files.watch(path, cursor.parse()?).await
        })?;
        Ok(Watcher::new(watch, path)?)
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        let closes = self.closes.clone();
        self.call(py, [], NO_UMASK, async move |files, []| {
            drop(closes.write().await);
            files.sync_all().await
        })
    }

    /// Makes all changes durable, and lets the drop of this object end the session.
    fn prepare_exit(&self, py: Python<'_>) -> PyResult<()> {
        self.ends_in_drop.store(true, Relaxed);
        self.sync(py)
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.ends_in_drop.store(false, Relaxed);
        let closes = self.closes.clone();
        self.call(py, [], NO_UMASK, async move |files, []| {
            drop(closes.write().await);
            files.close().await
        })
    }
}
