//! Stories about the moment after a takeover, when the new process has no shares yet. Each is a
//! scenario of its own.

use super::{B, MASTER, Mount, SCENARIO, Stage, pause, run, two_near_mounts};
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::cluster::full::upgrade;
use mooseng_sim_world::kernel::{Fault, O_DIRECT, O_WRONLY};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;

pub const CUT_AFTER_TAKEOVER: Scenario = Scenario {
    name: "cut_after_takeover",
    about: "a failed direct write meets another mount's truncation right after a takeover",
    seeds: 2,
    run: |seed| Box::pin(run(two_near_mounts(seed), |stage| Box::pin(cut_after_takeover(stage)))),
    ..SCENARIO
};

pub const PAGES_AFTER_TAKEOVER: Scenario = Scenario {
    name: "pages_after_takeover",
    about: "an open file keeps its pages through takeovers, although Watch calls are late",
    seeds: 2,
    run: |seed| Box::pin(run(late_watches(seed), |stage| Box::pin(pages_after_takeover(stage)))),
    ..SCENARIO
};

/// The answer to a successor's first Watch may come after its first check of open files has begun,
/// but always before that check gives up.
fn late_watches(seed: u64) -> CalmDay {
    two_near_mounts(seed).frames(|net| {
        net.only = vec!["Watch".to_owned()];
        net.delay = Ratio::one_in(1);
        net.delay_ms_max = 180;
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

/// B is taken over just after a notice. If the successor's Watch overtakes the acknowledgement, the
/// leader sends that notice again.
async fn pages_after_takeover(stage: &mut Stage) {
    let (fd, _) = stage.begin_with_file("pages after a takeover", 100).await;
    // Only the first takeover is slow, because it must revoke the kernel's cached names.
    stage.b(take_over).await;
    pause(1_000).await;

    for value in 2..14 {
        let keeps_page = async |b: &mut Mount| {
            while calm(b.p.load(fd, 0).await) != value {
                pause(5).await;
            }
            // The refresh may yet drop the page that has shown the new value.
            pause(20).await;
            calm(b.p.load(fd, 0).await);

            take_over(b).await;
            pause(1_000).await;
            b.sees(calm(b.p.is_cached(fd, 0)), true);
        };
        stage.both(async |a| a.syncs(fd, 0, &[value]).await, keeps_page).await;
    }
}
