//! The workloads that use one directory through two mounts.
//!
//! They run on filesystems with stale caches too. So no workload waits without a deadline for what
//! the other mount did.

pub(super) mod exchanges;
pub(super) mod readers;
pub(super) mod writers;

use super::{Place, Sizes, at};
use mooseng_process::fail::Fail;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest wait until one mount shows a name that the other one has made.
const PATIENCE: Duration = Duration::from_secs(5);

/// Returns the path of the place's own directory in `second`. Fails if `second` is not the
/// directory of the place.
pub(super) fn find(place: &Place, number: usize, second: &Path) -> Result<PathBuf, Fail> {
    fs::read_dir(second).map_err(at(second)).map_err(Fail::usage)?;
    // The directories of all places have the same name, so only a name inside tells them apart.
    let mark = format!("place-{number}");
    let made = place.work.join(&mark);
    fs::create_dir(&made).map_err(at(&made)).map_err(Fail::new)?;
    let work = second.join(Place::work_name());
    if within(PATIENCE, || work.join(&mark).exists()) {
        return Ok(work);
    }
    Err(Fail::usage(format!(
        "--second {} must be {} on another mount, but a directory created in {1} did not appear \
         there within {} s",
        second.display(),
        place.name,
        PATIENCE.as_secs()
    )))
}

/// The directory of one run of a workload. Dropping it removes the directory.
pub(super) struct Pair {
    /// Its path on the first mount.
    here: PathBuf,
    /// Its path on the second mount.
    there: PathBuf,
    sizes: Sizes,
}

impl Pair {
    /// Makes the directory, and waits until both mounts show it. No earlier run may have used the
    /// name, because a stale cache would lead to the directory of that run.
    pub(super) fn new(place: &Place, name: &str, sizes: Sizes) -> io::Result<Pair> {
        let second = place.second.as_ref().ok_or_else(|| io::Error::other("no second mount"))?;
        let pair = Pair { here: place.work.join(name), there: second.join(name), sizes };
        fs::create_dir(&pair.here).map_err(at(&pair.here))?;
        await_path(&pair.there)?;
        Ok(pair)
    }

    /// The directory as a thread sees it. Neighbouring threads use different mounts.
    fn of_thread(&self, thread: usize) -> &Path {
        if thread.is_multiple_of(2) { &self.here } else { &self.there }
    }

    /// Makes a directory inside.
    fn inner(&self, name: &str) -> io::Result<Pair> {
        let here = self.here.join(name);
        let there = self.there.join(name);
        fs::create_dir(&here).map_err(at(&here))?;
        await_path(&there)?;
        Ok(Pair { here, there, sizes: self.sizes })
    }

    /// Makes a file with this content, and waits until both mounts show it.
    fn put(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let path = self.here.join(name);
        fs::write(&path, content).map_err(at(&path))?;
        await_path(&self.there.join(name))
    }

    /// Opens a file once for each thread, on the mount of that thread.
    fn open(&self, name: &str, threads: usize, how: &fs::OpenOptions) -> io::Result<Vec<File>> {
        let paths = (0..threads).map(|thread| self.of_thread(thread).join(name));
        paths.map(|path| how.open(&path).map_err(at(&path))).collect()
    }

    /// Calls `step` with the numbers below `count`, until the time of a row is over. Returns the
    /// number of calls.
    fn repeat(
        &self,
        count: usize,
        mut step: impl FnMut(usize) -> io::Result<()>,
    ) -> io::Result<usize> {
        let begin = Instant::now();
        for number in 0..count {
            if begin.elapsed() > self.sizes.row_time_max {
                return Ok(number);
            }
            step(number)?;
        }
        Ok(count)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        // A stale listing lacks the newest files of the second mount.
        let is_full = |error: io::Error| error.kind() == ErrorKind::DirectoryNotEmpty;
        within(PATIENCE, || !fs::remove_dir_all(&self.here).is_err_and(is_full));
    }
}

fn await_path(path: &Path) -> io::Result<()> {
    if within(PATIENCE, || path.exists()) {
        return Ok(());
    }
    let seconds = PATIENCE.as_secs();
    Err(at(path)(io::Error::other(format!(
        "the change did not appear on the second mount within {seconds} s"
    ))))
}

/// Whether the condition becomes true within this time.
fn within(time: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let begin = Instant::now();
    while !condition() {
        if begin.elapsed() > time {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

/// `None` for the errors by which a mount says that it finds no such file.
fn found<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(error) => match error.kind() {
            ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle => Ok(None),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests;
