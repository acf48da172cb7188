//! Write-back. A flight takes bytes out of an inode's dirty map, stores them (in the metadata or in chunks) and
//! commits them; flights of one inode commit in their order. Until its commit the flight keeps the bytes in memory,
//! where reads find them and from where they are sent again if a server fails.
//!
//! **Invariant:** written bytes leave memory only after their commit was applied (rule A3), or after their loss was
//! recorded.

use super::WriteBack;
use crate::client::cache::inode::{FileData, Flight, Inode, State, WRITES_APART_NS};
use crate::erasure::Layout;
use crate::errno::Errno;
use crate::ids::InodeId;
use crate::seam::{self, Mono};
use bytes::Bytes;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most flights of one inode at once, so that one is committed while the next one is stored.
const FLIGHTS_MAX: usize = 2;

/// Why a flight begins, and what it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// A caller waits for the commit. Takes all dirty bytes.
    Asked,
    /// The inode's dirty bytes are old, or all inodes together have too many. Takes all dirty bytes.
    Old,
    /// The file was closed, and no caller waits for the commit. Takes all dirty bytes.
    Closed,
    /// The inode has enough dirty bytes for a flight. Takes whole stripes, or all bytes if its class stores copies.
    Enough,
}

impl WriteBack {
    /// Starts the flights of an inode that are due.
    pub fn advance(&self, inode: &Arc<Inode>) {
        let pressure = self.meta.dirty.bytes() > self.writers.dirty_bytes_max() / 2;
        let mut began = Vec::new();
        {
            let mut state = inode.lock();
            let layout = self.layout_of(&state);
            let Some(file) = &mut state.file else { return };
            while file.frozen == 0 && file.flights.len() < FLIGHTS_MAX {
                let Some(due) = self.due(file, pressure) else { break };
                // A slow link keeps the pressure up, and each flight would store its last part of a stripe as copies.
                let keeps_tail = due == Due::Old
                    && !layout.is_copies()
                    && self.writers.dirty_bytes_max() < self.limits.dirty_bytes_max
                    && self.due(file, false) == Some(Due::Enough);
                let stripes = keeps_tail.then(|| begin_flight(file, Due::Enough, layout)).flatten();
                let Some(flight) = stripes.or_else(|| begin_flight(file, due, layout)) else {
                    break;
                };
                began.push((flight, due));
            }
        }
        for (flight, due) in began {
            let Some(mount) = self.mount.upgrade() else { return };
            let (inode, urgent) = (inode.clone(), due != Due::Enough);
            let flying =
                async move { mount.write_back().run_flight(&inode, &flight, urgent).await };
            if due == Due::Asked {
                let _runtime = self.runtime.enter();
                seam::spawn_eager(flying);
            } else {
                // `spawn_eager` would run the beginning of the flight on the thread of the application's write.
                self.runtime.spawn(flying);
            }
        }
    }

    /// Why a flight of the file is due now; `None` if none is. `pressure` says that all inodes together have more than
    /// half as many dirty bytes as they may have.
    fn due(&self, file: &FileData, pressure: bool) -> Option<Due> {
        if file.dirty.is_empty() {
            return None;
        }
        if file.wanted > file.covered() {
            return Some(Due::Asked);
        }
        let now = seam::now();
        if now < file.retry_at {
            return None;
        }
        if file.closed > file.covered() {
            return Some(Due::Closed);
        }
        let old = file.dirty_since.is_some_and(|t| now.since(t) >= self.limits.dirty_age_max);
        if old && !pressure && crate::fault!("client: flush late") {
            return None;
        }
        let old = old || crate::fault!("client: flush early");
        if old || pressure {
            return Some(Due::Old);
        }
        (file.dirty.bytes() >= self.limits.flush_bytes).then_some(Due::Enough)
    }

    /// Stores and commits a flight. If it is `urgent`, its last append also syncs the chunk, which saves a round trip.
    async fn run_flight(&self, inode: &Arc<Inode>, flight: &Flight, urgent: bool) {
        let outcome = self.store_and_commit(inode, flight, urgent).await;
        self.end_flight(inode, flight, outcome);
    }

    // ---- the end of a flight ----

    fn end_flight(&self, inode: &Arc<Inode>, flight: &Flight, outcome: Result<(), Errno>) {
        {
            let mut state = inode.lock();
            let named = state.attr.is_none_or(|attr| attr.nlink > 0);
            let Some(file) = &mut state.file else { return };
            let Some(at) = file.flights.iter().position(|f| f.number == flight.number) else {
                return;
            };
            let (number, upto) = (flight.number, flight.upto);
            tracing::trace!(inode = %inode.id, number, upto, ?outcome, "flight ended");
            if outcome.is_err() && file.opens == 0 && !named {
                // No program can miss the bytes of a file that was removed and closed.
                self.meta.dirty.changed(flight.bytes, 0);
                file.flights.remove(at);
                if !file.is_dirty() {
                    file.committed = file.written;
                }
            } else {
                self.record_outcome(inode.id, &mut state, (at, flight), outcome);
            }
        }
        self.meta.dirty.remove(inode);
        self.meta.inline_kept.closed(inode);
        inode.changed.notify_waiters();
        if outcome.is_err() {
            // Writers that wait for room look again, and return this failure.
            self.meta.dirty.room.notify_waiters();
        }
        self.advance(inode);
    }

    /// Takes the flight at this position out of the list, and records how it has ended.
    fn record_outcome(
        &self,
        inode: InodeId,
        state: &mut State,
        (at, flight): (usize, &Flight),
        outcome: Result<(), Errno>,
    ) {
        if let Err(errno) = outcome
            && flight.session != self.session.writing()
        {
            // No later session may commit these bytes (rule B1). They are given up here, so that the loss is reported
            // once: `Meta::session_lost` then finds nothing dirty in this inode.
            self.meta.give_up(state, errno);
        } else {
            let file = state.file();
            let before = file.dirty_bytes();
            file.flights.remove(at);
            match outcome {
                Ok(()) => flight_committed(file, flight),
                Err(errno) => self.flight_failed(inode, state, flight, errno),
            }
            let after = state.file().dirty_bytes();
            self.meta.dirty.changed(before, after);
        }
        if matches!(outcome, Err(Errno::ESTALE | Errno::EFBIG | Errno::EINVAL)) {
            // The inode is gone, or can never hold these bytes: another attempt would fail as well.
            self.meta.drop_dirty(state);
        }
        self.give_up_closed(state, outcome.is_err());
    }

    /// Puts the bytes of a failed flight back into the dirty map, except where newer ones are, and records the
    /// failure: each open file description reports it once.
    fn flight_failed(&self, inode: InodeId, state: &mut State, flight: &Flight, errno: Errno) {
        let bytes = flight.bytes;
        tracing::warn!(%inode, bytes, %errno, "write-back failed; fsync or close reports it");
        let file = state.file();
        let newer: Vec<Arc<BTreeMap<u64, Bytes>>> = file
            .flights
            .iter()
            .filter(|other| other.number > flight.number)
            .map(|other| other.pieces.clone())
            .collect();
        file.tainted = file.last_flight;
        file.wanted = 0;
        let now = seam::now();
        file.retry_at = now + self.limits.dirty_age_max;
        for (off, data) in flight.pieces.iter() {
            put_back(file, *off, data, &newer, now);
        }
        self.meta.failed(file, errno);
    }

    /// Commits everything written to the inode before the call. If a write-back fails meanwhile, returns its error,
    /// even if other callers return it too.
    pub async fn commit_all(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let (target, failures) = {
            let mut state = inode.lock();
            let Some(file) = &mut state.file else { return Ok(()) };
            if file.committed >= file.written {
                return Ok(());
            }
            file.wanted = file.wanted.max(file.written);
            (file.written, file.failures)
        };
        self.session.hurry_on();
        self.advance(inode);
        let ready = |state: &mut State| {
            let file = state.file();
            if file.failures > failures {
                return Some(Err(file.failure.unwrap_or(Errno::EIO)));
            }
            (file.committed >= target).then_some(Ok(()))
        };
        // At most two flights are ahead of the one that takes the last bytes, and each of the three has a deadline of
        // its own.
        let deadline = self.limits.operation_deadline * 3;
        let done = self.masters.pool.clock().timeout(deadline, inode.wait_until(ready)).await;
        done.unwrap_or(Err(Errno::EIO))
    }

    /// Commits what was written to an inode before it is renamed or linked (rule B5). If written bytes were lost,
    /// this fails once, even if close() has reported the loss: this stops an application that ignored that error from
    /// replacing a good file with a damaged one.
    pub async fn commit_to_name(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let committed = self.commit_all(inode).await;
        let lost = inode.lock().file.as_mut().and_then(|file| file.lost.take());
        lost.map_or(committed, Err)
    }

    /// Prevents new flights of the inode until [`WriteBack::thaw`] is called, and waits for those under way. If these do
    /// not end in time, this thaws the inode and fails with EIO.
    pub async fn freeze(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        let deadline = self.limits.operation_deadline * 3;
        // A rename that waits for the data would hold up the change of size for which the inode is frozen.
        let frozen = inode.wait_until(|state| state.file().freeze());
        let clock = self.masters.pool.clock();
        clock.timeout(deadline, frozen).await.ok_or(Errno::EIO)?;
        let none = |state: &mut State| state.file().flights.is_empty().then_some(());
        let waited = clock.timeout(deadline, inode.wait_until(none)).await;
        if waited.is_none() {
            self.thaw(inode);
        }
        waited.ok_or(Errno::EIO)
    }

    /// Undoes one [`WriteBack::freeze`]. Flights may begin again when all are undone.
    pub fn thaw(&self, inode: &Arc<Inode>) {
        inode.lock().file().frozen -= 1;
        // A truncation may have dropped the bytes whose commit a caller waits for.
        inode.changed.notify_waiters();
        self.advance(inode);
    }

    /// Takes the dirty bytes of a frozen inode into a flight that does not begin before [`WriteBack::send_held`]. Until
    /// then the inode stays frozen. Returns the flight's number, or `None` if nothing is dirty.
    pub fn hold_flight(&self, inode: &Inode) -> Option<u64> {
        let mut state = inode.lock();
        let layout = self.layout_of(&state);
        let file = state.file();
        let flight = begin_flight(file, Due::Asked, layout)?;
        file.frozen += 1;
        Some(flight.number)
    }

    /// Begins a flight that [`WriteBack::hold_flight`] held back, without its bytes from offset `size` on.
    pub async fn send_held(&self, inode: Arc<Inode>, number: u64, size: u64) {
        let held = {
            let mut state = inode.lock();
            let held = state.file().flights.iter_mut().find(|flight| flight.number == number);
            held.map(|flight| {
                let before = flight.bytes;
                flight.truncate(size);
                self.meta.dirty.changed(before, flight.bytes);
                flight.clone()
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
    pub fn layout_of(&self, state: &State) -> Layout {
        self.classes.layout(state.attr.map_or(0, |attr| attr.class))
    }

    /// Starts the flights of all inodes that are due.
    pub fn advance_all(&self) {
        for inode in self.meta.dirty.all() {
            self.advance(&inode);
        }
    }

    /// Writes everything back; returns the first error.
    pub async fn commit_everything(&self) -> Result<(), Errno> {
        let dirty = self.meta.dirty.all();
        let commits = dirty.iter().map(|inode| self.commit_all(inode));
        join_all(commits).await.into_iter().collect()
    }
}

/// Takes the bytes that are due out of the dirty map, as a new flight; `None` if there are none.
fn begin_flight(file: &mut FileData, due: Due, layout: Layout) -> Option<Flight> {
    let pieces = match due {
        Due::Enough if !layout.is_copies() => file.dirty.take_units(layout.stripe_bytes()),
        _ => file.dirty.take(),
    };
    if pieces.is_empty() {
        return None;
    }
    let upto = if file.dirty.is_empty() { file.written } else { file.covered() };
    if file.dirty.is_empty() {
        file.dirty_since = None;
    }
    file.last_flight += 1;
    let bytes = pieces.values().map(Bytes::len).sum();
    let (number, session) = (file.last_flight, file.session);
    // The flight that leaves nothing dirty gets the time of the last write, and one before it gets an earlier time.
    let before = if file.dirty.is_empty() { 0 } else { WRITES_APART_NS / 2 };
    let mtime_ns = file.written_at.saturating_sub(before);
    let (pieces, keep_mtime) = (Arc::new(pieces), file.keep_mtime);
    let flight = Flight { number, pieces, bytes, upto, session, mtime_ns, keep_mtime };
    file.flights.push_back(flight.clone());
    Some(flight)
}

/// A flight was committed. This proves that all writes up to `flight.upto` are committed, unless another flight failed
/// while this one was under way.
fn flight_committed(file: &mut FileData, flight: &Flight) {
    let in_order = file.flights.iter().all(|other| other.number > flight.number);
    debug_assert!(in_order, "flights commit in order");
    if flight.number > file.tainted {
        file.committed = file.committed.max(flight.upto);
    }
    // If nothing is dirty, no write is missing, even after a failure: the bytes of the failed flight went back into the
    // dirty map, except where newer ones had replaced them.
    if !file.is_dirty() {
        file.committed = file.written;
    }
}

/// Puts a piece of a failed flight back into the dirty map, except where the map or newer flights have newer bytes.
fn put_back(
    file: &mut FileData,
    off: u64,
    data: &Bytes,
    newer: &[Arc<BTreeMap<u64, Bytes>>],
    now: Mono,
) {
    let end = off + data.len() as u64;
    let mut at = off;
    let mut covered: Vec<(u64, u64)> = newer
        .iter()
        .flat_map(|pieces| pieces.iter())
        .map(|(a, d)| ((*a).max(off), (a + d.len() as u64).min(end)))
        .filter(|(a, b)| a < b)
        .collect();
    covered.sort_unstable();
    for (a, b) in covered.into_iter().chain([(end, end)]) {
        if at < a {
            file.dirty.insert_under(at, &data.slice((at - off) as usize..(a - off) as usize));
        }
        at = at.max(b);
    }
    file.dirty_since.get_or_insert(now);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> FileData {
        FileData::default()
    }

    fn copies() -> Layout {
        Layout::new(1, 1).unwrap()
    }

    fn write(file: &mut FileData, off: u64, data: &[u8]) {
        file.dirty.write(off, data);
        file.written += 1;
    }

    #[test]
    fn a_flight_covers_every_write_before_it() {
        let mut file = file();
        write(&mut file, 0, b"aaaa");
        write(&mut file, 4, b"bb");
        let first = begin_flight(&mut file, Due::Asked, copies()).unwrap();
        assert_eq!((first.upto, first.bytes), (2, 6));
        write(&mut file, 0, b"c");
        let second = begin_flight(&mut file, Due::Asked, copies()).unwrap();
        assert_eq!(second.upto, 3);
        file.flights.pop_front();
        flight_committed(&mut file, &first);
        assert_eq!(file.committed, 2);
    }

    #[test]
    fn a_flight_that_is_not_urgent_takes_whole_stripes() {
        let layout = Layout::new(2, 1).unwrap();
        let stripe = layout.stripe_bytes() as usize;
        let mut file = file();
        write(&mut file, 0, &vec![1; stripe + 100]);
        let flight = begin_flight(&mut file, Due::Enough, layout).unwrap();
        assert_eq!(flight.bytes, stripe);
        assert_eq!(flight.upto, 0, "the rest of the write is still dirty");
        assert_eq!(file.dirty.bytes(), 100);
        assert!(begin_flight(&mut file, Due::Enough, layout).is_none());
        let rest = begin_flight(&mut file, Due::Asked, layout).unwrap();
        assert_eq!((rest.bytes, rest.upto), (100, 1));
    }

    #[test]
    fn bytes_of_a_failed_flight_replace_no_newer_ones() {
        let mut file = file();
        write(&mut file, 0, &[1; 100]);
        let failed = begin_flight(&mut file, Due::Asked, copies()).unwrap();
        write(&mut file, 10, &[2; 10]);
        let newer = begin_flight(&mut file, Due::Asked, copies()).unwrap();
        write(&mut file, 50, &[3; 10]);
        for (off, data) in failed.pieces.iter() {
            put_back(&mut file, *off, data, std::slice::from_ref(&newer.pieces), Mono(1));
        }
        assert_eq!(file.dirty.spans(0, 100), [(0, 10), (20, 50), (50, 60), (60, 100)]);
        let all: Vec<u8> = file.dirty.get(20, 80).iter().flat_map(|(_, d)| d.to_vec()).collect();
        assert_eq!(all, [vec![1; 30], vec![3; 10], vec![1; 40]].concat());
    }
}
