//! Programs race on one or two mounts of a calm cluster, through the model of the Linux kernel
//! (`mooseng_sim_world::kernel`). Each seed draws how many programs there are, and which calls they make.
//!
//! | module | what its programs do |
//! |---|---|
//! | `names` | random calls on a few names |
//! | `file` | write and truncate a file, and read it meanwhile |
//! | `listing` | list a directory that changes |
//! | `anew` | use names that were made anew |
//! | `replaced` | keep files open that are replaced |
//! | `alone` | work where nothing else changes |
//! | `pages` | map a file, or keep one open that another mount changes |
//! | `cost` | make calls whose answers the mount knows |
//! | `outage` | wait for the masters, in some runs |
//!
//! Checked: each call fails only with errors that ext4 gives in such a race, never with ESTALE, EIO
//! or EAGAIN (O7). What the programs see is what POSIX and docs/reference/semantics.md allow (O1,
//! O3); the modules say more. When all programs have ended and the time to live is over, both
//! mounts show the same names and attributes (O1). What a mount answers before the masters is what
//! they answer later (O14). With the limits of production, a mount sends the masters at most
//! [`QUERIES_PER_CALL`] queries for each system call on average (O7). Not checked: faults; two
//! mounts that write to one file.

mod alone;
mod anew;
mod cost;
mod file;
mod listing;
mod names;
mod outage;
mod pages;
mod replaced;

use file::{Log, Reader};
use futures_util::future::join_all;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::Kernel;
use mooseng_sim_world::oracles::early::Early;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use replaced::Replaced;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "programs",
    about: "programs race on one or two mounts, as they see them through the kernel",
    seeds: 20,
    limit: Duration::from_secs(900),
    must_count: &[
        "calls on racing names",
        "calls repeated after ESTALE",
        "reads while the file was changed",
        "reads compared with the whole file",
        "listings that ended",
        "names renamed while they were listed",
        "calls on names made anew",
        "files replaced while they were open",
        "calls that waited for the masters",
        "mounts that agree",
        "old kernels",
    ],
    run: |seed| Box::pin(run(seed)),
};

pub const GROWING: Scenario = Scenario {
    name: "growing_file",
    about: "programs on one mount read a file to its end, and another mount makes it longer",
    seeds: 1,
    limit: Duration::from_secs(900),
    must_count: &["reads while the file was changed", "reads compared with the whole file"],
    run: |seed| Box::pin(grow(seed)),
};

/// Programs that read the growing file.
const READERS: u64 = 8;
/// Files that grow one after the other. A read meets the moment of a new size only in one of about
/// twenty.
const GROWN_FILES: u32 = 5;

/// Most queries to the masters for each system call, with one mount and with two. If two mounts
/// change a directory, each must ask again for what the other one may have changed.
const QUERIES_PER_CALL: [u64; 2] = [2, 4];
/// Queries that do not count, because a mount needs some before it has cached anything.
const QUERIES_AT_FIRST: u64 = 100;
/// After this time a mount must have seen the changes of another one: the time to live of 1 s, and
/// the time by which a thread of the kernel may run late.
const SEEN_AFTER: Duration = Duration::from_millis(1_200);

/// By then the masters have raised the apply rules, so that removed files linger and written ones
/// keep their times.
const RULES_RAISED: Duration = Duration::from_secs(3);
/// One run in this many has an outage.
const OUTAGE_ONE_IN: u32 = 6;

type Program = Pin<Box<dyn Future<Output = ()>>>;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).drawn_limits().latency_us(200, 5_000).prepare();
    let early = Early::watch(&day.cluster);
    day.form().await;
    let racing = day.program(1, move |machine| race(machine, early.clone()));
    racing.ends(Duration::from_secs(600), "the programs do not end").await;
    day.cluster.converge(&day.world).await;
}

/// The programs of `file`, more of them, and without truncation.
async fn grow(seed: u64) {
    let day = CalmDay::new(seed).drawn_limits().latency_us(200, 5_000).begin().await;
    let program = day.program(1, |machine| async move {
        let rng = machine.rng("programs");
        let ttl = machine.config.limits.attr_ttl;
        let mount = async |rng| Kernel::new(machine.mount().await, ttl, rng);
        let here = mount(rng.fork("here")).await;
        let there = mount(rng.fork("there")).await;
        for round in 0..GROWN_FILES {
            let rng = rng.fork(&format!("file {round}"));
            let log = Log::make(&here, false).await;
            let readers = (0..READERS).map(|number| {
                log.clone().read(
                    there.clone(),
                    Reader::OnOtherMount,
                    rng.fork(&format!("{number}")),
                )
            });
            let readers: Vec<_> = readers.collect();
            tokio::join!(log.change(here.clone(), rng.fork("log")), join_all(readers));
            calm(here.process().unlink(file::PATH).await);
        }
        [here, there]
    });
    program.ends(Duration::from_secs(600), "the programs do not end").await;
}

async fn race(machine: Machine, early: Early) -> Vec<Arc<Kernel>> {
    let mut rng = machine.rng("programs");
    let mut kernels = Vec::new();
    for number in 0..rng.range(1, 3) {
        let client = machine.mount().await;
        let ttl = machine.config.limits.attr_ttl;
        let kernel = Kernel::new(client, ttl, rng.fork(&format!("kernel {number}")));
        early.watch_kernel(&machine.context.name, &kernel);
        kernels.push(kernel);
    }
    let own = cost::mount(&machine, rng.fork("own mount")).await;
    let mut programs = draw_programs(&kernels, &mut rng).await;
    programs.push(Box::pin(cost::program(own.clone())));
    // A busy kernel would drop the expired names that this program needs.
    let quiet = cost::mount(&machine, rng.fork("quiet mount")).await;
    programs.push(Box::pin(pages::program(quiet.clone(), kernels[0].clone())));
    join_all(programs).await;
    agree(&kernels).await;
    if !machine.world().options.tiny {
        for kernel in &kernels {
            check_queries(kernel, QUERIES_PER_CALL[kernels.len() - 1]);
        }
    }
    if machine.rng("outage").chance(1, OUTAGE_ONE_IN) {
        outage::strike(&machine, &kernels[0]).await;
    }
    kernels.extend([own, quiet]);
    kernels
}

/// Makes the files that programs on all mounts use, and returns the programs.
async fn draw_programs(kernels: &[Arc<Kernel>], rng: &mut Rng) -> Vec<Program> {
    let calls = names::swarm(rng);
    let listers = rng.range(0, 3);
    let log = Log::make(&kernels[0], rng.chance(2, 3)).await;
    let [replaced, reopened] = Replaced::make(&kernels[0]).await;
    listing::make(&kernels[0], listers * kernels.len() as u64).await;
    tokio::time::sleep(RULES_RAISED).await;
    let mut programs: Vec<Program> = Vec::new();
    for (mount, kernel) in (0..).zip(kernels) {
        for number in 0..rng.range(1, 4) {
            let rng = rng.fork(&format!("names {mount} {number}"));
            let id = format!("{mount}-{number}");
            programs.push(Box::pin(names::program(kernel.clone(), calls.clone(), id, rng)));
        }
        let reader = if mount == 0 { Reader::OnSameMount } else { Reader::OnOtherMount };
        for number in 0..rng.below(4) {
            let rng = rng.fork(&format!("reader {mount} {number}"));
            programs.push(Box::pin(log.clone().read(kernel.clone(), reader, rng)));
        }
        for number in 0..listers {
            let rng = rng.fork(&format!("lister {mount} {number}"));
            let id = mount * listers + number;
            programs.push(Box::pin(listing::list(kernel.clone(), id, rng)));
        }
        let changes = rng.fork(&format!("changes {mount}"));
        let uses = rng.fork(&format!("uses {mount}"));
        programs.push(Box::pin(listing::change(kernel.clone(), mount, changes)));
        programs.push(Box::pin(replaced.clone().use_on(kernel.clone(), mount, uses)));
    }
    programs.push(Box::pin(log.change(kernels[0].clone(), rng.fork("log"))));
    if rng.chance(1, 3) {
        programs.push(Box::pin(reopened.clone().reopen(rng.pick(kernels).clone())));
        programs.push(Box::pin(reopened.replace(kernels.to_vec(), rng.fork("reopened"))));
    }
    programs.push(Box::pin(replaced.replace(kernels.to_vec(), rng.fork("replaced"))));
    let making = rng.index(kernels.len());
    let using = if rng.chance(1, 4) { making } else { (making + 1) % kernels.len() };
    let [making, using] = [making, using].map(|mount| kernels[mount].clone());
    programs.push(Box::pin(anew::program(making, using, rng.fork("anew"))));
    programs.push(Box::pin(alone::program(rng.pick(kernels).clone())));
    programs
}

/// O1: after the time to live all mounts show the same.
async fn agree(kernels: &[Arc<Kernel>]) {
    tokio::time::sleep(SEEN_AFTER).await;
    let first = seen(&kernels[0]).await;
    for kernel in &kernels[1..] {
        let other = seen(kernel).await;
        let differs = first.iter().find(|(path, shown)| other.get(*path) != Some(*shown));
        if let Some((path, shown)) = differs {
            let other = other.get(path);
            violation(
                Oracle::Linearizability,
                format!("one mount shows {path} as {shown}, another one as {other:?}"),
            );
        }
        stats::count("mounts that agree");
    }
}

/// What a mount shows of each path.
async fn seen(kernel: &Arc<Kernel>) -> BTreeMap<String, String> {
    let mut process = kernel.process();
    let mut seen = BTreeMap::new();
    for path in names::NAMES.into_iter().chain([file::PATH]) {
        let attr = process.stat(path).await;
        let shown = attr.map(|attr| (attr.inode, attr.size, attr.mode, attr.nlink));
        seen.insert(path.to_owned(), format!("{shown:?}"));
    }
    for dir in ["", listing::DIR] {
        let fd = calm(process.opendir(dir).await);
        let mut names = Vec::new();
        loop {
            let entries = calm(process.readdir(fd, usize::MAX).await);
            if entries.is_empty() {
                break;
            }
            names.extend(entries.into_iter().map(|entry| (entry.name, entry.ino)));
        }
        names.sort_unstable();
        seen.insert(format!("the directory /{dir}"), format!("{names:?}"));
    }
    process.exit().await;
    seen
}

/// O7: what the programs' calls have cost the masters.
fn check_queries(kernel: &Kernel, most_per_call: u64) {
    let calls = kernel.calls();
    let queries = kernel.queries();
    stats::add("system calls", calls);
    stats::add("queries for system calls", queries);
    if queries > QUERIES_AT_FIRST + calls * most_per_call {
        violation(
            Oracle::Availability,
            format!("{calls} system calls have cost the masters {queries} queries"),
        );
    }
}
