//! Chunkservers: the leader registers them, takes their heartbeats and full reports, and declares
//! silent ones dead by a committed command.

mod adoption;
pub(super) mod beats;
pub(super) mod clones;
pub(super) mod digests;
pub(super) mod power_on;
pub(super) mod reports;
pub(super) mod silent_regions;
pub(super) mod strays;

use crate::Shared;
use crate::access::authority;
use crate::access::gate::{self, was_removed};
use crate::chunks::{bad_replicas, seals};
use crate::leadership::{self, must_lead, refusal};
use crate::node::probe;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{ChunkId, ServerId, Term, Uuid};
use mooseng_core::labels;
use mooseng_core::limits::DISKS_MAX;
use mooseng_core::posix::Feature;
use mooseng_core::{guard, mark, pb, seam};
use mooseng_namespace::tables::{Chunks, Masters, ServerUuids, Servers};
use mooseng_placement::{ServerView, domain_labels};
use mooseng_tables::{Read, TableError};
use mooseng_wire::address::{self, ADDRESS_BYTES_MAX, ADDRESSES_MAX};
use mooseng_wire::{Outgoing, Refusal, RefusalCode, calls};
use std::collections::BTreeMap;

/// Most labels of a chunkserver.
const LABELS_MAX: usize = 64;
/// Most chunkservers that a mount dials at its start.
const SAMPLE_MAX: usize = 8;

/// Every committed server.
pub(crate) fn rows(shared: &Shared) -> Result<Vec<pb::ServerRow>, TableError> {
    let view = shared.raft.view();
    view.range::<Servers>(&ServerId(0), None).map(|row| row.map(|(_, row)| row)).collect()
}

/// Every committed server with what placement and repair need to know of it.
pub(crate) fn views(shared: &Shared) -> Result<BTreeMap<ServerId, ServerView>, TableError> {
    let rows = rows(shared)?;
    let leader = shared.leader_state();
    let view = |(row, labels): (&pb::ServerRow, _)| {
        (ServerId(row.id), ServerView { labels, ..leader.beats.view(row, &shared.limits) })
    };
    Ok(rows.iter().zip(domain_labels(&rows)).map(view).collect())
}

/// Registers a chunkserver that starts: a new one gets a number, a known one keeps its own.
pub(crate) async fn register(
    shared: &Shared,
    key: bytes::Bytes,
    mut request: pb::RegisterRequest,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    if let Some(why) = knows_other_restore(shared, request.highest_term) {
        return registered(shared, ServerId(0), Some(why));
    }
    stop_if_old_copy(shared, request.server, request.highest_term)?;
    check_registration(&request)?;
    let founded = mooseng_namespace::cluster(&shared.raft.view()).map_err(shared.stops())?;
    if founded.is_none() {
        return Err(Refusal::new(
            RefusalCode::Busy,
            "the cluster is still initialising: try again",
        ));
    }
    let rows = rows(shared).map_err(shared.stops())?;
    let known = rows.iter().find(|r| r.uuid == request.uuid || r.id == request.server).cloned();
    let own = known.as_ref().map_or(&[][..], |row| &row.labels);
    request.labels = labels::settle(&request.labels, own, &all_labels(shared, &rows)?);
    check_registration(&request)?;
    if let Some([one, other]) =
        labels::two_regions(&request.labels).filter(|_| request.labels != own)
    {
        let why = format!("the labels specify two regions, {one:?} and {other:?}: keep only one");
        return registered(shared, ServerId(0), Some(why));
    }
    let refused = refuse(shared, &rows, known.as_ref(), &request).await?;
    if refused.is_some() {
        return registered(shared, ServerId(0), refused);
    }
    if !shared.raft.has(Feature::Addresses) {
        request.others.clear();
    }
    request.machine =
        pb::clip(&request.machine, if shared.raft.has(Feature::Disks) { 64 } else { 0 });
    let disks: Vec<_> = request.disks.iter().map(|d| d.disk.clone()).collect();
    let current = known.as_ref().is_some_and(|row| {
        (&row.address, &row.others) == (&request.address, &request.others)
            && (&row.labels, &row.machine) == (&request.labels, &request.machine)
            && row.disks == disks
            && (key.is_empty() || row.key == key)
            && row.state() != pb::ServerState::Dead
    });
    // A known server that sends number 0 never received the reply to its first registration.
    let mut server = ServerId(known.as_ref().map_or(request.server, |row| row.id));
    if !current {
        let command = pb::RegisterServerCmd {
            uuid: request.uuid,
            address: request.address,
            others: request.others,
            labels: request.labels,
            machine: request.machine,
            disks,
            key,
        };
        let (_, _, outcome) =
            shared.propose(pb::proposal::Kind::RegisterServer(command)).await.map_err(refusal)?;
        let Some(pb::outcome::Kind::Id(id)) = outcome.kind else {
            let error = format!("registration refused: {}", Errno::new(outcome.errno));
            return registered(shared, ServerId(0), Some(error));
        };
        server = ServerId(id);
    }
    if known.is_some_and(|row| row.state() == pb::ServerState::Dead) {
        mark!("dead chunkserver returned");
    }
    shared.leader_state().beats.take_beat(
        server,
        request.incarnation,
        request.disks,
        &shared.limits,
    );
    shared.leader_state().holders.register(server, request.incarnation);
    registered(shared, server, None)
}

/// The labels of these servers, and the regions of the masters as labels.
fn all_labels(shared: &Shared, rows: &[pb::ServerRow]) -> Result<Vec<String>, Refusal> {
    let mut all = Vec::from_iter(rows.iter().flat_map(|row| row.labels.clone()));
    for member in shared.raft.members() {
        let row = shared.raft.view().get::<Masters>(&member.node).map_err(shared.stops())?;
        all.extend(row.map(|row| format!("region={}", row.region)));
    }
    Ok(all)
}

/// Why a server may not register; `None` if it may. `known` is the row with its uuid or number.
async fn refuse(
    shared: &Shared,
    rows: &[pb::ServerRow],
    known: Option<&pb::ServerRow>,
    request: &pb::RegisterRequest,
) -> Result<Option<String>, Refusal> {
    let removed = refuse_removed(shared, request).map_err(shared.stops())?;
    if let Some(why) = removed.or_else(|| known.and_then(|row| contradiction(row, request))) {
        return Ok(Some(why));
    }
    if known.is_none() && request.server != 0 {
        return Ok(Some(gate::never_known(ServerId(request.server))));
    }
    let may_have_moved = known
        .is_some_and(|row| row.address != request.address || row.state() != pb::ServerState::Dead);
    let taken = async {
        for row in rows.iter().filter(|row| holds_address(row, request, known.is_none())) {
            // Two servers may have swapped their addresses. One of them registers first.
            if !may_have_moved
                || matches!(clones::at_its_address(shared, row).await, probe::Answer::Process(_))
            {
                return Some(address_taken(row));
            }
        }
        None
    };
    let Some(row) = known else { return Ok(taken.await) };
    let (taken, copy) = tokio::join!(biased; taken, clones::refusal(shared, row, request));
    if taken.is_some() { Ok(taken) } else { copy }
}

/// Answers the call Servers.
pub(crate) fn sample(shared: &Shared) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    let rows = rows(shared).map_err(shared.stops())?;
    let leader = shared.leader_state();
    let alive = rows.into_iter().filter(|row| leader.beats.view(row, &shared.limits).alive);
    let named = alive.take(SAMPLE_MAX).map(|pb::ServerRow { id, address, others, .. }| {
        pb::ServerAddr { server: id, address, others, alive: true, ..Default::default() }
    });
    Ok(Outgoing::new::<calls::Servers>(&pb::ServersReply { servers: named.collect() }))
}

/// The refusal of a server that has obeyed another history in this epoch or a later one, while this
/// one is being restored. Both would give the same ids (invariant U2).
fn knows_other_restore(shared: &Shared, term: u64) -> Option<String> {
    let is_other = mooseng_raft::is_of_other_restore(Term(term), shared.raft.term());
    (is_other && leadership::is_restoring(shared)).then(|| {
        let epoch = Term(term).epoch();
        format!(
            "this chunkserver has already seen epoch {epoch}, so it cannot follow the restored \
             master: restore the backup again with --epoch {}",
            epoch + 1
        )
    })
}

/// Ends the only voter of a group if a chunkserver has seen a higher term (invariant B4). No other
/// master can have led since this one, so its directory is an old copy, and what it acknowledged
/// would be lost when the real one returns.
fn stop_if_old_copy(shared: &Shared, server: u64, term: u64) -> Result<(), Refusal> {
    let own = shared.raft.term();
    let is_alone = || {
        shared
            .raft
            .members()
            .iter()
            .all(|member| member.voter == (member.node == shared.raft.node()))
    };
    // In clear any process could end the master in this way.
    if term <= own.get() || server == 0 || !shared.pool.trust().is_enforced() || !is_alone() {
        return Ok(());
    }
    let why = format!(
        "chunkserver {server} has seen term t{term}, but this master is only at {own}, so the \
         master's data directory is an old copy: start the newer copy, or if that is lost, stop \
         the chunkservers and remove their `term` files"
    );
    (shared.fatal)(&why);
    Err(Refusal::new(RefusalCode::ShuttingDown, why))
}

fn check_registration(request: &pb::RegisterRequest) -> Result<(), Refusal> {
    let fits = Uuid::from_bytes(&request.uuid).is_some()
        && request.labels.len() <= LABELS_MAX
        && request.disks.len() <= DISKS_MAX
        && address::are_bounded(
            &[std::slice::from_ref(&request.address), &request.others].concat(),
        )
        && request.labels.iter().all(|l| l.len() <= ADDRESS_BYTES_MAX);
    if fits {
        return Ok(());
    }
    Err(Refusal::new(
        RefusalCode::BadRequest,
        format!(
            "a chunkserver must register with a 16-byte UUID and at most {LABELS_MAX} labels, \
             {DISKS_MAX} disks and {ADDRESSES_MAX} addresses; each address and label is limited to \
             {ADDRESS_BYTES_MAX} bytes"
        ),
    ))
}

/// Why the server that registers can not be the committed one in `row`, although it has the same
/// uuid or number. `None` if it can.
fn contradiction(row: &pb::ServerRow, request: &pb::RegisterRequest) -> Option<String> {
    if row.uuid != request.uuid {
        return Some(format!(
            "chunkserver {} is registered with a different UUID: these data directories belong to \
             another chunkserver",
            request.server
        ));
    }
    if request.server != 0 && row.id != request.server {
        return Some(format!(
            "this chunkserver is registered with id {}, not {}",
            row.id, request.server
        ));
    }
    None
}

/// Refuses a server that an administrator removed (invariant A2): it may hold replicas that it
/// should have deleted. Of a server that was removed some time ago only the uuid is still known.
fn refuse_removed(
    shared: &Shared,
    request: &pb::RegisterRequest,
) -> Result<Option<String>, TableError> {
    let view = shared.raft.view();
    let Some(known) = view.get::<ServerUuids>(&request.uuid.to_vec())? else { return Ok(None) };
    let server = ServerId(known.id);
    let row = view.get::<Servers>(&server)?;
    if row.is_some_and(|row| row.state() != pb::ServerState::Removed) {
        return Ok(None);
    }
    mark!("removed chunkserver refused");
    Ok(Some(was_removed(server)))
}

/// Whether `row` is another server that has the address of the one that registers. A dead one keeps
/// it only against a server that `is_new` and has started by itself.
fn holds_address(row: &pb::ServerRow, request: &pb::RegisterRequest, is_new: bool) -> bool {
    let in_use = match row.state() {
        pb::ServerState::Active | pb::ServerState::Draining => true,
        pb::ServerState::Dead => {
            guard!(MOUNT_POINT_BECOMES_SERVER, is_new && request.is_unattended)
        }
        _ => false,
    };
    in_use && row.uuid != request.uuid && row.address == request.address
}

/// Refuses a server at the address of the one in `row`. Most likely it is that other server, and
/// its disk is not mounted: with an empty mount point it looks like a new server (invariant A2).
fn address_taken(row: &pb::ServerRow) -> String {
    mark!("another chunkserver at a known one's address refused");
    format!(
        "{} is the address of chunkserver {}, but these data directories do not belong to it: \
         mount its disks, or choose another address with --listen; if its disks are lost, wait \
         until it is declared dead, then remove it or start this chunkserver once with \
         --join TOKEN",
        row.address, row.id
    )
}

fn registered(
    shared: &Shared,
    server: ServerId,
    error: Option<String>,
) -> Result<Outgoing, Refusal> {
    let reply = pb::RegisterReply {
        errno: if error.is_some() { Errno::EPERM.get() } else { 0 },
        ticket_keys: authority::for_server(shared, server)?.0,
        server: server.get(),
        cluster: shared.cluster.0.to_vec().into(),
        error: error.unwrap_or_default(),
        heartbeat_ms: u64::try_from(shared.limits.server_heartbeat.as_millis()).unwrap_or(1000),
    };
    Ok(Outgoing::new::<calls::Register>(&reply))
}

/// Takes a chunkserver's heartbeat. ESTALE means that the server must register again.
pub(crate) fn heartbeat(
    shared: &std::sync::Arc<Shared>,
    request: pb::HeartbeatRequest,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    let server = ServerId(request.server);
    if knows_other_restore(shared, request.highest_term).is_some() {
        let reply = pb::HeartbeatReply { errno: Errno::ESTALE.get(), ..Default::default() };
        return Ok(Outgoing::new::<calls::Heartbeat>(&reply));
    }
    stop_if_old_copy(shared, request.server, request.highest_term)?;
    let (ticket_keys, roster_version) = authority::for_server(shared, server)?;
    let mut reply = pb::HeartbeatReply {
        term: shared.raft.term().get(),
        ticket_keys,
        roster_version,
        has_digests: shared.raft.has(Feature::Digests),
        ..Default::default()
    };
    let known = shared.raft.view().get::<Servers>(&server).map_err(shared.stops())?;
    reply.draining_disks = known.iter().flat_map(|row| row.draining_disks.clone()).collect();
    let active = known.is_some_and(|row| {
        matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining)
            && request.addresses.split_first().is_none_or(|(first, others)| {
                let are_kept = shared.raft.has(Feature::Addresses);
                *first == row.address && (others == row.others || !are_kept)
            })
    });
    let is_holder =
        || request.starting || shared.leader_state().holders.serves(server, request.incarnation);
    if !active || request.disks.len() > DISKS_MAX || !is_holder() {
        reply.errno = Errno::ESTALE.get();
        return Ok(Outgoing::new::<calls::Heartbeat>(&reply));
    }
    if request.starting {
        let mut leader = shared.leader_state();
        if leader.holders.starts(server, request.incarnation, &shared.limits) {
            leader.beats.take_starting_beat(server, request.incarnation, &shared.limits);
        }
        return Ok(Outgoing::new::<calls::Heartbeat>(&reply));
    }
    let reported = {
        let mut leader = shared.leader_state();
        leader.beats.note_about(server, &request.version, request.clock_ms);
        leader.beats.note_keys(server, request.roster_version, request.ticket_epoch);
        let beat =
            leader.beats.take_beat(server, request.incarnation, request.disks, &shared.limits);
        beat.copies = request.copies;
        beat.surplus_bytes = request.surplus_bytes;
        beat.host = pb::clip(&request.host, 64);
        leader.tiering.take_surplus(server, &request.surplus);
        reply.has_tiers = leader.tiering.is_on;
        leader.leaving.take(server, &request.leaving, !reply.draining_disks.is_empty());
        leader.reports.has_reported(server, request.incarnation)
    };
    // Every reply asks for the report until the server has sent one since its last start, because
    // replies may be lost.
    reply.send_report = !reported;
    for (nth, replica) in request.bad.iter().enumerate() {
        bad_replicas::found(shared, replica, request.are_readable.get(nth) == Some(&true));
    }
    Ok(Outgoing::new::<calls::Heartbeat>(&reply))
}

/// Takes a client's report that it could not use a chunk. If the client was writing the chunk, the
/// leader seals it at its committed length, so that repair can begin (invariant A3). Otherwise it
/// has the replicas verified that the client could not read.
pub(crate) async fn report_chunk(
    shared: &std::sync::Arc<Shared>,
    pass: &gate::Pass,
    request: pb::ReportChunkRequest,
) -> Result<Outgoing, Refusal> {
    must_lead(shared)?;
    let chunk =
        shared.raft.view().get::<Chunks>(&ChunkId(request.chunk)).map_err(shared.stops())?;
    let lent = || {
        mooseng_namespace::lent_to(&pass.grant, &shared.raft.view(), request.chunk)
            .map_err(shared.stops())
    };
    let mut errno = 0;
    match chunk {
        None => errno = Errno::ENOENT.get(),
        Some(chunk) if !pass.covers(shared, chunk.volume)? && lent()?.is_empty() => {
            errno = Errno::ENOENT.get()
        }
        Some(chunk) if request.writing => {
            if chunk.session == request.session && chunk.state() == pb::ChunkState::Open {
                seals::seal(shared, &chunk).await?;
            }
        }
        Some(chunk) => {
            for bad in request.bad.iter().take(mooseng_core::limits::SHARDS_MAX) {
                bad_replicas::check_reported(shared, &chunk, bad);
            }
        }
    }
    Ok(Outgoing::new::<calls::ReportChunk>(&pb::ReportChunkReply { errno }))
}

/// Declares those servers dead that have been silent for longer than `server_dead`.
pub(crate) async fn declare_dead(shared: &Shared) -> Result<(), Refusal> {
    let rows = rows(shared).map_err(shared.stops())?;
    let spared = silent_regions::spared(shared, &rows);
    for row in rows {
        let server = ServerId(row.id);
        let in_use = matches!(row.state(), pb::ServerState::Active | pb::ServerState::Draining);
        if leadership::noticed_stall(shared) || crate::node::succession::excuses_silence(shared) {
            return Ok(());
        }
        let silence = shared.leader_state().beats.silence(server);
        let is_spared =
            guard!(SILENT_REGION_DECLARED_DEAD, spared.contains(pb::region_of(&row.labels)));
        let is_awaited = || {
            guard!(MAINTAINED_SERVER_DECLARED_DEAD, is_maintained(shared, &row))
                || power_on::may_be_booting(shared, server)
        };
        if in_use && !is_spared && !is_awaited() && silence > shared.limits.server_dead {
            tracing::warn!(
                %server,
                address = row.address,
                ?silence,
                "chunkserver declared dead; its chunks will be rebuilt elsewhere"
            );
            mark!("chunkserver declared dead");
            set_state(shared, server, pb::ServerState::Dead).await?;
        }
    }
    Ok(())
}

/// Whether an administrator has put the server into maintenance, and that has not ended.
pub(crate) fn is_maintained(shared: &Shared, row: &pb::ServerRow) -> bool {
    row.maintained_until_ns > 0 && shared.raft.steady_ns() < row.maintained_until_ns
}

/// Commits a server's state.
pub(crate) async fn set_state(
    shared: &Shared,
    server: ServerId,
    state: pb::ServerState,
) -> Result<(), Refusal> {
    let command = pb::ServerStateCmd { server: server.get(), state: state as i32 };
    let (_, _, outcome) =
        shared.propose(pb::proposal::Kind::ServerState(command)).await.map_err(refusal)?;
    Errno::check(outcome.errno).map_err(|errno| {
        Refusal::new(RefusalCode::BadRequest, format!("chunkserver {server}: {errno}"))
    })
}

/// Waits until every chunkserver that is alive has the present roster and ticket keys, at most for
/// `server_suspect`.
pub(crate) async fn await_servers(shared: &Shared) -> Result<(), Refusal> {
    let Some(gate) = authority::gate(shared, &shared.raft.view())? else { return Ok(()) };
    let epoch = gate.ticket_keys.last().map_or(0, |key| key.epoch);
    let lags = || shared.leader_state().beats.lack_keys(gate.roster_version, epoch, &shared.limits);
    let give_up = seam::now() + shared.limits.server_suspect;
    while lags() && seam::now() < give_up {
        tokio::time::sleep(shared.limits.retry_pause).await;
    }
    Ok(())
}
