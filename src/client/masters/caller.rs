//! The program that the present task works for, and which user the mount's export takes it for (rule H4).

use super::Masters;
use crate::pb::op::Op;
use crate::posix::rights::{Guarded, User, may_search};

/// The thread that makes a system call.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// Id of the thread. Both attempts come from the same thread. It is 0 for all threads outside the mount's PID
    /// namespace, and for requests of the kernel itself.
    pub thread: u32,
    /// Id of its user.
    pub user: u32,
}

tokio::task_local! {
    /// The thread that the present task works for, and how to find its groups.
    static CALLER: (Caller, GroupsOf);
}

/// Finds the groups by which the kernel judges a caller's access to files; `None` if they cannot be found.
type GroupsOf = fn(Caller) -> Option<Vec<u32>>;

/// Runs calls of a [`Client`](crate::client::Client) for a program of this user. It matters where the export squashes root: calls outside of
/// this function count as those of an ordinary user whose permissions were checked.
pub fn as_user<F: Future>(uid: u32, calls: F) -> impl Future<Output = F::Output> {
    Caller { thread: 0, user: uid }.runs(|_| None, calls)
}

impl Caller {
    /// [`as_user`] for a thread whose groups `groups_of` finds. The client asks for them only where they decide: on an
    /// inode of root whose group has other permissions than all users.
    pub fn runs<F: Future>(self, groups_of: GroupsOf, calls: F) -> impl Future<Output = F::Output> {
        CALLER.scope((self, groups_of), calls)
    }
}

/// Whether the thread that the present task works for is a member of the group; `None` if that is not known.
fn is_in(gid: u32) -> Option<bool> {
    let (caller, groups_of) = CALLER.try_with(|found| *found).ok()?;
    Some(groups_of(caller)?.contains(&gid))
}

impl Masters {
    /// Whether the present task works for root, and the export squashes root.
    pub fn is_squashed_root(&self) -> bool {
        CALLER.try_with(|(caller, _)| caller.user == 0).unwrap_or(false) && self.grant().squash
    }

    /// The user whose permissions the present task needs; `None` if the kernel has checked them.
    pub fn user(&self) -> Option<User> {
        let uid = CALLER.try_with(|(caller, _)| caller.user).ok();
        self.grant().caller(uid == Some(0)).map(|user| match user {
            User::Ordinary { .. } => User::Ordinary { uid, is_in },
            User::Mapped(_) => user,
        })
    }

    /// Whether the present task may look names up in these directories, which the kernel does not know.
    pub fn may_search(&self, dirs: &[Guarded]) -> bool {
        let Ok((caller, groups_of)) = CALLER.try_with(|found| *found) else { return true };
        let (uid, groups) = match self.grant().user(caller.user == 0) {
            _ if dirs.is_empty() => return true,
            Some(user) => (user.uid, vec![user.gid]),
            None if caller.user == 0 => return true,
            None => (caller.user, groups_of(caller).unwrap_or_default()),
        };
        dirs.iter().all(|dir| may_search(dir, uid, &groups))
    }

    /// Whether the export certainly allows the operation, so that the client may answer it early.
    pub fn is_certain(&self, op: &Op) -> bool {
        !matches!(self.user(), Some(User::Mapped(_))) && self.grant().vet(op, false).is_ok()
    }
}
