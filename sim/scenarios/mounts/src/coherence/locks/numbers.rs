//! The numbers in the locked files, and what a program must find there. Each file has two pages,
//! and several numbers in each of them.

use super::Mount;
use mooseng_core::seam::Mutex;
use mooseng_sim_support::files::calm;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDWR};
use mooseng_sim_world::oracles::locks::{Hold, Locks};
use mooseng_sim_world::stats;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Files that the programs lock.
pub const FILES: usize = 3;
/// Numbers in each file.
pub const NUMBERS: u64 = 4;
/// Bytes from one number to the next.
pub const DISTANCE: u64 = 1_500;

/// The index of a file, and the index of a number in that file.
pub type Place = (usize, u64);

/// A number, as far as the programs know it.
#[derive(Clone, Copy, Default)]
struct Number {
    /// The value that a program has read last.
    value: u64,
    /// The latest write since that read.
    written: Option<Written>,
}

#[derive(Clone, Copy)]
struct Written {
    value: u64,
    /// The session in which the program had its lock.
    session: u64,
}

/// All numbers. Clones share them.
#[derive(Clone)]
pub struct Numbers {
    all: Arc<Mutex<BTreeMap<Place, Number>>>,
    locks: Locks,
}

pub fn path(file: usize) -> String {
    format!("numbers{file}")
}

impl Numbers {
    pub fn new(locks: Locks) -> Numbers {
        Numbers { all: Arc::default(), locks }
    }

    /// Makes the files. All their numbers are 0.
    pub async fn make(mount: &Mount) {
        let mut process = mount.kernel.process();
        for file in 0..FILES {
            let fd = calm(process.open(&path(file), O_RDWR | O_CREAT).await);
            calm(process.write(fd, &vec![0; (NUMBERS * DISTANCE) as usize]).await);
            // The close of a new file does not wait for its data, which could be lost with the
            // session.
            calm(process.fsync(fd).await);
            calm(process.close(fd).await);
        }
        process.exit().await;
    }

    /// O3: a program that has a lock on this number has read `found`. It has not written the number
    /// itself since it got the lock.
    pub fn read(&self, at: Place, found: u64) {
        let mut all = self.all.lock();
        let number = all.entry(at).or_default();
        let expected = match number.written {
            // The write may have been lost with its session.
            Some(written) if self.locks.has_ended(written.session) => {
                vec![number.value, written.value]
            }
            Some(written) => vec![written.value],
            None => vec![number.value],
        };
        if !expected.contains(&found) {
            let file = path(at.0);
            let nth = at.1;
            let what = format!("{file}: number {nth} is {found}, expected one of {expected:?}");
            violation(Oracle::Durability, what);
        }
        stats::count("numbers read under a lock");
        *number = Number { value: found, written: None };
    }

    /// The program that has this lock is about to write a number, which it has read before.
    pub fn write(&self, at: Place, value: u64, hold: &Hold) {
        let written = Some(Written { value, session: hold.session });
        self.all.lock().entry(at).or_default().written = written;
        stats::count("numbers increased");
    }
}
