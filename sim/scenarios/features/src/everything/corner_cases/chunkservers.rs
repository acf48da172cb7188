//! A chunkserver loses one of its two disks, for a moment or for good.
//!
//! Checked: what each function says. Not checked: the data on the disk (`bad_disks`).

use super::begin_with_identity;
use crate::everything::coincidences::{self, ARRANGED};
use mooseng_core::pb::{self, admin_answer::Answer, admin_call::Call, change_disk_request::Change};
use mooseng_namespace::tables::Parties;
use mooseng_sim_servers::upkeep::insist;
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::cluster::is_chunkserver;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_tables::Read;
use mooseng_wire::{Call as _, calls::Enrol};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;

pub const REPEATED_KEY_REQUEST: Scenario = Scenario {
    name: "repeated_key_request",
    about: "a chunkserver needs a new key, and misses the replies to its requests",
    run: |seed| Box::pin(repeated_key_request(seed)),
    ..coincidences::SCENARIO
};

pub const DISK_FAILS_AT_START: Scenario = Scenario {
    name: "disk_fails_at_start",
    about: "a disk is unreadable only while its chunkserver starts",
    run: |seed| Box::pin(disk_fails_at_start(seed)),
    ..coincidences::SCENARIO
};

/// The status of s1, after enough time for its heartbeats to report a change.
async fn settled_status(day: &Day) -> pb::ServerStatus {
    sleep(Duration::from_secs(3)).await;

    let Answer::Status(status) = insist(day, Call::Status(Default::default())).await else {
        unreachable!("the answer fits the call")
    };
    status.servers.into_iter().find(|it| is_chunkserver(&it.address, 1)).expect("s1 has joined")
}

/// O7: all requests name the same key. The masters keep only the key of the last request, so a
/// delayed request for another key would lock the server out.
async fn repeated_key_request(seed: u64) {
    const LOSS_SECONDS: u64 = 8;
    let (day, _) = begin_with_identity(CalmDay::new(seed).server_disks(2)).await;
    let status = settled_status(&day).await;

    day.world.frames.deafen("s1", Enrol::METHOD, Duration::from_secs(LOSS_SECONDS));
    let removal = pb::ChangeDiskRequest {
        server: status.server,
        change: Some(Change::Remove(status.disks[1].disk.clone())),
        force: true,
        ..Default::default()
    };

    let mut new_keys = BTreeSet::new();
    let collect_keys = async {
        for _ in 0..LOSS_SECONDS {
            sleep(Duration::from_secs(1)).await;
            let view = day.cluster.calm_view(&day.world);
            let parties = view.range::<Parties>(&Vec::new(), None).flatten();
            new_keys
                .extend(parties.map(|(_, party)| party.successor).filter(|key| !key.is_empty()));
        }
    };
    tokio::join!(biased; insist(&day, Call::ChangeDisk(removal)), collect_keys);

    if new_keys.len() != 1 {
        violation(Oracle::Availability, format!("s1 asks for {} new keys", new_keys.len()));
    }
    stats::count(ARRANGED);
}

/// O7: a simulated chunkserver looks for a missing disk again, as the daemon does.
async fn disk_fails_at_start(seed: u64) {
    let day = CalmDay::new(seed).server_disks(2).begin().await;
    let disk = &day.world.disks("s1")[1];
    let lacks_disk = async || settled_status(&day).await.disks.iter().any(|disk| disk.is_missing);

    day.world.kill("s1");
    disk.set_faults(|faults| faults.read_eio = Ratio::ALWAYS);
    day.world.restart("s1").await;
    assert!(lacks_disk().await, "s1 starts without the unreadable disk");

    disk.set_faults(|faults| faults.read_eio = Ratio::NEVER);
    if lacks_disk().await {
        violation(Oracle::Availability, "a disk stays missing although it works again");
    }
    stats::count(ARRANGED);
}
