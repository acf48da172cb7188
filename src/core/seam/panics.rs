//! Panics. A panic in a request fails that request, and a daemon goes on. Any other panic would
//! leave the daemon without one of its tasks, so the daemon either ends (see [`is_contained`]) or
//! starts the task again ([`keep_running`]).
//!
//! In a simulation only an `InjectedPanic` is caught. Every other panic fails the run.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Pause before a task that has panicked starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The message of a panic that was caught.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Panic(String);

/// The payload of a panic that a simulation causes on purpose, with `resume_unwind`.
#[cfg(feature = "sim")]
pub struct InjectedPanic;

/// For a panic hook: whether the running code is inside of [`catch_panic`].
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `work`, and returns its panic as an error. The caller must not rely on any state that
/// `work` has left half changed.
#[inline]
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let before = IS_CONTAINED.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    IS_CONTAINED.set(before);
    done.map_err(caught)
}

#[cold]
fn caught(payload: Box<dyn std::any::Any + Send>) -> Panic {
    #[cfg(feature = "sim")]
    if !payload.is::<InjectedPanic>() {
        std::panic::resume_unwind(payload);
    }
    let text = payload.downcast_ref::<String>().map(String::as_str);
    Panic(text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned())
}

/// [`catch_panic`] for a future.
pub async fn contain<F: Future>(future: F) -> Result<F::Output, Panic> {
    let mut future = pin!(future);
    poll_fn(|cx| match catch_panic(|| future.as_mut().poll(cx)) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// Runs the task that `start` makes, and a new one after each panic. This is for clients, which
/// would lose unwritten data if they ended.
pub async fn keep_running<F>(name: &'static str, mut start: impl FnMut() -> F)
where
    F: Future<Output = ()>,
{
    while let Err(panic) = contain(start()).await {
        tracing::error!(task = name, %panic, "a background task panicked; restarting it");
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[test]
    fn only_the_inside_of_a_catch_is_contained() {
        let panic = catch_panic(|| assert!(!is_contained(), "inside")).unwrap_err();
        assert_eq!(panic.to_string(), "inside");
        assert!(!is_contained());
    }

    #[tokio::test]
    async fn a_task_that_panics_starts_again() {
        let starts = Cell::new(0);
        keep_running("test", || async {
            tokio::task::yield_now().await;
            assert!(starts.replace(starts.get() + 1) > 0, "the first start panics");
        })
        .await;
        assert_eq!(starts.get(), 2);
    }
}
