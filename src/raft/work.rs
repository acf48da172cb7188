//! Long work on a node's disk. It runs to its end even if its caller is dropped, and a stopping
//! node waits for it.

use mooseng_core::seam;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Most jobs that run at once.
pub(super) const JOBS_MAX: u32 = 16;

/// Runs the jobs of one node; shared by its clones. Each running job holds a permit.
#[derive(Clone, Debug)]
pub struct DiskWork(Arc<Semaphore>);

impl Default for DiskWork {
    fn default() -> DiskWork {
        DiskWork(Arc::new(Semaphore::new(JOBS_MAX as usize)))
    }
}

impl DiskWork {
    /// Runs `work` where blocking is allowed. `None` if the node is stopping: then nothing was
    /// done.
    pub async fn run<T, F>(&self, work: F) -> Option<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let permit = self.0.clone().acquire_owned().await.ok()?;
        let work = move || {
            let done = work();
            // Here and not in the caller, which may be dropped before the work ends.
            drop(permit);
            done
        };
        Some(seam::blocking(work).await)
    }

    /// Waits for all running jobs and refuses further ones. Afterwards the node's directory can be
    /// opened again.
    pub async fn end(&self) {
        let all = self.0.acquire_many(JOBS_MAX).await;
        self.0.close();
        drop(all);
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Duration;

    #[tokio::test]
    async fn end_waits_for_work_whose_caller_was_dropped() {
        let work = DiskWork::default();
        let finished = Arc::new(AtomicBool::new(false));
        let works = work.clone();
        let finishes = finished.clone();
        let (begins, begun) = tokio::sync::oneshot::channel();
        let caller = seam::spawn(async move {
            works
                .run(move || {
                    let _ = begins.send(());
                    std::thread::sleep(Duration::from_millis(200));
                    finishes.store(true, Ordering::Relaxed);
                })
                .await
        });
        begun.await.expect("the work begins");
        caller.abort();
        assert!(caller.await.is_err(), "the caller is dropped before the work ends");
        work.end().await;
        assert!(finished.load(Ordering::Relaxed));
        assert_eq!(work.run(|| 1).await, None);
    }
}
