//! An open file without a position.

use crate::process::{Local, bad_descriptor, wait};
use crate::stat::{Stat, stat};
use mooseng::fs::File;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::io;
use std::path::PathBuf;
use tokio::sync::{RwLock, RwLockMappedWriteGuard, RwLockReadGuard, RwLockWriteGuard};

#[pyclass(frozen, module = "mooseng._native")]
pub struct OpenFile {
    /// `None` after the close. Reads and writes share the file, and the other calls need it alone.
    file: Local<RwLock<Option<File>>>,
    /// For errors.
    path: PathBuf,
}

impl OpenFile {
    pub fn new(file: File, path: PathBuf) -> io::Result<OpenFile> {
        Ok(OpenFile { file: Local::new(RwLock::new(Some(file)))?, path })
    }

    async fn shared(&self) -> io::Result<RwLockReadGuard<'_, File>> {
        RwLockReadGuard::try_map(self.file.get()?.read().await, Option::as_ref)
            .map_err(|_| bad_descriptor())
    }

    async fn alone(&self) -> io::Result<RwLockMappedWriteGuard<'_, File>> {
        RwLockWriteGuard::try_map(self.file.get()?.write().await, Option::as_mut)
            .map_err(|_| bad_descriptor())
    }
}

#[pymethods]
impl OpenFile {
    fn is_inherited(&self) -> bool {
        self.file.is_inherited()
    }

    /// Reads into a new `bytes`, so that only a short read copies twice.
    pub fn read_at<'py>(
        &self,
        py: Python<'py>,
        len: usize,
        offset: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let mut filled = 0;
        let bytes = PyBytes::new_with(py, len, |buffer| {
            let read = async { self.shared().await?.read_at(buffer, offset).await };
            wait(py, &[&self.path], read).map(|count| filled = count)
        })?;
        Ok(if filled < len { PyBytes::new(py, &bytes.as_bytes()[..filled]) } else { bytes })
    }

    fn write_at(&self, py: Python<'_>, bytes: &[u8], offset: u64) -> PyResult<()> {
        wait(py, &[&self.path], async { self.shared().await?.write_at(bytes, offset).await })
    }

    fn stat(&self, py: Python<'_>) -> PyResult<Stat> {
        wait(py, &[&self.path], async { Ok(stat(&self.alone().await?.metadata().await?)) })
    }

    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        wait(py, &[&self.path], async { self.alone().await?.set_len(size).await })
    }

    fn sync(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, &[&self.path], async { self.alone().await?.sync_all().await })
    }

    fn close(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, &[&self.path], async {
            let file = self.file.get()?.write().await.take();
            file.ok_or_else(bad_descriptor)?.close().await
        })
    }
}
