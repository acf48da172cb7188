//! The directories that are open on this mount.
//!
//! Programs can change the attributes of an open directory after its name was removed. So the
//! client counts a directory that stays open for a while as an open inode, and pins it like a file.
//! A directory that was just opened needs no pin, because a removed directory lingers for a few
//! seconds.

use crate::cache::inode::Inode;
use mooseng_core::seam::{Mono, Mutex};
use std::sync::{Arc, Weak};

#[derive(Debug)]
struct DirUse {
    inode: Arc<Inode>,
    since: Mono,
    /// Alive as long as the directory is open.
    open: Weak<()>,
    /// Whether it counts in [`crate::cache::file::FileData::opens`].
    counted: bool,
}

impl DirUse {
    /// Counts the directory as an open inode if it was opened no later than `before`, and stops
    /// counting it once it is closed. Returns whether it is open.
    fn recount(&mut self, before: Mono) -> bool {
        let is_open = self.open.strong_count() > 0;
        if is_open && !self.counted && self.since <= before {
            self.inode.lock().file().opens.open(self.since, libc::O_WRONLY);
            self.counted = true;
        } else if !is_open && self.counted {
            self.inode.lock().file().opens.close(libc::O_WRONLY);
        }
        is_open
    }
}

/// The open directories.
#[derive(Debug, Default)]
pub struct OpenDirs(Mutex<Vec<DirUse>>);

impl OpenDirs {
    /// Records that a directory was opened. It is open until the returned value is dropped.
    pub fn open(&self, inode: Arc<Inode>, now: Mono) -> Arc<()> {
        let open = Arc::new(());
        let opened = DirUse { inode, since: now, open: Arc::downgrade(&open), counted: false };
        self.0.lock().push(opened);
        open
    }

    /// Must be called periodically. Counts the directories that have been open since `before` as
    /// open inodes. Returns all counted directories, including those that were closed since the
    /// last call.
    pub fn recount(&self, before: Mono) -> Vec<Arc<Inode>> {
        let mut found = Vec::new();
        self.0.lock().retain_mut(|dir| {
            let is_open = dir.recount(before);
            if dir.counted {
                found.push(dir.inode.clone());
            }
            is_open
        });
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::inode::Table;
    use mooseng_core::ids::InodeId;

    #[test]
    fn a_directory_counts_as_open_from_a_while_after_its_opening_until_it_is_closed() {
        let inode = Table::new(16).get_or_new(InodeId(3));
        let opens = || inode.lock().file().opens.count();
        let dirs = OpenDirs::default();
        let first = dirs.open(inode.clone(), Mono(10));
        let second = dirs.open(inode.clone(), Mono(20));
        assert_eq!((dirs.recount(Mono(9)).len(), opens()), (0, 0));
        assert_eq!((dirs.recount(Mono(10)).len(), opens()), (1, 1));
        assert_eq!((dirs.recount(Mono(20)).len(), opens()), (2, 2));
        drop(first);
        assert_eq!((dirs.recount(Mono(30)).len(), opens()), (2, 1));
        assert_eq!((dirs.recount(Mono(30)).len(), opens()), (1, 1));
        drop(second);
        assert_eq!((dirs.recount(Mono(30)).len(), opens()), (1, 0));
        drop(dirs.open(inode.clone(), Mono(40)));
        assert_eq!((dirs.recount(Mono(50)).len(), opens()), (0, 0), "closed after a moment");
    }
}
