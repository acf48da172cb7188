//! Storing and committing a flight of floating bytes. One commit has all of them, and the masters
//! put them at the end of the file (invariant K1). A second such commit would append them twice, so
//! the client sends it only after the masters have refused the first one (invariant K2).
//!
//! Short flights become inline pieces. A flight that goes into a chunk takes the file's inline
//! pieces with it, those of other mounts too. So a log that several mounts sync line by line still
//! gets few extents (invariant A4).

use super::WriteBack;
use super::commit::{RUNS_WITH_INLINE_MAX, chunk_extent, commit_op, epochs_of, inline_extents};
use crate::cache::dirty_map::runs;
use crate::cache::extents::Source;
use crate::cache::inode::{Inode, InodeState};
use crate::cache::uncommitted::Flight;
use crate::cause::{Cause, Wait};
use crate::chunks::writers::Placed;
use crate::session::Operation;
use bytes::Bytes;
use mooseng_core::errno::Errno;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::{CommitOp, Extent, OpResult};
use mooseng_core::posix::clip;
use mooseng_core::seam::Mono;
use mooseng_core::{fault, mark};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Inline pieces of a file that go into a chunk together with a flight.
#[derive(Default)]
struct Moved {
    /// The pieces by their offsets.
    pieces: BTreeMap<u64, Bytes>,
    /// The client has looked for pieces up to this offset.
    end: u64,
    /// The file's change counter when it had these pieces.
    change: u64,
}

impl Moved {
    /// The inline pieces from `from` on, as far as the cached extents reach, in at most `runs_max`
    /// runs.
    fn cached(state: &mut InodeState, from: u64, runs_max: usize) -> Moved {
        let size = state.placed_size();
        let extents = &state.file().extents;
        let mut moved = Moved { end: from, change: extents.change, ..Moved::default() };
        let mut runs = 0;
        let mut is_in_run = false;
        for (at, len, source) in extents.lookup(from, size.saturating_sub(from)) {
            let Some(source) = source else { break };
            let is_inline = matches!(source, Source::Inline(_));
            runs += usize::from(is_inline && !is_in_run);
            if runs > runs_max {
                break;
            }
            if let Source::Inline(data) = source {
                moved.pieces.insert(at, data);
            }
            moved.end = at + len;
            is_in_run = is_inline;
        }
        moved
    }

    fn bytes(&self) -> usize {
        self.pieces.values().map(Bytes::len).sum()
    }
}

impl WriteBack {
    /// Stores a floating flight and commits it. No append to a chunk begins after `until`.
    pub(super) async fn store_appends(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
        (urgent, until): (bool, Mono),
    ) -> Result<(), Errno> {
        let moved = if self.is_short(inode, flight) {
            self.wait_for_turn(inode, flight).await?;
            let Some(moved) = self.append_inline(inode, flight).await? else { return Ok(()) };
            moved
        } else {
            self.inline_tail(&mut inode.lock(), flight)
        };
        let mut pieces = moved.pieces.clone();
        pieces.extend(lined_up(flight, moved.end));
        loop {
            let placed = self.place_durably(inode, &pieces, runs(&pieces), (urgent, until)).await?;
            let commit = append_op(inode, &placed, &moved);
            let outcome = self.commit_appends(inode, flight, commit, until).await;
            let is_refused = outcome == Err(Errno::ECANCELED);
            for part in &placed {
                if is_refused {
                    self.writers.lost(&part.chunk, &[]);
                }
                self.writers.release(part);
            }
            if !is_refused {
                return outcome;
            }
            mark!("appends refused, sent elsewhere");
        }
    }

    /// Whether the flight should become an inline piece. In a longer file whole blocks go into a
    /// chunk: they need no padding there, and neighbours share an extent.
    fn is_short(&self, inode: &Inode, flight: &Flight) -> bool {
        let is_small_file = || inode.lock().size() <= self.limits.inline_total_bytes_max as u64;
        flight.bytes <= self.limits.inline_bytes_max
            && (!flight.bytes.is_multiple_of(BLOCK_BYTES) || is_small_file())
    }

    /// Commits the flight as an inline piece, and returns `None`. If the file has no room for more
    /// inline bytes, returns the pieces that must go into a chunk to make room.
    async fn append_inline(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
    ) -> Result<Option<Moved>, Errno> {
        let total = self.limits.inline_total_bytes_max;
        let mut tail = Moved::default();
        // If the end of the file has few inline bytes, another mount may just have moved them.
        for _ in 0..2 {
            if inode.lock().file().extents.inline_bytes() as usize + flight.bytes <= total {
                let commit = commit_op(inode, inline_extents(&lined_up(flight, 0)));
                match self.commit(inode, flight, CommitOp { append: true, ..commit }, true).await {
                    Err(Errno::EFBIG | Errno::E2BIG) => {
                        mark!("inline append refused");
                    }
                    outcome => return outcome.map(|()| None),
                }
            } else {
                tail = self.inline_tail(&mut inode.lock(), flight);
            }
            if tail.bytes() * 2 < total {
                let from = self.tail_of(&inode.lock());
                self.loader.load_extents(inode, from, Duration::ZERO).await?;
                tail = self.inline_tail(&mut inode.lock(), flight);
            }
            if tail.bytes() * 2 >= total {
                return Ok(Some(tail));
            }
        }
        let swept = self.sweep(inode).await?;
        Ok(Some(if swept.bytes() > tail.bytes() { swept } else { tail }))
    }

    /// From where on the client looks for inline pieces at the end of a file.
    fn tail_of(&self, state: &InodeState) -> u64 {
        state.placed_size().saturating_sub(self.inline_window())
    }

    /// The cached inline pieces at the end of the file. Only the oldest flight moves them.
    fn inline_tail(&self, state: &mut InodeState, flight: &Flight) -> Moved {
        let first = state.file().uncommitted.flights().front().map(|first| first.number);
        if first != Some(flight.number) {
            return Moved::default();
        }
        let from = self.tail_of(state);
        Moved::cached(state, from, self.moved_runs_max())
    }

    /// The inline pieces among the next extents of the file. Long appends of other mounts leave
    /// such pieces behind, which would take the room of new ones for ever.
    async fn sweep(&self, inode: &Arc<Inode>) -> Result<Moved, Errno> {
        mark!("file searched for inline pieces");
        let from = *inode.lock().file().uncommitted.swept_to();
        self.loader.load_extents(inode, from, Duration::ZERO).await?;
        let mut state = inode.lock();
        let moved = Moved::cached(&mut state, from, self.moved_runs_max());
        let next = if moved.end < state.placed_size() { moved.end } else { 0 };
        *state.file().uncommitted.swept_to() = next;
        Ok(moved)
    }

    /// Most runs of inline pieces that one commit moves. It must not replace too many extents
    /// (invariant A9).
    fn moved_runs_max(&self) -> usize {
        RUNS_WITH_INLINE_MAX.min(self.limits.purge_extents as usize * 4)
    }

    /// Commits durable floating bytes when it is their turn.
    async fn commit_appends(
        &self,
        inode: &Inode,
        flight: &Flight,
        mut commit: CommitOp,
        until: Mono,
    ) -> Result<(), Errno> {
        if fault!("client: commit late") {
            tokio::time::sleep(self.limits.retry_pause * 2).await;
        }
        let mut backoff = self.limits.backoff();
        loop {
            self.wait_for_turn(inode, flight).await?;
            match self.commit(inode, flight, commit.clone(), true).await {
                Err(Errno::E2BIG) if !commit.moved.is_empty() => commit.moved.clear(),
                // Behind the end of the file lie extents that a truncation has left to the purge.
                // Two halves would tear a record, so the commit waits for the purge.
                Err(Errno::E2BIG) if self.masters.pool.clock().now() < until => {
                    mark!("append waited for a purge");
                    backoff.wait().await;
                }
                Err(Errno::E2BIG) => return Err(Cause::Timeout(Wait::Masters).into()),
                outcome => return outcome,
            }
        }
    }

    /// Waits for the result of a floating flight's commit for as long as the client has the flight
    /// (invariant K2). After each deadline the callers that wait for the bytes get an error, as
    /// after a failed write-back.
    pub(super) async fn await_append(
        &self,
        inode: &Inode,
        flight: &Flight,
        commit: Operation,
    ) -> Result<OpResult, Errno> {
        let is_given_up = |state: &mut InodeState| {
            let flights = state.file().uncommitted.flights();
            flights.iter().all(|other| other.number != flight.number).then_some(())
        };
        let mut ended = std::pin::pin!(async {
            tokio::select! {
                biased;
                // A commit that waits for a recall must not come back into the stream behind later
                // appends.
                () = inode.wait_until(is_given_up) => Err(Cause::Abandoned.into()),
                result = self.session.clone().carry_out(commit) => result.map_err(Errno::from),
            }
        });
        let deadline = self.limits.operation_deadline;
        loop {
            if let Some(result) = self.masters.pool.clock().timeout(deadline, &mut ended).await {
                return result.and_then(|result| Errno::check(result.errno).map(|()| result));
            }
            mark!("append outlived its deadline");
            tracing::warn!(
                inode = %inode.id,
                "appended data is still waiting for the masters; fsync will report the error"
            );
            self.cache.failed(inode.lock().file(), Cause::Timeout(Wait::Masters).into());
            inode.changed.notify_waiters();
            self.cache.dirty.room.notify_waiters();
        }
    }
}

/// The bytes of a floating flight, one after the other from the offset `from` on.
fn lined_up(flight: &Flight, from: u64) -> BTreeMap<u64, Bytes> {
    let mut end = from;
    let at_end = |data: &Bytes| {
        end += data.len() as u64;
        (end - data.len() as u64, data.clone())
    };
    flight.pieces.values().map(at_end).collect()
}

/// The commit of placements that hold moved pieces up to `moved.end`, and floating bytes from there
/// on.
fn append_op(inode: &Inode, placed: &[Placed], moved: &Moved) -> CommitOp {
    let mut all: Vec<Extent> = placed.iter().map(chunk_extent).collect();
    all.sort_by_key(|extent| extent.file_off);
    let end = moved.end;
    let before = all.iter().filter(|extent| extent.file_off < end);
    let behind = all.iter().filter(|extent| extent.file_off + extent.len > end);
    let appended = behind.map(|extent| clip(extent, end, u64::MAX));
    let appended = appended.map(|extent| Extent { file_off: extent.file_off - end, ..extent });
    CommitOp {
        append: true,
        moved: before.map(|extent| clip(extent, 0, end)).collect(),
        if_change: (!moved.pieces.is_empty()).then_some(moved.change),
        epochs: epochs_of(placed),
        ..commit_op(inode, appended.collect())
    }
}
