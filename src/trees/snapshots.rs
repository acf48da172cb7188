//! Compares a path with its snapshots, and gives it its past back.

use super::changed::Changed;
use super::compare::is_equal;
use super::copy::{self, Existing, Job};
use super::paths::{self, dirs_on_mount, look, past_of, present, short};
use super::place::Place;
use super::{Report, What, buckets, files, journals};
use mooseng_core::guard;
use mooseng_core::posix::{SNAPSHOT_BEFORE, SNAPSHOTS_DIR, trash};
use mooseng_core::seam::paths::{Entered, Stat, Target, system};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

/// What the user has typed to name a snapshot.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// The text.
    pub word: &'a str,
    /// The time that it stands for, if it is one; nanoseconds since 1970.
    pub time_ns: Option<u64>,
}

/// The snapshot that has this name, or else the last one before this time. Fails if the path lies
/// on no mount.
pub fn snapshot_at(path: &Path, Wanted { word, time_ns }: Wanted) -> io::Result<String> {
    let path = system().real(path);
    let dir = dirs_on_mount(&path)?[0];
    let listing = past_of(dir).ok().flatten().unwrap_or(dir.join(SNAPSHOTS_DIR));
    let named = look(&listing.join(word)).ok().flatten();
    if word == trash::NAME && named.as_ref().is_some_and(|it| it.nlink == 1) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the trash is not a snapshot: to restore from the trash, run `mooseng undo` without \
             --to",
        ));
    }
    // A directory that is newer than a snapshot does not list it.
    let is_named = || {
        dirs_on_mount(&path).is_ok_and(|dirs| dirs.iter().any(|dir| top_of(dir, word).is_some()))
    };
    let Some(time_ns) = time_ns.filter(|_| !is_named()) else {
        return Ok(word.to_owned());
    };
    let found = paths::xattr_of(&listing, &format!("{SNAPSHOT_BEFORE}{time_ns}"));
    let name = found.map_err(|_| {
        io::Error::other(format!(
            "{} has no snapshot named {word}, and none taken at or before that time: {}",
            path.display(),
            how_to_list(dir)
        ))
    })?;
    Ok(String::from_utf8_lossy(&name).into_owned())
}

fn how_to_list(dir: &Path) -> String {
    let usual = dir.join(SNAPSHOTS_DIR);
    let other = present(&usual).ok().flatten().and_then(|_| past_of(dir).ok().flatten());
    format!("`ls {}` lists the snapshots", other.unwrap_or(usual).display())
}

/// The directory in the snapshot of this name.
fn top_of(dir: &Path, snapshot: &str) -> Option<PathBuf> {
    let is_name = !matches!(snapshot, "" | "." | "..") && !snapshot.contains('/');
    let top = past_of(dir).ok()?.filter(|_| is_name)?.join(snapshot);
    look(&top).ok()?.map(|_| top)
}

/// The path `rest` below `top`, if it exists there and passes no symbolic link. Such a link may
/// lead into the present.
fn find(top: PathBuf, rest: &Path) -> io::Result<Option<Entered>> {
    let mut at = Entered::plain(top).enter();
    for name in rest {
        if !look(&at.path)?.is_some_and(|found| found.is_dir()) {
            return Ok(None);
        }
        at = at.descend().below(name.as_ref());
    }
    Ok(look(&at.path)?.map(|_| at))
}

/// Where the snapshot has what was at this path. The outermost directory comes first, because those
/// below it may have been made anew or renamed since.
fn then(path: &Path, snapshot: &str) -> io::Result<Entered> {
    let dirs = dirs_on_mount(path)?;
    let shown = path.display();
    let mut why = format!(
        "has no snapshot named {snapshot}, nor is that a past time such as 2h, 'yesterday 14:00' \
         or '2026-12-24 10:00 +0100'"
    );
    for dir in dirs.iter().rev() {
        let Some(top) = top_of(dir, snapshot) else { continue };
        match find(top, path.strip_prefix(dir).unwrap_or(path)) {
            Ok(Some(past)) => return Ok(past),
            Ok(None) => why = format!("did not exist in snapshot {snapshot}"),
            Err(error) => {
                return Err(io::Error::other(format!("{shown} in snapshot {snapshot}: {error}")));
            }
        }
    }
    Err(io::Error::other(format!("{shown} {why}: {}", how_to_list(dirs[0]))))
}

/// How to go back to a snapshot.
#[derive(Clone, Copy)]
pub struct Asked {
    /// Newer names are removed.
    pub deletes: bool,
    /// Directories that were closed since are opened again.
    pub reopens: bool,
    pub is_dry: bool,
}

/// Gives the path the files that it had at the snapshot. A database comes back with its side files.
pub fn undo(typed: &Path, snapshot: &str, asked: Asked) -> io::Result<Report> {
    let path = system().real(typed);
    dirs_on_mount(&path)?;
    paths::need_directory(&path)?;
    let past = then(&path, snapshot)?;
    let source = &past.path;
    let failed = |error| io::Error::other(format!("cannot undo {}: {error}", typed.display()));
    let from = Place::top(source).map_err(failed)?;
    let to = Place::top(&path).map_err(failed)?;
    let mut pairs = vec![(from.clone(), to.clone())];
    let mut newer = Vec::new();
    let file = |at: &Path| match look(at) {
        Err(error) if error.kind() != io::ErrorKind::InvalidFilename => Err(failed(error)),
        found => Ok(found.unwrap_or(None).filter(Stat::is_file)),
    };
    for side in file(source)?.and(path.file_name()).into_iter().flat_map(journals::sides_of) {
        let was = source.with_file_name(&side);
        let is = path.with_file_name(&side);
        match file(&was)? {
            Some(_) => pairs.push((from.with_file_name(&side), to.with_file_name(&side))),
            None => newer.extend(file(&is)?.map(|found| (is, found.dev))),
        }
    }
    let existing = if asked.deletes { Existing::Deleted } else { Existing::Replaced };
    let job = Job { existing, reopens: asked.reopens, is_dry: asked.is_dry, ..Job::default() };
    let (mut report, has_stopped) = copy::run(pairs, &job);
    if report.names > 0 {
        buckets::note_public(
            dirs_on_mount(&path)?.into_iter().filter(|it| *it != path),
            &mut report,
        );
    }

    let deletes = asked.deletes && report.errors().next().is_none();
    for (side, device) in newer {
        if deletes && (asked.is_dry || files::remove(&to.locate(&side), device).is_ok()) {
            report.note(&side, What::Deleted);
        } else {
            report.note(&side, What::Newer);
            report.failure = report.failure.or_else(|| journals::warning(&side));
        }
    }
    Ok(report.of_undo((&path, typed), has_stopped))
}

/// How a name differs between two times.
#[derive(Clone, Copy, Debug, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    Added,
    Removed,
    Changed,
}

/// Reports each name from `path` on that differs between a snapshot and a later one, or the
/// present. A directory that was added or removed stands for all below it. Returns a failure for
/// each name that cannot be compared. Unless it `asks_masters` what has changed, it compares all names.
pub fn diff(
    path: &Path,
    (from, to): (Wanted, Option<Wanted>),
    asks_masters: bool,
    mut report: impl FnMut(Change, &Path),
) -> io::Result<Vec<io::Error>> {
    let now = system().real(path);
    let then = |word| then(&now, &snapshot_at(&now, word)?);
    let tops = [then(from)?, to.map_or(Ok(Entered::plain(now.clone())), then)?];
    let changed = asks_masters.then(|| Changed::between(&tops[0], &tops[1])).flatten();
    let mut left = vec![(path.to_owned(), tops, [true; 2])];
    let mut failures = Vec::new();
    while let Some((shown, both, listed)) = left.pop() {
        // A snapshot that is deleted meanwhile seems to lack every name, so only its listings say
        // which ones it lacks.
        let found = |nth: usize| match &both[nth].path {
            at if nth == 1 && to.is_none() => present(at),
            at if guard!(DIFF_OUTLIVES_SNAPSHOT, listed[nth]) => paths::stat(at).map(Some),
            at => look(at),
        };
        match compare(&both, &found, |change| report(change, &shown)) {
            Ok(None) => {}
            Ok(Some(names)) => {
                let both = both.map(Entered::descend);
                let mut all = BTreeSet::from_iter(names.iter().flat_map(BTreeMap::keys));
                all.retain(|name| match (&changed, names[0].get(*name), names[1].get(*name)) {
                    (Some(changed), Some(was), Some(is)) => !changed.spares(was, is),
                    _ => true,
                });
                left.extend(all.into_iter().rev().map(|name| {
                    let inside = both.each_ref().map(|dir| dir.below(name.as_ref()));
                    (shown.join(name), inside, names.each_ref().map(|all| all.contains_key(name)))
                }));
            }
            Err(error) => failures
                .push(io::Error::other(format!("cannot compare {}: {error}", shown.display()))),
        }
    }
    Ok(failures)
}

/// Reports how one name has changed. Returns the old and the new names in it, if it is a directory
/// at both times.
fn compare(
    [old, new]: &[Entered; 2],
    found: &dyn Fn(usize) -> io::Result<Option<Stat>>,
    changed: impl FnOnce(Change),
) -> io::Result<Option<[BTreeMap<OsString, Target>; 2]>> {
    match (found(0)?, found(1)?) {
        (Some(was), Some(is)) if was.dev == is.dev => {
            let old = short(old)?;
            let new = short(new)?;
            if !is_equal((&old, &was), (&new, &is))? {
                changed(Change::Changed);
            }
            if was.is_dir() && is.is_dir() {
                let names = |dir: &Path| system().list(&short(dir)?).map(BTreeMap::from_iter);
                return Ok(Some([names(&old)?, names(&new)?]));
            }
        }
        (Some(_), None) => changed(Change::Removed),
        (None, Some(_)) => changed(Change::Added),
        _ => {}
    }
    Ok(None)
}
