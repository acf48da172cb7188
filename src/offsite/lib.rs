//! `mooseng send`, `receive` and `prune`: copies of a volume's snapshots in a store outside of the cluster.
//!
//! A copy is a B-tree of rows about inodes, whose nodes and bytes lie in packs. A later copy shares all
//! that has not changed. docs/internals/store-format.md describes the objects, and why a sender and
//! `prune` can run at the same time.
//!
//! **Invariant:** only `send` knows a cluster, and only `prune` deletes an object.

// The unit tests run in the real world.
#![cfg(not(all(test, feature = "sim")))]

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

mooseng_core::assert_same_world!();

mod archive;
mod ballots;
mod cache;
mod damage;
mod live;
mod objects;
mod packs;
pub mod pb;
pub mod prune;
pub mod receive;
mod renumbering;
mod reserve;
pub mod retry;
mod rows;
pub mod send;
pub mod settings;
pub mod store;
#[cfg(test)]
mod tests;
mod tree;
pub mod verify;
mod walk;
mod writer;

pub use archive::{Archive, Copies};
pub use objects::forge;
pub use walk::Entry;

use mooseng_core::trust::sealing::Unsealed;

/// Why a command has failed, or why a part of a copy is lost.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store has refused a request, or does not answer. The command can be repeated.
    #[error("cannot {0}")]
    Store(String),
    /// The store has no room for an object.
    #[error("cannot {0}")]
    Full(String),
    /// The sender could not read some bytes of a file, so the store never had them.
    #[error("the backup job could not read that data")]
    NeverSent,
    /// An object is not as it was written. Only the files that need it are lost.
    #[error("the object {object} {harm}")]
    Lost { object: String, harm: Harm },
    /// The command cannot go on. The text has the remedy.
    #[error("{0}")]
    Refused(String),
}

impl Error {
    /// Whether the object may be intact, although the store does not hand it out now.
    pub fn is_withheld(&self) -> bool {
        matches!(self, Error::Lost { harm: Harm::Withheld(_), .. })
    }

    fn is_missing(&self) -> bool {
        matches!(self, Error::Lost { harm: Harm::Missing, .. })
    }
}

/// What has happened to an object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Harm {
    /// The store does not have it.
    #[error("is missing")]
    Missing,
    /// It is shorter than it was.
    #[error("is truncated")]
    Short,
    /// Its bytes are not authentic.
    #[error(transparent)]
    Unsealed(#[from] Unsealed),
    /// Its bytes are authentic, but break the format.
    #[error("is malformed")]
    Malformed,
    /// `prune` has dropped the wanted bytes from it.
    #[error("no longer contains the data")]
    Pruned,
    /// The store's medium cannot return its bytes.
    #[error("cannot be read: {0}")]
    Unreadable(String),
    /// The store does not hand it out now.
    #[error("is not available: {0}")]
    Withheld(String),
}

impl Harm {
    fn of(self, object: impl ToString) -> Error {
        Error::Lost { object: object.to_string(), harm: self }
    }
}

/// Separates the loss of an object, after which a command may go on, from errors that end it.
fn bearable<T>(result: Result<T, Error>) -> Result<Result<T, Error>, Error> {
    match result {
        Err(fatal @ (Error::Store(_) | Error::Full(_) | Error::Refused(_))) => Err(fatal),
        other => Ok(other),
    }
}
