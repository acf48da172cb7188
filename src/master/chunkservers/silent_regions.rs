//! Regions that are silent as a whole (rule R2).

use crate::ids::ServerId;
use crate::master::Shared;
use crate::pb::{self, region_of};
use crate::seam;
use std::collections::{BTreeMap, BTreeSet};

/// The regions whose servers the leader does not declare dead: those that are silent as a whole, or were a short while
/// ago, because their servers do not all return in the same moment.
pub(crate) fn spared(shared: &Shared, rows: &[pb::ServerRow]) -> BTreeSet<String> {
    let (now, mut soft) = (seam::now(), shared.soft());
    let mut silences: BTreeMap<&str, Vec<bool>> = BTreeMap::new();
    for row in rows
        .iter()
        .filter(|row| matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining))
    {
        let is_silent = soft.silence(ServerId(row.id)) >= shared.limits.server_suspect;
        silences.entry(region_of(&row.labels)).or_default().push(is_silent);
    }
    for (region, servers) in &silences {
        let is_one_of_several = !region.is_empty() && silences.len() > 1;
        if is_one_of_several
            && servers.len() > 1
            && !servers.contains(&false)
            && soft.silent_regions.insert((*region).to_owned(), now).is_none()
        {
            tracing::warn!(
                region,
                "a whole region is silent; its chunks are not copied elsewhere before `mooseng region lost`"
            );
        }
    }
    soft.silent_regions.retain(|_, last| now.since(*last) <= shared.limits.server_dead);
    soft.silent_regions.keys().cloned().collect()
}
