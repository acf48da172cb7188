//! The leader's view of regions: the policies of the classes (rule R1), and regions that are silent (rule R2).

use super::Shared;
use crate::ids::{ChunkId, ServerId};
use crate::namespace::tables::{Chunks, Classes};
use crate::pb::{self, Policy, region_of};
use crate::placement::{Regions, ServerView};
use crate::seam;
use crate::tables::{Read, TableError, View};
use std::collections::{BTreeMap, BTreeSet};

/// Chunks that one round compares with their policies.
const SCAN_CHUNKS: usize = 1024;
/// Most chunks below their policy that one round finds.
const FOUND_MAX: usize = 32;

/// The policies of all classes.
#[derive(Default)]
pub(super) struct Policies {
    by_class: BTreeMap<u32, Policy>,
    none: Policy,
}

impl Policies {
    pub(super) fn read(view: &View) -> Result<Policies, TableError> {
        let mut all = Policies::default();
        for row in view.range::<Classes>(&0, None) {
            let (_, class) = row?;
            all.by_class.extend(class.policy.map(|policy| (class.id, policy)));
        }
        Ok(all)
    }

    pub(super) fn of<'a>(
        &'a self,
        class: u32,
        servers: &'a BTreeMap<ServerId, ServerView>,
    ) -> Regions<'a> {
        Regions { policy: self.by_class.get(&class).unwrap_or(&self.none), servers }
    }

    /// Some chunks that are below their policy. Each call goes on where the last one stopped.
    pub(super) fn scan(
        &self,
        shared: &Shared,
        servers: &BTreeMap<ServerId, ServerView>,
    ) -> Result<Vec<u64>, TableError> {
        let (view, mut found) = (shared.raft.view(), Vec::new());
        if self.by_class.is_empty() {
            return Ok(found);
        }
        let from = std::mem::take(&mut shared.soft().cursors.misplaced);
        for (nth, row) in view.range::<Chunks>(&ChunkId(from), None).enumerate() {
            let (_, chunk) = row?;
            if nth == SCAN_CHUNKS || found.len() == FOUND_MAX {
                shared.soft().cursors.misplaced = chunk.id;
                break;
            }
            found.extend(self.of(chunk.class, servers).is_below_policy(&chunk).then_some(chunk.id));
        }
        Ok(found)
    }
}

/// The regions whose servers the leader does not declare dead: those that are silent as a whole, or were a short while
/// ago, because their servers do not all return in the same moment.
pub(super) fn spared(shared: &Shared, rows: &[pb::ServerRow]) -> BTreeSet<String> {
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
