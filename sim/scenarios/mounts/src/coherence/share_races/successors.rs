//! Stories about the moment after a takeover, when the new process has no shares yet. Each is a
//! scenario of its own.

use super::{B, MASTER, Mount, SCENARIO, Stage, pause, run, two_near_mounts};
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::cluster::mounts::upgrade;
use mooseng_sim_world::kernel::{Fault, O_DIRECT, O_WRONLY};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_wire::{Call, calls};
use std::time::Duration;

pub const CUT_AFTER_TAKEOVER: Scenario = Scenario {
    name: "cut_after_takeover",
    about: "a failed direct write meets another mount's truncation right after a takeover",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(cut_after_takeover(stage)))),
    ..SCENARIO
};

pub const PAGES_AFTER_TAKEOVER: Scenario = Scenario {
    name: "pages_after_takeover",
    about: "an open file keeps its pages through takeovers, although Watch calls are late or lost",
    seeds: 2,
    run: |seed| Box::pin(run(late_watches(seed), |stage| Box::pin(pages_after_takeover(stage)))),
    ..SCENARIO
};

/// A successor checks its open files at once. The answer to its first Watch comes after that check's
/// query, but before the check gives up.
fn late_watches(seed: u64) -> CalmDay {
    two_near_mounts(seed).frames(|net| {
        net.only = vec!["Watch".to_owned()];
        net.delay = Ratio::one_in(1);
        net.delay_ms_max = 10;
    })
}

async fn take_over(mount: &mut Mount) {
    let machine = &mount.machine;
    let is_done =
        upgrade((&machine.context, &machine.config, ""), &mount.kernel, |_| {}, None).await;
    assert!(is_done, "a takeover without faults succeeds");
}

/// After the failed write, B's kernel truncates the file to its outdated size (invariant P4).
async fn cut_after_takeover(stage: &mut Stage) {
    let (fd, _) = stage.begin_with_file("cut after a takeover", 500).await;
    let direct = calm(stage.mount.q.open("f", O_WRONLY | O_DIRECT).await);
    // A's truncation must reach the master first.
    stage.mount.world.slow_link(B, MASTER, 30);

    for size in [400, 300, 200, 100] {
        stage.b(take_over).await;
        let fails = async |b: &mut Mount| {
            assert!(b.q.write_async(direct, 1_000, &[1], Fault::Buffer).await.is_err());
        };
        stage.both(async |a| calm(a.p.ftruncate(fd, size).await), fails).await;
        stage.a(async |a| a.sees(calm(a.p.fstat(fd).await).size, size)).await;
    }
}

/// Neither a late first Watch nor a repeated notice means that the file has changed.
async fn pages_after_takeover(stage: &mut Stage) {
    let (fd, _) = stage.begin_with_file("pages after a takeover", 100).await;
    // Only the first takeover is slow, because it must revoke the kernel's cached names.
    stage.b(take_over).await;
    pause(1_000).await;

    stage
        .b(async |b| {
            calm(b.p.load(fd, 0).await);
            take_over(b).await;
            pause(1_200).await;
            b.sees(calm(b.p.is_cached(fd, 0)), true);
        })
        .await;

    let gets_notice_twice = async |b: &mut Mount| {
        // The acknowledgement of the notice is lost, so the leader sends it to the successor too.
        b.world.frames.deafen(MASTER, calls::Watch::METHOD, Duration::from_millis(200));
        pause(200).await;
        while calm(b.p.load(fd, 0).await) != 2 {
            pause(100).await;
        }
        take_over(b).await;

        pause(1_000).await;
        b.sees(calm(b.p.is_cached(fd, 0)), true);
    };
    stage.both(async |a| a.syncs(fd, 0, &[2]).await, gets_notice_twice).await;
}
