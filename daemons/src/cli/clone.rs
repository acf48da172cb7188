//! `mooseng clone`.

use super::{Common, out};
use crate::api::clones;
use crate::fail::Fail;
use std::path::Path;

pub(super) fn run(common: &Common, source: &Path, target: &Path) -> Result<(), Fail> {
    let cloned = clones::tree(source, target)?;
    let (names, size) = (cloned.names, out::size(cloned.bytes));
    out::result(common.json, &cloned, &format!("{}: {names} names, {size}", target.display()));
    Ok(())
}
