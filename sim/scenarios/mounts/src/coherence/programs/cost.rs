//! A mount that only the programs of this module use. Its cache has room for all names and
//! attributes, so the mount can answer the calls that are counted here by itself, although it has
//! no leases.
//!
//! Checked (O7): the mount sends the masters at most [`QUERIES_MAX`] queries for many calls of one
//! kind: for names that do not exist, for positions of a listing, and for writes. Not checked:
//! calls whose answers the mount does not know (`QUERIES_PER_CALL` bounds their cost).

use super::SEEN_AFTER;
use mooseng_client::ClientConfig;
use mooseng_core::errno::Errno;
use mooseng_core::limits::Limits;
use mooseng_sim_support::calm_day::Machine;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::cluster::mounts::connect;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Kernel, O_CREAT, O_RDWR, Process};
use mooseng_sim_world::rng::Rng;
use std::cell::Cell;
use std::sync::Arc;

const TOP: &str = "cost";
/// Calls of each kind.
const CALLS: u64 = 12;
const QUERIES_MAX: u64 = 2;

/// Connects the mount.
pub async fn mount(machine: &Machine, rng: Rng) -> Arc<Kernel> {
    let inodes_cached_max = Limits::production().inodes_cached_max;
    let limits =
        Limits { inodes_cached_max, inodes_held_max: 0, ..(*machine.config.limits).clone() };
    let config = ClientConfig { limits: Arc::new(limits), ..machine.config.clone() };
    let client = connect(&machine.context, &config).await;
    Kernel::new(client, config.limits.attr_ttl, rng)
}

pub async fn program(kernel: Arc<Kernel>) {
    let mut process = kernel.process();
    calm(process.mkdir(TOP).await);
    change_and_list_parent(&kernel, &process).await;
    look_up_absent_names(&kernel, &process).await;
    seek_in_listing(&kernel, &mut process).await;
    write_and_sync(&kernel, &mut process).await;
    process.exit().await;
}

/// O7: the mount has sent at most `QUERIES_MAX` queries since [`Kernel::queries`] returned
/// `before`.
fn check(kernel: &Kernel, before: u64, calls: &str) {
    let queries = kernel.queries() - before;
    if queries > QUERIES_MAX {
        violation(
            Oracle::Availability,
            format!("{CALLS} {calls} have cost the masters {queries} queries"),
        );
    }
}

/// Changes the directory again and again. Meanwhile another program lists the parent, which other
/// mounts change too. So a listing may bring the directory's new attributes before the reply to the
/// change that caused them arrives.
async fn change_and_list_parent(kernel: &Arc<Kernel>, process: &Process) {
    let is_over = Cell::new(false);
    let changes = async {
        let path = format!("{TOP}/changes");
        for _ in 0..CALLS {
            calm(process.mkdir(&path).await);
            calm(process.rmdir(&path).await);
        }
        is_over.set(true);
    };
    let lists = async {
        let mut lister = kernel.process();
        while !is_over.get() {
            let fd = calm(lister.opendir("").await);
            calm(lister.closedir(fd).await);
        }
    };
    tokio::join!(changes, lists);
}

/// Only this mount has changed the directory, so it knows all names there.
async fn look_up_absent_names(kernel: &Kernel, process: &Process) {
    // What the mount has cached expires, and the next call renews all of it.
    tokio::time::sleep(SEEN_AFTER * 2).await;
    calm(process.stat(TOP).await);
    let before = kernel.queries();
    for number in 0..CALLS {
        let found = process.stat(&format!("{TOP}/absent{number}")).await.map(drop);
        if found != Err(Errno::ENOENT) {
            violation(
                Oracle::Linearizability,
                format!("a name that does not exist is found: {found:?}"),
            );
        }
    }
    check(kernel, before, "calls with names that do not exist");
}

/// Lists the directory once, and then seeks to the position before each entry.
async fn seek_in_listing(kernel: &Kernel, process: &mut Process) {
    for number in 0..CALLS {
        calm(process.symlink("target", &format!("{TOP}/listed{number}")).await);
    }
    let dir = calm(process.opendir(TOP).await);
    calm(process.readdir(dir, 2).await);
    let mut listed = Vec::new();
    loop {
        let position = calm(process.telldir(dir).await);
        let Some(entry) = calm(process.readdir(dir, 1).await).pop() else { break };
        listed.push((position, entry));
    }
    let before = kernel.queries();
    for (position, entry) in listed.iter().rev() {
        calm(process.seekdir(dir, *position).await);
        let found = calm(process.readdir(dir, 1).await);
        if found.first() != Some(entry) {
            violation(
                Oracle::Linearizability,
                format!("{found:?} comes after the position before {entry:?}"),
            );
        }
    }
    check(kernel, before, "positions of a listing");
    calm(process.closedir(dir).await);
}

/// Before each write the kernel asks whether the file has capabilities. After `kernel.forget()` the
/// mount no longer knows that the new file has none, so the mount must ask the masters once.
async fn write_and_sync(kernel: &Kernel, process: &mut Process) {
    let fd = calm(process.open(&format!("{TOP}/written"), O_RDWR | O_CREAT).await);
    calm(process.pwrite(fd, 0, b"w").await);
    calm(process.fsync(fd).await);
    kernel.forget();
    calm(process.fstat(fd).await);
    let before = kernel.queries();
    for at in 0..CALLS {
        calm(process.pwrite(fd, at, b"w").await);
        calm(process.fsync(fd).await);
        // New attributes make the kernel ask again.
        calm(process.fstat(fd).await);
    }
    check(kernel, before, "writes");
    calm(process.close(fd).await);
}
