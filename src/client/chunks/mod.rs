//! Writes and reads the bytes of chunks. This folder knows no cached inodes.

pub mod block_cache;
pub mod copier;
pub mod disk_cache;
pub mod encode;
pub mod fetch;
mod jobs;
mod lanes;
pub mod open_chunk;
pub mod readahead;
pub mod replicas;
pub mod waits;
pub mod writers;
