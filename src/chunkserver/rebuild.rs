//! Builds a shard from the replicas of other servers: by copying one, or for k+m chunks by
//! combining any `k` shards. Every block is verified when it is read from a source, and again after
//! it was written, before the new replica counts (invariant A7). The shard is built in pieces, so
//! that memory is bounded for every layout.
//!
//! Between regions the leader asks for one *slice* at a time, and the rebuild rests in between.
//! Within a region it rests only if a slow link has used up most of the command's time.

use super::drives::{Drive, New};
use super::handler::refusal;
use super::handler::replica;
use super::{Shared, add};
use bytes::Bytes;
use futures_util::future::join_all;
use mooseng_core::checksum::{Block, judge};
use mooseng_core::erasure::{Codec, Combination, Layout};
use mooseng_core::limits::BLOCK_BYTES;
use mooseng_core::seam::{self, Mono};
use mooseng_core::{mark, maybe, pb};
use mooseng_store::{Build, ReplicaId, StoreError};
use mooseng_wire::{CallError, Direction, Refusal, RefusalCode, calls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Most bytes of all sources together that a rebuild reads at a time.
const SOURCES_BYTES_MAX: usize = 16 << 20;
/// Each piece from another region costs a round trip, so it is this many times as long.
const FAR_PIECES: usize = 4;
/// The reads of a slice end this long before the leader's deadline, so that it hears how far they
/// came.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// Why a source cannot be used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// Its chunkserver did not answer, or refused for another reason than damage.
    Silent,
    /// The replica is gone or too short, or bytes do not match their CRCs.
    Corrupt,
}

struct Source {
    id: ReplicaId,
    address: String,
    ticket: Bytes,
    fault: Option<Fault>,
    /// It has failed in a block that a salvage has taken from other sources.
    was_corrupt: bool,
}

struct Rebuild<'a> {
    shared: &'a Shared,
    layout: Layout,
    target: ReplicaId,
    length: u64,
    /// Most bytes that this command builds; 0 for all.
    slice: u64,
    /// Where it stops.
    end: u64,
    /// Bytes of the rebuild that rests after this command.
    built: u64,
    deadline: Mono,
    /// After this time the command asks for no further piece.
    rests_at: Mono,
    sources: Vec<Source>,
    codec: Codec,
    wish: pb::DiskWish,
    /// If sources are known to be damaged: the offset up to which the blocks are read one by one.
    salvages_to: Option<u64>,
}

/// Carries out a Rebuild command. The reply names the sources that are corrupt. Its length is 0 if
/// too few others are left, so that nothing was built.
pub(super) async fn rebuild(
    shared: &Arc<Shared>,
    request: pb::RebuildRequest,
    deadline: Mono,
) -> Result<pb::RebuildReply, Refusal> {
    let mut work = check(shared, &request, deadline)?;
    if work.is_done().await {
        mark!("chunkserver: rebuild was done already");
        return Ok(pb::RebuildReply { length: work.length, ..Default::default() });
    }
    let Ok(_permit) = shared.rebuilds.try_acquire() else {
        return Err(Refusal::new(RefusalCode::Busy, "too many rebuilds are in progress"));
    };
    let built = work.run().await;
    let corrupt: Vec<pb::ReplicaId> = work
        .sources
        .iter()
        .filter(|source| source.was_corrupt || source.fault == Some(Fault::Corrupt))
        .map(|source| source.id.to_pb())
        .collect();
    match built {
        Ok(Some(length)) => {
            add(&shared.counters.rebuilds, 1);
            work.replaced().inspect(|(id, drive)| drive.state.lock().giving.has_moved(*id, length));
            Ok(pb::RebuildReply { length, corrupt, built: 0 })
        }
        Ok(None) => Ok(pb::RebuildReply { length: 0, corrupt, built: work.built }),
        Err(_) if !corrupt.is_empty() => Ok(pb::RebuildReply { corrupt, ..Default::default() }),
        Err(refusal) => Err(refusal),
    }
}

/// Checks the command and prepares the rebuild.
fn check<'a>(
    shared: &'a Shared,
    request: &pb::RebuildRequest,
    deadline: Mono,
) -> Result<Rebuild<'a>, Refusal> {
    let bad = |what: &str| Refusal::new(RefusalCode::BadRequest, format!("rebuild: {what}"));
    let target = replica(request.target.as_ref())?;
    let layout = Layout::try_from(&request.layout.unwrap_or_default())
        .map_err(|error| bad(&error.to_string()))?;
    let fits = |id: ReplicaId| {
        usize::from(id.data_shards) == layout.data() && usize::from(id.shard) < layout.shards()
    };
    let length =
        layout.shard_len(request.sealed_len.min(mooseng_core::limits::CHUNK_BYTES_MAX as u64));
    if !fits(target) || length > target.len_max() || request.sealed_len > u64::MAX / 2 {
        return Err(bad("the target is not a shard of this layout"));
    }
    let mut sources: BTreeMap<(u8, u64), Source> = BTreeMap::new();
    for source in &request.sources {
        let id = replica(source.replica.as_ref())?;
        if id.chunk != target.chunk || !fits(id) {
            return Err(bad("a source is not a shard of the target's chunk"));
        }
        shared.pool.trust().learn_server(source.server, &source.key);
        shared.pool.trust().routes().learn_server(source.server, &source.address, &source.others);
        let source = Source {
            id,
            address: source.address.clone(),
            ticket: source.ticket.clone(),
            fault: None,
            was_corrupt: false,
        };
        sources.insert((id.shard, id.generation.0), source);
    }
    Ok(Rebuild {
        shared,
        layout,
        target,
        length,
        slice: request.slice_bytes.min(length).next_multiple_of(BLOCK_BYTES as u64),
        end: length,
        built: 0,
        deadline: if request.slice_bytes > 0 { deadline - ANSWER_TIME } else { deadline },
        rests_at: deadline - seam::now().until(deadline) / 4,
        sources: sources.into_values().collect(),
        codec: Codec::new(layout),
        wish: request.wish.clone().unwrap_or_default(),
        salvages_to: request.salvages.then_some(0),
    })
}

/// A piece of a source: its bytes, and which of its blocks are holes.
#[derive(Clone)]
struct Piece {
    data: Bytes,
    holes: Vec<bool>,
}

/// The sources in use, and how the target is computed from them.
struct Chosen {
    sources: Vec<usize>,
    combination: Combination,
}

impl Rebuild<'_> {
    /// Whether a repeated command finds the target here, sealed at the right length and without
    /// damage.
    async fn is_done(&self) -> bool {
        let id = self.target;
        let length = self.length;
        let Some(writer) = self.shared.writer_of(id) else { return false };
        let status = writer.store().status(id);
        if !status.is_some_and(|s| s.sealed && s.length == length && !s.corrupt) {
            return false;
        }
        writer.verify(id).await.is_ok_and(|bad| bad.is_empty())
    }

    /// The replica of the target's shard on this server, with its disk. It moves to another disk,
    /// unless it is salvaged.
    fn replaced(&self) -> Option<(ReplicaId, Arc<Drive>)> {
        if self.salvages_to.is_some() {
            return None;
        }
        let mut twins = self.sources.iter().filter(|source| source.id.shard == self.target.shard);
        twins.find_map(|twin| Some((twin.id, self.shared.drives().of(twin.id)?.clone())))
    }

    /// The rebuild that rests, or a new one.
    async fn begin(&self) -> Result<Build, Refusal> {
        if let Some(build) = self.shared.paused.take(self.target) {
            mark!("chunkserver: rebuild goes on where it stopped");
            return Ok(build);
        }
        let target = self.target;
        let length = self.length;
        let from = self.replaced().map(|(_, drive)| drive);
        let new = New { bytes: length, wish: self.wish.clone(), from: from.as_ref() };
        let (writer, _placed) = self.shared.place(target, Some(new)).map_err(refusal)?;
        let store = writer.store().clone();
        seam::blocking(move || store.build(target, length)).await.map_err(refusal)
    }

    /// Returns the length of the finished replica; `None` if the rebuild rests.
    async fn run(&mut self) -> Result<Option<u64>, Refusal> {
        let mut chosen = self.choose()?;
        let mut build = self.begin().await?;
        let mut at = build.length();
        if self.slice > 0 {
            self.end = self.length.min(at + self.slice);
        }
        let mut next = self.fetch(&mut chosen, at).await;
        while at < self.end {
            let pieces = match next {
                Ok(pieces) => pieces,
                Err(_) if self.slice > 0 => break,
                Err(refusal) => return Err(refusal),
            };
            let after = at + pieces.first().map_or(0, |piece| piece.data.len() as u64);
            if seam::now() >= self.rests_at {
                mark!("chunkserver: rebuild rests for want of time");
                self.end = after;
            }
            // The next piece is fetched while this one is written.
            let combine = chosen.combination.clone();
            let writing = seam::blocking(move || write(build, &combine, &pieces));
            let (written, fetched) = tokio::join!(writing, self.fetch(&mut chosen, after));
            build = written.map_err(refusal)?;
            next = fetched;
            at = after;
        }
        if at < self.length {
            self.built = at;
            self.shared.paused.keep(self.target, build).await;
            return Ok(None);
        }
        Ok(Some(seam::blocking(move || build.finish()).await.map_err(refusal)?))
    }

    /// Length of the piece that begins at `at`. It suits the slowest link to a chosen source
    /// (invariant N2).
    fn piece_bytes(&self, chosen: &Chosen, at: u64) -> usize {
        let piece =
            |index: &usize| self.shared.pool.piece(&self.sources[*index].address, Direction::In);
        let paced = chosen.sources.iter().map(piece).min().unwrap_or(usize::MAX);
        let share = ((SOURCES_BYTES_MAX / self.layout.data()).min(paced) / BLOCK_BYTES).max(1)
            * BLOCK_BYTES;
        let pieces = if self.slice > 0 { FAR_PIECES } else { 1 };
        let most = (self.shared.limits.rebuild_piece_bytes * pieces).min(share) as u64;
        self.end.saturating_sub(at).min(most) as usize
    }

    /// Picks `k` different shards whose sources have not failed. For a slice the target's twin
    /// suffices, so that the bytes cross between regions once.
    fn choose(&self) -> Result<Chosen, Refusal> {
        let is_twin =
            |source: &Source| source.id.shard == self.target.shard && source.fault.is_none();
        if let Some(twin) = self.sources.iter().position(is_twin).filter(|_| self.slice > 0) {
            return Ok(Chosen { sources: vec![twin], combination: Combination::identity() });
        }
        let mut by_shard: BTreeMap<u8, usize> = BTreeMap::new();
        for (index, source) in self.sources.iter().enumerate() {
            // All copies are candidates, even if two have the same number: any one of them is
            // enough.
            let shard = if self.layout.is_copies() { index as u8 } else { source.id.shard };
            if source.fault.is_none() {
                by_shard.entry(shard).or_insert(index);
            }
        }
        let k = self.layout.data();
        let sources: Vec<usize> = by_shard.values().copied().take(k).collect();
        if sources.len() < k {
            let what = format!("only {} of {k} sources are usable", sources.len());
            return Err(Refusal::new(RefusalCode::Corrupt, what));
        }
        let shards: Vec<usize> =
            sources.iter().map(|index| usize::from(self.sources[*index].id.shard)).collect();
        let combination = self
            .codec
            .combination(&shards, self.target.shard.into())
            .map_err(|error| Refusal::new(RefusalCode::Internal, error.to_string()))?;
        Ok(Chosen { sources, combination })
    }

    /// Reads the next piece. If too few damaged sources have all of it, a salvage goes through it
    /// block by block.
    async fn fetch(&mut self, chosen: &mut Chosen, at: u64) -> Result<Vec<Piece>, Refusal> {
        let len = self.piece_bytes(chosen, at);
        let Some(salvages_to) = self.salvages_to else {
            return self.fetch_whole(chosen, at, len).await;
        };
        if at >= salvages_to {
            self.forgive();
            if let Ok(pieces) = self.fetch_whole(chosen, at, len).await {
                return Ok(pieces);
            }
            mark!("chunkserver: piece salvaged block by block");
            self.salvages_to = Some(at + len as u64);
        }
        self.forgive();
        *chosen = self.choose()?;
        self.fetch_whole(chosen, at, len.min(BLOCK_BYTES)).await
    }

    /// Lets damaged sources try again, because their next blocks may be good.
    fn forgive(&mut self) {
        for source in &mut self.sources {
            source.was_corrupt |= source.fault.take_if(|it| *it == Fault::Corrupt).is_some();
        }
    }

    /// Reads and verifies the same piece of each chosen source. If a source fails, `chosen` gets
    /// another one in its place, which is also used for all later pieces.
    async fn fetch_whole(
        &mut self,
        chosen: &mut Chosen,
        at: u64,
        len: usize,
    ) -> Result<Vec<Piece>, Refusal> {
        if len == 0 {
            return Ok(Vec::new());
        }
        let mut have: BTreeMap<usize, Piece> = BTreeMap::new();
        loop {
            let missing = chosen.sources.iter().filter(|index| !have.contains_key(index));
            let missing: Vec<usize> = missing.copied().collect();
            let fetched = join_all(missing.iter().map(|index| self.read(*index, at, len))).await;
            let mut whole = true;
            for (index, piece) in missing.into_iter().zip(fetched) {
                match piece {
                    Ok(piece) => drop(have.insert(index, piece)),
                    Err(fault) => {
                        self.sources[index].fault = Some(fault);
                        whole = false;
                    }
                }
            }
            if whole {
                return Ok(chosen.sources.iter().map(|index| have[index].clone()).collect());
            }
            mark!("chunkserver: source of a rebuild replaced");
            *chosen = self.choose()?;
        }
    }

    async fn read(&self, index: usize, at: u64, len: usize) -> Result<Piece, Fault> {
        let Source { id, address, ticket, .. } = &self.sources[index];
        let left = seam::now().until(self.deadline);
        let deadline = match self.slice {
            0 => self.shared.limits.chunk_read_deadline.min(left).max(Duration::from_millis(1)),
            // Other sources would only add to the load of the link that was too slow.
            _ if left.is_zero() => return Err(Fault::Silent),
            _ => left,
        };
        let request = pb::ReadRequest {
            replica: Some(id.to_pb()),
            offset: at,
            len: len as u64,
            ticket: ticket.clone(),
            further: Vec::new(),
        };
        let answer =
            self.shared.pool.call::<calls::Read>(address, &request, vec![], deadline).await;
        let (reply, data) = answer.map_err(|error| {
            tracing::warn!(%error, source = %id, address, "cannot read a rebuild's source replica");
            match error {
                CallError::Refused(refusal)
                    if matches!(
                        refusal.code,
                        RefusalCode::NoSuchReplica | RefusalCode::Corrupt
                    ) =>
                {
                    Fault::Corrupt
                }
                _ => Fault::Silent,
            }
        })?;
        let whole = reply.offset == at && data.len() == len;
        let holes = if whole { verified(*id, at, &data, &reply.crcs) } else { None };
        let Some(holes) = holes else {
            mark!("chunkserver: corrupt source of a rebuild");
            tracing::warn!(source = %id, address, at, "a rebuild's source replica is corrupt");
            return Err(Fault::Corrupt);
        };
        Ok(Piece { data, holes })
    }
}

/// Which of the blocks are holes; `None` if a block does not match its CRC.
fn verified(id: ReplicaId, at: u64, data: &[u8], crcs: &[u32]) -> Option<Vec<bool>> {
    let first = (at / BLOCK_BYTES as u64) as u32;
    let shard = id.crc_shard();
    if crcs.len() != data.len().div_ceil(BLOCK_BYTES) {
        return None;
    }
    let hole = |((block, crc), index): ((&[u8], &u32), u32)| match judge(
        id.chunk, shard, index, block, *crc,
    ) {
        Block::Good => Some(false),
        Block::Hole => Some(true),
        Block::Bad => None,
    };
    data.chunks(BLOCK_BYTES).zip(crcs).zip(first..).map(hole).collect()
}

/// Computes a piece of the target and adds it to the build. A block that is a hole in one source
/// becomes a hole of the target, even if other servers have not punched it yet: holes are whole
/// stripes, and committed before any server punches them (invariant A6).
fn write(
    mut build: Build,
    combination: &Combination,
    pieces: &[Piece],
) -> Result<Build, StoreError> {
    let sources: Vec<&[u8]> = pieces.iter().map(|piece| &piece.data[..]).collect();
    let mut out = vec![0; sources[0].len()];
    combination.apply(&sources, &mut out);
    let hole = |block| pieces.iter().any(|piece| piece.holes.get(block) == Some(&true));
    let holes: Vec<bool> = (0..out.len() / BLOCK_BYTES).map(hole).collect();
    maybe!(holes.contains(&true), "chunkserver: rebuild kept holes");
    build.write(&out, &holes)?;
    Ok(build)
}
