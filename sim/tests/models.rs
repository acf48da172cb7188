//! Tests of components without a cluster: the store, the tables and the write-ahead log on
//! simulated disks, and the checker of O1.

mod linear;
mod store;
mod tables_small;
mod wal_model;

/// The programs of a small world that the default test tier tries.
fn sample<T>(programs: Vec<T>) -> Vec<T> {
    // A prime, so that the sample has various steps in both places of a program.
    programs.into_iter().step_by(17).collect()
}
