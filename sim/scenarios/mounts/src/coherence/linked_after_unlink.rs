//! A program gives a file a second name and removes or replaces that again, while another one on
//! its mount looks at the file. With even seeds some removals wait for another mount, which knows
//! the name and is stopped. In half of the seeds the client forgets names that the kernel still has.
//!
//! Checked (O20): the file can always be linked again, and has its true link count. Not checked:
//! other faults.

use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, Process};
use mooseng_sim_world::rng::Ratio;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::{plan, stats};
use std::time::Duration;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "linked_after_unlink",
    about: "a file loses one of two names while a program looks at the other",
    seeds: 4,
    limit: Duration::from_secs(300),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

pub const SLOW_REMOVAL: Scenario = Scenario {
    name: "linked_after_slow_unlink",
    about: "the removal of a second name waits for a stopped mount, while the first one is cached",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).clients(2).shares(true).production_limits().begin().await;
            day.program(2, neighbour);
            let program = day.program(1, remove_slowly);
            program.ends(Duration::from_secs(200), "the program does not end").await;
        })
    },
    ..SCENARIO
};

/// So long the other mount is stopped.
const STOP: Duration = Duration::from_millis(600);

async fn run(seed: u64) {
    let day = CalmDay::new(seed).begin().await;
    if seed % 4 >= 2 {
        plan::choose_point("client: names evicted", Ratio::one_in(4));
    }
    let has_neighbour = seed.is_multiple_of(2);
    if has_neighbour {
        day.program(2, neighbour);
    }
    let program = day.program(1, move |machine| work(machine, has_neighbour));
    program.ends(Duration::from_secs(200), "the program does not end").await;
}

async fn neighbour(machine: Machine) {
    let kernel =
        Kernel::new(machine.mount().await, machine.config.limits.attr_ttl, machine.rng("kernel"));
    let process = kernel.process();
    loop {
        let _ = process.stat("/b/second").await;
        sleep(Duration::from_millis(5)).await;
    }
}

async fn work(machine: Machine, has_neighbour: bool) {
    let world = machine.world();
    let kernel =
        Kernel::new(machine.mount().await, machine.config.limits.attr_ttl, machine.rng("kernel"));
    let linker = kernel.process();
    let mut looker = kernel.process();
    let mut rng = machine.rng("pauses");
    calm(linker.mkdir("/a").await);
    calm(linker.mkdir("/b").await);
    let file = calm(looker.open("/a/file", libc::O_CREAT | libc::O_RDWR).await);
    for round in 0..200 {
        let second = format!("/b/{round}");
        link_or_fail(&linker, "/a/file", &second).await;
        // The rename makes the kernel ask for the file's attributes again.
        calm(linker.rename(&second, "/b/second").await);
        calm(linker.symlink("nothing", "/b/other").await);
        let pause = Duration::from_millis(rng.below(12));
        let replaces = rng.chance(1, 2);
        let lists = rng.chance(1, 2);
        let is_slow = has_neighbour && round % 4 == 0;
        if is_slow {
            sleep(Duration::from_millis(50)).await;
            world.pause("c2");
        }
        let resume = async {
            if is_slow {
                sleep(STOP).await;
                world.resume("c2");
            }
        };
        let remove = async {
            calm(if replaces {
                linker.rename("/b/other", "/b/second").await
            } else {
                linker.unlink("/b/second").await
            });
            calm(linker.unlink(if replaces { "/b/second" } else { "/b/other" }).await);
        };
        let look = async {
            sleep(pause).await;
            calm(if lists {
                looker.list("/a").await.map(drop)
            } else {
                looker.fstat(file).await.map(drop)
            });
        };
        futures_util::future::join3(remove, look, resume).await;
        if rng.chance(1, 4) && calm(linker.stat("/a/file").await).nlink != 1 {
            violation(
                Oracle::CacheCoherence,
                "a file with one name shows another link count".to_owned(),
            );
        }
        stats::count(stats::OPERATIONS);
    }
}

/// Each round has a new file and begins with a rest, so that both mounts share what they have cached.
async fn remove_slowly(machine: Machine) {
    const REST: Duration = Duration::from_secs(3);
    let ttl = machine.config.limits.attr_ttl;
    let kernel = Kernel::with_version(machine.mount().await, ttl, machine.rng("kernel"), false);
    let (linker, mut looker) = (kernel.process(), kernel.process());
    calm(linker.mkdir("/a").await);
    calm(linker.mkdir("/b").await);

    for round in 0..8 {
        let [first, draft, third] = ["first", "draft", "third"].map(|it| format!("/a/{it}{round}"));
        let file = calm(looker.open(&first, libc::O_CREAT | libc::O_RDWR).await);
        calm(linker.link(&first, &draft).await);
        sleep(REST).await;
        calm(linker.stat(&first).await);
        // The rename makes the kernel ask for the file's attributes again.
        calm(linker.rename(&draft, "/b/second").await);
        sleep(REST).await;

        machine.world().pause("c2");
        let look = async {
            sleep(STOP / 6).await;
            calm(looker.fstat(file).await);
        };
        let resume = async {
            sleep(STOP).await;
            machine.world().resume("c2");
        };
        let remove = async { calm(linker.unlink("/b/second").await) };
        futures_util::future::join3(remove, look, resume).await;

        link_or_fail(&linker, &first, &third).await;
        calm(looker.close(file).await);
        stats::count(stats::OPERATIONS);
    }
}

/// O20: a file that has a name can be linked.
async fn link_or_fail(linker: &Process, path: &str, to: &str) {
    if let Err(errno) = linker.link(path, to).await {
        violation(
            Oracle::CacheCoherence,
            format!("a file that has a name cannot be linked: {errno}"),
        );
    }
}
