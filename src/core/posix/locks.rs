//! Which locks exclude each other (invariant F1). The masters decide by this, and so does a client
//! that keeps locks (F6).

use crate::guard;
use crate::pb::{Lock, LockFamily, LockKind};

/// Whether both are known to come from flock(2) or from fcntl(2).
fn have_families(one: &Lock, two: &Lock) -> bool {
    [one, two].iter().all(|lock| lock.family() != LockFamily::Unspecified)
}

/// Whether two locks of one mount belong to one owner. Without families it suffices that one
/// process made both through one open file description: flock(2) and fcntl(2) have different
/// owners, and a program that calls both must not wait for itself.
pub fn same_program(one: &Lock, two: &Lock) -> bool {
    let same_process = one.pid == two.pid && one.pid != 0;
    let same_description = one.handle == two.handle && same_process && !have_families(one, two);
    one.owner == two.owner || same_description
}

/// Whether the locks of two programs conflict: they overlap, do not belong to different families,
/// and at least one is exclusive.
pub fn compete(one: &Lock, two: &Lock) -> bool {
    let [first, second] = [one, two].map(|lock| lock.kind() == LockKind::Exclusive);
    let overlap = one.start <= two.last && two.start <= one.last;
    overlap
        && (one.family == two.family || !have_families(one, two))
        && ((first && second) || guard!(CONFLICTING_LOCKS_GRANTED, first != second))
}

/// Whether two locks of one mount conflict.
pub fn exclude_each_other(one: &Lock, two: &Lock) -> bool {
    !same_program(one, two) && compete(one, two)
}
