//! Write-back. A flight takes bytes out of an inode's dirty map, stores them (in the metadata or in
//! chunks) and commits them; flights of one inode commit in their order. Until its commit the
//! flight keeps the bytes in memory, where reads find them and from where they are sent again if a
//! server fails.
//!
//! **Invariant:** written bytes leave memory only after their commit was applied (invariant A3), or
//! after their loss was recorded.

use super::WriteBack;
use crate::cache::file::FileData;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::uncommitted::Flight;
use crate::cache::unsaved::Loss;
use crate::cause::{Cause, Wait, with_cause};
use futures_util::future::join_all;
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::{fault, seam};
use std::sync::Arc;

/// Most flights of one inode at once, so that one is committed while the next one is stored.
const FLIGHTS_MAX: usize = 2;

/// Why a flight begins, and what it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// A caller waits for the commit. Takes all dirty bytes.
    Asked,
    /// The inode's dirty bytes are old, or all inodes together have too many. Takes all dirty
    /// bytes.
    Old,
    /// The file was closed, and no caller waits for the commit. Takes all dirty bytes.
    Closed,
    /// The inode has enough dirty bytes for a flight. Takes whole stripes, or all bytes if its
    /// class stores copies.
    Enough,
}

impl WriteBack {
    /// Starts the flights of an inode that are due.
    pub fn advance(&self, inode: &Arc<Inode>) {
        let pressure = self.cache.dirty.bytes() > self.writers.dirty_bytes_max() / 2;
        let mut began = Vec::new();
        {
            let mut state = inode.lock();
            let layout = self.layout_of(&state);
            let Some(file) = &mut state.file else { return };
            file.uncommitted.check();
            while !file.uncommitted.is_frozen() && file.uncommitted.flights().len() < FLIGHTS_MAX {
                let Some(due) = self.due(file, pressure) else { break };
                // A slow link keeps the pressure up, and each flight would store its last part of a
                // stripe as copies.
                let keeps_tail = due == Due::Old
                    && !layout.is_copies()
                    && self.writers.dirty_bytes_max() < self.limits.dirty_bytes_max
                    && self.due(file, false) == Some(Due::Enough);
                let stripes =
                    keeps_tail.then(|| file.uncommitted.begin_flight(Some(layout))).flatten();
                let stripes_of = (due == Due::Enough).then_some(layout);
                let Some(flight) = stripes.or_else(|| file.uncommitted.begin_flight(stripes_of))
                else {
                    break;
                };
                began.push((flight, due));
            }
        }
        for (flight, due) in began {
            let Some(mount) = self.mount.upgrade() else { return };
            let inode = inode.clone();
            let urgent = due != Due::Enough;
            let flying =
                async move { mount.write_back().run_flight(&inode, &flight, urgent).await };
            if due == Due::Asked {
                self.runtime.spawn_eager(flying);
            } else {
                // `spawn_eager` would run the beginning of the flight on the thread of the
                // application's write.
                self.runtime.spawn(flying);
            }
        }
    }

    /// Why a flight of the file is due now; `None` if none is. `pressure` says that all inodes
    /// together have more than half as many dirty bytes as they may have.
    fn due(&self, file: &FileData, pressure: bool) -> Option<Due> {
        if file.uncommitted.dirty().is_empty() || file.uncommitted.is_unfinished() {
            return None;
        }
        if file.uncommitted.is_due_for_caller() {
            return Some(Due::Asked);
        }
        let now = seam::now();
        if file.failures.is_paused(now) {
            return None;
        }
        if file.uncommitted.is_due_for_close() {
            return Some(Due::Closed);
        }
        let old = file
            .uncommitted
            .dirty_since()
            .is_some_and(|t| now.since(t) >= self.limits.dirty_age_max);
        if old && !pressure && fault!("client: flush late") {
            return None;
        }
        let old = old || fault!("client: flush early");
        if old || pressure {
            return Some(Due::Old);
        }
        (file.uncommitted.dirty().bytes() >= self.limits.flush_bytes).then_some(Due::Enough)
    }

    /// Stores and commits a flight. If it is `urgent`, its last append also syncs the chunk, which
    /// saves a round trip.
    async fn run_flight(&self, inode: &Arc<Inode>, flight: &Flight, urgent: bool) {
        let flying = std::pin::pin!(async {
            let outcome = self.store_and_commit(inode, flight, urgent).await;
            self.end_flight(inode, flight, outcome);
        });
        with_cause(flying).await
    }

    // ---- the end of a flight ----

    fn end_flight(&self, inode: &Arc<Inode>, flight: &Flight, outcome: Result<(), Errno>) {
        {
            let mut state = inode.lock();
            let named = state.attr.is_none_or(|attr| attr.nlink > 0);
            let Some(file) = &mut state.file else { return };
            let Some(at) =
                file.uncommitted.flights().iter().position(|f| f.number == flight.number)
            else {
                return;
            };
            let number = flight.number;
            let upto = flight.upto;
            tracing::trace!(inode = %inode.id, number, upto, ?outcome, "flight ended");
            if outcome.is_err() && !file.opens.any() && !named {
                // No program can miss the bytes of a file that was removed and closed.
                self.cache.dirty.changed(flight.bytes, 0);
                file.uncommitted.remove_flight(at);
                if !file.is_dirty() {
                    file.uncommitted.all_committed();
                }
            } else {
                self.record_outcome(inode.id, &mut state, (at, flight), outcome);
            }
        }
        self.cache.dirty.remove(inode);
        self.cache.closed_extents.closed(inode);
        self.tell_close_of(inode);
        inode.changed.notify_waiters();
        if outcome.is_err() {
            // Writers that wait for room look again, and return this failure.
            self.cache.dirty.room.notify_waiters();
        }
        self.advance(inode);
    }

    /// Takes the flight at this position out of the list, and records how it has ended.
    fn record_outcome(
        &self,
        inode: InodeId,
        state: &mut InodeState,
        (at, flight): (usize, &Flight),
        outcome: Result<(), Errno>,
    ) {
        if outcome.is_err() && flight.session != self.session.writing() {
            // No later session may commit these bytes (invariant B1). They are given up here, so
            // that the loss is reported once: `Cache::session_lost` then finds nothing dirty in
            // this inode.
            self.cache.give_up(state, Loss::SessionEnded);
        } else {
            let size = state.placed_size();
            let change = state.attr.map_or(0, |attr| attr.change);
            let file = state.file();
            let before = file.uncommitted.dirty_bytes();
            file.uncommitted.remove_flight(at);
            if flight.floats && outcome.is_ok() {
                file.uncommitted.landed(flight, size);
            }
            match outcome {
                Ok(()) => {
                    file.uncommitted.flight_committed(flight);
                    file.based_on = change;
                }
                Err(errno) => self.flight_failed(inode, state, flight, errno),
            }
            let after = state.file().uncommitted.dirty_bytes();
            self.cache.dirty.changed(before, after);
        }
        if let Err(errno @ (Errno::ESTALE | Errno::EFBIG | Errno::EINVAL | Errno::EDQUOT)) = outcome
        {
            // The inode is gone, or cannot hold these bytes. They must not keep the room from other
            // files. No program has learned of that if the file was closed early.
            let is_owed = errno != Errno::ESTALE && state.file().uncommitted.was_closed_early();
            self.cache.drop_dirty(state, is_owed.then_some(Loss::NotWritten(errno)));
        }
    }

    /// Puts the bytes of a failed flight back into the dirty map, except where newer ones are, and
    /// records the failure: each open file description reports it once.
    fn flight_failed(&self, inode: InodeId, state: &mut InodeState, flight: &Flight, errno: Errno) {
        let bytes = flight.bytes;
        tracing::warn!(
            %inode,
            bytes,
            %errno,
            "write-back failed; fsync or close will report the error"
        );
        let file = state.file();
        file.uncommitted.flight_failed();
        let now = seam::now();
        file.failures.pause_until(now + self.limits.dirty_age_max);
        file.uncommitted.put_flight_back(flight, now);
        self.cache.failed(file, errno);
    }

    /// Commits everything written to the inode before the call. If a write-back fails meanwhile,
    /// returns its error, even if other callers return it too.
    pub async fn commit_all(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let (target, failures) = {
            let mut state = inode.lock();
            let Some(file) = &mut state.file else { return Ok(()) };
            file.uncommitted.check();
            let Some(target) = file.uncommitted.want_all() else { return Ok(()) };
            (target, file.failures.count())
        };
        self.session.hurry_on();
        self.advance(inode);
        let ready = |state: &mut InodeState| {
            let file = state.file();
            if let Some(errno) = file.failures.after(failures) {
                return Some(Err(file.failures.explain(errno)));
            }
            file.uncommitted.is_committed(target).then_some(Ok(()))
        };
        // At most two flights are ahead of the one that takes the last bytes, and each of the three
        // has a deadline of its own.
        let deadline = self.limits.operation_deadline * 3;
        let done = self.masters.pool.clock().timeout(deadline, inode.wait_until(ready)).await;
        done.unwrap_or_else(|| Err(Cause::Timeout(Wait::WriteBack).into()))
    }

    /// Commits what was written to an inode before it is renamed or linked (invariant B5). If
    /// written bytes were lost, this fails once, even if close() has reported the loss: this stops
    /// an application that ignored that error from replacing a good file with a damaged one.
    pub async fn commit_to_name(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let committed = self.commit_all(inode).await;
        let lost =
            inode.lock().file.as_mut().and_then(|file| {
                file.failures.take_lost().map(|errno| file.failures.explain(errno))
            });
        lost.map_or(committed, Err)
    }

    /// Prevents new flights of the inode until [`WriteBack::thaw`] is called, and waits for those
    /// under way. If these do not end in time, this thaws the inode and fails with EIO.
    pub async fn freeze(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let deadline = self.limits.operation_deadline * 3;
        // A rename that waits for the data would hold up the change of size for which the inode is
        // frozen.
        let frozen = inode.wait_until(|state| state.file().uncommitted.freeze());
        let clock = self.masters.pool.clock();
        clock.timeout(deadline, frozen).await.ok_or(Cause::Timeout(Wait::WriteBack))?;
        let none =
            |state: &mut InodeState| state.file().uncommitted.flights().is_empty().then_some(());
        let waited = clock.timeout(deadline, inode.wait_until(none)).await;
        if waited.is_none() {
            self.thaw(inode);
        }
        waited.ok_or_else(|| Cause::Timeout(Wait::WriteBack).into())
    }

    /// Undoes one [`WriteBack::freeze`]. Flights may begin again when all are undone.
    pub fn thaw(&self, inode: &Arc<Inode>) {
        inode.lock().file().uncommitted.thaw();
        // A truncation may have dropped the bytes whose commit a caller waits for.
        inode.changed.notify_waiters();
        self.advance(inode);
    }

    /// Takes the dirty bytes of a frozen inode into a flight that does not begin before
    /// [`WriteBack::send_held`]. Until then the inode stays frozen. Returns the flight's number, or
    /// `None` if nothing is dirty.
    pub fn hold_flight(&self, inode: &Inode) -> Option<u64> {
        inode.lock().file().uncommitted.hold_flight()
    }

    /// Begins a flight that [`WriteBack::hold_flight`] held back, without its bytes from offset
    /// `size` on.
    pub async fn send_held(&self, inode: Arc<Inode>, number: u64, size: u64) {
        let held = {
            let mut state = inode.lock();
            let held = state.file().uncommitted.truncate_flight(number, size);
            held.map(|(flight, before)| {
                self.cache.dirty.changed(before, flight.bytes);
                flight
            })
        };
        self.thaw(&inode);
        match held {
            Some(flight) if flight.pieces.is_empty() => self.end_flight(&inode, &flight, Ok(())),
            Some(flight) => self.run_flight(&inode, &flight, true).await,
            // The flight was given up meanwhile, for example with its session.
            None => {}
        }
    }

    /// The layout of an inode's storage class.
    pub fn layout_of(&self, state: &InodeState) -> Layout {
        self.classes.layout(state.attr.map_or(0, |attr| attr.class))
    }

    /// Starts the flights of all inodes that are due.
    pub fn advance_all(&self) {
        for inode in self.cache.dirty.all() {
            self.advance(&inode);
        }
    }

    /// Writes everything back; returns the first error.
    pub async fn commit_everything(&self) -> Result<(), Errno> {
        let dirty = self.cache.dirty.all();
        let commits = dirty.iter().map(|inode| self.commit_all(inode));
        let committed = join_all(commits).await.into_iter().collect();
        self.tell_closes();
        committed
    }
}
