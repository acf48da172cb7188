//! How the administration finds, describes and changes a file by its path, while mounts may hold
//! it.

use super::failure::Failure;
use super::linearizable_view;
use crate::Shared;
use crate::mounts::own_session::{OwnSession, RECALL_DEADLINE};
use crate::mounts::{queries, recall};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT, ServerId, SessionId};
use mooseng_core::limits::CELL_BYTES;
use mooseng_core::pb::{self, op::Op};
use mooseng_core::seam;
use mooseng_namespace::tables::{Classes, Inodes, Servers};
use mooseng_placement::{Conversion, conversion};
use mooseng_tables::{Read, TableError, View};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Code;

/// Most extents that `file_info` lists. It leaves out the rest.
const EXTENTS_MAX: usize = 8192;

/// The attributes of the inode at a path from `base` (0 is the root), and the view that they are
/// from. Symlinks are not followed.
///
/// A mount that holds something on the path first commits its changes and gives that back: the
/// administrator may just have made the file there. If that takes too long, the answer is what the
/// tables say.
pub(super) async fn resolve(
    shared: &Shared,
    base: u64,
    path: &[u8],
) -> Result<(View, pb::Attr), Failure> {
    let give_up = seam::now() + RECALL_DEADLINE;
    loop {
        let view = linearizable_view(shared).await?;
        let waits = seam::now() < give_up;
        match walk(shared, &view, base, path, waits)? {
            Walk::End(attr) => return Ok((view, attr)),
            Walk::Held(inode) => {
                let until = give_up.min(seam::now() + Duration::from_secs(1));
                recall::wait(shared, SessionId(0), &[inode], until).await?;
            }
        }
    }
}

/// How far a path leads.
pub(super) enum Walk {
    End(pb::Attr),
    /// To an inode that a session holds.
    Held(u64),
}

/// Follows a path from `base`. Stops at what a session holds if `waits`.
pub(super) fn walk(
    shared: &Shared,
    view: &View,
    base: u64,
    path: &[u8],
    waits: bool,
) -> Result<Walk, Failure> {
    let names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".");
    let mut query = pb::query::Query::Getattr(pb::GetattrQuery { inode: base.max(ROOT.get()) });
    let mut names = names.map(bytes::Bytes::copy_from_slice);
    loop {
        let asked = pb::Query::from(query);
        let result = if waits {
            mooseng_namespace::query_settled(view, &asked)
        } else {
            mooseng_namespace::query(view, &asked)
        };
        let result = result.map_err(shared.stops())?;
        if result.held != 0 {
            return Ok(Walk::Held(result.held));
        }
        let failed = |errno| Failure::errno(&String::from_utf8_lossy(path), errno);
        Errno::check(result.errno).map_err(failed)?;
        let Some(pb::query_result::Result::Attr(attr)) = result.result else {
            return Err(Failure::new(Code::Internal, "the metadata lookup returned no attributes"));
        };
        let Some(name) = names.next() else { return Ok(Walk::End(attr)) };
        query = pb::query::Query::Lookup(pb::LookupQuery { parent: attr.inode, name });
    }
}

/// Where a file's bytes are. Inline pieces are listed without their content.
pub(super) async fn file_info(
    shared: &Shared,
    request: &pb::FileInfoRequest,
) -> Result<pb::FileInfoReply, Failure> {
    let path = &request.path;
    let (view, attr) = resolve(shared, request.base, path).await?;
    let mut reply = pb::FileInfoReply { attr: Some(attr), ..Default::default() };
    if attr.kind() != pb::FileKind::Regular {
        return Ok(reply);
    }
    let mut from = request.from;
    let most =
        if request.limit == 0 { EXTENTS_MAX } else { EXTENTS_MAX.min(request.limit as usize) };
    while reply.extents.len() < most {
        let limit = (most - reply.extents.len()).min(1024) as u32;
        let query = pb::ExtentsQuery { inode: attr.inode, from, to: 0, limit };
        let query = pb::Query::from(pb::query::Query::Extents(query));
        let mut result = mooseng_namespace::query(&view, &query).map_err(shared.stops())?;
        let failed = |errno| Failure::errno(&String::from_utf8_lossy(path), errno);
        Errno::check(result.errno).map_err(failed)?;
        queries::mark_alive(shared, &mut result);
        let Some(pb::query_result::Result::Extents(part)) = result.result else { break };
        for mut extent in part.extents {
            from = extent.file_off + extent.len;
            if let Some(pb::extent::Source::Inline(data)) = &mut extent.source {
                data.clear();
            }
            reply.extents.push(extent);
        }
        let known = |info: &pb::ChunkInfo| reply.chunks.iter().any(|seen| seen.chunk == info.chunk);
        let new: Vec<_> = part.chunks.into_iter().filter(|info| !known(info)).collect();
        reply.chunks.extend(new);
        if part.end {
            break;
        }
        tokio::task::yield_now().await;
    }
    reply.waiting_bytes = waiting_bytes(shared, &view, &reply).map_err(shared.stops())?;
    reply.hosts = hosts(&view, &reply.chunks).map_err(shared.stops())?;
    Ok(reply)
}

/// The known host names of the servers of these chunks.
fn hosts(view: &View, chunks: &[pb::ChunkInfo]) -> Result<BTreeMap<u64, String>, TableError> {
    let servers = chunks.iter().flat_map(|chunk| &chunk.servers).map(|it| it.server);
    let mut hosts = BTreeMap::new();
    for server in BTreeSet::from_iter(servers) {
        let row = view.get::<Servers>(&ServerId(server))?;
        hosts.extend(row.filter(|row| !row.host.is_empty()).map(|row| (server, row.host)));
    }
    Ok(hosts)
}

/// The bytes of these extents that must get another class or layout.
fn waiting_bytes(
    shared: &Shared,
    view: &View,
    file: &pb::FileInfoReply,
) -> Result<u64, TableError> {
    let attr = file.attr.unwrap_or_default();
    let is_asked = view.get::<Inodes>(&InodeId(attr.inode))?.is_some_and(|row| row.converts);
    let mut waiting = BTreeSet::new();
    for chunk in file.chunks.iter().filter_map(|info| info.chunk.as_ref()) {
        let class = if is_asked { attr.class } else { chunk.class };
        let class = view.get::<Classes>(&class.into())?.unwrap_or_default();
        let age = Duration::from_nanos(shared.raft.clock_ns().saturating_sub(chunk.opened_ns));
        let wanted = conversion(chunk, &class, is_asked, (age, shared.limits.code_after));
        // A chunk of a whole stripe is worth coding by itself.
        let is_long = |data| chunk.committed_len >= u64::from(data) * CELL_BYTES as u64;
        let waits = |it| {
            matches!(it, Conversion::Due(..))
                || matches!(it, Conversion::Saves(data, _) if is_long(data))
        };
        waiting.extend(wanted.is_some_and(waits).then_some(chunk.id));
    }
    let waits = |extent: &&pb::Extent| matches!(&extent.source, Some(pb::extent::Source::Chunk(range)) if waiting.contains(&range.chunk));
    Ok(file.extents.iter().filter(waits).map(|extent| extent.len).sum())
}

/// Carries out one operation in a session that is opened for it.
pub(super) async fn one_operation(shared: &Shared, op: Op, what: &str) -> Result<(), Failure> {
    operations(shared, what, |inode| match op {
        Op::Create(create) => vec![Op::Create(pb::CreateOp { inode, ..create })],
        other => vec![other],
    })
    .await
}

/// The same for the operations that `make` returns for the id of a new inode.
pub(super) async fn operations(
    shared: &Shared,
    what: &str,
    make: impl FnOnce(u64) -> Vec<Op>,
) -> Result<(), Failure> {
    let failed = |stop| Failure::of(what, stop);
    let mut session = OwnSession::open(shared).await.map_err(failed)?;
    let outcome = session.run(&make(session.ids.start)).await;
    outcome.and(session.end().await).map_err(failed)
}
