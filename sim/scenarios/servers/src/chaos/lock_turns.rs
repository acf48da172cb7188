//! Processes on two mounts take turns with random calls on a new file: they lock its first three
//! bytes, wait until a signal comes, write, sync, and close their descriptor or a copy. Only one
//! call is under way at a time, so a small model knows each result. In half of the runs write-backs
//! fail. Once a mount stands still for some seconds while no program wants its locks.
//!
//! Checked (O15): a lock is granted exactly if the model has no conflicting one; a mount keeps its
//! session. Not checked: calls at the same time, failing machines, and the content of files
//! (`locks`).

use futures_util::future::join_all;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_core::pb::LockKind::{self, Exclusive, Shared};
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::kernel::{Fd, FileLock, Kernel, LockCall, O_CREAT, O_RDWR, Process};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::World;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

pub const SCENARIO: Scenario = Scenario {
    name: "lock_turns",
    about: "processes on two mounts lock a new file in turns, and a model knows each result",
    seeds: 8,
    limit: Duration::from_secs(900),
    must_count: &[GRANTED, REFUSED, FAILED, PAUSED],
    run: |seed| Box::pin(run(seed)),
};

const GRANTED: &str = "O15 grants foreseen";
const REFUSED: &str = "O15 refusals foreseen";
const FAILED: &str = "closes that failed and unlocked";
const PAUSED: &str = "fault: mount with locks stopped";

/// Turns of a run, and turns on each file.
const TURNS: u64 = 600;
const TURNS_PER_FILE: u64 = 60;
/// The bytes that processes lock. One more is locked only while a mount stands still.
const BYTES: u64 = 3;
/// The model keeps a lock of flock(2) at this place, because it excludes no lock of fcntl(2).
const FLOCK: u64 = u64::MAX;
/// A signal ends each wait for a lock after this time.
const PATIENCE: Duration = Duration::from_millis(60);
/// A call ends within this time after a signal.
const ANSWERED: Duration = Duration::from_secs(10);

/// A process: the number of its machine, and its number there.
type Who = (u32, u32);

/// The locks of the current file. The process that has locked the model has its turn.
#[derive(Default)]
struct Model {
    turns: u64,
    locks: BTreeMap<(Who, u64), LockKind>,
    has_paused: bool,
}

impl Model {
    fn conflicts(&self, who: Who, places: &RangeInclusive<u64>, kind: LockKind) -> bool {
        self.locks.iter().any(|((owner, place), held)| {
            *owner != who && places.contains(place) && [*held, kind].contains(&Exclusive)
        })
    }

    fn set(&mut self, who: Who, places: RangeInclusive<u64>, kind: Option<LockKind>) {
        self.locks.retain(|(owner, place), _| *owner != who || !places.contains(place));
        if let Some(kind) = kind {
            self.locks.extend(places.map(|place| ((who, place), kind)));
        }
    }
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).clients(2).chunkservers(2).clocks_off_ms(1_000).prepare();
    let write_backs_fail = Rng::new(seed).fork("lock turns").chance(1, 2);
    if write_backs_fail {
        plan::choose_point("client: write-back fails", Ratio::one_in(3));
    }
    day.form().await;
    masters_know_rules(&day).await;
    let model = Arc::new(Mutex::new(Model::default()));
    let programs = [1, 2].map(|number| {
        let model = model.clone();
        day.program(number, move |machine| mount(machine, number, model.clone(), write_backs_fail))
    });
    for program in programs {
        program.ends(Duration::from_secs(600), "the turns do not end").await;
    }
    day.world.heal().await;
    day.cluster.converge(&day.world).await;
    day.cluster.check_tables(&day.world);
}

async fn mount(
    mut machine: Machine,
    number: u32,
    model: Arc<Mutex<Model>>,
    write_backs_fail: bool,
) -> Arc<Client> {
    let limits = Limits { inodes_held_max: 1_000, ..(*machine.config.limits).clone() };
    machine.config.limits = Arc::new(limits);
    let client = machine.mount().await;
    let rng = machine.rng(&format!("lock turns {number}"));
    client.set_sync_close(false);
    let kernel = Kernel::new(client.clone(), machine.config.limits.attr_ttl, rng.fork("kernel"));
    let players = (0..2).map(|nth| Player {
        who: (number, nth),
        world: machine.world(),
        client: client.clone(),
        kernel: kernel.clone(),
        process: kernel.process(),
        open: None,
        write_backs_fail,
        rng: rng.fork(&nth.to_string()),
    });
    join_all(players.map(|player| player.run(&model))).await;
    client
}

struct Player {
    who: Who,
    world: Arc<World>,
    client: Arc<Client>,
    kernel: Arc<Kernel>,
    process: Process,
    /// The number of the open file, and its descriptor.
    open: Option<(u64, Fd)>,
    write_backs_fail: bool,
    rng: Rng,
}

impl Player {
    async fn run(mut self, model: &Mutex<Model>) {
        loop {
            sleep(Duration::from_millis(self.rng.below(20))).await;
            let mut model = model.lock().await;
            if self.client.stats().sessions_lost > 0 {
                violation(
                    Oracle::Locks,
                    format!("c{} has lost its session without a cause", self.who.0),
                );
            }
            if model.turns == TURNS {
                return self.process.exit().await;
            }
            if model.turns.is_multiple_of(TURNS_PER_FILE) {
                model.locks.clear();
            }
            let file = model.turns / TURNS_PER_FILE;
            // One mount has the first half of the file's turns for itself, so that it holds the
            // file.
            let is_alone = model.turns % TURNS_PER_FILE < TURNS_PER_FILE / 2;
            if !is_alone || file % 2 + 1 == u64::from(self.who.0) {
                model.turns += 1;
                let fd = self.opens(file).await;
                self.step(fd, &mut model, is_alone).await;
            }
        }
    }

    async fn opens(&mut self, file: u64) -> Fd {
        if let Some((_, fd)) = self.open.filter(|(open, _)| *open == file) {
            return fd;
        }
        std::mem::replace(&mut self.process, self.kernel.process()).exit().await;
        let fd = calm(self.process.open(&format!("f{file}"), O_RDWR | O_CREAT).await);
        self.open.insert((file, fd)).1
    }

    async fn step(&mut self, fd: Fd, model: &mut Model, is_alone: bool) {
        let kind = *self.rng.pick(&[None, Some(Shared), Some(Exclusive)]);
        match self.rng.below(16) {
            0..5 => {
                let start = self.rng.below(BYTES);
                let last = self.rng.range(start, BYTES);
                let last = if self.rng.chance(1, 2) { start } else { last };
                self.locks(fd, start..=last, kind, model).await;
            }
            5..10 => self.locks(fd, FLOCK..=FLOCK, kind, model).await,
            10..12 => {
                let data = vec![1; *self.rng.pick(&[100, 3_000])];
                calm(self.process.pwrite(fd, 0, &data).await);
            }
            12 => while self.has_failed(self.process.fsync(fd).await) {},
            13 if !is_alone && !model.has_paused => self.stops_other_mount(fd, model).await,
            14 if self.rng.chance(1, 2) => self.closes(fd, model).await,
            _ => self.closes_copy(fd, model).await,
        }
    }

    /// O7: whether the call reports a failed write-back. No other error is allowed.
    fn has_failed(&self, outcome: Result<(), Errno>) -> bool {
        let has_failed = self.write_backs_fail && outcome == Err(Errno::EIO);
        if !has_failed {
            calm(outcome);
        }
        has_failed
    }

    /// Locks or unlocks, and compares the result with the model. A call that reports a failed
    /// write-back changes no lock.
    async fn locks(
        &mut self,
        fd: Fd,
        places: RangeInclusive<u64>,
        kind: Option<LockKind>,
        model: &mut Model,
    ) {
        let who = self.who;
        let waits = self.rng.chance(1, 2);
        let lock = match (*places.start(), *places.end()) {
            (FLOCK, _) => FileLock { call: LockCall::FlockApart, kind, start: 0, last: u64::MAX },
            (start, last) => FileLock { call: LockCall::Process, kind, start, last },
        };
        let conflicts = kind.is_some_and(|kind| model.conflicts(who, &places, kind));
        match (self.calls(fd, lock, waits, conflicts).await, conflicts, waits) {
            (Ok(()), false, _) => {
                model.set(who, places, kind);
                stats::count(GRANTED);
            }
            (Err(Errno::EAGAIN), true, false) | (Err(Errno::EINTR), true, true) => {
                // flock(2) gives up a shared lock that it cannot make exclusive at once.
                if lock.call == LockCall::FlockApart {
                    model.set(who, places, None);
                }
                stats::count(REFUSED);
            }
            (Err(Errno::EIO), ..) if self.write_backs_fail => {}
            (outcome, ..) => {
                let what = format!("{lock:?} of {who:?} ends in {outcome:?}");
                violation(Oracle::Locks, format!("{what}; the locks are {:?}", model.locks));
            }
        }
    }

    /// Makes the call. A signal ends it if it has to wait for a lock.
    async fn calls(
        &self,
        fd: Fd,
        lock: FileLock,
        waits: bool,
        conflicts: bool,
    ) -> Result<(), Errno> {
        let mut call = pin!(self.process.lock(fd, lock, waits));
        let patience = if conflicts { PATIENCE } else { ANSWERED };
        if let Ok(outcome) = timeout(patience, call.as_mut()).await {
            return outcome;
        }
        self.kernel.signal(self.process.pid());
        let outcome = timeout(ANSWERED, call).await;
        outcome.unwrap_or_else(|_| stuck(Oracle::Locks, format!("a signal does not end {lock:?}")))
    }

    /// Closes a copy of the descriptor. That ends the process's locks of fcntl(2), unless the
    /// written bytes cannot be committed.
    async fn closes_copy(&mut self, fd: Fd, model: &mut Model) {
        loop {
            let was_clean = self.client.stats().dirty_bytes == 0;
            let copy = calm(self.process.dup(fd));
            let closed = self.process.close(copy).await;
            let has_failed = self.has_failed(closed);
            if was_clean || !has_failed {
                stats::add(FAILED, has_failed.into());
                return model.set(self.who, 0..=BYTES, None);
            }
        }
    }

    /// Closes the only descriptor, which also ends the lock of flock(2).
    async fn closes(&mut self, fd: Fd, model: &mut Model) {
        // A flock stays until its file is written back, for which other mounts wait only a moment
        // (invariant F7).
        if !self.write_backs_fail && model.turns % TURNS_PER_FILE < TURNS_PER_FILE / 2 {
            calm(self.process.close(fd).await);
            self.open = None;
            model.set(self.who, 0..=FLOCK, None);
        }
    }

    /// Stops the other mount for longer than the masters wait for a lock that programs want
    /// (invariant G3). Meanwhile this process locks a byte that is free.
    async fn stops_other_mount(&mut self, fd: Fd, model: &mut Model) {
        let has_locks = model.locks.keys().any(|(owner, _)| owner.0 != self.who.0);
        if !has_locks || !plan::strikes(FaultClass::ClientFrozen) {
            return;
        }
        model.has_paused = true;
        stats::count(PAUSED);
        let other = format!("c{}", 3 - self.who.0);
        // If the other mount holds the file, it gives the file back for this call.
        self.locks(fd, BYTES..=BYTES, Some(Exclusive), model).await;
        self.world.pause(&other);
        let world = self.world.clone();
        let pause = async {
            sleep(world.limits().holder_silence_max() + Duration::from_secs(1)).await;
            world.resume(&other);
        };
        let meanwhile = async {
            for _ in 0..5 {
                sleep(Duration::from_millis(900)).await;
                self.locks(fd, BYTES..=BYTES, Some(Exclusive), model).await;
            }
        };
        tokio::join!(pause, meanwhile);
    }
}
