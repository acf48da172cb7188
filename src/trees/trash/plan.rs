//! Chooses the names that come back from the trash, and says why the others do not.

use super::Asked;
use super::sides::{Database, Fit};
use crate::attributes::{STICKY, is_more_open};
use crate::copy::{Entries, UNFINISHED};
use crate::paths::{directory_of, look, past_of, present, short, stat};
use crate::{Report, What, journals};
use mooseng_core::posix::trash;
use mooseng_core::seam::paths::{Entered, Stat, Target, system};
use mooseng_core::{guard, mark};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// An entry of the trash.
#[derive(Clone)]
pub(super) struct Removed {
    /// Nanoseconds since 1970.
    pub time_ns: u64,
    pub entry: PathBuf,
    pub is_dir: bool,
    /// One mount has made and removed the name without a listing between.
    pub is_fleeting: bool,
    /// When the last name that is not fleeting was removed from its directory or from one around
    /// it, of those that are gone.
    emptied_ns: u64,
    /// The files and directories that had this name before and were removed too.
    former: Vec<Removed>,
    /// The directory of the trash that lists it.
    dir: Rc<Listing>,
}

/// A directory of the trash.
struct Listing {
    entered: Entered,
    /// Its path for the user.
    shown: PathBuf,
}

/// The last removal of each name of a directory.
pub(super) type Removals = BTreeMap<OsString, Removed>;

impl Removed {
    /// The entry that the user has named.
    pub fn at(entry: &Path) -> io::Result<Removed> {
        let parsed = trash::Entry::parse(entry.file_name().unwrap_or_default().as_bytes());
        let time_ns = parsed.map_or(0, |it| it.time_ns);
        let is_dir = stat(entry)?.is_dir();
        let shown = directory_of(entry).to_owned();
        let dir = Rc::new(Listing { entered: Entered::plain(shown.clone()), shown });
        Ok(Removed {
            time_ns,
            entry: entry.into(),
            is_dir,
            is_fleeting: false,
            emptied_ns: 0,
            former: Vec::new(),
            dir,
        })
    }

    fn text(&self) -> &OsStr {
        self.entry.file_name().unwrap_or_default()
    }

    /// The entry's path for the user.
    pub fn shown(&self) -> PathBuf {
        self.dir.shown.join(self.text())
    }

    /// The versions of this name that are no directories.
    pub fn files(&self) -> impl Iterator<Item = &Removed> {
        self.former.iter().chain([self]).filter(|it| !it.is_dir)
    }

    /// What was removed from the same directory.
    pub fn beside(&self) -> io::Result<Removals> {
        list(Listing { entered: self.dir.entered.clone(), shown: self.dir.shown.clone() })
    }

    /// What was removed from this directory before the directory itself.
    fn inside(&self) -> io::Result<Removals> {
        let entered = self.dir.entered.below(self.text().as_ref()).descend();
        let mut all = list(Listing { entered, shown: self.shown() })?;
        let listed = all.values().filter(|it| !it.is_fleeting).map(|it| it.time_ns);
        let emptied_ns = listed.fold(self.emptied_ns, u64::max);
        all.values_mut().for_each(|it| it.emptied_ns = emptied_ns);
        Ok(all)
    }

    /// Whether this directory had a name, at any depth, that neither its successor `last` had nor
    /// `path` has now.
    fn had_more_than(&self, last: &Removed, path: &Path) -> io::Result<bool> {
        let mut left = vec![(self.clone(), Some(last.clone()), path.to_owned())];
        while let Some((earlier, last, dir)) = left.pop() {
            let later = last.filter(|it| it.is_dir).map(|it| it.inside()).transpose()?;
            let mut later = later.unwrap_or_default();
            for (name, removed) in earlier.inside()? {
                let last = later.remove(&name);
                let path = dir.join(name);
                if last.is_none() && present(&path)?.is_none() {
                    return Ok(true);
                }
                left.extend(removed.is_dir.then_some((removed, last, path)));
            }
        }
        Ok(false)
    }

    /// Whether a program has removed the name in its own work, so that it would not fit the files
    /// around it. A side file counts as such until [`Plan::add_with_sides`] finds that it belongs
    /// to a database that comes back.
    fn is_routine(&self, path: &Path, around: &Removals) -> bool {
        let name = path.file_name().unwrap_or_default();
        if let Some(database) = journals::database_of(name).filter(|_| !self.is_dir)
            && (around.get(database).is_some_and(|it| !it.is_dir)
                || present(&path.with_file_name(database))
                    .is_ok_and(|it| it.is_some_and(|it| it.is_file()))
                || journals::is_of_sqlite(&self.entry))
        {
            return true;
        }
        let is_work =
            self.time_ns < self.emptied_ns || journals::is_for_programs(path, self.is_dir);
        (self.is_fleeting && is_work) || journals::locks_git(path)
    }
}

/// Reads a directory of the trash.
fn list(dir: Listing) -> io::Result<Removals> {
    let dir = Rc::new(dir);
    let mut all = Removals::new();
    for (text, Target { is_dir, .. }) in system().list(&short(&dir.entered.path)?)? {
        if let Some(trash::Entry { time_ns, is_routine: is_fleeting, name }) =
            trash::Entry::parse(text.as_bytes())
            && !name.starts_with(UNFINISHED.as_bytes())
        {
            let removed = Removed {
                time_ns,
                entry: dir.entered.path.join(&text),
                is_dir,
                is_fleeting,
                emptied_ns: 0,
                former: Vec::new(),
                dir: dir.clone(),
            };
            keep_later(&mut all, OsStr::from_bytes(name).into(), removed);
        }
    }
    Ok(all)
}

fn keep_later(all: &mut Removals, name: OsString, mut later: Removed) {
    if let Some(mut earlier) = all.remove(&name) {
        if !guard!(UNDO_TAKES_OLDER_VERSION, later.time_ns >= earlier.time_ns) {
            std::mem::swap(&mut later, &mut earlier);
        }
        // A journal has a version for each transaction, so the longer list is not copied.
        if later.former.len() < earlier.former.len() {
            std::mem::swap(&mut later.former, &mut earlier.former);
        }
        later.former.append(&mut earlier.former);
        later.former.push(earlier);
    }
    all.insert(name, later);
}

/// Tells a file from its other versions, but not from a copy that an undo has made.
fn version(found: &Stat) -> Option<(u64, i64)> {
    (!found.is_dir()).then_some((found.size, found.mtime_ns))
}

/// A removal that may be taken back.
struct Candidate {
    removed: Removed,
    path: PathBuf,
    /// The entry of its directory, if that is gone too.
    within: Option<Rc<OsStr>>,
    /// Why it is left out.
    objection: Option<What>,
}

/// What an undo brings back.
pub(super) struct Plan {
    asked: Asked,
    /// Removals from this time on count.
    since_ns: u64,
    /// By the time that counts for them, and by that of the removal, which no other one has. No
    /// side file counts as later than its database.
    candidates: BTreeMap<(u64, u64), Candidate>,
    /// The side files that exist and would damage a database, by the time of its removal.
    harmful: BTreeMap<u64, Vec<PathBuf>>,
    /// The chosen entries whose directories exist, each with the path that it gets.
    pub missing: Vec<(Removed, PathBuf)>,
    /// The chosen entries of the directories that are gone.
    pub chosen: BTreeMap<OsString, Entries>,
    /// The notes for the present file, if the undo replaces the path.
    pub replaced: Vec<What>,
    /// Whether the trash has any name of that time, missing or not.
    pub has_found: bool,
    pub report: Report,
}

impl Plan {
    pub fn new(asked: Asked) -> Plan {
        let (candidates, harmful, missing, chosen, replaced, report) = Default::default();
        let mut plan = Plan {
            asked,
            since_ns: asked.since_ns.unwrap_or(u64::MAX),
            candidates,
            harmful,
            missing,
            chosen,
            replaced,
            has_found: false,
            report,
        };
        plan.begins_at(asked.now_ns);
        plan
    }

    /// The mistake includes a removal at this time, and so all that came less than a pause before
    /// it.
    pub fn begins_at(&mut self, time_ns: u64) {
        if self.asked.since_ns.is_none() {
            self.since_ns = self.since_ns.min(time_ns.saturating_sub(trash::MISTAKE_NS));
        }
    }

    pub fn covers(&self, time_ns: u64) -> bool {
        time_ns >= self.since_ns
    }

    /// What was removed from a directory that exists.
    pub fn removed_from(&self, dir: &Path) -> io::Result<Removals> {
        let Some(top) = past_of(dir)?.map(|past| past.join(trash::NAME)) else {
            return Ok(Removals::new());
        };
        if look(&top)?.is_none() {
            return Ok(Removals::new());
        }
        list(Listing { entered: Entered::plain(top.clone()).enter(), shown: top })
    }

    /// What was removed from the earlier directories of a path. `dirs` are the path and the
    /// directories above it, the innermost first. A trash that the caller may not read adds
    /// nothing.
    pub fn removed_from_earlier(&self, dirs: &[&Path]) -> Removals {
        let merge = |all: &mut Removals, more: io::Result<Removals>| {
            more.into_iter().flatten().for_each(|(name, one)| keep_later(all, name, one));
        };
        let mut all = Removals::new();
        for (dir, parent) in dirs.iter().zip(dirs.iter().skip(1)).rev() {
            merge(&mut all, self.removed_from(parent));
            let last = all.remove(dir.file_name().unwrap_or_default());
            all.clear();
            let versions = last.iter().flat_map(|last| last.former.iter().chain([last]));
            versions.filter(|it| it.is_dir).for_each(|it| merge(&mut all, it.inside()));
        }
        all
    }

    fn add(&mut self, candidate: Candidate) {
        self.candidates.insert((candidate.removed.time_ns, candidate.removed.time_ns), candidate);
    }

    /// Adds a name, and judges its side files in place of the candidates that they are so far. `is`
    /// is the file that it replaces.
    fn add_with_sides(&mut self, candidate: Candidate, around: &Removals, is: Option<&Stat>) {
        let Candidate { removed, path, within, objection } = &candidate;
        let name = path.file_name().unwrap_or_default();
        let database = Database { removed, last: around.get(name), present: is };
        for name in journals::sides_of(name).filter(|_| !removed.is_dir && objection.is_none()) {
            let path = path.with_file_name(&name);
            let last = around.get(&name);
            let found = last.filter(|it| !it.is_dir).map(|last| {
                self.candidates.remove(&(last.time_ns, last.time_ns));
                database.side(&path, last)
            });
            let stays = within.is_none().then(|| present(&path).ok().flatten()).flatten();
            if let Some(stays) = &stays {
                let own = found.filter(|it| it.1 == Fit::Own).and_then(|it| stat(&it.0.entry).ok());
                if database.has_left(stays) || own.is_some_and(|it| version(&it) == version(stays))
                {
                    continue;
                }
                self.harmful.entry(removed.time_ns).or_default().push(path.clone());
            }
            let Some((side, fit)) = found else { continue };
            let objection = match (fit, stays) {
                (Fit::Own, Some(_)) => Some(What::Taken { version: side.shown() }),
                (_, Some(_)) => continue,
                (Fit::Own, None) => None,
                _ if self.asked.all => None,
                (Fit::Doubtful, None) => Some(What::Doubtful { version: side.shown() }),
                (Fit::Spent, None) => Some(What::Routine),
            };
            let counts_ns = side.time_ns.min(removed.time_ns);
            let candidate =
                Candidate { removed: side.clone(), path, within: within.clone(), objection };
            self.candidates.insert((counts_ns, side.time_ns), candidate);
        }
        self.add(candidate);
    }

    /// Names the side files that would damage the database of this removal, and fails the undo for
    /// them.
    fn warn(&mut self, removed_ns: u64) {
        for side in self.harmful.remove(&removed_ns).unwrap_or_default() {
            if let Some(failure) = journals::warning(&side) {
                self.report.note(&side, What::Harmful);
                self.report.failure.get_or_insert(failure);
            }
        }
    }

    /// Names the earlier directories of a path that were removed in the time of the mistake and
    /// would add names. Only the last one comes back.
    fn note_former(&mut self, path: &Path, last: &Removed) {
        for earlier in last.former.iter().filter(|it| it.is_dir) {
            if self.covers(earlier.time_ns) && earlier.had_more_than(last, path).unwrap_or(true) {
                self.report.note(path, What::Former { version: earlier.shown() });
            }
        }
    }

    fn objection(&self, removed: &Removed, path: &Path, around: &Removals) -> Option<What> {
        (!self.asked.all && removed.is_routine(path, around)).then_some(What::Routine)
    }

    /// Adds the path that the user has named. `is` is the file that it replaces.
    pub fn add_path(
        &mut self,
        path: &Path,
        removed: Removed,
        around: &Removals,
        is: Option<&Stat>,
    ) {
        let candidate = Candidate { removed, path: path.into(), within: None, objection: None };
        self.add_with_sides(candidate, around, is);
    }

    /// Adds the names that are missing in and below a directory that exists. `earlier` is a removed
    /// directory of its name.
    pub fn add_below(&mut self, top: &Path, earlier: Option<Removed>) -> io::Result<()> {
        let device = stat(top)?.dev;
        let mut left = vec![(top.to_owned(), earlier)];
        while let Some((dir, earlier)) = left.pop() {
            match self.add_in(&dir, earlier, device) {
                Ok(below) => left.extend(below),
                Err(error) if dir == top => return Err(error),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    self.report.note(&dir, What::Unseen)
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => self.report.failed(&dir, &error),
            }
        }
        Ok(())
    }

    /// What was removed from a directory that exists, and from the earlier one.
    fn removed_from_both(&mut self, dir: &Path, earlier: Option<Removed>) -> io::Result<Removals> {
        let mut all = Removals::new();
        for removed in [Some(self.removed_from(dir)), earlier.as_ref().map(Removed::inside)]
            .into_iter()
            .flatten()
        {
            match removed {
                // The caller may still write directories below this one.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    self.report.note(dir, What::Unseen)
                }
                // The earlier directory has left the trash meanwhile.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => {
                    mark!("undo meets a directory that has expired");
                }
                removed => {
                    removed?.into_iter().for_each(|(name, one)| keep_later(&mut all, name, one))
                }
            }
        }
        if let Some(earlier) = earlier.filter(|it| self.covers(it.time_ns)) {
            self.note_former(dir, &earlier);
            let is = short(dir)?;
            let was = short(&earlier.entry)?;
            let found = stat(&is)?;
            if stat(&was).and_then(|it| is_more_open((&is, &found), (&was, &it))).unwrap_or(false) {
                self.report.note(dir, What::Opened);
            }
        }
        Ok(all)
    }

    /// [`Plan::add_below`] for one directory. Returns those in it.
    fn add_in(
        &mut self,
        dir: &Path,
        earlier: Option<Removed>,
        device: u64,
    ) -> io::Result<Vec<(PathBuf, Option<Removed>)>> {
        let all = self.removed_from_both(dir, earlier)?;
        let mut below = Vec::new();
        // In a directory such as /tmp the copy of another user's file would keep that user from the
        // name.
        let found = stat(dir)?;
        let me = system().user();
        let is_shared = found.mode & STICKY != 0 && ![0, found.uid].contains(&me);
        // Side files come before their database.
        for (name, removed) in all.iter().rev() {
            let path = dir.join(name);
            let objection = match present(&path)? {
                None if is_shared && !stat(&removed.entry).is_ok_and(|it| it.uid == me) => {
                    Some(What::Foreign)
                }
                None => self.objection(removed, &path, &all),
                Some(is) => {
                    let is_other =
                        || stat(&removed.entry).is_ok_and(|was| version(&was) != version(&is));
                    self.has_found |= self.covers(removed.time_ns);
                    if !self.covers(removed.time_ns)
                        || journals::is_for_programs(&path, removed.is_dir)
                        || !is_other()
                    {
                        continue;
                    }
                    Some(What::Taken { version: removed.shown() })
                }
            };
            let candidate = Candidate { removed: removed.clone(), path, within: None, objection };
            self.add_with_sides(candidate, &all, None);
        }
        let at = short(dir)?;
        for (name, Target { is_dir, .. }) in system().list(&at)? {
            if is_dir
                && system().stat(&at.join(&name)).is_ok_and(|it| it.dev == device)
                && !name.as_bytes().starts_with(UNFINISHED.as_bytes())
            {
                below.push((dir.join(&name), all.get(&name).filter(|it| it.is_dir).cloned()));
            }
        }
        Ok(below)
    }

    /// Goes through the candidates from the latest on. A directory's names were removed before it,
    /// so they join in time.
    pub fn choose(&mut self) {
        while let Some(((removed_ns, _), Candidate { removed, path, within, objection })) =
            self.candidates.pop_last()
        {
            let older = (!self.covers(removed_ns)).then_some(What::Older { removed_ns });
            if let Some(what) = older.or(objection) {
                self.report.note(&path, what);
                continue;
            }
            // The temporary files of a busy program would leave no pause.
            if within.is_some() || !removed.is_fleeting {
                self.begins_at(removed_ns);
            }
            self.note_former(&path, &removed);
            self.warn(removed.time_ns);
            match if removed.is_dir { removed.inside() } else { Ok(Removals::new()) } {
                Ok(all) => {
                    let within = Some(Rc::from(removed.text()));
                    for (name, one) in all.iter().rev() {
                        let path = path.join(name);
                        let objection = self.objection(one, &path, &all);
                        let candidate = Candidate {
                            removed: one.clone(),
                            path,
                            within: within.clone(),
                            objection,
                        };
                        self.add_with_sides(candidate, &all, None);
                    }
                }
                Err(error) => {
                    self.report.failed(&path, &error);
                    continue;
                }
            }
            let name = |path: &Path| path.file_name().unwrap_or_default().to_owned();
            match within {
                Some(dir) => drop(
                    self.chosen
                        .entry(dir.to_os_string())
                        .or_default()
                        .insert(name(&path), name(&removed.entry)),
                ),
                None => self.missing.push((removed, path)),
            }
        }
    }
}
