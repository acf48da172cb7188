//! One session with the cluster, and its calls with paths.

use crate::errors::os_error;
use crate::file::OpenFile;
use crate::process::{Local, wait, wait_in_drop};
use crate::stat::{Stat, stat};
use crate::watch::Watcher;
use futures_util::{StreamExt, stream};
use mooseng::fs::{Caller, ConnectOptions, File, Filesystem, OpenOptions};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Most files that one `read_many` has open.
const READS_AT_ONCE: usize = 64;

/// The bytes of a file from a start to an end. As in Python's slices, a negative number counts from
/// the end of the file.
type Slice = (PathBuf, Option<i64>, Option<i64>);

#[pyclass(frozen, module = "mooseng._native")]
pub struct Session {
    files: Local<Filesystem>,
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

impl Session {
    /// Opens the file of a slice. Also returns the slice's offset and length.
    async fn open_slice(&self, (path, start, end): &Slice) -> io::Result<(File, u64, usize)> {
        let mut file = self.files.get()?.open(path).await?;
        let size = file.metadata().await?.len();
        let place = |at: i64| u64::try_from(at).unwrap_or(size.saturating_add_signed(at)).min(size);
        let offset = start.map_or(0, place);
        let len = end.map_or(size, place).saturating_sub(offset);
        Ok((file, offset, len.try_into().unwrap_or(usize::MAX)))
    }

    async fn read_slice(&self, slice: &Slice) -> io::Result<Vec<u8>> {
        let (file, offset, len) = self.open_slice(slice).await?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(len)?;
        bytes.resize(len, 0);
        let filled = file.read_at(&mut bytes, offset).await?;
        bytes.truncate(filled);
        Ok(bytes)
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
        umask: u32,
    ) -> PyResult<Session> {
        let options = ConnectOptions::new().cache_bytes(cache_bytes).cached_inodes(cached_inodes);
        // These errors name the credential themselves.
        let files = wait(py, &[], async {
            let files = Filesystem::connect_with(&credential, options.leases(leases)).await?;
            Ok(files.as_caller(Caller::current()?.umask(umask)))
        })?;
        Ok(Session { files: Local::new(files)?, ends_in_drop: AtomicBool::new(leases) })
    }

    fn is_inherited(&self) -> bool {
        self.files.is_inherited()
    }

    /// `mode` has the letters of Python's `open`.
    fn open(&self, py: Python<'_>, path: PathBuf, mode: &str) -> PyResult<OpenFile> {
        let has = |letters: &str| mode.contains(|letter| letters.contains(letter));
        let options = OpenOptions::new().read(has("r+")).write(has("wxa+")).append(has("a"));
        let options = options.create(has("wa")).truncate(has("w")).create_new(has("x"));
        let file = wait(py, &[&path], async { self.files.get()?.open_with(&path, options).await })?;
        Ok(OpenFile::new(file, path)?)
    }

    fn read<'py>(&self, py: Python<'py>, slice: Slice) -> PyResult<Bound<'py, PyBytes>> {
        let (file, offset, len) = wait(py, &[&slice.0], self.open_slice(&slice))?;
        OpenFile::new(file, slice.0)?.read_at(py, len, offset)
    }

    /// For each slice its bytes, or the exception.
    fn read_many(&self, py: Python<'_>, slices: Vec<Slice>) -> PyResult<Vec<Py<PyAny>>> {
        let reads = stream::iter(0..slices.len()).map(|nth| self.read_slice(&slices[nth]));
        let all =
            wait(py, &[], async { Ok(reads.buffered(READS_AT_ONCE).collect::<Vec<_>>().await) })?;
        let object = |(read, slice): (io::Result<Vec<u8>>, &Slice)| match read {
            Ok(bytes) => PyBytes::new(py, &bytes).into_any().unbind(),
            Err(error) => os_error(&error, &[&slice.0]).into_value(py).into_any(),
        };
        Ok(all.into_iter().zip(&slices).map(object).collect())
    }

    fn stat(&self, py: Python<'_>, path: PathBuf) -> PyResult<Stat> {
        wait(py, &[&path], async { Ok(stat(&self.files.get()?.metadata(&path).await?)) })
    }

    fn lstat(&self, py: Python<'_>, path: PathBuf) -> PyResult<Stat> {
        wait(py, &[&path], async { Ok(stat(&self.files.get()?.symlink_metadata(&path).await?)) })
    }

    fn entries(&self, py: Python<'_>, path: PathBuf) -> PyResult<Vec<(OsString, Stat)>> {
        wait(py, &[&path], async {
            let mut listing = self.files.get()?.read_dir(&path).await?;
            let mut all = Vec::new();
            while let Some(entry) = listing.next_entry().await? {
                all.push((entry.file_name().to_owned(), stat(&entry.metadata()?)));
            }
            Ok(all)
        })
    }

    fn names(&self, py: Python<'_>, path: PathBuf) -> PyResult<Vec<OsString>> {
        wait(py, &[&path], async {
            let mut listing = self.files.get()?.read_dir(&path).await?;
            let mut all = Vec::new();
            while let Some(entry) = listing.next_entry().await? {
                all.push(entry.file_name().to_owned());
            }
            Ok(all)
        })
    }

    fn readlink(&self, py: Python<'_>, path: PathBuf) -> PyResult<OsString> {
        wait(py, &[&path], async { Ok(self.files.get()?.read_link(&path).await?.into()) })
    }

    fn mkdir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        wait(py, &[&path], async { self.files.get()?.create_dir(&path).await })
    }

    fn makedirs(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        wait(py, &[&path], async { self.files.get()?.create_dir_all(&path).await })
    }

    fn remove(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        wait(py, &[&path], async { self.files.get()?.remove_file(&path).await })
    }

    fn rmdir(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        wait(py, &[&path], async { self.files.get()?.remove_dir(&path).await })
    }

    fn rmtree(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        wait(py, &[&path], async { self.files.get()?.remove_dir_all(&path).await })
    }

    fn rename(&self, py: Python<'_>, from: PathBuf, to: PathBuf) -> PyResult<()> {
        wait(py, &[&from, &to], async { self.files.get()?.rename(&from, &to).await })
    }

    fn copy(&self, py: Python<'_>, from: PathBuf, to: PathBuf) -> PyResult<u64> {
        wait(py, &[&from, &to], async { self.files.get()?.copy(&from, &to).await })
    }

    fn symlink(&self, py: Python<'_>, target: PathBuf, link: PathBuf) -> PyResult<()> {
        wait(py, &[&target, &link], async { self.files.get()?.symlink(&target, &link).await })
    }

    fn link(&self, py: Python<'_>, original: PathBuf, link: PathBuf) -> PyResult<()> {
        wait(py, &[&original, &link], async { self.files.get()?.hard_link(&original, &link).await })
    }

    fn chmod(&self, py: Python<'_>, path: PathBuf, mode: u32) -> PyResult<()> {
        let permissions = Permissions::from_mode(mode);
        wait(py, &[&path], async { self.files.get()?.set_permissions(&path, permissions).await })
    }

    /// Sets atime and mtime to the present.
    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "never simulated")]
    fn touch(&self, py: Python<'_>, path: PathBuf) -> PyResult<()> {
        let now = Some(std::time::SystemTime::now());
        wait(py, &[&path], async { self.files.get()?.set_times(&path, now, now).await })
    }

    fn watch(&self, py: Python<'_>, path: PathBuf, cursor: &str) -> PyResult<Watcher> {
        let watch =
            wait(py, &[&path], async { self.files.get()?.watch(&path, cursor.parse()?).await })?;
        Ok(Watcher::new(watch, path)?)
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, &[], async { self.files.get()?.sync_all().await })
    }

    /// Makes all changes durable, and lets the drop of this object end the session.
    fn prepare_exit(&self, py: Python<'_>) -> PyResult<()> {
        self.ends_in_drop.store(true, Relaxed);
        self.sync(py)
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.ends_in_drop.store(false, Relaxed);
        wait(py, &[], async { self.files.get()?.clone().close().await })
    }
}
