//! Calls on files that must not fail on a calm day: an error is a violation of O7.

use super::calm_day::Machine;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_client::{Client, Handle, NewFile};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::Attr;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::sync::Arc;

/// Open flags: O_RDONLY and O_RDWR.
pub const READ_ONLY: i32 = 0;
pub const READ_WRITE: i32 = 2;

/// The length of a file that [`make`] makes: more than one block, less than two.
pub const FILE_BYTES: usize = 5_000;

/// Steps of [`makes_and_reads`]: all files are made; the scenario has damaged the cluster, and
/// everything is repaired; all files are read.
pub const MADE: u8 = 1;
pub const REPAIRED: u8 = 2;
pub const READ: u8 = 3;

/// Content of the file that [`make`] makes under this name.
pub fn written(name: &str) -> Vec<u8> {
    filled(name, FILE_BYTES)
}

/// Content of this length that depends on the file's name. Shards of a file whose bytes are all
/// equal would be equal too, and hide wrong repair.
pub fn filled(name: &str, bytes: usize) -> Vec<u8> {
    let first = name.bytes().fold(1, |hash: usize, byte| hash * 31 + usize::from(byte));
    (0..bytes).map(|at| (first + at + at / 251) as u8).collect()
}

/// Names for this number of files.
pub fn names(files: usize) -> Vec<String> {
    (0..files).map(|number| format!("f{number}")).collect()
}

/// O7: the result of a call that must not fail.
pub fn calm<T>(done: Result<T, Errno>) -> T {
    done.unwrap_or_else(|errno| {
        violation(
            Oracle::Availability,
            format!("a call ends in {errno:?}, although no fault excuses it"),
        )
    })
}

/// Opens a file to read and write, and creates it if it does not exist.
pub async fn create(client: &Arc<Client>, name: &str) -> (Attr, Handle) {
    calm(try_create(client, name).await)
}

/// The same for a call that may fail.
pub async fn try_create(client: &Arc<Client>, name: &str) -> Result<(Attr, Handle), Errno> {
    let new = NewFile { mode: 0o644, flags: READ_WRITE, ..NewFile::default() };
    client.create(ROOT, name.as_bytes(), new).await
}

/// Opens a file that exists.
pub async fn open(client: &Arc<Client>, name: &str, flags: i32) -> Handle {
    let attr = calm(client.lookup(ROOT, name.as_bytes()).await);
    calm(client.open(InodeId(attr.inode), flags).await)
}

/// Makes and syncs a file of [`FILE_BYTES`].
pub async fn make(client: &Arc<Client>, name: &str) {
    make_long(client, name, FILE_BYTES).await;
}

/// Makes and syncs a file of this length.
pub async fn make_long(client: &Arc<Client>, name: &str, bytes: usize) {
    let (_, handle) = create(client, name).await;
    calm(client.write(handle, 0, filled(name, bytes).into()).await);
    calm(client.fsync(handle, false).await);
    client.release(handle).await;
}

/// O3: reads a file that [`make`] made.
pub async fn read(client: &Arc<Client>, name: &str) {
    read_long(client, name, FILE_BYTES).await;
}

/// O3: reads a file that [`make_long`] made.
pub async fn read_long(client: &Arc<Client>, name: &str, bytes: usize) {
    let handle = open(client, name, READ_ONLY).await;
    let found = calm(client.read(handle, 0, bytes).await).concat();
    if found != filled(name, bytes) {
        violation(Oracle::Durability, format!("{name} does not hold what was written"));
    }
    stats::count("files read again");
    client.release(handle).await;
}

/// A program that makes this number of files, waits until the scenario has reached [`REPAIRED`],
/// and reads them all.
pub async fn makes_and_reads(machine: Machine, files: usize) -> Arc<Client> {
    makes_and_reads_long(machine, files, FILE_BYTES).await
}

/// The same for files of any length.
pub async fn makes_and_reads_long(machine: Machine, files: usize, bytes: usize) -> Arc<Client> {
    // Each file is written by another mount, and so lies in a chunk of its own.
    for name in names(files) {
        make_long(&machine.mount().await, &name, bytes).await;
    }
    machine.steps.reach(MADE);
    machine.steps.wait_for(REPAIRED).await;
    // A new mount has nothing cached: it reads from the chunkservers.
    let reader = machine.mount().await;
    join_all(names(files).iter().map(|name| read_long(&reader, name, bytes))).await;
    machine.steps.reach(READ);
    reader
}

/// Bytes of which no two pieces are equal.
pub fn noise(rng: &mut Rng, len: u64) -> Bytes {
    let table = Vec::from_iter((0..=250).map(|_| rng.u64() as u8 | 1));
    let mut all = Vec::new();
    while (all.len() as u64) < len {
        all.extend(rng.u64().to_le_bytes());
        all.extend_from_slice(&table);
    }
    Bytes::from(all).slice(..len as usize)
}
