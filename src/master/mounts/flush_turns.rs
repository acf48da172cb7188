//! The flushes of one session. A client works on one flush at a time, and all callers that were waiting
//! when it was asked share it.

use mooseng_core::seam::{self, Mono};
use std::time::Duration;

/// How long a mount may take for a flush.
pub(super) const FLUSH_DEADLINE: Duration = Duration::from_secs(5);

/// Numbers the callers in their order. A flush serves only those that came before it was asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(pub u64);

/// What a caller's ticket has come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The caller must ask for a flush now.
    Unasked,
    /// Its flush is under way, or an earlier one that must end first.
    Waiting,
    /// Its flush is under way, but the client has finished none within [`FLUSH_DEADLINE`].
    Overdue,
    Done,
}

struct Pending {
    /// Random, so that a client does not take it for a flush of another leader.
    number: u64,
    serves: Ticket,
    /// Since when the client has owed a flush.
    since: Mono,
}

#[derive(Default)]
pub(super) struct Flushes {
    pending: Option<Pending>,
    served: Ticket,
}

impl Flushes {
    pub fn progress(&self, ticket: Ticket) -> Progress {
        match &self.pending {
            _ if ticket <= self.served => Progress::Done,
            Some(pending) if seam::now().since(pending.since) < FLUSH_DEADLINE => Progress::Waiting,
            Some(pending) if ticket <= pending.serves => Progress::Overdue,
            // A client does not repeat a flush that has failed, so an overdue one is replaced.
            _ => Progress::Unasked,
        }
    }

    /// Begins a flush for the tickets up to this one.
    pub fn ask(&mut self, serves: Ticket) {
        let since = self.pending.as_ref().map_or_else(seam::now, |pending| pending.since);
        self.pending = Some(Pending { number: seam::rng::random_u64() | 1, serves, since });
    }

    /// The number of the pending flush; 0 if there is none.
    pub fn number(&self) -> u64 {
        self.pending.as_ref().map_or(0, |pending| pending.number)
    }

    /// The client has carried out the flush with this number.
    pub fn confirm(&mut self, number: u64) {
        if let Some(done) = self.pending.take_if(|pending| pending.number == number) {
            self.served = done.serves;
        }
    }
}
