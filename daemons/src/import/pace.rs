//! What the threads of a pass wait for: the source's clock, the limit of the rate, room on the
//! target, and each other.

use super::ledger::Key;
use mooseng_core::seam::{Mutex, wall_ns};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Condvar, OnceLock, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

const SECOND_NS: i64 = 1_000_000_000;
/// The source's clock is taken to be less than a day behind this machine's.
const BEHIND_MAX_NS: i64 = 86_400 * SECOND_NS;

/// The least that the source's clock shows. A change within the tick of the last one leaves a
/// file's times as they are, so the file is read only after that tick. Each ctime proves that the
/// clock has come so far.
pub struct Clock {
    began: Instant,
    then_ns: AtomicI64,
}

impl Clock {
    pub fn new() -> Clock {
        Clock { began: Instant::now(), then_ns: AtomicI64::new(wall_ns() as i64 - BEHIND_MAX_NS) }
    }

    /// Takes note of a ctime that the source has shown. Returns how long its tick may still last.
    pub fn saw(&self, ctime_ns: i64) -> Duration {
        let passed = self.began.elapsed().as_nanos() as i64;
        // A clock that was once wrong may have left times of the future.
        let known =
            if ctime_ns <= wall_ns() as i64 { ctime_ns.saturating_sub(passed) } else { i64::MIN };
        let now_ns = ctime_ns.max(self.then_ns.fetch_max(known, Relaxed) + passed);
        let tick_ns = SECOND_NS / 20 + if ctime_ns % SECOND_NS == 0 { SECOND_NS } else { 0 };
        Duration::from_nanos((tick_ns - now_ns.saturating_sub(ctime_ns)).max(0).cast_unsigned())
    }
}

/// Bytes a second, and when those so far are paid for.
pub struct Rate(pub Option<u64>, pub Mutex<Instant>);

impl Rate {
    pub fn wait_for(&self, bytes: u64) {
        let Some(most) = self.0 else { return };
        let mut paid = self.1.lock();
        let now = Instant::now();
        *paid = now.max(*paid) + Duration::from_secs_f64(bytes as f64 / most as f64);
        let time = *paid - now;
        drop(paid);
        sleep(time);
    }
}

/// By default MooseFS frees the space of a removed file within twenty minutes.
const ROOM_AWAITED: Duration = Duration::from_secs(30 * 60);
/// The target's free space shows a write about this late.
const ROOM_SHOWN_AFTER: Duration = Duration::from_secs(1);

/// Keeps `--move` from filling disks faster than the source frees them: the bytes that it may still
/// write, and when it has last looked.
#[derive(Default)]
pub struct Room(Mutex<(u64, Option<Instant>)>, OnceLock<()>);

impl Room {
    /// Waits until the target has room for these bytes, and calls `waits` when it first has none.
    /// After [`ROOM_AWAITED`] all writes take their chance.
    pub fn wait_for(&self, bytes: u64, target: &Path, waits: impl Fn()) -> io::Result<()> {
        let mut all = self.0.lock();
        let began = Instant::now();
        let (left, looked) = &mut *all;
        while *left < bytes {
            looked.inspect(|at| sleep(ROOM_SHOWN_AFTER.saturating_sub(at.elapsed())));
            let room = rustix::fs::statvfs(target)?;
            // The rest is for writes that do not show yet, and for classes with more copies than
            // the default one.
            *left = room.f_bavail * room.f_frsize / 8;
            *looked = Some(Instant::now());
            if began.elapsed() > ROOM_AWAITED {
                *left = u64::MAX;
            } else if *left < bytes {
                self.1.get_or_init(&waits);
            }
        }
        *left -= bytes;
        Ok(())
    }
}

/// The inodes and chunks that threads work on. A second name or file waits for them, and then finds
/// their copy.
#[derive(Default)]
pub struct Turns(std::sync::Mutex<BTreeSet<Key>>, Condvar);

impl Turns {
    pub fn with<T>(&self, keys: &[Key], work: impl FnOnce() -> T) -> T {
        if keys.is_empty() {
            return work();
        }
        let all = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        self.1
            .wait_while(all(), |all| keys.iter().any(|key| all.contains(key)))
            .unwrap_or_else(PoisonError::into_inner)
            .extend(keys);
        let done = work();
        keys.iter().for_each(|key| _ = all().remove(key));
        self.1.notify_all();
        done
    }
}
