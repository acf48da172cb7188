//! Compares the checker of O1 (linearizability) with exhaustive search, on small histories of the
//! model filesystem. Half of them are linearizable, the others are corrupted on purpose.

use mooseng_core::errno::Errno;
use mooseng_proptests::{FsOp, FsOut, ModelFs};
use mooseng_sim_world::oracles::linear::{Call, Effect, Fate, History, check};
use mooseng_sim_world::rng::Rng;
use std::collections::BTreeMap;

type Out = Result<FsOut, Errno>;
type Small = History<u64, FsOp, Out>;
type Seen = Call<FsOp, Out>;

const ROOT: u64 = 1;
const CLIENTS: usize = 3;

// ---- histories ----

fn name(rng: &mut Rng) -> Vec<u8> {
    vec![*rng.pick(b"ab")]
}

fn draw_op(rng: &mut Rng, ino: u64) -> FsOp {
    let parent = ROOT;
    match rng.below(7) {
        0 | 1 => FsOp::Create {
            parent,
            name: name(rng),
            ino,
            kind: mooseng_proptests::Kind::Regular,
            mode: 0o644,
            uid: 0,
            gid: 0,
            target: vec![],
        },
        2 => FsOp::Unlink { parent, name: name(rng) },
        3 => {
            let [name, new_name] = [(); 2].map(|()| name(rng));
            let flags = rng.below(3) as u32;
            FsOp::Rename { parent, name, new_parent: parent, new_name, flags }
        }
        4 => FsOp::Readdir { ino: ROOT },
        _ => FsOp::Lookup { parent, name: name(rng) },
    }
}

fn is_read(op: &FsOp) -> bool {
    matches!(op, FsOp::Readdir { .. } | FsOp::Lookup { .. })
}

/// A call that its client still waits for.
struct Pending {
    key: u64,
    invoked: u64,
    op: FsOp,
    /// The log index at which the call took effect, and its result; `None` if it has not taken
    /// effect.
    effect: Option<(u64, Out)>,
}

/// Makes a history: clients call the model filesystem, and the calls take effect and are answered
/// at random moments.
struct Maker {
    rng: Rng,
    fs: ModelFs,
    moment: u64,
    history: Small,
    /// The call of each client.
    pending: Vec<Option<Pending>>,
    /// Changes whose client gave up before they took effect. They may still do so later.
    abandoned: Vec<Pending>,
}

fn make(seed: u64) -> Small {
    let rng = Rng::new(seed).fork("history");
    let history = History { changes: BTreeMap::new(), reads: vec![], log: vec![], end: 0 };
    let pending = (0..CLIENTS).map(|_| None).collect();
    let mut maker =
        Maker { rng, fs: ModelFs::default(), moment: 0, history, pending, abandoned: vec![] };
    let calls = maker.rng.range(3, 8);
    let mut made = 0;
    while made < calls || maker.pending.iter().any(Option::is_some) {
        maker.moment += 1;
        let client = maker.rng.index(CLIENTS);
        match maker.pending[client].take() {
            None if made < calls => {
                made += 1;
                let op = draw_op(&mut maker.rng, 100 + made);
                let invoked = maker.moment;
                maker.pending[client] = Some(Pending { key: made, invoked, op, effect: None });
            }
            None => {}
            Some(pending) => maker.advance(client, pending),
        }
    }
    maker.history
}

impl Maker {
    /// The call takes effect, or ends for its client.
    fn advance(&mut self, client: usize, mut pending: Pending) {
        match (&pending.effect, self.rng.below(12)) {
            (None, 0) => self.finish(pending, Fate::Refused),
            (None, 1) => {
                let Pending { key, invoked, op, .. } = &pending;
                let copy = Pending { key: *key, invoked: *invoked, op: op.clone(), effect: None };
                if !is_read(&copy.op) {
                    self.abandoned.push(copy);
                }
                self.finish(pending, Fate::Unknown);
            }
            (None, _) => {
                self.take_effect(&mut pending);
                self.pending[client] = Some(pending);
            }
            (Some(_), 0) => self.finish(pending, Fate::Unknown),
            (Some((index, out)), _) => {
                let fate = Fate::Answered { at: self.moment, index: *index, out: out.clone() };
                self.finish(pending, fate);
            }
        }
    }

    fn take_effect(&mut self, pending: &mut Pending) {
        if is_read(&pending.op) {
            let out = self.fs.apply(&pending.op);
            pending.effect = Some((self.history.end, out));
            return;
        }
        // Some indexes hold no change, some hold two.
        self.history.end += self.rng.range(1, 3);
        self.log(pending);
        if self.rng.chance(1, 2)
            && let Some(mut late) = self.abandoned.pop()
        {
            self.log(&mut late);
        }
    }

    /// Carries out a change and adds it to the log.
    fn log(&mut self, change: &mut Pending) {
        let index = self.history.end;
        let key = Some(change.key);
        let op = change.op.clone();
        let out = self.fs.apply(&op);
        change.effect = Some((index, out.clone()));
        self.history.log.push(Effect { index, key, op, out: Some(out) });
    }

    /// The call ends for its client.
    fn finish(&mut self, pending: Pending, fate: Fate<Out>) {
        let Pending { key, invoked, op, .. } = pending;
        let call = Call { invoked, op, fate };
        if is_read(&call.op) {
            self.history.reads.push(call);
        } else {
            self.history.changes.insert(key, call);
        }
    }
}

// ---- corruption ----

fn calls(history: &mut Small) -> Vec<&mut Seen> {
    history.changes.values_mut().chain(&mut history.reads).collect()
}

/// Corrupts the history in one way. By chance it may still be linearizable.
fn corrupt(history: &mut Small, rng: &mut Rng) {
    // The results in the log show some corruption that no caller can see. Half of the histories
    // keep these results.
    let keep_outs = rng.chance(1, 2);
    match rng.below(8) {
        0 => swap_outs(history, rng),
        1 | 2 => shift_index(history, rng),
        3 if history.log.len() > 1 => {
            let at = rng.index(history.log.len() - 1);
            let a = history.log[at].index;
            let b = history.log[at + 1].index;
            history.log.swap(at, at + 1);
            (history.log[at].index, history.log[at + 1].index) = (a, b);
        }
        4 if !history.log.is_empty() => {
            let at = rng.index(history.log.len());
            history.log.remove(at);
        }
        5 if !history.log.is_empty() => {
            let again = rng.pick(&history.log).clone();
            history.end += 1;
            history.log.push(Effect { index: history.end, ..again });
        }
        6 => begin_later(history, rng),
        _ => refuse(history, rng),
    }
    if !keep_outs {
        history.log.iter_mut().for_each(|effect| effect.out = None);
    }
}

/// Gives one call the answer of another.
fn swap_outs(history: &mut Small, rng: &mut Rng) {
    let mut all = calls(history);
    let other = match &rng.pick(&all).fate {
        Fate::Answered { out, .. } => out.clone(),
        _ => Err(Errno::ENOENT),
    };
    let at = rng.index(all.len());
    if let Fate::Answered { out, .. } = &mut all[at].fate {
        *out = other;
    }
}

/// Makes an answer name the next or the previous log index.
fn shift_index(history: &mut Small, rng: &mut Rng) {
    let mut all = calls(history);
    let at = rng.index(all.len());
    if let Fate::Answered { index, .. } = &mut all[at].fate {
        *index = if rng.chance(1, 2) { *index + 1 } else { index.saturating_sub(1) };
    }
}

/// Makes a call begin just before its answer, perhaps after it took effect.
fn begin_later(history: &mut Small, rng: &mut Rng) {
    let mut all = calls(history);
    let at = rng.index(all.len());
    let Fate::Answered { at: end, .. } = all[at].fate else { return };
    all[at].invoked = end - 1;
}

/// Tells the caller of one call that the call did not happen.
fn refuse(history: &mut Small, rng: &mut Rng) {
    let mut all = calls(history);
    let at = rng.index(all.len());
    all[at].fate = Fate::Refused;
}

// ---- exhaustive search ----

fn answered(call: &Seen) -> Option<u64> {
    match call.fate {
        Fate::Answered { at, .. } => Some(at),
        _ => None,
    }
}

fn out_of(call: &Seen) -> Option<&Out> {
    match &call.fate {
        Fate::Answered { out, .. } => Some(out),
        _ => None,
    }
}

/// Whether this call may come next in the order: `left`, the calls without a place, has none that
/// was answered before this one began.
fn may_come(call: &Seen, left: &[&Seen]) -> bool {
    left.iter().all(|other| answered(other).is_none_or(|at| at >= call.invoked))
}

/// Whether the calls can be ordered so that the order agrees with real time and gives each call the
/// answer that its caller got. The order has all answered calls, and any of the changes with an
/// unknown outcome.
fn some_order(fs: &ModelFs, left: &[&Seen]) -> bool {
    if left.iter().all(|call| answered(call).is_none()) {
        return true;
    }
    (0..left.len()).any(|at| {
        let call = left[at];
        if call.fate == Fate::Refused || !may_come(call, left) {
            return false;
        }
        let mut next = fs.clone();
        let out = next.apply(&call.op);
        let mut rest = left.to_vec();
        rest.remove(at);
        out_of(call).is_none_or(|seen| *seen == out) && some_order(&next, &rest)
    })
}

/// Whether the order of the log is such an order: with all changes of an index together, and each
/// read after the changes of its index. `at` is the index reached so far.
fn order_of_log(history: &Small, fs: &ModelFs, at: u64, left: &[&Seen]) -> bool {
    for (place, read) in left.iter().enumerate().filter(|(_, call)| is_read(&call.op)) {
        let Fate::Answered { index, out, .. } = &read.fate else { continue };
        if *index == at && may_come(read, left) && fs.clone().apply(&read.op) == *out {
            let mut rest = left.to_vec();
            rest.remove(place);
            if order_of_log(history, fs, at, &rest) {
                return true;
            }
        }
    }
    if at == history.end {
        return left.iter().all(|call| answered(call).is_none());
    }
    let Some((next, rest)) = group(history, fs, at + 1, left) else { return false };
    order_of_log(history, &next, at + 1, &rest)
}

/// Applies the changes that the log has at index `at`. Returns the filesystem after them and the
/// calls that are left; `None` if these changes may not come next.
fn group<'a>(
    history: &'a Small,
    fs: &ModelFs,
    at: u64,
    left: &[&'a Seen],
) -> Option<(ModelFs, Vec<&'a Seen>)> {
    let mut next = fs.clone();
    let mut rest = left.to_vec();
    for effect in history.log.iter().filter(|effect| effect.index == at) {
        let call = effect.key.and_then(|key| history.changes.get(&key))?;
        let index_agrees = match call.fate {
            Fate::Answered { index, .. } => index == at,
            Fate::Refused => false,
            Fate::Unknown => true,
        };
        let place = rest.iter().position(|other| std::ptr::eq(*other, call))?;
        let out = next.apply(&call.op);
        let wrong = |seen: Option<&Out>| seen.is_some_and(|seen| *seen != out);
        let right = index_agrees && call.op == effect.op && may_come(call, left);
        if !right || wrong(out_of(call)) || wrong(effect.out.as_ref()) {
            return None;
        }
        rest.remove(place);
    }
    Some((next, rest))
}

fn all_calls(history: &Small) -> Vec<&Seen> {
    history.changes.values().chain(&history.reads).collect()
}

#[test]
fn the_checker_agrees_with_exhaustive_search_on_10_000_histories() {
    let mut refused = 0;
    let mut unexplained = 0;
    let mut reads = 0;
    let mut unheard = 0;
    for seed in 0..10_000 {
        let mut history = make(seed);
        let corrupted = seed % 2 == 1;
        if corrupted {
            corrupt(&mut history, &mut Rng::new(seed).fork("damage"));
        }
        let verdict = check(&mut ModelFs::default(), &history);
        let searched = order_of_log(&history, &ModelFs::default(), 0, &all_calls(&history));
        let explained = some_order(&ModelFs::default(), &all_calls(&history));
        assert_eq!(verdict.is_ok(), searched, "seed {seed}: {verdict:?} of {history:#?}");
        assert!(verdict.is_err() || explained, "seed {seed}: no order explains {history:#?}");
        match verdict {
            Err(why) if !corrupted => panic!("seed {seed}: {why} in {history:#?}"),
            Err(_) => refused += 1,
            Ok(checked) => (reads, unheard) = (reads + checked.reads, unheard + checked.unheard),
        }
        unexplained += u64::from(!explained);
    }
    println!("{refused} refused, {unexplained} of them without any valid order");
    println!("{reads} reads and {unheard} changes of unknown outcome in good histories");
    assert!(refused > 2500 && unexplained > 300 && reads > 5000 && unheard > 300);
}
