//! Whether the processes of a run ask for credentials, and the codes of those that wait for an
//! administrator.

use crate::disk::SimDisk;
use mooseng_admission::{Admission, Shelf};
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// When a cluster gets its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identified {
    /// By `mooseng init`.
    FromTheStart,
    /// By `mooseng ca create`, while it runs.
    Later,
}

/// Clones share their state.
#[derive(Clone, Default)]
pub struct Newcomers {
    /// Not set in runs whose processes talk in clear for ever.
    pub identified: Arc<OnceLock<Identified>>,
    /// The daemons that start from now on have no `--join`.
    pub are_unattended: Arc<std::sync::atomic::AtomicBool>,
    /// The last code that a process of each machine has printed.
    pub codes: Arc<Mutex<BTreeMap<String, String>>>,
    /// The setting `survivor` of all processes that start from now on.
    pub survivor: Arc<Mutex<String>>,
    /// Where the mounts of each machine keep their credentials. No fault strikes these disks.
    shelves: Arc<Mutex<BTreeMap<String, Shelf>>>,
}

impl Newcomers {
    /// How a process on this machine gets into the cluster.
    pub fn admission(&self, machine: &str) -> Option<Admission> {
        self.identified.get()?;
        let empty = || Shelf(SimDisk::new("shelf", 1 << 20, 0).handle(0));
        let shelf =
            Some(self.shelves.lock().entry(machine.to_owned()).or_insert_with(empty).clone());
        let codes = self.codes.clone();
        let machine = machine.to_owned();
        let announce =
            Arc::new(move |code: &str| _ = codes.lock().insert(machine.clone(), code.to_owned()));
        let survivor = mooseng_admission::Survivor::new(&self.survivor.lock());
        let is_unattended = self.are_unattended.load(std::sync::atomic::Ordering::Relaxed);
        Some(Admission { announce, shelf, survivor, is_unattended, ..Admission::default() })
    }
}
