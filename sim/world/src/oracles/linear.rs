//! Checks that calls on one sequential object are linearizable. This needs no search, because the
//! order is known: the log has the changes in the order in which they took effect, and each answer
//! names the log index at which its call took effect. These rules must hold:
//! - Replaying the log gives each change the result that its caller got. Each read shows the object
//!   as it was at the read's index.
//! - Take the highest index that any answer had named when a call began. A read has at least this
//!   index, a change has a higher one.
//! - A change is in the log at most once. It is not there if its caller was told that it did not
//!   happen.
//!
//! The check takes O(n log n).
//!
//! Not checked: whether the object itself is the right one, which depends on the model; liveness.
//! `sim/tests/linear.rs` compares this checker with exhaustive search on small histories, good and
//! corrupted.

use mooseng_core::errno::Errno;
use mooseng_proptests::{FsOp, FsOut, ModelFs};
use std::collections::{BTreeMap, BTreeSet};

/// A model of the object. It carries out one call at a time.
pub trait Model {
    /// A call.
    type Op;
    /// Its answer.
    type Out;
    /// Carries out the call. Fails unless all answers in `seen` are the right one.
    fn step(&mut self, op: &Self::Op, seen: &[&Self::Out]) -> Result<(), String>;
}

/// A filesystem, for histories with complete answers.
impl Model for ModelFs {
    type Op = FsOp;
    type Out = Result<FsOut, Errno>;

    fn step(&mut self, op: &Self::Op, seen: &[&Self::Out]) -> Result<(), String> {
        let right = self.apply(op);
        let wrong = seen.iter().find(|out| ***out != right);
        wrong.map_or(Ok(()), |out| Err(format!("answered {out:?}, expected {right:?}")))
    }
}

/// How a call ended for its caller. Moments are numbers that rise with time; no two are the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate<Out> {
    /// The caller got an answer.
    Answered {
        /// When.
        at: u64,
        /// The log index at which the call took effect.
        index: u64,
        /// The answer.
        out: Out,
    },
    /// The call certainly did not take effect.
    Refused,
    /// The caller got no answer: the call may have taken effect, or may still do so.
    Unknown,
}

/// A call as its caller saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<Op, Out> {
    /// When the caller made it.
    pub invoked: u64,
    /// The operation.
    pub op: Op,
    /// How it ended.
    pub fate: Fate<Out>,
}

/// A change that the log made to the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect<Key, Op, Out> {
    /// The log index of the change. Several changes may have the same.
    pub index: u64,
    /// The call that asked for it; `None` for changes that no client asked for.
    pub key: Option<Key>,
    /// The operation.
    pub op: Op,
    /// The result that the masters' state machine computed.
    pub out: Option<Out>,
}

/// All calls and the log: what the checker compares.
#[derive(Clone, Debug)]
pub struct History<Key, Op, Out> {
    /// Calls that change the object, by their key in the log.
    pub changes: BTreeMap<Key, Call<Op, Out>>,
    /// Calls that only read.
    pub reads: Vec<Call<Op, Out>>,
    /// The changes that took effect, in order of their indexes.
    pub log: Vec<Effect<Key, Op, Out>>,
    /// The last index of the log, whether it holds a change or not.
    pub end: u64,
}

/// How much was compared in a good history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// Answered changes, found in the log.
    pub changes: u64,
    /// Changes in the log whose caller got no answer.
    pub unheard: u64,
    /// Reads compared.
    pub reads: u64,
}

/// For the moment of each answer, the highest index that any answer has named until then. For a
/// call that begins later, this index is the floor: the call may not take effect at a lower one.
struct Floors(Vec<(u64, u64)>);

impl Floors {
    fn of<K, Op, Out>(history: &History<K, Op, Out>) -> Floors {
        let calls = history.changes.values().chain(&history.reads);
        let mut answers: Vec<(u64, u64)> = calls
            .filter_map(|call| match call.fate {
                Fate::Answered { at, index, .. } => Some((at, index)),
                _ => None,
            })
            .collect();
        answers.sort_unstable();
        let mut highest = 0;
        for (_, index) in &mut answers {
            highest = highest.max(*index);
            *index = highest;
        }
        Floors(answers)
    }

    /// The floor of a call that begins at `moment`.
    fn at(&self, moment: u64) -> u64 {
        let before = self.0.partition_point(|(at, _)| *at < moment);
        before.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

/// Checks a history by replaying it on `model`, which must be in the state before the first change.
pub fn check<K, M>(model: &mut M, history: &History<K, M::Op, M::Out>) -> Result<Checked, String>
where
    K: Ord + Clone + std::fmt::Debug,
    M: Model,
    M::Op: std::fmt::Debug + PartialEq,
    M::Out: std::fmt::Debug,
{
    let floors = Floors::of(history);
    let mut checked = Checked::default();
    let mut found = BTreeSet::new();
    let mut reads = in_order(history, &floors)?.into_iter().peekable();
    for effect in &history.log {
        while let Some((_, read)) = reads.next_if(|(index, _)| *index < effect.index) {
            check_read(model, read, &mut checked)?;
        }
        let mut seen: Vec<&M::Out> = effect.out.iter().collect();
        if let Some(key) = &effect.key {
            if !found.insert(key.clone()) {
                return Err(format!("{key:?} took effect twice, again at index {}", effect.index));
            }
            seen.extend(check_change(effect, history.changes.get(key), &floors, &mut checked)?);
        }
        let right = model.step(&effect.op, &seen);
        right.map_err(|why| format!("at index {}, {:?}: {why}", effect.index, effect.op))?;
    }
    for (_, read) in reads {
        check_read(model, read, &mut checked)?;
    }
    let lost = |key: &&K| !found.contains(key);
    let answered = history.changes.iter().filter(|(_, c)| matches!(c.fate, Fate::Answered { .. }));
    match answered.map(|(key, _)| key).find(lost) {
        Some(key) => Err(format!("{key:?} was answered, but is not in the log")),
        None => Ok(checked),
    }
}

/// The answered reads in order of their indexes. Fails if an index is below the read's floor or
/// beyond the end of the log.
#[expect(clippy::type_complexity, reason = "a list of pairs")]
fn in_order<'a, K, Op: std::fmt::Debug, Out>(
    history: &'a History<K, Op, Out>,
    floors: &Floors,
) -> Result<Vec<(u64, &'a Call<Op, Out>)>, String> {
    let mut reads = Vec::new();
    for read in &history.reads {
        let Fate::Answered { index, .. } = read.fate else { continue };
        let floor = floors.at(read.invoked);
        if index < floor {
            return Err(format!(
                "{:?} shows the state at index {index}, but an answer from index {floor} came \
                 before it began",
                read.op
            ));
        }
        if index > history.end {
            let end = history.end;
            return Err(format!("{:?} shows index {index}, but the log ends at {end}", read.op));
        }
        reads.push((index, read));
    }
    reads.sort_by_key(|(index, _)| *index);
    Ok(reads)
}

/// Checks that a change of the log belongs to this call and may take effect at its index. Returns
/// the answer that the caller got.
fn check_change<'a, K, Op, Out>(
    effect: &Effect<K, Op, Out>,
    call: Option<&'a Call<Op, Out>>,
    floors: &Floors,
    checked: &mut Checked,
) -> Result<Option<&'a Out>, String>
where
    K: std::fmt::Debug,
    Op: std::fmt::Debug + PartialEq,
{
    let index = effect.index;
    let key = effect.key.as_ref();
    let Some(call) = call else {
        return Err(format!("{key:?} took effect at {index}, but no client asked for it"));
    };
    if call.op != effect.op {
        let asked = &call.op;
        let done = &effect.op;
        return Err(format!("{key:?} at {index}: the client asked for {asked:?}, not {done:?}"));
    }
    let floor = floors.at(call.invoked);
    if index <= floor {
        return Err(format!(
            "{key:?} took effect at {index}, but an answer from index {floor} came before it began"
        ));
    }
    match &call.fate {
        Fate::Answered { index: named, .. } if *named != index => {
            Err(format!("{key:?} took effect at {index}, but its answer names index {named}"))
        }
        Fate::Answered { out, .. } => {
            checked.changes += 1;
            Ok(Some(out))
        }
        Fate::Refused => Err(format!("{key:?} took effect at {index}, but was refused for good")),
        Fate::Unknown => {
            checked.unheard += 1;
            Ok(None)
        }
    }
}

/// Compares the answer to a read with the model, which must be in the state at the read's index.
fn check_read<M: Model>(
    model: &mut M,
    read: &Call<M::Op, M::Out>,
    checked: &mut Checked,
) -> Result<(), String>
where
    M::Op: std::fmt::Debug,
{
    let Fate::Answered { index, out, .. } = &read.fate else { return Ok(()) };
    checked.reads += 1;
    let right = model.step(&read.op, &[out]);
    right.map_err(|why| format!("a read of the state at index {index}, {:?}: {why}", read.op))
}
