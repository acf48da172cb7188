//! MooseNG is a POSIX filesystem over many machines. Its master, Raft, chunkserver and client code runs
//! unchanged in real daemons and in a deterministic simulation.
//!
//! Programs use a cluster through the module `fs`. The other modules are internal, except for the released methods of
//! `client::Client`.
//!
//! Modules are stacked in floors (docs/internals/architecture.md). Each imports from the floors below its own, and on
//! its own floor only from modules that stand before it.

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "the feature `sim` needs --cfg madsim, which .cargo/config.toml sets; a set RUSTFLAGS overrides it: unset it"
);

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;
#[cfg(feature = "sim")]
extern crate madsim_tonic as tonic;

pub mod errno;
pub mod ids;
pub mod latency;
pub mod limits;
pub mod marks;
pub mod pb;

pub mod checksum;
pub mod codec;
pub mod erasure;
pub mod seam;
pub mod trust;

// The unit tests of the modules with this condition do the same in both worlds, so they run only in the real one. To
// compile them for the simulated one as well would take a minute.
#[cfg(not(all(test, feature = "sim")))]
pub mod backup;
#[cfg(not(all(test, feature = "sim")))]
pub mod namespace;
#[cfg(not(all(test, feature = "sim")))]
pub mod placement;
#[cfg(not(all(test, feature = "sim")))]
pub mod posix;
#[cfg(not(all(test, feature = "sim")))]
pub mod tables;

#[cfg(not(all(test, feature = "sim")))]
pub mod admission;
#[cfg(not(all(test, feature = "sim")))]
pub mod wal;
pub mod wire;

#[cfg(not(all(test, feature = "sim")))]
pub mod raft;
#[cfg(not(all(test, feature = "sim")))]
pub mod store;

#[cfg(not(all(test, feature = "sim")))]
pub mod chunkserver;
#[cfg(not(all(test, feature = "sim")))]
pub mod client;
#[cfg(not(all(test, feature = "sim")))]
pub mod master;
#[cfg(not(all(test, feature = "sim")))]
pub mod mover;
#[cfg(not(all(test, feature = "sim")))]
pub mod trees;

#[cfg(not(all(test, feature = "sim")))]
pub mod fs;
#[cfg(not(all(test, feature = "sim")))]
pub mod objects;
