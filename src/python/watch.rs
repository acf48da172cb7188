//! The changes below a directory.

use crate::process::{Local, wait_in_place};
use mooseng::fs::{Change, FileType, Watch};
use pyo3::prelude::*;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::Mutex;

/// The fields of Python's `Change`, in their order.
type Fields =
    (String, Option<OsString>, Option<OsString>, bool, u64, u64, u64, Option<u32>, String, String);

#[pyclass(frozen, module = "mooseng._native")]
pub struct Watcher {
    watch: Local<Mutex<Watch>>,
    /// For errors.
    path: PathBuf,
}

impl Watcher {
    pub fn new(watch: Watch, path: PathBuf) -> io::Result<Watcher> {
        Ok(Watcher { watch: Local::new(Mutex::new(watch))?, path })
    }
}

fn fields(change: Change) -> Fields {
    let text = |path: Option<&Path>| path.map(OsString::from);
    (
        change.kind().to_string(),
        text(change.path()),
        text(change.old_path()),
        change.file_type() == Some(FileType::Dir),
        change.ino(),
        change.size(),
        change.time_ns(),
        change.user(),
        change.host().to_owned(),
        change.cursor().to_string(),
    )
}

#[pymethods]
impl Watcher {
    /// `None` after the removal of the directory, and ETIMEDOUT after so many seconds without a change.
    fn next(&self, py: Python<'_>, seconds: f64) -> PyResult<Option<Fields>> {
        let time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        wait_in_place(py, &[&self.path], async {
            let next = async { self.watch.get()?.lock().await.next_change().await };
            let late = |_| io::Error::from_raw_os_error(libc::ETIMEDOUT);
            Ok(tokio::time::timeout(time, next).await.map_err(late)??.map(fields))
        })
    }

    fn cursor(&self, py: Python<'_>) -> PyResult<String> {
        wait_in_place(py, &[&self.path], async {
            Ok(self.watch.get()?.lock().await.cursor().to_string())
        })
    }
}
