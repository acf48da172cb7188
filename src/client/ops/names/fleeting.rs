//! Tells which names are *fleeting*: this mount has made them, and removes them before it has
//! listed their directory (invariant X7).

use crate::Client;
use crate::cache::inode::InodeState;
use mooseng_core::checksum::crc32c;
use mooseng_core::ids::InodeId;

impl InodeState {
    /// Records that this mount has made a name in this directory.
    pub(crate) fn made_name(&mut self, name: &[u8]) {
        self.unlisted.get_or_insert_default().add(crc32c(name));
    }
}

impl Client {
    /// Records that the masters have made a name for this mount.
    pub(super) fn made_name(&self, dir: InodeId, name: &[u8]) {
        if let Some(dir) = self.cache.table.peek(dir) {
            dir.lock().made_name(name);
        }
    }

    /// Records that a program lists the directory. Opening it does not count, because a database
    /// does that to sync it.
    pub(in crate::ops) fn lists_names(&self, dir: InodeId) {
        if let Some(dir) = self.cache.table.peek(dir) {
            dir.lock().unlisted = None;
        }
    }

    /// Records that a name is about to go. Returns the `writer` of its removal, which is 0 unless
    /// the name is fleeting.
    pub(super) fn takes_name(&self, dir: InodeId, name: &[u8]) -> u32 {
        let crc = crc32c(name);
        let is_fleeting = (self.cache.table.peek(dir))
            .is_some_and(|it| it.lock().unlisted.as_mut().is_some_and(|names| names.remove(crc)));
        // The masters do not mark a name that has the same number as its removed directory.
        if is_fleeting { (crc ^ dir.get() as u32).max(1) } else { 0 }
    }
}
