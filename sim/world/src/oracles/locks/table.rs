//! The locks and waiting requests of all files, rebuilt from the log. This is a second
//! implementation of the rules for locks, against which each result of the masters is checked.

use mooseng_core::errno::Errno;
use mooseng_core::pb::{Lock, LockGrant, LockKind, LockOp, SetLocksOp, UnlockOp};
use std::collections::BTreeSet;

/// A lock, or a request that waits for one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Row {
    pub session: u64,
    pub lock: Lock,
    /// The client's number of the request; 0 if the request could not wait.
    pub request: u64,
    pub waits: bool,
}

impl Row {
    /// Whether both rows belong to one owner, or without a family to one process and one open file
    /// description. A process that uses flock(2) and fcntl(2) has two owners, and must not block
    /// itself.
    fn is_own(&self, other: &Row) -> bool {
        let a = &self.lock;
        let b = &other.lock;
        let same_process = a.pid == b.pid && a.pid != 0 && a.handle == b.handle;
        let mixed = a.family == 0 || b.family == 0;
        self.session == other.session && (a.owner == b.owner || (same_process && mixed))
    }

    fn is_request(&self, session: u64, request: u64) -> bool {
        (self.session, self.request) == (session, request)
    }

    fn overlaps(&self, inode: u64, start: u64, last: u64) -> bool {
        self.lock.inode == inode && self.lock.start <= last && start <= self.lock.last
    }

    fn conflicts(&self, other: &Row) -> bool {
        let a = &self.lock;
        let b = &other.lock;
        let exclusive = a.kind() == LockKind::Exclusive || b.kind() == LockKind::Exclusive;
        let compete = a.family == b.family || a.family == 0 || b.family == 0;
        exclusive && compete && self.overlaps(b.inode, b.start, b.last) && !self.is_own(other)
    }
}

/// All locks and waiting requests. The requests are in order of arrival.
#[derive(Debug, Default)]
pub struct Table {
    rows: Vec<Row>,
    /// Sessions that have ended. The masters remove their rows in steps, so meanwhile such a row
    /// may or may not block other requests.
    ended: BTreeSet<u64>,
}

impl Table {
    /// A session's operation `op` has ended with this errno, or with 0.
    pub fn lock(&mut self, session: u64, op: &LockOp, errno: i32) -> Result<(), String> {
        let Some(lock) = op.lock else { return Ok(()) };
        let row = Row { session, lock, request: op.request, waits: false };
        if self.rows.iter().any(|other| other.waits && other.is_request(session, op.request)) {
            // The client has repeated a waiting request, which keeps its position in the queue.
            return Ok(());
        }
        let refused = match Errno::check(errno) {
            Ok(()) => {
                self.may_hold(&row, self.rows.len())?;
                self.hold(row);
                return Ok(());
            }
            Err(refused @ (Errno::EAGAIN | Errno::EINPROGRESS | Errno::EDEADLK)) => refused,
            // The file is gone, or has too many locks.
            Err(_) => return Ok(()),
        };
        if self.in_the_way(&row).next().is_none() {
            return Err(format!("{row:?} gets {refused:?}, although no lock is in its way"));
        }
        match refused {
            Errno::EDEADLK if !self.closes_circle(&row, |_| true) => {
                Err(format!("{row:?} gets EDEADLK, although no owners wait for each other"))
            }
            Errno::EINPROGRESS if self.closes_circle(&row, |other| self.is_live(other)) => Err(
                format!("{row:?} waits, although its owner and others then wait for each other"),
            ),
            Errno::EINPROGRESS => {
                self.rows.push(Row { waits: true, ..row });
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// A session's operation `op` has ended with this errno, or with 0.
    pub fn unlock(&mut self, session: u64, op: &UnlockOp, errno: i32) -> Result<(), String> {
        if op.request > 0 {
            let waits = |row: &Row| row.waits && row.is_request(session, op.request);
            let is_waiting = self.rows.iter().any(waits);
            if errno == Errno::EALREADY.get() && is_waiting {
                return Err(format!("{op:?} gets EALREADY, although the request still waits"));
            }
            if errno == 0 && !is_waiting {
                return Err(format!("{op:?} succeeds, although the request has its lock"));
            }
            self.rows.retain(|row| !waits(row));
        } else if errno == 0 {
            self.cut((op.inode, op.start, op.last), |row| {
                row.session == session
                    && (op.owner == 0 || op.owner == row.lock.owner)
                    && (op.handle == 0 || op.handle == row.lock.handle)
            });
        }
        Ok(())
    }

    /// A session has replaced its locks on a file.
    pub fn set(&mut self, session: u64, op: &SetLocksOp) -> Result<(), String> {
        if let Some(row) = self.of_file(op.inode).find(|row| row.waits && self.is_live(row)) {
            return Err(format!("a client has kept locks while {row:?} waited"));
        }
        self.cut((op.inode, 0, u64::MAX), |row| row.session == session);
        let mut locks = op.locks.iter().map(|lock| LockOp { lock: Some(*lock), request: 0 });
        locks.try_for_each(|op| self.lock(session, &op, 0))
    }

    /// A lock or request on the file whose session lives, and is another one than this.
    pub fn of_others(&self, session: u64, inode: u64) -> Option<&Row> {
        self.of_file(inode).find(|row| row.session != session && self.is_live(row))
    }

    fn of_file(&self, inode: u64) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(move |row| row.lock.inode == inode)
    }

    /// The log has ended a session. From now on its locks do not count, but the masters may still
    /// have some of them.
    pub fn end(&mut self, session: u64) {
        self.ended.insert(session);
    }

    /// Drops the rows of an ended session. Call this when the masters must have removed them too.
    pub fn forget(&mut self, session: u64) {
        self.rows.retain(|row| row.session != session);
        self.ended.remove(&session);
    }

    /// Grants the requests in `granted` that can have their locks now. Removes them from the list,
    /// and returns their rows.
    pub fn grant(&mut self, granted: &mut Vec<LockGrant>) -> Vec<Row> {
        let mut served = Vec::new();
        while let Some(at) = self.next_granted(granted) {
            let row = Row { waits: false, ..self.rows.remove(at) };
            granted.retain(|grant| !row.is_request(grant.session, grant.request));
            self.hold(row);
            served.push(row);
        }
        served
    }

    fn next_granted(&self, granted: &[LockGrant]) -> Option<usize> {
        let named = |row: &Row| {
            row.waits && granted.iter().any(|grant| row.is_request(grant.session, grant.request))
        };
        let mut rows = self.rows.iter().enumerate();
        rows.position(|(at, row)| named(row) && self.may_hold(row, at).is_ok())
    }

    /// Why a request that was granted must not have its lock yet.
    pub fn why_not(&self, grant: &LockGrant) -> String {
        let session = grant.session;
        let request = grant.request;
        let is_it = |row: &Row| row.waits && row.is_request(session, request);
        match self.rows.iter().position(is_it) {
            Some(at) => self.may_hold(&self.rows[at], at).err().unwrap_or_default(),
            None => format!("request {request} of session {session} is granted, but does not wait"),
        }
    }

    /// Fails if a request waits although no lock conflicts with it.
    pub fn check(&self) -> Result<(), String> {
        match self.free_requests().next() {
            Some((_, row)) => Err(format!("{row:?} waits, although no lock is in its way")),
            None => Ok(()),
        }
    }

    /// Whether the session holds at least this lock, in one piece or in several.
    pub fn covers(&self, session: u64, lock: &Lock) -> bool {
        let mut from = lock.start;
        loop {
            let found = self.rows.iter().find(|row| {
                let of_owner = (row.session, row.lock.owner) == (session, lock.owner);
                let enough = row.lock.kind() >= lock.kind();
                !row.waits && of_owner && enough && row.overlaps(lock.inode, from, from)
            });
            match found {
                Some(row) if row.lock.last >= lock.last => return true,
                Some(row) => from = row.lock.last + 1,
                None => return false,
            }
        }
    }

    /// Whether the owner of this lock has any part of its range locked, or waits for one.
    pub fn overlaps(&self, session: u64, lock: &Lock) -> bool {
        self.rows.iter().any(|row| {
            let of_owner = (row.session, row.lock.owner) == (session, lock.owner);
            of_owner && row.overlaps(lock.inode, lock.start, lock.last)
        })
    }

    fn is_live(&self, row: &Row) -> bool {
        !self.ended.contains(&row.session)
    }

    /// The locks that conflict with a row.
    fn in_the_way(&self, row: &Row) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(move |other| !other.waits && other.conflicts(row))
    }

    /// The waiting requests of live sessions with which no lock conflicts, each with its index in
    /// `rows`.
    fn free_requests(&self) -> impl Iterator<Item = (usize, &Row)> {
        let requests = self.rows.iter().enumerate().filter(|(_, row)| row.waits);
        requests.filter(move |(_, row)| self.is_live(row) && self.in_the_way(row).next().is_none())
    }

    /// Fails if granting the request `row`, at index `at`, would conflict with a lock or overtake
    /// an earlier request.
    fn may_hold(&self, row: &Row, at: usize) -> Result<(), String> {
        if let Some(lock) = self.in_the_way(row).find(|lock| self.is_live(lock)) {
            return Err(format!("{row:?} is granted beside {lock:?}"));
        }
        let mut earlier = self.free_requests().take_while(|(place, _)| *place < at);
        match earlier.find(|(_, other)| other.conflicts(row)) {
            Some((_, first)) => Err(format!("{row:?} overtakes {first:?}")),
            None => Ok(()),
        }
    }

    /// Whether the new request `row` would close a cycle in the wait-for graph of the rows that
    /// `exists` selects.
    fn closes_circle(&self, row: &Row, exists: impl Fn(&Row) -> bool) -> bool {
        let rows: Vec<&Row> = self.rows.iter().filter(|other| exists(other)).collect();
        let mut next = vec![row];
        let mut seen = BTreeSet::new();
        while let Some(waiting) = next.pop() {
            for lock in rows.iter().filter(|other| !other.waits && other.conflicts(waiting)) {
                if lock.is_own(row) {
                    return true;
                }
                for (at, request) in rows.iter().enumerate() {
                    if request.waits && request.is_own(lock) && seen.insert(at) {
                        next.push(request);
                    }
                }
            }
        }
        false
    }

    /// Adds a lock, which replaces its owner's other locks in this range.
    fn hold(&mut self, row: Row) {
        let lock = row.lock;
        self.cut((lock.inode, lock.start, lock.last), |other| {
            (other.session, other.lock.owner) == (row.session, lock.owner)
        });
        self.rows.push(row);
    }

    /// Takes a range of bytes out of the locks that `is_meant` chooses.
    fn cut(&mut self, (inode, start, last): (u64, u64, u64), is_meant: impl Fn(&Row) -> bool) {
        let mut rest = Vec::new();
        self.rows.retain(|row| {
            let cut = !row.waits && row.overlaps(inode, start, last) && is_meant(row);
            if cut && row.lock.start < start {
                rest.push(Row { lock: Lock { last: start - 1, ..row.lock }, ..*row });
            }
            if cut && row.lock.last > last {
                rest.push(Row { lock: Lock { start: last + 1, ..row.lock }, ..*row });
            }
            !cut
        });
        self.rows.extend(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: LockKind = LockKind::Shared;
    const EXCLUSIVE: LockKind = LockKind::Exclusive;

    /// The owner asks for bytes of file 1, each owner through a session and an open file
    /// description of its own.
    fn op(owner: u64, kind: LockKind, (start, last): (u64, u64)) -> LockOp {
        let inode = 1;
        let handle = owner;
        let pid = owner as u32;
        let lock = Lock { inode, owner, handle, pid, kind: kind.into(), start, last, family: 0 };
        LockOp { lock: Some(lock), request: owner }
    }

    fn free(inode: u64, owner: u64) -> UnlockOp {
        UnlockOp { inode, owner, start: 0, last: u64::MAX, ..UnlockOp::default() }
    }

    /// Grants these requests, and returns how many of them may have their lock.
    fn granted(table: &mut Table, requests: &[u64]) -> usize {
        let grants = requests.iter().map(|at| LockGrant { session: *at, request: *at });
        let mut grants: Vec<LockGrant> = grants.collect();
        table.grant(&mut grants).len()
    }

    #[test]
    fn owners_exclude_each_other_where_their_ranges_overlap() {
        let mut table = Table::default();
        table.lock(1, &op(1, EXCLUSIVE, (10, 19)), 0).unwrap();
        table.lock(2, &op(2, EXCLUSIVE, (20, 29)), 0).unwrap();
        assert!(table.lock(2, &op(2, SHARED, (19, 19)), 0).is_err());
        table.lock(1, &op(1, SHARED, (12, 13)), 0).unwrap();
        table.lock(2, &op(2, SHARED, (13, 13)), 0).unwrap();
        assert!(table.lock(2, &op(2, SHARED, (13, 14)), 0).is_err());
        let lock = |kind, range| op(1, kind, range).lock.unwrap();
        assert!(table.covers(1, &lock(SHARED, (10, 19))));
        assert!(!table.covers(1, &lock(EXCLUSIVE, (10, 19))));
        assert!(table.covers(1, &lock(EXCLUSIVE, (14, 19))));
        table.unlock(1, &UnlockOp { start: 15, last: 16, ..free(1, 1) }, 0).unwrap();
        assert!(!table.covers(1, &lock(SHARED, (14, 17))));
        assert!(table.covers(1, &lock(EXCLUSIVE, (17, 19))));
    }

    #[test]
    fn waiting_requests_are_served_in_their_order() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        table.lock(1, &op(1, EXCLUSIVE, (0, 4)), 0).unwrap();
        table.lock(2, &op(2, EXCLUSIVE, (5, 9)), 0).unwrap();
        table.lock(3, &op(3, EXCLUSIVE, (0, 9)), wait).unwrap();
        table.lock(4, &op(4, EXCLUSIVE, (0, 4)), wait).unwrap();
        table.lock(5, &op(5, SHARED, (5, 9)), wait).unwrap();
        table.check().unwrap();
        assert_eq!(granted(&mut table, &[3, 4, 5]), 0);
        table.unlock(2, &free(1, 2), 0).unwrap();
        assert_eq!(granted(&mut table, &[5]), 1, "3 still waits for 1");
        table.unlock(5, &free(1, 5), 0).unwrap();
        table.unlock(1, &free(1, 1), 0).unwrap();
        assert!(table.check().is_err(), "3 waits for nothing");
        assert!(table.lock(6, &op(6, SHARED, (9, 9)), 0).is_err(), "it overtakes 3");
        assert_eq!(granted(&mut table, &[4]), 0);
        assert_eq!(granted(&mut table, &[3]), 1);
        table.check().unwrap();
    }

    #[test]
    fn only_a_waiting_request_is_taken_back() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        let back = UnlockOp { request: 2, ..free(1, 2) };
        let late = Errno::EALREADY.get();
        table.lock(1, &op(1, EXCLUSIVE, (0, 0)), 0).unwrap();
        table.lock(2, &op(2, EXCLUSIVE, (0, 0)), wait).unwrap();
        assert!(table.unlock(2, &back, late).is_err());
        table.unlock(1, &free(1, 1), 0).unwrap();
        assert_eq!(granted(&mut table, &[2]), 1);
        assert!(table.unlock(2, &back, 0).is_err());
        table.unlock(2, &back, late).unwrap();
    }

    #[test]
    fn new_requests_wait_only_for_locks() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        table.lock(1, &op(1, SHARED, (0, 9)), 0).unwrap();
        table.lock(2, &op(2, EXCLUSIVE, (0, 9)), wait).unwrap();
        for refusal in [Errno::EAGAIN, Errno::EDEADLK, Errno::EINPROGRESS] {
            assert!(table.lock(3, &op(3, SHARED, (0, 9)), refusal.get()).is_err());
        }
        table.lock(3, &op(3, SHARED, (0, 9)), 0).unwrap();
    }

    #[test]
    fn only_a_circle_is_a_deadlock() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        let circle = Errno::EDEADLK.get();
        table.lock(1, &op(1, SHARED, (0, 0)), 0).unwrap();
        table.lock(2, &op(2, SHARED, (0, 0)), 0).unwrap();
        assert!(table.lock(1, &op(1, EXCLUSIVE, (0, 0)), circle).is_err());
        table.lock(1, &op(1, EXCLUSIVE, (0, 0)), wait).unwrap();
        assert!(table.lock(2, &op(2, EXCLUSIVE, (0, 0)), wait).is_err());
        table.lock(2, &op(2, EXCLUSIVE, (0, 0)), circle).unwrap();
    }

    #[test]
    fn a_process_with_two_owners_waits_for_itself() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        let by_fcntl = |owner: u64| {
            let LockOp { lock, request } = op(owner, EXCLUSIVE, (0, 0));
            LockOp { lock: lock.map(|lock| Lock { owner: owner + 10, ..lock }), request }
        };
        table.lock(1, &op(1, SHARED, (0, 0)), 0).unwrap();
        table.lock(2, &op(2, SHARED, (0, 0)), 0).unwrap();
        table.lock(1, &by_fcntl(1), wait).unwrap();
        assert!(table.lock(2, &by_fcntl(2), wait).is_err());
        table.lock(2, &by_fcntl(2), Errno::EDEADLK.get()).unwrap();
    }

    #[test]
    fn the_locks_of_an_ended_session_do_not_count() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        table.lock(1, &op(1, EXCLUSIVE, (0, 0)), 0).unwrap();
        table.lock(2, &op(2, SHARED, (0, 0)), wait).unwrap();
        table.end(1);
        table.check().unwrap();
        table.lock(3, &op(3, SHARED, (0, 0)), 0).unwrap();
        table.forget(1);
        assert!(table.check().is_err());
        assert_eq!(granted(&mut table, &[2]), 1);
    }

    #[test]
    fn the_requests_of_an_ended_session_may_close_a_circle() {
        let mut table = Table::default();
        let wait = Errno::EINPROGRESS.get();
        table.lock(1, &op(1, SHARED, (0, 0)), 0).unwrap();
        table.lock(2, &op(2, SHARED, (0, 0)), 0).unwrap();
        table.lock(1, &op(1, EXCLUSIVE, (0, 0)), wait).unwrap();
        table.end(1);
        table.lock(2, &op(2, EXCLUSIVE, (0, 0)), Errno::EDEADLK.get()).unwrap();
        table.lock(2, &op(2, EXCLUSIVE, (0, 0)), wait).unwrap();
    }
}
