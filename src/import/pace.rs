//! What the threads of a pass wait for: the source's clock, the limit of the rate, room on the
//! target, and each other.

use crate::ledger::Key;
use mooseng_core::seam::paths::system;
use mooseng_core::seam::{Condvar, Mono, Mutex};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

const SECOND_NS: i64 = 1_000_000_000;
/// The source's clock is taken to be less than a day behind this machine's.
const BEHIND_MAX_NS: i64 = 86_400 * SECOND_NS;

/// The least that the source's clock shows. A change within the tick of the last one leaves a
/// file's times as they are, so the file is read only after that tick. Each ctime proves that the
/// clock has come so far.
pub struct Clock {
    began: Mono,
    then_ns: AtomicI64,
}

impl Clock {
    /// A clock that has seen no ctime yet.
    pub fn start() -> Clock {
        Clock { began: system().now(), then_ns: AtomicI64::new(system().wall_ns() - BEHIND_MAX_NS) }
    }

    /// Takes note of a ctime that the source has shown. Returns how long its tick may still last.
    pub fn saw(&self, ctime_ns: i64) -> Duration {
        let passed = system().now().since(self.began).as_nanos() as i64;
        // A clock that was once wrong may have left times of the future.
        let known =
            if ctime_ns <= system().wall_ns() { ctime_ns.saturating_sub(passed) } else { i64::MIN };
        let now_ns = ctime_ns.max(self.then_ns.fetch_max(known, Relaxed) + passed);
        let tick_ns = SECOND_NS / 20 + if ctime_ns % SECOND_NS == 0 { SECOND_NS } else { 0 };
        Duration::from_nanos((tick_ns - now_ns.saturating_sub(ctime_ns)).max(0).cast_unsigned())
    }
}

/// Bytes a second, and when those so far are paid for.
pub struct Rate(pub Option<u64>, pub Mutex<Mono>);

impl Rate {
    pub fn wait_for(&self, bytes: u64) {
        let Some(most) = self.0 else { return };
        let mut paid = self.1.lock();
        let now = system().now();
        *paid = now.max(*paid) + Duration::from_secs_f64(bytes as f64 / most as f64);
        let time = paid.since(now);
        drop(paid);
        system().sleep(time);
    }
}

/// By default MooseFS frees the space of a removed file within twenty minutes.
const ROOM_AWAITED: Duration = Duration::from_secs(30 * 60);
/// The target's free space shows a write about this late.
const ROOM_SHOWN_AFTER: Duration = Duration::from_secs(1);

/// Keeps `--move` from filling disks faster than the source frees them: the bytes that it may still
/// write, and when it has last looked.
#[derive(Default)]
pub struct Room(Mutex<(u64, Option<Mono>)>, OnceLock<()>);

impl Room {
    /// Waits until the target has room for these bytes, and calls `waits` when it first has none.
    /// After [`ROOM_AWAITED`] all writes take their chance.
    pub fn wait_for(&self, bytes: u64, target: &Path, waits: impl Fn()) -> io::Result<()> {
        let mut all = self.0.lock();
        let began = system().now();
        let (left, looked) = &mut *all;
        while *left < bytes {
            looked.inspect(|at| {
                system().sleep(ROOM_SHOWN_AFTER.saturating_sub(system().now().since(*at)))
            });
            // The rest is for writes that do not show yet, and for classes with more copies than
            // the default one.
            *left = system().free_bytes(target)? / 8;
            *looked = Some(system().now());
            if system().now().since(began) > ROOM_AWAITED {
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
pub struct Turns(Mutex<BTreeSet<Key>>, Condvar);

impl Turns {
    pub fn with<T>(&self, keys: &[Key], work: impl FnOnce() -> T) -> T {
        if keys.is_empty() {
            return work();
        }
        let mut taken = self.0.lock();
        self.1.wait_while(&mut taken, |all| keys.iter().any(|key| all.contains(key)));
        taken.extend(keys);
        drop(taken);
        let done = work();
        keys.iter().for_each(|key| _ = self.0.lock().remove(key));
        self.1.notify_all();
        done
    }
}
