//! Reads trees through a mount, so that its cache on the local disk has them.

use super::stats_of_mount;
use crate::fail::Fail;
use rustix::fs::OFlags;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// Files that are read at once, and the bytes of each read.
const THREADS: usize = 8;
const READ_BYTES: usize = 1 << 20;

/// What was read below one path.
#[derive(Default, serde::Serialize)]
pub(crate) struct Warmed {
    pub path: String,
    pub files: u64,
    pub bytes: u64,
    /// Of the mount's cache, bytes.
    pub cache_size: u64,
    /// Bytes that the cache did not store meanwhile, also of other programs' reads.
    pub dropped: u64,
    /// Files and directories that could not be read.
    pub unreadable: u64,
    /// The first of them, with the reason.
    #[serde(skip)]
    pub first_error: Option<String>,
}

/// The regular files of a tree on one filesystem, each directory in its own order: so neighbours are read together.
struct Walk {
    device: u64,
    /// The directories that are being listed, outermost first.
    open: Vec<(PathBuf, fs::ReadDir)>,
    root: Option<PathBuf>,
}

impl Iterator for Walk {
    type Item = (PathBuf, io::Result<()>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let path = match self.root.take() {
                Some(root) => root,
                None => match self.open.last_mut()?.1.next() {
                    Some(Ok(entry)) => entry.path(),
                    Some(Err(error)) => return Some((self.open.pop()?.0, Err(error))),
                    None => {
                        self.open.pop();
                        continue;
                    }
                },
            };
            match fs::symlink_metadata(&path) {
                Ok(found) if found.dev() != self.device => {}
                Ok(found) if found.is_file() => return Some((path, Ok(()))),
                Ok(found) if found.is_dir() => match fs::read_dir(&path) {
                    Ok(listing) => self.open.push((path, listing)),
                    Err(error) => return Some((path, Err(error))),
                },
                Ok(_) => {}
                Err(error) => return Some((path, Err(error))),
            }
        }
    }
}

/// Reads the file past the kernel's pages, which would hide the reads from the mount. Returns its length.
fn read(path: &Path, buffer: &mut [u8]) -> io::Result<u64> {
    let flags = (OFlags::DIRECT | OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let (mut file, mut bytes) = (File::options().read(true).custom_flags(flags).open(path)?, 0);
    loop {
        match file.read(buffer)? {
            0 => return Ok(bytes),
            more => bytes += more as u64,
        }
    }
}

/// Reads all files at and below the path. Follows no symbolic link below it, and skips what is removed meanwhile.
pub(crate) fn warm(path: &Path) -> Result<Warmed, Fail> {
    let stat = |name| stats_of_mount(path).map(|all| all["client"][name].as_u64().unwrap_or(0));
    let (cache_size, dropped_before) = (stat("cache_size")?, stat("cache_dropped_bytes")?);
    if cache_size == 0 {
        return Err(Fail::at(
            path,
            "its mount has no cache on a disk: mount it with -o cache_dir=DIR",
        ));
    }
    let root = fs::canonicalize(path).map_err(|error| Fail::at(path, error))?;
    let device = fs::metadata(&root).map_err(|error| Fail::at(path, error))?.dev();
    let walk = Mutex::new(Walk { device, open: Vec::new(), root: Some(root) });
    let warmed = Warmed { path: path.display().to_string(), cache_size, ..Warmed::default() };
    let warmed = Mutex::new(warmed);
    let work = || {
        let mut buffer = vec![0; READ_BYTES];
        let next = || walk.lock().expect("no thread panics").next();
        while let Some((file, found)) = next() {
            let outcome = found.and_then(|()| read(&file, &mut buffer));
            let mut warmed = warmed.lock().expect("no thread panics");
            match outcome {
                Ok(bytes) => {
                    (warmed.files, warmed.bytes) = (warmed.files + 1, warmed.bytes + bytes)
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    warmed.unreadable += 1;
                    warmed.first_error.get_or_insert(format!("{}: {error}", file.display()));
                }
            }
        }
    };
    std::thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(work))));
    let dropped = stat("cache_dropped_bytes")?.saturating_sub(dropped_before);
    Ok(Warmed { dropped, ..warmed.into_inner().expect("no thread panics") })
}
