//! Reads trees through a mount, so that its cache on the local disk has them.

use super::stats_of_mount;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::{below, system};
use mooseng_process::fail::Fail;
use mooseng_trees::walk::{self, Dir, Entry, Visitor};
use rustix::fs::OFlags;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Files that are read at once, and the bytes of each read.
const THREADS: usize = 8;
const READ_BYTES: usize = 1 << 20;

/// What was read below one path.
#[derive(Default, serde::Serialize)]
pub struct Warmed {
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

/// Reads the regular files of a tree on one filesystem. They get their turns in the order of their
/// listing, so neighbours are read together.
struct Warmer<'a> {
    top: &'a Path,
    device: u64,
    /// The buffers that no thread uses now.
    buffers: Mutex<Vec<Vec<u8>>>,
    warmed: Mutex<Warmed>,
}

impl Warmer<'_> {
    fn warm_file(&self, path: &Path) -> io::Result<()> {
        let mut buffer = self.buffers.lock().pop().unwrap_or_else(|| vec![0; READ_BYTES]);
        let outcome = read(path, &mut buffer);
        self.buffers.lock().push(buffer);
        let mut warmed = self.warmed.lock();
        warmed.bytes += outcome?;
        warmed.files += 1;
        Ok(())
    }
}

impl Visitor for Warmer<'_> {
    type Own = ();
    type Single = Entry;

    fn batch(&self, _: &Dir<()>, mut entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        entries
            .retain(|it| it.found.dev == self.device && (it.found.is_file() || it.found.is_dir()));
        Ok(entries)
    }

    fn single(&self, dir: &Dir<()>, entry: Entry) -> io::Result<Option<()>> {
        if entry.found.is_dir() {
            return Ok(Some(()));
        }
        self.warm_file(&dir.source.join(entry.name))?;
        Ok(None)
    }

    fn failed(&self, path: &Path, error: io::Error) {
        // The descriptor of a directory that another mount has removed is stale.
        if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) {
            let path = below(self.top, path);
            let mut warmed = self.warmed.lock();
            warmed.unreadable += 1;
            warmed.first_error.get_or_insert(format!("{}: {error}", path.display()));
        }
    }
}

/// Reads the file past the kernel's pages, which would hide the reads from the mount. Returns its
/// length.
fn read(path: &Path, buffer: &mut [u8]) -> io::Result<u64> {
    let flags = (OFlags::DIRECT | OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let mut file = File::options().read(true).custom_flags(flags).open(path)?;
    let mut bytes = 0;
    loop {
        match file.read(buffer)? {
            0 => return Ok(bytes),
            more => bytes += more as u64,
        }
    }
}

/// Reads all files at and below the path. Follows no symbolic link below it, and skips what is
/// removed meanwhile.
pub fn warm(path: &Path) -> Result<Warmed, Fail> {
    let stat = |name| stats_of_mount(path).map(|all| all["client"][name].as_u64().unwrap_or(0));
    let cache_size = stat("cache_size")?;
    let dropped_before = stat("cache_dropped_bytes")?;
    if cache_size == 0 {
        return Err(Fail::at(path, "the mount has no disk cache: mount it with -o cache_dir=DIR"));
    }
    let top = fs::canonicalize(path).map_err(|error| Fail::at(path, error))?;
    let found = system().stat(&top).map_err(|error| Fail::at(path, error))?;
    let warmed = Warmed { path: path.display().to_string(), cache_size, ..Warmed::default() };
    let warmer =
        Warmer { top: &top, device: found.dev, buffers: Mutex::default(), warmed: warmed.into() };
    let outcome = if found.is_dir() {
        walk::run(&warmer, &top, (), THREADS)
    } else if found.is_file() {
        warmer.warm_file(&top)
    } else {
        Ok(())
    };
    outcome.unwrap_or_else(|error| warmer.failed(Path::new(""), error));
    let dropped = stat("cache_dropped_bytes")?.saturating_sub(dropped_before);
    Ok(Warmed { dropped, ..warmer.warmed.into_inner() })
}
