//! Learns from finished calls how fast the link to a peer is (invariant N2).
//!
//! A caller that has much to send or to fetch cuts it into *pieces*, and has one of them under way
//! at a time. The piece is as long as the link carries in a short time. So the link's queue stays
//! short, and heartbeats, handshakes and other calls pass. If several streams share a link, each
//! piece takes longer, and all pieces shrink.

use mooseng_core::guard;
use mooseng_core::limits::FRAME_PAYLOAD_BYTES_MAX;
use mooseng_core::seam::{self, Mono, Mutex};
use std::sync::Arc;
use std::time::Duration;

/// The piece for a link whose speed is unknown, bytes. It takes half a second at 2 Mbit/s.
pub const FIRST_PIECE_BYTES: usize = 128 << 10;
/// The shortest piece, bytes. Shorter calls say nothing about the speed.
const PIECE_BYTES_MIN: usize = 8 << 10;
/// A piece is at most so many times as long as a call that has passed, because a link may let a
/// burst through.
const GROWTH_MAX: usize = 4;
/// One late call divides the piece by at most this, because the cause may be a stall of either
/// process.
const SHRINKAGE_MAX: usize = 8;
/// How long a piece should occupy the link. It is well below the time for which masters wait for a
/// heartbeat.
pub const PIECE_TIME: Duration = Duration::from_millis(150);
/// A piece occupies a far link for so many round trips, because the link rests for one round trip
/// between two pieces.
const PIECE_ROUND_TRIPS: u32 = 4;
/// A link is slow if its piece is shorter than this, bytes: below about 56 Mbit/s.
pub const SLOW_PIECE_BYTES: usize = 1 << 20;
/// Streams that share a link only shorten each other's pieces. There is room for more while these
/// have so many bytes.
pub const ROOMY_PIECE_BYTES: usize = 64 << 10;

/// A link counts as crowded for so long after a call that has shown it.
pub const CROWDED_FOR: Duration = Duration::from_secs(2);

/// The direction in which the bytes of a call travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To the peer, in the request.
    Out,
    /// From the peer, in the reply.
    In,
}

/// What a process knows about its link to one peer.
pub(super) struct Pace {
    state: Mutex<State>,
    clock: Arc<PatientClock>,
}

struct State {
    /// The time that a call without bytes spends on the link.
    round_trip: Duration,
    /// The piece for each [`Direction`], bytes.
    pieces: [usize; 2],
    /// The piece that would have suited the last long call in each direction, bytes.
    latest: [usize; 2],
    /// Until then the link counts as crowded.
    crowded_until: Mono,
}

impl Pace {
    /// For a link of unknown speed. If it turns out to be slow, its transfers hold `clock` back.
    pub fn new(clock: Arc<PatientClock>) -> Pace {
        let state = State {
            round_trip: Duration::MAX,
            pieces: [FIRST_PIECE_BYTES; 2],
            latest: [FIRST_PIECE_BYTES; 2],
            crowded_until: Mono(0),
        };
        Pace { state: Mutex::new(state), clock }
    }

    /// Most bytes that one call should carry.
    pub fn piece(&self, direction: Direction) -> usize {
        self.state.lock().pieces[direction as usize]
    }

    /// The bytes that the link carries in [`PIECE_TIME`]. A long queue makes a link seem far and
    /// its pieces long, but not this.
    pub fn room(&self, direction: Direction) -> usize {
        let state = self.state.lock();
        let wanted = PIECE_TIME.max(state.round_trip.saturating_mul(PIECE_ROUND_TRIPS));
        (state.pieces[direction as usize] as u128 * PIECE_TIME.as_micros() / wanted.as_micros())
            as usize
    }

    /// The link's speed in its last long call, as the piece that would have suited it. Unlike
    /// [`Pace::piece`] it follows each call at once.
    pub fn latest_speed(&self, direction: Direction) -> usize {
        self.state.lock().latest[direction as usize]
    }

    /// Whether calls have lately spent much of a piece's time on the link.
    pub fn is_crowded(&self) -> bool {
        seam::now() < self.state.lock().crowded_until
    }

    /// When bytes of this process have last crossed a slow link, to any peer. The link may be the
    /// process's own, and then everything for this peer waits behind such bytes.
    pub fn others_moved_at(&self) -> Option<Mono> {
        let Lag { behind, counted } = *self.clock.0.lock();
        guard!(QUEUED_CALL_TIMES_OUT, !behind.is_zero()).then_some(counted)
    }

    /// Whether the round trip is so long that it makes the pieces longer.
    pub fn seems_far(&self) -> bool {
        self.state.lock().round_trip > PIECE_TIME / PIECE_ROUND_TRIPS
    }

    /// A call, a ping or a hello has carried `bytes`, and has taken this time without the work of
    /// the peer's handler.
    pub fn passed(&self, direction: Direction, bytes: usize, took: Duration) {
        self.passed_at(seam::now(), direction, bytes, took);
    }

    fn passed_at(&self, now: Mono, direction: Direction, bytes: usize, took: Duration) {
        let mut state = self.state.lock();
        state.round_trip = state.round_trip.min(took);
        if bytes < PIECE_BYTES_MIN {
            return;
        }
        let occupied = took - state.round_trip;
        let wanted = PIECE_TIME.max(state.round_trip * PIECE_ROUND_TRIPS);
        let fits = bytes as u128 * wanted.as_micros() / occupied.as_micros().max(1);
        let fits = fits.min(FRAME_PAYLOAD_BYTES_MAX as u128) as usize;
        state.latest[direction as usize] = fits;
        let piece = &mut state.pieces[direction as usize];
        *piece = if occupied > wanted {
            fits.clamp(*piece / SHRINKAGE_MAX, *piece).max(PIECE_BYTES_MIN)
        } else {
            fits.min(bytes * GROWTH_MAX).max(*piece)
        };
        if occupied > wanted / 2 && bytes < PIECE_BYTES_MIN * 2 {
            // Even the shortest pieces take long. The route may have become longer, and then they
            // must grow again. The time behind this process's other transfers is no sign of that.
            state.round_trip += occupied.min(now.since(self.clock.0.lock().counted)) / 16;
        }
        if occupied > wanted / 3 {
            state.crowded_until = now + CROWDED_FOR;
        }
        drop(state);
        if fits < SLOW_PIECE_BYTES && occupied > PIECE_TIME / 4 {
            self.clock.hold_back(now, occupied);
        }
    }

    /// A call got no answer. The link may have become slower, and an older peer does not say that a
    /// request moves.
    pub fn failed(&self) {
        let pieces = &mut self.state.lock().pieces;
        *pieces = pieces.map(|piece| piece.min(FIRST_PIECE_BYTES));
    }
}

/// The clock for deadlines of operations that consist of many calls, or wait behind them. It almost
/// stands still while the process's bytes cross a slow link. It runs at a sixteenth of its speed
/// then, so that an operation still ends if it must send its bytes again and again.
#[derive(Default)]
pub struct PatientClock(Mutex<Lag>);

#[derive(Default)]
struct Lag {
    /// How far the clock is behind [`seam::now`].
    behind: Duration,
    /// The end of the last slow transfer. Transfers that overlap count once.
    counted: Mono,
}

impl PatientClock {
    /// The time on this clock. It may step back, and cannot be compared with [`seam::now`].
    pub fn now(&self) -> Mono {
        seam::now() - self.0.lock().behind
    }

    /// Whether bytes of this process have lately crossed a slow link.
    pub fn is_held_back(&self) -> bool {
        let Lag { behind, counted } = *self.0.lock();
        !behind.is_zero() && seam::now() < counted + CROWDED_FOR
    }

    /// The result of `work`; `None` if it has not ended when `deadline` has passed on this clock.
    pub fn timeout<F: Future>(
        &self,
        deadline: Duration,
        work: F,
    ) -> impl Future<Output = Option<F::Output>> {
        // The box keeps the futures of all callers small. They are copied also where they end
        // without waiting.
        self.within(deadline, Box::pin(work))
    }

    async fn within<F: Future + Unpin>(
        &self,
        deadline: Duration,
        mut work: F,
    ) -> Option<F::Output> {
        let mut left = deadline;
        let mut behind = self.0.lock().behind;
        while !left.is_zero() {
            if let Ok(done) = tokio::time::timeout(left, &mut work).await {
                return Some(done);
            }
            let before = std::mem::replace(&mut behind, self.0.lock().behind);
            left = behind - before;
        }
        None
    }

    /// A slow link has been occupied for this time, until now.
    fn hold_back(&self, now: Mono, occupied: Duration) {
        let mut lag = self.0.lock();
        let counted = std::mem::replace(&mut lag.counted, now);
        lag.behind += occupied.min(now.since(counted)) * 15 / 16;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends so many pieces over a link, and returns the next piece.
    fn after(pace: &Pace, pieces: usize, round_trip_ms: u64, bytes_per_second: u64) -> usize {
        for _ in 0..pieces {
            let bytes = pace.piece(Direction::Out);
            let micros = round_trip_ms * 1000 + bytes as u64 * 1_000_000 / bytes_per_second;
            let took = Duration::from_micros(micros);
            let now = pace.clock.0.lock().counted + took;
            pace.passed_at(now, Direction::Out, bytes, took);
        }
        pace.piece(Direction::Out)
    }

    #[test]
    fn pieces_follow_the_link() {
        let pace = Pace::new(Arc::default());
        pace.passed(Direction::Out, 0, Duration::from_millis(1));
        assert!(after(&pace, 3, 1, 1_000_000_000) >= 4 << 20, "a fast link gets whole appends");
        assert_eq!(after(&pace, 4, 1, 250_000), 37_500, "150 ms at 2 Mbit/s");
        assert_eq!(
            pace.piece(Direction::In),
            FIRST_PIECE_BYTES,
            "the other direction has its own speed"
        );
        assert!(after(&pace, 40, 300, 100_000_000) >= 4 << 20, "a longer route is no slow link");
        pace.failed();
        assert_eq!(pace.piece(Direction::Out), FIRST_PIECE_BYTES);
    }

    #[test]
    fn the_wait_behind_other_transfers_is_no_longer_route() {
        let pace = Pace::new(Arc::default());
        let mut now = Mono(0);
        pace.passed_at(now, Direction::In, 0, Duration::from_millis(1));
        for _ in 0..10 {
            now = now + Duration::from_millis(33);
            pace.passed_at(now, Direction::In, PIECE_BYTES_MIN, Duration::from_millis(330));
        }
        assert!(!pace.seems_far(), "ten calls have shared a link of 2 Mbit/s");
    }
}
