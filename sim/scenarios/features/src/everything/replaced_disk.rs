//! A disk goes read-only or is wiped, and the administrator replaces it while its server runs and
//! other faults strike.

use super::Stage;
use super::features::Feature;
use bytes::Bytes;
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, change_disk_request::Change};
use mooseng_core::trust::credential;
use mooseng_sim_world::cluster::is_chunkserver;
use mooseng_sim_world::cluster::servers::mount_point;
use mooseng_sim_world::disk::{DISK_BYTES, SimDisk};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::trace;
use mooseng_sim_world::world::absence::Why;
use mooseng_sim_world::world::damage::victims;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

impl Stage {
    /// Strikes the second disk of the chunkserver that may lose data. Returns when the server has a
    /// new one. If `both_fail`, the first disk is read-only during the removal.
    pub async fn replace_disk(self: Arc<Stage>, both_fail: bool) {
        let world = &self.world;
        let mut rng = self.world.rng("replaced disk");
        let name = &victims(world)[0];
        sleep(Duration::from_millis(rng.below(world.options.chaos_ms / 2))).await;
        let (server, id) = self.second_disk(name).await;
        world.absences.begin(name, Why::Replaced);
        if rng.chance(1, 2) {
            trace::say(trace::Kind::Disk, name, "its second disk is wiped");
            world.disks(name)[1].wipe();
        } else {
            trace::say(trace::Kind::Disk, name, "its second disk goes read-only");
            world.disks(name)[1].set_faults(|faults| faults.read_only = true);
        }
        sleep(Duration::from_millis(rng.below(6_000))).await;
        let call = |change| {
            let change = Some(change);
            Call::ChangeDisk(pb::ChangeDiskRequest {
                server,
                change,
                force: true,
                ..Default::default()
            })
        };
        let is_unrecorded = both_fail && !world.frames.is_quiet();
        let mend_first_disk = async || {
            world.kill(name);
            world.disks(name)[0].set_faults(|faults| faults.read_only = false);
            world.restart(name).await;
        };
        if is_unrecorded {
            trace::say(trace::Kind::Disk, name, "its first disk goes read-only until a restart");
            world.disks(name)[0].set_faults(|faults| faults.read_only = true);
        }
        // A server keeps its last working disk, and without probes it may not notice that the second
        // one has failed too.
        while timeout(CONVERGED, self.insist(call(Change::Remove(id.clone())))).await.is_err() {
            if is_unrecorded {
                mend_first_disk().await;
            }
        }
        world.swap_disk(name, 1, SimDisk::new("new", DISK_BYTES, world.options.seed));
        if is_unrecorded {
            // The server has the time to ask for a new key, which it could not store either.
            sleep(Duration::from_secs(3)).await;
            mend_first_disk().await;
        }
        while let Err(why) = self.ask(call(Change::Add(mount_point(1)))).await {
            trace::line("world", &format!("the administrator tries again: {why}"));
            // A server without a working disk cannot record a removal, and forgets it at a restart.
            if why.contains("run `remove-disk` first") {
                mooseng_core::mark!("removed disk is missing again");
                let (_, id) = self.second_disk(name).await;
                self.insist(call(Change::Remove(id))).await;
            }
            sleep(Duration::from_millis(200)).await;
        }
        world.absences.end(name, &Why::Replaced);
        Feature::ReplacedDisks.took_effect();
    }

    /// O6: a new disk gets its server's credential, so that the server can lose the other disk too.
    pub async fn disks_have_credentials(&self) {
        if !self.features.has(Feature::ReplacedDisks) {
            return;
        }
        let name = &victims(&self.world)[0];
        within("ms until a new disk had its credential", CONVERGED, trace::now_ns(), || {
            let has = |nth: usize| self.world.disks(name)[nth].written(credential::FILE).is_some();
            let lacks = has(0) && !has(1) && self.world.disks(name)[1].counters().failures() == 0;
            if lacks { Err(format!("the new disk of {name} has no credential")) } else { Ok(()) }
        })
        .await;
    }

    /// The ids of the machine's chunkserver and of its second disk.
    async fn second_disk(&self, machine: &str) -> (u64, Bytes) {
        let number = machine[1..].parse().expect("a machine has a number");
        loop {
            if let Ok(Answer::Status(status)) = self.ask(Call::Status(Default::default())).await
                && let Some(server) =
                    status.servers.iter().find(|it| is_chunkserver(&it.address, number))
                && let Some(disk) = server.disks.iter().find(|it| it.path == mount_point(1))
            {
                return (server.server, disk.disk.clone());
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}
