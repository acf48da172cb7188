//! Paths of any length, and the way from a directory into its past.

use mooseng_core::ids::InodeId;
use mooseng_core::posix::xattrs::{MOUNT, SYNC};
use mooseng_core::posix::{HISTORY_DIR, SNAPSHOTS_DIR};
pub(super) use mooseng_core::seam::paths::below;
use mooseng_core::seam::paths::{Entered, Stat, system};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

/// A path that Linux takes, in place of one of any length.
pub(super) fn short(path: &Path) -> io::Result<Entered> {
    system().short(path)
}

/// The attributes of a path, whose last name is not followed.
pub(super) fn stat(path: &Path) -> io::Result<Stat> {
    system().stat(&short(path)?)
}

/// [`stat`], or `None` if the path does not exist.
pub(super) fn look(path: &Path) -> io::Result<Option<Stat>> {
    match stat(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        found => found.map(Some),
    }
}

/// The attributes of a name that is to be made, if it exists. The mount's own `.snapshots` gives
/// way to it.
pub fn present(path: &Path) -> io::Result<Option<Stat>> {
    Ok(look(path)?.filter(|found| !is_past(found)))
}

/// Whether the inode lies in a snapshot or in the trash.
pub(super) fn is_past(found: &Stat) -> bool {
    InodeId(found.ino).is_past()
}

/// The names in a directory.
pub(super) fn names(dir: &Path) -> io::Result<BTreeSet<OsString>> {
    Ok(system().list(&short(dir)?)?.into_iter().map(|(name, _)| name).collect())
}

pub(super) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|dir| *dir != Path::new("")).unwrap_or(Path::new("."))
}

/// The path with another beginning, if it begins with `from`.
pub(super) fn moved(path: &Path, from: &Path, to: &Path) -> PathBuf {
    path.strip_prefix(from).map_or(path.to_owned(), |rest| below(to, rest))
}

/// Refuses a real path whose directory does not exist.
pub(super) fn need_directory(path: &Path) -> io::Result<()> {
    let is_gone = |dir: &&Path| {
        short(dir).is_ok_and(|dir| !system().stat_target(&dir).is_ok_and(|it| it.is_dir()))
    };
    match directory_of(path).ancestors().take_while(is_gone).last() {
        Some(dir) => Err(io::Error::other(format!(
            "{} does not exist either: restore that directory with `mooseng undo`, or create it",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// Whether the directory lies on a MooseNG mount.
pub fn is_on_mount(dir: &Path) -> bool {
    match xattr_of(dir, MOUNT) {
        // Linux asks the mount for this attribute only if the caller may read the directory.
        Err(error) if error.raw_os_error() == Some(libc::EACCES) => xattr_of(dir, SYNC).is_ok(),
        asked => asked.is_ok(),
    }
}

/// An extended attribute of a directory, which may be named by a link.
pub(super) fn xattr_of(dir: &Path, name: &str) -> io::Result<Vec<u8>> {
    system().xattr(&short(dir)?.join(""), name.as_bytes())
}

/// The directories of a real path that exist on its mount, the innermost first. There is at least
/// one.
pub(super) fn dirs_on_mount(path: &Path) -> io::Result<Vec<&Path>> {
    let shown = path.display();
    look(path).map_err(|error| io::Error::other(format!("{shown}: {error}")))?;
    let is_name = |part| matches!(part, Component::Normal(_));
    // Only names lead down from an ancestor.
    let above = path.components().rev().take_while(|part| is_name(*part)).count();
    let all = || path.ancestors().take(above + 1);
    let existing = all().find_map(|dir| present(dir).ok().flatten());
    let is_there = |dir: &&Path| {
        let found = present(dir).ok().flatten().filter(Stat::is_dir);
        found.is_some_and(|it| Some(it.dev) == existing.as_ref().map(|it| it.dev))
            && is_on_mount(dir)
    };
    // A real `.snapshots` may come back in the place of the mount's own.
    let skipped = usize::from(path.ends_with(SNAPSHOTS_DIR));
    if all()
        .skip(skipped)
        .any(|at| stat(at).is_ok_and(|it| is_past(&it)) && is_on_mount(directory_of(at)))
    {
        return Err(io::Error::other(format!(
            "{shown} is inside a snapshot: specify its path without {SNAPSHOTS_DIR}"
        )));
    }
    let dirs: Vec<&Path> = all().filter(is_there).collect();
    if dirs.is_empty() {
        return Err(io::Error::other(format!("{shown}: not on a MooseNG mount")));
    }
    Ok(dirs)
}

/// The directory that lists the snapshots and the trash of this one, if it has any. Mounts of 0.3.0
/// know only its usual name.
pub(super) fn past_of(dir: &Path) -> io::Result<Option<PathBuf>> {
    for path in [HISTORY_DIR, SNAPSHOTS_DIR].map(|name| dir.join(name)) {
        if look(&path)?.is_some_and(|found| is_past(&found)) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Waits until the masters have all calls that the mount of this directory has answered.
pub fn sync(dir: &Path) -> io::Result<()> {
    match xattr_of(dir, SYNC)? {
        report if report.is_empty() => Ok(()),
        report => Err(io::Error::other(String::from_utf8_lossy(&report))),
    }
}
