//! O3 for files that only grow. Sources: the racers' calls, and the masters' results in the log.
//! The log shows a broken promise at once, while a program would have to look in the right
//! millisecond.
//!
//! - A mount gives a file back only after the masters have all bytes that it has closed (invariant
//!   G2).
//! - A rename that was answered early is applied after all bytes that its mount wrote before
//!   (invariant B5).
//! - An open finds all bytes that were closed before, and a read returns only bytes that were
//!   written.
//! - No open finds a file after the call that removed its last name has returned (invariant G6).

use mooseng_core::ids::InodeId;
use mooseng_core::pb::op::Op;
use mooseng_core::pb::proposal::Kind as Proposal;
use mooseng_core::pb::{self, Attr, outcome};
use mooseng_core::seam::Mutex;
use mooseng_raft::{Applied, Taken};
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::Applies;
use mooseng_sim_world::oracles::early::Early;
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Counters of the four checks.
pub const RETURNED: &str = "O3 closed files given back";
pub const RENAMED: &str = "O3 early renames of written files";
pub const READ: &str = "O3 closed bytes read";
pub const REMOVED: &str = "O3 removals of opened files";

/// The length of a file after a call of this session.
#[derive(Clone, Copy, Default)]
struct Length {
    bytes: u64,
    session: u64,
    at_ns: u64,
}

#[derive(Default)]
struct File {
    /// The bytes before this offset are a hole.
    start: u64,
    writes: Vec<Length>,
    closed: Length,
    has_writer: bool,
    /// The writer has ignored an error, so bytes may be lost.
    is_damaged: bool,
    /// The newest attributes in the log.
    applied: Option<Attr>,
    /// When the latest open began that has found the file.
    opened_ns: Option<u64>,
    /// The number of the call that has removed the last name.
    removed_by: Option<usize>,
}

impl File {
    /// Whether the file must keep its bytes.
    fn is_kept(&self) -> bool {
        !self.is_damaged && self.applied.is_none_or(|attr| attr.nlink > 0)
    }

    fn committed(&self) -> u64 {
        self.applied.map_or(0, |attr| attr.size)
    }
}

/// An unlink or a rename: the session, the directory, the name, and the new name, which is empty
/// for an unlink.
type Naming = (u64, u64, Vec<u8>, Vec<u8>);

struct Call {
    naming: Naming,
    began_ns: u64,
    ended_ns: Option<u64>,
    /// The call has not failed, and the log does not show it yet.
    is_pending: bool,
}

#[derive(Default)]
struct State {
    /// Index of the last log entry that the oracle has processed.
    index: u64,
    /// Number of the last operation of each session.
    last_seq: BTreeMap<u64, u64>,
    files: BTreeMap<u64, File>,
    calls: Vec<Call>,
}

/// The oracle. Clones share their state.
#[derive(Clone)]
pub struct Promises {
    state: Arc<Mutex<State>>,
    sessions: Early,
}

/// The byte that racers write at this offset. It is never 0.
pub fn byte_at(inode: InodeId, off: u64) -> u8 {
    ((inode.get() * 31 + off) % 255) as u8 + 1
}

impl Promises {
    /// Watches the masters of `cluster`. Call before the cluster is added to the world.
    pub fn watch(cluster: &Cluster, sessions: Early) -> Promises {
        let oracle = Promises { state: Arc::default(), sessions };
        cluster.appliers.add(Arc::new(oracle.clone()));
        oracle
    }

    fn file<T>(&self, inode: InodeId, work: impl FnOnce(&mut File) -> T) -> T {
        work(self.state.lock().files.entry(inode.get()).or_default())
    }

    /// Makes the caller the file's only writer, and returns the offset of its first write. `None`
    /// if the file has a writer or is damaged. An empty file begins with a hole of `hole` bytes.
    pub fn begins_writing(&self, inode: InodeId, hole: u64) -> Option<u64> {
        self.file(inode, |file| {
            if file.is_damaged || std::mem::replace(&mut file.has_writer, true) {
                return None;
            }
            if file.writes.is_empty() {
                file.start = hole;
            }
            Some(file.writes.last().map_or(hole, |write| write.bytes))
        })
    }

    /// A write on this machine has returned, which ends at the offset `bytes`.
    pub fn wrote(&self, host: &str, inode: InodeId, bytes: u64) {
        let session = self.sessions.session_of(host);
        let at_ns = trace::now_ns();
        self.file(inode, |file| file.writes.push(Length { bytes, session, at_ns }));
    }

    /// The writer has closed the file. `is_whole` is false if it has ignored an error.
    pub fn closed(&self, inode: InodeId, is_whole: bool) {
        self.file(inode, |file| {
            file.closed = file.writes.last().copied().unwrap_or_default();
            (file.has_writer, file.is_damaged) = (false, !is_whole);
        });
    }

    /// The number of bytes that an open which begins now must find.
    pub fn closed_bytes(&self, inode: InodeId) -> u64 {
        self.file(inode, |file| file.closed.bytes)
    }

    /// An open that began at this time has found the file by a name.
    pub fn opened(&self, inode: InodeId, began_ns: u64) {
        self.file(inode, |file| file.opened_ns = file.opened_ns.max(Some(began_ns)));
    }

    /// Checks the whole content of a file. It must have `least` bytes. Later ones may be zeros if
    /// `has_gaps`, because a flight can succeed after an earlier one has failed.
    pub fn read(&self, host: &str, inode: InodeId, found: &[u8], least: u64, has_gaps: bool) {
        let Some(start) = self.file(inode, |file| file.is_kept().then_some(file.start)) else {
            return;
        };
        let is_right = |(byte, off): (&u8, u64)| match *byte {
            0 => off < start || (has_gaps && off >= least),
            byte => off >= start && byte == byte_at(inode, off),
        };
        let wrong = found.iter().zip(0..).position(|byte| !is_right(byte));
        if wrong.is_some() || (found.len() as u64) < least {
            let what = format!("{host} reads {} bytes of inode {inode}", found.len());
            violation(
                Oracle::Durability,
                format!("{what}; {least} were closed, first wrong byte: {wrong:?}"),
            );
        }
        stats::add(READ, least);
    }

    /// An unlink or a rename begins on this machine. Returns the number of the call; `None` if an
    /// equal call is under way, because the log would not tell the two apart.
    pub fn begins(&self, host: &str, dir: InodeId, name: &[u8], new_name: &[u8]) -> Option<usize> {
        let naming = (self.sessions.session_of(host), dir.get(), name.to_vec(), new_name.to_vec());
        let calls = &mut self.state.lock().calls;
        if calls.iter().any(|call| call.ended_ns.is_none() && call.naming == naming) {
            return None;
        }
        calls.push(Call { naming, began_ns: trace::now_ns(), ended_ns: None, is_pending: true });
        Some(calls.len() - 1)
    }

    /// The call with this number has returned.
    pub fn ends(&self, number: usize, has_succeeded: bool) {
        let call = &mut self.state.lock().calls[number];
        call.ended_ns = Some(trace::now_ns());
        call.is_pending &= has_succeeded;
    }

    /// Compares the opens with the removals. Call when the masters have applied all of them.
    pub fn check_removals(&self) {
        let state = self.state.lock();
        for (inode, file) in &state.files {
            let removed_ns = file.removed_by.and_then(|call| state.calls[call].ended_ns);
            let Some((removed_ns, opened_ns)) = removed_ns.zip(file.opened_ns) else { continue };
            if removed_ns < opened_ns {
                let what = format!("an open at {opened_ns} ns finds inode {inode}");
                violation(
                    Oracle::Durability,
                    format!("{what}, whose removal returned at {removed_ns} ns"),
                );
            }
            stats::count(REMOVED);
        }
    }
}

impl Applies for Promises {
    fn applied(&self, _node: &str, applied: &Applied<'_>) {
        let mut state = self.state.lock();
        if applied.index.0 <= state.index {
            return;
        }
        state.index = applied.index.0;
        let Taken::Command(command, outcomes) = applied.what else { return };
        for (proposal, outcome) in command.proposals.iter().zip(outcomes) {
            if let (Some(Proposal::Batch(batch)), Some(outcome::Kind::Batch(reply))) =
                (&proposal.kind, &outcome.kind)
                && let Err(why) = state.batch(batch, reply)
            {
                violation(Oracle::Durability, format!("session {} {why}", batch.session));
            }
        }
    }
}

impl State {
    /// Checks the operations of a batch that have succeeded, skipping retransmitted ones.
    fn batch(&mut self, batch: &pb::Batch, reply: &pb::BatchReply) -> Result<(), String> {
        let session = batch.session;
        for ((seq, op), result) in (batch.first_seq..).zip(&batch.ops).zip(&reply.results) {
            let last_seq = self.last_seq.entry(session).or_default();
            if seq <= std::mem::replace(last_seq, seq.max(*last_seq)) || result.errno != 0 {
                continue;
            }
            let call = self.take_call(session, op);
            for attr in result.attr.iter().chain(&result.victim) {
                let file = self.files.entry(attr.inode).or_default();
                file.applied = Some(*attr);
                file.removed_by = file.removed_by.or(call.filter(|_| attr.nlink == 0));
            }
            match (&op.op, result.attr.zip(call)) {
                (Some(Op::Release(op)), _) => {
                    op.inodes.iter().try_for_each(|inode| self.given_back(session, *inode))?;
                }
                (Some(Op::Rename(_)), Some((moved, call))) if op.early => {
                    self.renamed(session, moved.inode, self.calls[call].began_ns)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The number of the call that has made this operation, if it is an unlink or a rename.
    fn take_call(&mut self, session: u64, op: &pb::Op) -> Option<usize> {
        let naming = match op.op.as_ref()? {
            Op::Unlink(op) => (session, op.parent, op.name.to_vec(), Vec::new()),
            Op::Rename(op) => (session, op.parent, op.name.to_vec(), op.new_name.to_vec()),
            _ => return None,
        };
        let number = self.calls.iter().position(|call| call.is_pending && call.naming == naming)?;
        self.calls[number].is_pending = false;
        Some(number)
    }

    fn given_back(&self, session: u64, inode: u64) -> Result<(), String> {
        let is_judged = |file: &&File| file.is_kept() && file.closed.session == session;
        let Some(file) = self.files.get(&inode).filter(is_judged) else { return Ok(()) };
        let committed = file.committed();
        let closed = file.closed.bytes;
        if committed < closed {
            return Err(format!("gives back inode {inode} with {committed} of {closed} bytes"));
        }
        stats::count(RETURNED);
        Ok(())
    }

    fn renamed(&self, session: u64, inode: u64, began_ns: u64) -> Result<(), String> {
        let file = &self.files[&inode];
        let is_earlier = |write: &&Length| write.session == session && write.at_ns < began_ns;
        let Some(write) = file.writes.iter().rfind(is_earlier) else { return Ok(()) };
        let committed = file.committed();
        let written = write.bytes;
        if file.is_kept() && committed < written {
            return Err(format!("renames inode {inode} with {committed} of {written} bytes"));
        }
        stats::count(RENAMED);
        Ok(())
    }
}
