//! Records which sessions have recently received names or attributes of each directory from the
//! leader.
//!
//! A client must not answer the removal of a file early while another mount may have cached the
//! file's name (invariant G6). So a client that gets the lease of a directory would have to wait
//! until such names have expired. With this record the leader can mostly spare it the wait, because
//! no other session has heard of the directory. Attributes of a directory count too, because they
//! revalidate the names that a client has cached.

use crate::Shared;
use mooseng_core::ids::{InodeId, SessionId, Term};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, Attr, FileKind, op::Op, query_result::Result as Found};
use mooseng_core::seam::{self, Mono, Mutex};
use mooseng_core::shrunk;
use mooseng_raft::{Applied, Taken};
use std::collections::BTreeMap;
use std::time::Duration;

/// Most directories that are remembered. If there are more, every directory counts as known to
/// others for a while.
const DIRS_MAX: usize = 100_000;

/// The sessions that have heard of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Hearers {
    One(SessionId),
    Several,
    /// Only this session, and the leader has assured it that no other mount has cached names of the
    /// directory.
    Alone(SessionId),
}

type Dirs = BTreeMap<InodeId, Hearers>;

/// The leader's record of the sessions that have recently heard of each directory.
///
/// No other lock may be taken while this one is held, because Raft reports each entry while it is
/// being applied.
pub(crate) struct DirectoryReaders {
    state: Mutex<State>,
    /// How long other mounts may use a name after they have asked for it.
    cached_for: Duration,
}

#[derive(Default)]
struct State {
    /// Raft term of this record. A new term resets it, because it lacks the answers of other
    /// leaders.
    term: Term,
    /// The record covers all answers since then.
    complete_since: Mono,
    /// Two generations: `latest` has the directories named in answers since `turned`, `before`
    /// those of the previous period. A period lasts at least as long as names stay cached.
    latest: Dirs,
    before: Dirs,
    turned: Mono,
}

impl State {
    fn turn(&mut self, term: Term, now: Mono, cached_for: Duration) {
        if self.term < term || self.latest.len() > shrunk!(DIRS_MAX) {
            let term = term.max(self.term);
            *self = State { term, complete_since: now, turned: now, ..State::default() };
            return;
        }
        let age = now.since(self.turned);
        if age >= cached_for {
            let latest = std::mem::take(&mut self.latest);
            self.before = if age < cached_for * 2 { latest } else { Dirs::new() };
            self.turned = now;
        }
    }

    /// Records that the session hears of the directory. Returns `false` if the directory was marked
    /// as [`Hearers::Alone`] for another session, and removes that mark.
    fn tell(&mut self, session: SessionId, dir: InodeId) -> bool {
        let own = [Hearers::One(session), Hearers::Alone(session)];
        let is_own = |hearers: &Hearers| own.contains(hearers);
        let denied = |hearers: Option<&Hearers>| {
            hearers.is_some_and(|h| matches!(h, Hearers::Alone(_)) && !is_own(h))
        };
        let denied = denied(self.latest.get(&dir)) || denied(self.before.get(&dir));
        if denied {
            self.before.remove(&dir);
        }
        let hearers = self.latest.entry(dir).or_insert(Hearers::One(session));
        if !is_own(hearers) {
            *hearers = Hearers::Several;
        }
        !denied
    }

    /// Whether no other session can have cached names of the directory. If so, marks it as
    /// [`Hearers::Alone`].
    fn is_alone(&mut self, session: SessionId, dir: InodeId, now: Mono, cached: Duration) -> bool {
        let own = [Hearers::One(session), Hearers::Alone(session)];
        let only_own = |dirs: &Dirs| dirs.get(&dir).is_none_or(|hearers| own.contains(hearers));
        let is_complete = now.since(self.complete_since) >= cached;
        let alone = is_complete && only_own(&self.latest) && only_own(&self.before);
        if alone {
            self.latest.insert(dir, Hearers::Alone(session));
        }
        alone
    }
}

fn directory(attr: &Attr) -> Option<InodeId> {
    (attr.kind() == FileKind::Directory).then_some(InodeId(attr.inode))
}

impl DirectoryReaders {
    /// An empty record.
    pub(crate) fn new(limits: &Limits) -> DirectoryReaders {
        DirectoryReaders { state: Mutex::default(), cached_for: limits.name_use_max() }
    }

    /// A follower is about to get a confirmed index, by which it answers queries that this record
    /// does not see. What mounts learn from them expires as if they had asked now.
    pub(crate) fn lose_track(&self) {
        self.state.lock().complete_since = seam::now();
    }

    fn with<T>(&self, term: Term, act: impl FnOnce(&mut State, Mono) -> T) -> T {
        let now = seam::now();
        let mut state = self.state.lock();
        state.turn(term, now, self.cached_for);
        act(&mut state, now)
    }

    /// Records the directories whose attributes sessions receive in the results of this applied
    /// entry.
    pub(crate) fn applied(&self, applied: &Applied<'_>) {
        let Taken::Command(command, outcomes) = applied.what else { return };
        let told =
            command.proposals.iter().zip(outcomes).filter_map(|(proposal, outcome)| {
                match (&proposal.kind, &outcome.kind) {
                    (
                        Some(pb::proposal::Kind::Batch(batch)),
                        Some(pb::outcome::Kind::Batch(reply)),
                    ) => Some((SessionId(batch.session), &reply.results)),
                    _ => None,
                }
            });
        self.with(applied.term, |state, _| {
            for (session, results) in told {
                for result in results {
                    let attrs = [&result.attr, &result.parent, &result.new_parent, &result.victim];
                    for dir in attrs.into_iter().flatten().filter_map(directory) {
                        state.tell(session, dir);
                    }
                }
            }
        });
    }
}

/// Records the directories in query results; must be called before they are sent. Returns `false`
/// if the queries must be run again on a newer view: since this view, another session may have got
/// the lease of one of the directories, with the assurance that no other mount has cached its
/// names.
pub(crate) fn tell(shared: &Shared, session: SessionId, results: &[pb::QueryResult]) -> bool {
    shared.readers.with(shared.raft.term(), |state, _| {
        let mut holds = true;
        let mut tell = |dir| holds &= state.tell(session, dir);
        for result in results.iter().filter(|result| result.snapshot.is_none()) {
            result.dir.iter().filter_map(directory).for_each(&mut tell);
            match &result.result {
                Some(Found::Attr(attr)) => directory(attr).into_iter().for_each(&mut tell),
                Some(Found::Readdir(listing)) => {
                    let attrs = listing.entries.iter().filter_map(|entry| entry.attr.as_ref());
                    attrs.filter_map(directory).for_each(&mut tell);
                }
                _ => {}
            }
        }
        holds
    })
}

/// The directories that a batch asks to hold.
pub(crate) fn wanted(ops: &[pb::Op]) -> Vec<u64> {
    let hold = |op: &pb::Op| match &op.op {
        Some(Op::Hold(op)) => Some(op.inode),
        _ => None,
    };
    ops.iter().filter_map(hold).collect()
}

/// Returns those directories in `held` whose names only this session can have cached.
pub(super) fn unknown_to_others(
    shared: &Shared,
    session: SessionId,
    mut held: Vec<u64>,
) -> Vec<u64> {
    if !held.is_empty() {
        let cached_for = shared.readers.cached_for;
        shared.readers.with(shared.raft.term(), |state, now| {
            held.retain(|dir| state.is_alone(session, InodeId(*dir), now, cached_for));
        });
    }
    held
}

#[cfg(test)]
mod tests {
    use super::*;

    const CACHED: Duration = Duration::from_secs(2);
    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);
    const DIR: InodeId = InodeId(7);

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    #[test]
    fn names_are_known_to_others_until_they_have_expired() {
        let mut state = State::default();
        let mut is_alone = |seconds, tells: Option<SessionId>| {
            state.turn(Term(1), at(seconds), CACHED);
            if let Some(session) = tells {
                state.tell(session, DIR);
            }
            state.is_alone(A, DIR, at(seconds), CACHED)
        };
        assert!(!is_alone(10, None), "another leader may have answered before");
        assert!(is_alone(12, Some(A)));
        assert!(!is_alone(13, Some(B)));
        assert!(!is_alone(14, Some(A)), "still cached");
        assert!(is_alone(17, None));
        assert!(!is_alone(18, Some(B)));
        assert!(is_alone(60, None), "nothing was asked for long");
    }

    /// The answer was computed before the other session got the directory.
    #[test]
    fn an_answer_about_a_directory_that_another_session_has_got_since_is_computed_anew() {
        let mut state = State::default();
        state.turn(Term(1), at(10), CACHED);
        state.turn(Term(1), at(12), CACHED);
        assert!(state.tell(A, DIR) && state.is_alone(A, DIR, at(12), CACHED));
        assert!(state.tell(A, DIR));
        state.turn(Term(1), at(14), CACHED);
        assert!(!state.tell(B, DIR));
        assert!(state.tell(B, DIR), "the second answer knows the lease");
        assert!(!state.is_alone(A, DIR, at(14), CACHED));
    }

    #[test]
    fn the_memory_is_bounded() {
        let mut state = State::default();
        state.turn(Term(1), at(10), CACHED);
        (0..=DIRS_MAX as u64 + 1).for_each(|dir| _ = state.tell(A, InodeId(dir)));
        state.turn(Term(1), at(13), CACHED);
        assert!(state.latest.is_empty());
        assert!(!state.is_alone(A, DIR, at(13), CACHED), "all of it counts as known to others");
        assert!(state.is_alone(A, DIR, at(15), CACHED));
    }
}
