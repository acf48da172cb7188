//! Proves that a name is absent from a directory whose names are not all cached (invariant G7).

use super::Dir;
use mooseng_core::checksum::crc32c;
use mooseng_core::pb::ReaddirResult;
use mooseng_core::{guard, mark, shrunk};
use std::collections::BTreeSet;

/// So many CRCs take the memory of one cached name.
pub const CRCS_PER_NAME: usize = 16;
/// A directory with fewer names keeps no filter when its names are evicted, since one call brings them.
const KEPT_FROM: usize = 1024;

/// The CRCs of a directory's names. Those of removed names stay.
#[derive(Debug, Default)]
pub(super) struct Filter {
    crcs: BTreeSet<u32>,
    /// The directory's change counter when the filter was begun. It has all names made since.
    since: u64,
    /// It lacks the older names after this cookie; `None` if it lacks none.
    unread: Option<u64>,
}

impl Filter {
    pub fn add(&mut self, name: &[u8]) {
        self.crcs.insert(crc32c(name));
    }

    pub fn excludes(&self, name: &[u8]) -> bool {
        !guard!(HALF_FILTER_PROVES_ABSENCE, self.unread.is_some())
            && !self.crcs.contains(&crc32c(name))
    }

    /// Its memory, in cached names.
    pub fn len(&self) -> usize {
        self.crcs.len() / CRCS_PER_NAME
    }
}

impl Dir {
    /// The cookie after which the filter needs the next page; `None` if it needs none, or if it has
    /// been too large for the cache.
    pub fn unfiltered(&mut self) -> Option<u64> {
        if self.complete || self.is_too_large {
            return None;
        }
        let new = || Filter { since: self.change, unread: Some(0), ..Filter::default() };
        self.filter.get_or_insert_with(new).unread
    }

    /// Adds the page after `cookie`, which the masters have read when the directory's change counter
    /// was `change`. This mount may have changed the directory since.
    pub fn filter_page(&mut self, cookie: u64, change: u64, page: &ReaddirResult) {
        let Some(filter) = &mut self.filter else { return };
        if filter.unread == Some(cookie) && (filter.since..=self.change).contains(&change) {
            page.entries.iter().for_each(|entry| filter.add(&entry.name));
            let last = page.entries.last().map_or(cookie, |entry| entry.cookie);
            filter.unread = (!page.end).then_some(last);
        }
    }

    /// Drops the names to make room. Keeps a filter of them if that takes the memory of at most
    /// `filter_max` names.
    pub fn evict_names(&mut self, filter_max: usize) {
        let mut filter = self.filter.take();
        if self.complete && filter_max > 0 && self.entries.len() >= shrunk!(KEPT_FROM, 1) {
            mark!("evicted names kept as a filter");
            let crcs = self.entries.keys().map(|name| crc32c(name)).collect();
            filter = Some(Filter { crcs, since: self.change, unread: None });
        }
        self.forget_names();
        self.lasting.end(None);
        let dropped = filter.take_if(|it| it.len() >= filter_max);
        self.is_too_large =
            filter_max > 0 && (self.is_too_large || dropped.is_some_and(|it| it.unread.is_some()));
        self.filter = filter;
    }
}
