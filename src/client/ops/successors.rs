//! Lookups in a removed directory, which go on in the directory that has taken its place.

use crate::Client;
use crate::cache::truncated_tail::APPLIED_AFTER;
use crate::handles::found_dirs::FoundDir;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::mark;
use mooseng_core::pb::{Attr, FileKind};

/// For at most so many removed directories of one path the client looks for successors.
const DEPTH_MAX: usize = 32;

impl Client {
    /// Records that an inode was found under this name, if it is a directory.
    pub(super) fn found_dir(&self, parent: InodeId, name: &[u8], attr: &Attr) {
        // The kernel counts the time to live from when it applies the answer.
        self.found_dirs.record(parent, name, attr, self.limits.attr_ttl + APPLIED_AFTER);
    }

    /// Looks `name` up in the directory that now has the name of the removed directory `gone`. The
    /// kernel has checked permissions for the old directory only, so the new one must have the same
    /// mode, owner and group; otherwise the answer is ENOENT.
    pub(super) async fn lookup_in_successor(
        &self,
        gone: InodeId,
        name: &[u8],
    ) -> Result<Attr, Errno> {
        // Goes up from the removed directory to the first parent that still exists, and then down
        // again by the same names.
        let mut path: Vec<FoundDir> = Vec::new();
        let mut at = gone;
        let mut dir = loop {
            let known =
                self.found_dirs.get(at).filter(|_| path.len() < DEPTH_MAX).ok_or(Errno::ENOENT)?;
            at = known.parent;
            let found = self.lookup_now(at, &known.name).await;
            path.push(known);
            match found {
                Ok(found) => break found,
                Err(errno) if self.is_gone(at, errno) => {}
                Err(errno) => return Err(errno),
            }
        };
        mark!("looked up in the successor of a removed directory");
        while let Some(known) = path.pop() {
            if dir.kind() != FileKind::Directory || !known.has_rights_of(&dir) {
                return Err(Errno::ENOENT);
            }
            let next = path.last().map_or(name, |below| &below.name[..]);
            dir = self.lookup_now(InodeId(dir.inode), next).await?;
        }
        Ok(dir)
    }

    /// Whether a lookup failed with `errno` because the directory itself was removed.
    pub(super) fn is_gone(&self, dir: InodeId, errno: Errno) -> bool {
        let removed = || self.known_attr(dir).is_some_and(|attr| attr.nlink == 0);
        errno == Errno::ESTALE || (errno == Errno::ENOENT && removed())
    }
}
