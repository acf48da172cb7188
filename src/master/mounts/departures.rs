//! The call Depart. The leader tells a daemon when it may stop: after the mounts of stopping hosts have
//! unmounted, and all others have committed their changes (invariant B10).
//!
//! The leader does not ask whether the cluster needs this daemon. Any number of others may be stopping
//! at the same moment.

use super::flushes::{Mounts, flush_sessions, writers};
use super::watch;
use crate::Shared;
use crate::leadership::must_lead;
use mooseng_core::ids::SessionId;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{guard, mark, pb};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Hosts that are shut down together begin within this time.
const TOGETHER: Duration = Duration::from_secs(3);
/// Most mounts that a reply names.
const NAMED_MAX: usize = 5;

/// What the leader knows about stopping hosts.
#[derive(Default)]
pub(crate) struct Departures {
    /// The sessions whose hosts are shutting down.
    stopping: BTreeSet<SessionId>,
    is_flushing: bool,
    last_flush: Option<Flush>,
}

/// A request to all mounts to commit their changes.
struct Flush {
    began: Mono,
    /// The hosts of those that have not.
    unfinished: Vec<String>,
}

impl Departures {
    /// Records what a session's Watch says about its host.
    pub(super) fn note(&mut self, session: SessionId, is_host_stopping: bool) {
        match is_host_stopping {
            true => self.stopping.insert(session),
            false => self.stopping.remove(&session),
        };
    }
}

pub(crate) fn depart(
    shared: &Arc<Shared>,
    request: pb::DepartRequest,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    if shared.raft.is_unheard_for(shared.limits.server_suspect) {
        // Other daemons have taken the quorum away, so no flush can succeed.
        return Err(Refusal::new(RefusalCode::NotLeader, ""));
    }
    if shared.leader_state().term != shared.raft.term() {
        return Err(Refusal::new(
            RefusalCode::Busy,
            "the leader has not heard from its clients yet",
        ));
    }

    // A dead mount has nothing left to store.
    let mut mounts = writers(shared, 0).map_err(shared.stops())?;
    let mut leader = shared.leader_state();
    let heard_within = watch::period_max(&shared.limits);
    mounts.retain(|session, _| leader.sessions.silence(*session) <= heard_within);

    // The flush also makes each mount say whether its host is stopping, so it must not begin too early.
    let notice = if request.is_host_stopping { TOGETHER } else { Duration::ZERO };
    let waited = Duration::from_millis(request.waited_ms);
    let is_late_enough = |began: Mono| seam::now().since(began).saturating_add(notice) <= waited;
    let departures = &mut leader.departures;
    let flush = departures.last_flush.as_ref().filter(|flush| is_late_enough(flush.began));

    let is_stopping = |session| {
        guard!(STOPPING_HOST_NOT_AWAITED, request.is_host_stopping)
            && departures.stopping.contains(session)
    };
    let stopping = mounts.iter().filter(|(session, _)| is_stopping(*session)).map(|(_, host)| host);
    let unfinished = flush.iter().flat_map(|flush| &flush.unfinished);
    let awaited = BTreeSet::from_iter(stopping.chain(unfinished).cloned());
    let may_stop = mounts.is_empty() || (flush.is_some() && awaited.is_empty());

    if !may_stop && waited >= notice && !std::mem::replace(&mut departures.is_flushing, true) {
        mark!("mounts flushed for a stopping daemon");
        seam::spawn(flush_mounts(shared.clone(), mounts));
    }
    let awaited = awaited.into_iter().take(NAMED_MAX).collect();
    Ok(Outgoing::new::<calls::Depart>(&pb::DepartReply { may_stop, awaited }))
}

async fn flush_mounts(shared: Arc<Shared>, mounts: Mounts) {
    let (began, term) = (seam::now(), shared.raft.term());
    let unfinished = flush_sessions(&shared, mounts).await;

    let mut leader = shared.leader_state();
    if leader.term == term {
        leader.departures.is_flushing = false;
        leader.departures.last_flush =
            unfinished.ok().map(|unfinished| Flush { began, unfinished });
    }
}
