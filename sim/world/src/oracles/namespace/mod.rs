//! O1: the namespace is linearizable. Sources: the frames at the clients' machines show the calls
//! and their answers; the commands that the masters apply show the order in which changes took
//! effect.
//!
//! At the end the committed log is replayed once through the model filesystem. Each result and
//! errno of each operation and query, and every attribute that stat shows, must be the model's.
//! [`linear`] handles real time, unknown outcomes and refusals. This file checks invariant B1 of
//! sessions: an operation takes effect once and in order, a repeated one gets the first answer
//! again, and none takes effect after its session has ended. [`holders`] checks which session holds
//! which inode (O16).
//!
//! Not checked: answers from a client's caches, which may be as old as their time to live; the
//! bytes of files (O2, O3) and whether a commit may refer to them; device numbers, storage classes
//! and allocated space; that all masters apply the same log (O5).

mod compare;
mod holders;
mod replay;

use super::Applies;
use super::ages::Ages;
use super::linear::{self, Call, Effect, Fate, History};
use super::log::Log;
use crate::cluster::full::Cluster;
use crate::failure::{Oracle, violation};
use crate::world::World;
use crate::world::frames::Watcher;
use crate::{stats, trace};
use mooseng_core::errno::Errno;
use mooseng_core::pb::proposal::Kind as Proposal;
use mooseng_core::pb::{self, outcome};
use mooseng_core::seam::{Mutex, MutexGuard};
use mooseng_raft::{Applied, Taken};
use mooseng_wire::calls::{Query, SubmitBatch};
use mooseng_wire::frame::Kind;
use mooseng_wire::hook::FrameInfo;
use mooseng_wire::{Call as _, Role};
use prost::Message;
use replay::{Act, Answer, Replay};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The key of an operation in the log: session and sequence number.
type Key = (u64, u64);

/// A request that has no answer yet.
enum Asked {
    Batch(pb::Batch),
    /// The moment at which the client sent them, and the queries.
    Queries(u64, pb::QueryRequest),
}

/// An entry of the log.
#[derive(Default)]
struct Logged {
    command: pb::Command,
    outcomes: Vec<pb::Outcome>,
    /// When the first master applied it.
    moment: u64,
}

#[derive(Default)]
struct State {
    /// Counts the events seen so far; orders them in time.
    moment: u64,
    /// The time of each moment from 1 on, nanoseconds.
    times: Vec<u64>,
    /// By the client's machine and the id of the request.
    asked: BTreeMap<(String, u64), Asked>,
    changes: BTreeMap<Key, Call<Act, Answer>>,
    reads: Vec<Call<Act, Answer>>,
    log: BTreeMap<u64, Logged>,
    /// For each resumed session: the one whose place it has taken, and the last operation of that.
    resumed: BTreeMap<u64, (u64, u64)>,
    /// The operations of expired sessions that their successors have sent again.
    repeated_after_resumption: BTreeSet<Key>,
}

/// The oracle. Clones share their state.
#[derive(Clone, Default)]
pub struct Namespace(Arc<Mutex<State>>);

impl Namespace {
    /// Watches a world's clients and the masters of `cluster`. This oracle relies on those of the
    /// log (O5, O13), which are added too. Call before the cluster is added to the world.
    pub fn watch(world: &Arc<World>, cluster: &Cluster) -> (Namespace, Log) {
        let oracle = Namespace::default();
        let log = Log::watch(world, cluster);
        Ages::watch(world, cluster);
        world.frames.watch(oracle.clone());
        cluster.appliers.add(Arc::new(oracle.clone()));
        (oracle, log)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Checks everything so far. A call without an answer counts as one of unknown outcome.
    pub fn check(&self) {
        let state = std::mem::take(&mut *self.state());
        let history = state.into_history();
        let checked = history.and_then(|history| linear::check(&mut Replay::default(), &history));
        match checked {
            Ok(checked) => {
                stats::add("O1 changes checked", checked.changes);
                stats::add("O1 changes without a reply", checked.unheard);
                stats::add("O1 reads checked", checked.reads);
            }
            Err(why) => violation(Oracle::Linearizability, why),
        }
    }
}

impl Applies for Namespace {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let (command, outcomes) = match applied.what {
            Taken::Command(command, outcomes) => (command.clone(), outcomes.to_vec()),
            Taken::Other => Default::default(),
            Taken::Snapshot => return,
        };
        let mut state = self.state();
        state.tick();
        for (proposal, outcome) in command.proposals.iter().zip(&outcomes) {
            if let (Some(Proposal::OpenSession(cmd)), Some(outcome::Kind::Session(reply))) =
                (&proposal.kind, &outcome.kind)
                && let Some((old, last_seq)) = cmd.resumes.as_ref().zip(reply.resumed_after)
            {
                state.resumed.entry(reply.session).or_insert((old.session, last_seq));
            }
        }
        let logged = Logged { command, outcomes, moment: state.moment };
        state.log.entry(applied.index.0).or_insert(logged);
    }
}

fn is_watched(frame: &FrameInfo<'_>) -> bool {
    frame.method == SubmitBatch::METHOD || frame.method == Query::METHOD
}

impl Watcher for Namespace {
    fn sent(&self, node: &str, frame: &FrameInfo<'_>) {
        let from_client = frame.from.role == Role::Client && frame.kind == Kind::Request;
        if from_client && is_watched(frame) {
            self.state().request_sent((node.to_owned(), frame.request_id), frame);
        }
    }

    fn received(&self, node: &str, frame: &FrameInfo<'_>) {
        if frame.kind == Kind::Reply && is_watched(frame) {
            self.state().reply_received(&(node.to_owned(), frame.request_id), frame.body);
        }
    }
}

impl State {
    fn tick(&mut self) {
        self.moment += 1;
        self.times.push(trace::now_ns());
    }

    /// An answer with an age counts as if its query had been sent so much earlier.
    fn before(&self, moment: u64, age_ms: u32) -> u64 {
        let then = self.times[moment as usize - 1].saturating_sub(u64::from(age_ms) * 1_000_000);
        if age_ms == 0 { moment } else { self.times.partition_point(|at| *at < then) as u64 + 1 }
    }

    fn request_sent(&mut self, id: (String, u64), frame: &FrameInfo<'_>) {
        self.tick();
        let moment = self.moment;
        if frame.method == Query::METHOD {
            let Ok(request) = pb::QueryRequest::decode(frame.body) else { return };
            self.asked.insert(id, Asked::Queries(moment, request));
            return;
        }
        let Ok(mut batch) = pb::Batch::decode(frame.body) else { return };
        // A resumed session repeats a batch of the old one, whose operations these are.
        while let Some((old, _)) =
            self.resumed.get(&batch.session).filter(|it| batch.first_seq <= it.1)
        {
            batch.session = *old;
            self.repeated_after_resumption.extend(operations(&batch).map(|(key, _)| key));
        }
        for (key, op) in operations(&batch) {
            let call = Call { invoked: moment, op: op.clone(), fate: Fate::Unknown };
            let first = self.changes.entry(key).or_insert(call);
            if first.op != op {
                let client = &id.0;
                let before = &first.op;
                violation(
                    Oracle::Linearizability,
                    format!("{client} sends {key:?} as {before:?}, then as {op:?}"),
                );
            }
        }
        self.asked.insert(id, Asked::Batch(batch));
    }

    fn reply_received(&mut self, id: &(String, u64), body: &[u8]) {
        self.tick();
        match self.asked.remove(id) {
            Some(Asked::Batch(batch)) => {
                if let Ok(reply) = pb::BatchReply::decode(body) {
                    self.batch_reply_received(&batch, &reply);
                }
            }
            Some(Asked::Queries(invoked, pb::QueryRequest { session, queries, .. })) => {
                let Ok(reply) = pb::QueryReply::decode(body) else { return };
                let invoked = self.before(invoked, reply.age_ms);
                // A full reply answers only the first queries, and the client sends the others
                // again.
                mooseng_core::maybe!(
                    reply.results.len() < queries.len(),
                    "full reply leaves queries out"
                );
                if !(queries.len().min(1)..=queries.len()).contains(&reply.results.len()) {
                    let results = reply.results.len();
                    violation(
                        Oracle::Linearizability,
                        format!("a reply holds {results} results for {queries:?}"),
                    );
                }
                for (query, result) in queries.into_iter().zip(reply.results) {
                    let Some(query) = query.query else { continue };
                    let at = self.moment;
                    let index = reply.index;
                    let out = Answer::Look(result);
                    let fate = Fate::Answered { at, index, out };
                    self.reads.push(Call { invoked, op: Act::Look(session, query), fate });
                }
            }
            None => {}
        }
    }

    fn batch_reply_received(&mut self, batch: &pb::Batch, reply: &pb::BatchReply) {
        if reply.errno == 0 && reply.results.len() != batch.ops.len() {
            let results = reply.results.len();
            violation(
                Oracle::Linearizability,
                format!("a reply holds {results} results for {batch:?}"),
            );
        }
        let session_ended = reply.errno == Errno::ESTALE.get();
        for (nth, (key, _)) in operations(batch).enumerate() {
            let call = self.changes.get_mut(&key).expect("entered when sent");
            let fate = match reply.results.get(nth) {
                Some(result) if reply.errno == 0 => Fate::Answered {
                    at: self.moment,
                    index: reply.index,
                    out: Answer::Change(*result),
                },
                // The session ended before this operation took effect.
                _ if session_ended && key.1 > reply.last_seq => Fate::Refused,
                _ => continue,
            };
            if call.fate == Fate::Unknown {
                call.fate = fate;
            } else if !same(&call.fate, &fate) {
                let first = &call.fate;
                violation(
                    Oracle::Linearizability,
                    format!("{key:?} is answered {first:?}, then again {fate:?}"),
                );
            }
        }
    }

    fn into_history(self) -> Result<History<Key, Act, Answer>, String> {
        let end = self.log.keys().next_back().copied().unwrap_or(0);
        let mut effects = Effects::default();
        for (at, (index, logged)) in self.log.iter().enumerate() {
            if *index != at as u64 + 1 {
                return Err(format!("the entry before index {index} was not seen on any master"));
            }
            effects.take(*index, logged)?;
        }
        for effect in &effects.log {
            let Some(call) = effect.key.and_then(|key| self.changes.get(&key)) else { continue };
            if self.log[&effect.index].moment < call.invoked {
                return Err(format!("{effect:?} took effect before the client asked for it"));
            }
        }
        stats::add("O1 repeated operations", effects.repeated);
        let mut changes = self.changes;
        for effect in &effects.log {
            let call = effect.key.and_then(|key| changes.get_mut(&key));
            if let Some(call) = call.filter(|call| is_refusal(&call.op, &effect.op)) {
                stats::count("O1 refused operations");
                call.op = effect.op.clone();
            }
        }

        // A resumed session repeats an answer without the lease that it no longer has.
        for effect in &effects.log {
            let key = effect.key.filter(|key| self.repeated_after_resumption.contains(key));
            let call = key.and_then(|key| changes.get_mut(&key));
            if let Some(Call { fate: Fate::Answered { out: Answer::Change(seen), .. }, .. }) = call
                && let Some(Answer::Change(first)) = &effect.out
            {
                seen.holds |= first.holds;
            }
        }
        Ok(History { changes, reads: self.reads, log: effects.log, end })
    }
}

/// Whether `done` is the refusal that the leader may propose in place of the operation `asked`.
/// While its disk is nearly full, it refuses what needs space. While older masters are in the
/// group, it refuses what these do not know.
fn is_refusal(asked: &Act, done: &Act) -> bool {
    use pb::op::Op;
    let (Act::Change(_, at, asked), Act::Change(_, done_at, Op::Refused(refused))) = (asked, done)
    else {
        return false;
    };
    let needs_space = match asked {
        Op::Create(_) | Op::Link(_) | Op::Setxattr(_) | Op::Hold(_) => true,
        Op::Commit(op) => !op.extents.is_empty(),
        _ => false,
    };
    let is_new = matches!(asked, Op::Lock(_) | Op::Unlock(_) | Op::Hold(_) | Op::Release(_));
    let is_logged = matches!(asked, Op::Commit(op) if op.logged);
    let may_be = (needs_space && refused.errno == Errno::ENOSPC.get())
        || (is_logged && refused.errno == Errno::EBUSY.get())
        || (is_new && refused.errno == Errno::EOPNOTSUPP.get());
    may_be && at == done_at
}

/// Whether two answers to one operation are equal, whenever they came.
fn same(first: &Fate<Answer>, again: &Fate<Answer>) -> bool {
    match (first, again) {
        (Fate::Answered { index: a, out: x, .. }, Fate::Answered { index: b, out: y, .. }) => {
            a == b && x == y
        }
        (first, again) => first == again,
    }
}

fn operations(batch: &pb::Batch) -> impl Iterator<Item = (Key, Act)> {
    let numbered = (batch.first_seq..).zip(&batch.ops);
    numbered.filter_map(|(seq, op)| {
        let act = Act::Change(batch.session, op.at_ns, op.op.clone()?);
        Some(((batch.session, seq), act))
    })
}

/// A session, as the log defines it.
#[derive(Default)]
struct Session {
    nonce: u64,
    ended: bool,
    results: Vec<pb::OpResult>,
}

/// The effects of commands, in order: an independent implementation of invariant B1.
#[derive(Default)]
struct Effects {
    log: Vec<Effect<Key, Act, Answer>>,
    sessions: BTreeMap<u64, Session>,
    /// The rules of the last command, and whether it was frugal (see [`Act::Rules`]).
    rules: (u32, bool),
    /// Operations that a client sent again after they had taken effect.
    repeated: u64,
}

impl Effects {
    fn push(&mut self, index: u64, op: Act) {
        self.log.push(Effect { index, key: None, op, out: None });
    }

    fn take(&mut self, index: u64, logged: &Logged) -> Result<(), String> {
        let Logged { command, outcomes, .. } = logged;
        self.push(index, Act::Time(command.time_ns, command.is_set_back));
        let rules = (self.rules.0.max(command.rules), command.frugal);
        if rules != self.rules {
            self.rules = rules;
            self.push(index, Act::Rules(rules.0, rules.1));
        }
        for (proposal, outcome) in command.proposals.iter().zip(outcomes) {
            match (&proposal.kind, &outcome.kind) {
                (Some(Proposal::InitCluster(_)), _) if outcome.errno == 0 => {
                    self.push(index, Act::Init);
                }
                (Some(Proposal::OpenSession(cmd)), Some(outcome::Kind::Session(reply))) => {
                    self.begin(index, cmd, reply)?;
                }
                (Some(Proposal::PurgeInode(cmd)), _) if outcome.errno == 0 && cmd.lingering => {
                    self.push(index, Act::Purge(cmd.inode));
                }
                (Some(Proposal::EndSession(cmd)), Some(outcome::Kind::Id(dropped))) => {
                    if let Some(session) = self.sessions.get_mut(&cmd.session) {
                        session.ended = true;
                        self.push(index, Act::End(cmd.session, *dropped));
                    }
                }
                (Some(Proposal::Batch(batch)), Some(outcome::Kind::Batch(reply))) => {
                    self.batch(index, batch, reply)
                        .map_err(|why| format!("at index {index}, {batch:?}: {why}"))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn begin(
        &mut self,
        index: u64,
        cmd: &pb::OpenSessionCmd,
        reply: &pb::OpenSessionReply,
    ) -> Result<(), String> {
        let nonce = cmd.client_nonce;
        if let Some(known) = self.sessions.get(&reply.session) {
            let again = known.nonce == nonce && !known.ended;
            let why = || format!("session {} is opened a second time at {index}", reply.session);
            return again.then_some(()).ok_or_else(why);
        }
        if self.sessions.values().any(|session| session.nonce == nonce) {
            return Err(format!("nonce {nonce} gets a second session at {index}"));
        }
        if let Some(asked) = cmd.resumes.as_ref().filter(|_| reply.resumed_after.is_some()) {
            let old = self.sessions.get(&asked.session).filter(|old| old.ended);
            let results =
                old.ok_or(format!("a live session is resumed at {index}"))?.results.clone();
            self.sessions.insert(reply.session, Session { nonce, ended: false, results });
            self.push(index, Act::Resume(reply.session, asked.clone()));
            return Ok(());
        }
        self.sessions.insert(reply.session, Session { nonce, ..Session::default() });
        let range = reply.first_inode..reply.first_inode + u64::from(reply.inode_count);
        self.push(index, Act::Begin(reply.session, range, cmd.leases));
        Ok(())
    }

    fn batch(
        &mut self,
        index: u64,
        batch: &pb::Batch,
        reply: &pb::BatchReply,
    ) -> Result<(), String> {
        let session = self.sessions.get_mut(&batch.session).filter(|session| !session.ended);
        let Some(session) = session else {
            let refused = reply.errno == Errno::ESTALE.get() && reply.results.is_empty();
            return refused.then_some(()).ok_or_else(|| {
                format!("the session does not exist, expected ESTALE, got {reply:?}")
            });
        };
        let done = session.results.len() as u64;
        if batch.first_seq == 0 || batch.first_seq > done + 1 {
            let refused = reply.errno == Errno::EPROTO.get() && reply.results.is_empty();
            let why = || format!("the last operation was {done}, expected EPROTO, got {reply:?}");
            return refused.then_some(()).ok_or_else(why);
        }
        // The masters answer a repeated operation with EPROTO if they have forgotten its first
        // answer.
        let mut forgotten = false;
        // An operation has failed that the rest of the batch depends on.
        let mut refuses = false;
        let mut results = reply.results.iter();
        for ((key, op), asked) in operations(batch).zip(&batch.ops) {
            let Some(result) = results.next() else {
                return Err(format!("expected a result for each operation, got {reply:?}"));
            };
            if let Some(first) = session.results.get(key.1 as usize - 1) {
                self.repeated += 1;
                let forgets = result.errno == Errno::EPROTO.get();
                forgotten |= forgets;
                // A resumed session may lack a lease that the first answer has granted.
                let first = &pb::OpResult { holds: first.holds && result.holds, ..*first };
                if !forgets && first != result {
                    return Err(format!("{key:?} gives {first:?}, and repeated {result:?}"));
                }
                continue;
            }
            let out = Some(Answer::Change(*result));
            if !may_be_refused(asked, result, refuses) {
                let expected = if refuses { "ECANCELED" } else { "no refusal" };
                return Err(format!("{key:?} gives {result:?}, expected {expected}"));
            }
            if self.rules.0 > 0 && !refuses && is_broken_promise(asked, result) {
                session.ended = true;
                // The operation has not taken effect, but the model must say that it fails.
                self.log.push(Effect { index, key: None, op, out });
                self.push(index, Act::Break(batch.session));
                let ends = reply.errno == Errno::ESTALE.get() && reply.last_seq == key.1 - 1;
                let why = || format!("{key:?} ends the session, got {reply:?}");
                return (ends && results.next().is_none()).then_some(()).ok_or_else(why);
            }
            refuses |= self.rules.0 > 0 && asked.needed && result.errno != 0;
            session.results.push(*result);
            self.log.push(Effect { index, key: Some(key), op, out });
        }
        if results.next().is_some() {
            return Err(format!("expected one result for each operation, got {reply:?}"));
        }
        let errno = if forgotten { Errno::EPROTO.get() } else { 0 };
        (reply.errno == errno)
            .then_some(())
            .ok_or_else(|| format!("answered errno {}, expected {errno}", reply.errno))
    }
}

/// Whether an operation may have this result. If an earlier one of its batch has failed that it
/// depends on, it is refused with ECANCELED. Otherwise only an operation that brings content can
/// fail with this error.
fn may_be_refused(op: &pb::Op, result: &pb::OpResult, refuses: bool) -> bool {
    use pb::op::Op;
    let is_canceled = result.errno == Errno::ECANCELED.get();
    let brings_content = matches!(op.op, Some(Op::Commit(_) | Op::Rewrite(_) | Op::Create(_)));
    is_canceled == refuses || (is_canceled && brings_content)
}

/// Whether an operation has failed whose program was told that it succeeds. Then its session ends,
/// and nothing that comes after it takes effect. If another client has removed a file, changes of
/// that file are lost anyway.
fn is_broken_promise(op: &pb::Op, result: &pb::OpResult) -> bool {
    use pb::op::Op;
    let changes_file = matches!(
        op.op,
        Some(Op::Setattr(_) | Op::Commit(_) | Op::Setxattr(_) | Op::Removexattr(_))
    );
    let is_removed = changes_file && result.errno == Errno::ESTALE.get();
    op.early && result.errno != 0 && !is_removed
}
