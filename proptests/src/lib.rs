//! A filesystem in memory that is as simple as possible (the model), its operations, and a
//! generator of operations. The property tests and the simulator compare the state machine and the
//! client with this model.

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "the feature `sim` needs --cfg madsim. .cargo/config.toml sets it, unless RUSTFLAGS is set: unset RUSTFLAGS"
);

mod app;
pub mod conformance;
pub mod decoders;
pub mod disk_conformance;
mod draw;
mod generate;
pub mod machine;
mod model;
mod ops;
pub mod racing;
mod skipping;
pub mod tutorial;

pub use app::{App, kernel_answers};
pub use draw::{Draw, SplitMix, Tape};
pub use generate::{OpGen, Weights};
pub use model::{ModelFs, Node};
pub use ops::{FsOp, FsOut, Ino, Kind, Stat};
pub use skipping::skipped;
