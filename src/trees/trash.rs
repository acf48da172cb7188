//! Brings removed names back from the trash.

mod plan;
mod sides;

use super::attributes::is_more_open;
use super::compare::is_equal;
use super::copy::{self, Existing, Job, UNFINISHED};
use super::paths::{self, directory_of, is_past, look, present, short, stat};
use super::place::Place;
use super::{Report, What, buckets, files, journals};
use mooseng_core::posix::trash;
use mooseng_core::seam::paths::{Stat, system};
use plan::{Plan, Removed};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Which removals to take back.
#[derive(Clone, Copy)]
pub struct Asked {
    /// Nanoseconds since 1970; without it, those since the last pause.
    pub since_ns: Option<u64>,
    /// The present time.
    pub now_ns: u64,
    /// Routine ones too.
    pub all: bool,
    pub is_dry: bool,
}

/// A name in the trash of a directory.
pub struct Listed {
    /// Of its removal, nanoseconds since 1970.
    pub time_ns: u64,
    pub name: PathBuf,
    pub is_dir: bool,
    /// Unknown for a removal under an older release.
    pub remover: Option<trash::Remover>,
}

/// The names that were removed from a directory, as far as the caller may see them, the oldest first.
/// The directory may itself be an entry of the trash.
pub fn list(typed: &Path) -> io::Result<Vec<Listed>> {
    let failed = |error: io::Error| io::Error::other(format!("{}: {error}", typed.display()));
    let mut dir = system().real(typed);
    if !system().stat_target(&dir).map_err(failed)?.is_dir() {
        return Err(failed(io::Error::other(
            "not a directory: specify the directory that contained the file",
        )));
    }
    if !paths::is_on_mount(&dir) {
        return Err(failed(io::Error::other("not on a MooseNG mount")));
    }
    dir.push("");
    if !is_past(&stat(&dir).map_err(failed)?) {
        let Some(past) = paths::past_of(&dir).map_err(failed)? else { return Ok(Vec::new()) };
        dir = past.join(trash::NAME);
    }
    let entries = match system().list(&short(&dir)?) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(failed)?,
    };
    let listed = entries.iter().filter_map(|(text, target)| {
        let trash::Entry { time_ns, name, .. } = trash::Entry::parse(text.as_bytes())?;
        let name = OsStr::from_bytes(name).into();
        Some(Listed { time_ns, name, is_dir: target.is_dir, remover: remover(&dir, time_ns) })
    });
    let mut all = Vec::from_iter(listed);
    all.sort_by_key(|it| it.time_ns);
    Ok(all)
}

/// Who has removed the entry with this time from a directory of the trash.
fn remover(dir: &Path, time_ns: u64) -> Option<trash::Remover> {
    let ask = |detail| paths::xattr_of(dir, &format!("{}{time_ns}{detail}", trash::REMOVER));
    // Masters before version 0.6.0 know no agents.
    trash::Remover::parse(&ask(trash::WITH_AGENT).or_else(|_| ask("")).ok()?)
}

/// The path that an entry of the trash had; `None` for a path outside of the trash.
fn origin(entry: &Path) -> Option<PathBuf> {
    let name = |path: &Path| {
        Some(OsStr::from_bytes(trash::Entry::parse(path.file_name()?.as_bytes())?.name).to_owned())
    };
    let names: Vec<_> = entry.ancestors().map_while(name).collect();
    let top = entry
        .ancestors()
        .nth(names.len())
        .filter(|top| top.ends_with(trash::NAME) && !names.is_empty())?;
    let dir = top.parent()?.parent()?;
    let is_trash =
        stat(top).is_ok_and(|it| is_past(&it)) && stat(dir).is_ok_and(|it| !is_past(&it));
    is_trash.then(|| names.iter().rev().fold(dir.to_owned(), |path, name| path.join(name)))
}

/// Whether the present file has taken the name by the rename that removed this version, and has not
/// changed since. A rename gives both files one ctime. That of the version rises if a program goes
/// on to use it.
fn is_successor(present: &Stat, (version, removed_ns): (&Stat, u64)) -> bool {
    let is = present.ctime_ns;
    let was = version.ctime_ns;
    is == was || is <= was.min(removed_ns.cast_signed())
}

/// Plans the undo of a path, to this version or else to its last one.
fn make_plan(plan: &mut Plan, path: &Path, named: Option<Removed>) -> io::Result<()> {
    let is = present(path)?;
    let name = path.file_name().unwrap_or_default();
    let is_dir = is.as_ref().is_some_and(Stat::is_dir);
    let is_named = named.is_some();
    let mut around =
        match named.as_ref().map_or_else(|| plan.removed_from(directory_of(path)), Removed::beside)
        {
            Err(_) if is_dir || is_named => Default::default(),
            around => around?,
        };
    if !is_named && !around.contains_key(name) {
        // The directories above the path may have been removed and made anew.
        let dirs = paths::dirs_on_mount(directory_of(path)).unwrap_or_default();
        around = plan.removed_from_earlier(&dirs);
    }
    let last = named.or(around.get(name).cloned().filter(|_| path.file_name().is_some()));
    if is_dir {
        if is_named && last.as_ref().is_some_and(|it| !it.is_dir) {
            return Err(io::Error::other("it is now a directory; move it out of the way"));
        }
        last.iter().filter(|_| is_named).for_each(|last| plan.begins_at(last.time_ns));
        return plan.add_below(path, last.filter(|it| it.is_dir));
    }
    let Some(last) = last else { return Ok(()) };
    plan.begins_at(last.time_ns);
    let Some(is) = is.filter(|_| plan.covers(last.time_ns)) else {
        plan.add_path(path, last, &around, None);
        return Ok(());
    };
    let was = stat(&last.entry)?;
    plan.has_found = true;
    if last.is_dir {
        return Err(io::Error::other(
            "it was a directory but no longer is; move it out of the way",
        ));
    }
    let version = short(&last.entry)?;
    let at = short(path)?;
    if is_equal((&version, &was), (&at, &is)).unwrap_or(false) {
        return Ok(());
    }
    if !is_named && !is_successor(&is, (&was, last.time_ns)) {
        let version = last.shown().display().to_string();
        let date = super::date(last.time_ns.cast_signed());
        return Err(io::Error::other(format!(
            "it was modified after its last version was moved to the trash at {date}; to replace \
             it anyway, undo {version}"
        )));
    }
    plan.replaced.push(What::Replaced { present_ns: is.mtime_ns, version_ns: was.mtime_ns });
    if !was.is_symlink() && is_more_open((&version, &was), (&at, &is)).unwrap_or(false) {
        plan.replaced.push(What::Opened);
    }
    plan.add_path(path, last, &around, Some(&is));
    Ok(())
}

/// Brings back a path that was removed or replaced, and the names below it that were removed with
/// it. The path may be an entry of the trash. Also returns the path as the user should see it.
pub fn undo(typed: &Path, asked: Asked) -> io::Result<(PathBuf, Report)> {
    let given = system().real(typed);
    let origin = origin(&given);
    let (path, typed) = origin.as_ref().map_or((&given, typed), |path| (path, path));
    let failed = |error| io::Error::other(format!("cannot undo {}: {error}", typed.display()));
    let dir = paths::dirs_on_mount(path)?[0];
    paths::need_directory(path)?;
    // The mount may still be storing files that were removed just after their close.
    paths::sync(dir).map_err(|error| {
        io::Error::other(format!("{}: {error}; you can run the command again", typed.display()))
    })?;
    let named = origin.as_ref().map(|_| Removed::at(&given)).transpose().map_err(failed)?;
    let top = Place::top(path).map_err(failed)?;
    let mut plan = Plan::new(asked);
    make_plan(&mut plan, path, named).map_err(failed)?;
    plan.choose();
    let mut report = std::mem::take(&mut plan.report);
    if plan.missing.is_empty() && !plan.has_found && report.routine == 0 {
        report.failure = Some(io::Error::other(format!(
            "the trash has nothing for {} from that time: try --since or --to, and check whether \
             `mooseng history` is off",
            typed.display()
        )));
    }
    for (removed, name) in
        plan.missing.iter().filter(|it| asked.is_dry || (it.1 == *path && !it.0.is_dir))
    {
        let remover = remover(directory_of(&removed.entry), removed.time_ns);
        let user = remover.as_ref().and_then(|it| it.user);
        let agent = remover.as_ref().and_then(|it| it.agent.clone());
        let host = remover.map(|it| it.host);
        report.note(name, What::Back { removed_ns: removed.time_ns, user, host, agent });
    }
    let mut has_stopped = restore(&mut plan, &top, asked.is_dry, &mut report);
    if !has_stopped && let Err(error) = paths::sync(dir) {
        report.failed(path, &error);
        has_stopped = true;
    }
    let above = plan.missing.iter().flat_map(|(_, name)| name.ancestors().skip(1));
    buckets::note_public(BTreeSet::from_iter(above), &mut report);

    if report.errors().any(|(at, _)| at == path) {
        report.notes.retain(|note| note.path != *path || !matches!(note.what, What::Back { .. }));
    } else if !plan.replaced.is_empty() {
        if !asked.is_dry && !has_stopped {
            plan.replaced.extend(displaced(&plan, path));
        }
        plan.replaced.into_iter().for_each(|what| report.note(path, what));
    }
    Ok((typed.to_owned(), report.of_undo((path, typed), has_stopped)))
}

/// Where the trash has the file that the undo has replaced. After `mv a b` that is the only copy of
/// `a`.
fn displaced(plan: &Plan, path: &Path) -> Option<What> {
    let last = plan.removed_from(directory_of(path)).ok()?.remove(path.file_name()?)?;
    let is_new = plan.missing.iter().all(|(restored, _)| restored.time_ns < last.time_ns);
    is_new.then(|| What::Displaced { version: last.shown() })
}

/// Makes each missing name under another one first, so that a repeated undo can tell what an
/// interrupted one has left unfinished. Returns whether an error has stopped the work.
fn restore(plan: &mut Plan, top: &Place, is_dry: bool, report: &mut Report) -> bool {
    let unfinished = |(removed, name): &(Removed, PathBuf)| {
        (removed.entry.clone(), name.with_file_name(format!("{UNFINISHED}-{}", removed.time_ns)))
    };
    let pairs: Vec<_> = plan.missing.iter().map(unfinished).collect();
    let names: std::collections::BTreeMap<&Path, &Path> =
        pairs.iter().zip(&plan.missing).map(|(pair, it)| (&*pair.1, &*it.1)).collect();
    let job = Job {
        existing: Existing::Deleted,
        reopens: true,
        is_dry,
        chosen: Some(std::mem::take(&mut plan.chosen)),
        ..Job::default()
    };
    let places = pairs.iter().map(|(entry, new)| (Place::in_trash(entry), top.locate(new)));
    let (mut copied, has_stopped) = copy::run(places.collect(), &job);
    copied.notes.retain(|note| {
        matches!(
            note.what,
            What::Failed { .. } | What::SettingsBack { .. } | What::SettingsLeftOut { .. }
        )
    });
    for note in &mut copied.notes {
        let part = note.path.ancestors().find_map(|new| names.get_key_value(new));
        note.path =
            part.map_or(note.path.clone(), |(new, name)| paths::moved(&note.path, new, name));
    }
    report.add(copied);
    // The parts stay, because the trash may lose its versions before the user has made room.
    for (new, name) in names.iter().filter(|(new, _)| has_stopped && stat(new).is_ok()) {
        report.note(name, What::Unfinished { at: new.to_path_buf() });
    }
    // A database comes before its side files, which must not come back without it.
    let mut names: Vec<_> = names.into_iter().filter(|_| !has_stopped && !is_dry).collect();
    names.sort_by_key(|(_, name)| *name);
    for (new, name) in names {
        let replaces = name == top.path() && !plan.replaced.is_empty();

        let database =
            name.file_name().and_then(journals::database_of).map(|it| name.with_file_name(it));
        let rename = || {
            if database.is_some_and(|database| report.errors().any(|(at, _)| at == database)) {
                return Err(io::Error::other("its database was not restored"));
            }
            system().rename(&top.locate(new).reach()?, &top.locate(name).reach()?, replaces)
        };
        match rename() {
            // The copy has reported why it has left the name out.
            Err(error)
                if error.kind() == ErrorKind::NotFound && report.errors().next().is_some() => {}
            Err(error) => {
                report.failed(name, &error);
                let found = look(new).ok().flatten();
                let removed = found.map(|found| files::remove(&top.locate(new), found.dev));
                removed.and_then(Result::err).inspect(|error| report.failed(new, error));
            }
            Ok(()) => {}
        }
    }
    has_stopped
}
