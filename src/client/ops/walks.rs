//! Programs such as `chmod -R` and `cp -al` list a directory, and change one file after another.
//! The client then requests the leases of the next files together, and answers their changes early.

use crate::Client;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::leases::Leases;
use crate::cache::validity::Fact;
use bytes::Bytes;
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, shrunk};
use std::time::Duration;

/// A walk ends after a pause of this length.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Each changed file pays for so many leases. This bounds the leases that are taken in vain.
const LEASES_PER_CHANGE: usize = 2;
/// Most leases that are requested together.
const LEASES_MAX: usize = 128;
/// Fewer changes in a row take no leases, which would make other mounts depend on this one.
const CHANGES_MIN: usize = 16;
/// Each change pays for searching so many names, which takes a small part of a commit's time.
const NAMES_PER_CHANGE: usize = 512;

/// The latest changes of files on this mount.
#[derive(Debug, Default)]
pub struct TreeWalk {
    last_file: InodeId,
    last_at: Mono,
    /// How many leases the client may request.
    credit: usize,
    /// How many changes must come before the next search for files.
    changes_due: usize,
}

impl TreeWalk {
    /// Records a change, and returns how many leases the client may request now.
    fn step(&mut self, file: InodeId, now: Mono) -> usize {
        if self.last_file == InodeId::default() || now.since(self.last_at) > PAUSE_MAX {
            self.credit = 0;
            self.changes_due = shrunk!(CHANGES_MIN, 2) - 1;
        } else if file != self.last_file {
            self.credit = (self.credit + LEASES_PER_CHANGE).min(LEASES_MAX);
            self.changes_due = self.changes_due.saturating_sub(1);
        }

        self.last_file = file;
        self.last_at = now;
        if self.changes_due == 0 { self.credit } else { 0 }
    }
}

impl InodeState {
    /// Whether a lease would take nothing from another mount: none holds the inode, because this
    /// mount shares it, and none has changed it lately.
    fn is_free_to_lease(&self, now: Mono) -> bool {
        !self.has_hold()
            && now < self.reasons(Fact::Attributes).share
            && !Leases::is_contended(self.last_notice(), now)
    }
}

impl Client {
    /// Must be called for each change of a file's attributes or links. If the change `waits` for the
    /// masters, it takes the requests for the leases of the next files along.
    pub(super) fn walk_past(&self, inode: &Inode, waits: bool) {
        let now = seam::now();
        let credit = self.walk.lock().step(inode.id, now);

        let leases = &self.session.leases;
        let has_room = credit > 0 && leases.may_grow() && !leases.is_crowded();
        let is_wanted = waits && has_room && self.masters.may_answer_early();
        if guard!(OLD_FILES_CHANGE_ONE_BY_ONE, is_wanted) && !leases.backs_off(inode.id, now) {
            let requested = self.lease_next_files(inode, credit, now);
            let mut walk = self.walk.lock();
            walk.credit = walk.credit.saturating_sub(requested);
        }
    }

    /// Returns the number of files whose leases it has requested.
    fn lease_next_files(&self, after: &Inode, most: usize, now: Mono) -> usize {
        let parent = {
            let state = after.lock();
            let is_file = state.dir.is_none() && !after.id.is_past();
            (is_file && state.is_free_to_lease(now)).then_some(state.found_in)
        };
        let Some(dir) = parent.and_then(|id| self.cache.table.peek(id)) else { return 0 };
        let leases = &self.session.leases;

        let (is_held, searched, next) = {
            let state = dir.lock();
            let is_held = state.is_held(now);
            let is_free = state.is_free_to_lease(now) && !leases.backs_off(dir.id, now);
            let Some(names) = state.dir.as_ref().filter(|_| is_held || is_free) else { return 0 };
            let later = names.files().filter(|(_, id)| *id > after.id);
            (is_held, names.len(), first_by_inode(later.collect(), most))
        };

        self.walk.lock().changes_due = searched / NAMES_PER_CHANGE;

        let mut files = Vec::new();
        for (name, id) in next {
            let Some(file) = self.cache.table.peek(id) else { continue };
            let mut state = file.lock();
            let is_open = state.file.as_ref().is_some_and(|it| it.opens.any() || it.is_dirty());
            if state.is_free_to_lease(now) && !is_open && leases.may_request(id, now) {
                state.name = Some((dir.id, name).into());
                files.push(id);
            }
        }
        if files.is_empty() {
            return 0;
        }

        mark!("leases of a directory's next files requested");
        let dir = (!is_held && leases.may_request(dir.id, now)).then_some(dir.id);
        self.session.request_leases(dir, &files);
        files.len()
    }
}

/// Programs mostly go through a directory in the order in which its files were made.
fn first_by_inode(mut files: Vec<(&Bytes, InodeId)>, count: usize) -> Vec<(Bytes, InodeId)> {
    if files.len() > count {
        files.select_nth_unstable_by_key(count, |(_, id)| *id);
        files.truncate(count);
    }
    files.into_iter().map(|(name, id)| (name.clone(), id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_changes_in_a_row_earn_leases() {
        let mut walk = TreeWalk::default();
        for now in [Mono(1), Mono(1) + PAUSE_MAX * 2] {
            let mut credits = (1..).map(|file| walk.step(InodeId(file), now));
            assert_eq!(credits.position(|credit| credit > 0), Some(CHANGES_MIN - 1));
        }
    }
}
