//! Answers the calls of clients, masters and other chunkservers.

mod reads;

use super::{Shared, add, changes, rebuild};
use mooseng_core::ids::Term;
use mooseng_core::limits::HOLES_MAX;
use mooseng_core::trust::Trust;
use mooseng_core::trust::ticket::Right;
use mooseng_core::{guard, mark, pb, seam};
use mooseng_store::{Append, ReplicaId, Status, StoreError};
use mooseng_wire::{Call, Handler, Incoming, Outgoing, Peer, Refusal, RefusalCode, calls};
use std::pin::Pin;
use std::sync::Arc;

/// Most replicas in one Stat call.
const STAT_REPLICAS_MAX: usize = 4096;

type Answer = Pin<Box<dyn Future<Output = Result<Outgoing, Refusal>> + Send>>;

pub(super) struct Answers(pub Arc<Shared>);

impl Handler for Answers {
    fn region(&self) -> &str {
        self.0.pool.region()
    }

    fn trust(&self) -> Arc<Trust> {
        self.0.pool.trust().clone()
    }

    fn handle(self: Arc<Answers>, peer: Arc<Peer>, request: Incoming) -> Answer {
        let shared = self.0.clone();
        Box::pin(async move {
            let began = seam::now();
            let [appends, syncs, reads] = &shared.counters.latencies;
            match request.method {
                calls::Append::METHOD => {
                    append(&shared, &peer, request).await.inspect(|_| appends.ended(began))
                }
                calls::Sync::METHOD => {
                    sync(&shared, &peer, &request).await.inspect(|_| syncs.ended(began))
                }
                calls::Read::METHOD => {
                    reads::read(&shared, &peer, &request).await.inspect(|_| reads.ended(began))
                }
                _ if guard!(
                    SERVER_OBEYS_UNLISTED_KEY,
                    !shared.pool.trust().is_master(peer.proof.as_ref(), None)
                ) =>
                {
                    Err(Refusal::new(
                        RefusalCode::Unproven,
                        "the caller is not a master of this cluster",
                    ))
                }
                calls::Seal::METHOD => seal(&shared, &request).await,
                calls::Delete::METHOD => delete(&shared, &request).await,
                calls::Punch::METHOD => punch(&shared, &request).await,
                calls::CopyRuns::METHOD => Box::pin(copy(&shared, &request)).await,
                calls::ChangeDisk::METHOD => change_disk(&shared, &request).await,
                calls::Stat::METHOD => stat(&shared, &request).await,
                calls::Rebuild::METHOD => {
                    let question = request.decode::<calls::Rebuild>()?;
                    obey(&shared, question.term)?;
                    let reply = rebuild::rebuild(&shared, question, request.deadline).await?;
                    Ok(Outgoing::new::<calls::Rebuild>(&reply))
                }
                method => Err(Refusal::not_served(method)),
            }
        })
    }
}

/// Each error of the store has its refusal code on the wire.
pub(super) fn refusal(error: StoreError) -> Refusal {
    let code = match &error {
        StoreError::Bad(_) => RefusalCode::BadRequest,
        StoreError::NoSuchReplica(_) => RefusalCode::NoSuchReplica,
        StoreError::WrongOffset { .. } => RefusalCode::WrongOffset,
        StoreError::NotDurable { .. } => RefusalCode::NotDurable,
        StoreError::Corrupt(_) | StoreError::Read(_) => RefusalCode::Corrupt,
        StoreError::DiskFailed(_) => RefusalCode::DiskFailed,
        StoreError::NoSpace(_) => RefusalCode::NoSpace,
        StoreError::Busy(_) => RefusalCode::Busy,
        StoreError::Closed => RefusalCode::ShuttingDown,
    };
    Refusal::new(code, error.to_string())
}

/// The replica id in a request.
pub(super) fn replica(raw: Option<&pb::ReplicaId>) -> Result<ReplicaId, Refusal> {
    raw.and_then(ReplicaId::from_pb)
        .ok_or_else(|| Refusal::new(RefusalCode::BadRequest, "the request has no valid replica id"))
}

fn check_ticket(
    shared: &Shared,
    peer: &Peer,
    ticket: &[u8],
    replica: Option<pb::ReplicaId>,
    right: Right,
) -> Result<(), Refusal> {
    if !shared.pool.trust().is_enforced() {
        return Ok(());
    }
    shared.tickets.check(peer, ticket, &replica.unwrap_or_default(), right)
}

/// Refuses a master's command if a command of a higher term has arrived before (invariant A2).
fn obey(shared: &Shared, term: u64) -> Result<(), Refusal> {
    if shared.terms.obey(Term(term)) {
        return Ok(());
    }
    mark!("chunkserver: command of an old term refused");
    let known = shared.terms.highest();
    let what = format!("this command is from term t{term}, but the current term is {known}");
    Err(Refusal::new(RefusalCode::StaleTerm, what))
}

/// Refuses an append that was meant for another server, or for an earlier incarnation of this one
/// (invariant A2).
///
/// This address may have belonged to another server before, for example until the machine got a new
/// disk. The masters would never look for that server's replica here, but the client would count it
/// as stored.
///
/// An append that creates a replica names the server's incarnation at the time when the masters
/// opened the chunk. If the server has restarted since, it has forgotten which replicas were
/// deleted, and this one may be among them.
fn check_addressee(shared: &Shared, question: &pb::AppendRequest) -> Result<(), Refusal> {
    let server = question.server;
    let incarnation = question.incarnation;
    let own = shared.known().server.map_or(0, |own| own.0);
    if guard!(SERVER_IDENTIFIED_BY_ADDRESS, server != 0 && server != own) {
        mark!("chunkserver: append to another server's replica refused");
        let what =
            format!("the request is for chunkserver {server}, but this is chunkserver {own}");
        return Err(Refusal::new(RefusalCode::WrongNode, what));
    }
    if incarnation != 0 && incarnation != shared.incarnation.0 {
        mark!("chunkserver: first append for another start refused");
        let what = format!("chunkserver {own} has restarted since the chunk was opened");
        return Err(Refusal::new(RefusalCode::WrongNode, what));
    }
    Ok(())
}

async fn append(shared: &Shared, peer: &Peer, request: Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Append>()?;
    check_ticket(shared, peer, &question.ticket, question.replica, Right::Write)?;
    let id = replica(question.replica.as_ref())?;
    check_addressee(shared, &question)?;
    let Incoming { body, payload, memory, .. } = request;
    // Frees the memory of the body while the append waits for its disk.
    drop(body);
    let bytes = payload.len();
    let offset = question.offset;
    let create = question.create;
    let append = Append::checked(id, offset, payload, question.crcs, create).map_err(refusal)?;
    let length = shared
        .append((append, question.wish.unwrap_or_default()), question.sync, &memory)
        .await
        .map_err(refusal)?;
    add(&shared.counters.appends, 1);
    add(&shared.counters.appended_bytes, bytes);
    let reply = pb::AppendReply { length, incarnation: shared.incarnation.0 };
    Ok(Outgoing::new::<calls::Append>(&reply))
}

/// Makes a replica durable. Refused if another incarnation of this server acknowledged the bytes,
/// or if the replica is shorter than the client needs (invariant A1).
async fn sync(shared: &Shared, peer: &Peer, request: &Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Sync>()?;
    check_ticket(shared, peer, &question.ticket, question.replica, Right::Write)?;
    let id = replica(question.replica.as_ref())?;
    if question.incarnation != shared.incarnation.0 {
        mark!("chunkserver: sync of another incarnation refused");
        let what = "this chunkserver has restarted since it acknowledged the data";
        return Err(Refusal::new(RefusalCode::WrongIncarnation, what));
    }
    let durable =
        shared.found(id).map_err(refusal)?.sync(id, question.up_to).await.map_err(refusal)?;
    Ok(Outgoing::new::<calls::Sync>(&pb::SyncReply { durable }))
}

/// Seals a replica. If it is shorter than asked, it stays as it is, and the reply gives its length;
/// 0 if this server does not have it.
async fn seal(shared: &Shared, request: &Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Seal>()?;
    obey(shared, question.term)?;
    let id = replica(question.replica.as_ref())?;
    let sealed = match shared.found(id) {
        Ok(writer) => writer.seal(id, question.length).await,
        Err(error) => Err(error),
    };
    let length = match sealed {
        Ok(length) => length,
        Err(StoreError::NotDurable { length, .. }) => length,
        Err(StoreError::NoSuchReplica(_)) => 0,
        Err(error) => return Err(refusal(error)),
    };
    Ok(Outgoing::new::<calls::Seal>(&pb::SealReply { length }))
}

async fn delete(shared: &Shared, request: &Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Delete>()?;
    obey(shared, question.term)?;
    let id = replica(question.replica.as_ref())?;
    // From here on no late append or rebuild can create the replica again.
    let drives = {
        let drives = shared.drives.lock();
        drives.stores().for_each(|store| store.disown(id));
        drives.clone()
    };
    shared.paused.give_up(id).await;
    // A failed create or an earlier delete may have removed the replica's file without syncing the
    // directory, and a power loss would bring the file back. So every disk syncs the directories of
    // such removals. A disk that is out of use cannot do that: the delete fails, and the leader
    // repeats it.
    let is_absent = drives.of(id).is_none();
    for drive in &drives.open {
        // Up to 0.3.0 a repeated rebuild could leave the replica on two disks.
        if is_absent || drive.store().status(id).is_some() {
            drive.writer.delete(id).await.map_err(refusal)?;
            drive.state.lock().giving.is_deleted(id);
        }
    }
    if let Some(missing) =
        drives.missing.first().filter(|_| guard!(MISSING_DISK_KEEPS_DELETED, is_absent))
    {
        return Err(refusal(StoreError::DiskFailed(missing.path.clone())));
    }
    Ok(Outgoing::new::<calls::Delete>(&pb::DeleteReply {}))
}

async fn change_disk(shared: &Arc<Shared>, request: &Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::ChangeDisk>()?;
    // A change must not stop half-way when the leader gives up waiting.
    let done = seam::spawn(changes::carry_out(shared.clone(), question)).await;
    let refusal = done.map_err(|_| refusal(StoreError::Closed))?.err().unwrap_or_default();
    Ok(Outgoing::new::<calls::ChangeDisk>(&pb::ChangeDiskReply { refusal }))
}

async fn punch(shared: &Shared, request: &Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Punch>()?;
    obey(shared, question.term)?;
    let id = replica(question.replica.as_ref())?;
    if question.holes.len() > HOLES_MAX {
        return Err(Refusal::new(RefusalCode::BadRequest, "too many holes in one request"));
    }
    shared.found(id).map_err(refusal)?.punch(id, question.holes).await.map_err(refusal)?;
    Ok(Outgoing::new::<calls::Punch>(&pb::PunchReply {}))
}

async fn copy(shared: &Shared, request: &Incoming) -> Result<Outgoing, Refusal> {
    let mut question = request.decode::<calls::CopyRuns>()?;
    obey(shared, question.term)?;
    // The appends to this server itself need that memory, and few copies run at a time.
    request.memory.pass_on();
    let busy = |_| Refusal::new(RefusalCode::Busy, "too many copy jobs are in progress");
    let _permit = shared.copies.try_acquire().map_err(busy)?;
    if let Some((own, mut listens)) = shared.known().server.zip(shared.listens.get().copied()) {
        // Behind a router the server may not reach the address that it advertises.
        if listens.ip().is_unspecified() {
            listens.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
        }
        let named =
            question.sources.iter_mut().chain(&mut question.target).flat_map(|it| &mut it.servers);
        named.filter(|it| it.server == own.get()).for_each(|it| it.address = listens.to_string());
    }
    let rests_at = seam::now() + seam::now().until(request.deadline) / 4;
    let reply =
        mooseng_chunks::copier::copy((&shared.pool, &shared.limits), &question, rests_at).await;
    let bad =
        || Refusal::new(RefusalCode::BadRequest, "the ranges to copy do not fit their chunks");
    Ok(Outgoing::new::<calls::CopyRuns>(&reply.ok_or_else(bad)?))
}

async fn stat(shared: &Shared, request: &Incoming) -> Result<Outgoing, Refusal> {
    let question = request.decode::<calls::Stat>()?;
    if question.replicas.len() > STAT_REPLICAS_MAX {
        return Err(Refusal::new(RefusalCode::BadRequest, "too many replicas in one request"));
    }
    let mut states = Vec::with_capacity(question.replicas.len());
    for raw in &question.replicas {
        let id = replica(Some(raw))?;
        if question.verify
            && let Some(writer) = shared.writer_of(id)
        {
            // Errors are ignored: the status below shows what these calls found.
            let _ = writer.review(id).await;
            let _ = writer.verify(id).await;
        }
        let status = shared.writer_of(id).and_then(|writer| writer.store().status(id));
        let mut found = status.map_or_else(|| absent(*raw), state);
        if let Some(writer) = shared.writer_of(id).filter(|_| question.holes) {
            let store = writer.store().clone();
            found.holes = seam::blocking(move || store.holes(id)).await.unwrap_or_default();
        }
        if question.kinds {
            found.kind = shared.drives().of(id).map(|drive| drive.kind()).unwrap_or_default();
        }
        states.push(found);
    }
    Ok(Outgoing::new::<calls::Stat>(&pb::StatReply { states }))
}

fn absent(replica: pb::ReplicaId) -> pb::ReplicaState {
    pb::ReplicaState { replica: Some(replica), ..Default::default() }
}

/// The state of a replica, as a message.
pub(super) fn state(status: Status) -> pb::ReplicaState {
    pb::ReplicaState {
        replica: Some(status.id.to_pb()),
        present: true,
        length: status.length,
        durable: status.durable,
        sealed: status.sealed,
        corrupt: status.corrupt,
        is_readable: status.is_readable,
        kind: String::new(),
        holes: Vec::new(),
    }
}
