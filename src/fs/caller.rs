//! The user for whom calls are made, and what modes and ACLs allow that user. On a mount the kernel
//! decides this.

use super::Filesystem;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::pb::{Attr, FileKind, Grant, Owner};
use mooseng_core::posix::rights::{SEARCH, UNSEEN_GROUPS, User, WRITE, groups_of};
use std::sync::Arc;

/// The identity that operations run as: a user, its groups and its umask.
///
/// # Examples
///
/// A server can act on behalf of each of its users, if its export does not use `--all-as`:
///
/// ```no_run
/// # async fn example(files: mooseng::fs::Filesystem) -> std::io::Result<()> {
/// use mooseng::fs::Caller;
///
/// let ann = files.as_caller(Caller::new(1000, 1000).groups([2000]).umask(0o077));
/// ann.write("/home/ann/diary", "private").await?;
///
/// let ben = files.as_caller(Caller::new(1001, 1001));
/// let refused = ben.read("/home/ann/diary").await.unwrap_err();
/// assert_eq!(refused.kind(), std::io::ErrorKind::PermissionDenied);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub(super) uid: u32,
    /// New files belong to the first one.
    groups: Vec<u32>,
    umask: u32,
    /// It is root, unless the export squashes root.
    was_root: bool,
}

tokio::task_local! {
    static CALLER: Arc<Caller>;
}

impl Caller {
    /// Creates a caller with one group and a umask of 0o022.
    pub fn new(uid: u32, gid: u32) -> Caller {
        Caller { uid, groups: vec![gid], umask: 0o022, was_root: uid == 0 }
    }

    /// Creates a caller with the effective user and the groups of this process, and a umask of
    /// 0o022.
    #[cfg(not(feature = "sim"))]
    pub fn current() -> std::io::Result<Caller> {
        use rustix::process::{getegid, geteuid, getgroups};
        let groups = getgroups()?.into_iter().map(|gid| gid.as_raw());
        Ok(Caller::new(geteuid().as_raw(), getegid().as_raw()).groups(groups))
    }

    /// Adds supplementary groups.
    pub fn groups(mut self, groups: impl IntoIterator<Item = u32>) -> Caller {
        self.groups.extend(groups.into_iter().filter(|gid| *gid != UNSEEN_GROUPS));
        self
    }

    /// Sets the umask: the permission bits that are cleared on new files and directories, unless a
    /// default ACL applies.
    pub fn umask(self, umask: u32) -> Caller {
        Caller { umask, ..self }
    }

    /// The user that this one counts as under an export.
    pub(super) fn under(self, grant: Grant) -> Arc<Caller> {
        Arc::new(match grant.user(self.uid == 0) {
            Some(Owner { uid, gid }) => Caller { uid, groups: vec![gid], ..self },
            None => self,
        })
    }

    pub(super) fn gid(&self) -> u32 {
        self.groups[0]
    }

    /// The mode for the client of a new inode in this directory.
    pub(super) fn mode_in(&self, dir: &Attr, mode: u32) -> u32 {
        let gets_foreign_group = dir.mode & libc::S_ISGID != 0 && !self.is_in(dir.gid);
        let kept = if gets_foreign_group && mode & 0o010 != 0 { !libc::S_ISGID } else { !0 };
        mooseng_client::with_umask(mode & kept, self.umask)
    }

    /// Whether the caller is a member of the group, or root.
    pub(super) fn is_in(&self, gid: u32) -> bool {
        self.uid == 0 || self.groups.contains(&gid)
    }

    /// Whether the caller is the inode's owner, or root.
    pub(super) fn owns(&self, attr: &Attr) -> bool {
        self.uid == 0 || self.uid == attr.uid
    }

    /// Runs calls of the client, which itself checks the rights of the export, and those to
    /// snapshots and the trash.
    pub(super) fn runs<F: Future>(
        self: &Arc<Caller>,
        calls: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let known =
            mooseng_client::Caller { thread: 0, user: if self.was_root { 0 } else { self.uid } };
        CALLER.scope(
            self.clone(),
            known.runs(|_| CALLER.try_with(|it| it.groups.clone()).ok(), calls),
        )
    }
}

impl Filesystem {
    /// EACCES unless mode and ACL give the caller all the `wanted` permissions.
    pub(super) async fn may(&self, attr: &Attr, wanted: u32) -> Result<(), Errno> {
        let Caller { uid, groups, .. } = &*self.caller;
        if *uid == 0 {
            return Ok(());
        }
        let inode = self.client().guarded(*attr).await?;
        // An ACL with an empty mask does not count. One of the groups that have entries must give
        // all permissions.
        let mut named = if inode.mode & 0o070 == 0 { vec![inode.gid] } else { groups_of(&inode) };
        named.retain(|gid| groups.contains(gid));
        if named.is_empty() {
            named.push(UNSEEN_GROUPS);
        }
        let allows = |gid| User::Mapped(Owner { uid: *uid, gid }).may(&inode, wanted).is_ok();
        refuse_if(!named.into_iter().any(allows), Errno::EACCES)
    }

    /// Refuses to take the name of `named` out of the directory. `as_dir`: the call is one for
    /// directories.
    pub(super) async fn may_remove(
        &self,
        dir: &Attr,
        named: &Attr,
        as_dir: bool,
    ) -> Result<(), Errno> {
        self.may(dir, WRITE | SEARCH).await?;
        let is_foreign = !self.caller.owns(dir) && !self.caller.owns(named);
        refuse_if(dir.mode & libc::S_ISVTX != 0 && is_foreign, Errno::EPERM)?;
        let wrong = if as_dir { Errno::ENOTDIR } else { Errno::EISDIR };
        refuse_if(as_dir != (named.kind() == FileKind::Directory), wrong)
    }
}
