//! The names that only the target has: removes them, reports them, or counts them beforehand.

use crate::Import;
use crate::attributes::{differs, is_moved};
use crate::conflicts::Conflicts;
use crate::excluded::Excluded;
use crate::half_copies::part_of;
use crate::ledger::{Key, Ledger};
use crate::pass::{Copy, Pass};
use crate::tally::{Progress, Tally};
use mooseng_core::seam::Mutex;
use mooseng_core::seam::paths::{Entered, system};
use mooseng_trees::walk::{self, Dir, Entry, Visitor};
use mooseng_trees::{hold, present};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// So many names of a source directory are taken from its listing. Others are looked up.
const LISTED_MAX: usize = 10_000;

impl Pass<'_> {
    /// Removes a name of the target with all below it, except for conflicts and excluded names.
    /// `path` begins at the top. Returns whether the name is gone.
    pub fn delete(&self, path: &Path, target: &Path, device: u64) -> io::Result<bool> {
        let is = system().stat(target)?;
        if self.excluded.has(Path::new(""), path, is.is_dir()) {
            return Ok(false);
        }
        if is.dev != device || is.is_dir() && is_moved(target)? {
            return Err(io::Error::other(
                "missing from the source, but not deleted because it contains a mount point or \
                 files moved by --move",
            ));
        }
        let mut is_empty = true;
        if is.is_dir() {
            let dir = hold(target)?;
            for entry in system().open_listing(&dir)? {
                let name = entry?.name();
                let path = path.join(&name);
                let deleted = self.delete(&path, &dir.join(name), device);
                is_empty &= deleted.map_err(|error| self.failed(&path, error)).unwrap_or(false);
            }
        } else if path
            .parent()
            .zip(path.file_name())
            .and_then(|(dir, name)| part_of(dir, name))
            .is_none()
        {
            self.conflicts.vet_with_bytes((target, &is), None)?;
        }
        if is_empty {
            system().remove(target, is.is_dir())?;
            self.tally.counts.lock().deleted += 1;
            self.miss_volume(path);
        }
        Ok(is_empty)
    }

    /// Removes the half copies of earlier passes, and removes or reports the names that the source
    /// lacks.
    pub fn clean(&self, (path, source): (&Path, &Path), copy: &Copy) -> io::Result<()> {
        let minds = (self.deletes() || self.verifies() || self.options.exact)
            && !copy.is_moved
            && self.is_mine(path.as_os_str().as_bytes());
        let source = hold(source)?;
        let device = system().stat(&copy.target.path)?.dev;
        // A listing brings the answers about many names at once.
        let listing = minds.then(|| system().open_listing(&source)).transpose()?;
        let listed = listing.into_iter().flatten().take(LISTED_MAX).map_while(Result::ok);
        let listed = BTreeSet::from_iter(listed.map(|it| it.name()));
        for entry in system().open_listing(&copy.target)? {
            let entry = entry?;
            let name = entry.name();
            let maker = part_of(path, &name);
            let is_half =
                maker.is_some_and(|it| self.options.part.1 == 1 || it == self.options.part.0);
            let is_gone = || {
                !listed.contains(&name)
                    && system()
                        .stat(&source.path.join(&name))
                        .is_err_and(|it| it.kind() == ErrorKind::NotFound)
            };
            if !(is_half || minds && maker.is_none()) || !is_gone() {
                continue;
            }
            let target = copy.target.join(&name);
            let done = if is_half && !self.verifies() {
                system().remove(&target, false)
            } else if self.excluded.has(path, &name, entry.stat(false).is_ok_and(|it| it.is_dir()))
            {
                Ok(())
            } else if self.deletes() {
                // A source that has vanished lacks every name.
                let delete = |()| self.delete(&path.join(&name), &target, device);
                self.vet_source().and_then(delete).map(drop)
            } else {
                Err(differs(
                    "exists only in the target; --delete removes it unless it is a conflict",
                ))
            };
            done.unwrap_or_else(|error| self.failed(&path.join(&name), error));
        }
        Ok(())
    }

    fn miss_volume(&self, deleted: &Path) {
        if self.origin.is_volume(deleted) {
            let text = "its volume was deleted; if the directory was renamed, the new one has \
                no quota or export";
            self.tally.list("note", deleted, text);
        }
    }

    fn vet_source(&self) -> io::Result<()> {
        let first = system().open_listing(self.source)?.next();
        first
            .ok_or_else(|| io::Error::new(ErrorKind::NotConnected, "the source is now empty"))?
            .map(drop)
    }
}

/// What `--delete` would do.
#[derive(Default, serde::Serialize)]
pub struct Preview {
    /// Of the target, with its directories.
    pub names: u64,
    /// Those that the source lacks.
    pub deleted: u64,
    /// Those of them that no recorded pass has made.
    pub unrecorded: u64,
}

impl Import<'_> {
    /// Walks the target. If it `is_listing`, `progress` gets each name that `--delete` would remove.
    /// Fails if either side cannot be read at all.
    pub fn preview(&self, progress: &dyn Progress, is_listing: bool) -> io::Result<Preview> {
        let counter = Counter {
            is_listing,
            device: system().stat(self.target)?.dev,
            ledger: self.ledger,
            excluded: self.excluded,
            conflicts: Conflicts::new(&self.options, self.ledger),
            tally: Tally::new(progress),
            preview: Mutex::default(),
        };
        walk::run(&counter, self.target, Some(self.source.clone()), self.options.threads)?;
        let stopped = counter.tally.counts.lock().stopped.take();
        let preview = std::mem::take(&mut *counter.preview.lock());
        stopped.map_or(Ok(preview), |why| Err(io::Error::other(why)))
    }
}

impl Preview {
    /// Fails if most of the target would go although no record says that it came from this source.
    pub(crate) fn vet(&self) -> io::Result<()> {
        if self.unrecorded * 2 <= self.names {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "--delete would remove {} of the target's {} entries, and there is no record that an \
             earlier pass imported them: check that the source is mounted; --dry-run lists them, \
             and --force removes them",
            self.unrecorded, self.names
        )))
    }
}

struct Counter<'a> {
    is_listing: bool,
    device: u64,
    ledger: &'a Ledger,
    excluded: &'a Excluded,
    conflicts: Conflicts<'a>,
    tally: Tally<'a>,
    preview: Mutex<Preview>,
}

impl Counter<'_> {
    /// Whether the source has this entry of the target, as the same kind.
    fn is_in_source(dir: &Dir<Option<Entered>>, entry: &Entry) -> io::Result<bool> {
        let Some(source) = &dir.own else { return Ok(false) };
        let found = present(&source.join(&entry.name))?;
        Ok(found.is_some_and(|it| it.is_dir() == entry.found.is_dir()))
    }

    fn count(&self, dir: &Dir<Option<Entered>>, entry: &Entry) -> io::Result<()> {
        let is = &entry.found;
        self.preview.lock().names += 1;
        if Self::is_in_source(dir, entry)? {
            return Ok(());
        }
        if self.is_listing {
            if !is.is_dir() {
                self.conflicts.vet((&dir.source.join(&entry.name), is), None)?;
            }
            self.tally.list("would delete", &dir.path.join(&entry.name), "missing from the source");
        }
        let is_recorded = self.ledger.get(Key::Copy(is.ino)).is_some();
        let mut preview = self.preview.lock();
        preview.deleted += 1;
        preview.unrecorded += u64::from(!is_recorded);
        Ok(())
    }
}

impl Visitor for Counter<'_> {
    /// The source's directory of the same path.
    type Own = Option<Entered>;
    type Single = Entry;

    fn batch(&self, dir: &Dir<Self::Own>, mut entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        entries.retain(|it| {
            it.found.dev == self.device
                && part_of(&dir.path, &it.name).is_none()
                && !self.excluded.has(&dir.path, &it.name, it.found.is_dir())
        });
        for entry in entries.iter().filter(|it| !it.found.is_dir()) {
            let path = || dir.path.join(&entry.name);
            self.count(dir, entry).unwrap_or_else(|error| self.failed(&path(), error));
        }
        entries.retain(|it| it.found.is_dir());
        Ok(entries)
    }

    fn single(&self, dir: &Dir<Self::Own>, entry: Entry) -> io::Result<Option<Self::Own>> {
        if is_moved(&dir.source.join(&entry.name))? {
            return Ok(None);
        }
        self.count(dir, &entry)?;
        let is_in_source = Self::is_in_source(dir, &entry)?;
        let source = dir.own.as_ref().filter(|_| is_in_source);
        source.map(|it| hold(&it.join(&entry.name))).transpose().map(Some)
    }

    fn failed(&self, path: &Path, error: io::Error) {
        self.tally.failed(path, error);
    }

    fn has_stopped(&self) -> bool {
        self.tally.has_stopped()
    }
}
