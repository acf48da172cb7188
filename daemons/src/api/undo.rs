//! Compares a path with its snapshots, and gives it its past back. Both go through the mount, with the caller's rights.

use super::clones::{self, Cloned, Existing, Incomplete, directory_of, is_equal, look};
use crate::fail::Fail;
use mooseng::posix::SNAPSHOTS_DIR;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The path without links and `..`, of which only the beginning need exist. Its last name is not followed.
fn real(path: &Path) -> Result<PathBuf, Fail> {
    let failed = |error: io::Error| Fail::new(format!("{}: {error}", path.display()));
    let whole = std::path::absolute(path).map_err(failed)?;
    let is_dir = |dir: &&Path| {
        if *dir == whole {
            dir.symlink_metadata().is_ok_and(|it| it.is_dir())
        } else {
            dir.is_dir()
        }
    };
    let dir = whole.ancestors().find(is_dir).unwrap_or(Path::new("/"));
    Ok(dir
        .canonicalize()
        .map_err(failed)?
        .join(whole.strip_prefix(dir).unwrap_or(&whole))
        .components()
        .collect())
}

/// Where the snapshot has what was at this path. The outermost directory comes first, because those below it may have been
/// made anew or renamed since.
fn then(path: &Path, snapshot: &str) -> Result<PathBuf, Fail> {
    let existing = path.ancestors().find_map(|dir| dir.symlink_metadata().ok());
    let is_on_mount = |dir: &&Path| {
        dir.symlink_metadata()
            .is_ok_and(|it| it.is_dir() && Some(it.dev()) == existing.as_ref().map(Metadata::dev))
            && rustix::fs::getxattr(*dir, mooseng_fuse::MOUNT, &mut [0_u8; 0]).is_ok()
    };
    let dirs: Vec<&Path> = path.ancestors().filter(is_on_mount).collect();
    let (shown, mut has_snapshot) = (path.display(), false);
    let innermost =
        dirs.first().ok_or_else(|| Fail::new(format!("{shown}: not on a MooseNG mount")))?;
    if existing.as_ref().is_some_and(|it| mooseng::ids::InodeId(it.ino()).is_past()) {
        return Err(Fail::new(format!(
            "{shown} lies in a snapshot: name its path without {SNAPSHOTS_DIR}"
        )));
    }
    let is_name = !matches!(snapshot, "" | "." | "..") && !snapshot.contains('/');
    for dir in dirs.iter().rev().filter(|_| is_name) {
        let top = dir.join(SNAPSHOTS_DIR).join(snapshot);
        // A real directory of that name is no snapshot.
        if top.metadata().is_ok_and(|top| mooseng::ids::InodeId(top.ino()).is_past()) {
            let past: PathBuf =
                top.join(path.strip_prefix(dir).unwrap_or(path)).components().collect();
            has_snapshot = true;
            if look(&past)
                .map_err(|error| Fail::new(format!("{}: {error}", past.display())))?
                .is_some()
            {
                return Ok(past);
            }
        }
    }
    let why = if has_snapshot {
        format!("did not exist at snapshot {snapshot}")
    } else {
        format!("has no snapshot {snapshot}")
    };
    Err(Fail::new(format!(
        "{shown} {why}: `ls {}` shows the others",
        innermost.join(SNAPSHOTS_DIR).display()
    )))
}

/// Gives the path the files that it had at the snapshot. With `deletes` newer names are removed.
pub(crate) fn undo(path: &Path, snapshot: &str, deletes: bool) -> Result<Cloned, Fail> {
    let path = real(path)?;
    let (past, dir) = (then(&path, snapshot)?, directory_of(&path));
    if !dir.is_dir() {
        return Err(Fail::new(format!(
            "{} is gone too: undo that directory, or create it",
            dir.display()
        )));
    }
    clones::copy(&past, &path, if deletes { Existing::Deleted } else { Existing::Replaced })
        .map_err(|Incomplete { at, error, left_out }| {
            let at =
                path.join(at.strip_prefix(&past).unwrap_or(&at)).components().collect::<PathBuf>();
            let rest = match left_out {
                0 => "the command can be repeated".to_owned(),
                _ => format!("all names but {left_out} are back"),
            };
            Fail::new(format!("cannot undo {}: {error}; {rest}", at.display()))
        })
}

/// How a name differs between two times.
#[derive(Clone, Copy, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Change {
    Added,
    Removed,
    Changed,
}

/// Reports each name from `path` on that differs between a snapshot and a later one, or the present. A directory that was added
/// or removed stands for all below it.
pub(crate) fn diff(
    path: &Path,
    from: &str,
    to: Option<&str>,
    mut report: impl FnMut(Change, &Path),
) -> Result<(), Fail> {
    let now = real(path)?;
    let tops = [then(&now, from)?, to.map_or(Ok(now.clone()), |to| then(&now, to))?];
    let mut left = vec![PathBuf::new()];
    while let Some(below) = left.pop() {
        let at = |top: &Path| top.join(&below).components().collect::<PathBuf>();
        let (change, names) = compare(&at(&tops[0]), &at(&tops[1]))
            .map_err(|error| Fail::new(format!("{}: {error}", at(path).display())))?;
        change.into_iter().for_each(|change| report(change, &at(path)));
        left.extend(names.into_iter().rev().map(|name| below.join(name)));
    }
    Ok(())
}

/// How one name has changed, and the names in it if it is a directory at both times.
fn compare(old: &Path, new: &Path) -> io::Result<(Option<Change>, BTreeSet<PathBuf>)> {
    let mut names = BTreeSet::new();
    let (was, is) = match (look(old)?, look(new)?) {
        (Some(was), Some(is)) if was.dev() == is.dev() => (was, is),
        (Some(_), None) => return Ok((Some(Change::Removed), names)),
        (None, Some(_)) => return Ok((Some(Change::Added), names)),
        _ => return Ok((None, names)),
    };
    if was.is_dir() && is.is_dir() {
        for entry in old.read_dir()?.chain(new.read_dir()?) {
            names.insert(entry?.file_name().into());
        }
    }
    Ok(((!is_equal((old, &was), (new, &is))?).then_some(Change::Changed), names))
}
