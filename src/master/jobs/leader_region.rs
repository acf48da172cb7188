//! The order of the regions decides which master leads (invariant R5). Masters with a region ask
//! each other once a second: the leader learns their regions from that, and which of them hear all
//! others.

use crate::Shared;
use crate::chunkservers;
use crate::node::alone;
use crate::node::survey::survey;
use mooseng_core::guard;
use mooseng_core::ids::{NodeId, Term};
use mooseng_core::pb::{self, region_of};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::tables::{Masters, RegionSettings};
use mooseng_tables::{Read, TableError};
use std::collections::BTreeMap;
use std::time::Duration;

/// Pause between two surveys of the masters.
const SURVEY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed attempt to hand over doubles at most so often.
const DOUBLINGS_MAX: u32 = 6;

/// What a leader has seen in its term.
#[derive(Default)]
struct Watching {
    term: Term,
    /// Since when all chunkservers of each region have been alive.
    whole_since: BTreeMap<String, Mono>,
    failures: u32,
    next_attempt: Mono,
}

/// Runs for as long as a master with a region does.
pub(crate) async fn run(shared: &Shared) {
    let mut watching = Watching::default();
    while !shared.region.is_empty() {
        if !shared.raft.is_quarantined()
            && let Err(error) = step(shared, &mut watching).await
        {
            shared.broken(&error);
        }
        tokio::time::sleep(SURVEY_PAUSE).await;
    }
}

async fn step(shared: &Shared, watching: &mut Watching) -> Result<(), TableError> {
    let raft = &shared.raft;
    let mut others = shared.raft.members();
    others.retain(|member| member.node != raft.node());
    let answers = survey(&shared.pool, &others, shared.limits.connect_deadline).await;
    shared.steady.note(answers.keys());
    if guard!(EPOCHS_EXCHANGE_ENTRIES, answers.values().any(|answer| answer.epoch > raft.epoch())) {
        alone::give_way(shared).await;
    }
    let order = raft.view().get::<RegionSettings>(&0)?.unwrap_or_default().order;
    let rank = |region: &str| order.iter().position(|named| named == region).unwrap_or(order.len());
    let voters = others.iter().filter(|other| other.voter).map(|other| other.node);
    let voters: Vec<_> = voters.filter_map(|node| Some((node, answers.get(&node)?))).collect();
    // An election begins because the leader is gone, so that master's turn need not be waited for.
    if let Some((leader, _)) = raft.leader() {
        let others = voters.iter().filter(|(node, _)| *node != leader);
        let earlier = order.iter().take(rank(&shared.region));
        let turn =
            earlier.filter(|region| others.clone().any(|(_, answer)| answer.region == **region));
        raft.set_turn((!order.is_empty()).then_some(turn.count() as u32));
    }
    if !raft.is_leader_ready() || !raft.has(Feature::Regions) {
        return Ok(());
    }
    let regions = answers.iter().map(|(node, answer)| (*node, &answer.region));
    for (node, region) in regions.chain([(raft.node(), &shared.region)]).collect::<Vec<_>>() {
        note_region(shared, node, region).await?;
    }
    let whole = watching.whole_regions(shared, &order)?;
    // A master is fit to lead if it has long heard every voter that this one hears.
    let heard: Vec<NodeId> = voters.iter().map(|(node, _)| *node).chain([raft.node()]).collect();
    let fit = voters.iter().filter(|(node, answer)| {
        let hears = |other: &NodeId| other == node || answer.steady.contains(&other.get());
        let is_resting = raft.fitness_of(*node).is_some_and(|fitness| fitness.is_resting);
        whole.contains(&answer.region)
            && !answer.disk_full
            && !is_resting
            && heard.iter().all(hears)
    });
    let mut fit: Vec<_> = fit.map(|(node, answer)| (rank(&answer.region), *node)).collect();
    fit.retain(|(place, _)| *place < rank(&shared.region));
    fit.sort_unstable();
    watching.hand_over(shared, fit).await;
    Ok(())
}

impl Watching {
    /// Asks the first of these masters to lead whose clock is right, unless an attempt has just
    /// failed.
    async fn hand_over(&mut self, shared: &Shared, ranked: Vec<(usize, NodeId)>) {
        if seam::now() < self.next_attempt {
            return;
        }
        for (_, node) in ranked {
            let Some(done) = shared.raft.hand_over(node).await else { continue };
            tracing::info!(%node, done, "transferring leadership to a region with higher priority");
            let pause = shared.limits.server_dead / 4 * (1 << self.failures.min(DOUBLINGS_MAX));
            self.next_attempt = seam::now() + pause;
            self.failures += 1;
            return;
        }
    }

    /// Those of the regions in which this leader has missed no chunkserver for `server_dead`.
    fn whole_regions(
        &mut self,
        shared: &Shared,
        regions: &[String],
    ) -> Result<Vec<String>, TableError> {
        let term = shared.raft.term();
        let now = seam::now();
        if self.term != term {
            *self = Watching { term, ..Watching::default() };
        }
        for (server, view) in chunkservers::views(shared)? {
            let since = self.whole_since.entry(region_of(&view.labels).to_owned()).or_insert(now);
            if view.counts() && !shared.leader_state().beats.alive(server, &shared.limits) {
                *since = now;
            }
        }
        let mut whole = regions.to_vec();
        whole.retain(|region| {
            now.since(*self.whole_since.entry(region.clone()).or_insert(now))
                >= shared.limits.server_dead
        });
        Ok(whole)
    }
}

/// Commits the region of a master, so that it is known when the master is gone.
async fn note_region(shared: &Shared, node: NodeId, region: &str) -> Result<(), TableError> {
    if shared.raft.view().get::<Masters>(&node)?.is_some_and(|row| row.region != region) {
        let master = pb::MasterRegion { node: node.get(), region: region.to_owned() };
        let command = pb::RegionsCmd { kind: Some(pb::regions_cmd::Kind::Master(master)) };
        // After an error the next survey tries again.
        let _ = shared.propose(pb::proposal::Kind::Regions(command)).await;
    }
    Ok(())
}
