//! The names under which directories were found lately.
//!
//! The kernel looks names up in directories that it has cached. If such a directory was removed and
//! another one has got its name since, the path of the program leads to the new directory. The
//! kernel does not repeat every call after a failed lookup, so the client itself looks the name up
//! in the new directory.

use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{Attr, FileKind};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::shrunk;
use std::collections::BTreeMap;
use std::time::Duration;

/// Expired entries are removed only if there are more entries than this.
const PRUNED_ABOVE_MIN: usize = 1024;

/// Where a directory was found.
#[derive(Clone, Debug)]
pub struct FoundDir {
    /// The directory that has the name.
    pub parent: InodeId,
    /// The name.
    pub name: Bytes,
    /// Mode, owner and group, which decide what programs may do in the directory.
    rights: (u32, u32, u32),
    until: Mono,
}

/// The names under which directories were found. Each is kept for as long as the kernel may use it
/// without asking.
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
        if state.dirs.len() > state.pruned_above.max(shrunk!(PRUNED_ABOVE_MIN)) {
            let now = seam::now();
            state.dirs.retain(|_, dir| now < dir.until);
            state.pruned_above = state.dirs.len() * 2;
        }
    }

    /// Where the directory was found, unless that has expired.
    pub fn get(&self, dir: InodeId) -> Option<FoundDir> {
        let state = self.0.lock();
        state.dirs.get(&dir).filter(|dir| seam::now() < dir.until).cloned()
    }
}

impl FoundDir {
    /// Whether the directory had the same mode, owner and group as `other` has.
    pub fn has_rights_of(&self, other: &Attr) -> bool {
        self.rights == rights(other)
    }
}

fn rights(attr: &Attr) -> (u32, u32, u32) {
    (attr.mode, attr.uid, attr.gid)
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
