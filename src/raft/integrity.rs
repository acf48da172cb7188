//! What is known to be wrong with this master's tables (invariant C4).
//!
//! A master whose tables are corrupt is *quarantined*. It goes on voting and storing the log, because
//! neither needs the tables. But it applies no entries, writes no checkpoints, answers no clients and
//! does not lead, until the module `rebuild` has replaced the tables.

use mooseng_core::mark;
use mooseng_core::pb::{self, TablesState};
use mooseng_core::seam::{self, Mono, Mutex};
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Why a master is quarantined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The tables fail one of their own checks.
    Damage,
    /// The tables differ from those of a majority.
    Outvoted,
    /// A log entry cannot be applied.
    Entry,
    /// The tables were discarded to make room for current ones.
    Space,
}

impl Cause {
    /// Whether the content of the tables is wrong.
    pub fn is_corruption(self) -> bool {
        matches!(self, Cause::Damage | Cause::Outvoted)
    }
}

/// A reason for a quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub cause: Cause,
    pub text: String,
}

/// The findings about one master's tables, shared by its tasks. No other lock is taken under its
/// lock.
#[derive(Default)]
pub struct Integrity {
    /// Whether `Notes::quarantine` is set, for each call of a client.
    is_quarantined: AtomicBool,
    notes: Mutex<Notes>,
    /// Notified when a quarantine begins.
    pub quarantined: Notify,
    /// Notified when a scrub should begin at once.
    pub scrub_wanted: Notify,
}

#[derive(Default)]
struct Notes {
    quarantine: Option<Finding>,
    /// Whether the tables were replaced since that finding, and only lack entries.
    is_replaced: bool,
    /// Why the last attempt to replace them has failed.
    obstacle: Option<String>,
    /// Damage with which this master goes on serving.
    damage: Option<String>,
    dispute: Option<String>,
    /// The last repair, and what it has repaired.
    repaired: Option<(Mono, String)>,
    repairs: u64,
    scrubbed: Option<Mono>,
    /// Number of scrubs that were ordered, and that number when the last finished scrub began.
    scrubs_ordered: u64,
    scrubs_served: u64,
}

impl Notes {
    fn note_repair(&mut self, what: String) {
        tracing::warn!("repaired this master's metadata; the fault was: {what}");
        self.repaired = Some((seam::now(), what));
        self.repairs += 1;
    }
}

impl Integrity {
    pub fn is_quarantined(&self) -> bool {
        self.is_quarantined.load(Ordering::Relaxed)
    }

    /// Whether the present tables must not be changed, checkpointed or sent.
    pub fn is_frozen(&self) -> bool {
        self.is_quarantined() && !self.notes.lock().is_replaced
    }

    /// The reason for the quarantine, if there is one.
    pub fn finding(&self) -> Option<Finding> {
        self.notes.lock().quarantine.clone()
    }

    /// Quarantines this master. An earlier finding about the same tables stays.
    pub fn quarantine(&self, cause: Cause, text: String) {
        let mut notes = self.notes.lock();
        if notes.quarantine.is_some() && !notes.is_replaced {
            return;
        }

        mark!("raft: master quarantined");
        tracing::error!("{text}; this master stops serving until it has rebuilt its metadata");
        notes.quarantine = Some(Finding { cause, text });
        notes.is_replaced = false;
        self.is_quarantined.store(true, Ordering::Relaxed);
        self.quarantined.notify_one();
    }

    /// Sound tables have replaced the old ones.
    pub fn note_replaced(&self) {
        let mut notes = self.notes.lock();
        notes.is_replaced = true;
        notes.obstacle = None;
        notes.dispute = None;
        if let Some(what) = notes.damage.take().filter(|_| notes.quarantine.is_none()) {
            notes.note_repair(what);
        }
    }

    /// The new tables have all committed entries. Ends the quarantine, unless they have failed too.
    pub fn note_caught_up(&self) {
        let notes = &mut *self.notes.lock();
        if let Some(finding) = notes.quarantine.take_if(|_| notes.is_replaced) {
            mark!("raft: quarantine ended");
            match finding.cause {
                Cause::Space => tracing::info!("this master has current metadata again"),
                _ => notes.note_repair(finding.text),
            }
            self.is_quarantined.store(false, Ordering::Relaxed);
        }
    }

    /// The start has replaced tables with this fault.
    pub fn note_repair(&self, what: String) {
        self.notes.lock().note_repair(what);
    }

    /// Records why the tables cannot be replaced yet.
    pub fn note_obstacle(&self, why: String) {
        let mut notes = self.notes.lock();
        if notes.obstacle.as_ref() != Some(&why) {
            tracing::warn!("this master cannot rebuild its metadata yet: {why}");
            notes.obstacle = Some(why);
        }
    }

    /// Records damage with which this master goes on serving.
    pub fn note_damage(&self, what: String) {
        tracing::error!("this master's metadata is damaged: {what}");
        self.notes.lock().damage = Some(what);
    }

    /// That damage is gone, if there was any.
    pub fn note_intact(&self) {
        let mut notes = self.notes.lock();
        if let Some(what) = notes.damage.take() {
            notes.note_repair(what);
        }
    }

    /// Records that the tables differ from another master's without a majority for either, or that
    /// they no longer do. A scrub may settle a new dispute.
    pub fn note_dispute(&self, dispute: Option<String>) {
        let before = std::mem::replace(&mut self.notes.lock().dispute, dispute.clone());
        if let (None, Some(what)) = (before, dispute) {
            mark!("raft: tables disputed");
            tracing::error!(
                "{what}, and no quorum agrees on one version; no metadata will be replaced"
            );
            self.order_scrub();
        }
    }

    pub fn order_scrub(&self) {
        self.notes.lock().scrubs_ordered += 1;
        self.scrub_wanted.notify_one();
    }

    /// The number for [`Integrity::note_scrubbed`], and whether an order waits.
    pub fn scrub_orders(&self) -> (u64, bool) {
        let notes = self.notes.lock();
        (notes.scrubs_ordered, notes.scrubs_ordered > notes.scrubs_served)
    }

    /// A scrub has ended that began after so many orders.
    pub fn note_scrubbed(&self, orders: u64) {
        let mut notes = self.notes.lock();
        notes.scrubbed = Some(seam::now());
        notes.scrubs_served = orders;
    }

    pub fn state(&self) -> TablesState {
        let notes = self.notes.lock();
        match &notes.quarantine {
            Some(Finding { cause: Cause::Entry, .. }) => TablesState::Halted,
            Some(Finding { cause: Cause::Space, .. }) => TablesState::Discarded,
            Some(_) => TablesState::Corrupt,
            None if notes.dispute.is_some() => TablesState::Disputed,
            None if notes.damage.is_some() => TablesState::Damaged,
            None => TablesState::Sound,
        }
    }

    /// The part of a master's report that is about its tables.
    pub fn report(&self) -> pb::MasterReport {
        let notes = self.notes.lock();
        let ms_since = |at: Mono| seam::now().since(at).as_millis() as u64;
        let quarantine = notes.quarantine.as_ref().map(|finding| match &notes.obstacle {
            Some(why) => format!("{}; it cannot rebuild its metadata yet: {why}", finding.text),
            None => finding.text.clone(),
        });
        let present = quarantine.or(notes.dispute.clone()).or(notes.damage.clone());

        pb::MasterReport {
            finding: present.or(notes.repaired.clone().map(|(_, what)| what)).unwrap_or_default(),
            repaired_ms: notes.repaired.as_ref().map(|(at, _)| ms_since(*at)),
            repairs: notes.repairs,
            scrubbed_ms: notes.scrubbed.map(ms_since),
            owes_scrub: notes.scrubs_ordered > notes.scrubs_served,
            ..Default::default()
        }
    }
}
