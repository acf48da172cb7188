//! Masters that are neither well nor dead, after the other faults have ended.

use super::Stage;
use super::features::Feature;
use mooseng_sim_support::grey_faults::{GreyFault, SURVIVED, Witness};
use mooseng_sim_world::stats;

/// The client machines of the two witnesses.
const BESIDE_TENANTS: u32 = 127;
const AT_THE_END: u32 = 128;

impl Stage {
    /// Strikes a fault that the tenants must not notice.
    pub async fn strike_beside_tenants(&self) {
        self.strike_one_of(&GreyFault::GENTLE, BESIDE_TENANTS).await;
    }

    /// In a third of the runs, strikes a fault under which calls fail and history gives way.
    pub async fn strike_at_the_end(&self) {
        if self.world.rng("harsh grey fault").chance(1, 3) {
            self.strike_one_of(&GreyFault::HARSH, AT_THE_END).await;
        }
    }

    async fn strike_one_of(&self, faults: &[GreyFault], machine: u32) {
        if !self.features.has(Feature::GreyMasters) {
            return;
        }
        let mut rng = self.world.rng(&format!("grey fault {machine}"));
        let fault = *rng.pick(faults);
        let witness = Witness::add(&self.world, &self.cluster, machine).await;
        witness.strike(fault, &mut rng).await;

        self.stopped.lock().insert(witness.machine.clone());
        witness.leave().await;
        if stats::get(SURVIVED) > 0 {
            Feature::GreyMasters.took_effect();
        }
    }
}
