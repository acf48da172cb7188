//! A program that locks parts of the files, and reads and increases the numbers there.

use super::numbers::{DISTANCE, FILES, NUMBERS, path};
use super::{Mount, OVER, SIGNAL_HEARD};
use mooseng_core::errno::Errno;
use mooseng_core::pb::{Lock, LockKind};
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::kernel::{Fd, FileLock, LockCall, O_RDONLY, O_RDWR, Process};
use mooseng_sim_world::oracles::locks::{Hold, InUse};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// A call has failed because the mount has lost its session. The program starts anew.
pub struct Lost;

/// An open file of the program.
#[derive(Clone, Copy)]
struct Open {
    fd: Fd,
    file: usize,
    inode: u64,
    /// The descriptor is open for writing too.
    writes: bool,
}

/// A critical section: a lock that the program holds, and the numbers that it uses under that lock.
pub struct Section {
    open: Open,
    lock: FileLock,
    pub hold: Hold,
    /// `None` from the moment when the program begins to unlock.
    in_use: Option<InUse>,
    /// The numbers in the locked range.
    numbers: Range<u64>,
    /// The numbers that the program has written in this section.
    written: BTreeMap<u64, u64>,
    /// Sessions that the mount had lost when the program got the lock.
    sessions_lost: u64,
}

pub struct Program {
    mount: Arc<Mount>,
    process: Process,
    files: [Option<Open>; FILES],
    /// Sessions that the mount had lost when the process began.
    sessions_lost: u64,
    /// Whether signals interrupt some of its waits.
    gets_signals: bool,
    rng: Rng,
}

impl Program {
    pub fn new(mount: &Arc<Mount>, rng: Rng) -> Program {
        let process = mount.kernel.process();
        let files = [None; FILES];
        let sessions_lost = mount.kernel.stats().sessions_lost;
        let mount = mount.clone();
        Program { mount, process, files, sessions_lost, gets_signals: false, rng }
    }

    /// Locks files again and again until the scenario is over.
    pub async fn run(mut self) {
        self.gets_signals = true;
        while !self.mount.steps.is_reached(OVER) {
            if let Err(Lost) = self.round().await {
                self.start_anew().await;
            }
            let pause = if self.rng.chance(1, 10) { 1_500 } else { 80 };
            self.sleep(pause).await;
        }
        self.process.exit().await;
    }

    async fn sleep(&mut self, most_ms: u64) {
        let ms = self.rng.below(most_ms);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    /// Ends the process, which closes its files, and starts another one.
    pub async fn start_anew(&mut self) {
        let next = self.mount.kernel.process();
        std::mem::replace(&mut self.process, next).exit().await;
        self.files = [None; FILES];
        self.sessions_lost = self.mount.kernel.stats().sessions_lost;
    }

    async fn round(&mut self) -> Result<(), Lost> {
        let own = self.mount.own_file();
        let file = own.filter(|_| self.rng.chance(7, 8)).unwrap_or_else(|| self.rng.index(FILES));
        let open = self.open(file).await?;
        if own.is_some_and(|own| own != file) {
            // Meanwhile the other mount may get the lease again, because an open file is not pinned
            // at once.
            self.sleep(250).await;
        }
        self.uses(open).await?;
        // A mount does not get the lease of a file that stays open on another one.
        for file in (0..FILES).filter(|file| own.is_some_and(|own| own != *file)) {
            if let Some(open) = self.files[file].take() {
                let closed = self.process.close(open.fd).await;
                self.judge("close", closed)?;
            }
        }
        Ok(())
    }

    async fn uses(&mut self, open: Open) -> Result<(), Lost> {
        let lock = self.draw(open);
        if self.rng.chance(1, 8) {
            self.looks(open, lock).await?;
        }
        let waits = self.rng.chance(3, 4);
        if waits && lock.call != LockCall::Process && self.rng.chance(1, 6) {
            let entered = self.enters_with_child(open, lock).await?;
            let Some(mut section) = entered else { return Ok(()) };
            self.works(&mut section).await?;
            return self.leaves(section).await;
        }
        let Some(mut section) = self.enter(open, lock, waits).await? else { return Ok(()) };
        self.works(&mut section).await?;
        self.varies(&mut section).await?;
        self.leaves(section).await
    }

    /// O7: locks each file as a whole, which must succeed soon, and reads its numbers.
    pub async fn reads_all(mut self) {
        let call = LockCall::Flock;
        let kind = Some(LockKind::Exclusive);
        let whole = FileLock { call, kind, start: 0, last: u64::MAX };
        for file in 0..FILES {
            if let Err(Lost) = self.reads_whole(file, whole).await {
                let path = path(file);
                violation(
                    Oracle::Availability,
                    format!("{path} cannot be read, although no fault strikes"),
                );
            }
        }
        self.process.exit().await;
    }

    async fn reads_whole(&mut self, file: usize, lock: FileLock) -> Result<(), Lost> {
        let open = self.open(file).await?;
        let section = self.enter(open, lock, true).await?.ok_or(Lost)?;
        self.reads(&section).await
    }

    // ---- calls ----

    /// O7: checks the result of a call. It may fail only if the mount has lost its session since
    /// the process began, or to report an earlier loss.
    fn judge<T>(&self, what: &str, outcome: Result<T, Errno>) -> Result<T, Lost> {
        match outcome {
            Ok(value) => Ok(value),
            Err(Errno::EIO) if self.mount.kernel.stats().sessions_lost > self.sessions_lost => {
                stats::count("calls that failed after the end of their session");
                Err(Lost)
            }
            Err(Errno::EIO) if ["close", "fsync"].contains(&what) && self.mount.reports_loss() => {
                Err(Lost)
            }
            Err(errno) => {
                let host = &self.mount.host;
                let what = format!("{host}: {what} ends in {errno:?}, which no fault explains");
                violation(Oracle::Availability, what)
            }
        }
    }

    /// Opens a file, unless it is still open from an earlier round.
    async fn open(&mut self, file: usize) -> Result<Open, Lost> {
        if let Some(open) = self.files[file].take_if(|_| self.rng.chance(1, 3)) {
            let closed = self.process.close(open.fd).await;
            self.judge("close", closed)?;
        }
        if let Some(open) = self.files[file] {
            return Ok(open);
        }
        let writes = self.rng.chance(5, 6);
        self.open_so(file, writes).await
    }

    async fn open_so(&mut self, file: usize, writes: bool) -> Result<Open, Lost> {
        let flags = if writes { O_RDWR } else { O_RDONLY };
        let opened = self.process.open(&path(file), flags).await;
        let fd = self.judge("open", opened)?;
        let found = self.process.fstat(fd).await;
        let inode = self.judge("fstat", found)?.inode;
        Ok(*self.files[file].insert(Open { fd, file, inode, writes }))
    }

    /// A lock on some or all numbers of a file.
    fn draw(&mut self, open: Open) -> FileLock {
        use LockCall::{Description, Flock, Process};
        let rng = &mut self.rng;
        let call = *rng.pick(&[Flock, Description, Process, Process]);
        let exclusive = open.writes && rng.chance(2, 3);
        let kind = Some(if exclusive { LockKind::Exclusive } else { LockKind::Shared });
        let first = rng.below(NUMBERS);
        let end = rng.range(first + 1, NUMBERS + 1);
        if call == Flock || rng.chance(1, 6) {
            return FileLock { call, kind, start: 0, last: u64::MAX };
        }
        FileLock { call, kind, start: first * DISTANCE, last: end * DISTANCE - 1 }
    }

    /// O15: fcntl(2) with F_GETLK reports only conflicting locks.
    async fn looks(&mut self, open: Open, lock: FileLock) -> Result<(), Lost> {
        let lock = FileLock { call: LockCall::Process, ..lock };
        let found = self.process.test_lock(open.fd, lock).await;
        let Some(found) = self.judge("F_GETLK", found)? else { return Ok(()) };
        let exclusive = [Some(found.kind), lock.kind].contains(&Some(LockKind::Exclusive));
        if !exclusive || found.start > lock.last || lock.start > found.last {
            let range = found.start..=found.last;
            let kind = found.kind;
            violation(
                Oracle::Locks,
                format!("{kind:?} of {range:?} is said to be in the way of {lock:?}"),
            );
        }
        stats::count("locks found in the way");
        Ok(())
    }

    /// Asks for a lock. `None` if the call is refused or interrupted, or if the session has ended
    /// meanwhile.
    async fn lock(
        &mut self,
        open: Open,
        lock: FileLock,
        waits: bool,
    ) -> Result<Option<Hold>, Lost> {
        let owner = self.process.lock_owner(open.fd, lock.call);
        let owner = self.judge("lock", owner)?;
        let kind = lock.kind.unwrap_or_default().into();
        let inode = open.inode;
        let start = lock.start;
        let last = lock.last;
        let pid = self.process.pid();
        let wanted = Lock { inode, owner, pid, kind, start, last, ..Lock::default() };
        let mount = self.mount.clone();
        mount.shared.locks.asks(&mount.host, &wanted);
        let ended = mount.shared.locks.sessions_ended(&mount.host);
        let (outcome, interrupted) = self.waits_for(open.fd, lock, waits).await;
        mount.shared.locks.answered(&mount.host, &wanted);
        let refusal = match outcome {
            Ok(()) => {
                stats::count("locks taken");
                return Ok(mount.shared.locks.got(&mount.host, wanted, ended));
            }
            Err(Errno::EAGAIN) if !waits => "locks refused",
            Err(Errno::EINTR) if interrupted => "waits for a lock interrupted",
            Err(Errno::EDEADLK) if waits => "deadlocks refused",
            Err(errno) => return self.judge("lock", Err(errno)),
        };
        stats::count(refusal);
        Ok(None)
    }

    /// Calls flock(2) or fcntl(2). Sometimes a signal arrives while the call waits; then the second
    /// value is true.
    async fn waits_for(
        &mut self,
        fd: Fd,
        lock: FileLock,
        waits: bool,
    ) -> (Result<(), Errno>, bool) {
        let signalled = waits && self.gets_signals && self.rng.chance(1, 5);
        let patience = Duration::from_millis(self.rng.range(1, 800));
        let mut call = pin!(self.process.lock(fd, lock, waits));
        if !signalled {
            return (call.await, false);
        }
        if let Ok(outcome) = tokio::time::timeout(patience, call.as_mut()).await {
            return (outcome, false);
        }
        self.mount.kernel.signal(self.process.pid());
        let since_ns = trace::now_ns();
        let outcome = call.await;
        let took = Duration::from_nanos(trace::now_ns() - since_ns);
        if !self.mount.shared.faults.any() && took > SIGNAL_HEARD {
            stuck(Oracle::Locks, format!("a call for a lock ends only {took:?} after a signal"));
        }
        (outcome, true)
    }

    // ---- sections ----

    /// Locks a part of a file.
    async fn enter(
        &mut self,
        open: Open,
        lock: FileLock,
        waits: bool,
    ) -> Result<Option<Section>, Lost> {
        let hold = self.lock(open, lock, waits).await?;
        let numbers = lock.start / DISTANCE..(lock.last / DISTANCE + 1).min(NUMBERS);
        let sessions_lost = self.mount.kernel.stats().sessions_lost;
        let written = BTreeMap::new();
        let in_use = hold.map(|hold| self.mount.shared.locks.uses(hold));
        Ok(hold.map(|hold| Section { open, lock, hold, in_use, numbers, written, sessions_lost }))
    }

    /// Waits for a lock together with a child. Both use one open file description, so they get one
    /// lock. O7: the calls of both return.
    async fn enters_with_child(
        &mut self,
        open: Open,
        lock: FileLock,
    ) -> Result<Option<Section>, Lost> {
        let mut child = Program {
            mount: self.mount.clone(),
            process: self.process.fork(),
            files: [None; FILES],
            sessions_lost: self.sessions_lost,
            gets_signals: false,
            rng: self.rng.fork("child"),
        };
        let (own, other) =
            tokio::join!(self.enter(open, lock, true), child.enter(open, lock, true));
        child.process.exit().await;
        stats::count("locks for which a child waited too");
        // If a signal has interrupted the parent, the child's call may still have locked their
        // shared description.
        Ok(own?.or(other?))
    }

    /// Whether the mount knows that the session which had this lock has ended.
    pub fn knows_of_loss(&self, section: &Section) -> bool {
        self.mount.kernel.stats().sessions_lost > section.sessions_lost
    }

    /// Whether the program still has its lock. O15: only the end of the session takes it away.
    fn has(&self, section: &Section) -> bool {
        let has = self.mount.shared.locks.has(&section.hold);
        if !has && !self.mount.shared.locks.has_ended(section.hold.session) {
            let host = &self.mount.host;
            let hold = section.hold;
            let what = format!("{host}: {hold:?} is gone, and the program did not unlock it");
            violation(Oracle::Locks, what);
        }
        has
    }

    /// Locks the first number of the first file, and increases it.
    pub async fn locks_first_number(&mut self) -> Result<Option<Section>, Lost> {
        let open = self.open_so(0, true).await?;
        let call = LockCall::Process;
        let kind = Some(LockKind::Exclusive);
        let lock = FileLock { call, kind, start: 0, last: DISTANCE - 1 };
        let Some(mut section) = self.enter(open, lock, true).await? else { return Ok(None) };
        self.works(&mut section).await?;
        Ok(Some(section))
    }

    async fn works(&mut self, section: &mut Section) -> Result<(), Lost> {
        self.reads(section).await?;
        if section.lock.kind == Some(LockKind::Exclusive) && section.open.writes {
            self.increases(section).await?;
        }
        let pause = if self.rng.chance(1, 8) { 300 } else { 20 };
        self.sleep(pause).await;
        if self.rng.chance(1, 3) { self.reads(section).await } else { Ok(()) }
    }

    async fn reads(&mut self, section: &Section) -> Result<(), Lost> {
        for nth in section.numbers.clone() {
            self.read(section, nth).await?;
        }
        Ok(())
    }

    async fn read(&mut self, section: &Section, nth: u64) -> Result<u64, Lost> {
        let read = self.process.pread(section.open.fd, nth * DISTANCE, size_of::<u64>()).await;
        let bytes = self.judge("read", read)?;
        let Ok(bytes) = bytes.as_slice().try_into() else {
            violation(Oracle::Durability, format!("a read of 8 bytes returns {bytes:?}"));
        };
        let found = u64::from_le_bytes(bytes);
        if self.has(section) {
            match section.written.get(&nth) {
                None => self.mount.shared.numbers.read((section.open.file, nth), found),
                Some(own) if *own == found => {}
                Some(own) => violation(
                    Oracle::Durability,
                    format!("a program reads {found}, but has written {own}"),
                ),
            }
        }
        Ok(found)
    }

    /// Adds 1 to the numbers that the program has not written yet.
    async fn increases(&mut self, section: &mut Section) -> Result<(), Lost> {
        for nth in section.numbers.clone() {
            if section.written.contains_key(&nth) {
                continue;
            }
            let next = self.read(section, nth).await? + 1;
            self.sleep(8).await;
            let has = self.has(section);
            if has {
                self.mount.shared.numbers.write((section.open.file, nth), next, &section.hold);
                section.written.insert(nth, next);
            }
            self.writes(section, nth, next).await?;
        }
        if self.rng.chance(1, 4) {
            let synced = self.process.fsync(section.open.fd).await;
            self.judge("fsync", synced)?;
        }
        Ok(())
    }

    /// Writes a number. O15: that fails if the mount knows that the session which had the lock has
    /// ended.
    async fn writes(&mut self, section: &Section, nth: u64, value: u64) -> Result<(), Lost> {
        let is_lost = self.knows_of_loss(section);
        let at = nth * DISTANCE;
        let written = self.process.pwrite(section.open.fd, at, &value.to_le_bytes()).await;
        if is_lost && written.is_ok() {
            let host = &self.mount.host;
            let what = format!("{host}: a program writes to a file after it has lost its lock");
            violation(Oracle::Locks, what);
        }
        self.judge("write", written)
    }

    /// O15: the session that had this lock has ended, and the mount is cut off. Even if it held the
    /// file, it must not give the lock again.
    pub async fn locks_again(&mut self, section: &Section) {
        stats::count("locks asked for on a mount that was cut off");
        if self.process.lock(section.open.fd, section.lock, false).await.is_ok() {
            violation(
                Oracle::Locks,
                format!("a program gets {:?} in a session that is over", section.hold),
            );
        }
    }

    /// O15: the mount knows that the session which had this lock has ended. So the descriptor can
    /// only be closed; every other call fails.
    pub async fn is_shut_out(&mut self, section: &Section) {
        let fd = section.open.fd;
        let written = self.process.pwrite(fd, 0, &u64::MAX.to_le_bytes()).await;
        let locked = self.process.lock(fd, section.lock, false).await;
        let synced = self.process.fsync(fd).await;
        for (call, outcome) in [("write", written), ("lock", locked), ("fsync", synced)] {
            if outcome != Err(Errno::EIO) {
                let what =
                    format!("{call} ends in {outcome:?} after the program has lost its lock");
                violation(Oracle::Locks, what);
            }
        }
        stats::count("programs shut out after they had lost their lock");
    }

    // ---- what else may happen under a lock ----

    async fn varies(&mut self, section: &mut Section) -> Result<(), Lost> {
        let exclusive = section.lock.kind == Some(LockKind::Exclusive);
        match (self.rng.below(7), section.lock.call) {
            (0 | 1, _) if exclusive => self.downgrades(section).await,
            (0 | 1, _) if section.open.writes => self.upgrades(section).await,
            (2, LockCall::Process) => self.forks(section).await,
            (2, _) => self.hands_over(section).await,
            (3, LockCall::Process) if self.mount.own_file().is_none() || self.rng.chance(1, 3) => {
                self.locks_another(section).await
            }
            (3, LockCall::Flock) if exclusive && section.open.writes => {
                self.locks_twice(section).await
            }
            _ => Ok(()),
        }
    }

    /// Changes a shared lock to an exclusive one. If that is refused, the program keeps the shared
    /// one.
    async fn upgrades(&mut self, section: &mut Section) -> Result<(), Lost> {
        let lock = FileLock { kind: Some(LockKind::Exclusive), ..section.lock };
        let waits = self.rng.chance(2, 3);
        let Some(hold) = self.lock(section.open, lock, waits).await? else {
            self.has(section);
            return Ok(());
        };
        stats::count("locks upgraded");
        section.lock = lock;
        section.hold = hold;
        section.in_use = Some(self.mount.shared.locks.uses(hold));
        self.works(section).await
    }

    /// Changes an exclusive lock to a shared one. O15: no other lock or request prevents that.
    async fn downgrades(&mut self, section: &mut Section) -> Result<(), Lost> {
        let lock = FileLock { kind: Some(LockKind::Shared), ..section.lock };
        let shared = Lock { kind: LockKind::Shared.into(), ..section.hold.lock };
        section.in_use = Some(self.mount.shared.locks.uses(Hold { lock: shared, ..section.hold }));
        match self.lock(section.open, lock, false).await? {
            Some(hold) => (section.lock, section.hold) = (lock, hold),
            None if self.has(section) => {
                violation(Oracle::Locks, format!("{lock:?} is refused to its owner"))
            }
            None => return Ok(()),
        }
        stats::count("locks downgraded");
        self.works(section).await
    }

    /// Forks. O15: the child does not have the lock of its parent, and the parent keeps it when the
    /// child ends.
    async fn forks(&mut self, section: &mut Section) -> Result<(), Lost> {
        let child = self.process.fork();
        if section.open.writes {
            let lock = FileLock { kind: Some(LockKind::Exclusive), ..section.lock };
            if child.lock(section.open.fd, lock, false).await.is_ok() && self.has(section) {
                let what = format!("a child gets {lock:?}, although its parent has the lock");
                violation(Oracle::Locks, what);
            }
        }
        child.exit().await;
        self.has(section);
        stats::count("children without the lock of their parent");
        Ok(())
    }

    /// Forks, and the parent ends. The child shares the open file description, and so has its lock.
    async fn hands_over(&mut self, section: &mut Section) -> Result<(), Lost> {
        let child = self.process.fork();
        std::mem::replace(&mut self.process, child).exit().await;
        stats::count("locks that outlived their process");
        self.works(section).await
    }

    /// Locks another file too. Programs that do so in different orders may wait for each other.
    async fn locks_another(&mut self, section: &mut Section) -> Result<(), Lost> {
        let file = (section.open.file + 1 + self.rng.index(FILES - 1)) % FILES;
        let open = self.open(file).await?;
        let lock = FileLock { call: LockCall::Process, ..self.draw(open) };
        self.sleep(30).await;
        if let Some(mut other) = self.enter(open, lock, true).await? {
            self.works(&mut other).await?;
            self.unlocks(&mut other).await?;
        }
        self.has(section);
        Ok(())
    }

    /// Locks a file with flock(2) and with fcntl(2), as some databases do. O15: the program does
    /// not wait for itself.
    async fn locks_twice(&mut self, section: &mut Section) -> Result<(), Lost> {
        let lock = FileLock { call: LockCall::Process, ..section.lock };
        match self.enter(section.open, lock, false).await? {
            Some(mut second) => self.unlocks(&mut second).await?,
            None if self.has(section) => {
                let what = format!("{lock:?} is refused to a process that has the file locked");
                violation(Oracle::Locks, what);
            }
            None => {}
        }
        self.has(section);
        stats::count("files locked with flock and fcntl");
        Ok(())
    }

    // ---- the end of a section ----

    /// Unlocks the range, or a part of it first.
    async fn unlocks(&mut self, section: &mut Section) -> Result<(), Lost> {
        section.in_use = None;
        let whole = FileLock { kind: None, ..section.lock };
        if section.lock.call != LockCall::Flock && self.rng.chance(1, 4) {
            let part = FileLock { last: whole.start + DISTANCE - 1, ..whole };
            let unlocked = self.process.lock(section.open.fd, part, false).await;
            self.judge("unlock", unlocked)?;
        }
        let unlocked = self.process.lock(section.open.fd, whole, false).await;
        self.judge("unlock", unlocked)?;
        self.has_none(section, "unlocking");
        Ok(())
    }

    /// O15: nothing of the lock is left.
    fn has_none(&self, section: &Section, after: &str) {
        if self.mount.shared.locks.has_left_part(&section.hold) {
            let host = &self.mount.host;
            let hold = section.hold;
            violation(Oracle::Locks, format!("{host}: {hold:?} is still there after {after}"));
        }
    }

    /// Unlocks, closes the file, or ends the process.
    async fn leaves(&mut self, mut section: Section) -> Result<(), Lost> {
        section.in_use = None;
        match self.rng.below(6) {
            0 => self.start_anew().await,
            1 | 2 => {
                let Open { fd, file, writes, .. } = section.open;
                self.files[file] = None;
                let closed = self.process.close(fd).await;
                self.judge("close", closed)?;
                // Only an F_SETLK lock through a writable descriptor is certain to be gone when
                // close(2) returns.
                if writes && section.lock.call == LockCall::Process {
                    self.has_none(&section, "closing the file");
                }
            }
            _ => self.unlocks(&mut section).await?,
        }
        Ok(())
    }
}
