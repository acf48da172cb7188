//! Regions that are silent as a whole (invariant R2).

use crate::Shared;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, region_of};
use mooseng_core::seam;
use mooseng_core::seam::Mono;
use std::collections::{BTreeMap, BTreeSet};

/// When each region was last silent as a whole.
#[derive(Default)]
pub(crate) struct SilentRegions(BTreeMap<String, Mono>);

/// The regions whose servers the leader does not declare dead: those that are silent as a whole, or
/// were a short while ago, because their servers do not all return in the same moment.
pub(super) fn spared(shared: &Shared, rows: &[pb::ServerRow]) -> BTreeSet<String> {
    let now = seam::now();
    let mut leader = shared.leader_state();
    let mut silences: BTreeMap<&str, Vec<bool>> = BTreeMap::new();
    for row in rows
        .iter()
        .filter(|row| matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining))
    {
        let is_silent = leader.beats.silence(ServerId(row.id)) >= shared.limits.server_suspect;
        silences.entry(region_of(&row.labels)).or_default().push(is_silent);
    }
    for (region, servers) in &silences {
        let is_one_of_several = !region.is_empty() && silences.len() > 1;
        if is_one_of_several
            && servers.len() > 1
            && !servers.contains(&false)
            && leader.silent_regions.0.insert((*region).to_owned(), now).is_none()
        {
            tracing::warn!(
                region,
                "a whole region is unreachable; its chunks will not be rebuilt elsewhere until you \
                 run `mooseng region lost`"
            );
        }
    }
    leader.silent_regions.0.retain(|_, last| now.since(*last) <= shared.limits.server_dead);
    leader.silent_regions.0.keys().cloned().collect()
}
