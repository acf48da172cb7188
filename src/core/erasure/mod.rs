//! Layouts k+m, the mapping of bytes to shards, and the Reed-Solomon codec.
//!
//! A chunk of layout `k+m` has one logical run of bytes and `k + m` shards. With `k = 1`
//! (replication) every shard holds the logical bytes themselves, and nothing is computed. With
//! `k > 1` the logical bytes are cut into stripes of `k` cells of
//! [`CELL_BYTES`](crate::limits::CELL_BYTES): data shard `i` holds cell `i` of every stripe, one
//! after another, and the `m` parity shards hold the parity cells.

mod codec;
mod field;
mod layout;
#[cfg(test)]
mod tests;

pub use codec::{Codec, Combination, ErasureError};
pub use layout::{Layout, LayoutError, Piece};
