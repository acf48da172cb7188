//! Remembers each period without a leader until an event records it.
//!
//! No event can be committed in such a period. The next leader may have been down meanwhile, and may
//! lose its leadership before its first check. So each master reports its own outage to every leader,
//! until it finds the event in its tables.

use mooseng_core::guard;
use mooseng_core::ids::Term;
use mooseng_core::pb::EventRow;
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::tables::{Counters, Events};
use mooseng_tables::{Read, TableError};
use std::time::Duration;

/// The check that an outage's event belongs to.
pub(super) const CHECK: &str = "no_leader";
/// A leader accepts the masters' reports at this many checks after a gap in its leadership. A later
/// report comes from a master that was cut off by itself.
pub(super) const ACCEPTED_CHECKS: u32 = 4;
/// A master gives its report up after this many checks under one leader.
const REPORTED_CHECKS: u32 = ACCEPTED_CHECKS * 2;

/// The periods in which one master has known no leader.
#[derive(Default)]
pub(super) struct Outages {
    ongoing: Option<Ongoing>,
    unrecorded: Option<Unrecorded>,
}

struct Ongoing {
    since: Mono,
    /// An event about this outage has at least this number.
    first_event: u64,
}

/// An outage that has ended.
struct Unrecorded {
    length: Duration,
    first_event: u64,
    /// The term of the latest leader, and the number of this master's checks under that leader.
    term: Term,
    checks: u32,
}

impl Outages {
    /// Records that this master has known no leader since this time, or longer.
    pub fn begin(&mut self, since: Mono, tables: &impl Read) -> Result<(), TableError> {
        if self.ongoing.is_none() {
            let first_event = tables.get::<Counters>(&0)?.unwrap_or_default().events;
            self.ongoing = Some(Ongoing { since, first_event });
        }
        Ok(())
    }

    /// Records that this master knows a leader of this term. Returns whether that ends an outage.
    pub fn end(&mut self, term: Term) -> bool {
        let Some(Ongoing { since, first_event }) = self.ongoing.take() else { return false };

        let length = seam::now().since(since).max(self.unrecorded_length());
        self.unrecorded = Some(Unrecorded { length, first_event, term, checks: 0 });
        true
    }

    /// Forgets an outage that an event records, or that the leader of this term has ignored. Must be
    /// called at each check.
    pub fn forget_recorded(&mut self, term: Term, tables: &impl Read) -> Result<(), TableError> {
        let Some(outage) = &mut self.unrecorded else { return Ok(()) };

        let is_given_up = if outage.term == term {
            outage.checks += u32::from(self.ongoing.is_none());
            outage.checks > REPORTED_CHECKS
        } else {
            outage.term = term;
            outage.checks = 0;
            !guard!(OUTAGE_REPORTED_ONCE, true)
        };
        if is_given_up || has_outage_event(tables, outage.first_event)? {
            self.unrecorded = None;
        }
        Ok(())
    }

    /// Whether this master has known no leader at its last check.
    pub fn is_ongoing(&self) -> bool {
        self.ongoing.is_some()
    }

    /// The length of the longest outage that has ended, and that no event records yet.
    pub fn unrecorded_length(&self) -> Duration {
        self.unrecorded.as_ref().map_or(Duration::ZERO, |outage| outage.length)
    }
}

fn has_outage_event(tables: &impl Read, first_event: u64) -> Result<bool, TableError> {
    let is_outage = |event: EventRow| event.problem.is_some_and(|problem| problem.check == CHECK);
    for row in tables.range::<Events>(&first_event, None) {
        if is_outage(row?.1) {
            return Ok(true);
        }
    }
    Ok(false)
}
