//! A mount cannot see its programs' system calls. Its kernel has cached both names when another mount
//! renames one over the other. With even seeds other programs keep the directory busy, so the former
//! name cannot be expired.
//!
//! Checked: calls on the replaced name succeed (O7), and the same rename cannot succeed again (O1). Not
//! checked: a second replacement during a change by another user than the owner.

use mooseng_core::errno::Errno;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDONLY, O_RDWR, Process};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "replaced_unseen",
    about: "a mount that cannot see system calls has cached both names of another mount's rename",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[stats::OPERATIONS],
    run: |seed| Box::pin(run(seed)),
};

pub const LINK_REMOVED: Scenario = Scenario {
    name: "link_removed_unseen",
    about: "such a mount opens a file whose other name was removed from a directory that it has locked",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(true).latency_us(10_000, 20_000).begin().await;
            let program = day.program(1, open_beside_removed_links);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

pub const TWICE: Scenario = Scenario {
    name: "replaced_twice_unseen",
    about: "such a mount repeats a stat in a changing directory while the file is replaced again",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(true).latency_us(2_000, 5_000).begin().await;
            let program = day.program(1, stat_beside_replacements);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

pub const BETWEEN_LOOKUPS: Scenario = Scenario {
    name: "replaced_between_lookups",
    about: "such a mount repeats an open or chmod, and the file is replaced between its two lookups",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(2_000, 5_000).begin().await;
            let program = day.program(1, use_beside_replacements);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

pub const SLOW_REPEAT: Scenario = Scenario {
    name: "slow_repeat_unseen",
    about: "such a mount repeats an open late, while it doubts all paths",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(true).latency_us(10_000, 20_000).begin().await;
            let program = day.program(1, open_slowly);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

pub const DIRECTORY: Scenario = Scenario {
    name: "replaced_directory_unseen",
    about: "such a mount repeats an open or chmod through a directory that it knows by a former name",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(2_000, 5_000).begin().await;
            let program = day.program(1, use_below_replaced_directories);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

pub const ENDED_REPEAT: Scenario = Scenario {
    name: "ended_repeat_unseen",
    about: "such a mount repeats an open that ends at a directory, and then another mount's rename",
    seeds: 2,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(false).latency_us(2_000, 5_000).begin().await;
            let program = day.program(1, rename_after_failed_opens);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

pub const DEPLOYMENT: Scenario = Scenario {
    name: "deployment_unseen",
    about: "such a mount opens a file after another mount has renamed two components of its path",
    seeds: 4,
    run: |seed| {
        Box::pin(async move {
            let day = CalmDay::new(seed).shares(seed % 2 == 1).latency_us(2_000, 5_000);
            let day = day.begin().await;
            let program = day.program(1, open_after_deployments);
            program.ends(Duration::from_secs(500), "the programs do not end").await;
        })
    },
    ..SCENARIO
};

const ROUNDS: u32 = 24;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).shares(seed % 4 == 3).latency_us(2_000, 5_000).begin().await;
    let program =
        day.program(1, move |machine| work(machine, seed % 3 == 1, seed.is_multiple_of(2)));
    program.ends(Duration::from_secs(500), "the programs do not end").await;
}

async fn work(machine: Machine, is_old: bool, is_busy: bool) {
    let ttl = machine.config.limits.attr_ttl;
    let renaming = Kernel::new(machine.mount().await, ttl, machine.rng("renaming"));
    let using = Kernel::with_version(machine.mount().await, ttl, machine.rng("using"), is_old);
    using.shows_calls.store(false, Relaxed);

    let mut renamer = renaming.process();
    calm(renamer.mkdir("drafts").await);
    for path in (0..ROUNDS).flat_map(paths) {
        create(&mut renamer, &path).await;
    }
    sync_names(&mut renamer).await;

    let rounds = async {
        let mut user = using.process();
        for round in 0..ROUNDS {
            replace_and_use(&mut renamer, &mut user, round).await;
            stats::count(stats::OPERATIONS);
        }
    };
    tokio::select! {
        biased;
        () = rounds => {}
        () = keep_busy(&using, "one"), if is_busy => {}
        () = keep_busy(&using, "other"), if is_busy => {}
    }
}

/// The two files of a round.
fn paths(round: u32) -> [String; 2] {
    let dir = if round.is_multiple_of(2) { "" } else { "drafts/" };
    [format!("file{round}"), format!("{dir}draft{round}")]
}

async fn keep_busy(kernel: &Arc<Kernel>, prefix: &str) {
    let process = kernel.process();
    for number in 0..=i32::MAX {
        let _ = process.stat(&format!("{prefix}{number}")).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Makes calls, after some of which the kernel evicts its expired names.
async fn evict_names(kernel: &Arc<Kernel>) {
    let process = kernel.process();
    loop {
        calm(process.stat(".").await);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Creates an empty file.
pub(super) async fn create(process: &mut Process, path: &str) {
    let file = calm(process.open(path, O_CREAT | O_RDWR).await);
    calm(process.close(file).await);
}

/// Waits until the masters have the changes of the root directory.
pub(super) async fn sync_names(process: &mut Process) {
    let dir = calm(process.opendir("").await);
    calm(process.fsync(dir).await);
    calm(process.close(dir).await);
}

/// O7: opens the file in even rounds, and changes its mode in odd ones.
async fn open_or_chmod(user: &mut Process, path: &str, round: u32) {
    if round.is_multiple_of(2) {
        let file = calm(user.open(path, O_RDWR).await);
        calm(user.close(file).await);
    } else {
        calm(user.chmod(path, 0o600).await);
    }
}

/// O1: a rename that another mount has done cannot succeed again.
async fn check_rename_is_refused(user: &mut Process, from: &str, to: &str) {
    let again = user.rename(from, to).await;
    if again != Err(Errno::ENOENT) {
        violation(Oracle::Linearizability, format!("a second rename of {from} gives {again:?}"));
    }
}

async fn replace_and_use(renamer: &mut Process, user: &mut Process, round: u32) {
    let [name, draft] = paths(round);
    for path in [&name, &draft] {
        calm(user.stat(path).await);
    }
    calm(renamer.rename(&draft, &name).await);
    sync_names(renamer).await;

    match round % 3 {
        0 => {
            let file = calm(user.open(&name, O_RDWR).await);
            calm(user.close(file).await);
        }
        1 => calm(user.chmod(&name, 0o600).await),
        _ => _ = calm(user.stat(&name).await),
    }

    check_rename_is_refused(user, &draft, &name).await;
}

/// The first attempt of each open may get a stand-in. The second one must succeed, although the mount
/// still doubts the file.
async fn open_beside_removed_links(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let removing = Kernel::new(machine.mount().await, ttl, machine.rng("removing"));
    let using = Kernel::new(machine.mount().await, ttl, machine.rng("using"));
    using.shows_calls.store(false, Relaxed);
    let (mut remover, mut user, locker) = (removing.process(), using.process(), using.process());
    let mut rng = machine.rng("delays");

    for round in 0..ROUNDS * 2 {
        let dir = format!("d{round}");
        let [kept, removed, other] =
            ["in/kept", "removed", "other"].map(|it| format!("{dir}/{it}"));
        calm(remover.mkdir(&dir).await);
        calm(remover.mkdir(&format!("{dir}/in")).await);
        for path in [&removed, &other] {
            create(&mut remover, path).await;
        }
        calm(remover.link(&removed, &kept).await);
        for path in [&format!("{dir}/in"), &removed, &other] {
            calm(user.stat(path).await);
        }

        let [lock_after, open_after] = [60, 200].map(|ms| Duration::from_millis(rng.below(ms)));
        let locks = async {
            tokio::time::sleep(lock_after).await;
            calm(locker.unlink(&other).await);
        };
        let opens = async {
            tokio::time::sleep(open_after).await;
            let file = calm(user.open(&kept, O_RDWR).await);
            calm(user.close(file).await);
        };
        tokio::join!(async { calm(remover.unlink(&removed).await) }, locks, opens);
        stats::count(stats::OPERATIONS);
    }
}

/// The first attempt of a stat gets a stand-in for one draft, and the second one finds the other draft.
/// In between, the kernel checks the permissions of the directory, which is a request like the stat's.
async fn stat_beside_replacements(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let renaming = Kernel::new(machine.mount().await, ttl, machine.rng("renaming"));
    let using = Kernel::new(machine.mount().await, ttl, machine.rng("using"));
    using.shows_calls.store(false, Relaxed);
    // During the stall the kernel may evict the stand-in's name, so the next lookup locks the directory.
    using.repeats_after_ms.store(40, Relaxed);
    let (mut renamer, mut user) = (renaming.process(), using.process());
    let mut rng = machine.rng("delays");

    for round in 0..ROUNDS * 2 {
        // In odd rounds the file has the name of its directory.
        let dir = if round.is_multiple_of(2) { String::new() } else { format!("file{round}/") };
        if let Some(dir) = dir.strip_suffix('/') {
            calm(renamer.mkdir(dir).await);
        }
        let [name, first, second] =
            ["file", "first", "second"].map(|it| format!("{dir}{it}{round}"));
        for path in [&first, &second] {
            create(&mut renamer, path).await;
            calm(user.stat(path).await);
        }
        // An open file stays in the kernel, so the mount remembers its former name.
        let kept = calm(user.open(&second, O_RDONLY).await);
        calm(renamer.rename(&first, &name).await);

        let replace_after = Duration::from_millis(rng.below(80));
        let replaces = async {
            tokio::time::sleep(replace_after).await;
            calm(renamer.rename(&second, &name).await);
        };
        let stats = async { tokio::join!(async { calm(user.stat(&name).await) }, replaces) };
        tokio::select! {
            biased;
            _ = stats => {}
            () = evict_names(&using) => {}
        }
        calm(user.close(kept).await);
        stats::count(stats::OPERATIONS);
    }
}

/// The first attempt finds the cached file removed. The second one revalidates its name, finds the
/// first draft, and looks the name up again. By then that leads to the second draft, which the kernel
/// knows by its former name.
async fn use_beside_replacements(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let renaming = Kernel::new(machine.mount().await, ttl, machine.rng("renaming"));
    let using = Kernel::new(machine.mount().await, ttl, machine.rng("using"));
    using.shows_calls.store(false, Relaxed);
    let (mut renamer, mut user) = (renaming.process(), using.process());
    let mut rng = machine.rng("delays");

    let names = |round| ["file", "first", "second"].map(|it| format!("{it}{round}"));
    for path in (0..ROUNDS * 4).flat_map(names) {
        create(&mut renamer, &path).await;
    }
    sync_names(&mut renamer).await;

    for round in 0..ROUNDS * 4 {
        let [name, first, second] = names(round);
        for path in [&name, &second] {
            calm(user.stat(path).await);
        }
        calm(renamer.rename(&first, &name).await);
        sync_names(&mut renamer).await;

        let replace_after = Duration::from_millis(rng.below(30));
        let replaces = async {
            tokio::time::sleep(replace_after).await;
            calm(renamer.rename(&second, &name).await);
            sync_names(&mut renamer).await;
        };
        let uses = open_or_chmod(&mut user, &name, round);
        tokio::join!(uses, replaces);

        check_rename_is_refused(&mut user, &second, &name).await;
        stats::count(stats::OPERATIONS);
    }
}

/// The first attempt of each open gets a stand-in. At about the time of the second one, another mount
/// removes a directory whose parent is locked, so that all paths are in doubt.
async fn open_slowly(machine: Machine) {
    const STALL_MS: u64 = 700;
    let ttl = machine.config.limits.attr_ttl;
    let removing = Kernel::new(machine.mount().await, ttl, machine.rng("removing"));
    let using = Kernel::new(machine.mount().await, ttl, machine.rng("using"));
    using.shows_calls.store(false, Relaxed);
    using.repeats_after_ms.store(STALL_MS, Relaxed);
    let (mut remover, mut user) = (removing.process(), using.process());
    let locker = using.process();
    let mut rng = machine.rng("delays");

    for round in 0..ROUNDS * 4 {
        let [files, dirs] = ["files", "dirs"].map(|it| format!("{it}{round}"));
        let [kept, link] = ["kept", "link"].map(|it| format!("{files}/{it}"));
        let [removed, other] = ["removed", "other"].map(|it| format!("{dirs}/{it}"));
        for dir in [&files, &dirs, &removed, &other] {
            calm(remover.mkdir(dir).await);
        }
        create(&mut remover, &link).await;
        calm(remover.link(&link, &kept).await);
        for path in [&link, &removed, &other] {
            calm(user.stat(path).await);
        }
        calm(remover.rename(&kept, &format!("{kept}.old")).await);
        calm(remover.rename(&link, &kept).await);

        let [remove_after, lock_after] =
            [(); 2].map(|()| Duration::from_millis(STALL_MS + rng.below(150)));
        let removes = async {
            tokio::time::sleep(remove_after).await;
            calm(remover.rmdir(&removed).await);
        };
        let locks = async {
            tokio::time::sleep(lock_after).await;
            calm(locker.rmdir(&other).await);
        };
        let opens = async {
            let file = calm(user.open(&kept, O_RDWR).await);
            calm(user.close(file).await);
        };
        tokio::join!(removes, locks, opens);
        stats::count(stats::OPERATIONS);
    }
}

/// The first attempt finds the cached file removed. The second one passes a directory whose former
/// name cannot be expired, because other programs keep its parent busy.
async fn use_below_replaced_directories(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let renaming = Kernel::new(machine.mount().await, ttl, machine.rng("renaming"));
    let using = Kernel::new(machine.mount().await, ttl, machine.rng("using"));
    using.shows_calls.store(false, Relaxed);
    let (mut renamer, mut user) = (renaming.process(), using.process());

    calm(renamer.mkdir("top").await);
    calm(renamer.chmod("top", 0o755).await);
    let dirs = |round| {
        let parent = if round % 4 < 2 { "" } else { "top/" };
        ["current", "next"].map(|it| format!("{parent}{it}{round}"))
    };
    for dir in (0..ROUNDS).flat_map(dirs) {
        calm(renamer.mkdir(&dir).await);
        create(&mut renamer, &format!("{dir}/file")).await;
    }
    sync_names(&mut renamer).await;

    let rounds = async {
        for round in 0..ROUNDS {
            let [current, next] = dirs(round);
            let path = format!("{current}/file");
            calm(user.stat(&path).await);
            // An open directory stays in the kernel, so the mount remembers its former name.
            let kept = calm(user.opendir(&next).await);
            calm(renamer.unlink(&path).await);
            calm(renamer.rename(&next, &current).await);
            sync_names(&mut renamer).await;

            // After a long stall the kernel has evicted the path, so its lookups lock the parent.
            let stall_ms = if round % 8 < 4 { 0 } else { ttl.as_millis() as u64 + 100 };
            using.repeats_after_ms.store(stall_ms, Relaxed);
            open_or_chmod(&mut user, &path, round).await;
            using.repeats_after_ms.store(0, Relaxed);

            check_rename_is_refused(&mut user, &next, &current).await;
            calm(user.closedir(kept).await);
            stats::count(stats::OPERATIONS);
        }
    };
    tokio::select! {
        biased;
        () = rounds => {}
        () = keep_busy(&using, "one") => {}
        () = keep_busy(&using, "other") => {}
        () = keep_busy(&using, "top/one") => {}
        () = keep_busy(&using, "top/other") => {}
    }
}

/// A directory replaces a file, which the kernel has last got under another name. So the kernel ends
/// the second attempt of an open by itself, and the next request is for the target of a rename.
async fn rename_after_failed_opens(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let renaming = Kernel::new(machine.mount().await, ttl, machine.rng("renaming"));
    let using = Kernel::new(machine.mount().await, ttl, machine.rng("using"));
    using.shows_calls.store(false, Relaxed);
    let (mut renamer, mut user) = (renaming.process(), using.process());

    let names = |round| ["file", "link", "job", "claimed"].map(|it| format!("{it}{round}"));
    for [file, link, job, _] in (0..ROUNDS).map(names) {
        for path in [&file, &job] {
            create(&mut renamer, path).await;
        }
        calm(renamer.link(&file, &link).await);
    }
    sync_names(&mut renamer).await;

    for [file, link, job, claimed] in (0..ROUNDS).map(names) {
        for path in [&file, &link, &job] {
            calm(user.stat(path).await);
        }
        calm(renamer.unlink(&file).await);
        calm(renamer.unlink(&link).await);
        calm(renamer.mkdir(&file).await);
        calm(renamer.chmod(&file, 0o755).await);
        sync_names(&mut renamer).await;

        let opened = user.open(&file, O_RDWR).await.map(drop);
        if opened != Err(Errno::EISDIR) {
            violation(Oracle::Linearizability, format!("the open of a directory gives {opened:?}"));
        }

        calm(renamer.rename(&job, &claimed).await);
        sync_names(&mut renamer).await;
        check_rename_is_refused(&mut user, &job, &claimed).await;
        stats::count(stats::OPERATIONS);
    }
}

/// A file is renamed into place, and then its directory. The first attempt of an open gets a stand-in
/// for the directory, and only the second one reaches the file.
async fn open_after_deployments(machine: Machine) {
    let ttl = machine.config.limits.attr_ttl;
    let renaming = Kernel::new(machine.mount().await, ttl, machine.rng("renaming"));
    let using = Kernel::with_version(machine.mount().await, ttl, machine.rng("using"), false);
    using.shows_calls.store(false, Relaxed);
    let (mut renamer, mut user) = (renaming.process(), using.process());

    let names = |round| ["staged", "live"].map(|it| format!("{it}{round}"));
    for [staged, _] in (0..ROUNDS).map(names) {
        calm(renamer.mkdir(&staged).await);
        create(&mut renamer, &format!("{staged}/draft")).await;
    }
    sync_names(&mut renamer).await;

    for [staged, live] in (0..ROUNDS).map(names) {
        let [draft, file] = ["draft", "file"].map(|it| format!("{staged}/{it}"));
        // An open file stays in the kernel, so the mount remembers its former name.
        let kept = calm(user.open(&draft, O_RDONLY).await);
        calm(renamer.rename(&draft, &file).await);
        calm(renamer.rename(&staged, &live).await);
        sync_names(&mut renamer).await;

        // Without shares the mount may still know that the new name was absent.
        let opened = loop {
            match user.open(&format!("{live}/file"), O_RDONLY).await {
                Err(Errno::ENOENT) => tokio::time::sleep(ttl / 4).await,
                opened => break calm(opened),
            }
        };
        calm(user.close(opened).await);
        calm(user.close(kept).await);
        stats::count(stats::OPERATIONS);
    }
}
