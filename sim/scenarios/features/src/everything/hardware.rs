//! Chunkservers of very different sizes, and disks and machines that still work, but badly.

use super::Stage;
use super::administrator::upkeep;
use super::features::Feature;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::seam;
use mooseng_sim_servers::full_disks::uneven_servers::{RESERVE_BYTES, SMALL_BYTES, fill};
use mooseng_sim_support::calm_day::Day;
use mooseng_sim_world::cluster::full::Cluster;
use mooseng_sim_world::plan::{self, FaultClass};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::trace;
use mooseng_sim_world::world::absence::Why;
use mooseng_sim_world::world::damage::{replicas, victims};
use mooseng_sim_world::world::{Power, Role, World};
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

/// Puts some servers on a copy-on-write filesystem. Must be called before their processes start.
pub fn draw_filesystems(world: &World) {
    for name in [world.names(Role::Master), world.names(Role::Chunkserver)].concat() {
        if world.rng(&format!("filesystem of {name}")).chance(1, 4) {
            world.disks(&name).iter().for_each(|disk| disk.make_copy_on_write());
        }
    }
}

/// Starts the faults that are features of the run.
pub fn disturb(stage: &Stage) {
    let world = &stage.world;
    if stage.features.has(Feature::AilingDisks) {
        seam::spawn(ail(world.clone()));
    }
    if stage.features.has(Feature::FailingCalls) {
        seam::spawn(refuse_calls(world.clone()));
    }
    if stage.features.has(Feature::Deafness) {
        seam::spawn(deafen(world.clone()));
    }
    if stage.features.has(Feature::LostFiles) {
        seam::spawn(lose_files(world.clone()));
    }
    if world.rng("has doubled calls").chance(1, 3) {
        seam::spawn(double_calls(world.clone()));
    }
}

/// Until the world heals, a server that may lose data gets bad sectors, or its disk is slow.
async fn ail(world: Arc<World>) {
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
async fn refuse_calls(world: Arc<World>) {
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
async fn deafen(world: Arc<World>) {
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

/// Until the world heals, the requests of some kinds of calls arrive twice. Doubling single frames at
/// random hardly ever strikes a rare request, such as the one that creates a replica.
async fn double_calls(world: Arc<World>) {
    let mut rng = world.rng("doubled calls");
    while !world.frames.is_quiet() {
        let all = (0..=u8::MAX.into()).filter_map(|method| Some((method, calls::name(method)?)));
        let (methods, names): (_, Vec<_>) = all.filter(|_| rng.chance(1, 2)).unzip();
        trace::line("net", &format!("doubles the requests of these calls: {names:?}"));
        world.frames.double_requests(methods);
        sleep(Duration::from_millis(rng.range(300, 3_000))).await;
    }
}

/// A server that may lose data starts without some of its replicas, as after a repair of its file
/// system.
async fn lose_files(world: Arc<World>) {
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

impl Stage {
    /// O7: the empty cluster takes what statfs promises. statfs leaves racks and regions aside, and
    /// the quotas of owners.
    pub async fn fill_up(&self, day: &Day) {
        Feature::UnevenServers.took_effect();
        let world = &self.world;
        let limits = [Feature::Regions, Feature::Tiers, Feature::Quotas];
        if world.options.racks > 0 || limits.iter().any(|it| self.features.has(*it)) {
            return;
        }
        // statfs counts in the layout of the default class, so the files must get that and keep it.
        self.insist(Call::CreateClass(pb::CreateClassRequest {
            name: mooseng_namespace::DEFAULT_CLASS.to_owned(),
            layout: Some(pb::Layout { data: world.options.data, parity: world.options.parity }),
            after: Some(pb::Aging::default()),
            ..Default::default()
        }))
        .await;
        let class = mooseng_namespace::DEFAULT_CLASS.to_owned();
        self.insist(Call::SetClass(pb::SetClassRequest { path: "/".into(), class, base: 0 })).await;
        // Another program takes most of each disk, so that few bytes fill the rest. The largest disk
        // then looks fullest, and rebalancing would move its replicas into the others' little room.
        self.insist(upkeep(pb::upkeep_cmd::Kind::MoveBytesPerSecond(0))).await;
        for name in world.names(Role::Chunkserver) {
            let disks = world.disks(&name);
            let room = RESERVE_BYTES + size_of(world, &name) * SMALL_BYTES;
            trace::line(&name, &format!("has {room} bytes of room"));
            for (nth, disk) in disks.iter().enumerate() {
                disk.leave_free(if nth == 0 { room } else { 0 }, "");
            }
        }
        sleep(Duration::from_secs(5)).await;
        day.program(200, fill).ends(Duration::from_secs(200), "the writers do not end").await;
    }
}
