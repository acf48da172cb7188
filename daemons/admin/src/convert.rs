//! Asks a mount to convert all files of a tree. No table leads from a directory to everything below
//! it, so this walks it.

use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::{Stat, below, system};
use mooseng_process::fail::Fail;
use mooseng_trees::walk::{self, Dir, Entry, Visitor};
use rustix::io::Errno;
use std::io;
use std::path::{Path, PathBuf};

#[derive(Default)]
struct Counts {
    files: u64,
    failures: u64,
    /// The first failure, with its path from the top on.
    first: Option<(PathBuf, io::Error)>,
}

struct Converter {
    device: u64,
    /// The number of the class, as text.
    class: String,
    counts: Mutex<Counts>,
}

impl Converter {
    /// Gives one name the class. Returns whether it is a directory whose entries must follow.
    fn convert(&self, path: &Path, found: &Stat) -> io::Result<bool> {
        if found.dev != self.device || !(found.is_file() || found.is_dir()) {
            return Ok(false);
        }
        system().set_xattr(path, mooseng_fuse::CONVERT.as_bytes(), Some(self.class.as_bytes()))?;
        self.counts.lock().files += u64::from(found.is_file());
        Ok(found.is_dir())
    }
}

impl Visitor for Converter {
    type Own = ();
    type Single = Entry;

    fn batch(&self, _: &Dir<()>, entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        Ok(entries)
    }

    /// A directory comes before its entries, so that files which are created meanwhile inherit the
    /// class.
    fn single(&self, dir: &Dir<()>, entry: Entry) -> io::Result<Option<()>> {
        Ok(self.convert(&dir.source.join(&entry.name), &entry.found)?.then_some(()))
    }

    fn failed(&self, path: &Path, error: io::Error) {
        if !matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::STALE)) {
            let mut counts = self.counts.lock();
            counts.failures += 1;
            counts.first.get_or_insert((path.to_owned(), error));
        }
    }
}

/// Gives the files and directories from `top` on the class with this number. Follows no link, and
/// enters no other mount. Returns the number of files. After an error it goes on with the others,
/// and then fails.
pub(super) fn tree(top: &Path, class: u32) -> Result<u64, Fail> {
    let found = system().stat(top).map_err(|error| Fail::at(top, error))?;
    let converter =
        Converter { device: found.dev, class: class.to_string(), counts: Mutex::default() };
    let outcome = match converter.convert(top, &found) {
        Ok(true) => walk::run(&converter, top, (), 1),
        other => other.map(drop),
    };
    outcome.unwrap_or_else(|error| converter.failed(Path::new(""), error));
    let Counts { files, failures, first } = converter.counts.into_inner();
    let Some((path, error)) = first else { return Ok(files) };
    let remedy = match Errno::from_io_error(&error) {
        Some(Errno::OPNOTSUPP) => "upgrade all masters",
        Some(Errno::PERM) => {
            "run the command again as their owner or as root, or upgrade the mount"
        }
        _ => "run the command again as a user with write access to them",
    };
    let path = below(top, &path);
    let path = path.display();
    Err(Fail::new(format!(
        "converted {files} files, but {failures} paths failed, starting with {path}: {error}; \
         {remedy}"
    )))
}
