//! What the tables tell a session in each answer to Watch. A mount with shares calls twice a
//! second, so the leader keeps the result for as long as no row changes.

use super::rates::Bounds;
use crate::Shared;
use crate::leadership::is_restoring;
use mooseng_core::ids::SessionId;
use mooseng_core::{guard, pb};
use mooseng_namespace::tables::{Counters, Removals, Sessions};
use mooseng_namespace::{has_feed, history_of, is_limited, rates_of};
use mooseng_tables::{Read, TableError, View};
use std::collections::BTreeMap;

#[derive(Clone)]
pub(super) struct Terms {
    /// A quota may refuse an operation of the session.
    pub limited: bool,
    /// That may be the quota of a user or group.
    pub by_owner: bool,
    /// The files that it removes may go to the trash.
    pub trash: bool,
    /// A feed may record its changes.
    pub has_feed: bool,
    pub bounds: Bounds,
    pub restoring: bool,
}

/// The terms of live sessions in the tables with this state hash.
#[derive(Default)]
pub(crate) struct KnownTerms {
    hash: u64,
    of_live: BTreeMap<SessionId, Terms>,
}

impl KnownTerms {
    fn in_view(&mut self, view: &View) -> &mut BTreeMap<SessionId, Terms> {
        if guard!(WATCH_TELLS_OLD_TERMS, self.hash != view.hash()) {
            *self = KnownTerms { hash: view.hash(), ..Default::default() };
        }
        &mut self.of_live
    }
}

/// The terms of a session if they have been read since the last change of the tables. Then the
/// session is live.
pub(super) fn known(shared: &Shared, view: &View, session: SessionId) -> Option<Terms> {
    shared.leader_state().terms.in_view(view).get(&session).cloned()
}

/// The present terms of a session.
pub(super) fn of(shared: &Shared, session: SessionId) -> Result<Terms, TableError> {
    let view = shared.raft.view();
    if let Some(terms) = known(shared, &view, session) {
        return Ok(terms);
    }
    let row = view.get::<Sessions>(&session)?;
    let is_live = row.as_ref().is_some_and(|row| !row.ended);
    let grant = row.and_then(|row| row.grant).unwrap_or_default();
    // Only a volume inside may have a trash.
    let trash = history_of(&view, grant.volume)? >= pb::History::Removals
        || view.last_before::<Removals>(&u64::MAX)?.is_some();
    let limited = is_limited(&view, &grant)?;
    let by_owner = limited && view.get::<Counters>(&0)?.is_some_and(|it| it.has_owner_quotas);
    let has_feed = has_feed(&view, &grant)?;
    let bounds = rates_of(&view, &grant)?.into();
    let terms =
        Terms { limited, by_owner, trash, has_feed, bounds, restoring: is_restoring(shared) };
    shared.leader_state().terms.in_view(&view).extend(is_live.then(|| (session, terms.clone())));
    Ok(terms)
}
