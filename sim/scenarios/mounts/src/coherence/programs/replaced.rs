//! A program replaces a file again and again: it writes a new version and renames it over the old
//! one, on all mounts in random order. Other programs use the file by its name, and keep it open
//! for a while. Another file has a single user, which opens it all the time.
//!
//! Checked: each call succeeds, because the name always exists (O7). open(2) finds the newest
//! version or a later one. The open file keeps its content, and can be written and synced, although
//! it may have been replaced since (O3). Not checked: what other programs see of these writes.

use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{Fd, Kernel, O_CREAT, O_RDWR, O_WRONLY, Process};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::stats;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

const PATHS: [&str; 2] = ["replaced", "reopened"];
const VERSIONS: u8 = 20;
/// The versions alternate between these sizes in bytes. The first fits into an inline piece, the
/// second does not.
const BYTES: [usize; 2] = [100, 6_000];
/// From this offset on, which is past the end of every version, each program writes one byte of its
/// own.
const OWN_BYTES: u64 = 8_000;
/// For how long a program has the file open at most, milliseconds. Sometimes that is longer than
/// the masters keep a removed file that no mount has open.
const SHORT_MS: u64 = 400;
const LONG_MS: u64 = 6_000;

/// The file that is replaced.
pub struct Replaced {
    path: &'static str,
    /// The newest version.
    version: AtomicU8,
}

fn content(version: u8) -> Vec<u8> {
    vec![version; BYTES[usize::from(version) % BYTES.len()]]
}

impl Replaced {
    /// Makes the first versions of two such files.
    pub async fn make(kernel: &Arc<Kernel>) -> [Arc<Replaced>; 2] {
        let mut process = kernel.process();
        for path in PATHS {
            write(&mut process, path, 1).await;
        }
        process.exit().await;
        PATHS.map(|path| Arc::new(Replaced { path, version: AtomicU8::new(1) }))
    }

    fn version(&self) -> u8 {
        self.version.load(Ordering::Relaxed)
    }

    /// Replaces the file until the last version.
    pub async fn replace(self: Arc<Replaced>, kernels: Vec<Arc<Kernel>>, mut rng: Rng) {
        let mut processes: Vec<Process> = kernels.iter().map(Kernel::process).collect();
        for version in 2..=VERSIONS {
            tokio::time::sleep(Duration::from_millis(rng.below(400))).await;
            let at = rng.index(processes.len());
            let new = format!("{}{version}", self.path);
            write(&mut processes[at], &new, version).await;
            calm(processes[at].rename(&new, self.path).await);
            self.version.store(version, Ordering::Relaxed);
        }
        for process in processes {
            process.exit().await;
        }
    }

    /// Opens and closes the file all the time until it has its last version. So some calls of
    /// open(2) run while the file is replaced, and no other descriptor keeps the old version. O3: a
    /// descriptor that was opened just then keeps its content for a long time, and can be written.
    pub async fn reopen(self: Arc<Replaced>, kernel: Arc<Kernel>) {
        let mut process = kernel.process();
        let mut late = Vec::new();
        while self.version() < VERSIONS {
            let fd = calm(process.open(self.path, O_RDWR).await);
            let version = calm(process.pread(fd, 0, 1).await)[0];
            // The file may have been replaced already: give the rename time to return and update
            // `self.version`.
            tokio::time::sleep(Duration::from_millis(1)).await;
            if version < self.version() {
                late.push((fd, version));
            } else {
                calm(process.close(fd).await);
            }
        }
        tokio::time::sleep(Duration::from_millis(LONG_MS)).await;
        for (fd, version) in late {
            write_on(&process, fd, OWN_BYTES).await;
            if calm(process.pread(fd, 0, content(version).len()).await) != content(version) {
                violation(
                    Oracle::Durability,
                    format!("a file that was opened late has lost version {version}"),
                );
            }
            calm(process.close(fd).await);
        }
        process.exit().await;
    }

    /// Uses the file until it has its last version. `number` differs from that of other programs.
    pub async fn use_on(self: Arc<Replaced>, kernel: Arc<Kernel>, number: u64, mut rng: Rng) {
        let mut process = kernel.process();
        while self.version() < VERSIONS {
            let least = self.version();
            let fd = calm(process.open(self.path, O_RDWR).await);
            let version = calm(process.pread(fd, 0, 1).await).first().copied();
            let Some(version) = version.filter(|version| *version >= least) else {
                violation(
                    Oracle::Durability,
                    format!("open finds version {version:?} after version {least}"),
                )
            };
            use_name(&process, self.path, &mut rng).await;
            let most_ms = if rng.chance(1, 5) { LONG_MS } else { SHORT_MS };
            tokio::time::sleep(Duration::from_millis(rng.below(most_ms))).await;
            write_on(&process, fd, OWN_BYTES + number).await;
            if calm(process.pread(fd, 0, content(version).len()).await) != content(version) {
                violation(
                    Oracle::Durability,
                    format!("an open file does not hold version {version} any more"),
                );
            }
            calm(process.close(fd).await);
            if version < self.version() {
                stats::count("files replaced while they were open");
            }
        }
        process.exit().await;
    }
}

async fn write(process: &mut Process, path: &str, version: u8) {
    let fd = calm(process.open(path, O_WRONLY | O_CREAT).await);
    calm(process.write(fd, &content(version)).await);
    calm(process.close(fd).await);
}

/// O7: makes a call on whatever file has the name now.
async fn use_name(process: &Process, path: &str, rng: &mut Rng) {
    match rng.below(4) {
        0 => calm(process.chmod(path, 0o644).await),
        1 => calm(process.utimens(path, None).await),
        2 => calm(process.setxattr(path, "user.a", b"1").await),
        _ => _ = calm(process.stat(path).await),
    }
}

/// O3: writes and syncs a byte of an open file, and reads it.
async fn write_on(process: &Process, fd: Fd, off: u64) {
    calm(process.pwrite(fd, off, b"w").await);
    calm(process.fsync(fd).await);
    if calm(process.pread(fd, off, 1).await) != b"w" {
        violation(Oracle::Durability, format!("the byte at {off} is not the one that was written"));
    }
}
