//! Removes what a request leaves when it is dropped between two steps: empty directories, and the
//! parts of an upload that has ended. No object changes by that, so it may outlive the request.

use super::{Bucket, Result, in_time};
use mooseng_client::commit_window;
use mooseng_core::mark;
use mooseng_core::seam::{self, Mono};
use tokio::sync::mpsc;

/// Most dropped requests that wait to be tidied up. Further ones leave what a dead gateway would.
const UNTIDY_MAX: usize = 4096;

/// What a request may leave.
pub(super) enum Remains {
    /// The directories of this key.
    Dirs(String),
    /// The parts of the upload with this id.
    Parts(String),
}

/// Takes remains with their bucket, and the time from which they can be removed.
pub(super) type Queue = mpsc::Sender<(Bucket, Remains, Mono)>;

/// Starts the task that removes remains. It ends with the last clone of the queue.
pub(super) fn start() -> Queue {
    let (queue, mut waiting): (Queue, _) = mpsc::channel(UNTIDY_MAX);
    seam::spawn(async move {
        while let Some((bucket, remains, due)) = waiting.recv().await {
            tokio::time::sleep(seam::now().until(due)).await;
            mark!("remains of a dropped request removed");
            if let Err(error) = in_time(bucket.remove_remains(remains)).await {
                tracing::debug!(%error, "the remains of a dropped request stay");
            }
        }
    });
    queue
}

/// Queues the remains when it is dropped, unless they were taken out.
struct Guard<'a>(&'a Bucket, Option<Remains>);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let Some(remains) = self.1.take() else { return };
        // The request's last step may still be on its way for so long.
        let due = seam::now() + commit_window();
        let _ = self.0.store.untidy.try_send((self.0.clone(), remains, due));
    }
}

impl Bucket {
    /// Runs steps, and removes their remains if they are dropped before their end.
    pub(super) async fn tidily<T>(&self, remains: Remains, steps: impl Future<Output = T>) -> T {
        let mut guard = Guard(self, Some(remains));
        let outcome = steps.await;
        guard.1 = None;
        outcome
    }

    async fn remove_remains(&self, remains: Remains) -> Result<()> {
        match remains {
            Remains::Dirs(key) => self.prune(&key, &self.find(&key).await?.dirs, false).await,
            Remains::Parts(id) if self.find_upload(&id).await?.is_none() => {
                self.remove_upload(&id).await?
            }
            Remains::Parts(_) => {}
        }
        Ok(())
    }
}
