//! Writes and reads the bytes of chunks. This folder knows no cached inodes.

pub mod block_cache;
pub mod disk_cache;
pub mod fetch;
mod jobs;
mod lanes;
pub mod readahead;
mod strides;
pub mod writers;
