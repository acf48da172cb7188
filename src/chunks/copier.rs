//! Copies ranges of chunks into an open one, for the mover (invariant U5). It runs in a
//! chunkserver, and has no session: the leader's command brings the tickets for exactly these
//! chunks.

use super::encode::{Packer, Rope, ShardPayload, stripes};
use super::open_chunk::{NotAppended, OpenChunk, learn_servers};
use super::replicas::{Bad, Info, Replicas, slice};
use super::waits::Waits;
use bytes::Bytes;
use futures_util::StreamExt;
use mooseng_core::erasure::Codec;
use mooseng_core::guard;
use mooseng_core::ids::{ChunkId, NthSession};
use mooseng_core::limits::{BLOCK_BYTES, CHUNK_BYTES_MAX, Limits};
use mooseng_core::pb::{self, MovedRun};
use mooseng_core::seam::{self, Mono};
use mooseng_core::shrunk;
use mooseng_wire::{Direction, Pool};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Most reads under way.
const READS_AT_ONCE: usize = 16;

struct Copier<'a> {
    pool: &'a Arc<Pool>,
    limits: &'a Limits,
    runs: &'a [MovedRun],
    sources: BTreeMap<ChunkId, Arc<Info>>,
    replicas: Replicas,
    target: OpenChunk,
}

/// Carries out the command CopyRuns, and begins no append after `rests_at`. `None` if the command
/// is malformed.
pub async fn copy(
    (pool, limits): (&Arc<Pool>, &Arc<Limits>),
    request: &pb::CopyRequest,
    rests_at: Mono,
) -> Option<pb::CopyReply> {
    let pb::CopyRequest { offset, len, runs, .. } = request;
    let target = OpenChunk::new(request.target.as_ref()?, NthSession::default(), limits)?;
    let fits = |off: u64, len| off.saturating_add(len) <= CHUNK_BYTES_MAX as u64;
    let is_valid = [offset, len].iter().all(|it| it.is_multiple_of(target.layout.stripe_bytes()))
        && fits(*offset, *len)
        && runs.iter().all(|run| fits(run.off, run.len) && fits(run.donor_off, run.len))
        && runs.iter().flat_map(|run| [run.donor_off, run.donor_off + run.len]).is_sorted();
    is_valid.then(|| target.go_on_at(*offset))?;
    request.sources.iter().chain(&request.target).for_each(|info| learn_servers(pool, info));
    let sources = request.sources.iter().filter_map(Info::read).collect();
    let replicas = Replicas::new(pool.clone(), limits.clone(), None);
    let copier = Copier { pool, limits, runs, sources, replicas, target };
    let mut reply = pb::CopyReply::default();
    match copier.fill(offset + len, rests_at, &mut reply.gone).await {
        Ok(()) => reply.len = copier.target.len() - offset,
        Err((failed, error)) => (reply.failed, reply.error) = (failed, error),
    }
    Some(pb::CopyReply { corrupt: copier.replicas.take_damaged(), ..reply })
}

/// The servers of the target that have failed, and what has gone wrong.
type Failure = (Vec<u64>, String);

fn failure(why: NotAppended) -> Failure {
    match why {
        NotAppended::Full(all) => {
            (all.iter().map(|it| it.get()).collect(), "a disk is full".into())
        }
        NotAppended::Failed(failed) => {
            let why = failed.bad.first().map_or("cannot write to the new chunk", |(_, why)| why);
            (failed.bad.iter().map(|(server, _)| server.get()).collect(), why.to_owned())
        }
    }
}

impl Copier<'_> {
    /// Appends up to `end`, durably. The next bytes are read while the last ones are under way.
    async fn fill(&self, end: u64, rests_at: Mono, gone: &mut Vec<u32>) -> Result<(), Failure> {
        let to = (self.pool, &Waits::default());
        let deadline = self.limits.chunk_write_deadline;
        let mut next = self.read(self.piece(self.target.len(), end), gone).await?;
        while !next.is_empty() {
            let at = self.target.len();
            let len = next.len();
            let shards = self.encode(at, next).await;
            let after = self.piece(at + len, if seam::now() < rests_at { end } else { at + len });
            let sync = guard!(COPY_NOT_SYNCED, after.is_empty());
            let append = self.target.append(to, deadline, &shards, len, sync);
            let (appended, read) = tokio::join!(biased; append, self.read(after, gone));
            next = appended.map_err(failure).and(read)?;
        }
        Ok(())
    }

    /// The range of the append that begins at `at`. It suits the slowest link (invariant N2).
    fn piece(&self, at: u64, end: u64) -> Range<u64> {
        let layout = self.target.layout;
        let sites = self.target.sites().iter();
        let paced =
            sites.map(|site| self.pool.piece(&site.address, Direction::Out) * layout.data());
        let most = paced.fold(self.limits.append_bytes_max, usize::min) as u64;
        at..end.min(at + (most / layout.stripe_bytes()).max(1) * layout.stripe_bytes())
    }

    async fn encode(&self, at: u64, mut bytes: Rope) -> Vec<ShardPayload> {
        let OpenChunk { id, layout, .. } = self.target;
        seam::blocking(move || {
            if !layout.is_copies() {
                return stripes(&Codec::new(layout), id, at / layout.stripe_bytes(), bytes);
            }
            let mut packer = Packer::new(at, bytes.len());
            packer.pack(&mut bytes, 0);
            vec![packer.finish(id)]
        })
        .await
    }

    /// The bytes for this range of the target. They are zeros between the runs, and for runs that
    /// are `gone`.
    async fn read(&self, range: Range<u64>, gone: &mut Vec<u32>) -> Result<Rope, Failure> {
        let parts = Vec::from_iter(MovedRun::within(self.runs, range.clone()));
        let read = |(nth, part)| async move { (nth, part, self.fetch(part).await) };
        let mut reads =
            futures_util::stream::iter(parts).map(read).buffered(shrunk!(READS_AT_ONCE, 1));
        let mut rope = Rope::default();
        let pad = |rope: &mut Rope, to: u64| match to - range.start - rope.len() {
            0 => {}
            lacks => rope.push(vec![0; lacks as usize].into()),
        };
        while let Some((nth, part, found)) = reads.next().await {
            pad(&mut rope, part.donor_off);
            match found {
                Ok(found) => found.into_iter().for_each(|bytes| rope.push(bytes)),
                Err(Bad::Hole | Bad::Gone | Bad::Unlisted) => gone.push(nth as u32),
                Err(_) => return Err((Vec::new(), format!("chunk {} cannot be read", part.chunk))),
            }
        }
        pad(&mut rope, range.end);
        Ok(rope)
    }

    async fn fetch(&self, run: MovedRun) -> Result<Vec<Bytes>, Bad> {
        let info = self.sources.get(&ChunkId(run.chunk)).ok_or(Bad::Gone)?;
        if mooseng_core::fault!("copier: run is gone") {
            return Err(Bad::Gone);
        }
        if mooseng_core::fault!("copier: run is unreadable") {
            return Err(Bad::Unreadable);
        }
        let end = run.off + run.len;
        let found = self
            .replicas
            .blocks(info, run.off / BLOCK * BLOCK, end.next_multiple_of(BLOCK))
            .await?;
        Ok(found.iter().filter_map(|(at, data)| slice(*at, data, run.off, end)).collect())
    }
}
