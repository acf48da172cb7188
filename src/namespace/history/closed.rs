//! Shows a removed name only to users who could reach it at its removal (invariant X7).

use crate::state::{Inode, Outcome, State, inode, settle};
use mooseng_core::guard;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{Attr, ClosedDir, Grant, Viewer};
use mooseng_core::posix::Feature;
use mooseng_core::posix::rights::{Guarded, READ, is_searchable, may_enter};
use mooseng_tables::{Read, TableError};
use prost::Message;

/// No path that Linux accepts has more directories.
pub(super) const DEPTH_MAX: usize = 2048;
/// Most bytes that one name of the trash records of its path. The longest ACL has half as many.
const RECORDED_BYTES_MAX: usize = 8 << 10;

fn described(dir: &Inode) -> ClosedDir {
    let Attr { inode, uid, gid, mode, .. } = dir.attr;
    ClosedDir { inode, uid, gid, mode: mode & 0o777, acl: dir.row.acl.clone() }
}

fn has_same_rights(one: &ClosedDir, other: &ClosedDir) -> bool {
    (one.uid, one.gid, one.mode, &one.acl) == (other.uid, other.gid, other.mode, &other.acl)
}

impl State<'_> {
    /// The directory unless all users may list it, and those above it that not all may search. Of
    /// equal ones only the innermost.
    pub(super) fn closed_path(&self, dir: &Inode) -> Result<Vec<ClosedDir>, TableError> {
        if !self.has(Feature::PrivateTrash) {
            return Ok(Vec::new());
        }
        let is_listed = is_searchable(&dir.attr) && dir.attr.mode & 0o444 == 0o444;
        let mut closed = Vec::from_iter((!is_listed).then(|| described(dir)));
        let mut at = dir.id();
        let mut parent = dir.row.parent;
        for _ in 0..DEPTH_MAX {
            if closed.iter().map(Message::encoded_len).sum::<usize>() > RECORDED_BYTES_MAX {
                break;
            }
            if at == ROOT {
                return Ok(closed);
            }
            let Ok(above) = settle(self.inode(parent))? else { break };
            let new = described(&above);
            if guard!(TRASH_FORGETS_CLOSED_PARENT, !is_searchable(&above.attr))
                && !closed.iter().any(|old| has_same_rights(old, &new))
            {
                closed.push(new);
            }
            at = above.id();
            parent = above.row.parent;
        }
        // A path that cannot be recorded counts as closed to all but the owner of its last
        // directory.
        Ok(vec![ClosedDir { uid: dir.attr.uid, mode: 0o700, ..Default::default() }])
    }
}

/// Judges the names of one query for its user.
pub(super) struct Judge {
    /// `None` for root, and for a mount that does not name its users.
    viewer: Option<Viewer>,
    names_viewers: bool,
    /// The directories from the entered one upwards as they are now, and whether each lies outside
    /// of the export. They are read when the first name needs them.
    entered: Option<Vec<(ClosedDir, bool)>>,
    export: u64,
}

impl Judge {
    pub fn new(grant: &Grant, query: &mooseng_core::pb::Query) -> Judge {
        let top = query.viewer.as_ref().map_or(0, |viewer| viewer.top);
        let mapped = grant.user(query.by_root);
        let mapped = mapped.map(|user| Viewer { uid: user.uid, groups: vec![user.gid], top });
        Judge {
            viewer: mapped.or(query.viewer.as_deref().cloned()),
            names_viewers: query.names_viewers,
            entered: None,
            export: grant.volume,
        }
    }

    /// Whether the user owns the file, or is root.
    pub fn owns(&self, file: &Attr) -> bool {
        self.viewer.as_ref().map_or(self.names_viewers, |viewer| viewer.uid == file.uid)
    }

    /// Whether the user could reach a name of the directory `dir` whose path had these closed
    /// directories.
    ///
    /// One that is still as it was above the entered directory does not count: the user has come by
    /// an export or a bind mount.
    pub fn admits(&mut self, now: &impl Read, dir: u64, closed: &[ClosedDir]) -> Outcome<bool> {
        let Some(viewer) = &self.viewer else { return Ok(true) };
        for one in closed {
            let attr = Attr { uid: one.uid, gid: one.gid, mode: one.mode, ..Attr::default() };
            let then = Guarded { attr, acl: one.acl.clone() };
            let wanted = if one.inode == dir { READ } else { 0 };
            if one.uid == viewer.uid || may_enter(&then, viewer.uid, &viewer.groups, wanted) {
                continue;
            }
            let entered = match &mut self.entered {
                Some(known) => known,
                none => none.insert(upwards(now, viewer.top, self.export)?),
            };
            let is_passed = |(above, is_outside): &(ClosedDir, bool)| {
                above.inode == one.inode && (*is_outside || has_same_rights(above, one))
            };
            if !entered.iter().any(is_passed) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn upwards(now: &impl Read, mut at: u64, export: u64) -> Outcome<Vec<(ClosedDir, bool)>> {
    let mut all = Vec::new();
    let mut is_outside = false;
    while all.len() < DEPTH_MAX
        && let Ok(dir) = settle(inode(now, InodeId(at)))?
    {
        all.push((described(&dir), is_outside));
        if dir.id() == ROOT {
            break;
        }
        is_outside = is_outside || at == export;
        at = dir.row.parent;
    }
    Ok(all)
}
