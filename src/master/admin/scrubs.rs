//! The administrator's call that has the replicas below a path read and checked.

use super::failure::Failure;
use super::{files, linearizable_view};
use crate::Shared;
use crate::chunks::{bad_replicas, replicas};
use mooseng_core::ids::{ChunkId, InodeId, ServerId};
use mooseng_core::pb::{self, extent::Source};
use mooseng_namespace::tables::{Chunks, Dentries, Extents};
use mooseng_tables::{Read, TableError, View};
use mooseng_wire::calls;
use std::collections::BTreeSet;
use std::time::Duration;

/// Most names and extents below the path, and most of their chunks.
const ROWS_MAX: usize = 2_000_000;
const LISTED_MAX: usize = 250_000;
/// Most chunks that one call checks.
const CHUNKS_MAX: usize = 16;
/// How long a server may take to read a replica, beside the others.
const DEADLINE: Duration = Duration::from_secs(20);

pub(super) async fn carry_out(
    shared: &Shared,
    request: pb::ScrubRequest,
) -> Result<pb::ScrubReply, Failure> {
    let mut reply = pb::ScrubReply::default();
    if request.chunks.is_empty() {
        let (view, attr) = files::resolve(shared, request.base, &request.path).await?;
        let text = format!(
            "the path contains more than {ROWS_MAX} entries and extents, or more than {LISTED_MAX} \
             chunks: specify a smaller subtree, or use `mooseng chunkserver scrub`"
        );
        reply.chunks = shared
            .aside(move || chunks_below(&view, InodeId(attr.inode)))
            .await?
            .ok_or(Failure::not_now(text))?;
        return Ok(reply);
    }
    if request.chunks.len() > CHUNKS_MAX {
        return Err(Failure::invalid(format!("one request can check at most {CHUNKS_MAX} chunks")));
    }
    let view = linearizable_view(shared).await?;
    let mut checks = Vec::new();
    for id in request.chunks {
        let chunk = view.get::<Chunks>(&ChunkId(id)).map_err(shared.stops())?.unwrap_or_default();
        let stored = chunk.stored().filter(|_| chunk.state() != pb::ChunkState::Deleting);
        checks.extend(stored.map(|it| {
            is_good(
                shared,
                ServerId(it.server),
                replicas::replica_id(&chunk, it),
                replicas::shard_len(&chunk),
            )
        }));
    }
    for verdict in futures_util::future::join_all(checks).await {
        *match verdict {
            Some(true) => &mut reply.good,
            Some(false) => &mut reply.damaged,
            None => &mut reply.unchecked,
        } += 1;
    }
    Ok(reply)
}

/// `None` if there are too many.
fn chunks_below(view: &View, top: InodeId) -> Result<Option<Vec<u64>>, TableError> {
    let mut inodes = vec![top];
    let mut chunks = BTreeSet::new();
    let mut rows = 0;
    while let Some(inode) = inodes.pop() {
        let next = InodeId(inode.get() + 1);
        for row in view
            .range::<Dentries>(&(inode, Vec::new()), Some(&(next, Vec::new())))
            .take(ROWS_MAX + 1 - rows)
        {
            inodes.push(InodeId(row?.1.inode));
            rows += 1;
        }
        for row in view.range::<Extents>(&(inode, 0), Some(&(next, 0))).take(ROWS_MAX + 1 - rows) {
            if let Some(Source::Chunk(at)) = row?.1.source {
                chunks.insert(at.chunk);
            }
            rows += 1;
        }
        if rows > ROWS_MAX || chunks.len() > LISTED_MAX {
            return Ok(None);
        }
    }
    Ok(Some(Vec::from_iter(chunks)))
}

/// Has a replica read, and repaired if it is damaged. `None` if its server does not answer, or it
/// has moved meanwhile.
async fn is_good(
    shared: &Shared,
    server: ServerId,
    id: pb::ReplicaId,
    length: u64,
) -> Option<bool> {
    let request = pb::StatRequest { replicas: vec![id], verify: true, ..Default::default() };
    let address = replicas::address(shared, server)?;
    let state = shared
        .pool
        .call::<calls::Stat>(&address, &request, vec![], DEADLINE)
        .await
        .ok()?
        .0
        .states
        .pop()?;
    if state.corrupt || state.length < length {
        let chunk = shared.raft.view().get::<Chunks>(&ChunkId(id.chunk)).ok()??;
        chunk
            .stored()
            .find(|it| it.key() == id.key() && chunk.state() != pb::ChunkState::Deleting)?;
        bad_replicas::found(shared, &id, state.is_readable && state.length >= length);
        return Some(false);
    }
    Some(true)
}
