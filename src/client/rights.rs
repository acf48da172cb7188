//! The rights of the mount's export (rule H4). The masters enforce them. The client checks too where it answers a
//! program without the masters, and tells the masters which operations and queries root has asked for.

use super::Client;
use super::masters::Masters;
use crate::errno::Errno;
use crate::ids::{InodeId, ROOT};
use crate::namespace::rights::{READ, SEARCH, WRITE};
use crate::pb::{self, Owner, op::Op};

/// The flag by which the kernel opens a file to execute it (`FMODE_EXEC`).
const TO_EXECUTE: i32 = 0x20;

tokio::task_local! {
    /// The user of the program that the present task works for.
    static USER: u32;
}

/// Runs calls of a [`Client`] for a program of this user. It matters where the export squashes root: calls outside of
/// this function count as those of an ordinary user whose permissions were checked.
pub fn as_user<F: Future>(uid: u32, calls: F) -> impl Future<Output = F::Output> {
    USER.scope(uid, calls)
}

impl Masters {
    /// Whether the present task works for root, and the export squashes root.
    pub fn is_squashed_root(&self) -> bool {
        USER.try_with(|uid| *uid == 0).unwrap_or(false) && self.grant().squash
    }

    /// The user whose permissions the present task needs; `None` if the kernel has checked them.
    fn user(&self) -> Option<Owner> {
        self.grant().user(self.is_squashed_root())
    }

    /// Whether the export certainly allows the operation, so that the client may answer it early.
    pub fn is_certain(&self, op: &Op) -> bool {
        self.user().is_none() && self.grant().vet(op, false).is_ok()
    }
}

impl Client {
    /// What the mount's export allows.
    pub fn grant(&self) -> pb::Grant {
        self.masters.grant()
    }

    /// The highest directory that this client can see: the root of its export's volume.
    pub fn root(&self) -> InodeId {
        InodeId(self.grant().volume).max(ROOT)
    }

    /// What this client believes about its cluster.
    pub fn trust(&self) -> &crate::trust::Trust {
        self.pool.trust()
    }

    /// Refuses the permissions `wanted`, as access(2) names them, if the export does not give them to the present task.
    pub async fn permit(&self, ino: InodeId, wanted: u32) -> Result<(), Errno> {
        if wanted & WRITE != 0 && self.grant().read_only {
            return Err(Errno::EROFS);
        }
        match self.masters.user() {
            Some(user) => user.may(&self.getattr(ino).await?, wanted),
            None => Ok(()),
        }
    }

    /// [`Client::permit`] for an open with these flags.
    pub(super) async fn permit_open(&self, ino: InodeId, flags: i32) -> Result<(), Errno> {
        let wanted = match flags & libc::O_ACCMODE {
            libc::O_RDONLY if flags & TO_EXECUTE != 0 => SEARCH,
            libc::O_RDONLY => READ,
            libc::O_WRONLY => WRITE,
            _ => READ | WRITE,
        };
        self.permit(ino, wanted).await
    }

    /// Refuses a change of attributes before the client drops or commits data for it.
    pub(super) async fn permit_setattr(&self, op: Op) -> Result<(), Errno> {
        self.grant().vet(&op, true)?;
        match (self.masters.user(), op) {
            (Some(user), Op::Setattr(op)) => {
                user.may_set(&self.getattr(InodeId(op.inode)).await?, &op)
            }
            _ => Ok(()),
        }
    }

    /// A new inode with the owner that the export gives it.
    pub(super) fn owned(&self, new: super::NewNode) -> super::NewNode {
        let Owner { uid, gid } = self.grant().owner(new.uid, new.gid);
        super::NewNode { uid, gid, ..new }
    }
}
