//! Which of the connections to a peer a call takes (invariant N5). One task decrypts all bytes of a
//! connection, so a fast stream needs several, and a short call must not queue behind it.

use crate::pace::{Direction, Pace, ROOMY_PIECE_BYTES, SLOW_PIECE_BYTES};
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, shrunk};
use std::time::Duration;

/// A call that moves so many bytes is part of a stream.
pub const LONG_BYTES: usize = 64 << 10;
/// A stream has ended after a pause of this length.
const PAUSE: Duration = Duration::from_millis(500);
/// A stream is spread after so many calls. A shorter one would not pay for the handshakes.
const SPREAD_AFTER: usize = 8;
/// Most connections of one stream.
const WAYS_MAX: usize = 8;

/// One of the connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    Short,
    Bulk,
    /// Stands in for `Bulk` while a stream runs, and is closed when it is idle. Number 0 carries the
    /// short calls.
    Spare(usize),
}

/// The latest stream to or from one peer.
#[derive(Default)]
pub(super) struct Stream {
    calls: usize,
    ends: Mono,
}

impl Stream {
    /// When the stream ends unless it goes on. One that is too short to be spread does not count.
    pub fn ends(&self) -> Mono {
        if self.is_spread() { self.ends } else { Mono(0) }
    }

    fn is_spread(&self) -> bool {
        self.calls >= shrunk!(SPREAD_AFTER, 1)
    }

    /// The best connection for a bulk call that moves so many bytes, in a process with so many
    /// network threads.
    pub fn way(&mut self, bytes: usize, threads: usize, pace: &Pace) -> Way {
        let now = seam::now();
        if now >= self.ends {
            self.calls = 0;
        }
        let is_long = bytes >= shrunk!(LONG_BYTES, 8 << 10);
        if is_long {
            *self = Stream { calls: self.calls + 1, ends: now + PAUSE };
        }
        if !self.is_spread() {
            return Way::Bulk;
        }
        // On a very slow link the calls must see each other move (invariant N1).
        let [inward, outward] = [Direction::In, Direction::Out].map(|it| pace.room(it));
        if !is_long {
            return if inward.min(outward) >= ROOMY_PIECE_BYTES {
                Way::Spare(0)
            } else {
                Way::Bulk
            };
        }
        let is_fast =
            inward.max(outward) >= shrunk!(SLOW_PIECE_BYTES, 128 << 10) && !pace.is_crowded();
        match self.calls % threads.clamp(1, WAYS_MAX) {
            nth @ 1.. if guard!(STREAM_KEEPS_ONE_CONNECTION, is_fast) => Way::Spare(nth),
            _ => Way::Bulk,
        }
    }
}
