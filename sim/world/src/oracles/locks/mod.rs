//! O15: locks exclude each other on all mounts, and a program that waits for a lock gets it.
//! Sources: the commands that the masters apply, with their results, and the programs' calls.
//!
//! The log must show that ([`table`])
//! - two owners never have conflicting locks. A lock counts until it is unlocked or its session has
//!   ended;
//! - a request waits only while a conflicting lock is held, and waiting requests are granted in
//!   order of arrival;
//! - a request is cancelled only while it waits;
//! - a request fails with EDEADLK if and only if it would close a cycle of owners that wait for
//!   each other;
//! - a file that one session holds has no locks or requests of others, and its holder has handed
//!   all locks of its programs over, and no others, when it gives the file back ([`local`]).
//!
//! Programs must see that
//! - a call returns only locks that the masters gave, or locks on a file that the mount holds
//!   ([`Locks::got`]);
//! - no two of them use conflicting locks at once ([`Locks::uses`]);
//! - when no fault strikes, a program hears of its lock within 5 s, and locks of ended sessions are
//!   gone within 10 s ([`Locks::check`]).
//!
//! Not checked: locked files that are removed; how many locks a file may have; whether the masters
//! had a reason to end a session (`frame_chaos`); the content of locked files (scenario `locks`).

mod local;
mod table;

pub use local::InUse;

use super::Applies;
use crate::cluster::full::Cluster;
use crate::failure::{Oracle, stuck, violation};
use crate::{stats, trace};
use mooseng_core::errno::Errno;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::proposal::Kind as Proposal;
use mooseng_core::pb::{self, Lock, outcome};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_raft::{Applied, Taken};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use table::{Row, Table};

/// A waiting program must learn within this time that its lock was granted.
const HEARD: Duration = Duration::from_secs(5);
/// The masters have removed all locks of an ended session within this time.
const REMOVED: Duration = Duration::from_secs(10);

/// A session, as the log shows it.
struct Session {
    host: String,
    /// Number of its last operation.
    last_seq: u64,
    /// When the log ended it.
    ended_ns: Option<u64>,
}

/// A lock for which a program has waited, and of which it may not know yet.
struct Served {
    since_ns: u64,
    row: Row,
}

#[derive(Default)]
struct State {
    /// Index of the last log entry that the oracle has processed.
    index: u64,
    table: Table,
    sessions: BTreeMap<u64, Session>,
    served: Vec<Served>,
    local: local::Local,
    /// When the faults ended; `None` while they may still strike.
    calm_since_ns: Option<u64>,
}

/// A lock that a program's call has returned.
#[derive(Clone, Copy, Debug)]
pub struct Hold {
    /// The session that has the lock.
    pub session: u64,
    pub lock: Lock,
}

/// The oracle. Clones share their state.
#[derive(Clone, Default)]
pub struct Locks(Arc<Mutex<State>>);

impl Locks {
    /// Watches the masters of `cluster`. Call before the cluster is added to the world.
    pub fn watch(cluster: &Cluster) -> Locks {
        let oracle = Locks::default();
        cluster.appliers.add(Arc::new(oracle.clone()));
        oracle
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// From now on no fault strikes.
    pub fn calm(&self) {
        self.state().calm_since_ns = Some(trace::now_ns());
    }

    /// How many sessions of this mount have ended in the log.
    pub fn sessions_ended(&self, host: &str) -> usize {
        let state = self.state();
        let of_host = state.sessions.values().filter(|session| session.host == host);
        of_host.filter(|session| session.ended_ns.is_some()).count()
    }

    /// Whether the log has ended this session.
    pub fn has_ended(&self, session: u64) -> bool {
        self.state().has_ended(session)
    }

    /// A program on this mount has got this lock. `ended` is the number of
    /// [`Locks::sessions_ended`] before the call. Returns `None` if the session that had the lock
    /// has ended meanwhile.
    pub fn got(&self, host: &str, lock: Lock, ended: usize) -> Option<Hold> {
        let current = {
            let state = self.state();
            let mut live = state.sessions.iter().filter(|(_, session)| session.ended_ns.is_none());
            live.rfind(|(_, session)| session.host == host).map(|(session, _)| *session)
        };
        if let Some(hold) = current.map(|session| Hold { session, lock })
            && self.has(&hold)
        {
            let is_local = !self.state().table.covers(hold.session, &lock);
            stats::count(if is_local { "O15 local locks" } else { "O15 locks of programs" });
            return Some(hold);
        }
        if self.sessions_ended(host) == ended {
            violation(
                Oracle::Locks,
                format!("a program on {host} has got {lock:?}, but not in the log"),
            );
        }
        None
    }

    /// Whether the log still has all of this lock, or the mount holds the file and may keep the
    /// lock.
    pub fn has(&self, hold: &Hold) -> bool {
        let state = self.state();
        let is_kept = state.holder(hold.lock.inode) == Some(hold.session);
        is_kept || (!state.has_ended(hold.session) && state.table.covers(hold.session, &hold.lock))
    }

    /// A program has unlocked this range. Returns whether the log still has a part of the lock. The
    /// locks on a held file are judged when the mount gives it back.
    pub fn has_left_part(&self, hold: &Hold) -> bool {
        let mut state = self.state();
        state.local.unlocked(hold);
        let is_kept = state.holder(hold.lock.inode) == Some(hold.session);
        !is_kept && !state.has_ended(hold.session) && state.table.overlaps(hold.session, &hold.lock)
    }

    /// A program on this mount knows the outcome of its call for this lock.
    pub fn answered(&self, host: &str, lock: &Lock) {
        let mut state = self.state();
        let State { served, sessions, .. } = &mut *state;
        served.retain(|Served { row, .. }| {
            let is_here = sessions.get(&row.session).is_some_and(|session| session.host == host);
            !is_here || (row.lock.inode, row.lock.owner) != (lock.inode, lock.owner)
        });
    }

    /// Checks the deadlines `HEARD` and `REMOVED`, once the faults have ended. Call this regularly.
    pub fn check(&self) {
        let mut state = self.state();
        let Some(calm_ns) = state.calm_since_ns else { return };
        let now = trace::now_ns();
        let is_due = |since_ns: u64, bound: Duration| {
            now.saturating_sub(since_ns.max(calm_ns)) > bound.as_nanos() as u64
        };
        let ended =
            state.sessions.iter().filter_map(|(id, session)| Some((*id, session.ended_ns?)));
        let removed = ended.filter(|(_, since_ns)| is_due(*since_ns, REMOVED));
        let removed: Vec<u64> = removed.map(|(id, _)| id).collect();
        removed.into_iter().for_each(|session| state.table.forget(session));
        if let Err(why) = state.table.check() {
            stuck(Oracle::Locks, why);
        }
        if let Some(served) = state.served.iter().find(|served| is_due(served.since_ns, HEARD)) {
            let row = &served.row;
            stuck(
                Oracle::Locks,
                format!("after {HEARD:?} a program still waits for its lock: {row:?}"),
            );
        }
    }
}

impl Applies for Locks {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let mut state = self.state();
        if applied.index.0 <= state.index {
            return;
        }
        state.index = applied.index.0;
        if let Taken::Command(command, outcomes) = applied.what
            && let Err(why) = state.take(command, outcomes)
        {
            violation(Oracle::Locks, format!("at index {}: {why}", applied.index.0));
        }
    }
}

impl State {
    fn has_ended(&self, session: u64) -> bool {
        self.sessions.get(&session).is_none_or(|session| session.ended_ns.is_some())
    }

    fn take(&mut self, command: &pb::Command, outcomes: &[pb::Outcome]) -> Result<(), String> {
        for (proposal, outcome) in command.proposals.iter().zip(outcomes) {
            let mut granted = outcome.granted.clone();
            let changes = match (&proposal.kind, &outcome.kind) {
                (Some(Proposal::OpenSession(cmd)), Some(outcome::Kind::Session(reply))) => {
                    let new = || Session {
                        host: cmd.host.clone(),
                        last_seq: reply.resumed_after(),
                        ended_ns: None,
                    };
                    self.sessions.entry(reply.session).or_insert_with(new);
                    false
                }
                (Some(Proposal::EndSession(cmd)), _) if outcome.errno == 0 => {
                    self.end(cmd.session);
                    true
                }
                (Some(Proposal::Batch(batch)), Some(outcome::Kind::Batch(reply))) => {
                    self.batch(batch, reply, &mut granted)?
                }
                _ => false,
            };
            self.serve(&mut granted);
            if let Some(grant) = granted.first() {
                return Err(self.table.why_not(grant));
            }
            if changes {
                self.table.check()?;
            }
        }
        Ok(())
    }

    /// Checks the operations of a batch, skipping retransmitted ones. Returns whether any of them
    /// locks or unlocks.
    fn batch(
        &mut self,
        batch: &pb::Batch,
        reply: &pb::BatchReply,
        granted: &mut Vec<pb::LockGrant>,
    ) -> Result<bool, String> {
        let id = batch.session;
        let mut changes = false;
        let mut last_seq = self.sessions.get(&id).map_or(0, |session| session.last_seq);
        for ((seq, op), result) in (batch.first_seq..).zip(&batch.ops).zip(&reply.results) {
            if seq <= last_seq {
                continue;
            }
            last_seq = seq;
            if result.errno == Errno::ECANCELED.get() {
                // The masters have refused this operation together with an earlier commit. The
                // client resends it.
                continue;
            }
            if let Some(op) = &op.op {
                self.follow_leases(id, op, result)?;
            }
            match &op.op {
                _ if result.held != 0 => continue,
                Some(Op::SetLocks(op)) => self.table.set(id, op)?,
                Some(Op::Lock(op)) => self.table.lock(id, op, result.errno)?,
                Some(Op::Unlock(op)) => self.table.unlock(id, op, result.errno)?,
                _ => continue,
            }
            stats::count("O15 operations checked");
            changes = true;
            self.serve(granted);
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.last_seq = last_seq;
        }
        Ok(changes)
    }

    /// Grants the requests in `granted` that can have their locks now, and removes them from the
    /// list.
    fn serve(&mut self, granted: &mut Vec<pb::LockGrant>) {
        let since_ns = trace::now_ns();
        for row in self.table.grant(granted) {
            stats::count("O15 waiting requests served");
            // While the masters remove the locks of an ended session, one of its other requests may
            // get its lock.
            if !self.has_ended(row.session) {
                self.served.push(Served { since_ns, row });
            }
        }
    }

    fn end(&mut self, id: u64) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if session.ended_ns.is_none() {
            session.ended_ns = Some(trace::now_ns());
            self.table.end(id);
            self.served.retain(|served| served.row.session != id);
        }
    }
}
