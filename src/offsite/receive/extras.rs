//! Finds the names in a directory of the target that the copy lacks. They may be left from the restore
//! of another copy, so the user must learn of them.

use super::journal::nonce_in;
use mooseng_core::seam::paths::system;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::Path;

/// The names that a restore has met in a directory which existed before.
#[derive(Default)]
pub(super) struct CopiedNames(BTreeSet<OsString>);

impl CopiedNames {
    pub fn add(&mut self, name: impl AsRef<OsStr>) {
        self.0.insert(name.as_ref().to_owned());
    }

    /// The directory's other names, without those of journals and of the filesystem itself.
    pub fn others(&self, dir: &Path) -> impl Iterator<Item = OsString> {
        let names = system().open_listing(dir).into_iter().flatten();
        let names = names.map_while(Result::ok).map(|entry| entry.name());
        names.filter(move |name| {
            !self.0.contains(name) && nonce_in(name).is_none() && name != "lost+found"
        })
    }
}
