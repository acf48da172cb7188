//! Measures how long a piece of work takes.
#![expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "it measures real time")]

use std::time::{Duration, Instant};

/// A measurement repeats the work at least `TIMES_MIN` times, and for at least `TIME_MIN`.
const TIMES_MIN: usize = 10;
const TIME_MIN: Duration = Duration::from_secs(3);

/// Prints how long the work takes: the median, the range of the middle half, and the rate at which
/// it processes its `amount` of `unit`. Without the argument `--bench`, which `cargo bench` gives,
/// the work runs only once.
pub fn measure(name: &str, (amount, unit): (u64, &str), mut work: impl FnMut()) {
    // A warm-up run fills the caches.
    work();
    if !std::env::args().any(|arg| arg == "--bench") {
        println!("{name}: ran once");
        return;
    }
    let begun = Instant::now();
    let mut times = Vec::new();
    while times.len() < TIMES_MIN || begun.elapsed() < TIME_MIN {
        let started = Instant::now();
        work();
        times.push(started.elapsed());
    }
    times.sort_unstable();
    let [low, median, high] = [1, 2, 3].map(|quarter| times[times.len() * quarter / 4]);
    let rate = amount as f64 / median.as_secs_f64();
    println!("{name}: {median:.2?} ({low:.2?} to {high:.2?}), {rate:.0} {unit}/s");
}
