//! The names that change the meaning of the files around them: journals and locks.

use super::files;
use super::paths::{short, stat};
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// SQLite keeps a part of the database `NAME` in `NAME` with these endings.
const SIDES: [&str; 3] = [ROLLBACK, "-wal", INDEX];
const ROLLBACK: &str = "-journal";
const INDEX: &str = "-shm";
/// The first bytes of a `-journal` and of a `-wal`.
const MAGIC: [[u8; 3]; 2] = [[0xd9, 0xd5, 0x05], [0x37, 0x7f, 0x06]];

/// The last words in the names of locks, which may be directories.
const LOCKS: [&str; 2] = ["lock", "lck"];
/// The last words in the names of journals and temporary files.
const WORDS: [&str; 6] = ["journal", "wal", "pid", "swp", "swx", "tmp"];
/// Directories in which only their program makes and removes names.
const REPOSITORIES: [&str; 3] = [".git", ".hg", ".svn"];

/// The database whose side file has this name.
pub(super) fn database_of(name: &OsStr) -> Option<&OsStr> {
    let database = SIDES.iter().find_map(|side| name.as_bytes().strip_suffix(side.as_bytes()));
    database.filter(|it| !it.is_empty()).map(OsStr::from_bytes)
}

/// The names that the side files of this database would have.
pub(super) fn sides_of(database: &OsStr) -> impl Iterator<Item = OsString> {
    let sides = SIDES
        .into_iter()
        .map(move |side| [database, side.as_ref()].into_iter().collect::<OsString>());
    sides.filter(|name| name.len() <= mooseng_core::limits::NAME_BYTES_MAX)
}

/// Whether the side file takes the last transaction back.
pub(super) fn rolls_back(side: &OsStr) -> bool {
    side.as_bytes().ends_with(ROLLBACK.as_bytes())
}

/// Whether the path is that of a journal, a lock or a temporary file, or lies in a repository.
pub(super) fn is_for_programs(path: &Path, is_dir: bool) -> bool {
    let name = path.file_name().unwrap_or_default().as_bytes();
    let word = name.rsplit(|byte| b".-_".contains(byte)).next().unwrap_or_default();
    LOCKS
        .iter()
        .chain(WORDS.iter().filter(|_| !is_dir))
        .any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
        || path.iter().rev().skip(1).any(|dir| REPOSITORIES.iter().any(|known| dir == *known))
}

/// Whether the path is a lock of git, which is of no use without its process.
pub(super) fn locks_git(path: &Path) -> bool {
    path.extension() == Some("lock".as_ref()) && path.iter().any(|dir| dir == REPOSITORIES[0])
}

/// Whether SQLite has written this side file. A user's own file may have such a name too.
pub(super) fn is_of_sqlite(side: &Path) -> bool {
    let first = || files::open(&short(side)?)?.read(0, MAGIC[0].len());
    has_changes(side) && first().is_ok_and(|first| MAGIC.iter().any(|magic| first == magic))
}

/// Whether SQLite would read changes from this side file.
pub(super) fn has_changes(side: &Path) -> bool {
    !side.as_os_str().as_bytes().ends_with(INDEX.as_bytes())
        && stat(side).is_ok_and(|it| it.is_file() && it.size > 0)
}

/// The failure for a side file that is newer than its database, if SQLite would read changes from
/// it.
pub(super) fn warning(side: &Path) -> Option<io::Error> {
    let database = side.with_file_name(database_of(side.file_name()?)?);
    (has_changes(side) && !stat(&database).is_ok_and(|it| it.is_dir())).then(|| {
        io::Error::other(format!(
            "{} is newer than the restored {} and would corrupt it: move it out of the way before \
             an application opens the database",
            side.display(),
            database.file_name().unwrap_or_default().display()
        ))
    })
}
