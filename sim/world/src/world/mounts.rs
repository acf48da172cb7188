//! Records the session of each mount, as `daemons/mount/src/predecessors.rs` does in files. A new
//! mount uses the records to end the sessions of mounts on its machine whose process has died.

use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;

/// A mount: the name of its machine, the number of the process, and the nonce of its first session.
pub type Mount = (String, u64, u64);

/// The nonce of each mount's present session.
#[derive(Default)]
pub struct Mounts(Mutex<BTreeMap<Mount, u64>>);

impl Mounts {
    /// The mount whose first session had the nonce `first` now has the session with this nonce.
    pub fn remember(&self, machine: &str, incarnation: u64, first: u64, nonce: u64) {
        self.0.lock().insert((machine.to_owned(), incarnation, first), nonce);
    }

    /// The mounts of earlier processes of this machine, with the nonces of their sessions.
    pub fn dead(&self, machine: &str, incarnation: u64) -> Vec<(Mount, u64)> {
        let mounts = self.0.lock();
        let dead =
            mounts.iter().filter(|((name, number, _), _)| name == machine && *number < incarnation);
        dead.map(|(mount, nonce)| (mount.clone(), *nonce)).collect()
    }

    /// Drops the record of a mount whose session has ended. The record must stay until then,
    /// because a process that tries to end the session may die too, and the next process must try
    /// again.
    pub fn forget(&self, mount: &Mount) {
        self.0.lock().remove(mount);
    }
}
