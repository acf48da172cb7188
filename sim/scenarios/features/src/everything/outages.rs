//! A tenant loses its session right after a change. The injectors strike at random moments, and so
//! seldom meet dirty bytes, a lock or a reply that is on its way.

use super::features::Feature;
use super::tenant::Tenant;
use super::visits::Step;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::seam;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use std::time::Duration;
use tokio::time::sleep;

impl Tenant {
    /// Makes some changes, and then has the session evicted or lets it expire.
    pub async fn lose_session(&mut self) -> Step {
        if !self.stage.has_faults() {
            return Ok(());
        }

        if self.stage.features.has(Feature::Locks)
            && self.mount.has_kernel()
            && self.rng.chance(1, 2)
        {
            self.lock_own().await?;
        }
        self.write().await?;

        if self.rng.chance(1, 2) {
            self.have_evicted().await;
        } else if plan::strikes(FaultClass::BlackHole) {
            self.begin_outage();
            Feature::Outages.took_effect();
        }
        Ok(())
    }

    async fn have_evicted(&mut self) {
        let is_own = |(_, host): &(u64, &str)| *host == self.host;
        let session = self.stage.truth.model().live_sessions().find(is_own).map(|it| it.0);
        let Some(session) = session else { return };
        if self.stage.ask(Call::Evict(pb::EvictRequest { session })).await.is_ok() {
            Feature::Outages.took_effect();
        }
    }

    /// The replies vanish first, so the masters apply operations whose outcome the mount does not
    /// learn. The tenant goes on working meanwhile.
    fn begin_outage(&mut self) {
        let world = self.stage.world.clone();
        let machine = [self.context.name.clone()];
        let masters = world.names(Role::Master);
        let half_open = Duration::from_millis(*self.rng.pick(&[0, 50, 300, 1_000]));

        trace::line("net", &format!("{} is cut off until its session expires", machine[0]));
        world.hole(&masters, &machine);
        seam::spawn(async move {
            sleep(half_open).await;
            if !world.frames.is_quiet() {
                world.hole(&machine, &masters);
                sleep(world.limits().session_ttl * 5 / 4).await;
                world.no_holes();
            }
        });
    }
}
