//! The runtime of this process, and the values that belong to it.
//!
//! **Invariant:** a child neither uses nor drops a value of its parent. That would write into the
//! parent's TLS connections, or wait for threads that the child does not have.
#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "Python is not simulated")]

use crate::errors::os_error;
use crate::forks;
use pyo3::prelude::*;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};

/// How often a call that waits lets Python run its signal handlers.
const SIGNALS_CHECKED_EVERY: Duration = Duration::from_millis(100);
/// Longest wait for the end of a session that Python collects. The masters end it by themselves otherwise.
const DROPPED_WITHIN: Duration = Duration::from_secs(5);
/// Threads that carry the connections of all sessions. A loader has a process for each core.
const NETWORK_THREADS: usize = 2;

/// One process. Its runtime is never dropped.
#[derive(Clone, Copy)]
struct Process {
    generation: u64,
    runtime: &'static Runtime,
}

impl Process {
    /// This process. The first call after a fork starts a new runtime.
    fn current() -> io::Result<Process> {
        static LATEST: Mutex<Option<Process>> = Mutex::new(None);
        forks::inside(|| {
            let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(process) = latest.filter(Process::is_current) {
                return Ok(process);
            }
            let runtime = Builder::new_multi_thread()
                .worker_threads(NETWORK_THREADS)
                .thread_name("mooseng")
                .on_thread_start(forks::enter)
                .on_thread_park(forks::leave)
                .on_thread_unpark(forks::enter)
                .on_thread_stop(forks::leave)
                // An idle thread for blocking work does not park, so a fork would wait for it.
                .thread_keep_alive(Duration::ZERO)
                .enable_all()
                .build()?;
            let runtime = Box::leak(Box::new(runtime));
            Ok(*latest.insert(Process { generation: forks::generation(), runtime }))
        })
    }

    fn is_current(&self) -> bool {
        self.generation == forks::generation()
    }

    fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        forks::inside(|| {
            let _entered = self.runtime.enter();
            work()
        })
    }
}

/// A value of the library, which only the process that has made it can use.
pub struct Local<T> {
    process: Process,
    /// `None` only while this is dropped.
    value: Option<T>,
}

impl<T> Local<T> {
    pub fn new(value: T) -> io::Result<Local<T>> {
        Ok(Local { process: Process::current()?, value: Some(value) })
    }

    /// Whether the value belongs to a parent of this process.
    pub fn is_inherited(&self) -> bool {
        !self.process.is_current()
    }

    /// The value; EBADF in a child.
    pub fn get(&self) -> io::Result<&T> {
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or_else(bad_descriptor)
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        if self.is_inherited() { std::mem::forget(value) } else { self.process.run(|| drop(value)) }
    }
}

pub fn bad_descriptor() -> io::Error {
    io::Error::from_raw_os_error(libc::EBADF)
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl<T, F: Future<Output = io::Result<T>>> Local<Pin<Box<F>>> {
    /// Polls the call on this thread, so that an answer from the caches needs no other one.
    fn poll_for(&mut self, time: Duration) -> Poll<io::Result<T>> {
        let process = self.process;
        // A signal handler may have forked.
        let Some(call) = self.value.as_mut().filter(|_| process.is_current()) else {
            return Poll::Ready(Err(bad_descriptor()));
        };
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let until = Instant::now() + time;
        loop {
            let polled = process.run(|| call.as_mut().poll(&mut Context::from_waker(&waker)));
            match until.checked_duration_since(Instant::now()) {
                Some(left) if polled.is_pending() => thread::park_timeout(left),
                _ => return polled,
            }
        }
    }
}

/// Runs work for which no caller waits.
pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let process = Process::current()?;
    process.run(|| drop(process.runtime.spawn(work)));
    Ok(())
}

/// Makes a call for an object that Python collects, which can report no error.
pub fn wait_in_drop(call: impl Future<Output = io::Result<()>>) {
    _ = Local::new(Box::pin(call)).map(|mut call| call.poll_for(DROPPED_WITHIN));
}

/// Polls the call without the interpreter's lock, and lets Python run its signal handlers in between.
fn poll_to_end<T: Send, F: Future<Output = io::Result<T>> + Send>(
    py: Python<'_>,
    call: &mut Local<Pin<Box<F>>>,
) -> PyResult<io::Result<T>> {
    loop {
        if let Poll::Ready(outcome) = py.detach(|| call.poll_for(SIGNALS_CHECKED_EVERY)) {
            return Ok(outcome);
        }
        py.check_signals()?;
    }
}

/// What becomes of a call when a signal handler raises an exception.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Interrupted {
    Ends,
    GoesOn,
}

/// Makes a call without the interpreter's lock. The outer error is that of a signal handler.
///
/// A call that takes long becomes a task. It may hold what a signal handler waits for, and must not
/// stand still while that runs.
pub fn run<T: Send + 'static>(
    py: Python<'_>,
    interrupted: Interrupted,
    call: impl Future<Output = io::Result<T>> + Send + 'static,
) -> PyResult<io::Result<T>> {
    let mut call = Local::new(Box::pin(call))?;
    if let Poll::Ready(outcome) = py.detach(|| call.poll_for(SIGNALS_CHECKED_EVERY)) {
        return Ok(outcome);
    }

    let process = call.process;
    let call = call.value.take().ok_or_else(bad_descriptor)?;
    let task = process.run(|| process.runtime.spawn(call));
    let abort = Local::new(task.abort_handle())?;
    let mut task = Local::new(Box::pin(async { task.await? }))?;

    let outcome = py.check_signals().and_then(|()| poll_to_end(py, &mut task));
    if outcome.is_err()
        && interrupted == Interrupted::Ends
        && let Ok(abort) = abort.get()
    {
        process.run(|| abort.abort());
        // No step of the call may begin after the program's next call.
        _ = py.detach(|| task.poll_for(DROPPED_WITHIN).is_ready());
    }
    outcome
}

/// [`run`] for a call that an exception cancels. An error of the call names the paths.
pub fn wait<T: Send + 'static>(
    py: Python<'_>,
    paths: &[&Path],
    call: impl Future<Output = io::Result<T>> + Send + 'static,
) -> PyResult<T> {
    run(py, Interrupted::Ends, call)?.map_err(|error| os_error(&error, paths))
}

/// [`wait`] for a call that borrows, and holds nothing that another call needs.
pub fn wait_in_place<T: Send>(
    py: Python<'_>,
    paths: &[&Path],
    call: impl Future<Output = io::Result<T>> + Send,
) -> PyResult<T> {
    poll_to_end(py, &mut Local::new(Box::pin(call))?)?.map_err(|error| os_error(&error, paths))
}
