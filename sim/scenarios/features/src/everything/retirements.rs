//! The administrator replaces a master that still runs, as the manual describes it.

use super::Stage;
use super::features::Feature;
use mooseng_core::ids::NodeId;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::damage::{DamageKind, Operator};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_millis(200);

impl Stage {
    /// Removes a master from the group, wipes its disk, and lets its machine join as a new master.
    pub async fn retire_master(self: Arc<Stage>, operator: Arc<dyn Operator>) {
        let world = &self.world;
        if world.options.masters < 3 {
            return;
        }

        let mut rng = world.rng("retired master");
        sleep(Duration::from_millis(rng.below(world.options.chaos_ms))).await;
        self.await_budget().await;
        let (name, node) = loop {
            let name = rng.pick(&world.names(Role::Master)).clone();
            match self.cluster.get(&name).map(|master| master.node()) {
                Some(node) if self.is_member(node) == Some(true) => break (name, node),
                _ => sleep(PAUSE).await,
            }
        };

        trace::line("world", &format!("the administrator removes {name}, which is {node}"));
        self.insist(Call::RemoveMaster(pb::RemoveMasterRequest { node: node.get() })).await;
        // The removed master runs on for a while, and must disturb no other one.
        sleep(Duration::from_millis(*rng.pick(&[0, 100, 2_000]))).await;

        world.power_loss(&name);
        operator.master_lost(&name);
        world.empty_disk(&name, rng.u64());
        operator.master_replaced(&name);
        world.restart(&name).await;
        Feature::Retirements.took_effect();
    }

    /// Only one master at a time may lack its log. If the run's faults may wipe one, this waits until
    /// they have ended, the group is whole, and each credential lists the new master.
    async fn await_budget(&self) {
        let wipes = |it: &DamageKind| matches!(it, DamageKind::LoseMaster | DamageKind::BareMaster);
        if !self.world.options.damage.kinds.iter().any(wipes) {
            return;
        }

        while !self.world.frames.is_quiet() {
            sleep(PAUSE).await;
        }
        self.masters_become_whole().await;

        // A process that misses two replacements rightly trusts no master any more.
        let limits = self.world.limits();
        sleep(limits.vouch_period + limits.connect_deadline * 4).await;
    }

    /// O7: each master's machine becomes a member, and gets its vote.
    pub async fn masters_become_whole(&self) {
        within("ms until the masters were whole", CONVERGED, trace::now_ns(), || {
            let is_whole = self.cluster.has_all_masters(&self.world);
            is_whole.then_some(()).ok_or_else(|| "a master has not joined".to_owned())
        })
        .await;
    }

    /// `None` if no master leads.
    fn is_member(&self, node: NodeId) -> Option<bool> {
        let members = self.cluster.leader(&self.world)?.members();
        Some(members.iter().any(|member| member.node == node))
    }
}
