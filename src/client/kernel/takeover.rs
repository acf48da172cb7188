//! Hands a mount to another process while programs use it (rules J).
//!
//! First the mount sheds what a successor could not continue, and goes on serving: leases, dirty
//! bytes, and its promises to the kernel. Then it pauses the kernel's requests, and waits for those
//! under way. One of these may need a request that the pause holds back, so a pause that does not
//! end soon is given up and tried again.

use super::files::TRIED_EVERY;
use super::{CachedNames, Frontend};
use crate::cache::shares::{Revoke, Revoked};
use mooseng_core::backoff::Backoff;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, Attr, Handover, KernelRecord};
use mooseng_core::{guard, mark, seam};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Longest time for a takeover, with all its pauses.
const HANDED_WITHIN: Duration = Duration::from_secs(60);
/// Longest wait for files that the mount has to rescue. A rescue that takes longer lacks room.
const RESCUED_WITHIN: Duration = Duration::from_secs(10);
/// The longest time of the first pause, and of later ones.
const PAUSES: [Duration; 2] = [Duration::from_millis(400), Duration::from_millis(800)];
/// Shortest time between two pauses.
const REST: Duration = Duration::from_millis(10);
/// Each process of a mount has so many handles.
const HANDLES_MAX: u64 = 1 << 44;

/// The way by which the kernel's requests reach a [`Frontend`].
pub trait Requests: Sync {
    /// Leaves new requests in the kernel from now on, or ends that.
    fn set_paused(&self, is_paused: bool);
    /// The number of requests without an answer; `None` until the pause holds.
    fn under_way(&self) -> Option<usize>;
    /// Whether a successor gets the requests that this process leaves without an answer.
    fn are_resent(&self) -> bool;
}

/// The requests that wait for a lock. During a pause they leave the masters' queue.
#[derive(Default)]
pub(super) struct Waiters {
    stopped: watch::Sender<bool>,
    /// Has a receiver for each request that has left the queue.
    standing_by: watch::Sender<()>,
}

impl Waiters {
    pub async fn are_stopped(&self) {
        let _ = self.stopped.subscribe().wait_for(|is| *is).await;
    }

    /// Returns if the pause is given up.
    pub async fn stand_by(&self) {
        mark!("wait for a lock meets a takeover");
        let _counted = self.standing_by.subscribe();
        let _ = self.stopped.subscribe().wait_for(|is| !*is).await;
    }
}

/// Lets the mount go on as before when it is dropped.
struct Attempt<'a>(&'a Frontend, &'a dyn Requests);

impl Attempt<'_> {
    fn set_paused(&self, is_paused: bool) {
        self.0.waiters.stopped.send_replace(is_paused && self.1.are_resent());
        self.1.set_paused(is_paused);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.set_paused(false);
        self.0.client.session.leases.is_leaving.store(false, SeqCst);
    }
}

impl Frontend {
    /// Stops the mount for the successor that has joined the session with this nonce. The requests
    /// stay paused. After an error, which is a line for the user, the mount goes on.
    pub async fn hand_over(
        &self,
        nonce: u64,
        requests: &dyn Requests,
    ) -> Result<Handover, &'static str> {
        let attempt = Attempt(self, requests);
        // The takeover waits for all requests under way.
        let _lift = self.client.masters.throttle.lift();
        self.client.session.leases.is_leaving.store(true, SeqCst);
        let pauses = async {
            if let Some(unknown) = self.unknown_names.get()
                && guard!(SECOND_TAKEOVER_LOSES_UNKNOWN_NAMES, true)
            {
                unknown.await_end().await;
            }

            let mut longest = PAUSES[0];
            while self.client.session.nonce() == nonce {
                self.shed().await;
                self.await_rescues().await?;
                let began = seam::now();
                attempt.set_paused(true);
                tokio::select! {
                    biased;
                    () = self.files.expects_request() => {}
                    done = timeout(longest, self.in_pause(nonce, requests)) => {
                        if let Ok(Some(all)) = done {
                            return Ok(all);
                        }
                    }
                }
                mark!("pause of a takeover given up");
                attempt.set_paused(false);
                sleep(REST + seam::now().since(began) * 3).await;
                longest = PAUSES[1];
            }
            Err("the mount lost its session during the takeover")
        };
        let busy = "the mount could not be paused within a minute: the cluster is slow or full, or \
            a process is waiting for a lock on a kernel older than 6.9";
        let all = timeout(HANDED_WITHIN, Box::pin(pauses)).await.unwrap_or(Err(busy))?;
        std::mem::forget(attempt);
        Ok(all)
    }

    async fn shed(&self) {
        let mut backoff = Backoff::constant(REST);
        loop {
            self.client.unload().await;
            if guard!(PROMISES_OUTLIVE_THEIR_MOUNT, !self.revoker.is_clear()) {
                futures_util::future::join_all(self.revoker.clone().revoke(Revoked::All)).await;
            } else if !self.client.session.leases.any() {
                return;
            }
            backoff.wait().await;
        }
    }

    /// Unsaved files exist only in this process, so no pause could end while one of them waits.
    async fn await_rescues(&self) -> Result<(), &'static str> {
        let rescued = timeout(RESCUED_WITHIN, self.client.await_rescues()).await;
        if guard!(TAKEOVER_PAUSES_BESIDE_RESCUE, rescued.is_err()) {
            return Err(
                "the mount holds unsaved files that it cannot rescue yet: see its log for the \
                 reason",
            );
        }
        Ok(())
    }

    /// `None` if a system call is half done, of which a successor would not know.
    async fn in_pause(&self, nonce: u64, requests: &dyn Requests) -> Option<Handover> {
        let client = &self.client;
        loop {
            if client
                .cache
                .dirty
                .all()
                .iter()
                .any(|it| it.lock().file().uncommitted.is_unfinished())
            {
                return None;
            } else if requests.under_way() == Some(self.waiters.standing_by.receiver_count()) {
                if self.callers.is_repeating() {
                    return None;
                }
                client.wind_up().await;
                let _no_notice = client.cache.shares.passing_on.lock();
                let is_changing = |ino| self.files.is(ino, |file| file.is_changing());
                if !client.handles.inodes().iter().any(|inode| is_changing(inode.id))
                    && !self.drops_old_name()
                    && let Some(all) = client.hand_over(nonce)
                {
                    return Some(self.with_own_state(all));
                }
            }
            sleep(TRIED_EVERY).await;
        }
    }

    fn with_own_state(&self, of_client: Handover) -> Handover {
        let (dirs, next_dir) = self.directories.all();
        dirs.values().for_each(|it| self.client.pass_on_loss(it.inode(), *it.owes_since.lock()));
        let dirs = dirs.into_iter().map(|(handle, dir)| pb::HandedDir {
            handle,
            caches: self.listings.lists(dir.inode(), handle),
            ..dir.handed()
        });
        Handover {
            dirs: dirs.collect(),
            next_dir,
            losses: self.client.cache.losses.unreported(),
            records: self.view.hand_over(&self.pruning(), |ino| self.files.present(ino)),
            has_names: true,
            real_dirs: self
                .claims
                .real
                .lock()
                .iter()
                .map(|(old, real)| (old.get(), real.get()))
                .collect(),
            layers: self.claims.layers.lock().iter().map(|dir| dir.get()).collect(),
            ..of_client
        }
    }

    /// Goes on with the mount of a predecessor, for which the client has connected. Must be called
    /// before the first request.
    pub fn take_over(&self, from: &Handover) {
        self.take_in(from);
        self.go_on(from);
    }

    /// The first part of [`Frontend::take_over`], which changes only this process's memory.
    pub fn take_in(&self, from: &Handover) {
        let names_last = self.client.limits.name_use_max();
        from.records.iter().for_each(|record| self.view.take_over(record, names_last));
        if !from.has_names {
            self.take_in_without_names(&from.records, names_last);
        }
        for dir in &from.dirs {
            self.directories.go_on_at(dir.handle);
            self.directories.open(self.client.taken_dir(dir));
            self.view.open_directory(InodeId(dir.inode));
            dir.caches.then(|| self.listings.open_listing(InodeId(dir.inode), dir.handle));
        }
        self.directories.go_on_at(from.next_dir);
        self.claims
            .real
            .lock()
            .extend(from.real_dirs.iter().map(|(old, real)| (InodeId(*old), InodeId(*real))));
        self.claims.layers.lock().extend(from.layers.iter().copied().map(InodeId));
    }

    /// The rest of it. The client uses the session and acknowledges notices from now on.
    pub fn go_on(&self, from: &Handover) {
        self.client.take_over(from);
    }

    /// Version 0.5.0 passes on the name of each directory, but none of a file.
    fn take_in_without_names(&self, records: &[KernelRecord], names_last: Duration) {
        let mut files = BTreeSet::new();
        for record in records {
            if record.parent == 0 {
                files.insert(InodeId(record.inode));
            } else if guard!(SUCCESSOR_FORGETS_DIRECTORY_NAME, true) {
                let attr = Attr { inode: record.inode, ..Attr::default() };
                self.view.times(&attr, (InodeId(record.parent), &record.name), names_last);
            }
        }

        files.remove(&self.client.root());
        self.expect_unknown_names(files, names_last);
    }

    /// Goes on with a mount of which so many processes have crashed. Their open files get EIO
    /// (invariant J3).
    pub fn follow_crashes(&self, crashes: u32, names: CachedNames) {
        let client = &self.client;
        if crashes > 0 {
            client.cache.syncs.add_unknown();
            self.earlier_renames.expect(names, client.limits.name_use_max());
        }
        let last = u64::from(crashes).wrapping_mul(HANDLES_MAX);
        let lost = Handover { last_file: last, last_lost_file: last, ..Handover::default() };
        client.handles.take_over(
            client.session.current().nth,
            &lost,
            &client.cache.table,
            seam::now(),
        );
        self.directories.go_on_at(last);
    }
}
