//! The commit from which this program was built. A seed repeats a run only with the same sources, so
//! each report of a failure names both.

use std::sync::OnceLock;

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit. The program passes it in, so that a new commit does not rebuild this crate.
pub fn set(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The commit, with `-dirty` if the sources had uncommitted changes.
pub fn get() -> &'static str {
    COMMIT.get().unwrap_or(&"unknown")
}

/// A seed as a report names it: `seed 7 at commit 1a2b3c4d`.
pub fn name_seed(seed: u64) -> String {
    format!("seed {seed} at commit {}", get())
}
