//! Disks that still take writes: one damages most of its replicas, or answers slowly, or each
//! replica of some chunks gets a bad block at another place.
//!
//! Checked: the status names the disk (O21), and it gets no new replicas; all files hold what was
//! written (O3), and all their replicas become good again (O6). Not checked: the page cache, which
//! hides no damage here.

use super::stage::{self, Victim, until};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::disk::SimDisk;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::chunks;
use mooseng_sim_world::oracles::health::{Administrator, Truth};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_sim_world::world::damage::rot_block;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "ailing_disks",
    about: "a disk damages many replicas or is slow, or all replicas of a chunk have a bad block",
    seeds: 8,
    limit: Duration::from_secs(900),
    must_count: &["O21 faults named", "chunks damaged in all replicas", "files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 30;
const MAY_CAUSE: &[&str] = &["chunks_under_replicated", "chunks_below_policy", "server_slow"];

async fn run(seed: u64) {
    let data = 1 + (seed / 4 % 2) as u32;
    let disks = if seed % 4 == 1 { 2 } else { 1 };
    // A disk's server gets its replicas again only if no other server can have them.
    let spare = u32::from(seed % 4 != 3);
    let plan =
        CalmDay::new(seed).chunkservers(data + 1 + spare).server_disks(disks).layout(data, 1);
    let day = stage::begin(
        plan.clocks_off_ms(1_000).options(),
        seed.is_multiple_of(3),
        Arc::new(|_, _| {}),
    )
    .await;
    stage::make(&day, "f", FILES).await;
    let victim = stage::fullest(&day).await;
    match seed % 4 {
        0 | 1 => damages_many(&day, &victim).await,
        2 => is_slow(&day, &victim).await,
        _ => damage_all_replicas(&day).await,
    }
    stage::read(&day, "f", FILES).await;
    day.cluster.converge(&day.world).await;
    chunks::check(&day.world, &day.cluster).await;
}

fn replicas(disk: &SimDisk) -> BTreeSet<String> {
    disk.paths().into_iter().filter(|path| path.ends_with(".dat")).collect()
}

async fn hears(day: &Day, victim: &Victim, check: &'static str) {
    let named = (check, format!("s{} {}", victim.server, victim.disk.path));
    let administrator = Administrator { world: &day.world, cluster: &day.cluster };
    administrator.hears_of(&Truth { named, may_cause: MAY_CAUSE }).await;
}

async fn is_repaired(day: &Day) {
    let is_whole = |unreadable, lacking| unreadable == 0 && lacking == 0;
    until(day, "all replicas", |it| is_whole(it.unreadable, it.under_replicated).then_some(()))
        .await;
}

async fn damages_many(day: &Day, victim: &Victim) {
    let disk = &day.world.disks(&victim.machine)[victim.index];
    replicas(disk).iter().for_each(|path| rot_block(disk, path, 0));
    hears(day, victim, "disk_ailing").await;
    is_repaired(day).await;
    let before = replicas(disk);
    stage::make(day, "later", FILES / 2).await;
    if let Some(new) = replicas(disk).difference(&before).next() {
        violation(Oracle::Monitoring, format!("an ailing disk gets the new replica {new}"));
    }
}

async fn is_slow(day: &Day, victim: &Victim) {
    let disk = &day.world.disks(&victim.machine)[victim.index];
    disk.set_faults(|faults| faults.hangs_ms = 760);
    hears(day, victim, "disk_slow").await;
    disk.set_faults(|faults| faults.hangs_ms = 0);
    Administrator { world: &day.world, cluster: &day.cluster }.hears_all_clear().await;
}

/// Each server damages another block of its replicas of three chunks.
async fn damage_all_replicas(day: &Day) {
    let view = day.cluster.calm_view(&day.world);
    let chunks = mooseng_sim_world::cluster::rows::chunks_with_data(&view);
    for chunk in chunks.keys().take(3) {
        let prefix = format!("{:016x}-", chunk.0);
        for (block, name) in
            day.world.names(mooseng_sim_world::world::Role::Chunkserver).iter().enumerate()
        {
            let disk = &day.world.disks(name)[0];
            let own = replicas(disk).into_iter().filter(|path| path.contains(&prefix));
            own.for_each(|path| rot_block(disk, &path, block));
        }
        stats::count("chunks damaged in all replicas");
    }
    let errors = |it: &mooseng_core::pb::StatusReply| {
        it.servers.iter().flat_map(|it| &it.disks).all(|disk| disk.errors > 0).then_some(())
    };
    until(day, "the damage", errors).await;
    is_repaired(day).await;
}
