//! Chunkservers of very different sizes, and disks that still work, but badly.

use super::features::Feature;
use super::{Mount, Stage, noise};
use crate::cluster::full::{Cluster, connect, errand};
use crate::cluster::rows::machine;
use crate::disk::SimDisk;
use crate::failure::violation;
use crate::kernel::{O_CREAT, O_RDWR};
use crate::oracles::{chunks, garbage};
use crate::plan::{self, FaultClass};
use crate::rng::Ratio;
use crate::scenarios::full_disks::uneven_servers::{RESERVE_BYTES, SMALL_BYTES, fill};
use crate::scenarios::support::calm_day::Day;
use crate::trace;
use crate::world::absence::Why;
use crate::world::damage::{replicas, victims};
use crate::world::{Power, Role, World};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_namespace::tables::Chunks;
use mooseng_tables::Read;
use mooseng_wire::calls;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The size of a chunkserver's disks, as a multiple of the smallest.
fn size_of(world: &World, server: &str) -> u64 {
    *world.rng(&format!("size of {server}")).pick(&[1, 1, 1, 1, 2, 5])
}

/// Must be called before the chunkservers are added. The tenants fill none of them.
pub fn draw_sizes(world: &World, cluster: &Cluster) {
    let sized = |number| (number, size_of(world, &format!("s{number}")) * (128 << 20));
    cluster.server_bytes.lock().extend((1..=world.options.chunkservers).map(sized));
}

/// Until the world heals, a server that may lose data gets bad sectors, or its disk is slow.
pub async fn ail(world: Arc<World>) {
    let name = victims(&world).swap_remove(0);
    let mut rng = world.rng("ailing disk");
    let is_slow = rng.chance(1, 3);
    loop {
        sleep(Duration::from_millis(rng.range(100, 1_500))).await;
        if world.frames.is_quiet() {
            return;
        }
        let disk = &world.disks(&name)[0];
        let paths = replicas(disk);
        if is_slow && plan::strikes(FaultClass::SlowDisk) {
            let time = Duration::from_millis(rng.range(1_000, 8_000));
            trace::say(trace::Kind::Disk, &name, &format!("its disk is slow for {time:?}"));
            // Such a disk misses the small deadlines of these runs.
            world.absences.lasts(&name, Why::Disk, time);
            disk.set_faults(|faults| faults.hangs_ms = 760);
            sleep(time).await;
            disk.set_faults(|faults| faults.hangs_ms = 0);
            return Feature::AilingDisks.took_effect();
        } else if !is_slow && !paths.is_empty() && plan::strikes(FaultClass::EioOnRead) {
            let path = rng.pick(&paths);
            let at = rng.below(disk.written(path).map_or(0, |it| it.len() as u64).max(1));
            if disk.break_sector(path, at) {
                trace::say(trace::Kind::Disk, &name, &format!("{path} has a bad sector at {at}"));
                Feature::AilingDisks.took_effect();
            }
        }
    }
}

/// Until the world heals, the system calls of one chunkserver after another fail now and then.
pub async fn refuse_calls(world: Arc<World>) {
    let mut rng = world.rng("failing calls");
    while !world.frames.is_quiet() && plan::strikes(FaultClass::OutOfFiles) {
        let name = rng.pick(&world.names(Role::Chunkserver)).clone();
        let ratio = Ratio::one_in(*rng.pick(&[2, 5, 20]));
        let time = Duration::from_millis(rng.range(100, 2_000));
        let disk = rng.pick(&world.disks(&name)).clone();
        trace::say(
            trace::Kind::Disk,
            &name,
            &format!("lacks memory or space at times, for {time:?}"),
        );
        world.absences.lasts(&name, Why::Disk, time);
        disk.set_faults(|faults| faults.refusals = ratio);
        sleep(time).await;
        disk.set_faults(|faults| faults.refusals = Ratio::NEVER);
        sleep(Duration::from_millis(rng.below(2_000))).await;
    }
}

/// Until the world heals, one machine after another misses some kinds of calls. Rare calls are struck
/// as often as frequent ones.
pub async fn deafen(world: Arc<World>) {
    let mut rng = world.rng("deafness");
    while !world.frames.is_quiet() && plan::strikes(FaultClass::RequestLost) {
        let name = rng.pick(&world.all_names()).clone();
        let time = Duration::from_millis(rng.range(300, 4_000));
        let all = (0..=u8::MAX.into()).filter_map(|method| Some((method, calls::name(method)?)));
        let (methods, names): (Vec<u16>, Vec<_>) = all.filter(|_| rng.chance(1, 4)).unzip();
        trace::line(&name, &format!("misses these calls for {time:?}: {names:?}"));
        methods.into_iter().for_each(|method| world.frames.deafen(&name, method, time));
        // A deaf master may miss the heartbeats of each server.
        let servers = world.names(Role::Chunkserver);
        let absent = if servers.contains(&name) { vec![name] } else { servers };
        absent.iter().for_each(|name| world.absences.lasts(name, Why::Disk, time));
        Feature::Deafness.took_effect();
        sleep(time + Duration::from_millis(rng.below(3_000))).await;
    }
}

/// A server that may lose data starts without some of its replicas, as after a repair of its file
/// system.
pub async fn lose_files(world: Arc<World>) {
    let name = victims(&world).swap_remove(0);
    let mut rng = world.rng("lost files");
    sleep(Duration::from_millis(rng.below(world.options.chaos_ms))).await;
    if world.power(&name) != Power::Up || !plan::strikes(FaultClass::Rot) {
        return;
    }
    world.kill(&name);
    let lost = Ratio::one_in(*rng.pick(&[1, 2, 10]));
    for disk in world.disks(&name) {
        for path in replicas(&disk).iter().filter(|_| rng.hit(lost)) {
            trace::say(trace::Kind::Disk, &name, &format!("{path} is gone"));
            disk.lose(path);
            Feature::LostFiles.took_effect();
        }
    }
    world.restart(&name).await;
}

/// A disk that has by far the most room gets a replica of one of so many chunks.
const LAST_CHUNKS: u32 = 60;

impl Stage {
    /// O6: parity protects each stripe by itself. So all replicas of some chunks get a bad block, each
    /// at another place, and repair must make them whole.
    pub async fn scatter_rot(&self) {
        let world = &self.world;
        chunks::check_replicas(world, &self.cluster).await;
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
                    let len = disk.written(&path).map_or(0, |bytes| bytes.len());
                    disk.rot(&path, len.saturating_sub(block * BLOCK_BYTES) as u64, 1);
                }
            }
            Feature::ScatteredRot.took_effect();
        }
        drop(view);
        chunks::become_whole(world, &self.cluster).await;
    }

    /// The disks of active chunkservers that have never had an error.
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
            "O7",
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

    /// O7: the empty cluster takes what statfs promises. statfs leaves racks and regions aside, and
    /// the quotas of owners.
    pub async fn fill_up(&self, day: &Day) {
        Feature::UnevenServers.took_effect();
        let world = &self.world;
        let limits = [Feature::Regions, Feature::Tiers, Feature::Quotas];
        if world.options.racks > 0 || limits.iter().any(|it| self.features.has(*it)) {
            return;
        }
        // Another program takes most of each disk, so that few bytes fill the rest.
        for name in world.names(Role::Chunkserver) {
            let disks = world.disks(&name);
            let room = RESERVE_BYTES + size_of(world, &name) * SMALL_BYTES;
            for (nth, disk) in disks.iter().enumerate() {
                disk.leave_free(if nth == 0 { room } else { 0 }, "");
            }
        }
        sleep(Duration::from_secs(5)).await;
        day.program(200, fill).ends(Duration::from_secs(200), "the writers do not end").await;
    }
}
