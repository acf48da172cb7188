//! Stores committed bytes a second time, in the background: logged pieces, and ranges of many short
//! extents (invariant A12). No program waits for that, and a failure loses nothing.

use super::WriteBack;
use super::commit::{chunk_extent, epochs_of};
use super::untidy::Work;
use crate::cache::dirty_map::runs;
use crate::cache::inode::Inode;
use crate::cache::uncommitted::Flight;
use crate::cause::Cause;
use crate::chunks::writers::Placed;
use crate::session::Operation;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use mooseng_core::errno::{Errno, refuse_if};
use mooseng_core::ids::ChunkId;
use mooseng_core::pb::{Extent, RewriteOp, extent::Source, op::Op};
use mooseng_core::posix::rewrites::{REWRITTEN_MAX, fingerprint};
use mooseng_core::posix::{Feature, clip};
use mooseng_core::{fault, maybe, seam, shrunk};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Logged pieces move when their file was not written for this long.
const QUIET: Duration = Duration::from_secs(1);
/// A client that shuts down waits this long for them.
const LAST_MOVES_WITHIN: Duration = Duration::from_secs(2);
/// A move that has failed is repeated after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Runs below this length are short. Each one that the mount has written pays for merging so many
/// bytes, and extents are merged where their mean is below it.
const SHORT_BYTES: u64 = 16 << 10;
/// Fewest extents that are worth merging into one.
const MERGED_MIN: usize = 4;
/// Most reads of one rewrite that are under way.
const READS_AT_ONCE: usize = 16;

/// Extents without a gap between them, which are replaced together or not at all.
type Unit = Vec<Extent>;

fn end_of(extent: &Extent) -> u64 {
    extent.file_off + extent.len
}

fn is_inline(extent: &Extent) -> bool {
    matches!(extent.source, Some(Source::Inline(_)))
}

impl WriteBack {
    /// A file is merged after so many short runs.
    pub(super) fn merged_from(&self) -> u64 {
        u64::from(self.limits.purge_extents) * 4
    }

    /// Most extents that one operation replaces (invariant A9).
    fn replaced_max(&self) -> usize {
        (self.limits.purge_extents as usize * 4).min(256)
    }

    /// Must be called when a flight is committed.
    pub(super) fn note_short_runs(&self, inode: &Arc<Inode>, flight: &Flight) {
        let mut short = runs(&flight.pieces);
        short.retain(|run| run.len < SHORT_BYTES && run.off > 0);
        if let Some((first, last)) = short.first().zip(short.last())
            && self.session.masters_have(Feature::Rewrites)
            && let Some(work) = self.untidy.lock().of_scattered(inode, seam::now())
        {
            work.scatter(short.len() as u64, first.off..last.end());
        }
    }

    /// Begins the rewrites that are due. One file at a time is merged.
    pub fn tidy(&self) {
        let mut untidy = self.untidy.lock();
        let now = seam::now();
        let mut is_idle = untidy.files.values().all(|work| !work.is_running);
        untidy.files.retain(|_, work| {
            let quiet = now.since(work.written);
            if quiet >= QUIET {
                self.begin_move(work);
            }
            if work.is_running || !work.logged.is_empty() || quiet < self.limits.compact_after {
                return true;
            }
            let is_scattered = work.short_runs >= self.merged_from();
            if is_scattered && std::mem::take(&mut is_idle) {
                self.begin_merge(work);
            }
            is_scattered
        });
    }

    /// Moves all logged pieces before the client shuts down, unless that takes long.
    pub async fn tidy_at_end(&self) {
        let until = seam::now() + LAST_MOVES_WITHIN;
        while self.untidy.lock().logged_bytes > 0 && seam::now() < until {
            self.untidy.lock().files.values_mut().for_each(|work| self.begin_move(work));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Starts a task that moves the file's logged pieces, unless it has none or is being rewritten.
    pub(super) fn begin_move(&self, work: &mut Work) {
        if work.is_running || work.logged.is_empty() || seam::now() < work.paused_until {
            return;
        }
        let inode = work.inode.clone();
        let bytes = work.logged_bytes;
        let ranges = work.take_logged();
        let mount = self.mount.clone();
        work.is_running = true;
        self.runtime.spawn(async move {
            let Some(mount) = mount.upgrade() else { return };
            let moved = mount.write_back().move_logged(&inode, &ranges).await;
            let is_final = |errno| {
                matches!(errno, Errno::ESTALE | Errno::EPERM | Errno::EACCES | Errno::EROFS)
            };
            let (left, pause) = match moved {
                Ok(skipped) => (skipped, Duration::ZERO),
                Err(errno) if is_final(errno) => (Vec::new(), RETRY_PAUSE),
                Err(errno) => {
                    tracing::debug!(inode = %inode.id, %errno, "logged pieces stay inline for now");
                    (ranges, RETRY_PAUSE)
                }
            };
            let moved = bytes.saturating_sub(left.iter().map(|it| it.end - it.start).sum());
            let untidy = &mut *mount.write_back().untidy.lock();
            untidy.logged_bytes -= moved;
            let work = untidy.files.get_mut(&inode.id).expect("running work stays");
            work.logged.extend(left);
            work.logged_bytes -= moved;
            work.paused_until = work.paused_until.max(seam::now() + pause);
            work.is_running = false;
        });
    }

    /// Returns the ranges whose pieces were overwritten meanwhile, and may still be inline in part.
    async fn move_logged(
        &self,
        inode: &Inode,
        ranges: &[Range<u64>],
    ) -> Result<Vec<Range<u64>>, Errno> {
        let lookups = ranges.iter().cloned().map(|Range { start, end }| async move {
            let known = inode.lock().file().extents.within(start, end - start);
            match known {
                Some(extents) => Ok(extents),
                None => self.loader.extents(inode.id, (start, end)).await.map(|page| page.0),
            }
        });
        let found = futures_util::future::try_join_all(lookups).await?;
        let pieces = found.into_iter().flatten().filter(is_inline);
        self.rewrite(inode, &pieces.map(|piece| vec![piece]).collect::<Vec<_>>()).await
    }

    fn begin_merge(&self, work: &mut Work) {
        let inode = work.inode.clone();
        let mount = self.mount.clone();
        let mut range = work.scattered.clone();
        let mut runs = std::mem::take(&mut work.short_runs);
        let written = work.written;
        work.is_running = true;
        self.runtime.spawn(async move {
            loop {
                let Some(mount) = mount.upgrade() else { return };
                let began = seam::now();
                let merged = mount.write_back().merge_page(&inode, &mut range).await;
                runs = merged.map_or(0, |bytes| runs.saturating_sub(bytes / SHORT_BYTES));
                let is_done = runs == 0 || range.is_empty();
                {
                    let mut untidy = mount.write_back().untidy.lock();
                    let work = untidy.files.get_mut(&inode.id).expect("running work stays");
                    // The program comes first. The merge goes on when the file is quiet again.
                    work.is_running = !is_done && work.written == written;
                    if !work.is_running {
                        return work.scatter(if is_done { 0 } else { runs }, range);
                    }
                }
                drop(mount);
                // Half of the time is left to others.
                tokio::time::sleep(seam::now().since(began)).await;
            }
        });
    }

    /// Merges the first extents of the range, and takes them off it. Returns the bytes that were
    /// rewritten.
    async fn merge_page(&self, inode: &Inode, range: &mut Range<u64>) -> Result<u64, Errno> {
        refuse_if(inode.lock().attr.is_some_and(|attr| attr.nlink == 0), Errno::ESTALE)?;
        let (page, is_all) = self.loader.extents(inode.id, (range.start, range.end)).await?;
        range.start = page.last().filter(|_| !is_all).map_or(range.end, end_of);
        let units = worth_merging(&page, self.replaced_max());
        maybe!(!units.is_empty(), "short extents merged");
        self.rewrite(inode, &units).await?;
        Ok(units.iter().flatten().map(|extent| extent.len).sum())
    }

    /// Copies the units, which are in their order, into a chunk. Returns the ranges that have
    /// changed meanwhile.
    async fn rewrite(&self, inode: &Inode, units: &[Unit]) -> Result<Vec<Range<u64>>, Errno> {
        let reads: Vec<_> = units.iter().flatten().map(|extent| self.bytes_of(extent)).collect();
        let read =
            stream::iter(reads).buffer_unordered(shrunk!(READS_AT_ONCE, 1)).try_concat().await?;
        let pieces = BTreeMap::from_iter(read);
        let until = self.masters.pool.clock().now() + self.limits.operation_deadline;
        let mut placed = self.place_durably(inode, &pieces, runs(&pieces), (true, until)).await?;
        placed.sort_by_key(|part| part.off);
        if fault!("client: commit late") {
            tokio::time::sleep(self.limits.retry_pause * 2).await;
        }
        let outcome = self.replace(inode, units, &placed).await;
        for part in &placed {
            if outcome == Err(Errno::ECANCELED) {
                self.writers.lost(&part.chunk, &[]);
            }
            self.writers.release(part);
        }
        outcome
    }

    /// The bytes of an extent, by their offsets in the file.
    async fn bytes_of(&self, extent: &Extent) -> Result<Vec<(u64, Bytes)>, Errno> {
        let parts = match extent.source.as_ref().ok_or(Cause::UnexpectedAnswer)? {
            Source::Inline(data) => vec![data.clone()],
            Source::Chunk(at) => {
                self.loader.fetcher.get(ChunkId(at.chunk), at.off, extent.len).await?
            }
        };
        let placed = parts.into_iter().scan(extent.file_off, |end, part| {
            Some((std::mem::replace(end, *end + part.len() as u64), part))
        });
        Ok(placed.collect())
    }

    /// Has the masters put the placements in the place of the units.
    async fn replace(
        &self,
        inode: &Inode,
        units: &[Unit],
        placed: &[Placed],
    ) -> Result<Vec<Range<u64>>, Errno> {
        let mut pairs = pair(units, placed).into_iter().peekable();
        let mut skipped = Vec::new();
        while pairs.peek().is_some() {
            let epochs = epochs_of(placed);
            let mut op = RewriteOp { inode: inode.id.get(), epochs, ..RewriteOp::default() };
            let mut room = self.replaced_max();
            while op.was.len() < REWRITTEN_MAX
                && let Some((new, old)) = pairs.next_if(|(_, old)| old.len() <= room)
            {
                room -= old.len();
                op.extents.push(new);
                op.was.push(fingerprint(&old));
            }
            let ranges: Vec<_> = op.extents.iter().map(|new| new.file_off..end_of(new)).collect();
            let op = Operation::of(placed[0].chunk.session, Op::Rewrite(op));
            let taken = self.session.run(op).await?.covered;
            let left = (0..).zip(ranges).filter(|(nth, _)| taken & (1 << nth) == 0);
            skipped.extend(left.map(|(_, range)| range));
        }
        maybe!(!skipped.is_empty(), "range changed while it was rewritten");
        Ok(skipped)
    }
}

/// For each part of a unit that one placement holds: its new extent, and the old ones.
fn pair(units: &[Unit], placed: &[Placed]) -> Vec<(Extent, Unit)> {
    let mut pairs = Vec::new();
    for unit in units {
        let from = unit[0].file_off;
        let to = unit.last().map_or(0, end_of);
        let first = placed.partition_point(|part| part.off + part.len <= from);
        for part in placed[first..].iter().take_while(|part| part.off < to) {
            let new = clip(&chunk_extent(part), from, to);
            let from = new.file_off;
            let to = end_of(&new);
            let old = unit.iter().filter(|old| old.file_off < to && end_of(old) > from);
            pairs.push((new, old.map(|old| clip(old, from, to)).collect()));
        }
    }
    pairs
}

/// Those of these extents that should be rewritten, in units of at most `most`: inline pieces, and
/// rows of short extents.
fn worth_merging(extents: &[Extent], most: usize) -> Vec<Unit> {
    let is_short = |extent: &Extent| extent.len < SHORT_BYTES * 4;
    let joins = |one: &Extent, next: &Extent| {
        end_of(one) == next.file_off && is_short(one) && is_short(next)
    };
    let mut units = Vec::new();
    for row in extents.chunk_by(joins).flat_map(|row| row.chunks(most)) {
        let bytes: u64 = row.iter().map(|extent| extent.len).sum();
        if row.len() >= MERGED_MIN && bytes < SHORT_BYTES * row.len() as u64 {
            units.push(row.to_vec());
        } else {
            units.extend(row.iter().filter(|it| is_inline(it)).map(|piece| vec![piece.clone()]));
        }
    }
    units
}
