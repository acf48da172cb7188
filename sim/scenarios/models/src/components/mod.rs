//! Component models (O8). Each runs one component on a simulated disk, crashes it at every call
//! that changes the disk, and tries many fates of the unsynced data. There is no network and no
//! simulated time.

pub mod store;
pub mod tables;
pub mod wal;
