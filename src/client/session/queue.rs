//! The operations of a session that wait to be sent, in their order, and the inode ids for creates.

use super::fairness::Fairness;
use super::{Current, Lost};
use crate::cache::pending::{Changes, WaitingRename};
use crate::masters::meter::Actor;
use mooseng_core::ids::{NthSession, SessionId};
use mooseng_core::pb::{self, op};
use mooseng_core::posix::{Touch, touched};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{debug_invariant, guard, maybe};
use prost::Message;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// Takes the outcome of an operation to its caller.
pub type Done = oneshot::Sender<Result<pb::OpResult, Lost>>;

/// An operation, and the session that it belongs to if it must not be executed in a later one.
#[derive(Clone, Debug)]
pub struct Operation {
    pub op: op::Op,
    pub session: Option<NthSession>,
    /// The rename that waits for the data which this operation commits.
    pub rename: Option<WaitingRename>,
    /// No program waits for it, so it may be gathered with others.
    pub patient: bool,
    /// Whose work it is; by default that of the task which has made it.
    pub actor: Actor,
}

impl Operation {
    /// An operation that is executed in the session with this number or not at all.
    pub fn of(session: NthSession, op: op::Op) -> Operation {
        Operation {
            op,
            session: Some(session),
            rename: None,
            patient: false,
            actor: Actor::current(),
        }
    }
}

impl From<op::Op> for Operation {
    fn from(op: op::Op) -> Operation {
        Operation { op, session: None, rename: None, patient: false, actor: Actor::current() }
    }
}

/// An operation in the stream.
#[derive(Debug)]
pub struct Queued {
    pub op: op::Op,
    /// The operation must not be sent in a later session than this.
    pub session: Option<NthSession>,
    /// `None` if no caller waits for the outcome.
    pub done: Option<Done>,
    /// When it was queued: the time to live of the attributes in its result counts from then.
    pub asked: Mono,
    /// The same moment by the leader's clock, nanoseconds since 1970. The operation happens at this
    /// time.
    pub at_ns: i64,
    /// The inodes that it changes.
    pub changes: Changes,
    /// The program has its answer already.
    pub early: bool,
    /// The operation renames a file whose data is not committed yet. It blocks the queue until that
    /// commit is sent.
    pub waits: bool,
    /// The operation commits the last of the data that the following rename waits for.
    pub needed: bool,
    /// Root has asked for it, and the export squashes root.
    pub by_root: bool,
    pub actor: Actor,
    /// Its place in the stream, from 1. Requests for inode ids have none (0), because they go ahead
    /// of the others.
    pub place: u64,
}

impl Queued {
    /// An operation that was asked for now and changes no inode.
    pub fn new(operation: Operation, done: Option<Done>, at_ns: i64) -> Queued {
        let Operation { op, session, actor, .. } = operation;
        let asked = seam::now();
        let changes = Changes::default();
        let early = false;
        let waits = false;
        let needed = false;
        Queued {
            op,
            session,
            done,
            asked,
            at_ns,
            changes,
            early,
            waits,
            needed,
            by_root: false,
            actor,
            place: 0,
        }
    }

    /// Whether the operation must stay in the queue, because data is missing that must be committed
    /// before it. `last` is the operation that is sent just before it.
    pub fn lacks_data(&self, last: Option<&Queued>) -> bool {
        let comes = last.is_some_and(|last| last.needed && last.place == self.place);
        self.waits && !comes
    }

    /// The names whose files the operation removes or moves, if a program has its answer already.
    pub fn taken_names(&self) -> Vec<pb::TakenName> {
        let taken = |parent, name: &bytes::Bytes| pb::TakenName {
            parent,
            name: name.clone(),
            at_ns: self.at_ns,
        };
        match &self.op {
            _ if !self.early => Vec::new(),
            op::Op::Unlink(op) => vec![taken(op.parent, &op.name)],
            op::Op::Rename(op) => {
                vec![taken(op.parent, &op.name), taken(op.new_parent, &op.new_name)]
            }
            _ => Vec::new(),
        }
    }

    /// Whether the operation must be dropped if an earlier one in the queue is lost: it was
    /// answered early, or its result depends on names and attributes.
    fn follows(&self) -> bool {
        let changes_more = || touched(&self.op).any(|(_, touch)| touch != Touch::Uses);
        let is_commit = matches!(self.op, op::Op::Commit(_));
        self.early || (self.session.is_some() && !is_commit && changes_more())
    }
}

/// The state of a session and its stream.
#[derive(Default)]
pub struct Stream {
    pub current: Current,
    /// The session is over, and another one is to be opened.
    pub ended: bool,
    /// The masters have ended the session, and the stream has yet to ask whether it can be resumed.
    pub has_lapsed: bool,
    /// The nonce of the request that opened the session.
    pub nonce: u64,
    pub next_seq: u64,
    /// Inode ids that the masters have granted for creates: ranges, each with its next id and its
    /// end.
    ids: VecDeque<(u64, u64)>,
    /// How many inode ids the client asks for at a time.
    range: u32,
    /// Whether the client has asked for more inode ids and has no answer yet.
    refilling: bool,
    pub queue: VecDeque<Queued>,
    /// Whether the queue is to be sent now, because a caller waits for an operation in it.
    pub urgent: bool,
    /// Whether to skip the batching delay, because a program waits for a queued operation or a
    /// batch is full.
    pub hurried: bool,
    /// Whether the stream is running.
    pub streaming: bool,
    /// Place of the latest operation in the stream.
    pub last: u64,
    /// Place of the latest operation that was answered early.
    pub last_early: u64,
    /// Place of the first operation in the batch that is under way.
    pub sending: Option<u64>,
    /// Place of the first operation that was dropped from the queue and whose loss is not recorded
    /// yet.
    pub losing: Option<u64>,
    /// Number of operations that have ended so far, with or without a result.
    pub done: u64,
    pub closed: bool,
    pub batches: u64,
    /// Number of the apply rules that the masters used when they opened the session.
    pub rules: u32,
    /// Number of operations in the stream that may change inodes which the client cannot identify.
    pub blind: u32,
    /// Number of operations that were answered early.
    pub early: u64,
    /// Number of operations that were answered early and then lost.
    pub broken: u64,
    /// Place of the latest SetLocks.
    pub locks_set: u64,
    /// Place of the latest unlock that follows an operation whose outcome is unknown.
    pub locks_forsaken: u64,
    pub fairness: Fairness,
}

impl Stream {
    pub fn new() -> Stream {
        Stream { next_seq: 1, range: 1, ..Stream::default() }
    }

    /// Asserts the rules that hold whenever the stream is unlocked.
    pub fn check(&self) {
        let queued = || self.queue.iter();
        debug_invariant!(queued().is_sorted_by_key(|it| it.place), "the queue is out of order");
        debug_invariant!(
            queued().all(|it| (1..=self.last).contains(&it.place)),
            "an operation has a place that the stream has not given"
        );
        debug_invariant!(
            queued().all(|it| !it.early || it.session.is_some()),
            "an operation that was answered early could be sent in a later session"
        );
        debug_invariant!(
            queued().all(|it| !it.early || it.place <= self.last_early),
            "fsync would not wait for an operation that was answered early"
        );
        debug_invariant!(
            queued().filter(|it| it.changes.blind).count() <= self.blind as usize,
            "early answers would ignore an operation on unknown inodes"
        );
        debug_invariant!(self.ids.iter().all(|(next, end)| next < end), "a range has no inode id");
    }

    /// Whether the queue is to be sent, but no program waits for an operation in it.
    pub fn is_patient(&self) -> bool {
        self.urgent && !(self.hurried || self.ended || self.closed || self.queue.is_empty())
    }

    /// The session that bytes written now belong to: the next one if the current one is over.
    pub fn writing(&self) -> NthSession {
        NthSession(self.current.nth.get() + u64::from(self.ended))
    }

    /// Whether an operation belongs to a session that is over.
    pub fn is_late(&self, session: Option<NthSession>) -> bool {
        guard!(
            COMMIT_SENT_IN_NEXT_SESSION,
            session.is_some_and(|session| session != self.writing())
        )
    }

    /// The masters have opened a session.
    pub fn begin(&mut self, opened: &pb::OpenSessionReply, nonce: u64) {
        self.current =
            Current { id: SessionId(opened.session), nth: NthSession(self.current.nth.get() + 1) };
        self.ended = false;
        self.has_lapsed = false;
        self.nonce = nonce;
        self.rules = opened.rules;
        self.next_seq = 1;
        self.range = opened.inode_count.max(1);
        let end = opened.first_inode + u64::from(opened.inode_count);
        self.ids = VecDeque::from([(opened.first_inode, end)]);
        self.ids.retain(|(next, end)| next < end);
        self.refilling = false;
        self.urgent = !self.queue.is_empty();
    }

    /// Closes the stream for a successor, unless an operation has not ended.
    pub fn hand_over(&mut self) -> Option<pb::Handover> {
        let is_idle = self.queue.is_empty()
            && !(self.streaming || self.ended || self.has_lapsed || self.closed);
        self.closed |= is_idle;
        is_idle.then(|| pb::Handover {
            next_seq: self.next_seq,
            inode_range: self.range,
            ..Default::default()
        })
    }

    /// Goes on where a predecessor has stopped. That may have used all inode ids of the session.
    pub fn take_over(&mut self, from: &pb::Handover) {
        self.next_seq = from.next_seq;
        self.range = from.inode_range.max(1);
        self.ids.clear();
    }

    /// Closes the queue. Returns its operations, which are not sent any more.
    pub fn shut(&mut self) -> Vec<Queued> {
        self.closed = true;
        self.done += self.queue.len() as u64;
        self.queue.drain(..).collect()
    }

    /// Why an operation of this session cannot be queued, if that is so. An operation that belongs
    /// to a session must not be sent in a later one (invariant B1): it is refused here if its
    /// session is over, and [`Session::expire`] removes it if the session ends while it waits.
    ///
    /// [`Session::expire`]: crate::session::Session::expire
    pub fn refuses(&self, session: Option<NthSession>) -> Option<Lost> {
        if self.closed {
            return Some(Lost::Closed);
        }
        let late = self.is_late(session);
        maybe!(late, "operation of a session that is over refused");
        late.then_some(Lost::Expired)
    }

    /// Queues an operation that [`Stream::refuses`] has let pass. Returns its place in the stream.
    pub fn push(&mut self, mut entry: Queued) -> u64 {
        self.last += 1;
        entry.place = self.last;
        self.blind += u32::from(entry.changes.blind);
        self.queue.push_back(entry);
        self.last
    }

    /// Puts the operations of a batch that was not applied back at the front of the queue.
    pub fn take_back(&mut self, entries: Vec<Queued>) {
        self.refilling = false;
        let placed = entries.into_iter().rev().filter(|entry| entry.place > 0);
        placed.for_each(|entry| self.queue.push_front(entry));
    }

    /// Queues an operation that may overtake all others except the one at `place`. It goes to the
    /// front of the queue, or to the back if the operation at `place` is still queued.
    pub fn push_behind(&mut self, place: u64, mut entry: Queued) {
        match self.queue.front() {
            Some(first) if place < first.place => {
                entry.place = first.place;
                self.queue.push_front(entry);
            }
            _ => _ = self.push(entry),
        }
    }

    // ---- renames that wait for data ----

    /// The queue index of the rename at this place, unless the rename has been sent. The commits of
    /// its data have the same place and come before it.
    fn find_rename(&self, place: u64) -> Option<usize> {
        let end = self.queue.partition_point(|entry| entry.place <= place);
        end.checked_sub(1).filter(|at| self.queue[*at].place == place)
    }

    /// Queues a commit before the rename that waits for it.
    pub fn push_data(&mut self, rename: WaitingRename, mut entry: Queued) {
        if let Some(at) = self.find_rename(rename.place) {
            entry.place = rename.place;
            entry.needed = rename.is_last;
            self.queue.insert(at, entry);
        } else {
            self.push(entry);
        }
    }

    /// The rename at this place need not wait any more.
    pub fn let_go(&mut self, place: u64) {
        if let Some(at) = self.find_rename(place) {
            self.queue[at].waits = false;
        }
    }

    /// Removes and returns the rename at this place, whose data is lost, and the operations that
    /// depend on it. `None` if the rename has been sent.
    pub fn drop_from(&mut self, place: u64) -> Option<Vec<Queued>> {
        let rename = self.find_rename(place)?;
        let behind = self.queue.split_off(rename);
        let (dropped, kept): (Vec<_>, Vec<_>) = behind.into_iter().partition(Queued::follows);
        self.queue.extend(kept);
        self.losing = dropped.first().map(|entry| entry.place);
        Some(dropped)
    }

    /// Whether nothing can be sent now, because the first operation waits for data.
    pub fn is_stuck(&self) -> bool {
        self.queue.front().is_some_and(|first| first.waits) && !self.lacks_ids()
    }

    /// Whether an operation of this session may be answered early. `most` is the number of
    /// operations that may wait.
    pub fn takes_early(&self, session: NthSession, most: usize) -> bool {
        let is_current = !self.ended && self.current.nth == session && self.losing.is_none();
        let queued = self.queue.len();
        let has_room = queued < most && self.fairness.allows_early(queued, seam::now());
        !self.closed && is_current && self.blind == 0 && has_room
    }

    /// The session, if the masters have not yet applied everything that was answered early in it.
    /// What comes after that must not be carried out in a later session: then the middle of a
    /// program's work would be lost, and not its end.
    pub fn unapplied(&self) -> Option<NthSession> {
        (!self.has_ended(self.last_early)).then_some(self.current.nth)
    }

    /// Whether the operation at this place has ended, and all before it.
    pub fn has_ended(&self, place: u64) -> bool {
        let waiting = self.queue.front().map(|entry| entry.place);
        [self.sending, self.losing, waiting].into_iter().flatten().all(|first| place < first)
    }

    // ---- inode ids ----

    /// Lowers the queue length limit `most` for a create that is answered early. The masters keep
    /// only the latest ranges of ids, so a create must not wait in the queue with its id while they
    /// grant many further ranges.
    pub fn most_before_create(&self, most: usize) -> usize {
        most.min(self.range as usize)
    }

    fn ids_left(&self) -> u64 {
        self.ids.iter().map(|(next, end)| end - next).sum()
    }

    /// Whether the client must ask for more inode ids.
    fn lacks_ids(&self) -> bool {
        self.ids_left() <= u64::from(self.range) / 2 && !self.refilling
    }

    /// Asks for more inode ids when half of a range is left, so that creates need not wait for
    /// them.
    pub fn want_ids(&mut self, entries: &mut Vec<Queued>) {
        if !self.lacks_ids() {
            return;
        }
        self.refilling = true;
        let op = op::Op::AllocInodes(pb::AllocInodesOp { count: self.range });
        entries.push(Queued::new(Operation::of(self.current.nth, op), None, 0));
    }

    /// Whether the operation needs no inode id, or there is one for it.
    pub fn has_id_for(&self, op: &op::Op) -> bool {
        !lacks_id(op) || self.ids_left() > 0
    }

    /// Gives a new inode its id, if it has none.
    pub fn give_id(&mut self, op: &mut op::Op) {
        let new = match op {
            op::Op::Create(create) => &mut create.inode,
            op::Op::Rename(pb::RenameOp { whiteout: Some(whiteout), .. }) => &mut whiteout.inode,
            _ => return,
        };
        if *new == 0 {
            *new = self.take_id().unwrap_or(0);
        }
    }

    /// An id for a new inode; `None` if the masters must be asked for more.
    pub fn take_id(&mut self) -> Option<u64> {
        let (next, end) = self.ids.front_mut()?;
        let id = *next;
        *next += 1;
        if next == end {
            self.ids.pop_front();
        }
        Some(id)
    }

    /// The masters have answered a request for inode ids.
    pub fn granted(&mut self, result: &pb::OpResult) {
        self.refilling = false;
        if result.inode_count > 0 {
            let end = result.first_inode + u64::from(result.inode_count);
            self.ids.push_back((result.first_inode, end));
        }
        self.urgent |= !self.queue.is_empty();
    }
}

fn lacks_id(op: &op::Op) -> bool {
    match op {
        op::Op::Create(create) => create.inode == 0,
        op::Op::Rename(rename) => rename.whiteout.is_some_and(|whiteout| whiteout.inode == 0),
        _ => false,
    }
}

/// Sends the outcome to the caller. `false` if no caller waits for it.
pub fn finish(done: Option<Done>, outcome: Result<pb::OpResult, Lost>) -> bool {
    done.is_some_and(|done| done.send(outcome).is_ok())
}

/// Encoded length of an operation, or an upper bound for those that are always short.
pub fn op_len(op: &op::Op) -> usize {
    match op {
        op::Op::Commit(commit) => commit.encoded_len(),
        op::Op::Rewrite(rewrite) => rewrite.encoded_len(),
        op::Op::Setxattr(set) => set.encoded_len(),
        op::Op::SetAcl(set) => set.encoded_len(),
        op::Op::Create(create) => create.encoded_len(),
        op::Op::Object(object) => object.encoded_len(),
        op::Op::Configure(configure) => configure.encoded_len(),
        op::Op::Release(release) => release.encoded_len(),
        op::Op::SetLocks(set) => set.encoded_len(),
        _ => 600,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(nth: u64) -> Queued {
        let op = op::Op::Commit(pb::CommitOp::default());
        Queued::new(Operation::of(NthSession(nth), op), None, 0)
    }

    /// When a session ends, its commits are taken out of the queue. A flight that began before may
    /// still submit one afterwards.
    #[test]
    fn a_commit_does_not_move_to_another_session() {
        let mut state = Stream::new();
        let opened = pb::OpenSessionReply { session: 7, ..Default::default() };
        let refuses = |state: &Stream, nth| state.refuses(Some(NthSession(nth)));
        state.begin(&opened, 1);
        assert_eq!(refuses(&state, 1), None);
        state.ended = true;
        assert_eq!(refuses(&state, 1), Some(Lost::Expired));
        assert_eq!(refuses(&state, 2), None, "bytes written after the end");
        state.begin(&opened, 1);
        assert_eq!(refuses(&state, 1), Some(Lost::Expired));
        assert_eq!(refuses(&state, 2), None);
        assert_eq!(state.refuses(None), None);
        state.shut();
        assert_eq!(state.refuses(None), Some(Lost::Closed));
    }

    /// A request for inode ids goes ahead of the queue, so a count of ended operations would be one
    /// too high.
    #[test]
    fn an_operation_has_ended_when_neither_it_nor_an_older_one_is_left() {
        let mut state = Stream::new();
        let [first, second] = [(); 2].map(|()| state.push(commit(0)));
        assert!(!state.has_ended(first));
        let mut entries = Vec::new();
        state.want_ids(&mut entries);
        entries.extend(state.queue.pop_front());
        state.sending = Some(first);
        assert!(!state.has_ended(first) && !state.has_ended(second));
        state.sending = None;
        assert!(state.has_ended(first) && !state.has_ended(second));
        state.queue.clear();
        state.losing = Some(second);
        assert!(!state.has_ended(second), "its loss is not recorded yet");
        state.losing = None;
        assert!(state.has_ended(second));
    }

    fn early(op: op::Op) -> Queued {
        Queued { early: true, ..Queued::new(Operation::of(NthSession(1), op), None, 0) }
    }

    /// The queue after a program has renamed a file with uncommitted data and then created another
    /// file. Also returns the place of the rename.
    fn renamed() -> (Stream, u64) {
        let mut state = Stream::new();
        let opened = pb::OpenSessionReply { first_inode: 5, inode_count: 9, ..Default::default() };
        state.begin(&opened, 1);
        let rename = early(op::Op::Rename(pb::RenameOp::default()));
        let place = state.push(Queued { waits: true, ..rename });
        state.push(early(op::Op::Create(pb::CreateOp::default())));
        (state, place)
    }

    fn places<'a>(entries: impl IntoIterator<Item = &'a Queued>) -> Vec<u64> {
        entries.into_iter().map(|entry| entry.place).collect()
    }

    #[test]
    fn a_rename_leaves_behind_the_commit_of_its_data() {
        let (mut state, place) = renamed();
        assert!(state.is_stuck());
        for is_last in [false, true] {
            state.push_data(WaitingRename { place, is_last }, commit(1));
        }
        assert!(!state.is_stuck() && !state.has_ended(place));
        assert_eq!(places(&state.queue), [place, place, place, place + 1]);
        let [first, last, rename] = [0, 1, 2].map(|at| &state.queue[at]);
        assert!(rename.lacks_data(None) && rename.lacks_data(Some(first)));
        assert!(!rename.lacks_data(Some(last)));
        state.queue.drain(..2);
        state.let_go(place);
        assert!(!state.queue[0].lacks_data(None), "the data is committed");
        state.queue.pop_front();
        state.push_data(WaitingRename { place, is_last: true }, commit(1));
        assert_eq!(state.queue.back().map(|entry| entry.needed), Some(false), "the rename is sent");
    }

    /// Other mounts may remove an open file while the rename waits.
    #[test]
    fn a_pin_goes_ahead_of_a_rename_that_waits_for_data() {
        let (mut state, place) = renamed();
        let pin = || {
            let op = op::Op::Pin(pb::PinOp::default());
            Queued::new(Operation::of(NthSession(1), op), None, 0)
        };
        state.push_behind(place - 1, pin());
        assert!(!state.is_stuck() && !state.has_ended(place));
        assert_eq!(places(&state.queue), [place, place, place + 1]);
        state.push_behind(place + 1, pin());
        let last = state.queue.back().map(|entry| &entry.op);
        assert!(matches!(last, Some(op::Op::Pin(_))), "the masters do not know the file yet");
    }

    #[test]
    fn what_follows_a_rename_is_lost_with_the_data() {
        let (mut state, place) = renamed();
        let chmod = || op::Op::Setattr(pb::SetattrOp::default());
        let release = op::Op::Release(pb::ReleaseOp { inodes: vec![7] });
        for operation in [Operation::of(NthSession(1), chmod()), chmod().into(), release.into()] {
            state.push(Queued::new(operation, None, 0));
        }
        state.push(commit(1));
        let dropped = state.drop_from(place).expect("the rename waits in the queue");
        assert_eq!(places(&dropped), [place, place + 1, place + 2]);
        assert_eq!(places(&state.queue), [place + 3, place + 4, place + 5]);
        assert!(!state.has_ended(place), "its loss is not recorded yet");
        assert!(state.drop_from(place).is_none());
    }
}
