//! The ground that all parts of MooseNG share: numbers, limits, messages, checksums, the meaning of
//! POSIX operations, keys, and the seam to the operating system. This crate is internal; programs
//! use the crate `mooseng`.

#[cfg(all(feature = "sim", not(madsim)))]
compile_error!(
    "the `sim` feature needs --cfg madsim, which .cargo/config.toml sets; RUSTFLAGS overrides that \
     setting, so unset RUSTFLAGS"
);

#[cfg(feature = "sim")]
extern crate madsim_tokio as tokio;

pub mod backoff;
pub mod checksum;
pub mod codec;
pub mod erasure;
pub mod errno;
pub mod fill;
pub mod ids;
pub mod labels;
pub mod latency;
pub mod limits;
pub mod marks;
pub mod pb;
pub mod posix;
pub mod seam;
pub mod trust;

/// Whether this build is for simulations.
pub const IS_SIMULATED: bool = cfg!(feature = "sim");

/// Refuses to compile a crate whose feature `sim` differs from that of this crate. Such a crate
/// would use real timers in a simulation.
#[macro_export]
macro_rules! assert_same_world {
    () => {
        const _: () = assert!(
            $crate::IS_SIMULATED == cfg!(feature = "sim"),
            "the feature `sim` must be on in all crates of MooseNG or in none"
        );
    };
}
