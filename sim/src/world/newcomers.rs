//! Whether the processes of a run ask for credentials, and the codes of those that wait for an administrator.

use mooseng::admission::Admission;
use mooseng::seam::Mutex;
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
    /// The last code that a process of each machine has printed.
    pub codes: Arc<Mutex<BTreeMap<String, String>>>,
}

impl Newcomers {
    /// How a process on this machine gets into the cluster.
    pub fn admission(&self, machine: &str) -> Option<Admission> {
        let (codes, machine) = (self.codes.clone(), machine.to_owned());
        let announce =
            Arc::new(move |code: &str| _ = codes.lock().insert(machine.clone(), code.to_owned()));
        self.identified.get().map(|_| Admission { announce, ..Admission::default() })
    }
}
