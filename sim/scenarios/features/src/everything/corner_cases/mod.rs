//! Faults of the product that `everything` reaches only rarely. Each scenario sets one of them up in
//! a small cluster without other faults.

pub(super) mod chunkservers;
pub(super) mod far_snapshot;
pub(super) mod mounts;
pub(super) mod slow_mounts;
pub(super) mod upkeep;

use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::world::newcomers::Identified;

/// Forms a cluster in which all processes have credentials.
async fn begin_with_identity(plan: CalmDay) -> (Day, Administrator) {
    let day = plan.prepare();
    let administrator = Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    (day, administrator)
}
