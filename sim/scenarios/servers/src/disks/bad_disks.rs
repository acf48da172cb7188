//! One of a chunkserver's two disks goes read-only, is wiped, runs out of inodes, or is absent or
//! hangs at a boot. An administrator mends that, or replaces the disk while the server runs; also a
//! disk that works. The machine may lose power in that. A mount writes meanwhile, except where the
//! cluster must notice the fault while it is idle.
//!
//! Checked: the status names the fault, and is clear afterwards (O21); no call fails (O7); all
//! files hold what was written, also those whose only copy was on a read-only disk (O3); a new disk
//! gets its share; no needless replica stays (O6). Not checked: two bad disks at once.

use super::stage::{self, DISK_BYTES, Victim, order, until};
use mooseng_core::ids::ROOT;
use mooseng_core::pb::{self, admin_call::Call, change_disk_request::Change};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{calm, make, read};
use mooseng_sim_support::strikes::strike_leaders;
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::health::{Administrator, Truth};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "bad_disks",
    about: "a disk of a running chunkserver fails in one of several ways, and is mended or replaced",
    seeds: 7,
    limit: Duration::from_secs(900),
    must_count: &["O21 all clear", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 30;
const OVER: u8 = 1;
const OF_LOSS: &[&str] =
    &["chunks_under_replicated", "chunks_below_policy", "server_silent", "too_few_servers"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Worn,
    ReadOnly,
    Wiped,
    NoInodes,
    Absent,
    Hangs,
    Full,
}

async fn run(seed: u64) {
    use Fault::*;
    let fault = [Worn, ReadOnly, Wiped, NoInodes, Absent, Hangs, Full][(seed % 7) as usize];
    // A disk that can be read saves the only copies.
    let layouts: &[_] = if matches!(fault, Worn | ReadOnly) {
        &[(1, 0), (2, 0), (1, 1)]
    } else {
        &[(1, 1), (2, 1)]
    };
    let (data, parity) = layouts[(seed / 7) as usize % layouts.len()];
    let plan = CalmDay::new(seed)
        .masters(3)
        .chunkservers(data + parity + 1)
        .server_disks(2)
        .layout(data, parity);
    let day = stage::begin(
        plan.clocks_off_ms(1_000).options(),
        seed.is_multiple_of(2),
        Arc::new(|_, config| {
            // Only the probes look at idle disks.
            Arc::make_mut(&mut config.limits).scrub_period = Duration::from_secs(3600);
        }),
    )
    .await;
    let admin = Administrator { world: &day.world, cluster: &day.cluster };
    let mut rng = day.world.rng("bad disks");
    stage::make(&day, "f", FILES).await;
    let victim = stage::fullest(&day).await;
    mooseng_sim_world::trace::line(
        "world",
        &format!("{fault:?}: {} of {}", victim.disk.path, victim.machine),
    );
    let mounted = strike(&day, &admin, &victim, fault).await;
    let writer = day.program(stage::next_program(&day), writes);
    if parity > 0 {
        strike_leaders(&day, rng.below(2), &mut rng, |_| {}).await;
    }
    match (fault, mounted) {
        (Worn | ReadOnly | Wiped, _) => replace(&day, &victim).await,
        (_, Some(disk)) => {
            // The server must not count these replicas as deleted while their disk is away.
            sleep(Duration::from_secs(rng.range(8, 20))).await;
            day.world.swap_disk(&victim.machine, victim.index, disk);
        }
        _ => day
            .world
            .disks(&victim.machine)
            .iter()
            .for_each(|disk| disk.set_faults(|it| *it = Default::default())),
    }
    admin.hears_all_clear().await;
    day.steps.reach(OVER);
    writer.ends(CONVERGED, "the writer does not end").await;
    // The server must find the same disks again.
    day.world.kill(&victim.machine);
    day.world.restart(&victim.machine).await;
    day.cluster.converge(&day.world).await;
    admin.hears_all_clear().await;
    stage::read(&day, "f", FILES).await;
    chunks::check(&day.world, &day.cluster).await;
}

/// Causes the fault, and waits until the masters name it. Returns the disk if it is not mounted
/// now.
async fn strike(
    day: &Day,
    admin: &Administrator<'_>,
    victim: &Victim,
    fault: Fault,
) -> Option<Arc<SimDisk>> {
    let world = &day.world;
    let name = &victim.machine;
    let server = victim.server;
    let disk = world.disks(name)[victim.index].clone();
    let mut unmounted = None;
    let hears = async |check, subject| {
        admin.hears_of(&Truth { named: (check, subject), may_cause: OF_LOSS }).await
    };
    let subject = format!("s{server} {}", victim.disk.path);
    match fault {
        Fault::Worn => {
            if day
                .cluster
                .administer(world, victim.change(Change::Remove(victim.disk.disk.clone()), false))
                .await
                .is_ok()
            {
                violation(Oracle::Durability, "a disk is removed although it has replicas");
            }
            let drain =
                pb::DrainDiskCmd { server, disk: victim.disk.disk.clone(), ..Default::default() };
            order(day, Call::DrainDisk(drain)).await;
            return None;
        }
        Fault::ReadOnly => disk.set_faults(|faults| faults.read_only = true),
        Fault::Wiped => disk.wipe(),
        Fault::NoInodes => {
            disk.set_faults(|faults| faults.no_inodes = true);
            hears("disk_out_of_inodes", subject).await;
            return None;
        }
        Fault::Full => {
            world.disks(name).iter().for_each(|disk| disk.set_faults(|faults| faults.full = true));
            hears("server_full", format!("s{server}")).await;
            return None;
        }
        Fault::Absent | Fault::Hangs => {
            world.kill(name);
            if fault == Fault::Hangs {
                disk.set_faults(|faults| {
                    (faults.opens_ms, faults.only) = (25_000, Some("chunks/".to_owned()))
                });
            } else {
                unmounted = Some(world.replace_disk(
                    name,
                    victim.index,
                    SimDisk::new("mount point", DISK_BYTES, 1),
                ));
            }
            world.restart(name).await;
        }
    }
    hears("disk_failed", subject).await;
    if fault == Fault::ReadOnly && world.rng("boot").chance(1, 2) {
        world.kill(name);
        world.restart(name).await;
        day.cluster.converge(world).await;
    }
    unmounted
}

/// Replaces the disk as the manual says, and waits until the new one has its share.
async fn replace(day: &Day, victim: &Victim) {
    until(day, "an empty disk", |status| {
        victim.now(status).filter(|disk| disk.replicas == 0).map(drop)
    })
    .await;
    change(day, victim, Change::Remove(victim.disk.disk.clone()), "removal").await;
    day.world.swap_disk(&victim.machine, victim.index, SimDisk::new("new", DISK_BYTES, 1));
    change(day, victim, Change::Add(victim.disk.path.clone()), "addition").await;
    until(day, "evenly full disks", |status| {
        let disks = &status.servers.iter().find(|it| it.server == victim.server)?.disks;
        let [one, other] = &disks[..] else { return None };
        (one.free_bytes.abs_diff(other.free_bytes) <= DISK_BYTES / 20).then_some(())
    })
    .await;
    stats::count("disks replaced while their server ran");
}

/// Repeats a change until it succeeds. Where chunks have redundancy, the machine may lose power
/// between two disk calls of it.
async fn change(day: &Day, victim: &Victim, change: Change, what: &str) {
    let world = &day.world;
    let mut rng = day.world.rng(what);
    let disk = rng.pick(&world.disks(&victim.machine)).clone();
    let crash = async {
        if world.options.parity == 0 || rng.chance(1, 3) {
            return;
        }
        disk.die_after(rng.below(12));
        for _ in (0..100).take_while(|_| !disk.is_dead()) {
            sleep(Duration::from_millis(1)).await;
        }
        world.power_loss(&victim.machine);
        disk.revive();
        world.restart(&victim.machine).await;
        stats::count("fault: power loss in a change of disks");
    };
    tokio::join!(biased; crash, order(day, victim.change(change, false)));
}

/// Makes, reads and removes files until the scenario is over.
async fn writes(machine: Machine) {
    let client = machine.mount().await;
    for number in (0..).take_while(|_| !machine.steps.is_reached(OVER)) {
        let name = format!("w{number}");
        make(&client, &name).await;
        read(&client, &name).await;
        calm(client.unlink(ROOT, name.as_bytes()).await);
        sleep(Duration::from_millis(400)).await;
    }
    _ = client.shutdown().await;
}
