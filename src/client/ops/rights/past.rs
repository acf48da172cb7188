//! Who may enter a snapshot or a trash (invariants X5, X7). If the mount cannot see the caller's
//! groups, the kernel judges in its place (invariant X11).

use crate::Client;
use crate::masters::caller::Person;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::posix::rights::{Guarded, UNSEEN_GROUPS, WRITE, groups_of, may_enter};

/// Most directories above a snapshot's entered one that are compared with the present.
const DEPTH_MAX: usize = 2048;

impl Client {
    /// Refuses the trash of this directory to a caller who may not write it. Returns the user and
    /// the groups for whom the trash must be shown; `None` for root. A group behind
    /// [`UNSEEN_GROUPS`] is one that the kernel must demand.
    pub(crate) fn permit_trash(&self, dirs: &[Guarded]) -> Result<Option<Person>, Errno> {
        let Some(Person { uid, groups }) = self.masters.ordinary_caller() else { return Ok(None) };
        let allows = |groups: &Vec<u32>| dirs.iter().all(|dir| may_enter(dir, uid, groups, WRITE));
        let unseen = dirs.iter().filter(|_| groups.contains(&UNSEEN_GROUPS)).flat_map(groups_of);
        let assumed = unseen.map(|gid| [&groups[..], &[gid]].concat());
        let found = std::iter::once(groups.clone()).chain(assumed).find(allows);
        Ok(Some(Person { uid, groups: found.ok_or(Errno::EACCES)? }))
    }

    /// Refuses a snapshot of the directory `dir` to a caller who could not pass the closed
    /// directories `above` it then.
    pub(crate) async fn permit_snapshot(
        &self,
        dir: InodeId,
        above: &[Guarded],
    ) -> Result<(), Errno> {
        let Some(Person { uid, groups }) = self.masters.ordinary_caller() else { return Ok(()) };
        let mut closed = Vec::from_iter(above.iter().filter(|it| !may_enter(it, uid, &groups, 0)));
        let mut at = dir;
        let is_unseen = groups.contains(&UNSEEN_GROUPS);
        // The kernel has let the caller pass the directories that still lie above with the same
        // rights.
        for _ in 0..DEPTH_MAX {
            if closed.is_empty() || !is_unseen || at == self.root() {
                break;
            }
            let now = self.guarded(self.parent_of(at).await?).await?;
            let rights = |it: &Guarded| (it.inode, it.uid, it.gid, it.mode, it.acl.clone());
            closed.retain(|then| rights(then) != rights(&now));
            at = InodeId(now.inode);
        }
        refuse_if(!closed.is_empty(), Errno::EACCES)
    }
}
