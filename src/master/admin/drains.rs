//! The administrator's calls that drain a chunkserver or a disk, and that add, remove and scrub
//! disks.

use super::chunkservers::each_chunk_on;
use super::classes::vet_width;
use super::failure::Failure;
use super::{linearizable_view, vet_rules};
use crate::chunks::replicas;
use crate::jobs::audit::Policies;
use crate::{Shared, chunkservers};
use mooseng_core::backoff::Backoff;
use mooseng_core::errno::Errno;
use mooseng_core::ids::ServerId;
use mooseng_core::pb::{self, change_disk_request::Change, proposal, region_of};
use mooseng_core::posix::Feature;
use mooseng_core::{guard, seam};
use mooseng_namespace::tables::{Classes, Holes, Servers};
use mooseng_placement::ServerView;
use mooseng_tables::{Read, View};
use mooseng_wire::{CallError, RefusalCode, calls};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::Code;

/// Deadline of a change of disks, below that of a forwarded call.
const CHANGE_DEADLINE: Duration = Duration::from_secs(18);

/// Has all chunks moved off a chunkserver, or cancels that.
pub(super) async fn drain(
    shared: &Shared,
    request: pb::DrainServerRequest,
) -> Result<u64, Failure> {
    let server = ServerId(request.server);
    let view = linearizable_view(shared).await?;
    let row = view.get::<Servers>(&server).map_err(shared.stops())?;
    let active = pb::ServerState::Active;
    let draining = pb::ServerState::Draining;
    let wanted = if request.cancel { active } else { draining };
    match row.map(|row| row.state()) {
        None => Err(Failure::not_found(format!("there is no chunkserver {server}"))),
        Some(state) if state == wanted => Ok(server.get()),
        Some(state) if state == active || state == draining => {
            if wanted == draining {
                vet_drain(shared, &view, server, request.force).await?;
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
                "chunkserver {server} is {}: its chunks are already rebuilt elsewhere \
                 automatically",
                if state == pb::ServerState::Dead { "dead" } else { "removed" }
            );
            Err(Failure::not_now(text))
        }
    }
}

/// The room that a drain may take on the other servers, for each kind of disk that a strict class
/// wants and for any.
struct Budget<'a> {
    shared: &'a Shared,
    takers: Vec<ServerId>,
    rooms: BTreeMap<String, BTreeSet<(u64, ServerId)>>,
}

impl Budget<'_> {
    /// Books a shard of the chunk on the emptiest server that has none. Returns whether it fits.
    fn book(&mut self, chunk: &pb::Chunk, kind: &str, bytes: u64) -> bool {
        let rooms = self.rooms.entry(kind.to_owned()).or_insert_with(|| {
            let beats = &self.shared.leader_state().beats;
            // A new leader gives a server that it has not heard yet the benefit of the doubt.
            let unheard = |id| if beats.alive(id, &self.shared.limits) { u64::MAX } else { 0 };
            let room = |id| beats.get(id).map_or(unheard(id), |beat| beat.movable_bytes(kind, &[]));
            self.takers.iter().map(|id| (room(*id), *id)).collect()
        });
        let free =
            rooms.iter().rev().find(|(_, id)| chunk.stored().all(|it| it.server != id.get()));
        let Some((room, server)) = free.copied().filter(|(room, _)| *room >= bytes) else {
            return false;
        };
        rooms.remove(&(room, server));
        rooms.insert((room - bytes, server))
    }
}

/// Refuses to drain a server if the others are too few for the chunks that it holds, or for new
/// files of the default class. Without `force` also if its replicas do not fit, together with those
/// of the other servers that are being drained.
async fn vet_drain(
    shared: &Shared,
    view: &View,
    server: ServerId,
    force: bool,
) -> Result<(), Failure> {
    let broken = shared.stops();
    let class = |id: u32| view.get::<Classes>(&id.into()).map(Option::unwrap_or_default);
    vet_width(shared, &class(0).map_err(broken)?, Some(server))?;
    let servers = chunkservers::views(shared).map_err(broken)?;
    let policies = Policies::read(shared, view).map_err(broken)?;
    let others = |state| {
        servers.iter().filter(move |it| it.1.state == state && *it.0 != server).map(|it| *it.0)
    };
    let leaving = Vec::from_iter(others(pb::ServerState::Draining).chain([server]));
    let mut budget = Budget {
        shared,
        takers: others(pb::ServerState::Active).collect(),
        rooms: BTreeMap::new(),
    };
    let mut held = BTreeMap::new();
    let mut unfit = 0;
    each_chunk_on(view, &leaving, |chunk| {
        let layout = chunk.layout.unwrap_or_default();
        let wish = policies.of(&chunk, &servers).wish;
        let holes = view
            .get::<Holes>(&mooseng_core::ids::ChunkId(chunk.id))
            .ok()
            .flatten()
            .unwrap_or_default()
            .holes;
        let freed = holes.iter().map(|hole| hole.end - hole.from).sum::<u64>()
            / u64::from(layout.data.max(1));
        let bytes = replicas::shard_len(&chunk).saturating_sub(freed);
        for replica in chunk.stored().filter(|it| leaving.contains(&ServerId(it.server))) {
            held.extend(
                (replica.server == server.get())
                    .then_some(((chunk.class, layout.data, layout.parity), layout)),
            );
            unfit += if budget.book(&chunk, if wish.is_strict { wish.kind } else { "" }, bytes) {
                0
            } else {
                bytes
            };
        }
    })
    .await
    .map_err(broken)?;
    for ((id, ..), layout) in held {
        let class = pb::StorageClass { layout: Some(layout), ..class(id).map_err(broken)? };
        vet_width(shared, &class, Some(server))?;
    }
    vet_room(&format!("chunkserver {server}"), unfit, force)
}

fn vet_room(what: &str, unfit_bytes: u64, force: bool) -> Result<(), Failure> {
    if force || !guard!(DRAIN_BEGINS_WITHOUT_ROOM, unfit_bytes > 0) {
        return Ok(());
    }
    Err(Failure::not_now(format!(
        "about {} MiB on {what} will not fit elsewhere, given the space reserved for users and the \
         device classes that strict classes require: add capacity, or remove files and empty the \
         trash; with --force, the drain moves what fits and then waits for free space",
        unfit_bytes.div_ceil(1 << 20)
    )))
}

/// Refuses to drain a disk without which a strict class has too few servers with its kind.
fn vet_strict(
    shared: &Shared,
    servers: &BTreeMap<ServerId, ServerView>,
    request: &pb::DrainDiskCmd,
) -> Result<(), Failure> {
    let view = shared.raft.view();
    let beats = &shared.leader_state().beats;
    let disks = |server| beats.get(server).map_or(&[][..], |beat| beat.disks()).iter();
    let Some(leaving) = disks(ServerId(request.server)).find(|it| it.disk == request.disk) else {
        return Ok(());
    };
    let is_alike = |it: &pb::DiskStatus| {
        it.takes_replicas() && it.kind == leaving.kind && it.disk != leaving.disk
    };
    let active = servers.iter().filter(|(_, it)| it.state == pb::ServerState::Active);
    let have = active.filter(|(id, _)| disks(**id).any(is_alike)).count() as u32;
    for (_, class) in view.range::<Classes>(&0, None).flatten() {
        let Some(tiers) = class.tiers.filter(|it| it.strict) else { continue };
        let wanted =
            [(tiers.kind, class.layout), (tiers.later_kind, class.after.and_then(|it| it.layout))];
        for (kind, layout) in wanted {
            let width = layout.map_or(0, |it| it.data + it.parity);
            if !kind.is_empty() && kind == leaving.kind && have < width {
                return Err(Failure::not_now(format!(
                    "strict class {} needs {width} chunkservers with device class {kind}, but \
                     without that disk the cluster has {have}: add one first; with --force, the \
                     drain waits until you do",
                    class.name
                )));
            }
        }
    }
    Ok(())
}

/// Has all replicas moved off one disk, or cancels that.
pub(super) async fn drain_disk(shared: &Shared, request: pb::DrainDiskCmd) -> Result<u64, Failure> {
    vet_rules(shared, Feature::Monitor)?;
    let server = ServerId(request.server);
    let servers = chunkservers::views(shared).map_err(shared.stops())?;
    let unfit = {
        let beats = &shared.leader_state().beats;
        let disks = beats.get(server).map_or(&[][..], |beat| beat.disks());
        let region = servers.get(&server).map(|it| region_of(&it.labels));
        let near = servers.iter().filter(|(_, it)| {
            it.state == pb::ServerState::Active && Some(region_of(&it.labels)) == region
        });
        let room =
            near.filter_map(|(id, _)| Some(beats.get(*id)?.movable_bytes("", &request.disk)));
        // Repair empties a failed disk in any case.
        let leaving =
            disks.iter().filter(|it| !it.failed && (it.disk == request.disk || it.draining));
        leaving
            .map(pb::DiskStatus::replica_bytes)
            .sum::<u64>()
            .saturating_sub(room.fold(0, u64::saturating_add))
    };
    // The command refuses a server's last disk, and no added room would change that.
    let is_last = chunkservers::rows(shared).map_err(shared.stops())?.iter().any(|row| {
        let leaves =
            |disk: &bytes::Bytes| *disk == request.disk || row.draining_disks.contains(disk);
        row.id == request.server && row.disks.iter().all(leaves)
    });
    if !request.force && !request.cancel && !is_last {
        vet_strict(shared, &servers, &request)?;
        vet_room("that disk", unfit, false)?;
    }
    let (_, _, outcome) = shared.propose(proposal::Kind::DrainDisk(request)).await?;
    let (code, text) = match Errno::check(outcome.errno) {
        Ok(()) => return Ok(server.get()),
        Err(Errno::ENOENT) => (Code::NotFound, "has no such disk: see `mooseng chunkserver disks`"),
        Err(Errno::EBUSY) => (
            Code::FailedPrecondition,
            "would have no disks left: omit --disk to drain the whole chunkserver",
        ),
        Err(errno) => return Err(Failure::errno("drain", errno)),
    };
    Err(Failure::new(code, format!("chunkserver {server} {text}")))
}

/// What an administrator has done by this call, for the events.
pub(super) fn describe(request: &pb::ChangeDiskRequest, server: &str) -> Option<String> {
    let id = mooseng_core::ids::Uuid::from_bytes;
    Some(match request.change.as_ref()? {
        Change::Add(path) => format!("added disk {path} to chunkserver {server}"),
        Change::Remove(disk) => format!("removed disk {} from chunkserver {server}", id(disk)?),
        Change::Scrub(_) => format!("started a scrub on chunkserver {server}"),
    })
}

/// Refuses to give up a missing disk while chunks are unreadable. The server knows what its other
/// disks hold, but not what a missing one does.
async fn vet_removal(shared: &Shared, request: &pb::ChangeDiskRequest) -> Result<(), Failure> {
    let (Some(Change::Remove(disk)), false) = (&request.change, request.force) else {
        return Ok(());
    };
    let path = shared.leader_state().beats.get(ServerId(request.server)).and_then(|beat| {
        beat.disks().iter().find(|it| it.disk == disk && it.is_missing).map(|it| it.path.clone())
    });
    match path {
        Some(path) if super::status::of_cluster(shared).await?.unreadable > 0 => {
            Err(Failure::not_now(format!(
                "some chunks are unreadable, and the missing disk {path} may hold their only \
                 replicas: mount it, or use --force to abandon it"
            )))
        }
        _ => Ok(()),
    }
}

/// Has a chunkserver add, remove or scrub a disk. Returns when its heartbeats show that, or after a
/// few of them.
pub(super) async fn change_disk(
    shared: &Shared,
    mut request: pb::ChangeDiskRequest,
) -> Result<u64, Failure> {
    let server = ServerId(request.server);
    linearizable_view(shared).await?;
    vet_removal(shared, &request).await?;
    if !request.kind.is_empty() {
        request.kind = super::classes::vet_kind(&request.kind)?;
    }
    if request.kind == "any" {
        return Err(Failure::invalid(
            "`any` is reserved, because it matches every device class: choose another name for the \
             disk's device class",
        ));
    }
    let unknown = || {
        Failure::not_found(format!(
            "there is no running chunkserver {server}: see `mooseng chunkserver list`"
        ))
    };
    // After the removal of a disk the server has a new key, which it registers with its next
    // heartbeat.
    let mut backoff =
        Backoff::constant(shared.limits.heartbeat).within(shared.limits.server_suspect);
    let reply = loop {
        let address = replicas::address(shared, server).ok_or_else(unknown)?;
        let call =
            shared.pool.call::<calls::ChangeDisk>(&address, &request, vec![], CHANGE_DEADLINE);
        let reply = call.await;
        if !matches!(reply, Err(CallError::NotSent(_))) || !backoff.wait().await {
            break reply;
        }
    };
    let refusal = match reply {
        Ok((reply, _)) => reply.refusal,
        Err(CallError::Refused(why)) if why.code == RefusalCode::BadRequest => {
            "its version does not support this command: upgrade it".to_owned()
        }
        Err(error) => {
            format!("{error}; check `mooseng chunkserver disks`, and run the command again")
        }
    };
    if !refusal.is_empty() {
        return Err(Failure::not_now(format!(
            "chunkserver {server}: {}",
            pb::clip(&refusal, 1024)
        )));
    }
    let is_shown = || {
        let leader = shared.leader_state();
        let mut disks = leader.beats.get(server).into_iter().flat_map(|beat| beat.disks());
        match &request.change {
            Some(Change::Add(path)) => disks
                .any(|it| it.path == *path && (request.kind.is_empty() || it.kind == request.kind)),
            Some(Change::Remove(disk)) => disks.all(|it| it.disk != disk),
            _ => true,
        }
    };
    let give_up = seam::now() + shared.limits.server_suspect;
    while !is_shown() && seam::now() < give_up {
        tokio::time::sleep(shared.limits.heartbeat).await;
    }
    Ok(server.get())
}
