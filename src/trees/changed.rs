//! The inodes that have changed between two times, as the masters tell root (invariant X12). With them
//! `diff` leaves out all others.

use super::paths::xattr_of;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::ChangesResult;
use mooseng_core::posix::CHANGES_SINCE;
use mooseng_core::seam::paths::{Target, system};
use prost::Message;
use std::collections::BTreeSet;
use std::path::Path;

/// With more changed inodes than this, `diff` compares all.
const INODES_MAX: usize = 10_000_000;

/// The changed inodes of the earlier time, and the directories that were above them.
#[derive(Default)]
pub(super) struct Changed {
    /// The low bits of their numbers, which all times have in common.
    inodes: BTreeSet<u64>,
    /// Some of the directories are missing.
    lacks_dirs: bool,
}

impl Changed {
    /// Asks about a directory of a snapshot and the same one at a later time. `None` if the caller is not
    /// root, if the mount or the masters are older, or after any error.
    pub fn between(old: &Path, new: &Path) -> Option<Changed> {
        let to = system().stat(new).ok()?.ino;
        let mut changed = Changed::default();
        let mut name = format!("{CHANGES_SINCE}{to}");
        while changed.inodes.len() < INODES_MAX {
            let page = ChangesResult::decode(&xattr_of(old, &name).ok()?[..]).ok()?;
            changed.inodes.extend(page.inodes.iter().map(|id| id & InodeId::KEPT_IN_PAST));
            changed.lacks_dirs |= page.lacks_dirs;
            let Some(next) = page.next else { return Some(changed) };
            name = format!("{CHANGES_SINCE}{to}.{}.{}", next.keeper, next.serial);
        }
        None
    }

    /// Whether a name has the same inode at both times, and nothing has changed in or below it.
    pub fn spares(&self, was: &Target, is: &Target) -> bool {
        let [old, new] = [was, is].map(|it| it.ino & InodeId::KEPT_IN_PAST);
        old == new && !self.inodes.contains(&old) && !(was.is_dir && self.lacks_dirs)
    }
}
