//! The names under which directories were found lately.
//!
//! The kernel looks names up in directories that it has cached. If such a directory was removed and another one has
//! got its name since, the path of the program leads to the new directory. The kernel does not repeat every call after
//! a failed lookup, so the client itself looks the name up in the new directory.

use crate::client::Client;
use crate::client::cache::truncated_tail::APPLIED_AFTER;
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::pb::{Attr, FileKind};
use crate::seam::{self, Mono, Mutex};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// Expired entries are removed only if there are more entries than this.
const PRUNED_ABOVE_MIN: usize = 1024;
/// For at most so many removed directories of one path the client looks for successors.
const DEPTH_MAX: usize = 32;

#[derive(Clone, Debug)]
struct FoundDir {
    parent: InodeId,
    name: Bytes,
    /// Mode, owner and group, which decide what programs may do in the directory.
    rights: (u32, u32, u32),
    until: Mono,
}

/// The names under which directories were found. Each is kept for as long as the kernel may use it without asking.
#[derive(Debug, Default)]
pub struct FoundDirs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    dirs: BTreeMap<InodeId, FoundDir>,
    /// Number of entries above which expired ones are removed.
    pruned_above: usize,
}

impl FoundDirs {
    /// Records that an inode was found under this name, if it is a directory.
    pub fn record(&self, parent: InodeId, name: &[u8], attr: &Attr, ttl: Duration) {
        if attr.kind() != FileKind::Directory {
            return;
        }
        let until = seam::now() + ttl;
        let dir =
            FoundDir { parent, name: Bytes::copy_from_slice(name), rights: rights(attr), until };
        let mut state = self.0.lock();
        state.dirs.insert(InodeId(attr.inode), dir);
        if state.dirs.len() > state.pruned_above.max(PRUNED_ABOVE_MIN) {
            let now = seam::now();
            state.dirs.retain(|_, dir| now < dir.until);
            state.pruned_above = state.dirs.len() * 2;
        }
    }

    fn get(&self, dir: InodeId) -> Option<FoundDir> {
        let state = self.0.lock();
        state.dirs.get(&dir).filter(|dir| seam::now() < dir.until).cloned()
    }
}

fn rights(attr: &Attr) -> (u32, u32, u32) {
    (attr.mode, attr.uid, attr.gid)
}

impl Client {
    /// Records that an inode was found under this name, if it is a directory.
    pub(in crate::client) fn found_dir(&self, parent: InodeId, name: &[u8], attr: &Attr) {
        // The kernel counts the time to live from when it applies the answer.
        self.found_dirs.record(parent, name, attr, self.limits.attr_ttl + APPLIED_AFTER);
    }

    /// Looks `name` up in the directory that now has the name of the removed directory `gone`. The kernel has checked
    /// permissions for the old directory only, so the new one must have the same mode, owner and group; otherwise the
    /// answer is ENOENT.
    pub(in crate::client) async fn lookup_in_successor(
        &self,
        gone: InodeId,
        name: &[u8],
    ) -> Result<Attr, Errno> {
        // Goes up from the removed directory to the first parent that still exists, and then down again by the same
        // names.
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
        crate::mark!("looked up in the successor of a removed directory");
        while let Some(known) = path.pop() {
            if dir.kind() != FileKind::Directory || rights(&dir) != known.rights {
                return Err(Errno::ENOENT);
            }
            let next = path.last().map_or(name, |below| &below.name[..]);
            dir = self.lookup_now(InodeId(dir.inode), next).await?;
        }
        Ok(dir)
    }

    /// Whether a lookup failed with `errno` because the directory itself was removed.
    pub(in crate::client) fn is_gone(&self, dir: InodeId, errno: Errno) -> bool {
        let removed = || self.known_attr(dir).is_some_and(|attr| attr.nlink == 0);
        errno == Errno::ESTALE || (errno == Errno::ENOENT && removed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_are_recorded_and_only_for_their_time() {
        let found = FoundDirs::default();
        let attr = |inode, kind: FileKind| Attr { inode, kind: kind.into(), ..Attr::default() };
        let ttl = Duration::from_secs(60);
        found.record(InodeId(1), b"d", &attr(7, FileKind::Directory), ttl);
        found.record(InodeId(1), b"f", &attr(8, FileKind::Regular), ttl);
        found.record(InodeId(1), b"old", &attr(9, FileKind::Directory), Duration::ZERO);
        assert_eq!(found.get(InodeId(7)).map(|known| known.name), Some(Bytes::from_static(b"d")));
        assert!(found.get(InodeId(8)).is_none() && found.get(InodeId(9)).is_none());
        for inode in 100..100 + 3 * PRUNED_ABOVE_MIN as u64 {
            found.record(InodeId(1), b"n", &attr(inode, FileKind::Directory), Duration::ZERO);
        }
        assert!(found.0.lock().dirs.len() <= PRUNED_ABOVE_MIN, "expired entries are removed");
    }
}
