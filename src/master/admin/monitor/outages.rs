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
/// If one leader has recorded no event for this long, only this master was cut off.
const REPORTED_FOR: Duration = Duration::from_secs(60);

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
    /// The term of the latest leader, and since when this master has known it.
    term: Term,
    term_began: Mono,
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

        let now = seam::now();
        let length = now.since(since).max(self.unrecorded_length());
        self.unrecorded = Some(Unrecorded { length, first_event, term, term_began: now });
        true
    }

    /// Forgets an outage that an event records, or that the leader of this term has ignored.
    pub fn forget_recorded(&mut self, term: Term, tables: &impl Read) -> Result<(), TableError> {
        let Some(outage) = &mut self.unrecorded else { return Ok(()) };

        let is_given_up = if outage.term == term {
            self.ongoing.is_none() && seam::now().since(outage.term_began) > REPORTED_FOR
        } else {
            outage.term = term;
            outage.term_began = seam::now();
            !guard!(OUTAGE_REPORTED_ONCE, true)
        };
        if is_given_up || has_outage_event(tables, outage.first_event)? {
            self.unrecorded = None;
        }
        Ok(())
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
