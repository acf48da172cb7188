//! Which errno a program gets when its path leads to a removed or replaced file or directory.
//!
//! The kernel resolves paths with cached names, so a call may reach a file or directory that
//! another mount has already removed or replaced. If the mount answers ESTALE, the kernel looks up
//! every name of the path anew and repeats the call once. So the mount answers the first attempt
//! with ESTALE, and the second one with the error that a local filesystem gives in such a race.
//! Programs never see ESTALE.

use crate::cause::Cause;
use mooseng_core::errno::Errno;
use mooseng_core::guard;

/// Which attempt of a system call a request belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Attempt {
    /// The kernel resolved the path with cached names.
    #[default]
    First,
    /// The first attempt was answered with ESTALE, and the kernel has looked up every name of the
    /// path anew.
    Second,
}

/// How a call reaches the inode that it works on. This decides whether the kernel repeats the call
/// after ESTALE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// By a directory and a name in it that is created, removed or renamed. The kernel repeats the
    /// call.
    Name,
    /// By an inode that a path led to. The kernel repeats the call.
    Inode,
    /// By a directory in which a name is looked up, or which is listed. The kernel repeats only
    /// some of these calls.
    Directory,
    /// By a descriptor that was opened before. The kernel repeats nothing.
    Descriptor,
}

impl Attempt {
    /// The errno that the kernel gets for a call that failed with `errno`.
    pub fn answer(self, way: Way, errno: Errno) -> Errno {
        let gone = errno == Errno::ESTALE;
        match (way, self) {
            // The masters answer ENOENT for every operation in a removed directory, and for a
            // removed name. The kernel still has both in its cache, and ESTALE makes it look them
            // up again.
            (Way::Name, Attempt::First)
                if gone || guard!(REMADE_DIR_GIVES_ENOENT, errno == Errno::ENOENT) =>
            {
                Errno::ESTALE
            }
            (Way::Inode, Attempt::First) if guard!(REMOVED_FILE_NOT_RETRIED, gone) => Errno::ESTALE,
            (Way::Descriptor, _) if gone => Cause::Gone.into(),
            _ if gone => Errno::ENOENT,
            _ => errno,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_never_get_estale() {
        use Attempt::{First, Second};
        for way in [Way::Name, Way::Inode, Way::Directory, Way::Descriptor] {
            assert_ne!(Second.answer(way, Errno::ESTALE), Errno::ESTALE);
            assert_eq!(First.answer(way, Errno::ENOSPC), Errno::ENOSPC);
        }
        assert_eq!(First.answer(Way::Directory, Errno::ESTALE), Errno::ENOENT);
        assert_eq!(First.answer(Way::Descriptor, Errno::ESTALE), Errno::EIO);
    }

    #[test]
    fn a_name_that_is_missing_is_looked_up_again() {
        assert_eq!(Attempt::First.answer(Way::Name, Errno::ENOENT), Errno::ESTALE);
        assert_eq!(Attempt::Second.answer(Way::Name, Errno::ENOENT), Errno::ENOENT);
        assert_eq!(Attempt::First.answer(Way::Inode, Errno::ENOENT), Errno::ENOENT);
    }
}
