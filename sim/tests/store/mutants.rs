//! Planted bugs of the store, each caught by a check of its own.

use super::*;
use mooseng_core::marks;
use mooseng_core::seam::{Disk, DiskFile, DiskLock, OpenMode, Space};
use mooseng_sim_world::disk::Outcome;
use mooseng_store::inspect;
use std::io;

/// The sources in which the patches of `sim/planted` put these bugs.
const SOURCES: [&str; 2] =
    [include_str!("../../../src/core/checksum.rs"), include_str!("../../../src/store/write.rs")];

/// Runs `check`, which must succeed. If the sources have the bug, runs `check` again with the bug
/// on: then it must reach the bug and fail.
fn caught(bug: &str, check: impl Fn() -> Result<(), String>) {
    let _turn = alone();
    check().unwrap_or_else(|error| panic!("without {bug}: {error}"));
    let site = format!("planted!({bug})");
    if !SOURCES.iter().any(|source| source.contains(&site)) {
        return mooseng_proptests::skipped(&format!(
            "the run with {bug} needs the patched sources"
        ));
    }
    marks::plant(Some(bug));
    let before = marks::bug_reached();
    let found = check();
    marks::plant(None);
    assert!(marks::bug_reached() > before, "{bug} was not reached");
    assert!(found.is_err(), "{bug} was not caught");
}

/// Fails unless both values are the same.
fn agree<T: PartialEq + std::fmt::Debug>(what: &str, one: T, two: T) -> Result<(), String> {
    if one == two { Ok(()) } else { Err(format!("{what}: {one:?}, {two:?}")) }
}

#[test]
fn an_acknowledgement_before_the_sync_is_caught_by_the_durable_image() {
    caught("CHUNK_ACKED_WITHOUT_FSYNC", || {
        let disk = SimDisk::new("store", 64 << 20, 1);
        let store = open(&disk, 1).expect("an empty disk");
        put(&store, copy_id(5), 0, 10).expect("appended");
        let promised = sync(&store, copy_id(5)).expect("synced");
        let durable = inspect(&*disk.durable()).expect("readable");
        agree("promised and durable", vec![(copy_id(5), promised)], durable)
    });
}

#[test]
fn a_failed_sync_that_counts_as_done_is_caught() {
    caught("CHUNK_FSYNC_ERROR_IGNORED", || {
        let disk = SimDisk::new("store", 64 << 20, 1);
        let store = open(&disk, 1).expect("an empty disk");
        put(&store, copy_id(5), 0, 10).expect("appended");
        disk.set_faults(|faults| faults.next_sync_eio = 1);
        let promised = sync(&store, copy_id(5)).unwrap_or(0);
        disk.power_loss_as(Outcome::DropAll);
        let durable = inspect(&*disk.durable()).expect("readable");
        let durable = durable.first().map_or(0, |(_, length)| *length);
        agree("promised and durable", promised, durable)
    });
}

#[test]
fn a_block_at_a_wrong_place_is_caught() {
    caught("BLOCK_CRC_OMITS_POSITION", || {
        let disk = SimDisk::new("store", 64 << 20, 1);
        let store = open(&disk, 1).expect("an empty disk");
        let one = copy_id(5);
        let two = copy_id(6);
        let append = append_of(one, 0, fill(one, 0, BLOCK_BYTES));
        store.append(&append).expect("appended");
        let blocks = store.read(one, 0, 1).expect("readable");
        let elsewhere = Append::checked(two, BLOCK, blocks.data, blocks.crcs, true);
        agree("accepted at another place", elsewhere.is_ok(), false)
    });
}

#[test]
fn a_seal_at_another_length_is_caught() {
    caught("SEALED_AT_OWN_LENGTH", || {
        let disk = SimDisk::new("store", 64 << 20, 1);
        let store = open(&disk, 1).expect("an empty disk");
        put(&store, copy_id(5), 0, 2 * BLOCK_BYTES).expect("appended");
        let _ = store.seal(copy_id(5), BLOCK);
        agree("sealed at", store.status(copy_id(5)).map_or(0, |status| status.length), BLOCK)
    });
}

#[test]
fn half_an_append_left_by_a_full_disk_is_caught() {
    caught("FULL_DISK_LEAVES_HALF_APPEND", || {
        let disk = SimDisk::new("store", 1 << 20, 1);
        let store = open_on(Arc::new(FalselyFree(disk.handle(1)))).expect("an empty disk");
        let id = copy_id(5);
        put(&store, id, 0, BLOCK_BYTES).expect("appended");
        let full_at =
            (1..).map(|block| block * BLOCK).find(|at| put(&store, id, *at, 4096).is_err());
        let length = store.status(id).expect("there").length;
        let bad = store.verify(id).expect("readable").len();
        agree("length and bad blocks", (Some(length), bad), (full_at, 0))
    });
}

/// A disk that reports free space while it is full, as if another program filled it at the same
/// time.
struct FalselyFree(Arc<dyn Disk>);

impl Disk for FalselyFree {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }
    fn exists(&self, path: &str) -> io::Result<bool> {
        self.0.exists(path)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn create_dir(&self, dir: &str) -> io::Result<()> {
        self.0.create_dir(dir)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
    fn space(&self) -> io::Result<Space> {
        Ok(Space { total: 1 << 40, free: 1 << 39, free_inodes: None })
    }
    fn lock(&self, path: &str) -> io::Result<Box<dyn DiskLock>> {
        self.0.lock(path)
    }
    fn describe(&self) -> String {
        self.0.describe()
    }
}
