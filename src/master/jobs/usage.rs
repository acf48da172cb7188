//! Counts the names of an upgraded cluster, and sums up what lies below directories (invariants Q1
//! and Q4).

use super::snapshots::PURGE_TIME;
use crate::Shared;
use crate::leadership::{is_restoring, refusal};
use mooseng_core::pb::{self, usage_cmd::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::seam::{self, Mono};
use mooseng_namespace::tables::{Counters, Uncounted, Unsummed};
use mooseng_tables::Read;
use mooseng_wire::Refusal;
use std::time::Duration;

/// The sums of directories are brought up to date this often.
const SUMMED_EVERY: Duration = Duration::from_secs(1);

/// When the sums were last complete.
#[derive(Default)]
pub(crate) struct Summed(Mono);

pub(crate) async fn commit(shared: &Shared, kind: Kind) -> Result<pb::Outcome, Refusal> {
    let command = pb::proposal::Kind::Usage(pb::UsageCmd { kind: Some(kind) });
    Ok(shared.propose(command).await.map_err(refusal)?.2)
}

pub(super) async fn step(shared: &Shared) -> Result<(), Refusal> {
    let began = seam::now();
    let broken = shared.stops();
    let may_work = || {
        seam::now() < began + PURGE_TIME / 2
            && shared.raft.has(Feature::Quotas)
            && !shared.raft.space_is_low()
            && !is_restoring(shared)
    };
    let is_due = began.since(shared.leader_state().summed.0) >= SUMMED_EVERY;
    let has_work = shared.raft.view().range::<Unsummed>(&Default::default(), None).next().is_some();
    while is_due && has_work && may_work() {
        if commit(shared, Kind::SumUp(true)).await?.kind != Some(pb::outcome::Kind::Id(1)) {
            shared.leader_state().summed = Summed(began);
            break;
        }
    }
    while may_work()
        && !shared.raft.view().get::<Counters>(&0).map_err(broken)?.unwrap_or_default().counted
    {
        commit(shared, Kind::Count(true)).await?;
    }
    while may_work() && shared.raft.view().range::<Uncounted>(&0, None).next().is_some() {
        commit(shared, Kind::CountOwners(true)).await?;
    }
    Ok(())
}
