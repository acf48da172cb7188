//! Compares the locks of one file with a model that knows single bytes instead of ranges.

use crate::locks::claims::{Claim, FileLocks};
use mooseng_core::ids::SessionId;
use mooseng_core::pb::{Lock, LockKind, LockRow};
use mooseng_core::seam::testing::Dice;
use std::collections::BTreeMap;

/// Bytes of the file.
const BYTES: usize = 6;
/// Session, owner, handle and process of each program. The first two are one process that calls
/// flock(2) and fcntl(2) on one descriptor. The third inherited this descriptor.
const PROGRAMS: [(u64, u64, u64, u32); 5] =
    [(1, 1, 1, 9), (1, 2, 1, 9), (1, 3, 1, 8), (2, 1, 1, 9), (2, 4, 3, 0)];

fn same(one: usize, two: usize) -> bool {
    one == two || one + two == 1
}

/// What a program wants to lock.
#[derive(Clone, Copy, Debug)]
struct Wish {
    who: usize,
    exclusive: bool,
    start: usize,
    last: usize,
    request: u64,
}

impl Wish {
    fn claim(&self) -> Claim {
        let (session, owner, handle, pid) = PROGRAMS[self.who];
        let kind = if self.exclusive { LockKind::Exclusive } else { LockKind::Shared };
        let start = self.start as u64;
        let last = self.last as u64;
        let lock = Lock { inode: 7, owner, handle, pid, kind: kind.into(), start, last, family: 0 };
        let session = SessionId(session);
        Claim { number: 0, session, request: self.request, waits: false, lock }
    }
}

/// The locking rules without ranges: each program has at most one lock on each byte.
#[derive(Default)]
struct Model {
    /// For each program and byte: whether the lock there is exclusive.
    held: [[Option<bool>; BYTES]; PROGRAMS.len()],
    queue: Vec<Wish>,
}

impl Model {
    /// Whether another program has a lock in the way of this one.
    fn is_taken(&self, wish: &Wish) -> bool {
        let mut others = (0..PROGRAMS.len()).filter(|who| !same(*who, wish.who));
        others.any(|who| {
            let mut locks = self.held[who][wish.start..=wish.last].iter().flatten();
            locks.any(|exclusive| *exclusive || wish.exclusive)
        })
    }

    fn set(&mut self, who: usize, (start, last): (usize, usize), to: Option<bool>) {
        self.held[who][start..=last].fill(to);
    }

    /// Grants the first request that is not blocked, until there is none. Returns the granted
    /// requests.
    fn settle(&mut self) -> Vec<u64> {
        let mut granted = Vec::new();
        while let Some(at) = self.queue.iter().position(|wish| !self.is_taken(wish)) {
            let wish = self.queue.remove(at);
            self.set(wish.who, (wish.start, wish.last), Some(wish.exclusive));
            granted.push(wish.request);
        }
        granted
    }
}

/// The rows of one file.
#[derive(Default)]
struct Rows {
    rows: BTreeMap<u64, LockRow>,
    last_number: u64,
}

impl Rows {
    fn read(&self) -> FileLocks {
        let mut file = FileLocks::default();
        self.rows.iter().for_each(|(number, row)| file.add(Claim::from_row(*number, row)));
        file
    }

    fn write(&mut self, file: &FileLocks) {
        file.gone.iter().for_each(|old| _ = self.rows.remove(&old.number));
        for new in file.all().filter(|claim| claim.number == 0) {
            self.last_number += 1;
            self.rows.insert(self.last_number, new.row());
        }
    }

    /// Compares the locks on each byte, and the queue, with the model.
    fn compare(&self, model: &Model) {
        let file = self.read();
        for (who, bytes) in model.held.iter().enumerate() {
            let owner =
                Wish { who, exclusive: true, start: 0, last: 0, request: 0 }.claim().owner();
            for (at, expected) in bytes.iter().enumerate() {
                let here = |claim: &&Claim| {
                    let range = claim.lock.start..=claim.lock.last;
                    claim.owner() == owner && range.contains(&(at as u64))
                };
                let found = file.held.iter().filter(here);
                let found: Vec<bool> =
                    found.map(|claim| claim.lock.kind() == LockKind::Exclusive).collect();
                assert_eq!(found, Vec::from_iter(*expected), "program {who}, byte {at}");
            }
        }
        let waiting: Vec<u64> = file.waiting.iter().map(|claim| claim.request).collect();
        assert_eq!(waiting, Vec::from_iter(model.queue.iter().map(|wish| wish.request)));
    }
}

/// Carries out one random operation on the rows and on the model. Returns how many waiting requests
/// were granted.
fn step(rows: &mut Rows, model: &mut Model, random: &mut Dice, request: u64) -> usize {
    let who = random.below(PROGRAMS.len());
    let start = random.below(BYTES);
    let last = start + random.below(BYTES - start);
    let mut file = rows.read();
    match random.below(8) {
        0..=3 => {
            let exclusive = random.below(2) == 0;
            let wish = Wish { who, exclusive, start, last, request };
            let claim = wish.claim();
            let waits = file.in_the_way(&claim).next().is_some();
            assert_eq!(waits, model.is_taken(&wish), "{wish:?}");
            if waits {
                file.add(Claim { waits, ..claim });
                model.queue.push(wish);
            } else {
                file.take(claim);
                model.set(who, (start, last), Some(exclusive));
            }
        }
        4 if !model.queue.is_empty() => {
            let back = model.queue.remove(random.below(model.queue.len()));
            file.remove(|claim| claim.waits && claim.request == back.request);
        }
        5 if random.below(8) == 0 => {
            let session = PROGRAMS[who].0;
            file.remove(|claim| claim.session == SessionId(session));
            let ends = |who: usize| PROGRAMS[who].0 == session;
            model.queue.retain(|wish| !ends(wish.who));
            let ended = (0..PROGRAMS.len()).filter(|who| ends(*who));
            ended.for_each(|who| model.set(who, (0, BYTES - 1), None));
        }
        _ => {
            let owner = Wish { who, exclusive: true, start, last, request }.claim().owner();
            file.cut((start as u64, last as u64), |held| held.owner() == owner);
            model.set(who, (start, last), None);
        }
    }
    let granted: Vec<u64> = file.settle().iter().map(|claim| claim.request).collect();
    assert_eq!(granted, model.settle());
    rows.write(&file);
    granted.len()
}

#[test]
fn ranges_agree_with_a_model_of_single_bytes() {
    let mut granted = 0;
    for seed in 0..300 {
        let mut rows = Rows::default();
        let mut model = Model::default();
        let mut random = Dice(seed);
        for request in 1..=60 {
            granted += step(&mut rows, &mut model, &mut random, request);
            rows.compare(&model);
        }
    }
    assert!(granted > 300, "only {granted} requests have waited and got their lock");
}

#[test]
fn a_lock_up_to_the_end_is_split_and_joined() {
    let whole = Wish { who: 0, exclusive: true, start: 0, last: 0, request: 0 }.claim();
    let whole = Claim { lock: Lock { last: u64::MAX, ..whole.lock }, ..whole };
    let ranges = |file: &FileLocks| {
        let all = file.held.iter().map(|held| (held.lock.start, held.lock.last));
        all.collect::<Vec<_>>()
    };
    let mut file = FileLocks::default();
    file.take(whole);
    file.cut((10, 19), |_| true);
    assert_eq!(ranges(&file), [(0, 9), (20, u64::MAX)]);
    file.cut((0, 0), |_| true);
    file.cut((u64::MAX, u64::MAX), |_| true);
    assert_eq!(ranges(&file), [(1, 9), (20, u64::MAX - 1)]);
    let gap = Lock { start: 10, last: 19, ..whole.lock };
    file.take(Claim { lock: gap, ..whole });
    assert_eq!(ranges(&file), [(1, u64::MAX - 1)]);
}
