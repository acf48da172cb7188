//! Why a call fails with EIO.
//!
//! The methods of the client return a bare [`Errno`], as the kernel takes one. So a [`Cause`] that
//! becomes an `Errno` stays with its task, and the code that answers the program logs it from there.

use mooseng_core::errno::Errno;
use mooseng_core::seam::{self, Mono, Mutex};
use std::cell::RefCell;
use std::fmt::Display;
use std::pin::Pin;
use std::time::Duration;

/// What a call has waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("a response from the masters")]
    Masters,
    #[error("the masters to renew the session")]
    Session,
    #[error("space in the write buffer")]
    DirtySpace,
    #[error("the file's write-back")]
    WriteBack,
    #[error("unsaved files to be rescued")]
    Rescue,
}

/// Why a call fails with EIO.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("timed out while waiting for {0}")]
    Timeout(Wait),
    #[error("the request to the masters failed: {0}")]
    Masters(String),
    #[error("the masters' response is missing the expected result")]
    UnexpectedAnswer,
    #[error("the client's session ended")]
    SessionEnded,
    #[error("an earlier operation timed out, so this one was not sent")]
    BehindTimeout,
    #[error("the client is shutting down")]
    Closed,
    #[error("too few chunkservers returned the data")]
    Unreadable,
    #[error("no chunkserver stored the data")]
    NotStored,
    #[error("the file kept changing during the operation")]
    KeptChanging,
    #[error("the file or directory no longer exists")]
    Gone,
    #[error("previously acknowledged changes were lost")]
    ChangesLost,
    #[error("the lock on the file was lost when the client's session ended")]
    LockLost,
    #[error("the file was opened by a mount process that later crashed")]
    HandleLost,
    #[error("the file's write-back was abandoned")]
    Abandoned,
    #[error("write-back failed: {0}")]
    WriteBack(Box<Cause>),
    /// The masters have sent the errno, or a takeover has carried it over.
    #[error("the cause is unknown")]
    Unknown,
}

tokio::task_local! {
    static LATEST: RefCell<Option<Cause>>;
}

impl From<Cause> for Errno {
    fn from(cause: Cause) -> Errno {
        let _ = LATEST.try_with(|latest| latest.replace(Some(cause)));
        Errno::EIO
    }
}

impl Cause {
    /// Takes the cause of the present task's latest EIO.
    pub fn take() -> Cause {
        LATEST.try_with(RefCell::take).ok().flatten().unwrap_or(Cause::Unknown)
    }

    /// Makes this the cause of an EIO that comes from another task.
    pub(crate) fn explains(self, errno: Errno) -> Errno {
        if errno == Errno::EIO { self.into() } else { errno }
    }
}

/// Runs calls of the client, in which [`Cause::take`] then works. Inside other such calls, it shares
/// their cause.
pub fn with_cause<F: Future + Unpin>(mut calls: F) -> impl Future<Output = F::Output> + Unpin {
    let mut latest = None;
    std::future::poll_fn(move |context| {
        if LATEST.try_with(|_| ()).is_ok() {
            return Pin::new(&mut calls).poll(context);
        }
        LATEST.sync_scope(RefCell::new(latest.take()), || {
            let polled = Pin::new(&mut calls).poll(context);
            latest = LATEST.with(RefCell::take);
            polled
        })
    })
}

/// An error with its cause, on its way to another task.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    errno: Errno,
    cause: Option<Cause>,
}

impl Failure {
    /// An error that the present task has just got.
    pub fn of(errno: Errno) -> Failure {
        Failure { errno, cause: (errno == Errno::EIO).then(Cause::take) }
    }
}

impl From<Failure> for Errno {
    fn from(failure: Failure) -> Errno {
        failure.cause.map_or(failure.errno, Errno::from)
    }
}

/// The log gets at most [`LINES_PER_PERIOD`] I/O errors in this time.
const PERIOD: Duration = Duration::from_secs(10);
const LINES_PER_PERIOD: u32 = 20;

/// Logs the I/O errors that programs get, at a limited rate.
#[derive(Default)]
pub struct ErrorLog(Mutex<Budget>);

#[derive(Default)]
struct Budget {
    since: Mono,
    lines: u32,
    suppressed: u64,
}

impl Budget {
    /// The number of errors since the last line; `None` if this one gets no line either.
    fn admit(&mut self, now: Mono) -> Option<u64> {
        if now.since(self.since) >= PERIOD {
            self.since = now;
            self.lines = 0;
        }
        if self.lines == LINES_PER_PERIOD {
            self.suppressed += 1;
            return None;
        }

        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

impl ErrorLog {
    /// Logs the present task's latest EIO. `file` is called only if the error gets a line.
    pub fn log<T: Display>(&self, operation: &str, file: impl FnOnce() -> T) {
        let cause = Cause::take();
        let admitted = self.0.lock().admit(seam::now());
        if let Some(suppressed) = admitted {
            tracing::warn!(
                operation,
                file = %file(),
                %cause,
                suppressed,
                "an operation failed with EIO"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_cause_outlives_waits_and_crosses_tasks() {
        let failing = async {
            let errno = Errno::from(Cause::Unreadable);
            tokio::task::yield_now().await;
            Failure::of(errno)
        };
        let failure = tokio::spawn(with_cause(Box::pin(failing))).await.unwrap();

        let receiving = async { (Errno::from(failure), Cause::take(), Cause::take()) };
        let received = with_cause(Box::pin(receiving)).await;
        assert_eq!(received, (Errno::EIO, Cause::Unreadable, Cause::Unknown));
    }

    #[test]
    fn the_log_counts_the_errors_that_it_leaves_out() {
        let mut budget = Budget::default();
        let start = Mono(0) + PERIOD;
        let lines = (0..100).filter_map(|_| budget.admit(start)).count();
        assert_eq!(lines, LINES_PER_PERIOD as usize);
        assert_eq!(budget.admit(start + PERIOD), Some(100 - u64::from(LINES_PER_PERIOD)));
    }
}
