//! Deadlock detection: the search for a cycle of programs that wait for each other's locks
//! (invariant F3).

use super::claims::{Claim, FileLocks, Owner};
use super::file_locks;
use crate::state::{Outcome, State};
use crate::tables::{LockWaits, Locks};
use mooseng_core::ids::InodeId;
use mooseng_tables::Read;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// Limits both the requests that the search visits and the lock owners whose requests it looks up
/// in other files. The search misses a longer cycle.
const STEPS_MAX: usize = 64;

/// What the search has found.
#[derive(Default)]
struct Search {
    /// The new request, and those of the programs for which it waits, directly or through others.
    requests: Vec<Claim>,
    /// The owners whose requests were looked up.
    owners: BTreeSet<Owner>,
}

impl Search {
    fn add(&mut self, request: Claim) {
        // Row numbers are unique across all files.
        let is_new = self.requests.iter().all(|known| known.number != request.number);
        if is_new && self.requests.len() < STEPS_MAX {
            self.requests.push(request);
        }
    }
}

impl State<'_> {
    /// Whether this new request for a lock of `file` would deadlock, that is, close a cycle in the
    /// wait-for graph of programs. The cycle may span several files.
    pub(super) fn closes_circle(&self, file: &FileLocks, request: &Claim) -> Outcome<bool> {
        let mut others: BTreeMap<u64, FileLocks> = BTreeMap::new();
        let mut search = Search::default();
        let mut at = 0;
        search.add(*request);
        while let Some(&waiting) = search.requests.get(at) {
            at += 1;
            let id = waiting.lock.inode;
            let file: &FileLocks = match others.entry(id) {
                _ if id == request.lock.inode => file,
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(file_locks(self.db, InodeId(id))?),
            };
            let locks: Vec<&Claim> = file.in_the_way(&waiting).collect();
            if locks.iter().any(|lock| lock.same_program(request)) {
                return Ok(true);
            }
            self.follow(file, &locks, &mut search)?;
        }
        Ok(false)
    }

    /// Adds the waiting requests of the programs that own `locks` to the search. Requests for
    /// `file` come first, because most deadlocks involve only one file, and the search is bounded.
    fn follow(&self, file: &FileLocks, locks: &[&Claim], search: &mut Search) -> Outcome<()> {
        for other in &file.waiting {
            if locks.iter().any(|lock| lock.same_program(other)) {
                search.add(*other);
            }
        }
        for owner in locks.iter().map(|lock| lock.owner()) {
            if search.owners.len() == STEPS_MAX {
                break;
            }
            if !search.owners.insert(owner) {
                continue;
            }
            let first = (owner.session, owner.number, 0);
            let end = (owner.session, owner.number, u64::MAX);
            for row in self.db.range::<LockWaits>(&first, Some(&end)).take(STEPS_MAX) {
                let ((_, _, number), inode) = row?;
                if let Some(row) = self.db.get::<Locks>(&(InodeId(inode.id), number))? {
                    search.add(Claim::from_row(number, &row));
                }
            }
        }
        Ok(())
    }
}
