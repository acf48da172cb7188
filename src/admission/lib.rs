//! How a process gets its credential and keeps it up to date.
//!
//! A [`Keeper`] loads the credential, or has the masters admit a new key (`enrol`). From then on it
//! asks the masters for their roster, has its key signed anew when the root changes, and stores
//! each change.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod enrol;
mod keeper;
mod shelf;

pub use keeper::{ChangedDisks, Keeper, Keeping, Process, refresh};
pub use shelf::{Shelf, master_credential};

use mooseng_core::pb;
use mooseng_core::trust::credential::Place;
use std::sync::Arc;

/// What a process may use to get into its cluster. If nothing here helps, it waits for an
/// administrator.
#[derive(Clone)]
pub struct Admission {
    /// The credential of a mount or an administrator. Daemons keep theirs in their data
    /// directories.
    pub credential: Option<Place>,
    /// The token of `--join`.
    pub token: Option<pb::JoinToken>,
    /// The daemon joins by its settings alone, as at every boot. Its directory may then be an empty
    /// mount point, so it takes the place of no daemon that the cluster knows (invariant A2).
    pub is_unattended: bool,
    /// The open export that a mount wants; empty for any.
    pub export: String,
    /// The short key of a master that has gone on alone, and that an administrator wants the
    /// process to follow; the whole key of a restored one; or empty (invariants R4 and U2).
    pub survivor: Survivor,
    /// The credentials that this user has on this machine.
    pub shelf: Option<Shelf>,
    /// Gets the code for `mooseng admit` when the process begins to wait.
    pub announce: Arc<dyn Fn(&str) + Send + Sync>,
}

/// The setting `survivor`. Clones share it, so that it can change while the process runs.
#[derive(Clone, Default)]
pub struct Survivor(Arc<mooseng_core::seam::Mutex<String>>);

impl Survivor {
    /// The setting with this key.
    pub fn new(key: &str) -> Survivor {
        let survivor = Survivor::default();
        survivor.set(key);
        survivor
    }

    /// Replaces the key. The process uses it when it next asks the masters for their roster.
    pub fn set(&self, key: &str) {
        key.trim().clone_into(&mut self.0.lock());
    }

    fn key(&self) -> String {
        self.0.lock().clone()
    }
}

impl Default for Admission {
    fn default() -> Admission {
        Admission {
            credential: None,
            token: None,
            is_unattended: false,
            export: String::new(),
            survivor: Survivor::default(),
            shelf: None,
            announce: Arc::new(|code| tracing::warn!("{}", waiting_line(code))),
        }
    }
}

/// Tokens are secret.
impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admission").finish_non_exhaustive()
    }
}

/// What a process says while it waits for an administrator.
pub fn waiting_line(code: &str) -> String {
    format!(
        "this process has not been admitted to the cluster; waiting for an administrator to run: \
         mooseng admit {code}"
    )
}

/// Why a process is not in its cluster, in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// Another attempt may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// An administrator must admit the process by this code.
    #[error("not admitted yet: an administrator must run `mooseng admit {0}`")]
    Waiting(String),
    /// Another attempt cannot help.
    #[error("{0}")]
    Refused(String),
}
