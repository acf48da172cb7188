//! Learns which names a held directory lacks, so that creates in it are answered early (invariant G7).

use crate::Client;
use crate::cache::dirs::CRCS_PER_NAME;
use crate::cache::inode::Inode;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::query::Query;
use mooseng_core::pb::query_result::Result as Found;
use mooseng_core::{mark, pb, seam, shrunk};

/// Each lookup that has asked the masters pays for so many pages. So a program that adds a few files to
/// a huge directory does not read all of it.
const PAGES_PER_MISS: usize = 4;

impl Client {
    /// Must be called when the masters have said that a name is absent. If this mount holds the
    /// directory, it reads some more of its names, and returns true.
    pub(super) fn maybe_fill_filter(&self, parent: InodeId) -> bool {
        let Some((dir, me)) = self.cache.table.get(parent).zip(self.me.upgrade()) else {
            return false;
        };
        let mut state = dir.lock();
        if !state.is_held(seam::now()) {
            return false;
        }
        if state.dir().unfiltered().is_some() && state.dir().begin_read() {
            drop(state);
            self.runtime.spawn(async move {
                me.fill_filter(&dir).await;
                dir.lock().dir().read_done();
                dir.changed.notify_waiters();
            });
        }
        true
    }

    async fn fill_filter(&self, dir: &Inode) -> Option<()> {
        mark!("names read into a filter");
        for _ in 0..shrunk!(PAGES_PER_MISS, 1) {
            let cookie = dir.lock().dir().unfiltered()?;
            let inode = dir.id.get();
            let query = pb::ReaddirQuery {
                inode,
                cookie,
                limit: self.page_names() as u32,
                ..Default::default()
            };
            let found = self.loader.ask(Query::Readdir(query)).await.ok()?.result;
            let Some(Found::Readdir(page)) = found.result else { return None };
            dir.lock().dir().filter_page(cookie, found.dir?.change, &page);
            self.cache.bound_names(dir.id, page.entries.len().div_ceil(CRCS_PER_NAME));
        }
        Some(())
    }
}
