//! Brings removed names back from the trash, through the mount and with the caller's rights.

use super::clones::{self, Cloned, Existing, Pair, UNFINISHED, directory_of};
use super::compare::{is_equal, look};
use super::undo::{self, Entered};
use crate::fail::Fail;
use mooseng::posix::{SNAPSHOTS_DIR, trash};
use rustix::fs::{CWD, RenameFlags};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// When a name was removed, in nanoseconds since 1970, and its entry in the trash.
type Removed = (u64, PathBuf);

/// Which removals are taken back.
#[derive(Clone, Copy)]
pub(super) struct Choice {
    since_ns: u64,
    /// Routine ones too.
    all: bool,
}

/// The last removal of each name in these directories of the trash, if it is chosen. Also returns the names that are left out as routine.
pub(super) fn removed(
    dirs: &[impl AsRef<Path>],
    choice: Choice,
) -> io::Result<(BTreeMap<OsString, Removed>, Vec<OsString>)> {
    let mut last = BTreeMap::<OsString, (Removed, bool)>::new();
    for dir in dirs {
        for found in dir.as_ref().read_dir()? {
            let found = found?;
            if let Some(entry) = trash::Entry::parse(found.file_name().as_bytes())
                && entry.time_ns >= choice.since_ns
                && !entry.name.starts_with(UNFINISHED.as_bytes())
            {
                let last = last.entry(OsStr::from_bytes(entry.name).into()).or_default();
                *last = ((entry.time_ns, found.path()), entry.is_routine).max(std::mem::take(last));
            }
        }
    }
    let routine = last
        .extract_if(.., |_, (_, is_routine)| *is_routine && !choice.all)
        .map(|(name, _)| name)
        .collect();
    Ok((last.into_iter().map(|(name, (removed, _))| (name, removed)).collect(), routine))
}

/// What an undo brings back.
#[derive(Default)]
struct Plan {
    /// Each with the name that it gets.
    missing: Vec<(Removed, PathBuf)>,
    /// Whether the trash has any name of that time, missing or not.
    has_found: bool,
    /// So many missing names were removed as a routine.
    routine: u64,
    entered: Entered,
}

impl Plan {
    /// The trash of a directory that exists, if it has any.
    fn trash_of(&mut self, dir: &Path) -> io::Result<Option<PathBuf>> {
        let top = dir.join(SNAPSHOTS_DIR).join(trash::NAME);
        match top.symlink_metadata() {
            Ok(found) => {
                Ok(mooseng::ids::InodeId(found.ino()).is_past().then(|| self.entered.enter(top)))
            }
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Adds the names that are missing in and below a directory that exists. `earlier` is a removed directory of its name.
    fn add_below(
        &mut self,
        top: &Path,
        earlier: Option<PathBuf>,
        choice: Choice,
    ) -> io::Result<()> {
        let (device, mut left) = (top.metadata()?.dev(), vec![(top.to_owned(), earlier)]);
        while let Some((dir, earlier)) = left.pop() {
            match self.add_in(&dir, earlier, (choice, device)) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied && dir != top => {}
                below => left.extend(below?),
            }
        }
        Ok(())
    }

    /// The same for one directory. Returns those in it.
    fn add_in(
        &mut self,
        dir: &Path,
        earlier: Option<PathBuf>,
        (choice, device): (Choice, u64),
    ) -> io::Result<Vec<(PathBuf, Option<PathBuf>)>> {
        let own = match self.trash_of(dir) {
            // The caller may still write directories below this one.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            own => own?,
        };
        let sources: Vec<_> = earlier.into_iter().chain(own).collect();
        let ((mut removed, routine), mut below) = (removed(&sources, choice)?, Vec::new());
        self.routine +=
            routine.iter().filter(|name| dir.join(name).symlink_metadata().is_err()).count() as u64;
        // In a directory such as /tmp the copy of another user's file would keep that user from the name.
        let (found, me) = (dir.metadata()?, rustix::process::geteuid().as_raw());
        if found.mode() & 0o1000 != 0 && ![0, found.uid()].contains(&me) {
            removed.retain(|_, (_, path)| path.symlink_metadata().is_ok_and(|it| it.uid() == me));
        }
        self.has_found |= !removed.is_empty();
        for entry in dir.read_dir()? {
            let entry = entry?;
            let earlier = removed.remove(&entry.file_name()).map(|(_, path)| path);
            let is_unfinished = entry.file_name().as_bytes().starts_with(UNFINISHED.as_bytes());
            if entry.file_type()?.is_dir() && entry.metadata()?.dev() == device && !is_unfinished {
                below.push((
                    entry.path(),
                    earlier.filter(|path| path.symlink_metadata().is_ok_and(|it| it.is_dir())),
                ));
            }
        }
        self.missing.extend(removed.into_iter().map(|(name, removed)| (removed, dir.join(name))));
        Ok(below)
    }

    /// Plans the undo of a path. Returns which removals count below it.
    fn make(&mut self, path: &Path, since_ns: Option<u64>, all: bool) -> io::Result<Choice> {
        let (present, parent) = (look(path)?, directory_of(path));
        let is_dir = present.as_ref().is_some_and(|it| it.is_dir());
        let around = match self.trash_of(parent) {
            Err(_) if is_dir => None,
            around => around?,
        };
        let last =
            removed(around.as_slice(), Choice { since_ns: since_ns.unwrap_or(0), all: true })?
                .0
                .remove(path.file_name().unwrap_or_default());
        let latest_ns =
            last.as_ref().filter(|_| !is_dir).map_or(mooseng::seam::wall_ns(), |last| last.0);
        let since_ns = since_ns.unwrap_or(latest_ns.saturating_sub(trash::MISTAKE_NS));
        let last =
            last.map(|last| last.1.symlink_metadata().map(|found| (last, found))).transpose()?;
        match (last, present) {
            (last, _) if is_dir => {
                let earlier = last.filter(|(last, found)| found.is_dir() && last.0 >= since_ns);
                self.add_below(path, earlier.map(|(last, _)| last.1), Choice { since_ns, all })?;
            }
            (None, _) => {}
            (Some((_, found)), Some(_)) if found.is_dir() => {
                return Err(io::Error::other("it was a directory and is none now; move it away"));
            }
            (Some((last, found)), Some(present))
                if is_equal((&last.1, &found), (path, &present))? =>
            {
                self.has_found = true
            }
            (Some((last, _)), _) => self.missing.push((last, path.to_owned())),
        }
        Ok(Choice { since_ns, all })
    }
}

/// Brings back a path that was removed or replaced, and the names below it that were removed since this time. Each is made under
/// another name first, so that a repeated undo can tell what an interrupted one has left unfinished.
pub(crate) fn undo(typed: &Path, since_ns: Option<u64>, all: bool) -> Result<Cloned, Fail> {
    let (path, mut plan) = (undo::in_present_dir(typed)?, Plan::default());
    let failed = |error| Fail::new(format!("cannot undo {}: {error}", path.display()));
    let dir = undo::dirs_on_mount(&path)?[0];
    // The mount may still be storing files that were removed just after their close.
    clones::sync(dir).map_err(|error| {
        Fail::new(format!("{}: {error}; the command can be repeated", path.display()))
    })?;
    let choice = plan.make(&path, since_ns, all).map_err(failed)?;
    if plan.missing.is_empty() && !plan.has_found && plan.routine == 0 {
        return Err(Fail::new(format!(
            "the trash has nothing of {} from that time: try --since or --to, and see whether `mooseng history` is off",
            path.display()
        )));
    }
    let unfinished = |((time_ns, source), name): &(Removed, PathBuf)| {
        (source.clone(), name.with_file_name(format!("{UNFINISHED}-{time_ns}")))
    };
    let pairs: Vec<Pair> = plan.missing.iter().map(unfinished).collect();
    let names = pairs.iter().zip(&plan.missing).map(|((_, new), (_, name))| (new, name));
    let copied = clones::copy(pairs.clone(), Existing::Replaced, Some(choice));
    if !copied.as_ref().is_err_and(|stopped| stopped.left_out == 0) {
        for (new, name) in names.clone() {
            let flags = if *name == path { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
            match rustix::fs::renameat_with(CWD, new, CWD, name, flags) {
                // The name was left out.
                Err(rustix::io::Errno::NOENT) if copied.is_err() => {}
                renamed => renamed.map_err(|errno| {
                    Fail::new(format!(
                        "cannot rename {} to {}: {errno}",
                        new.display(),
                        name.display()
                    ))
                })?,
            }
        }
        clones::sync(dir).map_err(failed)?;
    }
    copied
        .map(|mut cloned| {
            cloned.routine += plan.routine;
            cloned
        })
        .map_err(|mut incomplete| {
            let at = &mut incomplete.at.1;
            *at = names
                .into_iter()
                .find_map(|(new, name)| Some(name.join(at.strip_prefix(new).ok()?)))
                .unwrap_or(path.clone());
            undo::incomplete(&incomplete)
        })
}
