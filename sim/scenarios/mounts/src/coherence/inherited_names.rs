//! The kernel has cached names that the mount's present process has not given to it, because an earlier
//! process has handed the mount over or has crashed.
//!
//! Checked: exactly one of two equal renames succeeds, other calls do not fail, and nothing stays stale
//! after a crash (O1). A takeover does not delay calls on cached names (O7). Not checked: requests that
//! the crashed process had read.

use super::repeated_renames::check_one_wins;
use super::replaced_unseen::{create, sync_names};
use futures_util::future::join_all;
use mooseng_client::kernel::CachedNames;
use mooseng_core::errno::Errno;
use mooseng_core::seam::now;
use mooseng_sim_support::calm_day::{CalmDay, Machine, silence_client};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::cluster::mounts::upgrade;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::kernel::{Kernel, O_RDWR, Process};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

const ROUNDS: u32 = 8;
/// The time from a crash to the start of the next process.
const RESTART: Duration = Duration::from_millis(100);

pub const AFTER_NEW_PROCESS: Scenario = Scenario {
    name: "rename_after_new_process",
    about: "the kernel has got the source of a rename before a takeover or a crash of the mount",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[stats::OPERATIONS, stats::TAKEOVERS],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(200, 500).begin().await;
            let program = day.program(1, rename_after_new_processes);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
};

pub const AFTER_OLD_VERSION: Scenario = Scenario {
    name: "rename_after_old_version",
    about: "the kernel has got the source of a rename from a version that passes no names on",
    seeds: 4,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).production_limits().latency_us(200, 500);
            let day = day.begin().await;
            let program = day.program(1, rename_after_old_versions);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..AFTER_NEW_PROCESS
};

pub const KEPT_THROUGH_CRASH: Scenario = Scenario {
    name: "names_kept_through_crash",
    about: "a kernel keeps its cached names and attributes through a crash of the mount",
    must_count: &[stats::OPERATIONS],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(seed.is_multiple_of(2)).production_limits();
            let day = day.latency_us(200, 500).begin().await;
            let program = day.program(1, use_names_kept_through_crashes);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..AFTER_NEW_PROCESS
};

async fn take_over(machine: &Machine, kernel: &Kernel) {
    upgrade((&machine.context, &machine.config, ""), kernel, |_| {}, None).await;
}

async fn crash(machine: &Machine, kernel: &Kernel, names: CachedNames) {
    let restart = async {
        sleep(RESTART).await;
        machine.mount().await
    };
    kernel.survive_crash(names, restart).await;
}

async fn open_and_close(process: &mut Process, path: &str) {
    let file = calm(process.open(path, O_RDWR).await);
    calm(process.close(file).await);
}

/// Even rounds have a takeover. In odd rounds the mount crashes, and the lookup of the rename's target
/// waits for the next process, as does an open through two directories.
async fn rename_after_new_processes(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let other = Kernel::new(machine.mount().await, ttl, machine.rng("other"));
    let kernel = Kernel::with_version(machine.mount().await, ttl, machine.rng("kernel"), false);
    kernel.shows_calls.store(false, Relaxed);
    let (mut rival, user, mut reader) = (other.process(), kernel.process(), kernel.process());

    let names = |round| ["job", "claimed", "dir"].map(|it| format!("{it}{round}"));
    for [job, _, dir] in (0..ROUNDS).map(names) {
        create(&mut rival, &job).await;
        calm(rival.mkdir(&dir).await);
        calm(rival.mkdir(&format!("{dir}/in")).await);
        create(&mut rival, &format!("{dir}/in/file")).await;
    }
    sync_names(&mut rival).await;

    for round in 0..ROUNDS {
        let [job, claimed, dir] = names(round);
        sleep(ttl * 2).await;
        calm(user.stat(".").await);
        calm(user.stat(&job).await);
        let renamed = rival.rename(&job, &claimed).await;
        sync_names(&mut rival).await;

        let again = if round.is_multiple_of(2) {
            take_over(&machine, &kernel).await;
            user.rename(&job, &claimed).await
        } else {
            let restarts = crash(&machine, &kernel, CachedNames::Expired);
            let opens = async {
                sleep(RESTART / 2).await;
                open_and_close(&mut reader, &format!("{dir}/in/file")).await;
            };
            tokio::join!(biased; restarts, user.rename(&job, &claimed), opens).1
        };
        check_one_wins(&job, [renamed, again]);
    }
}

/// The circumstances of a rename after a takeover without names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Twist {
    None,
    /// The source is a directory.
    Directory,
    /// Another program has just begun to open the target.
    OpenedTarget,
    /// Another program first opens the target, under whose name the kernel has cached an older file.
    ReplacedTarget,
    /// The mount is taken over once more.
    SecondTakeover,
    /// The masters answer the lookup of the target only after the source's name has run out.
    SlowLookup,
}

const TWISTS: [Twist; 6] = [
    Twist::None,
    Twist::Directory,
    Twist::OpenedTarget,
    Twist::ReplacedTarget,
    Twist::SecondTakeover,
    Twist::SlowLookup,
];

/// Runs each twist with and without a view of system calls.
async fn rename_after_old_versions(machine: Machine) {
    let limits = &machine.config.limits;
    let other = Kernel::new(machine.mount().await, limits.attr_ttl, machine.rng("other"));
    let kernel = Kernel::new(machine.mount().await, limits.attr_ttl, machine.rng("kernel"));
    let (mut rival, user, mut reader) = (other.process(), kernel.process(), kernel.process());

    let rounds = TWISTS.into_iter().flat_map(|twist| [(twist, false), (twist, true)]);
    for (round, (twist, shows_calls)) in rounds.enumerate() {
        let [job, claimed] = ["job", "claimed"].map(|it| format!("{it}{round}"));
        match twist {
            Twist::Directory => calm(rival.mkdir(&job).await),
            _ => create(&mut rival, &job).await,
        }
        if twist == Twist::ReplacedTarget {
            create(&mut rival, &claimed).await;
        }
        sync_names(&mut rival).await;
        sleep(limits.name_use_max() * 2).await;

        kernel.shows_calls.store(shows_calls, Relaxed);
        calm(user.stat(".").await);
        calm(user.stat(&job).await);
        if twist == Twist::ReplacedTarget {
            calm(user.stat(&claimed).await);
        }
        let renamed = rival.rename(&job, &claimed).await;
        sync_names(&mut rival).await;
        take_over_without_names(&machine, &kernel).await;

        if twist == Twist::SecondTakeover {
            take_over(&machine, &kernel).await;
        } else if twist == Twist::ReplacedTarget {
            open_and_close(&mut reader, &claimed).await;
        }
        let meanwhile = async {
            if twist == Twist::OpenedTarget {
                open_and_close(&mut reader, &claimed).await;
            } else if twist == Twist::SlowLookup {
                silence_client(&machine.world());
                sleep(limits.name_use_max() * 5 / 4).await;
                machine.world().no_holes();
            }
        };
        let ((), again) = tokio::join!(biased; meanwhile, user.rename(&job, &claimed));
        check_one_wins(&job, [renamed, again]);
    }

    kernel.shows_calls.store(false, Relaxed);
    create(&mut rival, "busy").await;
    sync_names(&mut rival).await;
    sleep(limits.name_use_max() * 2).await;
    calm(reader.stat("busy").await);
    take_over_without_names(&machine, &kernel).await;
    // The kernel revalidates a name once its time to live has ended.
    sleep(limits.attr_ttl).await;
    check_open_is_prompt(&mut reader, "busy").await;

    rename_in_crowd(&machine, &kernel).await;
}

/// O7: many threads rename their own files in one directory. Their waits for the names to run out must
/// not add up.
async fn rename_in_crowd(machine: &Machine, kernel: &Arc<Kernel>) {
    const THREADS: usize = 32;
    let names_last = machine.config.limits.name_use_max();
    let mut crowd = Vec::from_iter((0..THREADS).map(|it| (kernel.process(), format!("own{it}"))));
    for (process, path) in &mut crowd {
        create(process, path).await;
    }
    take_over_without_names(machine, kernel).await;

    let began = now();
    join_all(crowd.iter().map(async |(process, path)| {
        let moved = format!("{path}.moved");
        calm(process.rename(path, &moved).await);
        calm(process.stat(&moved).await);
        calm(process.rename(&moved, path).await);
    }))
    .await;
    let took = now().since(began);
    if took > names_last * 2 {
        stuck(Oracle::Availability, format!("{THREADS} threads take {took:?} after a takeover"));
    }
}

async fn take_over_without_names(machine: &Machine, kernel: &Kernel) {
    kernel.hands_no_names.store(true, Relaxed);
    take_over(machine, kernel).await;
    kernel.hands_no_names.store(false, Relaxed);
}

/// O7: the kernel has cached this name, so the open must not wait until other names have run out.
async fn check_open_is_prompt(process: &mut Process, path: &str) {
    const PROMPT: Duration = Duration::from_millis(100);

    let began = now();
    open_and_close(process, path).await;
    let took = now().since(began);
    if took > PROMPT {
        stuck(Oracle::Availability, format!("an open takes {took:?} after a takeover"));
    }
}

/// Another mount renames one file before each crash. After the restart it removes another file, and
/// changes the user's working directory.
async fn use_names_kept_through_crashes(machine: Machine) {
    let limits = &machine.config.limits;
    let other = Kernel::new(machine.mount().await, limits.attr_ttl, machine.rng("other"));
    let kernel =
        Kernel::with_version(machine.mount().await, limits.attr_ttl, machine.rng("kernel"), false);
    kernel.prepare_for_crashes();
    let (mut rival, mut user) = (other.process(), kernel.process());

    for round in 0..ROUNDS / 2 {
        let dir = format!("/dir{round}");
        let [job, claimed, old] = ["job", "claimed", "old"].map(|it| format!("{dir}/{it}"));
        calm(rival.mkdir(&dir).await);
        create(&mut rival, &job).await;
        create(&mut rival, &old).await;
        sync_names(&mut rival).await;
        // The rival's leases end, so that the user's mount can share these names.
        sleep(Duration::from_secs(30)).await;

        kernel.shows_calls.store(round >= 2, Relaxed);
        calm(user.chdir(&dir).await);
        for path in [".", "job", "old"] {
            calm(user.stat(path).await);
        }
        let renames_early = round.is_multiple_of(2);
        if renames_early {
            calm(rival.rename(&job, &claimed).await);
            sync_names(&mut rival).await;
        }

        crash(&machine, &kernel, CachedNames::Kept).await;
        if renames_early {
            // The new process has read the kernel's queue by then.
            sleep(limits.attr_ttl / 2).await;
            check_one_wins(&job, [Ok(()), user.rename("job", "claimed").await]);
        }

        calm(rival.unlink(&old).await);
        calm(rival.chmod(&dir, 0o711).await);
        sync_names(&mut rival).await;
        sleep(limits.name_use_max()).await;
        let mode = calm(user.stat(".").await).mode & 0o777;
        let found = user.stat("old").await;
        if mode != 0o711 || found != Err(Errno::ENOENT) {
            violation(
                Oracle::Linearizability,
                format!("after a crash {dir} has the mode {mode:o}, and {old} gives {found:?}"),
            );
        }
    }
}
