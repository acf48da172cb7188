//! What the racing programs have done and seen.

use mooseng_core::errno::Errno;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// So many directories are replaced in turn. Each rests long enough for the kernels to cache it.
pub(super) const SITES: usize = 16;

/// A path whose content one program replaces again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Register {
    /// A new file is renamed over it.
    Document,
    /// Its directory is exchanged with a new one.
    Release { site: usize },
}

impl Register {
    pub fn path(self) -> String {
        match self {
            Register::Document => "docs/document".to_owned(),
            Register::Release { site } => format!("site-{site}/current/version"),
        }
    }
}

/// The site whose directory is being replaced. Other programs crowd around it meanwhile.
#[derive(Clone, Copy, Debug)]
pub(super) struct BusySite {
    pub site: usize,
    pub until_ns: u64,
}

/// One replacement of a register. If its rename has failed, it may take effect at any later time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Version {
    pub began_ns: u64,
    pub is_renamed: bool,
    /// When the fsync of the directory returned with success.
    pub durable_ns: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub register: Register,
    pub mount: usize,
    pub began_ns: u64,
    pub ended_ns: u64,
    /// `None` if the content is that of no version.
    pub version: Option<usize>,
}

/// A file whose write and close have succeeded.
#[derive(Clone, Debug)]
pub(super) struct Deposit {
    /// Its content names this number.
    pub number: usize,
    pub mount: usize,
    pub path: String,
    /// Its name before a rename that may be lost.
    pub former_path: Option<String>,
    pub is_durable: bool,
}

#[derive(Default)]
pub(super) struct Events {
    /// By job: the mounts of its confirmed winners.
    pub winners: Vec<Vec<usize>>,
    pub versions: BTreeMap<Register, Vec<Version>>,
    pub busy_site: Option<BusySite>,
    /// The number of faults that have ended.
    pub outages: usize,
    pub readings: Vec<Reading>,
    pub deposits: Vec<Deposit>,
    /// Counts the names that programs have taken.
    pub names: usize,
    /// Errors that an outage explains.
    pub excused: u64,
    /// The others, each with its program.
    pub errors: Vec<(String, Errno)>,
}

/// The record that all programs share.
#[derive(Default)]
pub struct History {
    pub(super) events: Mutex<Events>,
    is_over: AtomicBool,
}

impl History {
    /// Makes the programs return after their present step.
    pub fn end(&self) {
        self.is_over.store(true, Relaxed);
    }

    /// Must be called after each fault. Some programs put their fsync off until then.
    pub fn outage_ends(&self) {
        self.events.lock().outages += 1;
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    /// A number that no other file has.
    pub(super) fn next_name(&self) -> usize {
        let mut events = self.events.lock();
        events.names += 1;
        events.names
    }
}

/// The content with this number. Some fit into an inode, and others need a chunk.
pub(super) fn content(number: usize) -> Vec<u8> {
    let lines = if number % 3 == 1 { 2_000 } else { 10 };
    format!("{number:9}\n").repeat(lines).into_bytes()
}

/// The reverse of [`content`].
pub(super) fn number_in(bytes: &[u8]) -> Option<usize> {
    let number = str::from_utf8(bytes.get(..9)?).ok()?.trim().parse().ok()?;
    (content(number) == bytes).then_some(number)
}
