//! Remembers each period without a leader until an event records it.
//!
//! No event can be committed in such a period. The next leader may have been down meanwhile, and may
//! lose its leadership before its first check. So each master reports its own outage to every leader,
//! until it finds the event in its tables. A follower that finds its leader unchanged was only cut off
//! by itself, and reports nothing.

use mooseng_core::guard;
use mooseng_core::ids::Term;
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::tables::{Counters, Events};
use mooseng_tables::{Read, TableError, View};
use std::time::Duration;

/// The check that an outage's event belongs to.
pub(super) const NO_LEADER: &str = "no_leader";
/// The same for the first event of a leader. A leader that restarts may keep its term.
pub(super) const NEW_LEADER: &str = "new_leader";
/// A leader that has restarted commits that event before a follower has made this many checks.
const CHECKS_UNTIL_DISMISSED: u32 = 3;

/// What a master knows of its leader at a check.
#[derive(Clone, Copy)]
pub(super) struct Leadership {
    pub term: Term,
    /// This master is the leader.
    pub is_own: bool,
}

/// The periods in which one master has known no leader.
#[derive(Default)]
pub(super) struct Outages {
    ongoing: Option<Beginning>,
    unrecorded: Option<Unrecorded>,
}

#[derive(Clone, Copy)]
struct Beginning {
    at: Mono,
    /// The term of the last leader before the outage.
    term: Term,
    /// An event about this outage has at least this number.
    first_event: u64,
}

/// An outage that has ended.
struct Unrecorded {
    began: Beginning,
    length: Duration,
    /// Whether the cluster is known to have lacked a leader, and not only this master.
    is_confirmed: bool,
    /// Number of checks since the outage.
    checks: u32,
}

impl Outages {
    /// Records that this master has not heard the leader of this term since this time, or longer.
    pub fn begin(&mut self, at: Mono, term: Term, tables: &impl Read) -> Result<(), TableError> {
        if self.ongoing.is_none() {
            let first_event = tables.get::<Counters>(&0)?.unwrap_or_default().events;
            self.ongoing = Some(Beginning { at, term, first_event });
        }
        Ok(())
    }

    /// Records that this master knows a leader. Returns whether that ends an outage.
    pub fn end(&mut self) -> bool {
        let Some(began) = self.ongoing.take() else { return false };

        let earlier = self.confirmed().map_or(Duration::ZERO, |outage| outage.length);
        let length = seam::now().since(began.at).max(earlier);
        let is_confirmed = !earlier.is_zero();
        self.unrecorded = Some(Unrecorded { began, length, is_confirmed, checks: 0 });
        true
    }

    /// Confirms or forgets the last outage. Must be called at each check that finds a leader.
    pub fn review(&mut self, leader: Leadership, tables: &impl Read) -> Result<(), TableError> {
        let Some(outage) = &mut self.unrecorded else { return Ok(()) };
        let first_event = outage.began.first_event;

        let is_new_leader =
            leader.term != outage.began.term || has_event(tables, NEW_LEADER, first_event)?;
        outage.is_confirmed |= leader.is_own || !guard!(LONE_MASTER_REPORTS_OUTAGE, !is_new_leader);
        outage.checks += 1;

        let is_dismissed = !outage.is_confirmed && outage.checks >= CHECKS_UNTIL_DISMISSED;
        if is_dismissed || has_event(tables, NO_LEADER, first_event)? {
            self.unrecorded = None;
        }
        Ok(())
    }

    /// Whether this master has known no leader at its last check.
    pub fn is_ongoing(&self) -> bool {
        self.ongoing.is_some()
    }

    /// The length of the longest confirmed outage that no event records yet. This reads the tables, because
    /// another leader may ask before this master's next check.
    pub fn reported_length(&self, tables: impl FnOnce() -> View) -> Duration {
        // The next check reports an error of the tables.
        let is_unrecorded = |outage: &&Unrecorded| {
            has_event(&tables(), NO_LEADER, outage.began.first_event).is_ok_and(|has| !has)
        };
        self.confirmed().filter(is_unrecorded).map_or(Duration::ZERO, |outage| outage.length)
    }

    fn confirmed(&self) -> Option<&Unrecorded> {
        self.unrecorded.as_ref().filter(|outage| outage.is_confirmed)
    }
}

fn has_event(tables: &impl Read, check: &str, first_event: u64) -> Result<bool, TableError> {
    for row in tables.range::<Events>(&first_event, None) {
        if row?.1.problem.is_some_and(|problem| problem.check == check) {
            return Ok(true);
        }
    }
    Ok(false)
}
