//! Names that the kernel has got from a predecessor which has not passed them on (invariant S13).
//!
//! Version 0.5.0 says only which files the kernel has got lately. Until their names have run out, any of
//! these files may be the source of a rename. Such a rename keeps its target's directory locked. So a
//! lookup may find the file if the mount gets that lock meanwhile.
//!
//! Otherwise the lookup finds a stand-in, but only when the names have run out. It may have waited for
//! another call's lock, and only revalidate a name. The kernel then looks that name up once more under the
//! lock, by when the doubt has ended. An earlier stand-in would reach calls that the kernel cannot repeat.

use super::{Frontend, KernelCache};
use futures_util::future::select;
use futures_util::{FutureExt, StreamExt, stream};
use mooseng_core::ids::InodeId;
use mooseng_core::seam::{Mono, Mutex, now};
use mooseng_core::{guard, shrunk};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Most directories whose locks are awaited at the same time. Each needs a thread.
const LOCKS_AT_ONCE: usize = 4;
/// How long a lookup waits for a directory's lock after the names have run out.
const HOLDER_WAIT: Duration = Duration::from_millis(100);
/// The same if an earlier lookup waits too. That one probably holds the lock, and so gets its stand-in
/// first: one for a revalidation would make the kernel drop a name that is right.
const NEIGHBOUR_WAIT: Duration = Duration::from_millis(700);

/// The files whose names the kernel may use although this process does not know them.
pub(super) struct UnknownNames {
    /// When the names have run out.
    until: Mono,
    doubts: watch::Sender<Doubts>,
    /// The lookups of one directory share a thread. The value is the number of the last wait for the lock.
    lock_waits: Mutex<BTreeMap<InodeId, Weak<tokio::sync::Mutex<u64>>>>,
    /// Number of such waits that have begun.
    waits_begun: AtomicU64,
    cache: Arc<dyn KernelCache>,
}

/// Both sets are empty once no rename can hold an unknown name.
struct Doubts {
    files: BTreeSet<InodeId>,
    /// The directories that have had a lookup before the names ran out. Each stays until its lock has
    /// changed hands after that time, because the kernel may look the target of a rename up again.
    dirs: BTreeSet<InodeId>,
}

impl UnknownNames {
    /// Must be called when a lookup in this directory arrives.
    pub fn note_lookup(&self, dir: InodeId) {
        // No waiter cares about a new directory.
        self.doubts.send_if_modified(|doubts| {
            if now() < self.until {
                doubts.dirs.insert(dir);
            }
            false
        });
    }

    /// Whether a rename into this directory may have this inode as its source.
    fn may_hold(&self, dir: InodeId, ino: InodeId) -> bool {
        let doubts = self.doubts.borrow();
        let is_pending = guard!(UNKNOWN_NAME_ENDS_ON_TIME, doubts.dirs.contains(&dir));
        doubts.files.contains(&ino) && (now() < self.until || is_pending)
    }

    /// Records that the lock of a directory has just been held by the mount, or by a call that has finished
    /// its lookups.
    fn note_lock(&self, dir: InodeId) {
        if self.until <= now() {
            self.doubts.send_if_modified(|doubts| doubts.dirs.remove(&dir));
        }
    }

    /// Returns when the mount has had the lock of a directory, so no lookup that still waits holds it.
    async fn pass_lock(&self, dir: InodeId) {
        let begun_before = self.waits_begun.load(SeqCst);
        let shared = {
            let mut waits = self.lock_waits.lock();
            let shared = waits.get(&dir).and_then(Weak::upgrade).unwrap_or_default();
            waits.insert(dir, Arc::downgrade(&shared));
            shared
        };

        // A wait that was under way may have had the lock before this lookup's call took it.
        let mut last_wait = shared.lock().await;
        if *last_wait <= begun_before {
            let number = self.waits_begun.fetch_add(1, SeqCst) + 1;
            self.cache.drop_names(dir, Vec::new()).await;
            *last_wait = number;
            self.note_lock(dir);
        }
    }

    /// How long a new lookup in this directory waits for the lock.
    pub fn patience(&self, dir: InodeId) -> Duration {
        let left = self.time_left();
        let is_awaited = self.lock_waits.lock().get(&dir).is_some_and(|it| it.strong_count() > 0);
        left + if is_awaited && !left.is_zero() { NEIGHBOUR_WAIT } else { HOLDER_WAIT }
    }

    fn time_left(&self) -> Duration {
        now().until(self.until)
    }

    /// Ends all doubts as soon as that is possible.
    async fn resolve(&self) {
        sleep(self.time_left()).await;
        let dirs = self.doubts.borrow().dirs.clone();
        stream::iter(dirs)
            .for_each_concurrent(shrunk!(LOCKS_AT_ONCE), |dir| self.pass_lock(dir))
            .await;
        self.doubts.send_modify(|doubts| doubts.files.clear());
        self.lock_waits.lock().clear();
    }

    /// Returns when no rename can hold an unknown name.
    pub async fn await_end(&self) {
        _ = self.doubts.subscribe().wait_for(|doubts| doubts.files.is_empty()).await;
    }

    /// The same, but waits at most `lock_wait` after the names have run out.
    pub async fn await_end_within(&self, lock_wait: Duration) {
        _ = timeout(self.time_left() + lock_wait, self.await_end()).await;
    }
}

impl Frontend {
    /// Records that the kernel may use unknown names of these files for this long. Must be called before
    /// the first request.
    pub(super) fn expect_unknown_names(&self, files: BTreeSet<InodeId>, names_last: Duration) {
        if !guard!(UNKNOWN_NAME_IS_SOURCE, !files.is_empty()) {
            return;
        }

        let unknown = self.unknown_names.get_or_init(|| {
            Arc::new(UnknownNames {
                until: now() + names_last,
                doubts: watch::Sender::new(Doubts { files, dirs: BTreeSet::new() }),
                lock_waits: Mutex::default(),
                waits_begun: AtomicU64::new(0),
                cache: self.cache.clone(),
            })
        });
        let unknown = unknown.clone();
        self.client.runtime.spawn(async move { unknown.resolve().await });
    }

    /// Whether a rename into this directory may hold an unknown name of this inode.
    pub(super) fn may_hold_unknown_name(&self, dir: InodeId, ino: InodeId) -> bool {
        self.unknown_names.get().is_some_and(|unknown| unknown.may_hold(dir, ino))
    }

    /// Records a request for which the kernel has locked these directories exclusively. Without this, each
    /// call that is queued for such a lock would wait for the mount's turn in vain.
    pub(super) fn note_locks(&self, dirs: &[InodeId]) {
        if let Some(unknown) = self.unknown_names.get()
            && guard!(WAITS_FOR_UNKNOWN_NAMES_ADD_UP, true)
        {
            dirs.iter().for_each(|dir| unknown.note_lock(*dir));
        }
    }

    /// Returns when it is certain that a waiting lookup in this directory is not part of a rename with an
    /// unknown source.
    pub(super) async fn rule_out_unknown_source(&self, dir: InodeId) {
        let Some(unknown) = self.unknown_names.get().cloned() else { return };
        if !guard!(UNSEEN_RENAME_FINDS_SOURCE, true) {
            return;
        }

        let mut doubts = unknown.doubts.subscribe();
        let has_ended = doubts.wait_for(|doubts| !doubts.dirs.contains(&dir)).map(drop);
        // The lookup may stop waiting, and the lock then still ends the doubt about its directory.
        let passed = self.client.runtime.spawn(async move { unknown.pass_lock(dir).await });
        select(pin!(has_ended), passed).await;
    }
}
