//! The written bytes of one file that are not committed yet: its dirty map, its flights, and the
//! numbers of its writes.

mod floating;

pub use floating::Placing;

use super::allowances::Payer;
use super::dirty_map::PieceMap;
use super::pending::WaitingRename;
use bytes::Bytes;
use mooseng_core::erasure::Layout;
use mooseng_core::ids::NthSession;
use mooseng_core::seam::Mono;
use mooseng_core::{debug_invariant, guard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The times of two writes to a file are at least this far apart, nanoseconds. If several commits
/// store one write, each needs a time of its own, because mtime must rise with each. The times
/// between the writes are for these commits.
pub const WRITES_APART_NS: i64 = 1_000;

/// One write-back of a file: bytes taken out of the dirty map that are being stored and then
/// committed.
#[derive(Clone, Debug)]
pub struct Flight {
    /// Numbers the flights of an inode in their order.
    pub number: u64,
    /// The bytes, by file offset. The offsets of floating bytes only give their order.
    pub pieces: Arc<BTreeMap<u64, Bytes>>,
    /// Length of all pieces together.
    pub bytes: usize,
    /// Number of a write. Once this flight and all earlier ones are committed, so are all writes up
    /// to this one.
    pub upto: u64,
    /// Only this session may commit the flight.
    pub session: NthSession,
    /// Time of the last write before the flight began, nanoseconds since 1970. The commit sets the
    /// file's mtime to it, so that stat shows the same time before and after the commit.
    pub mtime_ns: i64,
    /// A program has set mtime since the flight's bytes were written.
    pub keep_mtime: bool,
    /// The masters choose where the bytes go: to the end of the file.
    pub floats: bool,
}

impl Flight {
    fn end(&self) -> u64 {
        self.pieces.last_key_value().map_or(0, |(off, data)| off + data.len() as u64)
    }

    /// Drops the bytes from offset `size` on.
    pub fn truncate(&mut self, size: u64) {
        if self.end() <= size {
            return;
        }
        let mut pieces = (*self.pieces).clone();
        pieces.split_off(&size);
        if let Some(mut last) = pieces.last_entry() {
            let left = size - last.key();
            last.get_mut().truncate(left as usize);
        }
        self.bytes = pieces.values().map(Bytes::len).sum();
        self.pieces = Arc::new(pieces);
    }
}

/// A rename that was answered before the data was committed which the program had written before
/// (invariant B5).
#[derive(Clone, Copy, Debug)]
struct Renamed {
    /// Its place in the session's stream.
    place: u64,
    /// Number of the last write before it.
    upto: u64,
    /// The data was lost.
    lost: bool,
}

/// What has become of the data that a rename waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The data is committed.
    Committed,
    /// The client has discarded the data.
    Lost,
}

/// The uncommitted writes of a file.
#[derive(Debug, Default)]
pub struct Uncommitted {
    /// The dirty map: accepted bytes that no flight has taken yet.
    dirty: PieceMap,
    /// Flights under way, oldest first. They commit in this order.
    flights: VecDeque<Flight>,
    /// Session in which the oldest uncommitted byte was written. Only this session may commit the
    /// uncommitted bytes.
    session: NthSession,
    /// So many of the oldest bytes were promised to fit the quota (invariant Q2).
    promised: u64,
    /// The payer whose allowance all of these were taken from, if there is one.
    payer: Option<Payer>,
    /// Number of the latest flight.
    last_flight: u64,
    /// Number of the latest write. Writes of a file are numbered from 1.
    written: u64,
    /// All writes up to this number are committed.
    committed: u64,
    /// Writes up to this number must be committed now, because a caller waits for that.
    wanted: u64,
    /// Writes up to this number were there at a close(2) or rename that did not wait, and are
    /// committed soon.
    closed: u64,
    /// Number of the newest flight that was under way when a flight last failed. The success of
    /// this flight or an older one does not prove that earlier writes are committed.
    tainted: u64,
    /// While above 0 no flight begins, because a change of size is being ordered with the data.
    frozen: u32,
    /// The latest rename of the file that was answered before the data was committed.
    renamed: Option<Renamed>,
    /// When the oldest dirty byte was written.
    dirty_since: Option<Mono>,
    /// Time of the last write, nanoseconds since 1970. stat shows it until the commit has set the
    /// time.
    written_at: i64,
    /// A program has set mtime since the last write, and the commit must not change that.
    keep_mtime: bool,
    /// What appends need beside the dirty map.
    appends: Option<Box<floating::Appends>>,
    /// For each [`Placing`], the number of calls that make such writes wait.
    barred: [u32; 2],
}

impl Uncommitted {
    /// Whether the file has uncommitted bytes.
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty() || !self.flights.is_empty()
    }

    /// Number of a write: all writes up to this one are committed once the flights under way have
    /// succeeded.
    pub fn covered(&self) -> u64 {
        let sound = self.flights.iter().filter(|flight| flight.number > self.tainted);
        sound.map(|flight| flight.upto).max().unwrap_or(0).max(self.committed)
    }

    /// End of the uncommitted bytes that have offsets in the file.
    pub fn dirty_end(&self) -> u64 {
        if self.floats() { 0 } else { self.pieces_end() }
    }

    fn pieces_end(&self) -> u64 {
        let flights = self.flights.iter().map(Flight::end).max().unwrap_or(0);
        self.dirty.end().max(flights)
    }

    /// Number of uncommitted bytes.
    pub fn dirty_bytes(&self) -> usize {
        self.dirty.bytes() + self.flights.iter().map(|flight| flight.bytes).sum::<usize>()
    }

    /// Whether a rename waits for data of the file.
    pub fn is_awaited(&self) -> bool {
        self.renamed.is_some_and(|renamed| renamed.lost || self.committed < renamed.upto)
    }

    /// The rename that waits for this flight, if there is one. `is_all` tells whether the commit
    /// covers all remaining bytes of the flight.
    pub fn waiting_rename(&self, flight: &Flight, is_all: bool) -> Option<WaitingRename> {
        let Renamed { place, upto, .. } = self.renamed.filter(|_| self.is_awaited())?;
        let is_last = is_all && flight.number > self.tainted && flight.upto >= upto;
        Some(WaitingRename { place, is_last })
    }

    /// What has become of the data that the rename at this place waits for; `None` while it is not
    /// known.
    pub fn fate_of_data(&self, place: u64) -> Option<Fate> {
        match self.renamed.filter(|renamed| renamed.place == place) {
            Some(renamed) if renamed.lost => Some(Fate::Lost),
            Some(renamed) if self.committed < renamed.upto => None,
            // This includes a file that was renamed again, which happens only after the data is
            // committed.
            _ => Some(Fate::Committed),
        }
    }

    /// The dirty map: accepted bytes that no flight has taken yet.
    pub fn dirty(&self) -> &PieceMap {
        &self.dirty
    }

    /// The bytes of the dirty map within `[off, off + len)`, by their offsets.
    pub fn dirty_within(&mut self, off: u64, len: u64) -> Vec<(u64, Bytes)> {
        self.dirty.get(off, len)
    }

    /// All uncommitted bytes by their offsets. Later pieces replace earlier ones.
    pub fn pieces(&mut self) -> Vec<(u64, Bytes)> {
        let in_flight = self.flights.iter().flat_map(|flight| flight.pieces.iter());
        let mut pieces = Vec::from_iter(in_flight.map(|(off, data)| (*off, data.clone())));
        pieces.extend(self.dirty.get(0, self.dirty.end()));
        if self.floats() {
            // A failed flight has returned to the dirty map, before the later ones.
            pieces.sort_by_key(|(off, _)| *off);
        }
        pieces
    }

    /// Flights under way, oldest first.
    pub fn flights(&self) -> &VecDeque<Flight> {
        &self.flights
    }

    /// The only session that may commit the uncommitted bytes.
    pub fn session(&self) -> NthSession {
        self.session
    }

    /// Time of the last write, nanoseconds since 1970.
    pub fn written_at(&self) -> i64 {
        self.written_at
    }

    /// Whether a program has set mtime since the last write.
    pub fn keeps_mtime(&self) -> bool {
        self.keep_mtime
    }

    /// When the oldest dirty byte was written.
    pub fn dirty_since(&self) -> Option<Mono> {
        self.dirty_since
    }

    /// Whether no flight may begin now.
    pub fn is_frozen(&self) -> bool {
        self.frozen > 0
    }

    /// Whether a caller waits for writes that no flight covers.
    pub fn is_due_for_caller(&self) -> bool {
        self.wanted > self.covered()
    }

    /// Whether no flight covers some writes from before a close(2) or rename that did not wait.
    pub fn is_due_for_close(&self) -> bool {
        self.closed > self.covered()
    }

    /// Whether a caller waits for writes that are not committed.
    pub fn is_wanted(&self) -> bool {
        self.wanted > self.committed
    }

    /// Whether a close(2) or rename has returned before all earlier writes were committed.
    pub fn was_closed_early(&self) -> bool {
        self.closed > self.committed
    }

    /// Whether all writes up to this number are committed.
    pub fn is_committed(&self, upto: u64) -> bool {
        self.committed >= upto
    }

    /// Asserts the rules that hold whenever the inode is unlocked.
    pub fn check(&self) {
        let Uncommitted { written, committed, .. } = *self;
        debug_invariant!(committed <= written, "write {committed} of {written} is committed");
        debug_invariant!(self.wanted <= written, "a caller waits for a write that was not made");
        debug_invariant!(
            self.dirty.is_empty() || committed < written,
            "dirty bytes count as committed, so fsync would not wait for them"
        );
        debug_invariant!(
            self.is_dirty() || committed == written,
            "no flight can commit write {written}, so fsync would wait forever"
        );
        debug_invariant!(
            self.dirty.is_empty() || self.dirty_since.is_some(),
            "dirty bytes have no age, so they would not be written back"
        );

        let flights = || self.flights.iter();
        debug_invariant!(
            flights().is_sorted_by(|one, next| one.number < next.number),
            "flights are out of order"
        );
        debug_invariant!(
            flights().all(|it| it.upto <= written),
            "a flight covers a write that was not made"
        );
        debug_invariant!(
            flights().all(|it| it.session == self.session),
            "a flight belongs to another session than the dirty bytes"
        );
        debug_invariant!(
            flights().all(|it| it.floats == self.floats()),
            "appended bytes are mixed with bytes that have offsets"
        );
    }

    // ---- what programs do ----

    /// Binds the next writes to the session that may commit them. The file must have no uncommitted
    /// bytes.
    pub fn begin_in(&mut self, session: NthSession) {
        debug_invariant!(!self.is_dirty(), "uncommitted bytes move to another session");
        self.session = session;
        self.promised = 0;
    }

    /// How many of the uncommitted bytes were promised to fit the quota.
    pub fn promised(&self) -> u64 {
        self.promised.min(self.dirty_bytes() as u64)
    }

    /// Promises all uncommitted bytes. The new ones were taken from the allowance of `payer`.
    pub fn promise(&mut self, payer: Option<Payer>) {
        self.payer = payer.filter(|_| self.promised() == 0 || self.payer == payer);
        self.promised = self.dirty_bytes() as u64;
    }

    /// Whether bytes were promised that the allowance of `payer` has not paid for.
    pub fn is_unpaid_by(&self, payer: Payer) -> bool {
        self.promised() > 0 && self.payer != Some(payer)
    }

    /// Records one write of these bytes, which it copies.
    pub fn write(&mut self, off: u64, data: &[u8], now: Mono) {
        self.dirty.write(off, data);
        self.count_write(now);
    }

    /// [`Uncommitted::write`] that keeps long data without a copy.
    pub fn insert(&mut self, off: u64, data: Bytes, now: Mono) {
        self.dirty.insert(off, data);
        self.count_write(now);
    }

    fn count_write(&mut self, now: Mono) {
        self.written += 1;
        self.dirty_since.get_or_insert(now);
    }

    /// Sets the time that the next flight gives the file as its mtime.
    pub fn set_written_at(&mut self, at_ns: i64) {
        self.written_at = at_ns;
        self.keep_mtime = false;
    }

    /// A program has set mtime, so no commit of an earlier write may change it.
    pub fn mtime_was_set(&mut self) {
        self.keep_mtime = true;
        self.flights.iter_mut().for_each(|flight| flight.keep_mtime = true);
    }

    /// A caller waits for all writes so far. Returns the number of the last one; `None` if all are
    /// committed.
    pub fn want_all(&mut self) -> Option<u64> {
        if self.committed >= self.written {
            return None;
        }
        self.wanted = self.wanted.max(self.written);
        Some(self.written)
    }

    /// close(2) returns without waiting for the writes so far.
    pub fn close_early(&mut self) {
        self.closed = self.written;
    }

    /// The rename at this place in the stream waits for all writes so far.
    pub fn await_at(&mut self, place: u64) {
        self.close_early();
        self.renamed = Some(Renamed { place, upto: self.written, lost: false });
    }

    /// The rename that waited for the data is lost.
    pub fn forget_rename(&mut self) {
        self.renamed = None;
    }

    /// Drops the dirty bytes from offset `size` on. Returns their number. Floating bytes all lie
    /// behind a truncation, because the client has committed them otherwise.
    pub fn truncate(&mut self, size: u64) -> usize {
        self.dirty.truncate(if self.floats() { 0 } else { size })
    }

    // ---- flights ----

    /// Prevents new flights, unless a rename waits for them.
    pub fn freeze(&mut self) -> Option<()> {
        (!self.is_awaited()).then(|| self.frozen += 1)
    }

    /// Undoes one [`Uncommitted::freeze`] or [`Uncommitted::hold_flight`].
    pub fn thaw(&mut self) {
        self.frozen -= 1;
    }

    /// Takes the dirty bytes into a new flight; `None` if there are none. With `stripes_of` it
    /// takes only whole stripes of that layout, unless the layout stores copies.
    pub fn begin_flight(&mut self, stripes_of: Option<Layout>) -> Option<Flight> {
        let floats = self.floats();
        let pieces = match stripes_of {
            Some(layout) if !layout.is_copies() => {
                let unit = self.unit_of_flight(layout.stripe_bytes());
                self.dirty.take_units(unit)
            }
            _ => self.dirty.take(),
        };
        if pieces.is_empty() {
            return None;
        }
        let upto = if self.dirty.is_empty() { self.written } else { self.covered() };
        if self.dirty.is_empty() {
            self.dirty_since = None;
        }
        self.last_flight += 1;
        let bytes = pieces.values().map(Bytes::len).sum();
        let number = self.last_flight;
        let session = self.session;
        // The flight that leaves nothing dirty gets the time of the last write, and one before it
        // gets an earlier time.
        let before = if self.dirty.is_empty() { 0 } else { WRITES_APART_NS / 2 };
        let mtime_ns = self.written_at.saturating_sub(before);
        let pieces = Arc::new(pieces);
        let keep_mtime = self.keep_mtime;
        let flight = Flight { number, pieces, bytes, upto, session, mtime_ns, keep_mtime, floats };
        self.flights.push_back(flight.clone());
        Some(flight)
    }

    /// Takes all dirty bytes into a flight, and freezes the file once more. Returns the flight's
    /// number.
    pub fn hold_flight(&mut self) -> Option<u64> {
        let flight = self.begin_flight(None)?;
        self.frozen += 1;
        Some(flight.number)
    }

    /// Drops a flight's bytes from offset `size` on. Returns the flight, and its former length.
    pub fn truncate_flight(&mut self, number: u64, size: u64) -> Option<(Flight, usize)> {
        let flight = self.flights.iter_mut().find(|flight| flight.number == number)?;
        let before = flight.bytes;
        flight.truncate(size);
        Some((flight.clone(), before))
    }

    /// Takes the flight at this position out of the list.
    pub fn remove_flight(&mut self, at: usize) {
        self.flights.remove(at);
    }

    /// A flight was committed. This proves that all writes up to `flight.upto` are committed,
    /// unless another flight failed while this one was under way.
    pub fn flight_committed(&mut self, flight: &Flight) {
        debug_invariant!(
            self.flights.iter().all(|other| other.number > flight.number),
            "a flight commits before an older one"
        );
        self.promised = self.promised.saturating_sub(flight.bytes as u64);
        if flight.number > self.tainted {
            self.committed_upto(flight.upto);
        }
        // If nothing is dirty, no write is missing, even after a failure: the bytes of the failed
        // flight went back into the dirty map, except where newer ones had replaced them.
        if !self.is_dirty() {
            self.committed = self.written;
        }
    }

    /// A flight has failed. Those under way prove nothing about earlier writes, and waiting callers
    /// get the error.
    pub fn flight_failed(&mut self) {
        self.tainted = self.last_flight;
        self.wanted = 0;
    }

    /// Puts the bytes of a failed flight back into the dirty map, except where newer ones are.
    pub fn put_flight_back(&mut self, flight: &Flight, now: Mono) {
        if guard!(APPEND_OVERTAKES_FAILED_ONE, flight.floats) {
            self.recall_flights_behind(flight);
        }
        let newer = self.flights.iter().filter(|other| other.number > flight.number);
        let newer: Vec<_> = newer.map(|other| other.pieces.clone()).collect();
        for (off, data) in flight.pieces.iter() {
            self.put_back(*off, data, &newer, now);
        }
    }

    /// Puts a piece of a failed flight back into the dirty map, except where the map or newer
    /// flights have newer bytes.
    fn put_back(&mut self, off: u64, data: &Bytes, newer: &[Arc<BTreeMap<u64, Bytes>>], now: Mono) {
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
                self.dirty.insert_under(at, &data.slice((at - off) as usize..(a - off) as usize));
            }
            at = at.max(b);
        }
        self.dirty_since.get_or_insert(now);
    }

    /// Frees the memory of the list of flights, for a file that is closed.
    pub fn shrink(&mut self) {
        self.flights.shrink_to_fit();
    }

    // ---- the end of uncommitted bytes ----

    /// Records that all writes up to this number are committed.
    pub fn committed_upto(&mut self, upto: u64) {
        self.committed = self.committed.max(upto);
    }

    /// Records that no write so far needs a commit any more.
    pub fn all_committed(&mut self) {
        debug_invariant!(self.dirty.is_empty(), "dirty bytes count as committed");
        self.committed = self.written;
    }

    /// Counts all writes as committed if a truncation has left no uncommitted bytes.
    pub fn settle_if_clean(&mut self) {
        if !self.is_dirty() {
            self.all_committed();
            self.dirty_since = None;
        }
    }

    /// Empties the dirty map, whose bytes need no commit any more, and counts all writes as
    /// committed.
    pub fn clear(&mut self) {
        self.dirty.take();
        self.dirty_since = None;
        self.all_committed();
    }

    /// Drops the dirty bytes of a removed file. Returns their number. Flights go on, and their
    /// outcome does not matter.
    pub fn discard_dirty(&mut self) -> usize {
        let bytes = self.dirty.bytes();
        self.dirty.take();
        self.dirty_since = None;
        if self.flights.is_empty() {
            self.committed = self.written;
        }
        bytes
    }

    /// Drops all uncommitted bytes. A rename that waits for some of them is lost.
    pub fn give_up(&mut self) {
        self.flights.clear();
        if let Some(renamed) = &mut self.renamed {
            renamed.lost |= self.committed < renamed.upto;
        }
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file() -> Uncommitted {
        Uncommitted::default()
    }

    fn write(file: &mut Uncommitted, off: u64, data: &[u8]) {
        file.write(off, data, Mono(0));
    }

    #[test]
    fn a_flight_covers_every_write_before_it() {
        let mut file = file();
        write(&mut file, 0, b"aaaa");
        write(&mut file, 4, b"bb");
        let first = file.begin_flight(None).unwrap();
        assert_eq!((first.upto, first.bytes), (2, 6));
        write(&mut file, 0, b"c");
        let second = file.begin_flight(None).unwrap();
        assert_eq!(second.upto, 3);
        file.flights.pop_front();
        file.flight_committed(&first);
        assert_eq!(file.committed, 2);
    }

    #[test]
    fn a_flight_that_is_not_urgent_takes_whole_stripes() {
        let layout = Layout::new(2, 1).unwrap();
        let stripe = layout.stripe_bytes() as usize;
        let mut file = file();
        write(&mut file, 0, &vec![1; stripe + 100]);
        let flight = file.begin_flight(Some(layout)).unwrap();
        assert_eq!(flight.bytes, stripe);
        assert_eq!(flight.upto, 0, "the rest of the write is still dirty");
        assert_eq!(file.dirty.bytes(), 100);
        assert!(file.begin_flight(Some(layout)).is_none());
        let rest = file.begin_flight(None).unwrap();
        assert_eq!((rest.bytes, rest.upto), (100, 1));
    }

    #[test]
    fn bytes_of_a_failed_flight_replace_no_newer_ones() {
        let mut file = file();
        write(&mut file, 0, &[1; 100]);
        let failed = file.begin_flight(None).unwrap();
        write(&mut file, 10, &[2; 10]);
        let newer = file.begin_flight(None).unwrap();
        write(&mut file, 50, &[3; 10]);
        for (off, data) in failed.pieces.iter() {
            file.put_back(*off, data, std::slice::from_ref(&newer.pieces), Mono(1));
        }
        assert_eq!(file.dirty.spans(0, 100), [(0, 10), (20, 50), (50, 60), (60, 100)]);
        let all: Vec<u8> = file.dirty.get(20, 80).iter().flat_map(|(_, d)| d.to_vec()).collect();
        assert_eq!(all, [vec![1; 30], vec![3; 10], vec![1; 40]].concat());
    }
}
