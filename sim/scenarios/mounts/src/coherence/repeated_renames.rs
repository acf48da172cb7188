//! Two mounts make the same rename, just after something has misled one of them about the names that
//! its kernel can use.
//!
//! Checked: exactly one of the renames succeeds (O1). Not checked: faults.

use super::replaced_unseen::{create, sync_names};
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_RDWR, Process};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const ROUNDS: u32 = 48;
const ENDED_UNSEEN: &str = "repeated opens that the kernel has ended by itself";

pub const AFTER_FAILED_OPEN: Scenario = Scenario {
    name: "rename_after_failed_open",
    about: "a mount that cannot see system calls renames a file onto the name of a failed open",
    seeds: 2,
    limit: Duration::from_secs(600),
    must_count: &[stats::OPERATIONS, ENDED_UNSEEN],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(2_000, 5_000).begin().await;
            let program = day.program(1, rename_after_failed_opens);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
};

pub const AFTER_LATE_ANSWER: Scenario = Scenario {
    name: "rename_after_late_answer",
    about: "a stalled thread renews the source of a rename after the mount has expired that name",
    must_count: &[stats::OPERATIONS],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(2_000, 5_000).begin().await;
            let program = day.program(1, rename_after_late_answers);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..AFTER_FAILED_OPEN
};

pub const BESIDE_LINKS: Scenario = Scenario {
    name: "rename_beside_links",
    about: "the kernel has cached the source of a rename, and then many other names of its file",
    must_count: &[stats::OPERATIONS],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(200, 500).begin().await;
            let program = day.program(1, rename_beside_links);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..AFTER_FAILED_OPEN
};

pub const AFTER_PRUNING: Scenario = Scenario {
    name: "rename_after_pruning",
    about: "the kernel has long cached the source of a rename, and the mount has too many records",
    must_count: &[stats::OPERATIONS],
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(true).production_limits().latency_us(2_000, 5_000);
            let day = day.begin().await;
            let program = day.program(1, rename_after_pruning);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..AFTER_FAILED_OPEN
};

/// O1: the file can be renamed only once.
pub(super) fn check_one_wins(source: &str, outcomes: [Result<(), Errno>; 2]) {
    if !outcomes.contains(&Ok(())) || !outcomes.contains(&Err(Errno::ENOENT)) {
        violation(Oracle::Linearizability, format!("two renames of {source} give {outcomes:?}"));
    }
    stats::count(stats::OPERATIONS);
}

async fn rename_after(
    delay: Duration,
    process: &Process,
    from: &str,
    to: &str,
) -> Result<(), Errno> {
    tokio::time::sleep(delay).await;
    process.rename(from, to).await
}

/// The first attempt of each open finds its file removed. The second one ends with ENOTDIR before it
/// reaches that name, so the thread's next lookup of the name is for the target of a rename.
async fn rename_after_failed_opens(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let other = Kernel::new(machine.mount().await, ttl, machine.rng("other"));
    let blind = Kernel::new(machine.mount().await, ttl, machine.rng("blind"));
    blind.shows_calls.store(false, Relaxed);
    let (mut rival, mut user, lister) = (other.process(), blind.process(), blind.process());
    let mut rng = machine.rng("delays");

    let names = |round: u32| {
        let [dir, queue, link] = ["dir", "queue", "link"].map(|it| format!("{it}{round}"));
        // In odd rounds the source is in a directory that the failed open has nothing to do with.
        let job = format!("{}/job", if round.is_multiple_of(2) { &dir } else { &queue });
        [format!("{dir}/claimed"), job, dir, queue, link]
    };
    for [claimed, job, dir, queue, link] in (0..ROUNDS).map(names) {
        calm(rival.mkdir(&dir).await);
        calm(rival.mkdir(&queue).await);
        calm(rival.symlink(&dir, &link).await);
        create(&mut rival, &job).await;
        create(&mut rival, &claimed).await;
    }
    sync_names(&mut rival).await;

    for [claimed, job, _, _, link] in (0..ROUNDS).map(names) {
        let by_link = format!("{link}/claimed");
        calm(user.stat(&by_link).await);

        calm(rival.unlink(&claimed).await);
        calm(rival.unlink(&link).await);
        create(&mut rival, &link).await;
        sync_names(&mut rival).await;
        match user.open(&by_link, O_RDWR).await {
            Err(Errno::ENOTDIR) => stats::count(ENDED_UNSEEN),
            // The kernel has used the cached link, but not the cached file.
            Err(Errno::ENOENT) => {}
            opened => violation(Oracle::Linearizability, format!("{by_link} gives {opened:?}")),
        }

        calm(lister.stat(&job).await);
        let [first, second] = [(); 2].map(|()| Duration::from_millis(rng.below(30)));
        let outcomes = tokio::join!(
            rename_after(first, &rival, &job, &claimed),
            rename_after(second, &user, &job, &claimed),
        );
        check_one_wins(&job, outcomes.into());
    }
}

/// A thread revalidates the source, and stalls before the kernel applies the answer. Meanwhile the
/// mount finds the file under its new name, and so expires the source.
async fn rename_after_late_answers(machine: Machine) {
    const STALL_MS: u64 = 140;
    let ttl = machine.config.limits.attr_ttl;
    let other = Kernel::new(machine.mount().await, ttl, machine.rng("other"));
    let kernel = Kernel::with_version(machine.mount().await, ttl, machine.rng("kernel"), false);
    let (mut rival, user, stalled) = (other.process(), kernel.process(), kernel.process());

    let names = |round| ["job", "claimed"].map(|it| format!("{it}{round}"));
    for path in (0..ROUNDS).flat_map(names) {
        create(&mut rival, &path).await;
    }
    sync_names(&mut rival).await;

    for [job, claimed] in (0..ROUNDS).map(names) {
        calm(user.stat(&job).await);

        // The kernel revalidates a name once its time to live has ended.
        tokio::time::sleep(ttl + Duration::from_millis(1)).await;
        kernel.next_late_ms.store(STALL_MS, Relaxed);
        let renames = async {
            let renamed = rename_after(Duration::from_millis(20), &rival, &job, &claimed).await;
            sync_names(&mut rival).await;
            // An exclusive create always makes the kernel look the name up.
            _ = user.mkdir(&claimed).await;
            renamed
        };
        let (_, renamed) = tokio::join!(stalled.stat(&job), renames);
        kernel.next_late_ms.store(0, Relaxed);

        check_one_wins(&job, [renamed, user.rename(&job, &claimed).await]);
    }
}

/// Each round's file has more links than the one before.
async fn rename_beside_links(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let other = Kernel::new(machine.mount().await, ttl, machine.rng("other"));
    let kernel = Kernel::new(machine.mount().await, ttl, machine.rng("kernel"));
    let (mut rival, user) = (other.process(), kernel.process());

    for count in (0..100).step_by(10) {
        let [job, claimed] = [format!("job{count}"), format!("done{count}/job")];
        let links = Vec::from_iter((0..count).map(|number| format!("{job}.{number}")));
        calm(rival.mkdir(&format!("done{count}")).await);
        create(&mut rival, &job).await;
        for link in &links {
            calm(rival.link(&job, link).await);
        }
        sync_names(&mut rival).await;
        // The mount may remember that the names were absent.
        tokio::time::sleep(ttl * 2).await;

        for path in [&job].into_iter().chain(&links) {
            calm(user.stat(path).await);
        }
        let renamed = rival.rename(&job, &claimed).await;
        sync_names(&mut rival).await;
        check_one_wins(&job, [renamed, user.rename(&job, &claimed).await]);
    }
}

/// The sources stay promised to the kernel, while newer files fill the mount's records.
async fn rename_after_pruning(machine: Machine) {
    const RECORDS: usize = 256;
    let limits = Limits { inodes_cached_max: RECORDS, ..(*machine.config.limits).clone() };
    let config = ClientConfig { limits: Arc::new(limits), ..machine.config.clone() };
    let client = connect(&machine.context, &config).await;
    let ttl = config.limits.attr_ttl;
    let other = Kernel::new(machine.mount().await, ttl, machine.rng("other"));
    let kernel = Kernel::with_version(client, ttl, machine.rng("kernel"), false);
    let (mut rival, user) = (other.process(), kernel.process());
    let mut rng = machine.rng("delays");

    let jobs = Vec::from_iter((0..ROUNDS).map(|round| format!("queue{round}/job")));
    let fillers = Vec::from_iter((0..RECORDS * 2).map(|number| format!("filler{number}")));
    for round in 0..ROUNDS {
        calm(rival.mkdir(&format!("queue{round}")).await);
    }
    for path in jobs.iter().chain(&fillers) {
        create(&mut rival, path).await;
    }
    for paths in [&jobs, &fillers] {
        tokio::time::sleep(config.limits.name_use_max() * 3).await;
        for path in paths {
            calm(user.stat(path).await);
        }
    }

    for job in &jobs {
        let claimed = format!("{job}.claimed");
        let delay = Duration::from_millis(rng.below(10));
        let outcomes =
            tokio::join!(rival.rename(job, &claimed), rename_after(delay, &user, job, &claimed));
        check_one_wins(job, outcomes.into());
    }
}
