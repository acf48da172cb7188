//! Compares a path with its snapshots, and gives it its past back. Both go through the mount, with the caller's rights.

use super::clones::{self, Cloned, Existing, Incomplete, directory_of};
use super::compare::{is_equal, look};
use crate::fail::Fail;
use mooseng::posix::{SNAPSHOT_BEFORE, SNAPSHOTS_DIR};
use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The path without links and `..`, of which only the beginning need exist. Its last name is not followed.
fn real(path: &Path) -> Result<PathBuf, Fail> {
    let failed = |error: io::Error| Fail::new(format!("{}: {error}", path.display()));
    // The user may have removed the shell's own directory.
    let by_shell = |error| {
        std::env::var_os("PWD")
            .ok_or(error)
            .and_then(|dir| std::path::absolute(Path::new(&dir).join(path)))
    };
    let whole = std::path::absolute(path).or_else(by_shell).map_err(failed)?;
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

/// [`real`] for a path whose directory must exist.
pub(super) fn in_present_dir(path: &Path) -> Result<PathBuf, Fail> {
    let path = real(path)?;
    dirs_on_mount(&path)?;
    if let Some(dir) = directory_of(&path).ancestors().take_while(|dir| !dir.is_dir()).last() {
        return Err(Fail::new(format!(
            "{} is gone too: undo that directory, or create it",
            dir.display()
        )));
    }
    Ok(path)
}

/// The directories of a path that exist on its mount, the innermost first. There is at least one.
pub(super) fn dirs_on_mount(path: &Path) -> Result<Vec<&Path>, Fail> {
    let existing = path.ancestors().find_map(|dir| dir.symlink_metadata().ok());
    let is_on_mount = |dir: &&Path| {
        dir.symlink_metadata()
            .is_ok_and(|it| it.is_dir() && Some(it.dev()) == existing.as_ref().map(Metadata::dev))
            && rustix::fs::getxattr(*dir, mooseng_fuse::MOUNT, &mut [0_u8; 0]).is_ok()
    };
    let (dirs, shown): (Vec<&Path>, _) =
        (path.ancestors().filter(is_on_mount).collect(), path.display());
    if dirs.is_empty() {
        return Err(Fail::new(format!("{shown}: not on a MooseNG mount")));
    }
    if existing.as_ref().is_some_and(|it| mooseng::ids::InodeId(it.ino()).is_past()) {
        return Err(Fail::new(format!(
            "{shown} lies in a snapshot: name its path without {SNAPSHOTS_DIR}"
        )));
    }
    Ok(dirs)
}

/// Directories of the past that are kept open. The mount checks the caller each time a path passes `.snapshots`, and paths that
/// begin at a descriptor do not.
#[derive(Default)]
pub(super) struct Entered(Vec<File>);

impl Entered {
    /// Leaves most descriptors to the threads that copy.
    const MAX: usize = 256;

    /// Another path of this directory, for as long as `self` lives.
    pub(super) fn enter(&mut self, dir: PathBuf) -> PathBuf {
        let Some(open) = (self.0.len() < Entered::MAX).then(|| File::open(&dir).ok()).flatten()
        else {
            return dir;
        };
        let short = PathBuf::from(format!("/proc/self/fd/{}/.", open.as_raw_fd()));
        self.0.push(open);
        if short.is_dir() { short } else { dir }
    }
}

/// The snapshot that has this name, or else the last one before this time.
pub(crate) fn snapshot_at(path: &Path, word: &str) -> Result<String, Fail> {
    let path = real(path)?;
    let listing = dirs_on_mount(&path)?[0].join(SNAPSHOTS_DIR);
    if word == mooseng::posix::trash::NAME
        && listing.join(word).metadata().is_ok_and(|it| it.nlink() == 1)
    {
        return Err(Fail::usage(
            "the trash is no snapshot: `mooseng undo` without --to takes names from it",
        ));
    }
    let time_ns = crate::units::moment_ns(word).filter(|_| !listing.join(word).exists());
    let Some(time_ns) = time_ns else { return Ok(word.to_owned()) };
    let (attribute, mut name) = (format!("{SNAPSHOT_BEFORE}{time_ns}"), [0; 255]);
    let len = rustix::fs::getxattr(&listing, attribute, &mut name).map_err(|_| {
        Fail::new(format!(
            "{} has no snapshot {word}, and none up to that time: `ls {}` shows what it has",
            path.display(),
            listing.display()
        ))
    })?;
    Ok(String::from_utf8_lossy(&name[..len]).into_owned())
}

/// Where the snapshot has what was at this path. The outermost directory comes first, because those below it may have been
/// made anew or renamed since.
fn then(path: &Path, snapshot: &str, entered: &mut Entered) -> Result<PathBuf, Fail> {
    let (dirs, shown, mut has_snapshot) = (dirs_on_mount(path)?, path.display(), false);
    let is_name = !matches!(snapshot, "" | "." | "..") && !snapshot.contains('/');
    for dir in dirs.iter().rev().filter(|_| is_name) {
        let top = dir.join(SNAPSHOTS_DIR).join(snapshot);
        // A real directory of that name is no snapshot.
        if top.metadata().is_ok_and(|top| mooseng::ids::InodeId(top.ino()).is_past()) {
            let past = below(&entered.enter(top), path.strip_prefix(dir).unwrap_or(path));
            has_snapshot = true;
            if look(&past)
                .map_err(|error| Fail::new(format!("{shown} in snapshot {snapshot}: {error}")))?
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
        dirs[0].join(SNAPSHOTS_DIR).display()
    )))
}

/// `join` that adds no slash for an empty rest, because with a slash a link would be followed.
fn below(top: &Path, rest: &Path) -> PathBuf {
    if rest.as_os_str().is_empty() { top.to_owned() } else { top.join(rest) }
}

/// Gives the path the files that it had at the snapshot. With `deletes` newer names are removed.
pub(crate) fn undo(path: &Path, snapshot: &str, deletes: bool) -> Result<Cloned, Fail> {
    let (path, mut entered) = (in_present_dir(path)?, Entered::default());
    let pair = (then(&path, snapshot, &mut entered)?, path);
    clones::copy(vec![pair], if deletes { Existing::Deleted } else { Existing::Replaced }, None)
        .map_err(|it| incomplete(&it))
}

pub(super) fn incomplete(Incomplete { at, error, left_out }: &Incomplete) -> Fail {
    let rest = match left_out {
        0 => "the command can be repeated".to_owned(),
        _ => format!("all names but {left_out} are back"),
    };
    Fail::new(format!(
        "cannot undo {}: {error}; {rest}",
        at.1.components().collect::<PathBuf>().display()
    ))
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
    let (now, mut entered) = (real(path)?, Entered::default());
    let mut then = |word| then(&now, &snapshot_at(&now, word)?, &mut entered);
    let tops = [then(from)?, to.map_or(Ok(now.clone()), then)?];
    let mut left = vec![PathBuf::new()];
    while let Some(rest) = left.pop() {
        let at = |top: &Path| below(top, &rest);
        let (change, names) = compare(&at(&tops[0]), &at(&tops[1]))
            .map_err(|error| Fail::new(format!("{}: {error}", at(path).display())))?;
        change.into_iter().for_each(|change| report(change, &at(path)));
        left.extend(names.into_iter().rev().map(|name| rest.join(name)));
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
