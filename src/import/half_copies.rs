//! The temporary names of copies that are not finished.
//!
//! A later pass deletes such names, so a user's file must never pass for one. Each name therefore ends
//! with a digest of its beginning and of its directory's path.

use crate::conflicts::digest;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// How the names of half copies begin.
pub const UNFINISHED: &str = ".mooseng-import-";

/// The name of a half copy that this part of the import makes in `dir`, which begins at the top.
pub fn name(dir: &Path, part: u32, serial: u64) -> String {
    let beginning = format!("{UNFINISHED}{part}-{serial:x}");
    let digest = digest(dir.join(&beginning).as_os_str().as_bytes());
    format!("{beginning}-{digest:016x}")
}

/// The part that has made this name in `dir`; `None` if the name is not that of a half copy.
pub fn part_of(dir: &Path, found: &OsStr) -> Option<u32> {
    let mut numbers = found.to_str()?.strip_prefix(UNFINISHED)?.split('-');
    let part = numbers.next()?.parse().ok()?;
    let serial = u64::from_str_radix(numbers.next()?, 16).ok()?;
    (*found == *name(dir, part, serial)).then_some(part)
}
