//! A tenant loses its session right after a change. The injectors strike at random moments, and so
//! seldom meet dirty bytes, a lock or a reply that is on its way.

use super::features::Feature;
use super::tenant::Tenant;
use super::visits::Step;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::seam;
use mooseng_sim_world::oracles::truth::{Content, Node};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::world::Role;
use mooseng_sim_world::{stats, trace};
use std::time::Duration;
use tokio::time::sleep;

/// The counter of rescued files that had the right content.
pub const RESCUED: &str = "rescued files compared";

impl Tenant {
    /// Makes some changes, and then has the session evicted or lets it expire.
    pub async fn lose_session(&mut self) -> Step {
        if self.stage.features.has(Feature::Locks)
            && self.mount.has_kernel()
            && self.rng.chance(1, 2)
        {
            self.lock_own().await?;
        }
        self.write().await?;

        if !self.stage.has_faults() {
            return Ok(());
        }
        let is_cut_off = self.rng.chance(2, 3) && plan::strikes(FaultClass::BlackHole);
        if is_cut_off {
            self.begin_outage();
            Feature::Outages.took_effect();
        }
        if !is_cut_off || self.rng.chance(1, 2) {
            self.have_evicted().await;
        }

        // The mount answers these early for as long as it relies on its leases.
        for _ in 0..self.rng.below(8) {
            match self.rng.below(5) {
                0 | 1 => self.write().await?,
                2 | 3 => self.change_names().await?,
                _ => self.set_note().await?,
            }
        }

        // A successor must report the losses of its predecessor.
        if self.stage.features.has(Feature::Takeovers) && self.rng.chance(1, 2) {
            self.upgrade().await;
        }
        if self.rng.chance(1, 2) { self.sync_open_files().await } else { Ok(()) }
    }

    /// The inodes and contents that the lost session has accepted completely, and that the mount
    /// must therefore store in their place or rescue.
    pub fn files_to_rescue(&self, lost_before: u64) -> Vec<(u64, Content)> {
        // A command, or a rename that has failed, may have replaced any file.
        let is_known = !self.home.path.is_empty() && !self.call.starts_with("rename");
        // Libraries rescue nothing, and below a quota a rescued file may be partial.
        if !is_known || !self.mount.has_kernel() || self.stage.features.has(Feature::Quotas) {
            return Vec::new();
        }

        let named = self.home.names.values().map(|at| &self.home.files[*at]);
        let whole = named.filter(|own| own.ino != self.subject && own.lost_sessions <= lost_before);
        whole.map(|own| (own.ino, own.content.clone())).collect()
    }

    /// O3: once the mount has nothing left to store, some file has each of these contents.
    pub async fn check_rescues(&self, files: Vec<(u64, Content)>) {
        if files.is_empty() || self.mount.client.sync_all().await.is_err() {
            return;
        }

        let model = self.stage.truth.model();
        for (ino, content) in files.into_iter().filter(|(_, content)| content.stored() > 0) {
            let bytes = content.bytes();
            let has_it = |node: &Node| {
                node.content.size() == content.size() && node.content.difference(&bytes).is_none()
            };
            let nodes = &model.now.tree.nodes;
            if nodes.get(&ino).is_some_and(|node| has_it(node)) {
                continue;
            }
            if !nodes.values().any(|node| has_it(node)) {
                model.wrong(ino, &format!("{} neither stores nor rescues a file", self.host));
            }
            stats::count(RESCUED);
        }
    }

    async fn have_evicted(&mut self) {
        let Some(session) = self.session() else { return };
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
