//! Greedy mounts below the limits of a volume (invariant Q7).
//!
//! Not checked: faults (`feeds`), gateways, and the time that a greedy tenant costs the others, which a
//! benchmark measures.

use super::limit;
use futures_util::future::join_all;
use mooseng_client::{NewNode, Use};
use mooseng_core::pb::{self, access_request::Kind, admin_call::Call};
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{READ_WRITE, calm};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::mounts::connect_to;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, Process};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::sleep;

pub const SHARED: Scenario = Scenario {
    name: "shared_limits",
    about: "one mount gets nearly all of a limit, and twenty together get no more",
    seeds: 3,
    limit: Duration::from_secs(300),
    must_count: &[MEASURED],
    run: |seed| Box::pin(share(seed)),
};

pub const NOTICES: Scenario = Scenario {
    name: "limited_notices",
    about: "calls that wait for a limit delay no other mount",
    seeds: 2,
    run: |seed| Box::pin(hinder(seed)),
    ..SHARED
};

const MEASURED: &str = "limits measured";
const MOUNTS: u32 = 20;
/// Bytes of each read and write.
const PIECE: usize = 4096;
const VOLUME: &str = "/tenant";
const EXPORT: &str = "tenant";

/// A cluster with [`VOLUME`] below these limits, and exports of it and of the root.
async fn begin(seed: u64, rates: [u64; 3]) -> Day {
    let day = CalmDay::new(seed).production_limits().shares(true).prepare();
    Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    let export = |name: &str, path: &'static str| {
        let export = Some(pb::ExportRow { name: name.to_owned(), ..Default::default() });
        let path = path.into();
        Kind::CreateExport(pb::CreateExportRequest { export, path, ..Default::default() })
    };
    let volume = pb::CreateVolumeRequest { path: VOLUME.into(), ..Default::default() };
    for kind in [Kind::CreateVolume(volume), export(EXPORT, VOLUME), export("all", "")] {
        insist(&day, Call::Access(pb::AccessRequest { kind: Some(kind) })).await;
    }
    insist(&day, limit(VOLUME, rates)).await;
    day
}

/// A process on a new mount of the volume.
async fn process(machine: &Machine) -> Process {
    let client = connect_to(&machine.context, &machine.config, EXPORT).await;
    Kernel::new(client, machine.config.limits.attr_ttl, machine.rng("kernel")).process()
}

async fn share(seed: u64) {
    let what = [Use::Calls, Use::Read, Use::Write][seed as usize % 3];
    let each_second = [100, 40][seed as usize / 3 % 2];
    let mut rates = [0; 3];
    rates[what as usize] = each_second * if what == Use::Calls { 1 } else { PIECE as u64 };
    let day = begin(seed, rates).await;
    // So many mounts are busy, and they have done so many steps.
    let (busy, done) = <(Arc<AtomicU32>, Arc<AtomicU64>)>::default();
    for number in 1..=MOUNTS {
        let (busy, done) = (busy.clone(), done.clone());
        day.program(number, move |machine| {
            take_all(machine, (number, what), busy.clone(), done.clone())
        });
    }
    sleep(Duration::from_secs(15)).await;
    // A measurement includes the time in which mounts begin. Those that stop keep their parts for 2 s
    // at most.
    for mounts in [1, MOUNTS, 1] {
        if busy.swap(mounts, Relaxed) > mounts {
            sleep(Duration::from_secs(2)).await;
        }
        done.store(0, Relaxed);
        sleep(Duration::from_secs(10)).await;
        let percent = done.load(Relaxed) * 10 / each_second;
        trace::line("world", &format!("{mounts} mounts get {percent} % of the limit"));
        if !(90..=110).contains(&percent) {
            violation(
                Oracle::RateLimits,
                format!("{mounts} mounts get {percent} % of the limit of {what:?}"),
            );
        }
        stats::count(MEASURED);
    }
}

async fn take_all(
    machine: Machine,
    (number, what): (u32, Use),
    busy: Arc<AtomicU32>,
    done: Arc<AtomicU64>,
) {
    let mut process = process(&machine).await;
    let flags = O_CREAT | READ_WRITE | libc::O_DIRECT;
    let fd = calm(process.open(&format!("/{number}"), flags).await);
    calm(process.pwrite(fd, 0, &[1; PIECE]).await);
    loop {
        if number > busy.load(Relaxed) {
            sleep(Duration::from_millis(50)).await;
            continue;
        }
        let step = async |process: Process| match what {
            Use::Calls => calm(process.fchmod(fd, 0o600).await),
            Use::Read => drop(calm(process.pread(fd, 0, PIECE).await)),
            Use::Write => calm(process.pwrite(fd, 0, &[2; PIECE]).await),
        };
        step(process.fork()).await;
        done.fetch_add(1, Relaxed);
    }
}

async fn hinder(seed: u64) {
    let day = begin(seed, [1, 0, 0]).await;
    day.program(1, async |machine: Machine| {
        let first = process(&machine).await;
        // The kernel locks the directory while a mkdir waits.
        let greedy = async |process: Process| loop {
            let _ = process.lstat("/other").await;
            let _ = process.mkdir("/own").await;
            let _ = process.rmdir("/own").await;
        };
        join_all([first.fork(), first.fork(), first].map(greedy)).await
    });
    let other = day.program(2, async |machine: Machine| {
        let client = connect_to(&machine.context, &machine.config, "all").await;
        let dir = calm(client.lookup(client.root(), &VOLUME.as_bytes()[1..]).await).inode;
        let dir = mooseng_core::ids::InodeId(dir);
        for nth in 0..20 {
            sleep(Duration::from_millis(1_700)).await;
            let began_ns = trace::now_ns();
            let node =
                NewNode { kind: pb::FileKind::Directory, mode: 0o755, uid: 0, gid: 0, rdev: 0 };
            if nth % 2 == 0 {
                calm(client.mkdir(dir, b"other", node).await);
            } else {
                calm(client.rmdir(dir, b"other").await);
            }
            let ms = (trace::now_ns() - began_ns) / 1_000_000;
            if ms > 200 {
                violation(
                    Oracle::RateLimits,
                    format!("a change beside a limited mount takes {ms} ms"),
                );
            }
            stats::count(MEASURED);
        }
    });
    other.ends(Duration::from_secs(120), "the other mount does not finish").await;
}
