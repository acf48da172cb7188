//! Writing: bytes go into the file's dirty map, and are written back in the background. The dirty
//! bytes of all files together are bounded.

mod quota;

use super::read::is_fresh;
use crate::Client;
use crate::cache::inode::Inode;
use crate::cache::uncommitted::Placing;
use crate::cause::{Cause, Wait};
use crate::handles::OpenFile;
use crate::handles::reported_errors::Reporter;
use crate::masters::meter::Actor;
use crate::masters::throttle::Use;
use crate::types::{Handle, Manner};
use bytes::Bytes;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::limits::FILE_BYTES_MAX;
use mooseng_core::posix::effects::without_privileges;
use mooseng_core::{guard, mark, seam};
use std::sync::Arc;

/// Bytes to write. Borrowed ones must be copied; long owned ones are kept without a copy.
enum Data<'a> {
    Borrowed(&'a [u8]),
    Owned(Bytes),
}

impl Data<'_> {
    fn len(&self) -> usize {
        match self {
            Data::Borrowed(data) => data.len(),
            Data::Owned(data) => data.len(),
        }
    }
}

/// What the dirty map has done with a write.
enum Buffered {
    Taken,
    /// A write that finds its place in this way must wait; see [`Client::make_way`].
    Refused(Placing),
}

/// How a part of a write is done.
#[derive(Clone, Copy)]
pub(crate) struct How {
    pub manner: Manner,
    /// The next write may have the rest of this append's record.
    pub unfinished: bool,
    /// The kernel writes back pages of a mapping.
    pub is_write_back: bool,
}

impl How {
    fn of(manner: Manner) -> How {
        How { manner, unfinished: false, is_write_back: false }
    }
}

impl Client {
    /// Writes into the dirty map, after waiting for room there. `O_APPEND` handles ignore `off`.
    /// Returns the length of `data`.
    pub async fn write(&self, handle: Handle, off: u64, data: Bytes) -> Result<usize, Errno> {
        let manner = self.handles.get(handle)?.manner();
        self.write_with(handle, off, data, manner).await
    }

    /// [`Client::write`], but done as `manner` says, whatever flags the handle was opened with.
    pub async fn write_with(
        &self,
        handle: Handle,
        off: u64,
        data: Bytes,
        manner: Manner,
    ) -> Result<usize, Errno> {
        self.write_part(handle, off, data, How::of(manner)).await
    }

    /// [`Client::write_with`] for a request of the kernel.
    pub(crate) async fn write_part(
        &self,
        handle: Handle,
        off: u64,
        data: Bytes,
        How { manner, unfinished, is_write_back }: How,
    ) -> Result<usize, Errno> {
        let open = self.handles.get(handle)?;
        let mut _turn = None;
        if self.obeys_limit(&open, is_write_back) {
            self.masters.throttle.pay(Use::Write, data.len() as u64).await;
            let asks_masters = manner.synchronous || (manner.appends && !knows_size(&open.inode));
            if guard!(SYNCED_WRITE_SKIPS_LIMIT, asks_masters) {
                _turn = Some(self.turn().await);
            }
        } else {
            self.masters.throttle.charge(Use::Write, data.len() as u64);
        }
        if self.waits_for_session(&open.inode) {
            self.session.for_writing().await?;
        }
        if manner.appends {
            self.refresh_size(&open.inode).await?;
        }
        self.vet_quota(&open, ((!manner.appends).then_some(off), data.len() as u64)).await?;
        self.wait_for_room(&open, data.len()).await?;
        let how = (manner, unfinished.then_some(handle));
        let mut bar = None;
        while let Buffered::Refused(placing) =
            self.buffer(&open, off, Data::Owned(data.clone()), how)?
        {
            drop(bar);
            bar = self.make_way(&open, placing).await?;
        }
        drop(bar);
        if manner.synchronous {
            // This also marks a write-back error as reported, so that a later fsync does not repeat
            // it.
            self.store(&open, Reporter::SyncOrWrite).await?;
        }
        Ok(data.len())
    }

    /// The former name of [`Client::write_with`].
    #[deprecated = "renamed to `write_with`"]
    pub async fn write_so(
        &self,
        handle: Handle,
        off: u64,
        data: Bytes,
        manner: Manner,
    ) -> Result<usize, Errno> {
        self.write_with(handle, off, data, manner).await
    }

    /// [`Client::write_with`] if it can be done without waiting. Otherwise writes nothing and
    /// returns `None`.
    pub fn write_buffered(
        &self,
        handle: Handle,
        off: u64,
        data: &[u8],
        manner: Manner,
    ) -> Option<Result<usize, Errno>> {
        self.write_part_buffered(handle, off, data, How::of(manner))
    }

    /// [`Client::write_part`] if it can be done without waiting. Otherwise writes nothing and
    /// returns `None`.
    pub(crate) fn write_part_buffered(
        &self,
        handle: Handle,
        off: u64,
        data: &[u8],
        How { manner, unfinished, is_write_back }: How,
    ) -> Option<Result<usize, Errno>> {
        let open = match self.handles.get(handle) {
            Ok(open) => open,
            Err(errno) => return Some(Err(errno)),
        };
        let must_wait = manner.synchronous
            || (!self.masters.throttle.affords(Use::Write, data.len() as u64)
                && self.obeys_limit(&open, is_write_back))
            || self.waits_for_session(&open.inode)
            || !self.gets_room(data.len())
            || (manner.appends && !knows_size(&open.inode))
            || !self.fits_quota(&open, ((!manner.appends).then_some(off), data.len() as u64));
        if must_wait {
            return None;
        }
        match self.buffer(&open, off, Data::Borrowed(data), (manner, unfinished.then_some(handle)))
        {
            Ok(Buffered::Taken) => {
                self.masters.throttle.charge(Use::Write, data.len() as u64);
                Some(Ok(data.len()))
            }
            Ok(Buffered::Refused(_)) => None,
            Err(errno) => Some(Err(errno)),
        }
    }

    /// Whether a write waits for the volume's limit. Other mounts may wait for the pages of a mapping,
    /// and for the rest of a record (invariant Q7).
    fn obeys_limit(&self, open: &OpenFile, is_write_back: bool) -> bool {
        self.masters.throttle.is_limited()
            && !is_write_back
            && !open.inode.lock().file().uncommitted.is_unfinished()
    }

    /// Whether a write must first learn if the session lives. A file with uncommitted bytes is
    /// bound to its session already: if that is over, its descriptors report the loss in any case.
    fn waits_for_session(&self, inode: &Inode) -> bool {
        self.session.is_in_doubt() && !inode.lock().is_dirty()
    }

    /// Asks the masters for the file's size unless the cached one is still valid. An append needs
    /// the size for its offset, or if it floats, for the size that stat shows.
    pub(super) async fn refresh_size(&self, inode: &Arc<Inode>) -> Result<(), Errno> {
        if guard!(APPEND_USES_CACHED_SIZE, !knows_size(inode)) {
            self.loader.getattr_fresh(inode.id).await?;
        }
        Ok(())
    }

    /// Whether `len` bytes more may be dirty. If nothing is dirty, a write may exceed the limit,
    /// because it would otherwise wait for ever.
    fn has_room(&self, len: usize) -> bool {
        let bytes = self.cache.dirty.bytes();
        bytes == 0 || bytes + len + self.cache.unsaved.bytes() <= self.writers.dirty_bytes_max()
    }

    /// Whether there is room, and no other write waits for it.
    fn gets_room(&self, len: usize) -> bool {
        self.has_room(len) && self.cache.dirty.line.try_lock().is_ok()
    }

    /// Waits until `len` bytes more may be dirty. If a write-back of the file fails, this fails
    /// with the same error, once for each open file description: the bytes stay dirty after the
    /// failure, so waiting may not help.
    async fn wait_for_room(&self, open: &OpenFile, len: usize) -> Result<(), Errno> {
        // The first part of a record waits for this one, and holds the file's dirty bytes back.
        if self.gets_room(len) || open.inode.lock().file().uncommitted.is_unfinished() {
            return Ok(());
        }
        mark!("writer waited for room");
        let began = seam::now();
        let waiting = async {
            let mut line = std::pin::pin!(self.cache.dirty.line.lock());
            let mut turn = None;
            loop {
                let room = self.cache.dirty.room.notified();
                if turn.is_some() && self.has_room(len) {
                    return Ok(());
                }
                open.failure(&open.inode.lock(), Reporter::SyncOrWrite)?;
                // Dirty bytes of other files take all the room, and the cluster has no space for
                // them.
                refuse_if(self.writers.refused_since(began), Errno::ENOSPC)?;
                self.writeback.advance_all();
                tokio::select! {
                    biased;
                    first = &mut line, if turn.is_none() => turn = Some(first),
                    () = room => {}
                }
            }
        };
        let deadline = self.limits.operation_deadline;
        self.masters
            .pool
            .clock()
            .timeout(deadline, waiting)
            .await
            .unwrap_or_else(|| Err(Cause::Timeout(Wait::DirtySpace).into()))
    }

    /// Puts data into the inode's dirty map, and starts a flight if there are enough dirty bytes.
    /// `unfinished` is the open file if the rest of a record may follow.
    fn buffer(
        &self,
        open: &OpenFile,
        off: u64,
        data: Data,
        (manner, unfinished): (Manner, Option<Handle>),
    ) -> Result<Buffered, Errno> {
        refuse_if(!open.writable(), Errno::EBADF)?;
        let len = data.len();
        if len == 0 {
            return Ok(Buffered::Taken);
        }
        let enough = {
            let mut state = open.inode.lock();
            if guard!(LOST_FILE_TAKES_WRITES, state.file().opens.is_file_lost()) {
                return Err(Cause::ChangesLost.into());
            }
            // Refused bytes are dropped, so a writer above its quota would never wait for room and
            // learn of the error there.
            if state.file().failures.after(0) == Some(Errno::EDQUOT) {
                open.failure(&state, Reporter::SyncOrWrite)?;
            }
            let uncommitted = &state.file().uncommitted;
            let continued = uncommitted.placing().filter(|_| uncommitted.is_unfinished());
            let (off, placing) = if manner.appends {
                (state.size(), continued.unwrap_or_else(|| self.placing_of_append(&state)))
            } else {
                (off, Placing::Fixed)
            };
            if !state.file().uncommitted.takes(placing) {
                return Ok(Buffered::Refused(placing));
            }
            refuse_if(off.saturating_add(len as u64) > FILE_BYTES_MAX, Errno::EFBIG)?;
            let now = seam::now();
            state.end_own_cut();
            state.modified(self.masters.clock.now_ns());
            let change = state.attr.map_or(0, |attr| attr.change);
            let file = state.file();
            let before = file.uncommitted.dirty().bytes();
            if !file.is_dirty() {
                file.uncommitted.begin_in(self.session.writing());
                file.based_on = change;
            }
            open.check_lock(|| file.uncommitted.session())?;
            file.written_by(Actor::current().or(open.opener));
            let off = file.uncommitted.make_place(placing, (off, len as u64), unfinished);
            match data {
                Data::Borrowed(data) => file.uncommitted.write(off, data, now),
                Data::Owned(data) => file.uncommitted.insert(off, data, now),
            }
            let after = file.uncommitted.dirty().bytes();
            self.cache.dirty.changed(before, after);
            drop(state);
            self.cache.dirty.add(&open.inode);
            after >= self.limits.flush_bytes || continued.is_some()
        };
        self.count_bytes(open, Use::Write, len);
        if enough || self.cache.dirty.bytes() > self.writers.dirty_bytes_max() / 2 {
            self.writeback.advance(&open.inode);
        }
        Ok(Buffered::Taken)
    }

    /// Makes the next commit of the inode clear setuid and setgid. Must be called before a process
    /// without CAP_FSETID writes through this handle. Does not wait. Returns the inode if the write
    /// will change the mode that stat shows.
    pub fn kill_priv(&self, handle: Handle) -> Option<InodeId> {
        let open = self.handles.get(handle).ok()?;
        let mut state = open.inode.lock();
        // Before the flag is set: if the file has uncommitted bytes, the flag already changes the
        // mode that is shown.
        let shown = state.view();
        state.file().privileges.clear_at_commit();
        let mode = shown?.mode;
        (without_privileges(mode) != mode).then_some(open.inode.id)
    }

    /// fsync(2): the data is durable on its chunkservers, and its extents and the file's size are
    /// committed by Raft. `datasync` makes no difference, because one commit carries both. So is
    /// everything that was answered early.
    pub async fn fsync(&self, handle: Handle, _datasync: bool) -> Result<(), Errno> {
        let open = self.handles.get(handle)?;
        open.check_lock(|| self.session.writing())?;
        self.finish_record(&open.inode, None);
        let stored = self.store(&open, Reporter::SyncOrWrite).await;
        self.session.settled().await;
        stored
    }

    /// Commits everything written to the inode, and waits until the masters have applied all that
    /// was answered early. If both has failed, the error of the first is returned, and the other
    /// loss counts as reported too.
    pub(super) async fn store(&self, open: &OpenFile, by: Reporter) -> Result<(), Errno> {
        if by == Reporter::SyncOrWrite {
            open.inode.lock().file().is_synced = true;
            self.cache.syncs.add(open.inode.id);
        }
        let committed = self.commit_through(open, by).await;
        let applied = self.session.early_applied().await;
        // The loss is taken under this lock, so that an fsync beside a close finds it in one of the
        // two places.
        let mut reports = open.reports.lock();
        let is_lost = self.cache.losses.report(open.inode.id, &mut open.owes_since.lock());
        let kept = reports.changes(is_lost, by);
        committed.and(kept).and(applied)
    }

    /// Commits everything written to the inode. If a write-back has failed and this open file
    /// description has not reported that yet, returns its error. Otherwise returns the outcome of
    /// the commit, which may be a timeout before any write-back has failed.
    pub(super) async fn commit_through(&self, open: &OpenFile, by: Reporter) -> Result<(), Errno> {
        let committed = self.writeback.commit_all(&open.inode).await;
        let mut state = open.inode.lock();
        open.failure(&state, by)?;
        // This sync has succeeded and has no failure to report. So the application has dealt with
        // an earlier loss, and a later rename need not fail, unless only the close of another copy
        // of the descriptor has reported the loss.
        if committed.is_ok()
            && let Some(file) = &mut state.file
            && !open.reports.lock().owes_write_back(file)
        {
            file.failures.take_lost();
        }
        committed
    }
}

/// Whether the cached size is valid: it has not expired, or this mount has dirty bytes in the file.
/// In the second case another mount may have made the file longer, but then appends float, or under
/// older rules are not coordinated anyway.
fn knows_size(inode: &Inode) -> bool {
    let dirty = inode.lock().is_dirty();
    dirty || is_fresh(inode)
}
