//! Runs as many child processes at once as there are cores.

use super::child::{Outcome, spawn, spawn_in};
use super::job::Job;
use mooseng_core::seam::{Condvar, Mutex};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// How many child processes run at once.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(2, |cores| cores.get())
}

/// The number of running child processes. All sweeps of this process together stay below [`cores`].
struct Slots(Mutex<usize>, Condvar);

static SLOTS: Slots = Slots(Mutex::new(0), Condvar::new());

/// Runs the job in a child as soon as a core is free.
pub fn run(job: &Job) -> Outcome {
    on_a_core(|| spawn(job))
}

/// Like [`run`], with this program as the child.
pub fn run_in(program: &Path, job: &Job) -> Outcome {
    on_a_core(|| spawn_in(program, job))
}

fn on_a_core(spawn: impl FnOnce() -> Outcome) -> Outcome {
    let mut taken = SLOTS.0.lock();
    while *taken >= cores() {
        SLOTS.1.wait(&mut taken);
    }
    *taken += 1;
    drop(taken);
    let outcome = spawn();
    *SLOTS.0.lock() -= 1;
    SLOTS.1.notify_one();
    outcome
}

/// Runs the jobs that `next` returns on all cores, and passes each outcome to `done`. Ends when
/// `next` returns `None` or `done` returns true.
pub fn each(next: impl Fn() -> Option<Job> + Sync, done: impl Fn(Job, Outcome) -> bool + Sync) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..cores() {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let Some(job) = next() else { return };
                    let outcome = run(&job);
                    if done(job, outcome) {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
}

/// Does `work` for every item on as many threads as there are cores; returns the results in the
/// order of the items.
pub fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    map_at_once(cores(), items, work)
}

/// Like [`map`], on this many threads.
pub fn map_at_once<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads.min(items.len()) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(at) else { return };
                    let result = work(item);
                    results.lock().push((at, result));
                }
            });
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
