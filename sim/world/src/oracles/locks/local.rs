//! The locks that a mount keeps while it holds their file. The log does not show them, so the
//! programs say which locks they use and which they have unlocked, and the log must agree with that
//! whenever a file is given back.

use super::{Hold, Locks, State};
use crate::failure::{Oracle, violation};
use crate::stats;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::{Lock, LockKind, OpResult};
use std::collections::BTreeMap;

/// The holders of files, and what programs believe.
#[derive(Default)]
pub(super) struct Local {
    /// The session that holds each inode. An entry stays after its session has ended, but no longer
    /// counts.
    holders: BTreeMap<u64, u64>,
    /// The locks that programs use, by the numbers of their [`InUse`].
    used: BTreeMap<u64, Hold>,
    /// The latest of these numbers.
    number: u64,
    /// Locks that programs have unlocked, and whose owners have not asked for a lock on that file
    /// since.
    unlocked: Vec<Hold>,
}

impl Local {
    pub(super) fn unlocked(&mut self, hold: &Hold) {
        self.unlocked.push(*hold);
    }
}

/// A program relies on a lock for as long as this value exists.
pub struct InUse {
    locks: Locks,
    number: u64,
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.locks.state().local.used.remove(&self.number);
    }
}

impl Locks {
    /// A program is about to ask for this lock.
    pub fn asks(&self, host: &str, lock: &Lock) {
        let mut state = self.state();
        let State { local, sessions, .. } = &mut *state;
        local.unlocked.retain(|old| {
            let is_here = sessions.get(&old.session).is_some_and(|session| session.host == host);
            !is_here || (old.lock.inode, old.lock.owner) != (lock.inode, lock.owner)
        });
    }

    /// A program relies on this lock from now on. Locks with the same pid belong to one program.
    pub fn uses(&self, hold: Hold) -> InUse {
        let mut state = self.state();
        let conflicts = |other: &&Hold| {
            let one = &hold.lock;
            let two = &other.lock;
            let is_own =
                hold.session == other.session && (one.owner == two.owner || one.pid == two.pid);
            let is_exclusive = [one.kind(), two.kind()].contains(&LockKind::Exclusive);
            let are_live = !state.has_ended(hold.session) && !state.has_ended(other.session);
            overlap(one, two) && is_exclusive && !is_own && are_live
        };
        if let Some(other) = state.local.used.values().find(conflicts).copied() {
            drop(state);
            violation(
                Oracle::Locks,
                format!("a program has got {hold:?}, while another has {other:?}"),
            );
        }
        state.local.number += 1;
        let number = state.local.number;
        state.local.used.insert(number, hold);
        InUse { locks: self.clone(), number }
    }
}

impl State {
    /// The session that holds the inode.
    pub(super) fn holder(&self, inode: u64) -> Option<u64> {
        self.local.holders.get(&inode).copied().filter(|session| !self.has_ended(*session))
    }

    /// Checks and records what an operation of a session means for held files.
    pub(super) fn follow_leases(
        &mut self,
        session: u64,
        op: &Op,
        result: &OpResult,
    ) -> Result<(), String> {
        if let Some(inode) = result.attr.filter(|_| result.holds).map(|attr| attr.inode) {
            if let Some(row) = self.table.of_others(session, inode) {
                return Err(format!("session {session} gets the lease of the file of {row:?}"));
            }
            if matches!(op, Op::Hold(_)) {
                stats::count("O15 leases of existing inodes");
            }
            self.local.holders.insert(inode, session);
        }
        match op {
            Op::Lock(op) => {
                let holder = self.holder(op.lock.unwrap_or_default().inode);
                if holder.is_some_and(|holder| holder != session) != (result.held != 0) {
                    return Err(format!("{op:?} gets {result:?}, and the holder is {holder:?}"));
                }
                if result.held != 0 {
                    stats::count("O15 locks that recalled their file");
                }
            }
            Op::SetLocks(op) if result.errno != 0 || self.holder(op.inode) != Some(session) => {
                let holder = self.holder(op.inode);
                return Err(format!("{op:?} of {session} gets {result:?}; holder: {holder:?}"));
            }
            Op::SetLocks(op) if op.locks.is_empty() => stats::count("O15 locks taken back"),
            Op::SetLocks(_) => stats::count("O15 hand-overs"),
            Op::Release(op) => {
                return op.inodes.iter().try_for_each(|inode| self.given_back(session, *inode));
            }
            _ => {}
        }
        Ok(())
    }

    /// The masters must now have the locks that programs use, and none that they have unlocked.
    fn given_back(&mut self, session: u64, inode: u64) -> Result<(), String> {
        if self.holder(inode) != Some(session) {
            return Ok(());
        }
        self.local.holders.remove(&inode);
        let is_meant = |hold: &&Hold| (hold.session, hold.lock.inode) == (session, inode);
        for hold in self.local.used.values().filter(is_meant) {
            if !self.table.covers(session, &hold.lock) {
                return Err(format!("the file is given back without {hold:?}"));
            }
            stats::count("O15 locks in use when their file was given back");
        }
        let mut unlocked = self.local.unlocked.iter().filter(is_meant);
        match unlocked.find(|hold| self.table.overlaps(session, &hold.lock)) {
            Some(hold) => Err(format!("the file is given back with {hold:?}, which was unlocked")),
            None => Ok(()),
        }
    }
}

fn overlap(one: &Lock, two: &Lock) -> bool {
    one.inode == two.inode && one.start <= two.last && two.start <= one.last
}
