//! Storing and committing a flight. Small content is committed as inline pieces. All other bytes go
//! into chunks first, and a commit makes them part of the file when every server of these chunks
//! has made them durable.

use super::WriteBack;
use crate::cache::dirty_map::{Run, runs};
use crate::cache::inode::{Inode, InodeState};
use crate::cache::uncommitted::Flight;
use crate::cause::{Cause, Wait};
use crate::chunks::writers::Placed;
use crate::session::Operation;
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_chunks::encode::{Rope, partial_layout};
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::pb::extent::Source;
use mooseng_core::pb::{ChunkEpoch, ChunkRange, CommitOp, Extent, op};
use mooseng_core::posix::clip;
use mooseng_core::seam::Mono;
use mooseng_core::{fault, guard, mark, maybe, shrunk};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Most extents in one commit.
const COMMIT_EXTENTS_MAX: usize = 512;
/// If a flight has more runs than this, the inline pieces before it stay in the metadata. With them
/// it must fit into one commit, although a run may become several extents: the first commit of
/// several would change the file, and the others would fail (invariant A4).
pub(super) const RUNS_WITH_INLINE_MAX: usize = COMMIT_EXTENTS_MAX / 4;
/// How far before the end of a growing file the client looks for inline pieces, as a multiple of
/// the inline bytes that a file may have. It is more than 1, because holes and chunk extents may
/// lie between the pieces.
const INLINE_WINDOW: u64 = 4;

impl WriteBack {
    /// Stores a flight's bytes in the metadata or in chunks, and commits them. If the flight is
    /// `urgent`, its last append also syncs the chunk, which saves a round trip.
    pub async fn store_and_commit(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
        urgent: bool,
    ) -> Result<(), Errno> {
        let until = self.masters.pool.clock().now() + self.limits.operation_deadline;
        if flight.floats {
            return self.store_appends(inode, flight, (urgent, until)).await;
        }
        if urgent && self.commit_logged(inode, flight).await? {
            return Ok(());
        }
        if self.fits_inline(inode, flight).await {
            self.wait_for_turn(inode, flight).await?;
            let commit = commit_op(inode, inline_extents(&flight.pieces));
            let longest = commit.extents.iter().map(|extent| extent.len).max().unwrap_or(0);
            match self.commit(inode, flight, commit, true).await {
                // The file has more inline bytes than this client knows of. So the flight goes into
                // a chunk.
                Err(Errno::EFBIG | Errno::E2BIG) => {
                    mark!("inline flush refused");
                    inode.lock().file().inline_full = true;
                }
                Ok(()) => {
                    self.inline_accepted.fetch_max(longest, Ordering::Relaxed);
                    return Ok(());
                }
                failed => return failed,
            }
        }
        // The masters may have to be asked for the inline pieces before the flight, but not after
        // the deadline.
        if self.masters.pool.clock().now() < until
            && let Some((longer, change)) = self.with_inline_pieces(inode, flight).await
        {
            match self.store_in_chunks(inode, &longer, Some(change), (urgent, until)).await {
                Err(Errno::EAGAIN) => {
                    mark!("file changed while its inline end was moved");
                }
                other => {
                    inode.lock().file().inline_full &= other.is_err();
                    return other;
                }
            }
        }
        self.store_in_chunks(inode, flight, None, (urgent, until)).await?;
        self.note_short_runs(inode, flight);
        Ok(())
    }

    /// Stores everything in chunks and commits it. No append begins after `until`. With `change`
    /// the commit fails with EAGAIN if the file has changed since its change counter had that value
    /// (invariant A4).
    async fn store_in_chunks(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
        change: Option<u64>,
        (urgent, until): (bool, Mono),
    ) -> Result<(), Errno> {
        let mut left = runs(&flight.pieces);
        while !left.is_empty() {
            let durable = self.place_durably(inode, &flight.pieces, left, (urgent, until)).await?;
            if fault!("client: commit late") {
                tokio::time::sleep(self.limits.retry_pause * 2).await;
            }
            if let Err(errno) = self.wait_for_turn(inode, flight).await {
                durable.iter().for_each(|part| self.writers.release(part));
                return Err(errno);
            }
            let refused = self.commit_placed(inode, flight, durable, change).await?;
            left = self.take_back(&flight.pieces, refused);
            left.sort_by_key(|run| run.off);
            maybe!(!left.is_empty(), "bytes placed again elsewhere");
        }
        Ok(())
    }

    /// Places runs in chunks and syncs the chunks, until all bytes are durable. If a chunk is lost
    /// meanwhile, its bytes are placed in another one.
    pub(super) async fn place_durably(
        &self,
        inode: &Inode,
        pieces: &BTreeMap<u64, Bytes>,
        mut left: Vec<Run>,
        (urgent, until): (bool, Mono),
    ) -> Result<Vec<Placed>, Errno> {
        let mut ready: Vec<Placed> = Vec::new();
        while !left.is_empty() {
            let placed = if self.masters.pool.clock().now() < until {
                self.place(inode, left, urgent).await
            } else {
                Err(Cause::NotStored.into())
            };
            let placed = placed.inspect_err(|_| {
                ready.iter().for_each(|part| self.writers.release(part));
            })?;
            let (durable, lost) = self.make_durable(placed).await;
            ready.extend(durable);
            left = self.take_back(pieces, lost);
            maybe!(!left.is_empty(), "bytes placed again elsewhere");
        }
        Ok(ready)
    }

    /// Stores the whole content of a file that will be made in `dir`. Returns its commit, without
    /// an inode, and the placements that the caller must release afterwards.
    pub async fn store_ahead(
        &self,
        dir: &Inode,
        bytes: Bytes,
    ) -> Result<(CommitOp, Vec<Placed>), Errno> {
        let len = bytes.len();
        let pieces = BTreeMap::from([(0, bytes)]);
        let commit = CommitOp { size_at_least: len as u64, ..CommitOp::default() };
        if len <= self.limits.inline_bytes_max {
            let extents = if len > 0 { inline_extents(&pieces) } else { Vec::new() };
            return Ok((CommitOp { extents, ..commit }, Vec::new()));
        }
        let until = self.masters.pool.clock().now() + self.limits.operation_deadline;
        let mut placed = self.place_durably(dir, &pieces, runs(&pieces), (true, until)).await?;
        placed.sort_by_key(|part| part.off);
        let extents = placed.iter().map(chunk_extent).collect();
        let epochs = epochs_of(&placed);
        Ok((CommitOp { extents, epochs, ..commit }, placed))
    }

    /// Waits until all earlier flights of the inode have ended, because flights commit in their
    /// order. Fails with EIO if this flight was given up meanwhile.
    pub(super) async fn wait_for_turn(&self, inode: &Inode, flight: &Flight) -> Result<(), Errno> {
        if fault!("client: write-back fails") {
            return Err(Cause::NotStored.into());
        }
        let ready = |state: &mut InodeState| {
            let flights = state.file.as_ref()?.uncommitted.flights();
            if !flights.iter().any(|other| other.number == flight.number) {
                return Some(Err(Cause::Abandoned.into()));
            }
            flights.front().is_some_and(|f| f.number == flight.number).then_some(Ok(()))
        };
        // Each earlier flight ends by a deadline of its own.
        let deadline = self.limits.operation_deadline * 2;
        let turn = self.masters.pool.clock().timeout(deadline, inode.wait_until(ready));
        turn.await.unwrap_or_else(|| Err(Cause::Timeout(Wait::WriteBack).into()))
    }

    // ---- placing ----

    /// Whether the flight and the inline pieces that the file has already are together small enough
    /// for the metadata.
    async fn fits_inline(&self, inode: &Arc<Inode>, flight: &Flight) -> bool {
        if flight.bytes > self.limits.inline_bytes_max {
            return false;
        }
        let bytes = flight.bytes as u64;
        let total = self.limits.inline_total_bytes_max as u64;
        {
            let mut state = inode.lock();
            if state.size() <= total {
                return true;
            }
            let runs: Vec<(u64, u64)> =
                runs(&flight.pieces).iter().map(|run| (run.off, run.end())).collect();
            let file = state.file();
            if let Some(beside) = file.extents.inline_bytes_beside(&runs) {
                return beside + bytes <= total;
            }
            // Whole blocks go into a chunk: they need no padding there (invariant A4), and
            // neighbours share an extent.
            if file.inline_full || flight.bytes.is_multiple_of(BLOCK_BYTES) {
                return false;
            }
        }
        // Only the pieces shortly before the flight are counted here. The masters count all pieces,
        // and refuse the commit if there are too many inline bytes.
        let Some((before, _)) = self.inline_pieces_before(inode, flight).await else {
            return false;
        };
        before.iter().map(|(_, data)| data.len() as u64).sum::<u64>() + bytes <= total
    }

    /// How many bytes before the end of a file the client looks for inline pieces.
    pub(super) fn inline_window(&self) -> u64 {
        self.limits.inline_total_bytes_max as u64 * shrunk!(INLINE_WINDOW, 1)
    }

    /// The inline pieces shortly before a flight, and the value that the file's change counter had
    /// when it had these pieces. `None` if they are not known, or if the flight does not begin at
    /// the end of the file.
    async fn inline_pieces_before(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
    ) -> Option<(Vec<(u64, Bytes)>, u64)> {
        let to = *flight.pieces.first_key_value()?.0;
        if inode.lock().attr.is_none_or(|attr| attr.size != to) {
            return None;
        }
        let from = to.saturating_sub(self.inline_window());
        let known = |state: &mut InodeState| {
            let extents = &state.file().extents;
            extents.inline_within(from, to).map(|before| (before, extents.change))
        };
        let before = known(&mut inode.lock());
        if before.is_some() {
            return before;
        }
        self.loader.load_extents(inode, from, std::time::Duration::ZERO).await.ok()?;
        known(&mut inode.lock())
    }

    /// The flight with the inline pieces before it added, so that all of them go into the chunk in
    /// one piece (invariant A4). This makes room in the metadata for the next inline pieces. So a
    /// log that is synced line by line gets one extent for many lines.
    async fn with_inline_pieces(
        &self,
        inode: &Arc<Inode>,
        flight: &Flight,
    ) -> Option<(Flight, u64)> {
        let (before, change) = self.inline_pieces_before(inode, flight).await?;
        if before.is_empty() {
            return None;
        }
        let mut pieces = (*flight.pieces).clone();
        pieces.extend(before);
        if runs(&pieces).len() > RUNS_WITH_INLINE_MAX {
            return None;
        }
        let bytes = pieces.values().map(Bytes::len).sum();
        Some((Flight { pieces: Arc::new(pieces), bytes, ..flight.clone() }, change))
    }

    /// Appends runs to chunks: whole stripes to a chunk of the class's layout, the rest to a chunk
    /// of plain copies.
    async fn place(
        &self,
        inode: &Inode,
        runs: Vec<Run>,
        urgent: bool,
    ) -> Result<Vec<Placed>, Errno> {
        let (class, layout) = {
            let state = inode.lock();
            (state.attr.map_or((0, 0), |attr| (attr.class, attr.volume)), self.layout_of(&state))
        };
        let (whole, rest) = split_stripes(runs, layout);
        let partial = partial_layout(layout);
        let whole = self.writers.place(inode.id, class, layout, whole, urgent);
        let rest = self.writers.place(inode.id, class, partial, rest, urgent);
        let (whole, rest) = tokio::join!(whole, rest);
        match (whole, rest) {
            (Ok(mut placed), Ok(rest)) => {
                placed.extend(rest);
                Ok(placed)
            }
            (Ok(placed), Err(errno)) | (Err(errno), Ok(placed)) => {
                placed.iter().for_each(|placed| self.writers.release(placed));
                Err(errno)
            }
            (Err(errno), Err(_)) => Err(errno),
        }
    }

    /// Syncs every chunk that holds placed bytes, all servers of all chunks at once. Returns the
    /// placements that are durable, and those whose chunk was lost.
    async fn make_durable(&self, placed: Vec<Placed>) -> (Vec<Placed>, Vec<Placed>) {
        let mut chunks = BTreeMap::new();
        for part in &placed {
            let end = part.at + part.len;
            let entry = chunks.entry(part.chunk.id).or_insert((part.chunk.clone(), end));
            entry.1 = entry.1.max(end);
        }
        let syncs = chunks
            .values()
            .map(|(chunk, end)| async move { (chunk.id, self.writers.sync(chunk, *end).await) });
        let synced: BTreeMap<_, _> = join_all(syncs).await.into_iter().collect();
        placed.into_iter().partition(|part| synced.get(&part.chunk.id) == Some(&true))
    }

    /// Releases placements that will not be committed. Returns their bytes, which the caller must
    /// place again.
    fn take_back(&self, pieces: &BTreeMap<u64, Bytes>, placed: Vec<Placed>) -> Vec<Run> {
        placed
            .iter()
            .map(|part| {
                self.writers.release(part);
                let parts = slices(pieces, part.off, part.len);
                Run { off: part.off, parts, len: part.len }
            })
            .collect()
    }

    // ---- committing ----

    /// Commits durable placements. Returns those that the masters refused because their chunk was
    /// sealed without them or has another replica set by now (invariant A3).
    async fn commit_placed(
        &self,
        inode: &Inode,
        flight: &Flight,
        mut placed: Vec<Placed>,
        change: Option<u64>,
    ) -> Result<Vec<Placed>, Errno> {
        placed.sort_by_key(|part| part.off);
        let mut batches = Vec::new();
        while !placed.is_empty() {
            let rest = placed.split_off(placed.len().min(shrunk!(COMMIT_EXTENTS_MAX, 32)));
            batches.push(std::mem::replace(&mut placed, rest));
        }
        let last = batches.len() as i64 - 1;
        let is_all = batches.len() == 1;
        let commits = (0..).zip(&batches).map(|(number, batch)| {
            let epochs = epochs_of(batch);
            let commit = commit_op(inode, batch.iter().map(chunk_extent).collect());
            // Each commit has a time of its own, and the last one that of the write.
            let mtime_ns = Some(flight.mtime_ns.saturating_add(number - last));
            let commit = CommitOp { epochs, if_change: change, mtime_ns, ..commit };
            self.commit_in_steps(inode, flight, commit, is_all)
        });
        let outcomes = join_all(commits).await;
        let mut refused = Vec::new();
        let mut failure = None;
        for (batch, outcome) in batches.into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => batch.iter().for_each(|part| self.writers.release(part)),
                Err(Errno::ECANCELED) => {
                    mark!("commit refused, sent elsewhere");
                    batch.iter().for_each(|part| self.writers.lost(&part.chunk, &[]));
                    refused.extend(batch);
                }
                Err(errno) => {
                    batch.iter().for_each(|part| self.writers.release(part));
                    failure = Some(errno);
                }
            }
        }
        match failure {
            None => Ok(refused),
            Some(errno) => {
                refused.iter().for_each(|part| self.writers.release(part));
                Err(errno)
            }
        }
    }

    /// Commits everything at once, or one half after the other if the commit would replace too many
    /// extents (invariant A9). For `is_all` see [`WriteBack::commit`].
    async fn commit_in_steps(
        &self,
        inode: &Inode,
        flight: &Flight,
        commit: CommitOp,
        mut is_all: bool,
    ) -> Result<(), Errno> {
        let mut waiting = vec![commit];
        while let Some(commit) = waiting.pop() {
            match self.commit(inode, flight, commit.clone(), is_all).await {
                // The commit of the first half would change the file, so the second half would fail
                // with EAGAIN.
                Err(Errno::E2BIG) if commit.if_change.is_some() => return Err(Errno::EAGAIN),
                Err(Errno::E2BIG) => {
                    mark!("commit in steps");
                    is_all = false;
                    // A flight that was given up meanwhile must not be committed over newer bytes.
                    self.wait_for_turn(inode, flight).await?;
                    let (first, rest) = halves(commit.extents).ok_or(Errno::EFBIG)?;
                    waiting.extend([rest, first].map(|extents| CommitOp {
                        epochs: commit.epochs.clone(),
                        mtime_ns: commit.mtime_ns,
                        ..commit_op(inode, extents)
                    }));
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Sends one commit, and waits for its result. `is_all` tells whether it has everything of the
    /// flight that is not committed yet.
    pub(super) async fn commit(
        &self,
        inode: &Inode,
        flight: &Flight,
        commit: CommitOp,
        is_all: bool,
    ) -> Result<(), Errno> {
        if !self.session.leases.current().allowances.are_needed() {
            return self
                .send_commit(
                    inode,
                    flight,
                    CommitOp { promised: flight.bytes as u64, ..commit },
                    is_all,
                )
                .await;
        }
        let promised = inode.lock().file().uncommitted.promised();
        let commit = CommitOp { promised: promised.min(flight.bytes as u64), ..commit };
        match self.send_commit(inode, flight, commit.clone(), is_all).await {
            // This mount's own allowance may have taken the room. A request for it would wait
            // behind a rename.
            Err(Errno::EDQUOT) if !inode.lock().file().uncommitted.is_awaited() => {
                self.session.return_allowances().await;
                self.wait_for_turn(inode, flight).await?;
                self.send_commit(inode, flight, commit, is_all).await
            }
            outcome => outcome,
        }
    }

    async fn send_commit(
        &self,
        inode: &Inode,
        flight: &Flight,
        mut commit: CommitOp,
        is_all: bool,
    ) -> Result<(), Errno> {
        let (kills, rename, patient, actor) = {
            let mut state = inode.lock();
            // The commit may wait before it enters the stream. A change of mtime must not be
            // answered early meanwhile, because the commit would replace that time.
            state.ahead.unknown += 1;
            let file = state.file();
            let patient = !file.uncommitted.is_wanted();
            (
                file.complete_commit(&mut commit),
                file.uncommitted.waiting_rename(flight, is_all),
                patient,
                file.writer,
            )
        };
        let commit = Operation::of(flight.session, op::Op::Commit(commit));
        let commit = Operation { rename, patient, actor, ..commit };
        let outcome = if guard!(APPEND_REPEATED_AFTER_TIMEOUT, flight.floats) {
            self.await_append(inode, flight, commit).await
        } else {
            self.session.run(commit).await
        };
        let mut state = inode.lock();
        state.ahead.unknown -= 1;
        if kills {
            state.file().privileges.commit_answered(outcome.is_ok());
        }
        outcome.map(|_| ())
    }
}

/// The operation that makes extents, which are in the order of their offsets, part of the file.
pub fn commit_op(inode: &Inode, extents: Vec<Extent>) -> CommitOp {
    let size_at_least = extents.last().map_or(0, |extent| extent.file_off + extent.len);
    CommitOp { inode: inode.id.get(), extents, size_at_least, ..CommitOp::default() }
}

/// Splits the extents of a commit into two halves, the one with the lower offsets first. `None` if
/// the extents have only a single byte.
fn halves(mut extents: Vec<Extent>) -> Option<(Vec<Extent>, Vec<Extent>)> {
    if let [extent] = &extents[..] {
        let from = extent.file_off;
        let end = extent.file_off + extent.len;
        let middle = from + extent.len / 2;
        return (middle > from)
            .then(|| (vec![clip(extent, from, middle)], vec![clip(extent, middle, end)]));
    }
    let rest = extents.split_off(extents.len() / 2);
    (!extents.is_empty()).then_some((extents, rest))
}

/// Bytes by their offset in the file.
type Ropes = Vec<(u64, Rope)>;

/// Splits runs into whole stripes, which go to a k+m chunk, and the rest, which goes to a chunk of
/// plain copies. Where `layout` is copies, everything is in the first part.
fn split_stripes(runs: Vec<Run>, layout: Layout) -> (Ropes, Ropes) {
    let mut whole = Vec::new();
    let mut rest = Vec::new();
    for run in runs {
        let mut rope: Rope = run.parts.into_iter().collect();
        if layout.is_copies() {
            whole.push((run.off, rope));
            continue;
        }
        let stripe = layout.stripe_bytes();
        let stripes = rope.split_to(run.len / stripe * stripe);
        if !stripes.is_empty() {
            whole.push((run.off, stripes.clone()));
        }
        if !rope.is_empty() {
            rest.push((run.off + stripes.len(), rope));
        }
    }
    (whole, rest)
}

/// The bytes `[off, off + len)` of the file, all of which the pieces hold.
fn slices(pieces: &BTreeMap<u64, Bytes>, off: u64, len: u64) -> Vec<Bytes> {
    let end = off + len;
    let first = pieces.range(..=off).next_back().map_or(off, |(at, _)| *at);
    let parts = pieces.range(first..end).filter_map(|(at, data)| {
        let a = (*at).max(off);
        let b = (at + data.len() as u64).min(end);
        (a < b).then(|| data.slice((a - at) as usize..(b - at) as usize))
    });
    parts.collect()
}

/// The epochs of the chunks that hold these placements.
pub fn epochs_of(placed: &[Placed]) -> Vec<ChunkEpoch> {
    let mut epochs: Vec<ChunkEpoch> = Vec::new();
    for part in placed {
        let chunk = part.chunk.id.get();
        if !epochs.iter().any(|known| known.chunk == chunk) {
            epochs.push(ChunkEpoch { chunk, epoch: part.chunk.epoch });
        }
    }
    epochs
}

pub fn chunk_extent(placed: &Placed) -> Extent {
    let range = ChunkRange { chunk: placed.chunk.id.get(), off: placed.at, commit_index: 0 };
    Extent { file_off: placed.off, len: placed.len, source: Some(Source::Chunk(range)) }
}

pub fn inline_extents(pieces: &BTreeMap<u64, Bytes>) -> Vec<Extent> {
    let extent = |run: Run| {
        let data = match &run.parts[..] {
            [one] => one.clone(),
            parts => parts.concat().into(),
        };
        Extent { file_off: run.off, len: run.len, source: Some(Source::Inline(data)) }
    };
    runs(pieces).into_iter().map(extent).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_split_between_extents_or_inside_the_only_one() {
        let range = ChunkRange { chunk: 1, off: 100, commit_index: 0 };
        let extent = |file_off, len, off| {
            let source = Some(Source::Chunk(ChunkRange { off, ..range }));
            Extent { file_off, len, source }
        };
        let one = vec![extent(7, 5, 100)];
        let (first, rest) = halves(one).unwrap();
        assert_eq!((&first[..], &rest[..]), (&[extent(7, 2, 100)][..], &[extent(9, 3, 102)][..]));
        assert_eq!(halves([first, rest].concat()).map(|(a, b)| (a.len(), b.len())), Some((1, 1)));
        assert_eq!(halves(vec![extent(7, 1, 100)]), None);
    }

    #[test]
    fn runs_split_into_stripes_and_rest() {
        let layout = Layout::new(2, 1).unwrap();
        let stripe = layout.stripe_bytes();
        let run = |off, len: u64| Run { off, parts: vec![vec![0; len as usize].into()], len };
        let (whole, rest) = split_stripes(vec![run(5, stripe * 2 + 7), run(1 << 30, 3)], layout);
        let sizes = |runs: &[(u64, Rope)]| -> Vec<(u64, u64)> {
            runs.iter().map(|(off, rope)| (*off, rope.len())).collect()
        };
        assert_eq!(sizes(&whole), [(5, stripe * 2)]);
        assert_eq!(sizes(&rest), [(5 + stripe * 2, 7), (1 << 30, 3)]);
        let (whole, rest) = split_stripes(vec![run(0, 9)], Layout::new(1, 1).unwrap());
        assert_eq!((sizes(&whole), sizes(&rest)), (vec![(0, 9)], vec![]));
    }
}
