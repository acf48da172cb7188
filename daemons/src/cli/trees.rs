//! `mooseng clone`, `undo` and `diff`.

use super::Common;
use super::out::{self, say};
use crate::api::clones::{self, Cloned};
use crate::api::undo::{self, Change};
use crate::fail::Fail;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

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

pub(super) fn undo(
    common: &Common,
    path: &Path,
    snapshot: &str,
    deletes: bool,
) -> Result<(), Fail> {
    undo::undo(path, snapshot, deletes).map(|cloned| made(common, path, &cloned, "back"))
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
