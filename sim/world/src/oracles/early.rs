//! O14: a mount's early answer matches the result that the masters compute when they apply the
//! operation. Sources: the attributes that the kernel models get from their mounts, and the
//! commands that the masters apply, with their results.
//!
//! - Each change of an inode has a number, its change counter. For each number, a mount and the
//!   masters must report equal attributes, whichever of them reports first.
//! - An operation that was answered early (`Op.early`) succeeds, with three exceptions: the file
//!   has lost its last name meanwhile (ESTALE); the leader has refused the operation; or the
//!   operation depends on a commit that has failed (ECANCELED), in which case the client sends the
//!   operation again.
//!
//! If the session ends before the masters have applied such an operation, the answer is void, and
//! the oracle forgets it.
//!
//! Not checked: the size, mode and times of files, because uncommitted writes change them without a
//! new number (the scenario `leases` compares them); that nothing of a session is applied after an
//! early operation has failed (`namespace`); what is left of a session that was lost (scenario
//! `leases`).

use super::Applies;
use crate::cluster::full::Cluster;
use crate::failure::{Oracle, violation};
use crate::kernel::Kernel;
use crate::stats;
use mooseng_core::errno::Errno;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::proposal::Kind as Proposal;
use mooseng_core::pb::{self, Attr, FileKind, outcome};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_proptests::Stat;
use mooseng_raft::{Applied, Taken};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An inode and its change counter.
type Version = (u64, u64);

/// A session, as the log shows it.
struct Session {
    host: String,
    /// Number of its last operation.
    last_seq: u64,
    ended: bool,
}

#[derive(Default)]
struct State {
    /// Index of the last log entry that the oracle has processed.
    index: u64,
    sessions: BTreeMap<u64, Session>,
    /// Attributes in results of the masters.
    applied: BTreeMap<Version, Shown>,
    /// Attributes that a mount has shown and the masters have not yet confirmed, each with the
    /// mount's session.
    ahead: BTreeMap<Version, Vec<(u64, Shown)>>,
}

/// The oracle. Clones share their state.
#[derive(Clone, Default)]
pub struct Early(Arc<Mutex<State>>);

impl Early {
    /// Watches the masters of `cluster`. Call before the cluster is added to the world.
    pub fn watch(cluster: &Cluster) -> Early {
        let oracle = Early::default();
        cluster.appliers.add(Arc::new(oracle.clone()));
        oracle
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Checks all attributes that this kernel model receives from its mount on `host`.
    pub fn watch_kernel(&self, host: &str, kernel: &Kernel) {
        let oracle = self.clone();
        let host = host.to_owned();
        kernel.watch_attributes(move |attr| {
            if let Err(why) = oracle.state().show(&host, attr) {
                violation(Oracle::EarlyAnswers, format!("the mount of {host} {why}"));
            }
        });
    }

    /// The newest session of this machine; 0 if it has had none.
    pub fn session_of(&self, host: &str) -> u64 {
        self.state().session_of(host)
    }

    /// Whether the log has ended this session.
    pub fn has_ended(&self, session: u64) -> bool {
        self.state().has_ended(session)
    }
}

impl Applies for Early {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let mut state = self.state();
        if applied.index.0 <= state.index {
            return;
        }
        state.index = applied.index.0;
        if let Taken::Command(command, outcomes) = applied.what
            && let Err(why) = state.take(command, outcomes)
        {
            violation(Oracle::EarlyAnswers, format!("at index {}: {why}", applied.index.0));
        }
    }
}

impl State {
    fn session_of(&self, host: &str) -> u64 {
        let newest = self.sessions.iter().rfind(|(_, session)| session.host == host);
        newest.map_or(0, |(id, _)| *id)
    }

    fn has_ended(&self, id: u64) -> bool {
        self.sessions.get(&id).is_none_or(|session| session.ended)
    }

    // ---- what mounts show ----

    /// A mount of this machine shows attributes.
    fn show(&mut self, host: &str, attr: &Attr) -> Result<(), String> {
        let session = self.session_of(host);
        let Some(shown) = Shown::of(attr) else { return Ok(()) };
        if self.has_ended(session) {
            return Ok(());
        }
        let version = (attr.inode, attr.change);
        match self.applied.get(&version) {
            Some(right) => same(version, &shown, right),
            None => {
                self.ahead.entry(version).or_default().push((session, shown));
                Ok(())
            }
        }
    }

    // ---- the log ----

    fn take(&mut self, command: &pb::Command, outcomes: &[pb::Outcome]) -> Result<(), String> {
        for (proposal, outcome) in command.proposals.iter().zip(outcomes) {
            match (&proposal.kind, &outcome.kind) {
                (Some(Proposal::OpenSession(cmd)), Some(outcome::Kind::Session(reply))) => {
                    let new = || Session {
                        host: cmd.host.clone(),
                        last_seq: reply.resumed_after(),
                        ended: false,
                    };
                    self.sessions.entry(reply.session).or_insert_with(new);
                }
                (Some(Proposal::EndSession(cmd)), _) if outcome.errno == 0 => self.end(cmd.session),
                (Some(Proposal::Batch(batch)), Some(outcome::Kind::Batch(reply))) => {
                    self.batch(batch, reply)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn end(&mut self, id: u64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.ended = true;
        }
        self.ahead.retain(|_, shown| {
            shown.retain(|(session, _)| *session != id);
            !shown.is_empty()
        });
    }

    /// Checks the operations of a batch, skipping retransmitted ones.
    fn batch(&mut self, batch: &pb::Batch, reply: &pb::BatchReply) -> Result<(), String> {
        let id = batch.session;
        let mut last_seq = self.sessions.get(&id).map_or(0, |session| session.last_seq);
        for ((seq, op), result) in (batch.first_seq..).zip(&batch.ops).zip(&reply.results) {
            if seq <= last_seq {
                continue;
            }
            last_seq = seq;
            if op.early {
                stats::count("O14 early operations");
                if result.errno != 0 {
                    may_fail(op, result).map_err(|why| format!("session {id}, {op:?}: {why}"))?;
                }
            }
            let attrs = [&result.attr, &result.parent, &result.new_parent, &result.victim];
            attrs.into_iter().flatten().try_for_each(|attr| self.learn(attr))?;
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.last_seq = last_seq;
        }
        if reply.errno == Errno::ESTALE.get() {
            self.end(id);
        }
        Ok(())
    }

    /// Records attributes from a result of the masters, and checks the early answers for that
    /// version against them.
    fn learn(&mut self, attr: &Attr) -> Result<(), String> {
        let version = (attr.inode, attr.change);
        let Some(right) = Shown::of(attr) else { return Ok(()) };
        for (session, shown) in self.ahead.remove(&version).unwrap_or_default() {
            stats::count("O14 early answers compared");
            same(version, &shown, &right)
                .map_err(|why| format!("the mount of session {session} {why}"))?;
        }
        self.applied.insert(version, right);
        Ok(())
    }
}

/// Attributes that a mount or the masters have shown.
#[derive(Clone, Copy, Debug)]
struct Shown {
    stat: Stat,
    /// Whether size, mode and times can be compared. Uncommitted writes change them without
    /// advancing the change counter, so for a regular file this is true only while the file is new
    /// and empty.
    is_certain: bool,
}

impl Shown {
    /// `None` for an inode without names, which may be purged.
    fn of(attr: &Attr) -> Option<Shown> {
        let is_new = (attr.change, attr.size) == (1, 0);
        let is_certain = attr.kind() != FileKind::Regular || is_new;
        (attr.nlink > 0).then(|| Shown { stat: Stat::of(attr.inode, attr), is_certain })
    }

    /// Whether the attributes are equal. Size, mode and times are ignored unless both sides have
    /// `is_certain`.
    fn agrees(&self, other: &Shown) -> bool {
        let lasting = |stat: Stat| Stat { size: 0, mode: 0, mtime: 0, ctime: 0, ..stat };
        let are_certain = self.is_certain && other.is_certain;
        let one = self.stat;
        let other = other.stat;
        if are_certain { one == other } else { lasting(one) == lasting(other) }
    }
}

fn same((inode, change): Version, shown: &Shown, right: &Shown) -> Result<(), String> {
    if shown.agrees(right) {
        return Ok(());
    }
    let shown = shown.stat;
    let right = right.stat;
    let what = format!("shows change {change} of inode {inode} as {shown:?}");
    Err(format!("{what}, the masters have made {right:?} of it"))
}

/// Whether an operation may fail although its program has been told that it succeeds.
fn may_fail(op: &pb::Op, result: &pb::OpResult) -> Result<(), String> {
    let is_refused =
        matches!(op.op, Some(Op::Refused(_))) || result.errno == Errno::ECANCELED.get();
    let changes_file = matches!(
        op.op,
        Some(Op::Setattr(_) | Op::Commit(_) | Op::Setxattr(_) | Op::Removexattr(_))
    );
    if is_refused || (changes_file && result.errno == Errno::ESTALE.get()) {
        stats::count("O14 early operations that failed");
        return Ok(());
    }
    let errno = Errno::new(result.errno);
    Err(format!("it fails with {errno:?}, but its program was told that it succeeds"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = "c1";

    fn attr(change: u64, mtime_ns: i64) -> Attr {
        let kind = FileKind::Directory.into();
        Attr { inode: 7, kind, nlink: 2, change, mtime_ns, ..Attr::default() }
    }

    /// A mount with session 1.
    fn state() -> State {
        let mut state = State::default();
        state.sessions.insert(1, Session { host: HOST.into(), last_seq: 0, ended: false });
        state
    }

    #[test]
    fn an_early_answer_must_be_the_one_that_the_masters_give_later() {
        let mut state = state();
        assert_eq!(state.show(HOST, &attr(5, 50)), Ok(()));
        assert_eq!(state.learn(&attr(5, 50)), Ok(()));
        assert_eq!(state.show(HOST, &attr(5, 50)), Ok(()));
        assert!(state.show(HOST, &attr(5, 51)).is_err());
        assert_eq!(state.show(HOST, &attr(6, 60)), Ok(()));
        assert!(state.learn(&attr(6, 61)).is_err());
    }

    /// The size that the mount shows includes uncommitted bytes, which the masters' result of the
    /// create lacks.
    #[test]
    fn a_new_file_may_have_been_written_already() {
        let mut state = state();
        let file = |size, uid| Attr { kind: FileKind::Regular.into(), size, uid, ..attr(1, 50) };
        assert_eq!(state.show(HOST, &file(7, 0)), Ok(()));
        assert_eq!(state.learn(&file(0, 0)), Ok(()));
        assert!(state.show(HOST, &file(7, 5)).is_err(), "its owner does not change");
        let later = Attr { mtime_ns: 60, ..file(0, 0) };
        assert_eq!(state.show(HOST, &file(0, 0)), Ok(()));
        assert!(state.show(HOST, &later).is_err(), "it is empty, so nothing was written");
    }

    #[test]
    fn an_answer_is_void_when_its_session_ends() {
        let mut state = state();
        assert_eq!(state.show(HOST, &attr(5, 50)), Ok(()));
        state.end(1);
        assert_eq!(state.learn(&attr(5, 55)), Ok(()));
        assert_eq!(
            state.show(HOST, &attr(5, 50)),
            Ok(()),
            "the mount does not know of the end yet"
        );
    }
}
