//! The program that the present task works for, and which user the mount's export takes it for
//! (invariant H4).

use super::Masters;
use mooseng_core::pb::op::Op;
use mooseng_core::posix::rights::{Guarded, UNSEEN_GROUPS, User, may_enter};
use std::sync::atomic::Ordering::Relaxed;

/// The thread that makes a system call.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// Id of the thread. Both attempts come from the same thread. It is 0 for all threads outside
    /// the mount's PID namespace, and for requests of the kernel itself.
    pub thread: u32,
    /// Id of its user.
    pub user: u32,
}

tokio::task_local! {
    /// The thread that the present task works for, and how to find its groups.
    static CALLER: (Caller, GroupsOf);
}

/// Finds the groups by which the kernel judges a caller's access to files; `None` if they cannot be
/// found. The list may end with [`UNSEEN_GROUPS`] only if a kernel checks the caller's permissions.
type GroupsOf = fn(Caller) -> Option<Vec<u32>>;

/// Runs calls of a [`Client`](crate::Client) for a program of this user. It matters where the
/// export squashes root: calls outside of this function count as those of an ordinary user whose
/// permissions were checked.
pub fn as_user<F: Future>(uid: u32, calls: F) -> impl Future<Output = F::Output> {
    Caller { thread: 0, user: uid }.runs(|_| None, calls)
}

impl Caller {
    /// [`as_user`] for a thread whose groups `groups_of` finds. The client asks for them only where
    /// they decide: on an inode of root whose group has other permissions than all users.
    pub fn runs<F: Future>(self, groups_of: GroupsOf, calls: F) -> impl Future<Output = F::Output> {
        CALLER.scope((self, groups_of), calls)
    }
}

/// The user that the present task works for.
pub(super) fn user() -> Option<u32> {
    CALLER.try_with(|(caller, _)| caller.user).ok()
}

/// Whether the thread that the present task works for is a member of the group; `None` if that is
/// not known.
fn is_in(gid: u32) -> Option<bool> {
    let (caller, groups_of) = CALLER.try_with(|found| *found).ok()?;
    let groups = groups_of(caller)?;
    Some(groups.contains(&gid)).filter(|is_in| *is_in || !groups.contains(&UNSEEN_GROUPS))
}

/// A user with the groups that it is in.
#[derive(Clone, PartialEq)]
pub struct Person {
    /// The user.
    pub uid: u32,
    /// Its groups.
    pub groups: Vec<u32>,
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

    /// Whether the present task may search these directories, and has the `wanted` permissions
    /// there. The kernel does not know them.
    pub fn may_enter(&self, dirs: &[Guarded], wanted: u32) -> bool {
        let allows =
            |Person { uid, groups }| dirs.iter().all(|dir| may_enter(dir, uid, &groups, wanted));
        dirs.is_empty() || self.ordinary_caller().is_none_or(allows)
    }

    /// The user that the present task counts as, with the groups that can be found. `None` for a
    /// root that is not squashed.
    pub fn ordinary_caller(&self) -> Option<Person> {
        let (caller, groups_of) = CALLER.try_with(|found| *found).ok()?;
        match self.grant().user(caller.user == 0) {
            Some(user) => Some(Person { uid: user.uid, groups: vec![user.gid] }),
            None if caller.user == 0 => None,
            None => {
                Some(Person { uid: caller.user, groups: groups_of(caller).unwrap_or_default() })
            }
        }
    }

    /// Whether the client may answer the operation early: the mount's options allow that, and the
    /// export certainly allows the operation.
    pub fn is_certain(&self, op: &Op) -> bool {
        self.may_answer_early() && self.grant().vet(op, false).is_ok()
    }

    /// Whether the mount's options and its export allow any early answer.
    pub fn may_answer_early(&self) -> bool {
        !self.answers_late.load(Relaxed) && !matches!(self.user(), Some(User::Mapped(_)))
    }
}
