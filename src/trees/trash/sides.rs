//! Tells by their times whether a side file of SQLite belongs to a database in the trash.

use super::plan::Removed;
use crate::journals;
use crate::paths::stat;
use mooseng_core::seam::paths::Stat;
use std::io;
use std::path::Path;

/// When a file has existed, by the clocks of the mounts; nanoseconds since 1970.
#[derive(Clone, Copy)]
struct Life {
    born_ns: i64,
    written_ns: i64,
    gone_ns: i64,
}

impl Life {
    /// Before Linux 6.6 the mtime stands for the time of birth.
    fn of_present(found: &Stat) -> Life {
        let written_ns = found.mtime_ns;
        Life { born_ns: found.born_ns.unwrap_or(written_ns), written_ns, gone_ns: i64::MAX }
    }

    /// The ctime tells when the program removed the file, and the entry only when the masters did.
    /// A later use raises the ctime.
    fn of(removed: &Removed) -> io::Result<Life> {
        let found = stat(&removed.entry)?;
        let gone_ns = found.ctime_ns.min(removed.time_ns.cast_signed());
        Ok(Life { gone_ns, ..Life::of_present(&found) })
    }

    fn meets(self, other: Life) -> bool {
        self.born_ns < other.gone_ns && other.born_ns < self.gone_ns
    }
}

/// How a removed side file stands to a database.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fit {
    Own,
    /// It may hold a part of this database, or of another one.
    Doubtful,
    /// The database has gone on without it.
    Spent,
}

/// A version of a database that comes back.
pub(super) struct Database<'a> {
    pub removed: &'a Removed,
    /// The last removal of its name, which knows the earlier ones.
    pub last: Option<&'a Removed>,
    /// The file that it replaces.
    pub present: Option<&'a Stat>,
}

impl Database<'_> {
    /// The version of a side file that was there when the database was removed, or else the one
    /// before, or else the next one.
    pub fn side<'a>(&self, path: &Path, last: &'a Removed) -> (&'a Removed, Fit) {
        let (after, before): (Vec<_>, Vec<_>) =
            last.files().partition(|it| it.time_ns > self.removed.time_ns);
        let nearest = [
            after.into_iter().min_by_key(|it| it.time_ns),
            before.into_iter().max_by_key(|it| it.time_ns),
        ];
        let judge = |side| Some((side, self.fit(path, side).unwrap_or(Some(Fit::Doubtful))?));
        let mut nearest = nearest.into_iter().flatten().peekable();
        let first = nearest.peek().copied().unwrap_or(last);
        nearest.find_map(judge).unwrap_or((first, Fit::Doubtful))
    }

    /// `None` if the two files have not existed at the same time.
    fn fit(&self, path: &Path, side: &Removed) -> io::Result<Option<Fit>> {
        let database = Life::of(self.removed)?;
        let life = Life::of(side)?;
        let went_first = side.time_ns < self.removed.time_ns;
        let is_stale = journals::rolls_back(path.as_os_str()) || database.written_ns > life.gone_ns;
        if went_first && is_stale {
            return Ok(Some(Fit::Spent));
        }
        if !life.meets(database) {
            return Ok(None);
        }
        // SQLite writes a log into its database before it removes the log.
        if went_first && side.is_fleeting {
            let has_more =
                journals::has_changes(&side.entry) && life.written_ns > database.written_ns;
            return Ok(Some(if has_more { Fit::Doubtful } else { Fit::Spent }));
        }
        let versions = self.last.into_iter().flat_map(Removed::files);
        let mut others = versions.filter(|it| it.time_ns != self.removed.time_ns);
        let is_shared = self.present.is_some_and(|it| life.meets(Life::of_present(it)))
            || others.any(|it| Life::of(it).map_or(true, |other| life.meets(other)));
        Ok(Some(if is_shared { Fit::Doubtful } else { Fit::Own }))
    }

    /// Whether a side file that exists has stayed as it was when the database was removed.
    pub fn has_left(&self, side: &Stat) -> bool {
        self.present.is_none()
            && Life::of(self.removed).is_ok_and(|database| side.ctime_ns <= database.gone_ns)
    }
}
