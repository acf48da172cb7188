//! Carries out administrators' calls on the leader.

use super::{Failure, access, admission, regions, removal, status, unreadable};
use crate::erasure::Layout;
use crate::errno::Errno;
use crate::ids::{ChunkId, NodeId, ROOT, ServerId, SessionId};
use crate::limits::NAME_BYTES_MAX;
use crate::master::Shared;
use crate::master::access::authority::{self, Change};
use crate::master::chunkservers;
use crate::master::jobs::scan;
use crate::master::mounts::{queries, recall, sessions, space};
use crate::master::node::moves;
use crate::namespace;
use crate::namespace::tables::{Chunks, ClassNames, Classes, Masters, Servers};
use crate::pb::{self, admin_answer::Answer, admin_call::Call, outcome, proposal};
use crate::seam;
use crate::tables::{Read, TableError, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// How long `add_master` waits until the new master is a voter.
const ADMISSION_DEADLINE: Duration = Duration::from_secs(20);
/// How long a change of a file or directory waits for a mount that holds it. If the mount is gone, its session ends
/// before.
const RECALL_DEADLINE: Duration = Duration::from_secs(12);
/// Most extents that `file_info` lists. It leaves out the rest.
const EXTENTS_MAX: usize = 8192;

/// Carries out a call on the leader.
pub(super) async fn carry_out(shared: &Arc<Shared>, call: Call) -> Result<Answer, Failure> {
    let done = |id: u64| Answer::Done(pb::AdminReply { id });
    Ok(match call {
        Call::Status(_) => Answer::Status(status::of_cluster(shared).await?),
        Call::AddMaster(request) => done(add_master(shared, &request.address).await?),
        Call::RemoveMaster(request) => done(remove_master(shared, NodeId(request.node)).await?),
        Call::DrainServer(request) => done(drain(shared, request).await?),
        Call::RemoveServer(request) => {
            done(removal::remove(shared, ServerId(request.server)).await?)
        }
        Call::CreateClass(request) => done(create_class(shared, request).await?),
        Call::ListClasses(_) => {
            Answer::Classes(list_classes(&linearizable_view(shared).await?, shared)?)
        }
        Call::FileInfo(request) => Answer::File(file_info(shared, &request).await?),
        Call::SetClass(request) => done(set_class(shared, request).await?),
        Call::LoseRegion(request) => Answer::Lost(Box::pin(regions::lose(shared, request)).await?),
        Call::ListUnreadable(_) => Answer::Lost(Box::pin(unreadable::list(shared)).await?),
        Call::OrderRegions(request) => done(regions::order(shared, request).await?),
        Call::LimitRegion(request) => done(regions::limit(shared, request).await?),
        Call::Access(request) => {
            Answer::Access(Box::pin(access::carry_out(shared, request)).await?)
        }
        Call::Enrol(enrolment) => {
            Answer::Enrolled(Box::pin(admission::decide(shared, enrolment)).await?)
        }
    })
}

/// A view of the state that includes every write acknowledged before this call.
pub(super) async fn linearizable_view(shared: &Shared) -> Result<View, Failure> {
    shared.raft.read_index().await?;
    Ok(shared.raft.view())
}

/// Lets the master that has joined at `address` vote, and waits until it does.
async fn add_master(shared: &Shared, address: &str) -> Result<u64, Failure> {
    let give_up = seam::now() + ADMISSION_DEADLINE;
    loop {
        let is_there = |member: &crate::raft::Member| {
            let others = moves::others_of(shared, member).unwrap_or_default();
            member.address == address || others.iter().any(|other| other == address)
        };
        let found = shared.raft.members().into_iter().find(is_there);
        let row = found.as_ref().map(|member| shared.raft.view().get::<Masters>(&member.node));
        let row = row.transpose().map_err(|error| Failure::broken(shared, &error))?.flatten();
        if row.as_ref().is_some_and(|row| row.observer) {
            let text = format!(
                "the master at {address} is an observer: to give it a vote, start it in an empty \
                 directory without --observer"
            );
            return Err(Failure::new(Code::FailedPrecondition, text));
        }
        if found.is_some() && authority::gate(shared, &shared.raft.view())?.is_some() {
            if let Some(row) = row.filter(|row| row.waits) {
                authority::commit(shared, pb::access_cmd::Kind::Promote(row.node)).await?;
            }
            authority::change_roster(shared, Change::Members).await?;
        }
        match found {
            Some(member) if member.voter => {
                // A chunkserver that knows only the earlier voters is locked out if these are lost (rule H2).
                chunkservers::await_servers(shared).await?;
                return Ok(member.node.get());
            }
            _ if seam::now() < give_up && shared.raft.is_leader() => {}
            Some(member) => {
                let text = format!("{} at {address} is still catching up: ask again", member.node);
                return Err(Failure::new(Code::FailedPrecondition, text));
            }
            None => {
                let text = format!(
                    "no master at {address} asks to be admitted: start one there with an empty \
                     data directory and --join naming the masters"
                );
                return Err(Failure::new(Code::FailedPrecondition, text));
            }
        }
        tokio::time::sleep(shared.limits.heartbeat).await;
    }
}

async fn remove_master(shared: &Shared, node: NodeId) -> Result<u64, Failure> {
    let known = linearizable_view(shared).await?.get::<Masters>(&node);
    if known.map_err(|error| Failure::broken(shared, &error))?.is_none() {
        return Err(Failure::new(Code::NotFound, format!("there never was a master {node}")));
    }
    let has_identity = authority::gate(shared, &shared.raft.view())?.is_some();
    if has_identity {
        // A key is revoked when it leaves the roster, so that of a master that has just joined must be in it.
        authority::change_roster(shared, Change::Members).await?;
    }
    shared.raft.remove_master(node).await?;
    // After a leader has removed itself, the next one changes the roster in its first round.
    if has_identity && node != shared.raft.node() {
        access::settle_roster(shared, Change::Members).await?;
    }
    Ok(node.get())
}

/// Has all chunks moved off a chunkserver, or cancels that.
async fn drain(shared: &Shared, request: pb::DrainServerRequest) -> Result<u64, Failure> {
    let server = ServerId(request.server);
    let view = linearizable_view(shared).await?;
    let row = view.get::<Servers>(&server).map_err(|error| Failure::broken(shared, &error))?;
    let (active, draining) = (pb::ServerState::Active, pb::ServerState::Draining);
    let wanted = if request.cancel { active } else { draining };
    match row.map(|row| row.state()) {
        None => Err(Failure::new(Code::NotFound, format!("there is no chunkserver {server}"))),
        Some(state) if state == wanted => Ok(server.get()),
        Some(state) if state == active || state == draining => {
            if wanted == draining {
                vet_drain(shared, &view, server).await?;
            }
            chunkservers::set_state(shared, server, wanted).await?;
            tracing::info!(
                %server,
                state = wanted.as_str_name(),
                "an administrator changed the state of a chunkserver"
            );
            Ok(server.get())
        }
        Some(state) => {
            let text = format!(
                "chunkserver {server} is {}: its chunks are repaired elsewhere already",
                state.as_str_name()
            );
            Err(Failure::new(Code::FailedPrecondition, text))
        }
    }
}

/// Refuses to drain a server if the others are too few for the chunks that it holds, or for new files of the default
/// class.
async fn vet_drain(shared: &Shared, view: &View, server: ServerId) -> Result<(), Failure> {
    let broken = |error| Failure::broken(shared, &error);
    let class = |id: u32| view.get::<Classes>(&id.into()).map(Option::unwrap_or_default);
    vet_width(shared, &class(0).map_err(broken)?, Some(server))?;
    let mut held = BTreeMap::new();
    each_chunk_on(view, server, |chunk| {
        let layout = chunk.layout.unwrap_or_default();
        held.insert((chunk.class, layout.data, layout.parity), layout);
    })
    .await
    .map_err(broken)?;
    for ((id, ..), layout) in held {
        let class = pb::StorageClass { layout: Some(layout), ..class(id).map_err(broken)? };
        vet_width(shared, &class, Some(server))?;
    }
    Ok(())
}

/// Calls `visit` with every chunk that has a replica on this server and is not being deleted.
pub(super) async fn each_chunk_on(
    view: &View,
    server: ServerId,
    mut visit: impl FnMut(pb::Chunk),
) -> Result<(), TableError> {
    scan::each_row::<Chunks>(view, ChunkId(0), |id, chunk| {
        let stays = chunk.state() != pb::ChunkState::Deleting;
        if stays && chunk.stored().any(|replica| replica.server == server.get()) {
            visit(chunk);
        }
        ChunkId(id.get() + 1)
    })
    .await
}

async fn create_class(shared: &Shared, request: pb::CreateClassRequest) -> Result<u64, Failure> {
    let invalid = |text: String| Failure::new(Code::InvalidArgument, text);
    if request.name.is_empty() || request.name.len() > NAME_BYTES_MAX {
        return Err(invalid(format!("a class needs a name of at most {NAME_BYTES_MAX} bytes")));
    }
    let layout = request.layout.unwrap_or_default();
    Layout::try_from(&layout).map_err(|error| invalid(error.to_string()))?;
    // A new layout of the default class applies to new files at once, so the cluster must have enough servers for it
    // now.
    let present = shared.raft.view().get::<Classes>(&0);
    let present = present.map_err(|error| Failure::broken(shared, &error))?.unwrap_or_default();
    if request.name == namespace::DEFAULT_CLASS && needs_more(present.layout, layout) {
        let (name, layout) = (request.name.clone(), request.layout);
        vet_width(shared, &pb::StorageClass { id: 0, name, layout, policy: None }, None)?;
    }
    let kept = present.policy.filter(|_| request.name == namespace::DEFAULT_CLASS);
    if let Some(policy) = request.policy.as_ref().or(kept.as_ref()) {
        regions::vet_policy(shared, layout, policy)?;
    }
    let what = format!("class {}", request.name);
    space::vet_growth(shared).map_err(|errno| Failure::errno(&what, errno))?;
    let command =
        pb::PutClassCmd { name: request.name, layout: Some(layout), policy: request.policy };
    let (_, _, outcome) = shared.propose(proposal::Kind::PutClass(command)).await?;
    match outcome.kind {
        Some(outcome::Kind::Id(id)) if outcome.errno == 0 => Ok(id),
        _ => Err(Failure::errno(&what, Errno::new(outcome.errno))),
    }
}

/// Whether a file needs more chunkservers with the new layout than with the present one. k+m with k > 1 needs all of
/// its servers, while copies can be written with fewer (rule A8).
fn needs_more(present: Option<pb::Layout>, new: pb::Layout) -> bool {
    let present = present.unwrap_or_default();
    let is_wider = new.data + new.parity > present.data + present.parity;
    is_wider || (new.data > 1 && present.data == 1)
}

fn list_classes(view: &View, shared: &Shared) -> Result<pb::ListClassesReply, Failure> {
    let rows = view.range::<Classes>(&0, None).map(|row| row.map(|(_, class)| class));
    let classes: Vec<pb::StorageClass> =
        rows.collect::<Result<_, _>>().map_err(|error| Failure::broken(shared, &error))?;
    let default_class = classes.iter().find(|class| class.id == 0).cloned();
    Ok(pb::ListClassesReply { classes, default_class })
}

/// The attributes of the inode at a path from `base` (0 is the root), and the view that they are from. Symlinks are not
/// followed.
///
/// A mount that holds something on the path first commits its changes and gives that back: the administrator may just
/// have made the file there. If that takes too long, the answer is what the tables say.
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
            namespace::query_settled(view, &asked)
        } else {
            namespace::query(view, &asked)
        };
        let result = result.map_err(|error| Failure::broken(shared, &error))?;
        if result.held != 0 {
            return Ok(Walk::Held(result.held));
        }
        let failed = |errno| Failure::errno(&String::from_utf8_lossy(path), errno);
        Errno::check(result.errno).map_err(failed)?;
        let Some(pb::query_result::Result::Attr(attr)) = result.result else {
            return Err(Failure::new(Code::Internal, "the namespace gave no attributes"));
        };
        let Some(name) = names.next() else { return Ok(Walk::End(attr)) };
        query = pb::query::Query::Lookup(pb::LookupQuery { parent: attr.inode, name });
    }
}

/// Where a file's bytes are. Inline pieces are listed without their content.
async fn file_info(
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
        let mut result =
            namespace::query(&view, &query).map_err(|error| Failure::broken(shared, &error))?;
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
    Ok(reply)
}

async fn set_class(shared: &Shared, request: pb::SetClassRequest) -> Result<u64, Failure> {
    let (view, attr) = resolve(shared, request.base, &request.path).await?;
    let broken = |error| Failure::broken(shared, &error);
    let id = view.get::<ClassNames>(&request.class.clone().into_bytes()).map_err(broken)?;
    let Some(id) = id.map(|row| row.id) else {
        let text = format!("there is no class {}: see `mooseng class list`", request.class);
        return Err(Failure::new(Code::NotFound, text));
    };
    let class = view.get::<Classes>(&id).map_err(broken)?.unwrap_or_default();
    vet_width(shared, &class, None)?;
    let setattr = pb::SetattrOp { inode: attr.inode, class: Some(class.id), ..Default::default() };
    let what = String::from_utf8_lossy(&request.path).into_owned();
    one_operation(shared, pb::op::Op::Setattr(setattr), &what).await?;
    Ok(class.id.into())
}

/// Refuses a class that needs more chunkservers than the cluster has, or would have without the server `without`.
fn vet_width(
    shared: &Shared,
    class: &pb::StorageClass,
    without: Option<ServerId>,
) -> Result<(), Failure> {
    let layout = class.layout.unwrap_or_default();
    let rows = chunkservers::rows(shared).map_err(|error| Failure::broken(shared, &error))?;
    let active = rows.iter().filter(|row| row.state() == pb::ServerState::Active);
    let usable = active.filter(|row| Some(ServerId(row.id)) != without).count();
    let width = layout.data as usize + layout.parity as usize;
    if width <= usable {
        return Ok(());
    }
    let remedy = match without {
        None => format!("the cluster has {usable}: add some, or choose a narrower class"),
        Some(server) => format!("without {server} the cluster has {usable}: add one first"),
    };
    let text = format!(
        "class {} ({}+{}) needs {width} chunkservers, {remedy}",
        class.name, layout.data, layout.parity
    );
    Err(Failure::new(Code::FailedPrecondition, text))
}

/// Carries out one operation in a session that is opened for it.
pub(super) async fn one_operation(
    shared: &Shared,
    mut op: pb::op::Op,
    what: &str,
) -> Result<(), Failure> {
    let open = pb::OpenSessionCmd {
        client_nonce: seam::rng::random_u64() | 1,
        host: "administration".to_owned(),
        leases: true,
        ..Default::default()
    };
    let (_, _, opened) = shared.propose(proposal::Kind::OpenSession(open)).await?;
    let Some(outcome::Kind::Session(session)) = opened.kind else {
        return Err(Failure::errno("session", Errno::new(opened.errno)));
    };
    if let pb::op::Op::Create(create) = &mut op {
        create.inode = session.first_inode;
    }
    let id = SessionId(session.session);
    // If this call is dropped before it ends the session, the session expires like any other.
    shared.leader_state().sessions.heard(id);
    let errno = in_session(shared, id, op).await?;
    let end = pb::EndSessionCmd { session: id.get(), expired: false };
    shared.propose(proposal::Kind::EndSession(end)).await?;
    shared.leader_state().sessions.forget(id);
    Errno::check(errno).map_err(|errno| Failure::errno(what, errno))
}

/// Carries out one operation in this session; returns its errno. If a mount holds the inode, it must give that back
/// first: it computes the results of its own operations from the attributes that it knows, and these must not change
/// beside it.
async fn in_session(shared: &Shared, session: SessionId, op: pb::op::Op) -> Result<i32, Failure> {
    let give_up = seam::now() + RECALL_DEADLINE;
    let mut seq = 0;
    loop {
        seq += 1;
        let batch = pb::Batch {
            session: session.get(),
            first_seq: seq,
            acked_seq: seq - 1,
            ops: vec![pb::Op { op: Some(op.clone()), ..pb::Op::default() }],
        };
        let (_, _, outcome) = shared.propose(proposal::Kind::Batch(batch)).await?;
        let Some(outcome::Kind::Batch(reply)) = outcome.kind else {
            return Ok(Errno::new(outcome.errno).get());
        };
        let result = reply.results.first().copied().unwrap_or_default();
        if result.held == 0 || seam::now() >= give_up {
            return Ok(if reply.errno == 0 { result.errno } else { reply.errno });
        }
        sessions::renew(shared, session);
        let until = give_up.min(seam::now() + Duration::from_secs(1));
        recall::wait(shared, session, &[result.held], until).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_become_codes_that_say_whether_to_repeat_the_call() {
        use crate::raft::ProposeError;
        let code = |error: ProposeError| Failure::from(error).code;
        assert_eq!(code(ProposeError::NotLeader(None)), Code::Unavailable);
        assert_eq!(code(ProposeError::Refused("x".to_owned())), Code::FailedPrecondition);
        assert_eq!(code(ProposeError::Deadline), Code::Unknown);
        assert_eq!(Failure::errno("/a", Errno::ENOENT).code, Code::NotFound);
        assert!(Failure::errno("/a", Errno::ENOENT).message.starts_with("/a: "));
    }
}
