//! Stores unsaved files in a directory that only their owner can enter (invariant B9). A rescue uses
//! only ordinary operations of the present session, so it needs the rights of the export.

mod places;
mod reports;
mod storing;

pub(crate) use reports::Reports;

use crate::cache::unsaved::{Haul, UnsavedFile};
use crate::cause::{Cause, Wait};
use crate::writeback::closed::GIVEN_UP_AFTER;
use crate::{Client, uncharged};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::UnsavedFate;
use mooseng_core::{mark, shrunk};
use places::{Path, Paths};
use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The end of a session adds to the haul in several steps, which take much less than this.
const GATHERED_FOR: Duration = Duration::from_millis(500);
/// Pause after a failed rescue, and between checks whether a rescue directory has been removed.
const RETRIED_AFTER: Duration = Duration::from_secs(5);
/// So many files are rescued at once.
const FILES_AT_ONCE: usize = 8;

/// A file that waits for its rescue.
struct Job {
    /// Counts the unsaved files of the mount.
    number: u64,
    file: UnsavedFile,
    path: Path,
    /// Those that the masters lack.
    xattrs: Vec<(Bytes, Bytes)>,
    /// The session after the loss, which names the directory of the rescue.
    session: u64,
}

/// Rescues unsaved files until the client is closed.
pub(crate) async fn run(client: Weak<Client>) {
    let Some(owner) = client.upgrade() else { return };
    let cache = owner.cache.clone();
    // A predecessor may have left rescue directories.
    let mut is_idle = !owner.rescues.has_directories();
    drop(owner);

    let mut jobs = Vec::new();
    loop {
        if is_idle {
            cache.unsaved.added.notified().await;
        } else {
            _ = tokio::time::timeout(RETRIED_AFTER, cache.unsaved.added.notified()).await;
        }
        tokio::time::sleep(GATHERED_FOR).await;

        let Some(client) = client.upgrade() else { return };
        jobs = uncharged(Box::pin(client.rescue_round(jobs))).await;
        is_idle = jobs.is_empty() && !client.rescues.has_directories();
    }
}

impl Client {
    /// Tries these jobs and the new ones. Returns those that must be tried again.
    async fn rescue_round(&self, mut jobs: Vec<Job>) -> Vec<Job> {
        // Paths and the directory's name need the next session, or its refusal.
        while self.session.is_over(self.session.current().nth) && !self.session.is_denied() {
            tokio::time::sleep(self.limits.retry_pause_max).await;
        }
        jobs.extend(self.jobs_of(self.cache.unsaved.take()).await);

        let attempts = stream::iter(jobs).map(|job| self.attempt_rescue(job));
        let left: Vec<_> = attempts.buffered(shrunk!(FILES_AT_ONCE, 1)).collect().await;
        self.forget_cleared_rescues().await;
        left.into_iter().flatten().collect()
    }

    async fn jobs_of(&self, haul: Haul) -> Vec<Job> {
        let Haul { files, dirs, mut xattrs, names, mut attributes, .. } = haul;
        attributes.retain(|id, _| !files.contains_key(id) && !dirs.contains_key(id));
        let session = self.session.current().id.get();
        let mut paths = Paths::new(self, dirs);
        let mut jobs = Vec::new();
        for (id, file) in files {
            let path = paths.of_file(id, file.name.clone()).await;
            let xattrs = xattrs.remove(&id).unwrap_or_default();
            let number = self.rescues.add(&path, file.cause, UnsavedFate::Waiting);
            jobs.push(Job { number, file, path, xattrs, session });
        }

        let names = names.into_iter().map(|(name, cause)| (InodeId(0), (Some(name), cause)));
        let mut undone = Vec::new();
        for (id, (name, cause)) in names.chain(attributes) {
            undone.push((paths.of_file(id, name).await, cause));
        }
        // The rescue of a file makes its directories again.
        let kept: BTreeSet<_> = jobs
            .iter()
            .flat_map(|job| (1..job.path.0.len()).map(|len| &job.path.0[..len]))
            .collect();
        for (path, cause) in undone.iter().filter(|(path, _)| !kept.contains(&path.0[..])) {
            tracing::error!(%path, %cause, "lost the last change to this entry or its attributes");
            self.rescues.add(path, *cause, UnsavedFate::Undone);
        }
        jobs
    }

    /// Returns the job if it must be tried again.
    async fn attempt_rescue(&self, job: Job) -> Option<Job> {
        let Job { number, ref file, ref path, .. } = job;
        let (bytes, cause) = (file.bytes(), file.cause);
        let is_denied = self.session.is_denied();
        let outcome = match is_denied {
            true => Err(Errno::EACCES),
            false => self.store_rescued(&job).await,
        };
        // A lack of permissions is not final: an administrator can make the rescue directory.
        let is_final = |errno| {
            let is_refused = is_denied || matches!(errno, Errno::EROFS | Errno::EOPNOTSUPP);
            is_refused && !*self.masters.restoring.lock()
        };

        match outcome {
            Ok(storing::Rescued { dir, file: rescued, is_partial }) => {
                mark!("file rescued");
                tracing::warn!(
                    %path,
                    %rescued,
                    is_partial,
                    %cause,
                    "a file could not be saved at its own path and was moved to the rescue \
                     directory"
                );
                self.rescues.rescued(number, dir, is_partial);
            }
            Err(errno) if is_final(errno) => {
                mark!("rescue refused");
                tracing::error!(
                    %path,
                    bytes,
                    %cause,
                    %errno,
                    "written data was lost because this client is not allowed to rescue it"
                );
                self.cache.dirty.lost.fetch_add(bytes as u64, Ordering::Relaxed);
                self.rescues.lost(number);
            }
            Err(errno) => {
                if self.rescues.is_first_failure(number) {
                    tracing::error!(%path, bytes, %cause, %errno, "cannot rescue a file yet; its data stays in memory");
                }
                return Some(job);
            }
        }
        self.cache.unsaved.settle(file);
        self.cache.dirty.room.notify_waiters();
        None
    }

    /// Ends the warnings about the rescue directories that a user has removed.
    async fn forget_cleared_rescues(&self) {
        for dir in self.rescues.directories() {
            if self.find_path(&dir).await == Err(Errno::ENOENT) {
                self.rescues.forget(&dir);
            }
        }
    }

    /// Waits until all unsaved files are rescued or given up. EIO if that takes too long.
    pub(crate) async fn await_rescues(&self) -> Result<(), Errno> {
        let unsaved = &self.cache.unsaved;
        let settled = async {
            loop {
                let settled = unsaved.settled.notified();
                if unsaved.waiting().is_empty() {
                    return;
                }
                settled.await;
            }
        };
        tokio::time::timeout(GIVEN_UP_AFTER, settled)
            .await
            .map_err(|_| Cause::Timeout(Wait::Rescue).into())
    }
}
