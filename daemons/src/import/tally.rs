//! Counts the work of a pass, shows its progress, and lists the names that it has left out.

use crate::cli::out;
use indicatif::{ProgressBar, ProgressStyle};
use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::Stat;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// For the time that is left, a name weighs as much as so many bytes.
const NAME_BYTES: u64 = 64 << 10;

#[derive(Default, serde::Serialize)]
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

pub struct Tally {
    pub counts: Mutex<Counts>,
    pub bar: ProgressBar,
    source: PathBuf,
    began: Instant,
}

/// The error for a source that is not as it was a moment ago.
pub fn changed() -> io::Error {
    ErrorKind::Interrupted.into()
}

impl Tally {
    /// For a source with about so many names and bytes; 0 if these are unknown.
    pub fn new(source: &Path, names: u64, bytes: u64) -> Tally {
        let template = if names == 0 { "{msg}" } else { "{bar:20} {percent}%  {msg}  {eta} left" };
        let style = ProgressStyle::with_template(template).expect("a valid template");
        let bar = ProgressBar::new(bytes.saturating_add(names * NAME_BYTES)).with_style(style);
        Tally { counts: Mutex::default(), bar, source: source.to_owned(), began: Instant::now() }
    }

    /// Counts a name. So many of its bytes have moved the bar already.
    pub fn passed(&self, found: &Stat, shown: u64) {
        self.counts.lock().names += 1;
        self.bar
            .inc(NAME_BYTES + if found.is_file() { found.size.saturating_sub(shown) } else { 0 });
    }

    pub fn show_rate(&self) {
        let Counts { names, bytes, .. } = *self.counts.lock();
        let [name_rate, rate] =
            [names, bytes].map(|it| (it as f64 / self.began.elapsed().as_secs_f64()) as u64);
        self.bar.set_message(format!("{names} names  {name_rate} names/s  {}/s", out::size(rate)));
    }

    pub fn list(&self, word: &str, path: &Path, text: impl Display) {
        let line = format!(
            "{word}: {}: {}\n",
            out::path(self.source.join(path).as_os_str().as_bytes()),
            out::plain(&text.to_string())
        );
        let _ = self.bar.suspend(|| io::Write::write_all(&mut io::stderr(), line.as_bytes()));
    }

    /// Only an error that all other names would meet too ends the pass.
    pub fn failed(&self, path: &Path, error: io::Error) {
        use ErrorKind::*;
        if matches!(error.kind(), Interrupted | NotFound | UnexpectedEof) {
            self.counts.lock().changed += 1;
            return self.list("changed", path, "it has changed or gone meanwhile");
        }
        if error.kind() == super::conflicts::CONFLICT {
            self.counts.lock().conflicts += 1;
            return self.list("conflict", path, "it was made or changed in the target, and stays");
        }
        self.counts.lock().failed += 1;
        self.list(if error.kind() == InvalidData { "differs" } else { "failed" }, path, &error);
        if matches!(error.kind(), NotConnected | ReadOnlyFilesystem | StorageFull) {
            self.stop(&error);
        }
    }

    pub fn stop(&self, error: &io::Error) {
        self.counts.lock().stopped.get_or_insert(error.to_string());
    }

    pub fn has_stopped(&self) -> bool {
        self.counts.lock().stopped.is_some()
    }
}
