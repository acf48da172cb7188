//! Creating files for calls with a path (open(2) with `O_CREAT`).

use crate::types::{Handle, NewFile};
use crate::{Attempt, Client};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::mark;
use mooseng_core::pb::{Attr, FileKind};
use std::time::Duration;

/// How often the client tries to create a file at the kernel's second attempt, if other programs
/// keep creating and removing the name.
const TRIES: u32 = 6;
/// The sticky bit of a directory's mode.
const STICKY: u32 = 0o1000;

impl Client {
    /// Creates a regular file and opens it. The kernel has looked the name up before and found
    /// nothing.
    ///
    /// If another program has created the name meanwhile and `O_EXCL` is not set, the existing file
    /// must be opened. The kernel should do that by an ordinary open, for which it checks
    /// permissions. ESTALE makes the kernel start again, but only once. If the name was removed and
    /// created again during the kernel's second attempt, the client creates or opens the file
    /// itself.
    pub async fn create_by_path(
        &self,
        parent: InodeId,
        name: &[u8],
        new: NewFile,
        attempt: Attempt,
    ) -> Result<(Attr, Handle), Errno> {
        let only_new = NewFile { flags: new.flags | libc::O_EXCL, ..new };
        let exclusive = new.flags & libc::O_EXCL != 0;
        let mut backoff = Backoff::new(Duration::from_millis(1), Duration::MAX);
        for _ in 0..TRIES {
            match self.create(parent, name, only_new).await {
                Err(Errno::EEXIST) if !exclusive => {}
                outcome => return outcome,
            }
            refuse_if(attempt == Attempt::First, Errno::ESTALE)?;
            mark!("file made by others at both attempts");
            backoff.wait().await;
        }
        Box::pin(self.open_found(parent, name, new)).await
    }

    /// Opens the file that has the name now, if its permissions allow that beyond doubt.
    async fn open_found(
        &self,
        parent: InodeId,
        name: &[u8],
        new: NewFile,
    ) -> Result<(Attr, Handle), Errno> {
        let attr = self.lookup_now(parent, name).await?;
        match attr.kind() {
            FileKind::Regular => {}
            FileKind::Directory => return Err(Errno::EISDIR),
            // Only the kernel can follow a symbolic link or open a pipe. The application gets the
            // error that fits the kernel's lookup, which found no such name.
            _ => return Err(Errno::ENOENT),
        }
        let dir = self.getattr(parent).await?;
        refuse_if(!may_open(&attr, &dir, &new), Errno::EACCES)?;
        let ino = InodeId(attr.inode);
        let handle = self.open(ino, new.flags & !libc::O_CREAT).await?;
        Ok((self.getattr(ino).await?, handle))
    }
}

/// Whether the user may open the file as requested. Only the user's first group is known here, so
/// access that depends on other groups is refused. Access to another user's file in a sticky
/// directory is refused too, as the kernel does it with `fs.protected_regular`.
fn may_open(file: &Attr, dir: &Attr, new: &NewFile) -> bool {
    if dir.mode & STICKY != 0 && file.uid != new.uid && file.uid != dir.uid {
        return false;
    }
    let want = match new.flags & libc::O_ACCMODE {
        libc::O_RDONLY => 0o4,
        libc::O_WRONLY => 0o2,
        _ => 0o6,
    };
    let want = if new.flags & libc::O_TRUNC != 0 { want | 0o2 } else { want };
    let [owner, group, others] = [6, 3, 0].map(|shift| (file.mode >> shift) & want == want);
    match (new.uid, file.uid) {
        (0, _) => true,
        (user, owned) if user == owned => owner,
        _ if new.gid == file.gid => group,
        _ => group && others,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_is_refused_in_case_of_doubt() {
        let file = |mode, uid, gid| Attr { mode, uid, gid, ..Attr::default() };
        let new = |uid, flags| NewFile { mode: 0, uid, gid: 50, flags };
        let dir = file(0o777, 0, 0);
        let may = |file: &Attr, uid, flags| may_open(file, &dir, &new(uid, flags));
        assert!(may(&file(0, 7, 7), 0, libc::O_RDWR), "root may open any file");
        assert!(may(&file(0o600, 7, 7), 7, libc::O_RDWR));
        assert!(!may(&file(0o400, 7, 7), 7, libc::O_RDONLY | libc::O_TRUNC));
        assert!(may(&file(0o640, 8, 50), 7, libc::O_RDONLY));
        assert!(!may(&file(0o604, 8, 51), 7, libc::O_RDONLY), "the user may be in that group");
        assert!(may(&file(0o644, 8, 51), 7, libc::O_RDONLY));
        let sticky = file(0o1777, 0, 0);
        assert!(!may_open(&file(0o666, 8, 50), &sticky, &new(7, libc::O_RDWR)));
    }
}
