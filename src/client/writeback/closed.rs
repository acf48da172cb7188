//! Write-back that no program waits for: of closed files, and of files whose rename waits in the
//! stream (invariant B5). The client keeps trying to commit such data, unless other mounts wait for it.

use super::{Mount, WriteBack};
use crate::cache::inode::Inode;
use crate::cache::uncommitted::Fate;
use crate::cache::unsaved::Loss;
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::seam;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// For so long an unmount, or another mount that wants a lease, waits for a failing write-back.
pub const GIVEN_UP_AFTER: Duration = Duration::from_secs(60);

/// How long the client batches closed files, so that the chunkservers store many with one append
/// and one sync.
const FILES_GATHERED_FOR: Duration = Duration::from_millis(10);

/// While a rename waits for data, the client checks at this interval whether to give the data up.
const LOOKED_AT_EVERY: Duration = Duration::from_secs(2);

impl WriteBack {
    /// Starts the flights of a file that no program waits for. A short delay batches them with
    /// those of other files.
    pub fn advance_soon(&self, inode: &Arc<Inode>) {
        let mut gathered = self.gathered.lock();
        let is_first = gathered.is_empty();
        gathered.push(inode.clone());
        drop(gathered);
        if !is_first {
            return;
        }
        let mount = self.mount.clone();
        let session = self.session.clone();
        self.runtime.spawn(async move {
            // An operation that a program waits for may be queued behind a rename that needs this
            // data.
            session.pause_unless_hurried(FILES_GATHERED_FOR).await;
            let Some(mount) = mount.upgrade() else { return };
            let writeback = mount.write_back();
            let files = std::mem::take(&mut *writeback.gathered.lock());
            files.iter().for_each(|file| writeback.advance(file));
        });
    }

    /// Begins to write the file back for the rename at this place. Must be called without locks.
    pub fn write_back_for(&self, file: &Arc<Inode>, place: u64) {
        self.advance_soon(file);
        self.runtime.spawn(follow(self.mount.clone(), file.clone(), place));
    }

    /// Writes all dirty bytes back before the client shuts down. After a failure the client retries
    /// for up to a minute if close(2) has already returned for some of these bytes. Returns the
    /// last error.
    pub async fn commit_at_end(&self) -> Result<(), Errno> {
        let mut backoff = Backoff::constant(self.limits.retry_pause_max).within(GIVEN_UP_AFTER);
        loop {
            let committed = self.commit_everything().await;
            let promised = self.cache.dirty.all().iter().any(|inode| was_closed_early(inode));
            if committed.is_ok() || !promised || !backoff.wait().await {
                return committed;
            }
        }
    }

    /// Sets the file's uncommitted bytes aside for a rescue. Its open file descriptions report `errno`.
    pub fn give_up(&self, inode: &Arc<Inode>, errno: Errno) {
        self.cache.give_up(&mut inode.lock(), Loss::NotWritten(errno));
        self.cache.dirty.remove(inode);
        inode.changed.notify_waiters();
    }
}

/// Whether close(2) has returned before everything was committed. Then the client must not give up
/// after the first failure, even if another mount wants the file by now.
pub fn was_closed_early(inode: &Inode) -> bool {
    inode.lock().file.as_ref().is_some_and(|file| file.uncommitted.was_closed_early())
}

/// Unblocks the rename at this place when the data is committed. If the data is lost, drops the
/// rename.
async fn follow(mount: Weak<dyn Mount>, file: Arc<Inode>, place: u64) {
    let mut held_up_since = seam::now();
    loop {
        let fate = file.wait_until(|state| state.file().uncommitted.fate_of_data(place));
        let fate = tokio::time::timeout(LOOKED_AT_EVERY, fate).await;
        let Some(mount) = mount.upgrade() else { return };
        let writeback = mount.write_back();
        let session = writeback.session.clone();
        let now = seam::now();
        match fate {
            Ok(Fate::Committed) => return session.data_committed(place),
            Ok(Fate::Lost) => {
                drop(mount);
                return session.data_lost(place).await;
            }
            // The stream is busy, or an earlier rename holds it up.
            Err(_) if !session.is_held_up_at(place) => held_up_since = now,
            Err(_) if now.since(held_up_since) < GIVEN_UP_AFTER => {}
            // The blocked stream cannot give a lease back, and the masters would end the session.
            Err(_) if session.leases.any_wanted() => writeback.give_up(&file, Errno::EIO),
            Err(_) => {}
        }
    }
}
