//! The administrator's calls that put a chunkserver into maintenance, and remove one that will
//! never come back.

use super::failure::Failure;
use super::{linearizable_view, vet_rules};
use crate::Shared;
use crate::chunkservers;
use crate::jobs::scan;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, InodeId, ServerId};
use mooseng_core::pb::{self, proposal};
use mooseng_core::posix::Feature;
use mooseng_namespace::tables::{Chunks, Counters, Inodes, Refs, Servers};
use mooseng_tables::{Read, TableError, View};
use std::collections::BTreeSet;
use tonic::Code;

/// Most chunks, and most references, that are examined for the reason of a refusal.
const SAMPLED_CHUNKS: usize = 1024;
/// Longest maintenance.
const MAINTENANCE_DAYS_MAX: u64 = 7;

/// Removes a dead chunkserver. Each command handles a bounded number of rows, so the leader repeats
/// it until the server counts as removed and can not come back. The background rounds then purge
/// its remaining rows.
pub(super) async fn remove(shared: &Shared, server: ServerId) -> Result<u64, Failure> {
    let refused = |text: String| Err(Failure::not_now(text));
    let broken = shared.stops();
    let mut view = linearizable_view(shared).await?;
    loop {
        let row = view.get::<Servers>(&server).map_err(broken)?;
        match row.map(|row| row.state()) {
            Some(pb::ServerState::Dead) => {}
            Some(pb::ServerState::Removed) => {
                tracing::info!(%server, "chunkserver removed by an administrator");
                return Ok(server.get());
            }
            Some(_) => return refused(in_use(shared, server)),
            // The server was removed by an earlier call, whose reply may have been lost.
            None if was_known(&view, server).map_err(broken)? => return Ok(server.get()),
            None => {
                return Err(Failure::not_found(format!(
                    "chunkserver {server} has never been part of this cluster"
                )));
            }
        }
        let step = pb::RemoveServerCmd { server: server.get() };
        let (_, _, outcome) = shared.propose(proposal::Kind::RemoveServer(step)).await?;
        view = shared.raft.view();
        if Errno::new(outcome.errno) == Errno::EBUSY {
            return refused(needed(shared, &view, server).await.map_err(broken)?);
        }
    }
}

/// Whether there ever was a server with this number. Numbers are given in order, and never twice.
fn was_known(view: &View, server: ServerId) -> Result<bool, TableError> {
    let next = view.get::<Counters>(&0)?.unwrap_or_default().next_server;
    Ok((1..next).contains(&server.get()))
}

/// Why a server can not be removed that is not dead.
fn in_use(shared: &Shared, server: ServerId) -> String {
    let dead = shared.limits.server_dead.as_secs();
    if shared.leader_state().beats.alive(server, &shared.limits) {
        return format!(
            "chunkserver {server} is still running: run `mooseng chunkserver drain {server}`, stop \
             it once it is empty, and remove it {dead} s later; or run `mooseng setup --leave` on \
             its host, which does all of this"
        );
    }
    format!(
        "chunkserver {server} may come back: it can be removed once it has been unreachable for \
         {dead} s"
    )
}

/// Why a dead server can not be removed yet: which chunks still need its replicas, and what the
/// administrator can do.
async fn needed(shared: &Shared, view: &View, server: ServerId) -> Result<String, TableError> {
    let servers = chunkservers::views(shared)?;
    let bad = shared.leader_state().bad.all_lost();
    let mut waiting = 0;
    let mut blocked = 0;
    let mut lost = Vec::new();
    let none = BTreeSet::new();
    each_chunk_on(view, &[server], |chunk| {
        let bad = bad.get(&chunk.id).unwrap_or(&none);
        if mooseng_placement::health(&chunk, &servers, bad).spare < 0 {
            lost.push(ChunkId(chunk.id));
        } else {
            let is_sampled = waiting < SAMPLED_CHUNKS;
            blocked += usize::from(
                is_sampled
                    && mooseng_placement::plan(&chunk, &servers, bad, 0)
                        == mooseng_placement::Repair::Blocked,
            );
            waiting += 1;
        }
    })
    .await?;
    if lost.is_empty() {
        let remedy = match blocked {
            0 => "wait for repair to finish; `mooseng status` shows the time remaining",
            _ => {
                "repair is waiting for free space or another chunkserver: add a chunkserver, or \
                  remove files"
            }
        };
        return Ok(format!(
            "{waiting} chunks on chunkserver {server} have not been rebuilt elsewhere yet: {remedy}"
        ));
    }
    Ok(format!(
        "{} chunks cannot be read without chunkserver {server}: bring it back online, or move its \
         disks to other chunkservers with --adopt-disk; only if the disks are lost too, {}",
        lost.len(),
        keeper(view, &lost)?
    ))
}

/// What must go so that nothing needs these chunks: a file, the trash, or snapshots.
fn keeper(view: &View, chunks: &[ChunkId]) -> Result<String, TableError> {
    let key = |chunk| (ChunkId(chunk), 0, InodeId(0), 0);
    let references =
        chunks.iter().flat_map(|id| view.range::<Refs>(&key(id.get()), Some(&key(id.get() + 1))));
    let mut is_in_trash = false;
    let mut is_in_snapshot = false;
    for reference in references.take(SAMPLED_CHUNKS) {
        let ((_, _, inode, _), _) = reference?;
        match view.get::<Inodes>(&inode)? {
            None => is_in_snapshot = true,
            Some(row) if row.trashed > 0 && row.attr.is_some_and(|attr| attr.nlink == 0) => {
                is_in_trash = true
            }
            Some(_) => {
                let inode = inode.get();
                return Ok(format!(
                    "remove the affected files (`find -inum {inode}` finds one of them)"
                ));
            }
        }
    }
    Ok(match (is_in_trash, is_in_snapshot) {
        (true, _) => {
            "empty the trash, which still references these chunks: `mooseng history / \
                      --empty-trash`"
        }
        (false, true) => "delete the snapshots that still reference these chunks",
        (false, false) => "run the command again in a moment, once these chunks have been deleted",
    }
    .to_owned())
}

/// Begins or ends the maintenance of servers.
pub(super) async fn maintain(shared: &Shared, request: pb::MaintainCmd) -> Result<u64, Failure> {
    vet_rules(shared, Feature::Monitor)?;
    if request.for_ms > MAINTENANCE_DAYS_MAX * 86_400_000 {
        let text = format!(
            "maintenance is limited to {MAINTENANCE_DAYS_MAX} days: specify a shorter time, or \
             drain the chunkserver"
        );
        return Err(Failure::invalid(text));
    }
    let view = linearizable_view(shared).await?;
    for server in request.servers.iter().copied().map(ServerId) {
        let row = view.get::<Servers>(&server).map_err(shared.stops())?;
        let (code, text) = match row.map(|row| row.state()) {
            None | Some(pb::ServerState::Removed) => (
                Code::NotFound,
                format!("there is no chunkserver {server}: see `mooseng chunkserver list`"),
            ),
            Some(pb::ServerState::Dead) if request.for_ms > 0 => (
                Code::FailedPrecondition,
                format!(
                    "chunkserver {server} was already declared dead, so its chunks are rebuilt \
                     elsewhere: omit it from the command"
                ),
            ),
            Some(_) => continue,
        };
        return Err(Failure::new(code, text));
    }
    let (_, _, outcome) = shared.propose(proposal::Kind::Maintain(request)).await?;
    Errno::check(outcome.errno).map(|()| 0).map_err(|errno| Failure::errno("maintenance", errno))
}

/// Calls `visit` with every chunk that has a replica on one of these servers and is not being
/// deleted.
pub(super) async fn each_chunk_on(
    view: &View,
    servers: &[ServerId],
    mut visit: impl FnMut(pb::Chunk),
) -> Result<(), TableError> {
    scan::each_row::<Chunks>(view, ChunkId(0), |id, chunk| {
        let stays = chunk.state() != pb::ChunkState::Deleting;
        if stays && chunk.stored().any(|replica| servers.contains(&ServerId(replica.server))) {
            visit(chunk);
        }
        ChunkId(id.get() + 1)
    })
    .await
}
