//! One thread truncates a file while other threads read it, through a model of the Linux kernel.
//! The kernel reads whole pages, and shows a program their bytes up to the file size that it knows.
//! It learns the new size only when the truncating thread runs again. Afterwards a program writes
//! to another file now and then, and compares its times with earlier ones.
//!
//! Checked (O3): readers see the old content or the new one, never zeros. The truncating thread
//! reads no old bytes behind the new end. The times that stat(2) has shown stay until the next
//! write; a commit does not change them. Not checked: a file that grows while a page is read,
//! because Linux itself then shows zeros; faults.

use futures_util::future::join_all;
use mooseng_client::{Client, Handle, SetAttr, SetTime};
use mooseng_core::ids::InodeId;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::{calm, create};
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::RwLock;

pub const SCENARIO: Scenario = Scenario {
    name: "truncate_under_reader",
    about: "a file is truncated under readers: they see the old content or the new one",
    seeds: 4,
    limit: Duration::from_secs(600),
    must_count: &[
        "files read while they were cut",
        "files as they were before a cut",
        "times kept",
    ],
    run: |seed| Box::pin(run(seed)),
};

const ROUNDS: u8 = 60;
const READERS: u32 = 3;
/// Number of the thread that changes the file. The readers' numbers follow.
const CHANGER: u32 = 1;
/// Longest length of the file, bytes. Each read asks for this many.
const BYTES_MAX: usize = 24 << 10;
/// Longest time from the client's answer until the changing thread runs again, milliseconds.
const LATE_MS: u64 = 50;

/// What the kernel knows of the file.
#[derive(Default)]
struct Kernel {
    size: AtomicU64,
    /// Whether a truncation is under way. Meanwhile a read does not change the size.
    cutting: AtomicBool,
    /// Each read holds this lock. Appends and truncations wait until all reads have ended.
    pages: RwLock<()>,
}

struct File {
    client: Arc<Client>,
    handle: Handle,
    ino: InodeId,
    kernel: Kernel,
    /// Whether the changing thread is done.
    over: AtomicBool,
}

async fn run(seed: u64) {
    let day = CalmDay::new(seed).latency_us(500, 10_000).begin().await;
    let reading = day.program(1, changes_and_reads);
    reading.ends(Duration::from_secs(500), "the threads do not end").await;
}

async fn changes_and_reads(machine: Machine) -> Arc<Client> {
    let client = machine.mount().await;
    let rng = machine.rng("cut");
    let (attr, handle) = create(&client, "log").await;
    let file = File {
        client: client.clone(),
        handle,
        ino: InodeId(attr.inode),
        kernel: Kernel::default(),
        over: AtomicBool::new(false),
    };
    let readers = (1..=READERS).map(|reader| {
        let rng = rng.fork("reader").fork(&reader.to_string());
        file.read_on(CHANGER + reader, rng)
    });
    tokio::join!(file.change(rng.fork("changer")), join_all(readers));
    times_stay(&client, rng.fork("times")).await;
    client
}

impl File {
    /// In each round appends bytes, and then truncates the file to nothing or to a random length.
    /// The bytes of a round are higher than those before. So the file's bytes are always sorted,
    /// and none of them is zero.
    async fn change(&self, mut rng: Rng) {
        let mut size = 0;
        for fill in 1..=ROUNDS {
            let len = rng.range(10, BYTES_MAX as u64 - size);
            self.append(size, vec![fill; len as usize]).await;
            if rng.chance(1, 2) {
                calm(self.client.fsync(self.handle, false).await);
            }
            tokio::time::sleep(Duration::from_millis(rng.below(20))).await;
            size =
                if rng.chance(1, 2) { 0 } else { rng.below(size + len).min(BYTES_MAX as u64 / 2) };
            self.cut(size, &mut rng).await;
        }
        self.over.store(true, Ordering::Relaxed);
    }

    async fn append(&self, at: u64, data: Vec<u8>) {
        let _pages = self.kernel.pages.write().await;
        let end = at + data.len() as u64;
        calm(self.client.write(self.handle, at, data.into()).await);
        self.kernel.size.store(end, Ordering::Relaxed);
    }

    /// Truncates the file as the kernel does, and checks that nothing is left behind the new end.
    async fn cut(&self, size: u64, rng: &mut Rng) {
        self.kernel.cutting.store(true, Ordering::Relaxed);
        let set = SetAttr { size: Some(size), ..SetAttr::default() };
        let attr = calm(self.client.setattr_by(self.ino, set, CHANGER).await);
        tokio::time::sleep(Duration::from_millis(rng.below(LATE_MS))).await;
        self.kernel.size.store(attr.size, Ordering::Relaxed);
        drop(self.kernel.pages.write().await);
        self.kernel.cutting.store(false, Ordering::Relaxed);
        let answer = calm(self.client.read_pages(self.handle, 0, BYTES_MAX, CHANGER).await);
        let behind = answer.pieces.concat().iter().skip(size as usize).any(|byte| *byte != 0);
        if attr.size != size || behind {
            violation(
                Oracle::Durability,
                format!(
                    "truncated to {size}, the file has {} bytes; old ones behind: {behind}",
                    attr.size
                ),
            );
        }
    }

    /// Reads the file again and again until the changing thread is done.
    async fn read_on(&self, thread: u32, mut rng: Rng) {
        while !self.over.load(Ordering::Relaxed) {
            self.read(thread).await;
            tokio::time::sleep(Duration::from_millis(rng.below(8))).await;
        }
    }

    /// Reads the file as the kernel does, and checks that the bytes are sorted and none is zero.
    async fn read(&self, thread: u32) {
        let _pages = self.kernel.pages.read().await;
        let began = self.kernel.cutting.load(Ordering::Relaxed);
        let answer = calm(self.client.read_pages(self.handle, 0, BYTES_MAX, thread).await);
        let mut page = answer.pieces.concat();
        let cutting = self.kernel.cutting.load(Ordering::Relaxed);
        // The kernel takes a short read as the end of the file, except during a truncation.
        if !cutting && page.len() < BYTES_MAX {
            self.kernel.size.fetch_min(page.len() as u64, Ordering::Relaxed);
        }
        if began && cutting {
            stats::count("files read while they were cut");
            let now = self.client.known_attr(self.ino).map_or(0, |attr| attr.size);
            if page.len() as u64 > now {
                stats::count("files as they were before a cut");
            }
        }
        page.resize(BYTES_MAX, 0);
        page.truncate(self.kernel.size.load(Ordering::Relaxed) as usize);
        if page.contains(&0) || !page.is_sorted() {
            let zeros = page.iter().filter(|byte| **byte == 0).count();
            violation(
                Oracle::Durability,
                format!("the file never held these {} bytes, {zeros} of them zeros", page.len()),
            );
        }
    }
}

/// O3: writes a file now and then, and compares its times before and after commits.
async fn times_stay(client: &Arc<Client>, mut rng: Rng) {
    let (attr, handle) = create(client, "times").await;
    let ino = InodeId(attr.inode);
    let mut last = attr.mtime_ns;
    for number in 0..8 {
        let len = if rng.chance(1, 2) { 100 } else { BYTES_MAX };
        calm(client.write(handle, number * 50, vec![1; len].into()).await);
        let shown = calm(client.getattr(ino).await);
        if shown.mtime_ns <= last {
            let now = shown.mtime_ns;
            violation(Oracle::Durability, format!("a write changes mtime from {last} to {now} ns"));
        }
        last = shown.mtime_ns;
        // Often long enough that the mount begins a write-back by itself.
        for _ in 0..rng.below(8) {
            tokio::time::sleep(Duration::from_millis(rng.below(1_000))).await;
            same_times(client, ino, (shown.mtime_ns, shown.ctime_ns)).await;
        }
        calm(client.fsync(handle, false).await);
        same_times(client, ino, (shown.mtime_ns, shown.ctime_ns)).await;
    }
    // cp -p and tar set times before they close the file. Closing it must not change them.
    calm(client.write(handle, 0, vec![2; 10].into()).await);
    let set = SetAttr { mtime: Some(SetTime::At(1_000)), ..SetAttr::default() };
    let changed = calm(client.setattr(ino, set).await);
    calm(client.flush(handle).await);
    client.release(handle).await;
    same_times(client, ino, (1_000, changed.ctime_ns)).await;
}

async fn same_times(client: &Arc<Client>, ino: InodeId, (mtime, ctime): (i64, i64)) {
    let now = calm(client.getattr(ino).await);
    if (now.mtime_ns, now.ctime_ns) != (mtime, ctime) {
        let by = (now.mtime_ns - mtime, now.ctime_ns - ctime);
        violation(
            Oracle::Durability,
            format!("without a write, mtime and ctime have changed by {by:?} ns"),
        );
    }
    stats::count("times kept");
}
