//! An append that is not committed yet meets a synced one of another mount, and then another call
//! on its own mount. Other appends meet the recall of their file. Afterwards both mounts append and
//! sync many short records at once.
//!
//! Checked: O19. A read on the appender's mount finds the record, and stat counts it. A write at an
//! offset and a truncation take effect after it (O3). A record stays whole although the kernel
//! splits it at a page. Many short records share an extent (O6), also if long records have left
//! inline pieces behind. Not checked: faults.

use super::{content, kernel_of};
use mooseng_core::ids::InodeId;
use mooseng_namespace::tables::Inodes;
use mooseng_sim_support::calm_day::{CalmDay, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{
    Fd, Kernel, O_APPEND, O_CREAT, O_RDONLY, O_RDWR, O_WRONLY, Process,
};
use mooseng_sim_world::oracles::appends::{Appended, RecordId};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::stats;
use mooseng_tables::Read;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "appends_meet",
    about: "an uncommitted append meets another mount's append, and reads, writes or a truncation",
    seeds: 8,
    limit: Duration::from_secs(600),
    must_count: &["O19 records checked", "O19 reads checked", "old kernels"],
    run: |seed| Box::pin(run(seed)),
};

/// Bytes of a short record, and of a long one, behind which a mount does not look for inline
/// pieces.
const SHORT: usize = 40;
const LONG: usize = 10_000;
/// So many inline pieces of this length lie between long records. They leave no room for a short
/// one.
const LEFT_BEHIND: (usize, usize) = (4, 510);
/// Short records that each mount syncs.
const SYNCED: u64 = 120;
/// On average at least four short records share an extent.
const EXTENTS_MAX: u64 = 2 * SYNCED / 4;
const PAGE: usize = 4096;

async fn run(seed: u64) {
    let day = CalmDay::new(seed).latency_us(200, 3_000).begin().await;
    masters_know_rules(&day).await;
    let program = day.program(1, meet);
    program.ends(Duration::from_secs(300), "the programs do not end").await;
    let view = day.cluster.calm_view(&day.world);
    let rows = view.range::<Inodes>(&InodeId(0), None).flatten();
    let extents = rows.map(|(_, row)| row.extents).max().unwrap_or(0);
    stats::add("extents of the log", extents);
    if extents > EXTENTS_MAX {
        violation(
            Oracle::Redundancy,
            format!("a log has {extents} extents, more than {EXTENTS_MAX}"),
        );
    }
    day.cluster.converge(&day.world).await;
    day.cluster.check_tables(&day.world);
}

async fn meet(machine: Machine) -> [Arc<Kernel>; 2] {
    let here = kernel_of(&machine, machine.mount().await, "here");
    let there = kernel_of(&machine, machine.mount().await, "there");
    let kernels = [here, there];
    for flags in [O_RDONLY, O_RDWR | O_APPEND] {
        File::new(&kernels, &format!("read {flags}")).await.read(flags).await;
    }
    File::new(&kernels, "mapped").await.map().await;
    File::new(&kernels, "written").await.overwrite().await;
    File::new(&kernels, "truncated").await.truncate().await;
    File::new(&kernels, "split").await.split(machine.config.limits.flush_bytes).await;
    for delay_ms in (0..24).step_by(2) {
        recall(&kernels, &format!("recalled {delay_ms}"), Duration::from_millis(delay_ms)).await;
    }
    File::new(&kernels, "synced").await.sync_many().await;
    kernels
}

/// The second mount opens a file that the first one has just made. After `delay` the first one
/// appends its last record.
async fn recall(kernels: &[Arc<Kernel>; 2], path: &str, delay: Duration) {
    let mut holder = kernels[0].process();
    let mut other = kernels[1].process();
    let fd = calm(holder.open(path, O_WRONLY | O_APPEND | O_CREAT).await);
    let ends = vec![(holder, fd)];
    let log = Appended::default();
    let mut file = File { path: path.into(), kernels: kernels.clone(), ends, log };
    file.synced(0, SHORT).await;
    file.append(0, LONG).await;
    let (opened, _) = tokio::join!(other.open(path, O_WRONLY | O_APPEND), async {
        tokio::time::sleep(delay).await;
        file.append(0, SHORT).await
    });
    file.ends.push((other, calm(opened)));
    file.synced(1, SHORT).await;
    file.check().await;
}

/// A file that both mounts have open for appending.
struct File {
    path: String,
    kernels: [Arc<Kernel>; 2],
    ends: Vec<(Process, Fd)>,
    log: Appended,
}

impl File {
    /// The file has one short record, and neither mount holds it.
    async fn new(kernels: &[Arc<Kernel>; 2], path: &str) -> File {
        let mut ends = Vec::new();
        for (kernel, access) in kernels.iter().zip([O_RDWR, O_WRONLY]) {
            let mut process = kernel.process();
            let fd = calm(process.open(path, access | O_APPEND | O_CREAT).await);
            ends.push((process, fd));
        }
        let file = File { path: path.into(), kernels: kernels.clone(), ends, log: <_>::default() };
        file.synced(0, SHORT).await;
        file
    }

    async fn append(&self, mount: usize, len: usize) -> (RecordId, Vec<u8>) {
        let (process, fd) = &self.ends[mount];
        let (id, record) = self.log.begin(mount as u32, len);
        calm(process.write(*fd, &record).await);
        self.log.written(id);
        (id, record)
    }

    async fn synced(&self, mount: usize, len: usize) {
        let (process, fd) = &self.ends[mount];
        let (id, _) = self.append(mount, len).await;
        calm(process.fsync(*fd).await);
        self.log.synced(id);
    }

    /// The first mount appends the returned record, and the second one overtakes it. So the file
    /// gets three records.
    async fn overtaken(&self) -> Vec<u8> {
        let (_, record) = self.append(0, SHORT).await;
        self.synced(1, SHORT).await;
        record
    }

    /// Opens the file once more on the first mount.
    async fn open(&mut self, flags: i32) -> Fd {
        calm(self.ends[0].0.open(&self.path, flags).await)
    }

    /// Closes the file, and returns what the second mount reads.
    async fn close(self) -> Vec<u8> {
        for (process, _) in self.ends {
            process.exit().await;
        }
        content(&self.kernels[1], &self.path).await
    }

    async fn check(self) {
        self.log.clone().check(&self.close().await);
    }

    async fn read(mut self, flags: i32) {
        let fd = self.open(flags).await;
        let record = self.overtaken().await;
        let process = &self.ends[0].0;
        let size = calm(process.fstat(fd).await).size as usize;
        if !(2 * SHORT..=3 * SHORT).contains(&size) {
            violation(
                Oracle::Durability,
                format!("stat shows {size} bytes after three appends of {SHORT}"),
            );
        }
        let found = calm(process.pread(fd, 0, PAGE).await);
        if !found.chunks(SHORT).any(|other| other == record) {
            violation(
                Oracle::Durability,
                format!("a read of {} bytes lacks its mount's append", found.len()),
            );
        }
        self.log.read(0, 0, found);
        self.check().await;
    }

    /// The kernel has the page with the end of the file, and may copy the append into it.
    async fn map(mut self) {
        let fd = self.open(O_RDONLY).await;
        calm(self.ends[0].0.pread(fd, 0, PAGE).await);
        self.append(0, SHORT).await;
        let last = 2 * SHORT as u64 - 1;
        self.log.read(0, last, vec![calm(self.ends[0].0.load(fd, last).await)]);
        self.synced(1, SHORT).await;
        self.check().await;
    }

    async fn overwrite(mut self) {
        let fd = self.open(O_WRONLY).await;
        self.overtaken().await;
        calm(self.ends[0].0.pwrite(fd, 3 * SHORT as u64 - 1, &[0]).await);
        self.append(0, SHORT).await;
        let found = self.close().await;
        let zeros: Vec<usize> = (0..found.len()).filter(|at| found[*at] == 0).collect();
        if (found.len(), &zeros[..]) != (4 * SHORT, &[3 * SHORT - 1]) {
            let len = found.len();
            violation(
                Oracle::Durability,
                format!("a write between appends leaves {len} bytes, zeros {zeros:?}"),
            );
        }
    }

    async fn truncate(self) {
        self.overtaken().await;
        let (process, fd) = &self.ends[0];
        calm(process.ftruncate(*fd, 3 * SHORT as u64 - 1).await);
        let found = self.close().await;
        if found.len() != 3 * SHORT - 1 || found.contains(&0) {
            violation(
                Oracle::Durability,
                format!("a truncation by one byte after appends leaves {found:?}"),
            );
        }
    }

    /// The part of a record that fills a page also makes the dirty bytes enough for a flight.
    async fn split(self, flush_bytes: usize) {
        self.synced(0, PAGE - SHORT - 10).await;
        self.append(0, flush_bytes - 10).await;
        self.append(0, SHORT).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        self.synced(1, SHORT).await;
        self.check().await;
    }

    async fn sync_many(self) {
        let (pieces, len) = LEFT_BEHIND;
        for _ in 0..pieces {
            self.synced(0, len).await;
            self.synced(1, LONG).await;
        }
        let appends = async |mount| {
            for _ in 0..SYNCED {
                self.synced(mount, SHORT).await;
            }
        };
        tokio::join!(appends(0), appends(1));
        self.check().await;
    }
}
