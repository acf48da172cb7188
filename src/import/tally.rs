//! Counts the work of a pass, shows its progress, and lists the names that it has left out.

use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::Stat;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;

/// What the user sees while a tree is walked.
pub trait Progress: Sync {
    /// So many more bytes are done.
    fn advance(&self, _bytes: u64) {}
    /// One more name is done.
    fn count_name(&self) {}
    /// So many names were done and so many bytes written since the beginning.
    fn show_rate(&self, _names: u64, _bytes: u64) {}
    /// A line about a path from the top on. `word` is its kind, such as `failed`.
    fn list(&self, word: &str, path: &Path, text: &str);
    /// A user has made or changed this name of the target, and it stays.
    fn conflict(&self, path: &Path);
}

/// What a pass has done. This is the field `pass` of the command's JSON.
#[derive(Debug, Default, serde::Serialize)]
pub struct Counts {
    /// Of the source, with its directories.
    pub names: u64,
    /// Names other than directories that were made or replaced.
    pub copied: u64,
    /// Written, without holes and clones.
    pub bytes: u64,
    pub cloned_bytes: u64,
    pub deleted: u64,
    pub moved: u64,
    /// Names that have changed or gone while the pass looked at them.
    pub changed: u64,
    /// Names with an error, or for `--verify` with a difference.
    pub failed: u64,
    /// Names that have changed in the target, and stay as they are.
    pub conflicts: u64,
    /// The error that has ended the pass.
    pub stopped: Option<String>,
}

/// The counts of a walk that is under way.
pub struct Tally<'a> {
    pub counts: Mutex<Counts>,
    pub(crate) progress: &'a dyn Progress,
}

/// The error for a source that is not as it was a moment ago.
pub fn changed() -> io::Error {
    ErrorKind::Interrupted.into()
}

impl Tally<'_> {
    /// Begins at zero.
    pub fn new(progress: &dyn Progress) -> Tally<'_> {
        Tally { counts: Mutex::default(), progress }
    }

    /// Counts a name. So many of its bytes have moved the bar already.
    pub fn passed(&self, found: &Stat, shown: u64) {
        self.counts.lock().names += 1;
        self.progress.count_name();
        if found.is_file() {
            self.progress.advance(found.size.saturating_sub(shown));
        }
    }

    /// Shows the counts so far.
    pub fn show_rate(&self) {
        let Counts { names, bytes, .. } = *self.counts.lock();
        self.progress.show_rate(names, bytes);
    }

    pub(crate) fn list(&self, word: &str, path: &Path, text: impl Display) {
        self.progress.list(word, path, &text.to_string());
    }

    /// Only an error that all other names would meet too ends the pass.
    pub fn failed(&self, path: &Path, error: io::Error) {
        use ErrorKind::*;
        if matches!(error.kind(), Interrupted | NotFound | UnexpectedEof) {
            self.counts.lock().changed += 1;
            return self.list("changed", path, "modified or removed during the import");
        }
        if error.kind() == crate::conflicts::CONFLICT {
            self.counts.lock().conflicts += 1;
            return self.progress.conflict(path);
        }
        self.counts.lock().failed += 1;
        self.list(if error.kind() == InvalidData { "differs" } else { "failed" }, path, &error);
        if matches!(error.kind(), NotConnected | ReadOnlyFilesystem | StorageFull) {
            self.stop(&error);
        }
    }

    pub(crate) fn stop(&self, error: &io::Error) {
        self.counts.lock().stopped.get_or_insert(error.to_string());
    }

    /// Whether an error has ended the walk.
    pub fn has_stopped(&self) -> bool {
        self.counts.lock().stopped.is_some()
    }
}
