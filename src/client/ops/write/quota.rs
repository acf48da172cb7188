//! Refuses a write for which a quota has no room, so that write(2) fails and not only close(2)
//! (invariant Q5). The commit remains the last check.

use crate::Client;
use crate::cache::allowances::Payer;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::parts::{Part, plan};
use crate::handles::OpenFile;
use futures_util::future::join_all;
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::InodeId;
use mooseng_core::{guard, seam};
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

/// Whether a close has promised uncommitted bytes of the file. A quota refuses a commit as a whole,
/// so later bytes must not join these (invariant Q2).
fn has_promise(state: &mut InodeState) -> bool {
    guard!(WRITE_JOINS_PROMISED_BYTES, state.file().uncommitted.promised() > 0)
}

fn volume_of(inode: &Inode) -> Option<u64> {
    inode.lock().attr.map(|attr| attr.volume)
}

impl Client {
    pub(crate) fn payer(&self, inode: &Inode) -> Payer {
        let attr = inode.lock().attr.unwrap_or_default();
        self.session.leases.current().allowances.payer(&attr)
    }

    /// Whether a change of attributes must wait for the file's commits and for the masters, because
    /// of its owner (invariant Q6). The new group may lack the room, and promised bytes draw on the
    /// old owner's allowance.
    pub(crate) fn moves_quota(&self, inode: &Inode, set: &crate::SetAttr) -> bool {
        let Some(old) = set.uid.or(set.gid).and_then(|_| self.payer(inode).owner()) else {
            return false;
        };
        match set.uid.is_some_and(|uid| uid != old.uid) {
            true => guard!(CHOWN_OVERTAKES_PROMISED_BYTES, inode.lock().is_dirty()),
            false => set.gid.is_some_and(|gid| gid != old.gid),
        }
    }

    /// Whether the write fits the room that this mount has lately heard of. Takes its bytes from
    /// that.
    pub(super) fn fits_quota(&self, open: &OpenFile, span: Span) -> bool {
        let lease = self.session.leases.current();
        if !guard!(WRITE_IGNORES_QUOTA, lease.allowances.are_needed()) || !open.writable() {
            return true;
        }
        let mut state = open.inode.lock();
        let Some(attr) = state.attr else { return true };
        let (_, most) = growth(&mut state, span);
        // The first part of a record holds the file's bytes back until the rest has come.
        most == 0
            || (!has_promise(&mut state)
                && lease.allowances.take_room(lease.allowances.payer(&attr), most))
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
            // The file's descriptors report an error.
            let _ = self.writeback.commit_all(&open.inode).await;
            if self.fits_quota(open, span) {
                return Ok(());
            }
        }
        let payer = self.payer(&open.inode);
        let asked = tokio::time::timeout(self.limits.server_suspect, self.hear_room(payer));
        if !matches!(asked.await, Ok(Ok(_))) {
            self.note_room(payer, u64::MAX);
        }
        if self.fits_quota(open, span) {
            return Ok(());
        }
        let Ok((added, room)) = self.measure(&open.inode, payer, span).await else {
            return Ok(());
        };
        refuse_if(added > room, Errno::EDQUOT)?;
        self.session.leases.current().allowances.take_room(payer, added);
        Ok(())
    }

    /// What the write adds, and what the quota has left, after all that this mount has written and
    /// removed.
    async fn measure(
        &self,
        inode: &Arc<Inode>,
        payer: Payer,
        span: Span,
    ) -> Result<(u64, u64), Errno> {
        // The descriptors of each file report its errors.
        join_all(self.dirty_in(payer.volume).iter().map(|dirty| self.writeback.commit_all(dirty)))
            .await;
        self.session.return_allowance(payer).await;
        let room = self.hear_room(payer).await?;
        if let Some(off) = span.0 {
            self.loader.load_extents(inode, off, Duration::ZERO).await?;
        }
        Ok((growth(&mut inode.lock(), span).0, room))
    }

    /// Asks the masters how many bytes the payer's quotas have left.
    async fn hear_room(&self, payer: Payer) -> Result<u64, Errno> {
        let bytes = |inode: &Arc<Inode>| inode.lock().file().uncommitted.dirty_bytes() as u64;
        let uncommitted = self.dirty_in(payer.volume).iter().map(bytes).sum();
        let room = self
            .statfs_for(InodeId(payer.volume), payer.owner())
            .await?
            .quota_bytes
            .unwrap_or(u64::MAX);
        self.note_room(payer, room.saturating_sub(uncommitted));
        Ok(room)
    }

    fn note_room(&self, payer: Payer, bytes: u64) {
        let until = seam::now() + self.limits.attr_ttl;
        self.session.leases.current().allowances.note_room(payer, bytes, until);
    }

    fn dirty_in(&self, volume: u64) -> Vec<Arc<Inode>> {
        let mut all = self.cache.dirty.all();
        all.retain(|inode| volume_of(inode) == Some(volume));
        all
    }
}
