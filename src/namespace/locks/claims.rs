//! The locks of one file and the requests that wait for them (invariants F1 and F2). Nothing here
//! reads a table.

use mooseng_core::ids::SessionId;
use mooseng_core::pb::{Lock, LockRow};
use mooseng_core::posix::locks::{compete, same_program};

/// The owner of a lock. The mount's kernel assigns `number` to a process or to an open file
/// description.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub session: SessionId,
    pub number: u64,
}

/// A lock, or a request that waits for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The number of its row; 0 if the row is still to be written.
    pub number: u64,
    pub session: SessionId,
    /// The client's number of the request; 0 for a lock, and if the client does not wait.
    pub request: u64,
    pub waits: bool,
    pub lock: Lock,
}

impl Claim {
    pub fn from_row(number: u64, row: &LockRow) -> Claim {
        Claim {
            number,
            session: SessionId(row.session),
            request: row.request,
            waits: row.waits,
            lock: row.lock.unwrap_or_default(),
        }
    }

    pub fn row(&self) -> LockRow {
        LockRow {
            lock: Some(self.lock),
            session: self.session.get(),
            request: self.request,
            waits: self.waits,
        }
    }

    pub fn owner(&self) -> Owner {
        Owner { session: self.session, number: self.lock.owner }
    }

    /// Whether this is the session's request with this number.
    pub fn is_request(&self, session: SessionId, request: u64) -> bool {
        request > 0 && self.session == session && self.request == request
    }

    /// Whether both belong to one program.
    pub fn same_program(&self, other: &Claim) -> bool {
        self.session == other.session && same_program(&self.lock, &other.lock)
    }

    /// Whether the two claims exclude each other.
    pub fn conflicts(&self, other: &Claim) -> bool {
        !self.same_program(other) && compete(&self.lock, &other.lock)
    }

    /// Whether the two locks can be merged: they differ only in their ranges, which overlap or are
    /// adjacent.
    fn joins(&self, other: &Claim) -> bool {
        let but_range = |claim: &Claim| Lock { start: 0, last: 0, ..claim.lock };
        self.session == other.session
            && but_range(self) == but_range(other)
            && self.lock.start <= other.lock.last.saturating_add(1)
            && other.lock.start <= self.lock.last.saturating_add(1)
    }
}

/// All claims to one file, with the changes that are still to be written to the table.
#[derive(Clone, Debug, Default)]
pub struct FileLocks {
    /// Locks that programs have.
    pub held: Vec<Claim>,
    /// Requests, in the order in which they came.
    pub waiting: Vec<Claim>,
    /// Claims whose rows are to be deleted.
    pub gone: Vec<Claim>,
}

impl FileLocks {
    pub fn add(&mut self, claim: Claim) {
        let list = if claim.waits { &mut self.waiting } else { &mut self.held };
        list.push(claim);
    }

    pub fn all(&self) -> impl Iterator<Item = &Claim> {
        self.held.iter().chain(&self.waiting)
    }

    /// Number of locks and requests.
    pub fn count(&self) -> usize {
        self.held.len() + self.waiting.len()
    }

    /// The locks that a request has to wait for.
    pub fn in_the_way(&self, request: &Claim) -> impl Iterator<Item = &Claim> {
        self.held.iter().filter(move |held| held.conflicts(request))
    }

    /// Adds a lock. It replaces its owner's locks within its range, and is merged with adjacent
    /// locks that match it.
    pub fn take(&mut self, mut new: Claim) {
        // A merged lock can come from several requests, so a lock keeps no request number.
        new.request = 0;
        let joined: Vec<Claim> = self.held.extract_if(.., |held| held.joins(&new)).collect();
        for old in joined {
            new.lock.start = new.lock.start.min(old.lock.start);
            new.lock.last = new.lock.last.max(old.lock.last);
            self.gone.push(old);
        }
        self.cut((new.lock.start, new.lock.last), |held| held.owner() == new.owner());
        self.held.push(new);
    }

    /// Unlocks the bytes from `start` to `last` in the locks that `whose` selects.
    pub fn cut(&mut self, (start, last): (u64, u64), whose: impl Fn(&Claim) -> bool) {
        let hit =
            |held: &mut Claim| held.lock.start <= last && start <= held.lock.last && whose(held);
        let cut: Vec<Claim> = self.held.extract_if(.., hit).collect();
        for old in cut {
            let lock = old.lock;
            let mut rest = Claim { number: 0, ..old };
            if lock.start < start {
                rest.lock = Lock { last: start - 1, ..lock };
                self.held.push(rest);
            }
            if lock.last > last {
                rest.lock = Lock { start: last + 1, ..lock };
                self.held.push(rest);
            }
            self.gone.push(old);
        }
    }

    /// Removes the locks and requests that `whose` selects.
    pub fn remove(&mut self, whose: impl Fn(&Claim) -> bool) {
        self.gone.extend(self.held.extract_if(.., |claim| whose(claim)));
        self.gone.extend(self.waiting.extract_if(.., |claim| whose(claim)));
    }

    /// Grants the waiting requests that no lock blocks any more, in the order of their arrival.
    /// Returns these requests.
    pub fn settle(&mut self) -> Vec<Claim> {
        let mut granted = Vec::new();
        let mut at = 0;
        while let Some(&request) = self.waiting.get(at) {
            if self.in_the_way(&request).next().is_some() {
                at += 1;
                continue;
            }
            self.gone.push(self.waiting.remove(at));
            let gone = self.gone.len();
            self.take(Claim { number: 0, waits: false, ..request });
            granted.push(request);
            if self.gone.len() > gone {
                // The grant may have downgraded an exclusive lock to a shared one, which can
                // unblock earlier requests.
                at = 0;
            }
        }
        granted
    }
}
