//! Bounds the handshakes that a listener has under way.

use std::collections::VecDeque;
use tokio::sync::oneshot;

/// The handshakes under way, oldest first. A new one displaces the oldest, because an honest peer
/// is done within milliseconds. If new ones were refused instead, peers that never finish would
/// keep all others out.
pub struct Handshakes {
    under_way: VecDeque<oneshot::Sender<()>>,
    most: usize,
}

impl Handshakes {
    /// For at most this many handshakes at once.
    pub fn new(most: usize) -> Handshakes {
        Handshakes { under_way: VecDeque::new(), most }
    }

    /// Counts a handshake until the result is dropped. The result becomes ready if the handshake
    /// must be given up.
    pub fn begin(&mut self) -> oneshot::Receiver<()> {
        self.under_way.retain(|handshake| !handshake.is_closed());
        if self.under_way.len() >= self.most {
            self.under_way.pop_front();
        }
        let (handshake, displaced) = oneshot::channel();
        self.under_way.push_back(handshake);
        displaced
    }
}
