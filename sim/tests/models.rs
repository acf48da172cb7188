//! Tests of components without a cluster: the store, the tables and the write-ahead log on
//! simulated disks, and the checker of O1.

mod linear;
mod store;
mod tables_small;
mod wal_model;

use mooseng_sim_harness::due::Due;

/// The programs of a module's small world that this run tries, and whether these are all. A filter
/// or `--include-ignored` asks for all.
fn due<T>(module: &str, mut programs: Vec<T>) -> (Vec<T>, bool) {
    let is_asked = |arg: String| arg == "--include-ignored" || arg.contains("small");
    let all = programs.len();
    if !std::env::args().skip(1).any(is_asked) {
        let numbers = Due::from_env().expect("a known revision").seeds(module, all as u64);
        programs = programs.drain(numbers.start as usize - 1..numbers.end as usize - 1).collect();
    }
    let is_whole = programs.len() == all;
    (programs, is_whole)
}
