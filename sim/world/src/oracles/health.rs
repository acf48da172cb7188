//! O21: what the masters tell an administrator agrees with the simulated world. A lasting fault is
//! named within a bound, by the status, by the regular check that feeds the metrics, and by an
//! event. Nothing is named that the fault cannot cause, and a healthy cluster has no complaint.
//!
//! The scenario knows the truth, because it causes the faults. Not checked: the texts, and two
//! faults at once.

use crate::cluster::full::Cluster;
use crate::failure::{Oracle, stuck, violation};
use crate::world::World;
use crate::{stats, trace};
use mooseng_core::pb::{EventKind, Problem, Severity, StatusReply};
use mooseng_namespace::tables::Events;
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::time::Duration;

/// A fault is named within this time.
const NAMED_WITHIN: Duration = Duration::from_secs(30);
/// When a fault is over, repair has this long to end its consequences.
const CLEARED_WITHIN: Duration = Duration::from_secs(90);
const LOOKS_EVERY: Duration = Duration::from_millis(400);

/// What a fault makes wrong.
pub struct Truth {
    /// The check that must name it, and its subject.
    pub named: (&'static str, String),
    /// Further checks that may find something.
    pub may_cause: &'static [&'static str],
}

/// The administrator, who asks one master.
pub struct Administrator<'a> {
    pub world: &'a World,
    pub cluster: &'a Cluster,
}

/// Simulated clusters may have no identity, which this oracle leaves aside.
fn complaints(status: &StatusReply) -> impl Iterator<Item = &Problem> {
    status
        .problems
        .iter()
        .filter(|one| one.severity() > Severity::Note && one.check != "open_to_all")
}

impl Administrator<'_> {
    /// The status from the leader or else from any running master, and that of the same master's
    /// last regular check.
    pub async fn asks(&self) -> Option<(StatusReply, Option<StatusReply>)> {
        let (name, admin) = self.cluster.any_admin(self.world)?;
        let checked = admin.checked().as_deref().cloned();
        let status = self.world.run_on(&name, async move { admin.report().await }).await?.ok()?;
        Some((status, checked))
    }

    /// The problems that have begun and not ended by the leader's events.
    fn open_events(&self) -> Option<BTreeSet<(String, String)>> {
        let view = self.cluster.leader_view(self.world).ok()?;
        let mut open = BTreeSet::new();
        for (_, event) in view.range::<Events>(&0, None).flatten() {
            let Problem { check, subject, severity, .. } = event.problem.clone()?;
            let is_complaint = severity > Severity::Note.into() && check != "open_to_all";
            let is_in_order = match event.kind() {
                EventKind::Began if is_complaint => open.insert((check, subject)),
                EventKind::Ended if is_complaint => open.remove(&(check, subject)),
                _ => true,
            };
            if !is_in_order {
                violation(
                    Oracle::Monitoring,
                    format!("an event repeats an earlier one: {event:?}"),
                );
            }
        }
        Some(open)
    }

    /// Waits until status, regular check and events name the fault.
    pub async fn hears_of(&self, truth: &Truth) {
        let (check, subject) = &truth.named;
        let began_ns = trace::now_ns();
        let names = |status: &StatusReply| {
            complaints(status).any(|one| one.check == *check && one.subject.starts_with(subject))
        };
        loop {
            if let Some((status, checked)) = self.asks().await {
                // An election may follow any fault.
                let has_cause = |name: &str| {
                    name == *check
                        || truth.may_cause.contains(&name)
                        || ["no_leader", "not_counted"].contains(&name)
                };
                if let Some(wrong) = complaints(&status).find(|one| !has_cause(&one.check)) {
                    violation(
                        Oracle::Monitoring,
                        format!(
                            "the fault is {check} {subject}, but the masters say: {}",
                            wrong.text
                        ),
                    );
                }
                // Without a leader no event can be committed.
                let is_event = |open: BTreeSet<(String, String)>| {
                    open.iter().any(|one| one.0 == *check && one.1.starts_with(subject))
                };
                if names(&status)
                    && checked.is_some_and(|it| names(&it))
                    && (*check == "no_leader" || self.open_events().is_some_and(is_event))
                {
                    return stats::count("O21 faults named");
                }
            }
            if Duration::from_nanos(trace::now_ns() - began_ns) > NAMED_WITHIN {
                stuck(
                    Oracle::Monitoring,
                    format!("{check} {subject} is not named within {NAMED_WITHIN:?}"),
                );
            }
            tokio::time::sleep(LOOKS_EVERY).await;
        }
    }

    /// Waits until neither status nor events have a complaint.
    pub async fn hears_all_clear(&self) {
        let began_ns = trace::now_ns();
        loop {
            let left = self.asks().await.map(|(status, _)| complaints(&status).next().cloned());
            let open = self.open_events();
            if left == Some(None) && open.as_ref().is_some_and(BTreeSet::is_empty) {
                return stats::count("O21 all clear");
            }
            if Duration::from_nanos(trace::now_ns() - began_ns) > CLEARED_WITHIN {
                stuck(
                    Oracle::Monitoring,
                    format!(
                        "a healed cluster has the complaint {left:?}, and these events are open: {open:?}"
                    ),
                );
            }
            tokio::time::sleep(LOOKS_EVERY).await;
        }
    }

    /// For this long the status has no complaint.
    pub async fn hears_nothing(&self, time: Duration) {
        for _ in 0..time.as_millis() / LOOKS_EVERY.as_millis() {
            let Some((status, _)) = self.asks().await else {
                violation(Oracle::Monitoring, "no master answers")
            };
            if let Some(wrong) = complaints(&status).next() {
                violation(
                    Oracle::Monitoring,
                    format!("all is well, but the masters say: {}", wrong.text),
                );
            }
            tokio::time::sleep(LOOKS_EVERY).await;
        }
    }
}
