//! Checks locks and the requests that wait for them. This module implements invariants F1 and F2
//! independently of `namespace::locks`, so that it notices a mistake there.

use super::{Tally, Verdict, all, each, hold, id_index, index};
use crate::state::Inode;
use crate::tables::{Counters, Inodes, LockWaits, Locks, SessionLocks, Sessions};
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb::{Lock, LockFamily, LockKind, LockRow};
use mooseng_tables::{Read, Table};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(read: &impl Read, tally: &mut Tally) -> Verdict {
    let sessions = all::<Sessions>(read)?;
    let mut files: BTreeMap<InodeId, Vec<LockRow>> = BTreeMap::new();
    let mut by_session = BTreeSet::new();
    for row in each::<Locks>(read)? {
        let ((id, number), row) = row?;
        let lock = lock_of(&row);
        let session = SessionId(row.session);
        hold!(lock.inode == id.get(), "{id}: a lock row refers to a different inode: {row:?}");
        hold!(lock.start <= lock.last, "{id}: the range of {row:?} is empty");
        hold!(lock.kind() != LockKind::Unspecified, "{id}: {row:?} has no lock type");
        let is_numbered = row.request > 0;
        hold!(
            row.waits == is_numbered,
            "{id}: waiting requests, and only those, must have a number: {row:?}"
        );
        let exists = read.get::<Inodes>(&id)?.is_some_and(|row| !Inode::from_row(row).is_gone());
        hold!(exists, "{id} does not exist, but has the lock {row:?}");
        hold!(sessions.contains_key(&session), "{id}: {row:?} belongs to no session");
        tally.due(
            SessionLocks::NAME,
            (session, id),
            by_session.insert((row.session, id.get())).into(),
        );
        tally.due(LockWaits::NAME, ((session, lock.owner, number), id.get()), row.waits.into());
        files.entry(id).or_default().push(row);
    }
    index::<SessionLocks>(read, tally)?;
    id_index::<LockWaits>(read, tally)?;
    let count = files.values().map(|rows| rows.len() as u64).sum::<u64>();
    let counted = read.get::<Counters>(&0)?.unwrap_or_default().locks;
    hold!(counted == count, "lock and request count is {counted}, but found {count}");
    files.iter().try_for_each(|(id, rows)| file(*id, rows))
}

fn lock_of(row: &LockRow) -> Lock {
    row.lock.unwrap_or_default()
}

/// Checks that no two locks of a file conflict, and that a lock blocks each waiting request.
fn file(id: InodeId, rows: &[LockRow]) -> Verdict {
    let held: Vec<&LockRow> = rows.iter().filter(|row| !row.waits).collect();
    for (at, one) in held.iter().enumerate() {
        for two in &held[..at] {
            hold!(!exclude(one, two), "{id}: {one:?} and {two:?} are held at the same time");
            let twice = same_owner(one, two) && overlap(one, two);
            hold!(!twice, "{id}: one owner has both {one:?} and {two:?}");
        }
    }
    for request in rows.iter().filter(|row| row.waits) {
        let is_taken = held.iter().any(|lock| exclude(lock, request));
        hold!(is_taken, "{id}: {request:?} is waiting, but no lock blocks it");
    }
    Ok(())
}

fn overlap(one: &LockRow, two: &LockRow) -> bool {
    let one = lock_of(one);
    let two = lock_of(two);
    one.start.max(two.start) <= one.last.min(two.last)
}

fn same_owner(one: &LockRow, two: &LockRow) -> bool {
    (one.session, lock_of(one).owner) == (two.session, lock_of(two).owner)
}

/// Whether both have the same owner, or come from one process and one open file description.
fn one_program(one: &LockRow, two: &LockRow) -> bool {
    let opener = |row: &LockRow| (row.session, lock_of(row).handle, lock_of(row).pid);
    same_owner(one, two) || (lock_of(one).pid != 0 && opener(one) == opener(two))
}

fn exclude(one: &LockRow, two: &LockRow) -> bool {
    let shared = |row: &LockRow| lock_of(row).kind() == LockKind::Shared;
    let compete = match (lock_of(one).family(), lock_of(two).family()) {
        (LockFamily::Unspecified, _) | (_, LockFamily::Unspecified) => !one_program(one, two),
        (first, second) => first == second && !same_owner(one, two),
    };
    overlap(one, two) && compete && !(shared(one) && shared(two))
}
