//! Finds out whether programs on other mounts want a lock of a silent session. The leader ends such
//! a session sooner than other silent ones (invariant G3).

use crate::Shared;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, SessionId};
use mooseng_core::pb::{self, op::Op};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_tables::TableError;
use std::collections::BTreeMap;
use std::time::Duration;

/// A program that polls for a lock is expected to try again within this time.
const TRIES_WITHIN: Duration = Duration::from_secs(2);
/// Most files that are remembered.
const FILES_MAX: usize = 4096;

/// Files on which a non-blocking lock request was refused, with the time of the last refusal.
/// Blocking requests need no entry here, because they are queued in the tables.
#[derive(Default)]
pub(crate) struct Refused(Mutex<BTreeMap<InodeId, Mono>>);

impl Refused {
    fn add(&self, files: impl Iterator<Item = InodeId>) {
        let now = seam::now();
        let mut refused = self.0.lock();
        for file in files {
            if refused.len() >= FILES_MAX {
                refused.retain(|_, last| now.since(*last) <= TRIES_WITHIN);
            }
            if refused.len() < FILES_MAX {
                refused.insert(file, now);
            }
        }
    }

    fn is_wanted(&self, file: InodeId) -> bool {
        let now = seam::now();
        let refused = self.0.lock();
        refused.get(&file).is_some_and(|last| now.since(*last) <= TRIES_WITHIN)
    }
}

/// The files that a batch locks, with the places of the operations in the batch.
pub(crate) fn wanted(ops: &[pb::Op]) -> Vec<(usize, InodeId)> {
    let locked = |(place, op): (usize, &pb::Op)| match &op.op {
        Some(Op::Lock(op)) => Some((place, InodeId(op.lock?.inode))),
        _ => None,
    };
    ops.iter().enumerate().filter_map(locked).collect()
}

/// Remembers the files in `wanted` whose lock request was refused with EAGAIN.
pub(crate) fn note(shared: &Shared, wanted: &[(usize, InodeId)], results: &[pb::OpResult]) {
    let is_refused =
        |place: usize| results.get(place).is_some_and(|result| result.errno == Errno::EAGAIN.get());
    let files = wanted.iter().filter(|(place, _)| is_refused(*place)).map(|(_, file)| *file);
    shared.refused_locks.add(files);
}

/// Whether programs of other sessions want a lock that this session has.
pub(super) fn is_in_the_way(shared: &Shared, session: SessionId) -> Result<bool, TableError> {
    let view = shared.raft.view();
    mooseng_namespace::has_wanted_lock(&view, session, |file| shared.refused_locks.is_wanted(file))
}
