//! Appended bytes that *float*: they have an order, but no offset until the masters apply their
//! commit (invariant K1).
//!
//! The uncommitted bytes of a file either all float, or all have offsets. Floating bytes lie in the
//! dirty map too, without gaps, at offsets that say nothing but their order.

use super::{Flight, Uncommitted};
use crate::types::Handle;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark};
use std::collections::VecDeque;
use std::time::Duration;

/// The client remembers the ends of floating writes at least this many bytes apart, which bounds
/// their memory.
const ENDS_APART: u64 = 4096;
/// How long the client waits for the second part of an append that the kernel may have split.
const CONTINUED_WITHIN: Duration = Duration::from_millis(200);

/// What the client keeps of a file to which programs append.
#[derive(Debug, Default)]
pub(super) struct Appends {
    /// Whether the uncommitted bytes float. It means nothing while the file has none.
    floating: bool,
    /// The file is at least this long once they are committed, unless another mount truncates it.
    size: u64,
    /// Offsets in the dirty map at which a write ends, in order. A flight may end only there.
    ends: VecDeque<u64>,
    /// The last write may be the first part of a record: its open file, and until when the rest may
    /// come.
    unfinished: Option<(Handle, Mono)>,
    /// Where the search for inline pieces in the middle of the file goes on.
    swept_to: u64,
}

/// How a write finds its place in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placing {
    /// The client knows the offset.
    Fixed,
    /// The masters choose the offset.
    Floating,
}

impl Uncommitted {
    fn appends(&mut self) -> &mut Appends {
        self.appends.get_or_insert_default()
    }

    /// How the uncommitted bytes find their place; `None` if there are none.
    pub fn placing(&self) -> Option<Placing> {
        let placing = if self.floats() { Placing::Floating } else { Placing::Fixed };
        self.is_dirty().then_some(placing)
    }

    /// Whether the file has floating bytes.
    pub fn floats(&self) -> bool {
        self.floating_size().is_some()
    }

    /// The least size that the file has once its floating bytes are committed; `None` if it has
    /// none.
    pub fn floating_size(&self) -> Option<u64> {
        let appends = self.appends.as_ref().filter(|appends| appends.floating);
        appends.filter(|_| self.is_dirty()).map(|appends| appends.size)
    }

    /// Whether such a write may enter the dirty map now.
    pub fn takes(&self, placing: Placing) -> bool {
        let mixes = guard!(
            WRITE_JOINS_FLOATING_BYTES,
            self.placing().is_some_and(|present| present != placing)
        );
        !mixes && (self.barred[placing as usize] == 0 || self.is_unfinished())
    }

    /// Keeps such writes out until [`Uncommitted::unbar`], so that a wait for the end of their
    /// bytes ends.
    pub fn bar(&mut self, placing: Placing) {
        self.barred[placing as usize] += 1;
    }

    /// Undoes one [`Uncommitted::bar`].
    pub fn unbar(&mut self, placing: Placing) {
        self.barred[placing as usize] -= 1;
    }

    /// Must be called before a write of `len` bytes enters the dirty map. `off` is its offset in
    /// the file, or for a floating write the size that the file has at least. `unfinished` names
    /// the open file if the rest of the record may follow (invariant K5). Returns the write's
    /// offset in the dirty map.
    pub fn make_place(
        &mut self,
        placing: Placing,
        (off, len): (u64, u64),
        unfinished: Option<Handle>,
    ) -> u64 {
        let floating = placing == Placing::Floating;
        if !floating && unfinished.is_none() && self.appends.is_none() {
            return off;
        }
        let at = self.pieces_end();
        let appends = self.appends();
        appends.floating = floating;
        appends.unfinished = unfinished.map(|handle| (handle, seam::now() + CONTINUED_WITHIN));
        if !floating {
            return off;
        }
        if at == 0 {
            appends.ends.clear();
        }
        appends.size = off + len;
        let is_apart = appends.ends.back().is_none_or(|last| at + len >= last + ENDS_APART);
        if is_apart && unfinished.is_none() {
            appends.ends.push_back(at + len);
        }
        at
    }

    /// Whether the dirty map may end in the middle of a record. Then no flight begins.
    pub fn is_unfinished(&self) -> bool {
        let unfinished = self.appends.as_ref().and_then(|appends| appends.unfinished);
        unfinished.is_some_and(|(_, until)| !self.dirty.is_empty() && seam::now() < until)
    }

    /// Records that no write through this open file is under way in the kernel; with `None`,
    /// through any. Returns whether flights had to wait for such a write.
    pub fn finish_record(&mut self, through: Option<Handle>) -> bool {
        let ends = |(handle, _): &mut (Handle, Mono)| through.is_none_or(|done| done == *handle);
        self.appends.as_mut().and_then(|appends| appends.unfinished.take_if(ends)).is_some()
    }

    /// How many bytes a flight takes at a time that should consist of whole stripes of this length.
    /// Floating bytes leave the dirty map only with their whole writes, so the flight reaches to
    /// the end of a write behind its stripes.
    pub(super) fn unit_of_flight(&mut self, stripe: u64) -> u64 {
        let bytes = self.dirty.bytes() as u64;
        let end = self.dirty.end();
        if !guard!(APPEND_CUT_AT_STRIPE, self.floats()) || bytes < stripe {
            return stripe;
        }
        let start = end - bytes;
        let stripes_end = end - bytes % stripe;
        let cut = self.appends().ends.iter().copied().find(|cut| *cut >= stripes_end);
        cut.unwrap_or(end) - start
    }

    /// A floating flight was committed, and the file has `size` bytes with it.
    pub fn landed(&mut self, flight: &Flight, size: u64) {
        let left = self.dirty_bytes() as u64;
        let appends = self.appends();
        appends.size = size + left;
        appends.ends.retain(|end| *end > flight.end());
    }

    /// Takes the flights behind a failed floating one back into the dirty map, so that none
    /// overtakes it (invariant K2).
    pub(super) fn recall_flights_behind(&mut self, failed: &Flight) {
        while let Some(flight) = self.flights.pop_back_if(|flight| flight.number > failed.number) {
            mark!("appends wait behind failed ones");
            flight.pieces.iter().for_each(|(off, data)| _ = self.dirty.insert_under(*off, data));
        }
    }

    /// The offset in the file from which the next search for inline pieces begins.
    pub fn swept_to(&mut self) -> &mut u64 {
        &mut self.appends().swept_to
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::erasure::Layout;

    fn append(file: &mut Uncommitted, data: &[u8], unfinished: Option<Handle>) {
        let size = file.floating_size().unwrap_or(1_000);
        let at = file.make_place(Placing::Floating, (size, data.len() as u64), unfinished);
        file.write(at, data, Mono(0));
    }

    #[test]
    fn a_flight_of_stripes_ends_with_a_write() {
        let layout = Layout::new(2, 1).unwrap();
        let stripe = layout.stripe_bytes() as usize;
        let mut file = Uncommitted::default();
        (0..stripe / 5_000 + 3).for_each(|_| append(&mut file, &[1; 5_000], None));
        let flight = file.begin_flight(Some(layout)).unwrap();
        assert_eq!((flight.bytes, file.dirty.bytes()), (stripe.next_multiple_of(5_000), 10_000));
        assert!(file.begin_flight(Some(layout)).is_none());
    }

    #[test]
    fn later_appends_wait_behind_a_failed_flight() {
        let mut file = Uncommitted::default();
        append(&mut file, b"one ", None);
        let failed = file.begin_flight(None).unwrap();
        append(&mut file, b"two ", None);
        file.begin_flight(None).unwrap();
        append(&mut file, b"three", None);
        assert_eq!(file.floating_size(), Some(1_013));
        assert!(!file.takes(Placing::Fixed));
        file.remove_flight(0);
        file.put_flight_back(&failed, Mono(0));
        assert!(file.flights.is_empty());
        let again = file.begin_flight(None).unwrap();
        let bytes: Vec<u8> = again.pieces.values().flatten().copied().collect();
        assert_eq!((&bytes[..], again.floats), (&b"one two three"[..], true));
    }

    #[test]
    fn only_its_own_close_or_a_sync_finishes_a_record() {
        let mut file = Uncommitted::default();
        for finisher in [Some(Handle(1)), None] {
            append(&mut file, b"part", Some(Handle(1)));
            assert!(!file.finish_record(Some(Handle(2))));
            assert!(file.finish_record(finisher) && !file.is_unfinished());
        }
    }
}
