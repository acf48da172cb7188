//! The users and groups that quotas name.

use crate::pb::{Attr, Owner};
use std::fmt;

/// A user or a group, by its number in tables and messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Who(pub u64);

impl Who {
    /// Stands for each user without a limit of its own.
    pub const ANY_USER: Who = Who(0);

    /// The user with this id.
    pub fn user(uid: u32) -> Who {
        Who(1 << 32 | u64::from(uid))
    }

    /// The group with this id.
    pub fn group(gid: u32) -> Who {
        Who(2 << 32 | u64::from(gid))
    }

    /// `user` or `group`.
    pub fn kind(self) -> &'static str {
        if self.0 >> 32 == 2 { "group" } else { "user" }
    }

    /// Its uid or gid.
    pub fn id(self) -> u32 {
        self.0 as u32
    }
}

impl fmt::Display for Who {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Who::ANY_USER {
            write!(to, "each user")
        } else {
            write!(to, "{} {}", self.kind(), self.id())
        }
    }
}

impl Owner {
    /// The user and the group.
    pub fn both(self) -> [Who; 2] {
        [Who::user(self.uid), Who::group(self.gid)]
    }

    /// Both ids as one number, for keys.
    pub fn packed(self) -> u64 {
        u64::from(self.uid) << 32 | u64::from(self.gid)
    }

    /// The reverse of [`Owner::packed`].
    pub fn unpacked(number: u64) -> Owner {
        Owner { uid: (number >> 32) as u32, gid: number as u32 }
    }
}

impl Attr {
    /// The inode's user and group.
    pub fn owner(&self) -> Owner {
        Owner { uid: self.uid, gid: self.gid }
    }
}
