//! What the scenarios about the disks of running chunkservers share: a monitored cluster with small
//! disks, and files in it.

use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::{make_long, read_long};
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator;
use mooseng_sim_world::cluster::rows::machine;
use mooseng_sim_world::cluster::servers::Settings;
use mooseng_sim_world::failure::{Oracle, stuck};
use mooseng_sim_world::oracles::health::Administrator;
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::world::Options;
use mooseng_sim_world::world::newcomers::Identified;
use std::time::Duration;
use tokio::time::sleep;

/// A few files make a difference of several percentage points on such a disk.
pub const DISK_BYTES: u64 = 16 << 20;
pub const FILE_BYTES: usize = 140_000;

/// Forms the cluster. With `is_identified` all its processes have credentials.
pub async fn begin(options: Options, is_identified: bool, settings: Settings) -> Day {
    let day = CalmDay::of(Options { monitored: true, racks: 0, ..options }).prepare();
    day.cluster
        .server_bytes
        .lock()
        .extend((1..=day.world.options.chunkservers).map(|number| (number, DISK_BYTES)));
    _ = day.cluster.server_settings.set(settings);
    if is_identified {
        administrator::Administrator::of(&day.world, &day.cluster, Identified::FromTheStart);
    }
    if day.world.options.tiered {
        day.cluster.start_movers();
    }
    day.form().await;
    masters_know_rules(&day).await;
    day
}

/// Makes files with this prefix, each in a sealed chunk of its own.
pub async fn make(day: &Day, prefix: &'static str, count: usize) {
    let makes = move |machine: Machine| async move {
        for number in 0..count {
            let client = machine.mount().await;
            make_long(&client, &format!("{prefix}{number}"), FILE_BYTES).await;
            _ = client.shutdown().await;
        }
    };
    day.program(next_program(day), makes).ends(CONVERGED * 2, "the files are not made").await;
}

/// O3: a new mount reads these files.
pub async fn read(day: &Day, prefix: &'static str, count: usize) {
    let reads = move |machine: Machine| async move {
        let client = machine.mount().await;
        for number in 0..count {
            read_long(&client, &format!("{prefix}{number}"), FILE_BYTES).await;
        }
        _ = client.shutdown().await;
    };
    day.program(next_program(day), reads).ends(CONVERGED * 2, "the files are not read").await;
}

/// The number of a client's machine that does not exist yet.
pub fn next_program(day: &Day) -> u32 {
    day.world.names(mooseng_sim_world::world::Role::Client).len() as u32 + 1
}

/// Waits for a status of which `find` makes something.
pub async fn until<T>(day: &Day, what: &str, find: impl Fn(&pb::StatusReply) -> Option<T>) -> T {
    for _ in 0..300 {
        let answer = Administrator { world: &day.world, cluster: &day.cluster }.asks().await;
        if let Some(found) =
            answer.filter(|(status, _)| status.counted).and_then(|(status, _)| find(&status))
        {
            return found;
        }
        sleep(Duration::from_millis(300)).await;
    }
    stuck(Oracle::Availability, format!("after 90 s the status does not show {what}"))
}

/// A disk of a chunkserver.
pub struct Victim {
    pub server: u64,
    pub machine: String,
    pub index: usize,
    pub disk: pb::DiskStatus,
}

/// The disk with the most replicas.
pub async fn fullest(day: &Day) -> Victim {
    sleep(day.world.limits().probe_period + Duration::from_secs(1)).await;
    let (server, disk) = until(day, "all disks", |status| {
        let disks = status
            .servers
            .iter()
            .flat_map(|it| it.disks.iter().map(|disk| (it.server, disk.clone())));
        disks.max_by_key(|(_, disk)| disk.replicas)
    })
    .await;
    let machine = machine(&day.world, &day.cluster.calm_view(&day.world), ServerId(server));
    Victim {
        server,
        machine,
        index: disk.path["/disk".len()..].parse().expect("a mount point"),
        disk,
    }
}

impl Victim {
    /// The disk that is at its mount point in this status.
    pub fn now<'a>(&self, status: &'a pb::StatusReply) -> Option<&'a pb::DiskStatus> {
        let server = status.servers.iter().find(|it| it.server == self.server && it.alive)?;
        server.disks.iter().find(|disk| disk.path == self.disk.path)
    }

    /// The call that makes this change on its server.
    pub fn change(&self, change: pb::change_disk_request::Change, force: bool) -> Call {
        Call::ChangeDisk(pb::ChangeDiskRequest {
            server: self.server,
            change: Some(change),
            force,
            ..Default::default()
        })
    }
}

/// Repeats a call until the leader has carried it out.
pub async fn order(day: &Day, call: Call) {
    let mut refusal = String::new();
    for _ in 0..40 {
        match day.cluster.administer(&day.world, call.clone()).await {
            Ok(()) => return,
            Err(why) => refusal = why,
        }
        sleep(Duration::from_millis(500)).await;
    }
    stuck(Oracle::Availability, format!("the leader refuses {call:?}: {refusal}"))
}
