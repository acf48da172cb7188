//! Refuses a write for which a quota has no room, so that write(2) fails and not only close(2) (rule Q5). The commit
//! remains the last check.

use crate::client::Client;
use crate::client::cache::inode::{Inode, InodeState};
use crate::client::cache::parts::{Part, plan};
use crate::client::handles::OpenFile;
use crate::errno::{Errno, refuse_if};
use crate::ids::InodeId;
use crate::seam;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Where a write puts how many bytes. An append has no offset.
pub(super) type Span = (Option<u64>, u64);

/// The bytes that a write adds to the file: for certain, and at most.
fn growth(state: &mut InodeState, (off, len): Span) -> (u64, u64) {
    let Some(off) = off else { return (len, len) };
    let beyond = len - state.size().saturating_sub(off).min(len);
    let is_dense = state.attr.is_some_and(|attr| attr.allocated >= state.size());
    if beyond == len || is_dense {
        return (beyond, beyond);
    }
    plan(state, off, len).iter().fold((beyond, beyond), |(least, most), part| match part {
        Part::Zeros(hole) => (least + hole, len.min(most + hole)),
        Part::Unknown(_) => (least, len),
        Part::Memory(_) | Part::Chunk(..) => (least, most),
    })
}

/// Whether a close has promised uncommitted bytes of the file. A quota refuses a commit as a whole, so later bytes must not
/// join these (rule Q2).
fn has_promise(state: &mut InodeState) -> bool {
    crate::guard!(WRITE_JOINS_PROMISED_BYTES, state.file().uncommitted.promised() > 0)
}

fn volume_of(inode: &Inode) -> Option<u64> {
    inode.lock().attr.map(|attr| attr.volume)
}

impl Client {
    /// Whether the write fits the room that this mount has lately heard of. Takes its bytes from that.
    pub(super) fn fits_quota(&self, open: &OpenFile, span: Span) -> bool {
        let lease = self.session.leases.current();
        if !crate::guard!(WRITE_IGNORES_QUOTA, lease.allowances.are_needed()) || !open.writable() {
            return true;
        }
        let mut state = open.inode.lock();
        let Some(attr) = state.attr else { return true };
        let (_, most) = growth(&mut state, span);
        // The first part of a record holds the file's bytes back until the rest has come.
        most == 0
            || (!has_promise(&mut state) && lease.allowances.take_room(attr.volume, most))
            || state.file().uncommitted.is_unfinished()
    }

    /// EDQUOT if the write does not fit. If the masters do not answer, it is left to the commit.
    pub(super) async fn vet_quota(&self, open: &OpenFile, span: Span) -> Result<(), Errno> {
        // The queries would make the future of every write larger.
        if self.fits_quota(open, span) {
            Ok(())
        } else {
            Box::pin(self.ask_quota(open, span)).await
        }
    }

    async fn ask_quota(&self, open: &OpenFile, span: Span) -> Result<(), Errno> {
        if has_promise(&mut open.inode.lock()) {
            crate::mark!("write waits for promised bytes");
            // The file's descriptors report an error.
            let _ = self.writeback.commit_all(&open.inode).await;
            if self.fits_quota(open, span) {
                return Ok(());
            }
        }
        let volume = volume_of(&open.inode).unwrap_or_default();
        let asked = tokio::time::timeout(self.limits.server_suspect, self.hear_room(volume));
        if !matches!(asked.await, Ok(Ok(_))) {
            self.note_room(volume, u64::MAX);
        }
        if self.fits_quota(open, span) {
            return Ok(());
        }
        let Ok((added, room)) = self.measure(&open.inode, volume, span).await else {
            return Ok(());
        };
        refuse_if(added > room, Errno::EDQUOT)?;
        self.session.leases.current().allowances.take_room(volume, added);
        Ok(())
    }

    /// What the write adds, and what the quota has left, after all that this mount has written and removed.
    async fn measure(
        &self,
        inode: &Arc<Inode>,
        volume: u64,
        span: Span,
    ) -> Result<(u64, u64), Errno> {
        // The descriptors of each file report its errors.
        join_all(self.dirty_in(volume).iter().map(|dirty| self.writeback.commit_all(dirty))).await;
        self.session.return_allowance(volume).await;
        let room = self.hear_room(volume).await?;
        if let Some(off) = span.0 {
            self.loader.load_extents(inode, off, Duration::ZERO).await?;
        }
        Ok((growth(&mut inode.lock(), span).0, room))
    }

    /// Asks the masters how many bytes the volume's quotas have left.
    async fn hear_room(&self, volume: u64) -> Result<u64, Errno> {
        let bytes = |inode: &Arc<Inode>| inode.lock().file().uncommitted.dirty_bytes() as u64;
        let uncommitted = self.dirty_in(volume).iter().map(bytes).sum();
        let room = self.statfs_of(InodeId(volume)).await?.quota_bytes.unwrap_or(u64::MAX);
        self.note_room(volume, room.saturating_sub(uncommitted));
        Ok(room)
    }

    fn note_room(&self, volume: u64, bytes: u64) {
        let until = seam::now() + self.limits.attr_ttl;
        self.session.leases.current().allowances.note_room(volume, bytes, until);
    }

    fn dirty_in(&self, volume: u64) -> Vec<Arc<Inode>> {
        let mut all = self.cache.dirty.all();
        all.retain(|inode| volume_of(inode) == Some(volume));
        all
    }
}
