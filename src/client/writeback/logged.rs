//! A short write that a program waits for goes into the masters' log as inline pieces: one durable
//! step instead of two. The client moves these pieces into a chunk afterwards (invariant A12).

use super::WriteBack;
use super::commit::{commit_op, inline_extents};
use crate::cache::inode::Inode;
use crate::cache::uncommitted::Flight;
use mooseng_core::errno::Errno;
use mooseng_core::pb::CommitOp;
use mooseng_core::posix::effects::without_privileges;
use mooseng_core::posix::rewrites::LOGGED_FACTOR;
use mooseng_core::posix::{Feature, clip};
use mooseng_core::{mark, seam, shrunk};
use std::sync::Arc;
use std::time::Duration;

/// A logged flight has at most so many inline pieces' bytes: 32 KiB in production.
const PIECES_MAX: usize = 8;
/// A mount's logged bytes are at most this part of those that may be dirty, because they stay
/// inline if it dies.
const DIRTY_DIVISOR: usize = 4;
/// For this time after a refusal the file's writes go into chunks.
const PAUSE: Duration = Duration::from_secs(1);

impl WriteBack {
    /// Most logged bytes of one file.
    pub(super) fn logged_bytes_max(&self) -> u64 {
        self.limits.inline_total_bytes_max as u64 * LOGGED_FACTOR
    }

    /// Commits the flight through the log. `false` if the caller must store it otherwise.
    pub(super) async fn commit_logged(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
    ) -> Result<bool, Errno> {
        if !self.suits_log(inode, flight) || !self.has_room_in_log(inode, flight.bytes as u64) {
            return Ok(false);
        }
        self.wait_for_turn(inode, flight).await?;
        let runs = inline_extents(&flight.pieces);
        let most = self.limits.inline_bytes_max;
        let pieces = runs.iter().flat_map(|run| {
            let starts = (run.file_off..run.file_off + run.len).step_by(most);
            starts.map(move |from| clip(run, from, from + most as u64))
        });
        let commit = CommitOp { logged: true, ..commit_op(inode, pieces.collect()) };
        let outcome = self.commit(inode, flight, commit, true).await;
        let mut untidy = self.untidy.lock();
        let now = seam::now();
        if let Err(errno @ (Errno::EFBIG | Errno::E2BIG | Errno::EBUSY | Errno::EOPNOTSUPP)) =
            outcome
        {
            mark!("logged write refused");
            let work = untidy.of(inode, now);
            work.paused_until = now + PAUSE;
            if errno == Errno::EFBIG {
                // Mounts that have died may have left their pieces in the file.
                work.scatter(self.merged_from(), 0..u64::MAX);
            }
            return Ok(false);
        }
        // A commit whose outcome is unknown may have left its pieces too.
        untidy.logged_bytes += flight.bytes as u64;
        let work = untidy.of(inode, now);
        work.logged.extend(runs.iter().map(|run| run.file_off..run.file_off + run.len));
        work.logged_bytes += flight.bytes as u64;
        if work.logged_bytes >= self.logged_bytes_max() / 4 {
            self.begin_move(work);
        }
        drop(untidy);
        mark!("write logged");
        self.note_short_runs(inode, flight);
        outcome.map(|()| true)
    }

    /// Small files and short lines at the end of a file stay inline without this, and no rewrite
    /// may change a file with privileges. Behind another flight, this one would wait for the
    /// chunkservers anyway.
    fn suits_log(&self, inode: &Inode, flight: &Flight) -> bool {
        let piece = self.limits.inline_bytes_max;
        if !(1..=piece * shrunk!(PIECES_MAX)).contains(&flight.bytes)
            || !self.session.masters_have(Feature::Rewrites)
        {
            return false;
        }
        let mut state = inode.lock();
        let Some(attr) = state.attr else { return false };
        let overwrites = flight.pieces.keys().next().is_some_and(|first| *first < attr.size);
        let uncommitted = &state.file().uncommitted;
        uncommitted.is_wanted()
            && uncommitted.flights().len() == 1
            && attr.size > self.limits.inline_total_bytes_max as u64
            && (overwrites || flight.bytes >= piece)
            && without_privileges(attr.mode) == attr.mode
            && self.classes.is_anywhere(attr.class)
    }

    fn has_room_in_log(&self, inode: &Inode, bytes: u64) -> bool {
        let untidy = self.untidy.lock();
        let file_has_room = untidy.files.get(&inode.id).map_or(untidy.has_room(), |work| {
            work.paused_until <= seam::now() && work.logged_bytes + bytes <= self.logged_bytes_max()
        });
        let most = self.limits.dirty_bytes_max / DIRTY_DIVISOR;
        file_has_room && untidy.logged_bytes + bytes <= most as u64
    }
}
