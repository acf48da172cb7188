//! An administrator's duties about disks and room, one for each seed: two servers share a machine,
//! a scrub meets restarts, a drain lacks room, repair has a limit, and a server loses its labels.
//!
//! Checked (O7, O21): what the manual promises for each. Not checked: the texts of the commands
//! (the system tests).

use super::stage::{self, DISK_BYTES, FILE_BYTES, order, until};
use mooseng_chunkserver::ChunkserverConfig;
use mooseng_core::limits::Limits;
use mooseng_core::pb::{self, admin_call::Call, change_disk_request::Change, upkeep_cmd::Kind};
use mooseng_sim_support::calm_day::{CalmDay, Day};
use mooseng_sim_world::cluster::rows::{chunks_with_data, machine};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::oracles::health::{Administrator, Truth};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{stats, trace};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "disk_duties",
    about: "machines as failure domains, scrubs that resume, drains without room, limited repair, lost labels",
    seeds: 5,
    limit: Duration::from_secs(900),
    must_count: &["files read again"],
    run: |seed| Box::pin(run(seed)),
};

const FILES: usize = 24;
/// Whether s1 starts without its label.
static IS_UNLABELLED: AtomicBool = AtomicBool::new(false);

async fn run(seed: u64) {
    let duty = seed % 5;
    let settings = move |name: &str, config: &mut ChunkserverConfig| match duty {
        0 => config.machine = if name == "s3" { "other" } else { "one" }.to_owned(),
        1 => {
            let scrub_bytes_per_second = FILE_BYTES as u64 / 2;
            let scrub_period = Duration::from_secs(3600);
            config.limits = Arc::new(Limits {
                scrub_bytes_per_second,
                scrub_period,
                ..(*config.limits).clone()
            });
        }
        4 if name != "s1" || !IS_UNLABELLED.load(Ordering::Relaxed) => {
            config.labels = vec![format!("rack={name}")]
        }
        _ => {}
    };
    let plan = CalmDay::new(seed).masters(3).chunkservers(3).copies(2).clocks_off_ms(1_000);
    // A silence becomes an event only if it is long before the server counts as dead.
    let plan = if duty == 3 { plan.production_limits() } else { plan };
    let day = stage::begin(plan.options(), false, Arc::new(settings)).await;
    stage::make(&day, "f", FILES).await;
    match duty {
        0 => shares_machine(&day),
        1 => scrubs(&day).await,
        2 => drains(&day).await,
        3 => repairs(&day).await,
        _ => loses_labels(&day).await,
    }
    stage::read(&day, "f", FILES).await;
}

fn shares_machine(day: &Day) {
    let view = day.cluster.calm_view(&day.world);
    for (chunk, homes) in chunks_with_data(&view) {
        if homes.iter().all(|server| machine(&day.world, &view, *server) != "s3") {
            violation(
                Oracle::Redundancy,
                format!("chunk {chunk:?} has both copies on one machine"),
            );
        }
    }
}

/// A pass takes 2 s for each replica, so the server is killed several times during one.
async fn scrubs(day: &Day) {
    let victim = stage::fullest(day).await;
    order(day, victim.change(Change::Scrub(victim.disk.disk.clone()), false)).await;
    let began_ns = trace::now_ns();
    for _ in 0..victim.disk.replicas {
        sleep(Duration::from_secs(11)).await;
        let disk = until(day, "the disk", |status| victim.now(status).cloned()).await;
        if !disk.scrubbing
            && disk
                .scrub_age_ms
                .is_some_and(|ms| ms < (trace::now_ns() - began_ns) / 1_000_000 - 11_000)
        {
            return stats::count("scrubs that have resumed");
        }
        day.world.kill(&victim.machine);
        day.world.restart(&victim.machine).await;
    }
    violation(Oracle::Availability, "a scrub never ends on a server that restarts now and then");
}

/// The other servers have room for a few replicas, beside what a drain must leave.
async fn drains(day: &Day) {
    let victim = stage::fullest(day).await;
    let world = &day.world;
    let others = ["s1", "s2", "s3"].into_iter().filter(|name| *name != victim.machine);
    let others = Vec::from_iter(others.flat_map(|name| world.disks(name)));
    let reserve =
        mooseng_placement::RESERVE_BYTES + world.limits().disk_reserve_bytes.min(DISK_BYTES / 20);
    others
        .iter()
        .for_each(|disk| disk.leave_free(reserve + DISK_BYTES / 20 + FILE_BYTES as u64 * 2, ""));
    sleep(Duration::from_secs(2)).await;
    let drain = |force| {
        Call::DrainServer(pb::DrainServerRequest { server: victim.server, cancel: false, force })
    };
    if day.cluster.administer(world, drain(false)).await.is_ok() {
        violation(Oracle::Monitoring, "a drain begins although it cannot fit");
    }
    order(day, drain(true)).await;
    let named = ("drain_stuck", format!("s{}", victim.server));
    Administrator { world, cluster: &day.cluster }.hears_of(&Truth { named, may_cause: &[] }).await;
    stage::make(day, "later", 1).await;
    others.iter().for_each(|disk| disk.relieve());
    until(day, "a drained server", |status| {
        victim.now(status).filter(|disk| disk.replicas == 0).map(drop)
    })
    .await;
}

async fn repairs(day: &Day) {
    let victim = stage::fullest(day).await;
    let limit = FILE_BYTES as u64;
    order(day, Call::SetUpkeep(pb::UpkeepCmd { kind: Some(Kind::RepairBytesPerSecond(limit)) }))
        .await;
    day.world.kill(&victim.machine);
    let waiting = |status: &pb::StatusReply| status.upkeep.clone().unwrap_or_default();
    until(day, "repair with its rate", |it| {
        (waiting(it).repairing_bytes > 0 && waiting(it).repaired_per_second > 0).then_some(())
    })
    .await;
    let began_ns = trace::now_ns();
    until(day, "the end of repair", |status| (status.under_replicated == 0).then_some(())).await;
    let seconds = (trace::now_ns() - began_ns) / 1_000_000_000;
    if seconds + 4 < victim.disk.stored_bytes / limit {
        violation(
            Oracle::Availability,
            format!("{} bytes are rebuilt in {seconds} s at {limit} B/s", victim.disk.stored_bytes),
        );
    }
    let Ok(pb::admin_answer::Answer::Events(reply)) =
        day.cluster.ask(&day.world, Call::ListEvents(pb::EmptyRow {})).await
    else {
        violation(Oracle::Monitoring, "the leader lists no events");
    };
    let is_silence =
        |it: &&pb::EventRow| it.problem.as_ref().is_some_and(|it| it.check == "server_silent");
    if reply.events.iter().rfind(is_silence).is_none_or(|it| it.kind() == pb::EventKind::Ended) {
        violation(
            Oracle::Monitoring,
            "the silence of a dead server has no event, or counts as over",
        );
    }
}

async fn loses_labels(day: &Day) {
    let admin = Administrator { world: &day.world, cluster: &day.cluster };
    for is_unlabelled in [true, false] {
        IS_UNLABELLED.store(is_unlabelled, Ordering::Relaxed);
        day.world.kill("s1");
        day.world.restart("s1").await;
        if is_unlabelled {
            admin
                .hears_of(&Truth {
                    named: ("label_lost", String::new()),
                    may_cause: &["server_silent", "chunks_under_replicated"],
                })
                .await;
        }
    }
    admin.hears_all_clear().await;
}
