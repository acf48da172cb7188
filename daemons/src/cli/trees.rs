//! `mooseng clone`, `undo` and `diff`.

use super::Common;
use super::out::{self, say};
use crate::api::clones::{self, Cloned};
use crate::api::trash;
use crate::api::undo::{self, Change};
use crate::fail::Fail;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

fn made(common: &Common, path: &Path, cloned: &Cloned, verb: &str) {
    let (path, size) = (out::path(path.as_os_str().as_bytes()), out::size(cloned.bytes));
    out::result(
        common.json,
        cloned,
        &match cloned.names {
            1 => format!("{path}: 1 name with {size} is {verb}"),
            names => format!("{path}: {names} names with {size} are {verb}"),
        },
    );
}

pub(super) fn clone(common: &Common, source: &Path, target: &Path) -> Result<(), Fail> {
    clones::tree(source, target).map(|cloned| made(common, target, &cloned, "cloned"))
}

#[derive(clap::Args)]
pub(super) struct UndoArgs {
    /// A path on a mount, which may have been removed
    path: PathBuf,
    /// Take the files from the snapshot with this name, or from the last one up to a time such as `yesterday 14:00`
    #[arg(long, value_name = "NAME|TIME")]
    to: Option<String>,
    /// With --to: remove the files and directories that the snapshot lacks
    #[arg(long, requires = "to")]
    delete: bool,
    /// Bring back what was removed since this time, such as `2h` [default: ten minutes before the path's removal, or before now]
    #[arg(long, value_name = "TIME", conflicts_with = "to")]
    since: Option<String>,
    /// Also bring back what programs have removed while they were writing, such as journals; these can harm a database
    #[arg(long, conflicts_with = "to")]
    all: bool,
}

pub(super) fn undo(
    common: &Common,
    UndoArgs { path, to, delete, since, all }: &UndoArgs,
) -> Result<(), Fail> {
    let Some(word) = to else {
        let moment = |word: &str| {
            let why =
                "is no time in the past: give one such as 2h, 2026-12-24 or 'yesterday 14:00'";
            crate::units::moment_ns(word)
                .ok_or_else(|| Fail::usage(format!("--since {} {why}", out::plain(word))))
        };
        let since_ns = since.as_deref().map(moment).transpose()?;
        let cloned = trash::undo(path, since_ns, *all)?;
        let verb = match cloned.routine {
            0 => "back".to_owned(),
            left => format!(
                "back; {left} that programs have removed during their work, such as journals, need --all"
            ),
        };
        made(common, path, &cloned, &verb);
        return Ok(());
    };
    let name = undo::snapshot_at(path, word)?;
    let verb = if name == *word {
        "back".to_owned()
    } else {
        format!("back from snapshot {}", out::plain(&name))
    };
    undo::undo(path, &name, *delete).map(|cloned| made(common, path, &cloned, &verb))
}

pub(super) fn diff(common: &Common, path: &Path, from: &str, to: Option<&str>) -> Result<(), Fail> {
    let mut all = Vec::new();
    undo::diff(path, from, to, |change, path| {
        let sign = match change {
            _ if common.json => {
                return all
                    .push(serde_json::json!({ "change": change, "path": path.to_string_lossy() }));
            }
            Change::Added => '+',
            Change::Removed => '-',
            Change::Changed => 'M',
        };
        say!("{sign} {}", out::path(path.as_os_str().as_bytes()));
    })?;
    if common.json {
        out::json(&all);
    }
    Ok(())
}
