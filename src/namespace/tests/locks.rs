//! Locks of programs on several mounts.

use super::*;
use crate::locks::LOCKS_MAX;
use mooseng_core::pb::LockKind::{Exclusive, Shared};
use mooseng_core::pb::{Lock, LockFamily, LockKind, LockOp, UnlockOp};
use mooseng_core::seam::testing::Dice;

const WHOLE: (u64, u64) = (0, u64::MAX);

/// A program: the number of its mount, and its number there.
type Program = (usize, u64);

const A: Program = (0, 11);
const B: Program = (1, 11);
const C: Program = (2, 11);

/// Three mounts and two files.
struct Mounts {
    rig: Rig,
    /// Session and last sequence number of each mount.
    sessions: [(u64, u64); 3],
    /// The file that most tests lock.
    f: u64,
    g: u64,
}

impl Mounts {
    fn new(rig: Rig) -> Mounts {
        let mut rig = Rig { rules: RULES_0_2, ..rig };
        let f = rig.file(ROOT, "f");
        let g = rig.file(ROOT, "g");
        let sessions = [2, 3, 4].map(|nonce| (rig.open_session(nonce).session, 0));
        Mounts { rig, sessions, f, g }
    }

    fn production() -> Mounts {
        Mounts::new(Rig::production())
    }

    /// Applies one operation of a mount. Returns the waiting requests that were granted as a
    /// result. Asserts that a failed operation leaves the locks unchanged.
    fn op(&mut self, mount: usize, op: Op) -> Result<Vec<u64>, Errno> {
        let before = self.rows();
        let (session, seq) = &mut self.sessions[mount];
        *seq += 1;
        let ops = vec![pb::Op { op: Some(op), ..Default::default() }];
        let batch = pb::Batch {
            session: *session,
            first_seq: *seq,
            acked_seq: *seq - 1,
            ops,
            settles: false,
        };
        let outcome = self.rig.ask(Kind::Batch(batch));
        let Some(outcome::Kind::Batch(reply)) = &outcome.kind else { panic!("{outcome:?}") };
        assert_eq!((reply.errno, reply.results.len()), (0, 1));
        let done = Errno::check(reply.results[0].errno);
        if done.is_err_and(|errno| errno != Errno::EINPROGRESS) {
            assert_eq!(self.rows(), before, "an operation that failed has changed the locks");
            assert!(outcome.granted.is_empty());
        }
        done.map(|()| self.requests(&outcome))
    }

    /// The requests that an outcome grants. In these tests the last digit of a request's number is
    /// its mount.
    fn requests(&self, outcome: &pb::Outcome) -> Vec<u64> {
        let granted = outcome.granted.iter();
        let request = granted.map(|grant| {
            assert_eq!(grant.session, self.sessions[grant.request as usize % 10].0);
            grant.request
        });
        request.collect()
    }

    fn rows(&self) -> Vec<((InodeId, u64), pb::LockRow)> {
        let rows = self.rig.ns.db().range::<Locks>(&(InodeId(0), 0), None);
        rows.map(|row| row.unwrap()).collect()
    }

    fn claim(&self, by: Program, kind: LockKind, range: (u64, u64)) -> Lock {
        let owner = by.1;
        let pid = by.1 as u32;
        let (start, last) = range;
        Lock { inode: self.f, owner, handle: 5, pid, kind: kind.into(), start, last, family: 0 }
    }

    /// Locks without waiting.
    fn lock(&mut self, by: Program, kind: LockKind, range: (u64, u64)) -> Result<Vec<u64>, Errno> {
        let lock = Some(self.claim(by, kind, range));
        self.op(by.0, Op::Lock(LockOp { lock, request: 0 }))
    }

    /// Asks for a lock, and asserts that the request has to wait.
    fn wait(&mut self, by: Program, kind: LockKind, range: (u64, u64), request: u64) {
        let lock = self.claim(by, kind, range);
        assert_eq!(self.ask(by.0, lock, request), Err(Errno::EINPROGRESS));
    }

    fn ask(&mut self, mount: usize, lock: Lock, request: u64) -> Result<Vec<u64>, Errno> {
        self.op(mount, Op::Lock(LockOp { lock: Some(lock), request }))
    }

    /// Unlocks a range; returns the requests that were granted as a result.
    fn unlock(&mut self, by: Program, (start, last): (u64, u64)) -> Vec<u64> {
        let inode = self.f;
        let owner = by.1;
        let op = UnlockOp { inode, owner, start, last, ..UnlockOp::default() };
        self.op(by.0, Op::Unlock(op)).unwrap()
    }

    /// Cancels a waiting request.
    fn cancel(&mut self, by: Program, request: u64) -> Result<Vec<u64>, Errno> {
        self.op(by.0, Op::Unlock(UnlockOp { inode: self.f, request, ..UnlockOp::default() }))
    }

    /// Whether a request has got its lock: EINPROGRESS while it waits.
    fn has_got(&self, by: Program, request: u64) -> Result<(), Errno> {
        let lock = Some(self.claim(by, Exclusive, WHOLE));
        let session = self.sessions[by.0].0;
        Errno::check(self.rig.query(Query::Lock(pb::LockQuery { lock, session, request })).errno)
    }

    /// One step of ending a mount's session.
    fn end(&mut self, mount: usize) -> Vec<u64> {
        let cmd = pb::EndSessionCmd {
            session: self.sessions[mount].0,
            expired: true,
            ..Default::default()
        };
        let outcome = self.rig.ask(Kind::EndSession(cmd));
        assert_eq!(outcome.errno, 0);
        self.requests(&outcome)
    }

    /// Kind and range of the lock that keeps a program from locking exclusively.
    fn test(&self, by: Program, range: (u64, u64)) -> Option<(LockKind, u64, u64)> {
        let lock = Some(self.claim(by, Exclusive, range));
        let query = pb::LockQuery { lock, session: self.sessions[by.0].0, request: 0 };
        match self.rig.query(Query::Lock(query)).result {
            Some(Answer::Lock(lock)) if lock.kind() == LockKind::Unspecified => None,
            Some(Answer::Lock(lock)) => Some((lock.kind(), lock.start, lock.last)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn programs_on_different_mounts_exclude_each_other() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, (0, 9)).unwrap();
    assert_eq!(m.lock(B, Exclusive, (9, 20)), Err(Errno::EAGAIN));
    assert_eq!(m.lock(B, Shared, (0, 0)), Err(Errno::EAGAIN));
    m.lock(B, Exclusive, (10, 20)).unwrap();
    assert_eq!(m.test(B, WHOLE), Some((Exclusive, 0, 9)));
    assert_eq!(m.test(A, WHOLE), Some((Exclusive, 10, 20)));
    assert_eq!(m.test(A, (0, 9)), None);
    m.unlock(A, WHOLE);
    m.unlock(B, WHOLE);
    for program in [A, B, C] {
        m.lock(program, Shared, WHOLE).unwrap();
    }
    assert_eq!(m.lock(A, Exclusive, (7, 7)), Err(Errno::EAGAIN));
    assert_eq!(m.test(A, (7, 7)), Some((Shared, 0, u64::MAX)));
}

#[test]
fn one_process_locks_twice_through_one_description() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    let by_flock = Lock { owner: 99, ..m.claim(A, Exclusive, WHOLE) };
    m.ask(0, by_flock, 0).unwrap();
    let child = Lock { pid: 12, ..by_flock };
    assert_eq!(m.ask(0, Lock { owner: 98, ..child }, 0), Err(Errno::EAGAIN));
    let other_description = Lock { owner: 98, handle: 6, ..by_flock };
    assert_eq!(m.ask(0, other_description, 0), Err(Errno::EAGAIN));
    assert_eq!(m.ask(1, by_flock, 0), Err(Errno::EAGAIN), "another mount has the same numbers");
}

#[test]
fn flock_and_fcntl_exclude_each_other_only_with_old_mounts_or_masters() {
    use LockFamily::{Fcntl, Flock, Unspecified};
    let refused = Err(Errno::EAGAIN);
    for (rules, held, wanted, expected) in [
        (RULES_0_3, Flock, Fcntl, Ok(())),
        (RULES_0_3, Fcntl, Flock, Ok(())),
        (RULES_0_3, Flock, Flock, refused),
        (RULES_0_3, Fcntl, Fcntl, refused),
        (RULES_0_3, Unspecified, Flock, refused),
        (RULES_0_3, Fcntl, Unspecified, refused),
        (RULES_0_2, Flock, Fcntl, refused),
    ] {
        let mut m = Mounts::production();
        m.rig.rules = rules;
        let lock = m.claim(A, Exclusive, WHOLE);
        m.ask(0, Lock { family: held.into(), ..lock }, 0).unwrap();
        assert_eq!(
            m.rows()[0].1.lock.unwrap().family(),
            if rules == RULES_0_2 { Unspecified } else { held }
        );
        let outcome = m.ask(1, Lock { family: wanted.into(), ..lock }, 0).map(drop);
        assert_eq!(outcome, expected, "rules {rules}: {held:?}, then {wanted:?}");
    }
}

#[test]
fn a_lock_is_split_and_joined() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, (0, 99)).unwrap();
    m.unlock(A, (40, 59));
    m.lock(B, Exclusive, (40, 59)).unwrap();
    assert_eq!(m.test(B, (30, 70)), Some((Exclusive, 0, 39)));
    assert_eq!(m.test(B, (50, 70)), Some((Exclusive, 60, 99)));
    m.unlock(B, WHOLE);
    m.lock(A, Exclusive, (40, 59)).unwrap();
    assert_eq!(m.test(B, (50, 50)), Some((Exclusive, 0, 99)));
    m.lock(A, Shared, (10, 19)).unwrap();
    m.lock(B, Shared, (10, 19)).unwrap();
    assert_eq!(m.lock(B, Shared, (10, 20)), Err(Errno::EAGAIN));
    assert_eq!(m.rows().len(), 4);
}

#[test]
fn a_description_or_an_owner_is_unlocked() {
    let mut m = Mounts::production();
    for (owner, handle, start) in [(1, 5, 0), (1, 6, 10), (2, 5, 20)] {
        let range = Lock { start, last: start, ..m.claim(A, Exclusive, WHOLE) };
        m.ask(0, Lock { owner, handle, ..range }, 0).unwrap();
    }
    let all = UnlockOp { inode: m.f, last: u64::MAX, ..UnlockOp::default() };
    let mut left_after = |owner, handle| {
        m.op(0, Op::Unlock(UnlockOp { owner, handle, ..all })).unwrap();
        m.rows().len()
    };
    assert_eq!(left_after(2, 6), 3, "both must match");
    assert_eq!(left_after(1, 5), 2);
    assert_eq!(left_after(0, 5), 1);
    assert_eq!(left_after(1, 0), 0);
}

#[test]
fn requests_get_their_locks_in_order() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    m.wait(B, Exclusive, (0, 9), 11);
    m.wait(C, Exclusive, (5, 5), 12);
    m.wait(B, Exclusive, (0, 9), 11);
    assert_eq!(m.rows().len(), 3, "a repeated request keeps its place");
    assert_eq!(m.unlock(A, WHOLE), [11]);
    assert_eq!(m.lock(A, Shared, (0, 0)), Err(Errno::EAGAIN), "the lock was never free");
    assert_eq!(m.unlock(B, WHOLE), [12]);
}

/// A parent has a shared lock and waits for its child, which opens the file anew and asks for one
/// too.
#[test]
fn a_new_request_waits_only_for_locks() {
    let mut m = Mounts::production();
    let parent = A;
    let child = (0, 12);
    m.lock(parent, Shared, WHOLE).unwrap();
    m.wait(B, Exclusive, WHOLE, 11);
    m.lock(child, Shared, WHOLE).unwrap();
    assert!(m.unlock(child, WHOLE).is_empty());
    m.lock(parent, Exclusive, WHOLE).unwrap();
    m.wait(C, Shared, WHOLE, 12);
    assert_eq!(m.lock(parent, Shared, WHOLE), Ok(vec![12]), "a reader passes the writer");
    assert!(m.unlock(parent, WHOLE).is_empty());
    assert_eq!(m.unlock(C, WHOLE), [11]);
}

#[test]
fn readers_go_on_together() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    m.wait(B, Shared, WHOLE, 11);
    m.wait(C, Shared, WHOLE, 12);
    m.wait((2, 12), Exclusive, (0, 0), 22);
    assert_eq!(m.lock(A, Shared, WHOLE), Ok(vec![11, 12]), "a weaker lock lets readers go on");
    m.unlock(A, WHOLE);
    m.unlock(B, WHOLE);
    assert_eq!(m.unlock(C, WHOLE), [22]);
}

#[test]
fn a_shared_lock_becomes_exclusive() {
    let mut m = Mounts::production();
    m.lock(A, Shared, WHOLE).unwrap();
    m.lock(B, Shared, WHOLE).unwrap();
    m.wait(C, Exclusive, WHOLE, 12);
    m.wait(A, Exclusive, WHOLE, 10);
    let upgrade = m.claim(B, Exclusive, WHOLE);
    assert_eq!(m.ask(1, upgrade, 21), Err(Errno::EDEADLK), "both would wait for each other");
    assert_eq!(m.unlock(B, WHOLE), [10], "the other request waits for this program");
    assert_eq!(m.unlock(A, WHOLE), [12]);
}

/// The kernel gives a process another owner for flock(2) than for fcntl(2).
#[test]
fn a_process_waits_for_itself_also_by_two_owners() {
    let mut m = Mounts::production();
    for by in [A, B] {
        let by_flock = Lock { owner: 99, ..m.claim(by, Shared, WHOLE) };
        m.ask(by.0, by_flock, 0).unwrap();
    }
    m.wait(A, Exclusive, WHOLE, 10);
    let by_fcntl = m.claim(B, Exclusive, WHOLE);
    assert_eq!(m.ask(1, by_fcntl, 11), Err(Errno::EDEADLK));
    let of_child = Lock { owner: 98, pid: 12, ..by_fcntl };
    assert_eq!(m.ask(1, of_child, 21), Err(Errno::EINPROGRESS), "A does not wait for a child");
    assert_eq!(m.unlock((1, 99), WHOLE), [10]);
}

#[test]
fn a_circle_of_two_is_found_among_many_readers() {
    let mut m = Mounts::production();
    m.lock(A, Shared, WHOLE).unwrap();
    for number in 0..100 {
        m.lock((2, 100 + number), Shared, WHOLE).unwrap();
    }
    m.lock(B, Shared, WHOLE).unwrap();
    m.wait(A, Exclusive, WHOLE, 10);
    let upgrade = m.claim(B, Exclusive, WHOLE);
    assert_eq!(m.ask(1, upgrade, 11), Err(Errno::EDEADLK));
}

#[test]
fn a_request_is_taken_back_unless_it_has_its_lock() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    m.wait(B, Exclusive, WHOLE, 11);
    m.wait(C, Shared, WHOLE, 12);
    assert_eq!(m.cancel(B, 11), Ok(vec![]));
    assert_eq!(m.unlock(A, WHOLE), [12]);
    assert_eq!(m.cancel(C, 12), Err(Errno::EALREADY));
    assert_eq!(m.cancel(B, 11), Err(Errno::EALREADY), "there is nothing to take back any more");
    assert_eq!(m.test(B, WHOLE), Some((Shared, 0, u64::MAX)));
}

/// Two threads of a process wait for adjacent ranges, or two copies of a descriptor wait for one
/// range. In both cases the two granted requests are merged into one lock.
#[test]
fn each_request_is_known_to_have_its_lock() {
    for second in [(10, 19), (0, 9)] {
        let mut m = Mounts::production();
        m.lock(A, Exclusive, WHOLE).unwrap();
        m.wait(B, Exclusive, (0, 9), 11);
        m.wait(B, Exclusive, second, 21);
        assert_eq!([11, 21].map(|request| m.has_got(B, request)), [Err(Errno::EINPROGRESS); 2]);
        assert_eq!(m.unlock(A, WHOLE), [11, 21]);
        assert_eq!(m.rows().len(), 1);
        for unlocks in [false, true] {
            if unlocks {
                m.unlock(B, WHOLE);
            }
            for request in [11, 21] {
                assert_eq!(m.has_got(B, request), Ok(()));
                assert_eq!(m.cancel(B, request), Err(Errno::EALREADY), "unlocked: {unlocks}");
            }
        }
        m.end(1);
        assert_eq!(m.has_got(B, 11), Err(Errno::ESTALE), "its lock is gone");
    }
}

#[test]
fn owners_do_not_wait_in_a_circle() {
    let mut m = Mounts::production();
    let on = |inode: u64, lock: Lock| Lock { inode, ..lock };
    let f = m.f;
    let g = m.g;
    m.lock(A, Exclusive, (0, 0)).unwrap();
    let b_has = m.claim(B, Exclusive, (0, 0));
    m.ask(1, on(g, b_has), 0).unwrap();
    let a_wants = m.claim(A, Exclusive, WHOLE);
    assert_eq!(m.ask(0, on(g, a_wants), 10), Err(Errno::EINPROGRESS));
    let b_wants = m.claim(B, Exclusive, WHOLE);
    assert_eq!(m.ask(1, on(f, b_wants), 11), Err(Errno::EDEADLK));
    // A waits for B, B for C, and C would wait for A.
    m.lock(C, Exclusive, (1, 1)).unwrap();
    m.wait(B, Exclusive, (1, 1), 21);
    let c_wants = m.claim(C, Exclusive, (0, 0));
    assert_eq!(m.ask(2, on(f, c_wants), 12), Err(Errno::EDEADLK));
    assert_eq!(m.ask(2, on(f, c_wants), 0), Err(Errno::EAGAIN));
    assert_eq!(m.unlock(C, WHOLE), [21]);
    assert_eq!(m.ask(2, on(f, c_wants), 12), Err(Errno::EINPROGRESS), "B does not wait any more");
}

#[test]
fn the_end_of_a_session_lets_others_go_on() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    m.wait(B, Exclusive, WHOLE, 11);
    m.wait(C, Exclusive, WHOLE, 12);
    assert!(m.end(1).is_empty(), "only its own request ends");
    assert_eq!(m.end(0), [12]);
    assert_eq!(m.rows().len(), 1);
    assert_eq!(m.rig.rows::<Tombstones>(), 2);
}

#[test]
fn an_ending_session_loses_its_locks_in_bounded_steps() {
    let mut m = Mounts::new(Rig::tiny());
    let files = [m.f, m.g, m.rig.file(ROOT, "h")];
    for inode in files {
        let lock = Lock { inode, ..m.claim(A, Exclusive, WHOLE) };
        m.ask(0, lock, 0).unwrap();
    }
    for left in [2, 1] {
        m.end(0);
        assert_eq!((m.rows().len(), m.rig.rows::<Tombstones>()), (left, 0));
    }
    m.end(0);
    assert_eq!((m.rows().len(), m.rig.rows::<Tombstones>()), (0, 1));
}

/// Purging a file removes its locks, which may be the last ones of an ended session.
#[test]
fn a_session_whose_last_lock_is_purged_has_ended() {
    let mut m = Mounts::new(Rig::tiny());
    for inode in [m.f, m.g] {
        let lock = Lock { inode, ..m.claim(A, Exclusive, WHOLE) };
        m.ask(0, lock, 0).unwrap();
    }
    m.end(0);
    assert_eq!((m.rows().len(), m.rig.rows::<Tombstones>()), (1, 0));
    m.rig.unlink(ROOT, "g", false).unwrap();
    let cmd = pb::PurgeInodeCmd { inode: m.g, max_extents: 9, lingering: true };
    m.rig.ask(Kind::PurgeInode(cmd));
    assert_eq!((m.rows().len(), m.rig.rows::<Tombstones>()), (0, 1));
}

#[test]
fn a_repeated_batch_grants_nothing_again() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    m.wait(B, Exclusive, WHOLE, 11);
    let (session, seq) = m.sessions[0];
    let unlock = UnlockOp { inode: m.f, last: u64::MAX, ..UnlockOp::default() };
    let ops = vec![pb::Op { op: Some(Op::Unlock(unlock)), ..Default::default() }];
    let batch = pb::Batch { session, first_seq: seq + 1, acked_seq: seq, ops, settles: false };
    let first = m.rig.ask(Kind::Batch(batch.clone()));
    let again = m.rig.ask(Kind::Batch(batch));
    assert_eq!((m.requests(&first), m.requests(&again)), (vec![11], vec![]));
    let results = |outcome: pb::Outcome| match outcome.kind {
        Some(outcome::Kind::Batch(reply)) => (reply.errno, reply.index, reply.results),
        other => panic!("{other:?}"),
    };
    assert_eq!(results(first), results(again));
}

#[test]
fn a_purged_file_has_no_locks() {
    let mut m = Mounts::production();
    m.lock(A, Exclusive, WHOLE).unwrap();
    m.wait(B, Exclusive, WHOLE, 11);
    m.wait(C, Exclusive, WHOLE, 12);
    m.rig.unlink(ROOT, "f", false).unwrap();
    let cmd = pb::PurgeInodeCmd { inode: m.f, max_extents: 9, lingering: true };
    let outcome = m.rig.ask(Kind::PurgeInode(cmd));
    assert_eq!(m.requests(&outcome), [11, 12], "they need not wait for a file that is gone");
    assert_eq!(m.rows().len(), 0);
    assert_eq!(m.lock(A, Shared, WHOLE), Err(Errno::ESTALE));
    assert!(m.unlock(A, WHOLE).is_empty());
}

#[test]
fn wrong_locks_are_refused() {
    let mut m = Mounts::production();
    assert_eq!(m.lock(A, Shared, (1, 0)), Err(Errno::EINVAL));
    assert_eq!(m.lock(A, LockKind::Unspecified, WHOLE), Err(Errno::EINVAL));
    let pipe = m.rig.make(ROOT, "p", FileKind::Fifo).unwrap();
    for (inode, errno) in [(pipe, Errno::EINVAL), (u64::MAX, Errno::ESTALE)] {
        let lock = Lock { inode, ..m.claim(A, Shared, WHOLE) };
        assert_eq!(m.ask(0, lock, 0), Err(errno));
    }
    let directory = Lock { inode: ROOT, ..m.claim(A, Shared, WHOLE) };
    m.ask(0, directory, 0).unwrap();
}

#[test]
fn version_0_1_0_has_no_locks() {
    let mut m = Mounts { rig: Rig::production(), sessions: [(0, 0); 3], f: ROOT, g: ROOT };
    let opened = m.rig.open_session(2);
    assert_eq!(opened.rules, 0);
    m.sessions[0].0 = opened.session;
    assert_eq!(m.lock(A, Shared, WHOLE), Err(Errno::EOPNOTSUPP));
    assert_eq!(m.cancel(A, 10), Err(Errno::EOPNOTSUPP));
    m.rig.rules = RULES_0_2;
    m.lock(A, Shared, WHOLE).unwrap();
    assert_eq!(m.rig.open_session(2).rules, RULES_0_2);
}

#[test]
fn the_locks_of_a_file_are_bounded() {
    let mut m = Mounts::production();
    let byte = |m: &Mounts, at: u64| m.claim(A, Exclusive, (at * 2, at * 2));
    m.lock(A, Exclusive, (0, 0)).unwrap();
    // These rows are written directly, because 4096 operations would take long.
    let session = m.sessions[0].0;
    for at in 1..LOCKS_MAX as u64 {
        let row = pb::LockRow { lock: Some(byte(&m, at)), session, ..Default::default() };
        m.rig.ns.db_mut().put::<Locks>(&(InodeId(m.f), (1 << 30) + at), &row).unwrap();
    }
    let mut counters = m.rig.ns.db().get::<Counters>(&0).unwrap().unwrap();
    counters.locks = LOCKS_MAX as u64;
    m.rig.ns.db_mut().put::<Counters>(&0, &counters).unwrap();
    let more = byte(&m, LOCKS_MAX as u64);
    assert_eq!(m.ask(0, more, 0), Err(Errno::ENOLCK));
    let taken = m.claim(B, Exclusive, (0, 0));
    assert_eq!(m.ask(1, taken, 11), Err(Errno::ENOLCK), "requests count too");
    m.lock(A, Exclusive, (0, 2)).unwrap();
    m.ask(0, more, 0).unwrap();
}

/// Every command is followed by a check of all invariants.
#[test]
fn random_operations_keep_the_invariants() {
    let mut m = Mounts::new(Rig::tiny());
    let mut random = Dice(1);
    let mut granted = 0;
    for step in 1..1000 {
        let mount = random.below(3);
        let by = (mount, 1 + random.below(2) as u64);
        let start = random.below(6) as u64;
        let range = (start, start + random.below(4) as u64);
        let request = step * 10 + mount as u64;
        let inode = if random.below(2) == 0 { m.f } else { m.g };
        let kind = if random.below(2) == 0 { Shared } else { Exclusive };
        let lock = Lock { inode, ..m.claim(by, kind, range) };
        let done = match random.below(16) {
            0..=8 => m.ask(mount, lock, request),
            9 => {
                let waiting: Vec<_> = m.rows().into_iter().filter(|(_, row)| row.waits).collect();
                let Some((key, row)) = waiting.first() else { continue };
                let owner = m.sessions.iter().position(|(session, _)| *session == row.session);
                let inode = key.0.get();
                let request = row.request;
                let back = UnlockOp { inode, request, ..UnlockOp::default() };
                m.op(owner.unwrap(), Op::Unlock(back))
            }
            10 if random.below(8) == 0 => {
                let session = m.sessions[mount].0;
                let mut ended = m.end(mount);
                while m.rows().iter().any(|(_, row)| row.session == session) {
                    ended.extend(m.end(mount));
                }
                m.sessions[mount] = (m.rig.open_session(100 + step).session, 0);
                Ok(ended)
            }
            _ => {
                let (start, last) = range;
                let unlock = UnlockOp { inode, owner: by.1, start, last, ..UnlockOp::default() };
                m.op(mount, Op::Unlock(unlock))
            }
        };
        granted += done.map_or(0, |requests| requests.len());
    }
    assert!(granted > 20, "only {granted} requests have waited and got their lock");
}

// ---- held files ----

impl Mounts {
    fn with_leases() -> Mounts {
        let mut m = Mounts::production();
        // The rig's own session is from before leases, and would prevent them.
        m.rig.end_session(m.rig.session);
        m
    }

    fn hold(&mut self, mount: usize) -> Result<(), Errno> {
        self.op(mount, Op::Hold(pb::HoldOp { inode: self.f })).map(drop)
    }

    fn release(&mut self, mount: usize) {
        self.op(mount, Op::Release(pb::ReleaseOp { inodes: vec![self.f] })).unwrap();
    }

    fn set_locks(&self, locks: Vec<Lock>) -> Op {
        Op::SetLocks(pb::SetLocksOp { inode: self.f, locks })
    }
}

#[test]
fn a_file_that_others_use_is_not_held() {
    for (rules, expected) in [(RULES_0_2, Ok(())), (RULES_0_3, Err(Errno::EBUSY))] {
        let mut m = Mounts::with_leases();
        m.rig.rules = rules;
        m.lock(B, Shared, (0, 0)).unwrap();
        assert_eq!(m.hold(0), expected, "a lock");
        m.release(0);
        m.unlock(B, WHOLE);
        m.lock(A, Exclusive, WHOLE).unwrap();
        m.wait(B, Shared, WHOLE, 1);
        assert_eq!(m.hold(0), expected, "a request");
        m.release(0);
        m.cancel(B, 1).unwrap();
        m.op(1, Op::Pin(pb::PinOp { inode: m.f })).unwrap();
        assert_eq!(m.hold(0), expected, "a pin");
        m.release(0);
        m.op(1, Op::Unpin(pb::UnpinOp { inode: m.f })).unwrap();
        m.op(0, Op::Pin(pb::PinOp { inode: m.f })).unwrap();
        assert_eq!(m.hold(0), Ok(()), "the session's own lock and pin");
    }
}

#[test]
fn others_neither_lock_nor_test_a_held_file() {
    for rules in [RULES_0_2, RULES_0_3] {
        let mut m = Mounts::with_leases();
        m.rig.rules = rules;
        m.hold(0).unwrap();
        let lock = Some(m.claim(B, Shared, WHOLE));
        let session = m.sessions[1].0;
        let test = Some(Query::Lock(pb::LockQuery { lock, session, request: 0 }));
        let test = pb::Query { query: test, ..Default::default() };
        let found =
            crate::query_by(mooseng_core::ids::SessionId(session), m.rig.ns.db(), &test).unwrap();
        assert_eq!(found.held == m.f, rules == RULES_0_3);
        assert_eq!(m.lock(B, Shared, WHOLE).is_err(), rules == RULES_0_3);
        m.lock(A, Shared, WHOLE).unwrap();
    }
}

#[test]
fn a_holder_replaces_its_locks() {
    let mut m = Mounts::with_leases();
    m.rig.rules = RULES_0_2;
    assert_eq!(m.op(0, m.set_locks(Vec::new())), Err(Errno::EOPNOTSUPP));
    m.rig.rules = RULES_0_3;
    m.lock(A, Exclusive, (0, 9)).unwrap();
    m.hold(0).unwrap();
    let locks = vec![m.claim(A, Shared, (20, 29)), m.claim((0, 12), Exclusive, (30, 30))];
    m.op(0, m.set_locks(locks)).unwrap();
    m.release(0);
    assert_eq!(m.test(B, WHOLE), Some((Shared, 20, 29)));
    assert_eq!(m.test(A, WHOLE), Some((Exclusive, 30, 30)));
}

/// Programs believe that they have these locks, and learn of the loss by the end of the session.
#[test]
fn a_session_ends_if_its_locks_cannot_be_set() {
    let mut m = Mounts::with_leases();
    m.rig.rules = RULES_0_3;
    let gone = Op::SetLocks(pb::SetLocksOp { inode: 1 << 50, locks: Vec::new() });
    assert_eq!(m.op(0, gone), Err(Errno::ESTALE), "the locks of a purged file end anyway");
    m.lock(B, Shared, WHOLE).unwrap();
    let op = Some(m.set_locks(vec![m.claim(A, Exclusive, WHOLE)]));
    let ops = vec![pb::Op { op, ..Default::default() }];
    let batch =
        pb::Batch { session: m.sessions[0].0, first_seq: 2, acked_seq: 1, ops, settles: false };
    let outcome = m.rig.ask(Kind::Batch(batch));
    let Some(outcome::Kind::Batch(reply)) = &outcome.kind else { panic!("{outcome:?}") };
    assert_eq!(reply.errno, Errno::ESTALE.get());
}
