//! Trials of the disks after the faults have ended: rot that only repair by blocks can mend, and new
//! data for each disk.

use super::features::Feature;
use super::{Mount, Stage};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_namespace::tables::Chunks;
use mooseng_sim_servers::full_disks::uneven_servers::RESERVE_BYTES;
use mooseng_sim_support::files::noise;
use mooseng_sim_world::cluster::mounts::{connect, errand};
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::{chunks, garbage};
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::trace;
use mooseng_sim_world::world::Role;
use mooseng_sim_world::world::damage::{replicas, rot_block, victims};
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// A disk that has by far the most room gets a replica of one of so many chunks.
const LAST_CHUNKS: u32 = 60;

impl Stage {
    /// O6: parity protects each stripe by itself. So all replicas of some chunks get a bad block, each
    /// at another place, and repair must make them whole.
    pub async fn scatter_rot(&self) {
        let world = &self.world;
        chunks::become_whole(world, &self.cluster).await;
        let Ok(view) = self.cluster.leader_view(world) else { return };
        let mut rng = world.rng("scattered rot");
        let mut all = Vec::from_iter(view.range::<Chunks>(&Default::default(), None).flatten());
        all.retain(|(_, it)| {
            it.state() == pb::ChunkState::Sealed && it.committed_len >= 8 * BLOCK_BYTES as u64
        });
        rng.shuffle(&mut all);
        for (_, chunk) in all.iter().take(3).filter(|_| plan::strikes(FaultClass::Rot)) {
            let mut blocks = Vec::from_iter(1..=8);
            rng.shuffle(&mut blocks);
            for (replica, block) in chunk.replicas.iter().zip(blocks) {
                let path = garbage::path(chunk, replica);
                let name = machine(world, &view, mooseng_core::ids::ServerId(replica.server));
                trace::say(
                    trace::Kind::Disk,
                    &name,
                    &format!("{path} rots in block {block} from its end"),
                );
                for disk in world.disks(&name) {
                    rot_block(&disk, &path, block - 1);
                }
            }
            Feature::ScatteredRot.took_effect();
        }
        drop(view);
        chunks::become_whole(world, &self.cluster).await;
    }

    /// The disks of active chunkservers that no fault has damaged.
    async fn sound_disks(&self) -> Vec<(String, Arc<SimDisk>)> {
        let mut servers = self.servers().await;
        servers.retain(|(_, row)| row.state() == pb::ServerState::Active);
        // Chunks stay in the region of their writer.
        servers.retain(|_| !self.features.has(Feature::Regions));
        let mut all = Vec::new();
        for (id, _) in servers {
            let name = machine(&self.world, &self.cluster.calm_view(&self.world), id);
            all.extend(self.world.disks(&name).into_iter().map(|disk| (name.clone(), disk)));
        }
        all.retain(|(name, _)| {
            !victims(&self.world).contains(name) && !self.world.has_failing_disk(name)
        });
        // A disk whose reads have failed may count as ailing, and is then the last choice.
        all.retain(|(_, disk)| disk.counters().read_eio == 0);
        all
    }

    /// O7: each sound disk takes new data. Another program nearly fills each disk that has done so,
    /// which sends the next chunks to the others.
    pub async fn disks_take_data(&self) {
        let class = "anywhere".to_owned();
        let layout = Some(pb::Layout { data: 1, parity: 1 });
        let request = pb::CreateClassRequest { name: class.clone(), layout, ..Default::default() };
        self.insist(Call::CreateClass(request)).await;
        self.insist(Call::SetClass(pb::SetClassRequest { path: "/".into(), class, base: 0 })).await;
        let disks = self.sound_disks().await.into_iter();
        let mut idle = Vec::from_iter(disks.map(|(name, disk)| (name, replicas(&disk), disk)));
        for nth in 0..LAST_CHUNKS {
            self.write_chunk(nth).await;
            idle.retain(|(_, old, disk)| replicas(disk).iter().all(|it| old.contains(it)));
            if idle.is_empty() {
                return Feature::LastWrites.took_effect();
            }
            for disk in
                self.world.names(Role::Chunkserver).iter().flat_map(|it| self.world.disks(it))
            {
                if !idle.iter().any(|(_, _, other)| Arc::ptr_eq(other, &disk)) {
                    disk.leave_free(RESERVE_BYTES * 2, "");
                }
            }
            sleep(self.world.limits().server_heartbeat).await;
        }
        let names = Vec::from_iter(idle.iter().map(|(name, ..)| name));
        violation(
            Oracle::Availability,
            format!("a sound disk of {names:?} takes none of {LAST_CHUNKS} new chunks"),
        );
    }

    /// A new mount writes a few bytes, for which it opens a new chunk.
    async fn write_chunk(&self, nth: u32) {
        let bytes = noise(&mut self.world.rng("last chunk"), 3_000);
        let write = move |context, config| {
            let bytes = bytes.clone();
            async move {
                let mut mount = Mount::new(connect(&context, &config).await, "");
                let file = mount.open("/last", O_RDWR | O_CREAT).await.expect("a new file");
                mount.write(file, 0, &bytes).await.expect("a write without faults");
                mount.fsync(file).await.expect("an fsync without faults");
                let _ = mount.client.shutdown().await;
            }
        };
        errand(&self.world, 130 + nth, write)
            .ends(Duration::from_secs(60), "a write does not end")
            .await;
    }
}
