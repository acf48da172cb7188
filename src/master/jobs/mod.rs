//! The leader's background work, in rounds: it declares silent chunkservers dead, expires silent
//! sessions, repairs chunks, collects garbage and evens out the servers.

pub(super) mod audit;
pub(super) mod balance;
pub(super) mod copies;
mod delay;
pub(super) mod feeds;
pub(super) mod garbage;
pub(super) mod history;
mod leader_region;
pub(super) mod moves;
pub(super) mod new_quotas;
pub(super) mod pace;
pub(super) mod punch;
pub(super) mod repair;
pub(super) mod room;
pub(super) mod scan;
pub(super) mod snapshots;
pub(super) mod tiers;
pub(super) mod transfer;
pub(super) mod usage;
pub(super) mod volumes;

use crate::Shared;
use crate::access::{authority, reach};
use crate::chunkservers::{self, digests, reports};
use crate::leadership::{confirm_lead, noticed_stall, refusal, restart_clocks};
use crate::mounts::{sessions, settle};
use crate::node::{alone, succession};
use futures_util::future::BoxFuture;
use mooseng_core::errno::Errno;
use mooseng_core::{fault, guard, mark, pb, seam};
use mooseng_namespace::tables::Masters;
use mooseng_tables::Read;
use mooseng_wire::{Refusal, RefusalCode};
use std::sync::Arc;
use std::time::Duration;

/// Pause between two rounds of background work.
const ROUND: Duration = Duration::from_millis(200);

/// A kind of work that the leader does in each round. Its state is a field of `LeaderState`.
struct Job {
    name: &'static str,
    /// Does a bounded amount of the work. An error ends the round.
    step: for<'a> fn(&'a Arc<Shared>) -> BoxFuture<'a, Result<(), Refusal>>,
}

/// The jobs, in the order in which a round takes their steps.
const JOBS: [Job; 16] = [
    Job { name: "dead servers", step: |shared| Box::pin(chunkservers::declare_dead(shared)) },
    Job { name: "silent sessions", step: |shared| Box::pin(sessions::expire(shared)) },
    Job { name: "reports", step: |shared| Box::pin(reports::step(shared)) },
    Job { name: "repair", step: |shared| Box::pin(repair::step(shared)) },
    Job { name: "digests", step: |shared| Box::pin(digests::count_step(shared)) },
    Job { name: "history", step: |shared| Box::pin(history::step(shared)) },
    Job { name: "room", step: |shared| Box::pin(room::step(shared)) },
    Job { name: "usage", step: |shared| Box::pin(usage::step(shared)) },
    Job {
        name: "new quotas",
        step: |shared| Box::pin(async { new_quotas::step(shared).map_err(shared.stops()) }),
    },
    Job { name: "feeds", step: |shared| Box::pin(feeds::step(shared)) },
    Job { name: "snapshots", step: |shared| Box::pin(snapshots::step(shared)) },
    Job {
        name: "volumes",
        step: |shared| Box::pin(async { volumes::step(shared).map_err(shared.stops()) }),
    },
    Job { name: "garbage", step: |shared| Box::pin(garbage::step(shared)) },
    Job { name: "holes", step: |shared| Box::pin(punch::step(shared)) },
    Job { name: "tiers", step: |shared| Box::pin(tiers::step(shared)) },
    Job {
        name: "balance",
        step: |shared| Box::pin(async { balance::step(shared).map_err(shared.stops()) }),
    },
];

/// Runs for as long as the master does. While the master does not lead, a round only brings its
/// superblock up to date.
pub(crate) async fn run(shared: Arc<Shared>) {
    tokio::join!(biased; rounds(shared.clone()), watch_for_stalls(shared.clone()), leader_region::run(&shared), audit::run(&shared));
}

/// Checks for stalls and a fitter master beside the rounds. Otherwise a long round of background work
/// would look like a stall.
async fn watch_for_stalls(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(ROUND).await;
        noticed_stall(&shared);
        // A round that waits for a commit through a whole outage of the majority would not notice it.
        let is_alone = shared.raft.is_unheard_for(shared.limits.server_suspect);
        if guard!(LONG_ROUND_HIDES_OUTAGE, shared.raft.is_leader() && is_alone) {
            restart_clocks(&shared);
        }
        reach::publish(&shared);
        succession::watch(&shared);
    }
}

async fn rounds(shared: Arc<Shared>) {
    let mut noted_members = None;
    loop {
        tokio::time::sleep(ROUND).await;
        settle::note_election(&shared);
        chunkservers::power_on::note_leader(&shared);
        if let Err(error) = shared.superblock.note_rules(shared.raft.rules()).await {
            tracing::debug!(
                "rules not recorded in the superblock, next round tries again: {error}"
            );
        }
        // `Shared::broken` has dealt with an error of the tables.
        let _ = authority::follow(&shared);
        alone::stop_if_superseded(&shared).await;
        let since = shared.raft.members_since();
        if noted_members != Some(since) && note_peers(&shared).await {
            noted_members = Some(since);
        }
        if !shared.raft.is_leader_ready() || fault!("master: round skipped") {
            continue;
        }
        if let Err(refusal) = round(&shared).await {
            tracing::debug!(%refusal, "round of background work ended early, the next one goes on");
        }
    }
}

/// Records the other masters' addresses in the superblock, for a start with a damaged log
/// ([`crate::node::rejoin`]). Returns `false` if that failed.
async fn note_peers(shared: &Shared) -> bool {
    let me = shared.raft.node();
    let others = shared.raft.members().into_iter().filter(|member| member.node != me);
    let mut peers: Vec<String> = others.map(|member| member.address).collect();
    peers.sort();
    peers.dedup();
    let noted = shared.superblock.note_peers(peers).await;
    if let Err(error) = &noted {
        tracing::debug!("masters not recorded in the superblock, next round tries again: {error}");
    }
    noted.is_ok()
}

async fn round(shared: &Arc<Shared>) -> Result<(), Refusal> {
    let term = shared.raft.term();
    if shared.leader_state().term != term {
        shared.leader_state().begin(term);
        sessions::adopt(shared).map_err(shared.stops())?;
    }
    found_cluster(shared).await?;
    authority::round(shared).await?;
    // A leader that is cut off from the majority must declare no server dead and expire no session.
    confirm_lead(shared).await?;
    let began = seam::now();
    let last = shared.leader_state().stalls.confirmed(began);
    // For a long time no majority has confirmed this leader. In that time it answered no
    // keepalives, and perhaps no server could reach it. So the silence of servers and sessions
    // proves nothing.
    if began.since(last) > shared.limits.server_suspect {
        mark!("leader was without a quorum");
        restart_clocks(shared);
        return Ok(());
    }
    if noticed_stall(shared) {
        return Ok(());
    }
    for job in &JOBS {
        tracing::trace!(job = job.name, "step of a job begins");
        (job.step)(shared).await?;
    }
    // The next round would take the time of this long one for time without a majority. So the
    // leader confirms here that it still has one, and records that.
    if seam::now().since(began) > shared.limits.server_suspect / 2 {
        mark!("long round of background work");
        confirm_lead(shared).await?;
        shared.leader_state().stalls.confirmed(seam::now());
    }
    Ok(())
}

/// The first leader of a new cluster commits the cluster's id and default class, and registers
/// itself as a master.
async fn found_cluster(shared: &Shared) -> Result<(), Refusal> {
    let view = shared.raft.view();
    let broken = shared.stops();
    let known = mooseng_namespace::cluster(&view).map_err(broken)?.is_some();
    let registered = view.get::<Masters>(&shared.raft.node()).map_err(broken)?.is_some();
    if known && registered {
        return Ok(());
    }
    // A session from before the newest rules has neither locks nor leases, and as long as it lives,
    // no session gets leases (invariant G5). Clients get sessions only when the cluster is founded.
    if !known && shared.raft.rules() < shared.limits.rules_known {
        return Err(Refusal::new(RefusalCode::Busy, "waiting for the feature level to be raised"));
    }
    let member = &shared.superblock.member();
    let init = pb::proposal::Kind::InitCluster(pb::InitClusterCmd {
        cluster: member.cluster.clone(),
        default_layout: member.default_layout,
        cluster_epoch: 0,
        history: if shared.limits.trash_time.is_zero() { 0 } else { pb::History::Removals.into() },
        limits: Some(mooseng_namespace::apply_limits(&shared.limits)),
    });
    // The master may have stopped between the two commands. Then only the second one is missing.
    let register = pb::proposal::Kind::RegisterMaster(pb::RegisterMasterCmd {
        incarnation: member.incarnation.clone(),
        address: member.address.clone(),
        node: member.node,
        ..Default::default()
    });
    for kind in (!known).then_some(init).into_iter().chain([register]) {
        let (_, _, outcome) = shared.propose(kind).await.map_err(refusal)?;
        Errno::check(outcome.errno).map_err(|errno| {
            Refusal::new(
                RefusalCode::Internal,
                format!("failed to initialise the cluster: {errno}"),
            )
        })?;
    }
    Ok(())
}
