//! Programs such as grep, tar and compilers read small files in about the order in which they were
//! made. The client then fetches the extents and the bytes of the next ones together.

use crate::Client;
use crate::cache::inode::Inode;
use crate::cache::parts::Part;
use crate::cache::validity::Fact;
use futures_util::future::join_all;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::FileKind;
use mooseng_core::{mark, seam};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Largest file that counts as small, bytes.
const SMALL_BYTES: u64 = 128 << 10;
/// The client looks at so many inodes behind the one that is opened.
const NEIGHBOURS: u64 = 48;

impl Client {
    /// Must be called when an open asks the masters. If the last such open was of an inode shortly
    /// before, this loads the extents of the next small files. The mount must share these, so that
    /// no other mount holds them and the answers last.
    pub(crate) fn load_neighbours(&self, ino: InodeId) {
        let last = self.last_loaded.swap(ino.get(), Ordering::Relaxed);
        if !(1..=NEIGHBOURS * 2).contains(&ino.get().wrapping_sub(last)) || ino.is_past() {
            return;
        }
        let now = seam::now();
        let is_wanted = |inode: &Arc<Inode>| {
            let state = inode.lock();
            let small = state.attr.filter(|attr| attr.size <= SMALL_BYTES);
            small.is_some_and(|attr| attr.kind() == FileKind::Regular)
                && now < state.reasons(Fact::Attributes).share
                && state.current_content(now).is_none()
        };
        let next =
            (1..=NEIGHBOURS).filter_map(|nth| self.cache.table.peek(InodeId(ino.get() + nth)));
        let inodes: Vec<_> = next.filter(is_wanted).collect();
        let Some(me) = self.me.upgrade().filter(|_| !inodes.is_empty()) else { return };
        mark!("extents of neighbours loaded");
        self.runtime.spawn(async move {
            let age = me.cache.timed.followers.open_age();
            join_all(inodes.iter().map(|inode| me.loader.load_extents(inode, 0, age))).await;
            inodes.iter().for_each(|inode| me.cache.closed_extents.closed(inode));
        });
    }

    /// Must be called before the parts of a read are fetched.
    pub(super) fn read_neighbours(&self, inode: &Inode, parts: &[Part]) {
        if let [Part::Chunk(chunk, at, len)] = *parts
            && inode.lock().size() == len
            && len <= SMALL_BYTES
            && self.fetcher.cached(chunk, at, len).is_none()
        {
            self.fetcher.read_neighbours(chunk, at + len);
        }
    }
}
