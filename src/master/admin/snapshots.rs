//! The administrator's call about snapshots and the trash.

use super::failure::Failure;
use super::{files, span, vet_rules};
use crate::Shared;
use crate::jobs::{copies, snapshots, volumes};
use crate::leadership::is_restoring;
use crate::mounts::flushes::flush_mounts;
use crate::mounts::space;
use mooseng_core::errno::Errno;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, snapshot_cmd::Kind};
use mooseng_core::posix::{Feature, trash};
use mooseng_namespace::tables::{Counters, Schedules, Volumes};
use mooseng_namespace::{SNAPSHOTS_MAX, history_of, snapshot_sizes, snapshots_of};
use mooseng_tables::{Read, TableError};
use tonic::Code;

/// What the call does, for the list of events.
pub(super) fn describe(request: &pb::SnapshotRequest) -> Option<String> {
    let text = String::from_utf8_lossy;
    let path = text(request.path.strip_prefix(b"/").unwrap_or(&request.path));
    Some(match request.command.as_ref()?.kind.as_ref()? {
        // An hourly sender would fill the list.
        Kind::Take(pb::SnapshotRow { send: Some(_), .. }) | Kind::Sent(_) | Kind::Report(_) => {
            return None;
        }
        Kind::Lock(lock) => {
            format!("locked the snapshot {} of /{path} for {}", text(&lock.name), span(lock.for_ms))
        }
        Kind::Take(new) => format!("took the snapshot {} of /{path}", text(&new.name)),
        Kind::Delete(name) => format!("deleted the snapshot {} of /{path}", text(name)),
        Kind::Schedule(_) => format!("changed the snapshot schedule for /{path}"),
        Kind::History(_) => format!("changed the history settings for /{path}"),
        Kind::EmptyTrash(_) => "emptied the trash".to_owned(),
        Kind::Purge(_) | Kind::Mark(_) | Kind::Expire(_) | Kind::Release(_) => return None,
    })
}

pub(super) async fn carry_out(
    shared: &Shared,
    request: pb::SnapshotRequest,
) -> Result<pb::SnapshotReply, Failure> {
    vet_rules(shared, Feature::History)?;
    let volume = files::resolve(shared, request.base, &request.path).await?.1.volume;
    let list = || Ok::<_, Failure>(listed(shared, volume).map_err(shared.stops())?);
    let Some(kind) = request.command.and_then(|command| command.kind) else {
        let mut reply = list()?;
        if request.flushes {
            reply.silent = flush_mounts(shared, volume).await?;
        }
        if let Some(after) = request.settings_after {
            let view = shared.raft.view();
            let classes = super::classes::list_classes(&view, shared)?;
            let page = move || super::settings::page(&view, volume, &classes, &after);
            reply.settings = Some(shared.aside(page).await?);
        }
        let view = shared.raft.view();
        if request.with_sizes {
            reply = shared
                .aside(move || snapshot_sizes(&view, &mut reply.snapshots).map(|()| reply))
                .await?;
        }
        return Ok(reply);
    };
    vet(shared, volume, &kind)?;
    let name = match &kind {
        Kind::Take(pb::SnapshotRow { name, .. })
        | Kind::Lock(pb::SnapshotLock { name, .. })
        | Kind::Delete(name) => name.clone(),
        Kind::Sent(_) => "for this backup job any more".into(),
        _ => Default::default(),
    };
    let is_for_store =
        matches!(kind, Kind::Take(pb::SnapshotRow { send: Some(_), .. }) | Kind::Sent(_));
    let (outcome, silent) = match kind {
        Kind::Take(pb::SnapshotRow { name, nonce, send, .. }) => {
            let send = send.map(|mark| copies::begin(shared, volume, &mark)).transpose()?;
            let new = pb::SnapshotRow { name, nonce, send, ..Default::default() };
            snapshots::take(shared, volume, new).await?
        }
        Kind::Report(report) => {
            vet_rules(shared, Feature::JobReports)?;
            let report = Kind::Report(copies::clipped(&report));
            (snapshots::commit(shared, volume, report).await?, Vec::new())
        }
        other => (snapshots::commit(shared, volume, other).await?, Vec::new()),
    };
    if is_for_store {
        copies::release(shared, volume).await?;
    }
    crate::mounts::settle::snapshots(shared).await?;
    let mut reply = pb::SnapshotReply { silent, ..list()? };
    let id = outcome.map_err(|errno| failure(errno, &reply.volume, &name))?;
    reply.snapshots.retain(|one| one.id == id);
    Ok(reply)
}

/// Refuses a command that cannot be carried out on this volume now.
fn vet(shared: &Shared, volume: u64, kind: &Kind) -> Result<(), Failure> {
    let refused = |text: &str| Err(Failure::not_now(text));
    if is_restoring(shared) {
        return refused("the cluster is being restored: run `mooseng restore finish` first");
    }
    if let Kind::Take(pb::SnapshotRow { send: Some(_), .. })
    | Kind::Sent(_)
    | Kind::Lock(_)
    | Kind::Release(_) = kind
    {
        vet_rules(shared, Feature::Sending)?;
    }
    let view = shared.raft.view();
    let row = view.get::<Volumes>(&InodeId(volume)).map_err(shared.stops())?.unwrap_or_default();
    let lock_ms_max = shared.limits.snapshot_lock_max.as_millis() as u64;
    match kind {
        // The removal would delete each snapshot that the schedule takes.
        Kind::Schedule(kept)
            if row.stage() == pb::VolumeStage::Removing && *kept != Default::default() =>
        {
            refused("the volume was removed, so it cannot have a snapshot schedule")
        }
        Kind::Take(new) if new.name == trash::NAME => {
            refused("the name `trash` is reserved for the trash in .snapshots: choose another name")
        }
        Kind::EmptyTrash(_) if volume != 0 => {
            refused("all volumes share one trash: specify / to empty it")
        }
        Kind::Take(_) if space::vet_growth(shared).is_err() => refused(
            "the leader's disk is nearly full: delete snapshots, or free up space on that disk",
        ),
        Kind::Take(_) => super::volumes::vet_ready(&row),
        Kind::Lock(lock) if lock.for_ms > lock_ms_max => refused(&format!(
            "a snapshot can be locked for at most {}, not {}: specify a shorter time, or raise \
             snapshot_lock_ms_max in the masters' [limits]",
            span(lock_ms_max),
            span(lock.for_ms)
        )),
        Kind::Delete(name) => {
            let all = snapshots_of(&view, volume).map_err(shared.stops())?;
            all.iter().filter(|one| one.name == name).try_for_each(|one| {
                vet_unlocked(shared, one)?;
                vet_unused(shared, one)
            })
        }
        _ => Ok(()),
    }
}

/// Refuses to remove a locked snapshot, or its volume.
pub(super) fn vet_unlocked(shared: &Shared, snapshot: &pb::SnapshotRow) -> Result<(), Failure> {
    match snapshot.locked_until_ns.saturating_sub(shared.raft.steady_ns()) {
        left_ns if !mooseng_core::guard!(LOCKED_SNAPSHOT_DELETED, left_ns > 0) => Ok(()),
        left_ns => Err(Failure::not_now(format!(
            "the snapshot {} is locked for another {}: neither it nor its volume can be removed \
             until then",
            String::from_utf8_lossy(&snapshot.name),
            span(left_ns.next_multiple_of(1_000_000_000) / 1_000_000)
        ))),
    }
}

fn vet_unused(shared: &Shared, snapshot: &pb::SnapshotRow) -> Result<(), Failure> {
    let Some(user) = volumes::user_of(&shared.raft.view(), snapshot.id).map_err(shared.stops())?
    else {
        return Ok(());
    };
    let [name, path] = [&snapshot.name, &user.path].map(|it| String::from_utf8_lossy(it));
    Err(Failure::not_now(format!(
        "volume {path} is using the snapshot {name}: wait for the clone to finish, or remove \
         that volume"
    )))
}

fn listed(shared: &Shared, volume: u64) -> Result<pb::SnapshotReply, TableError> {
    let view = &shared.raft.view();
    let counters = view.get::<Counters>(&0)?.unwrap_or_default();
    Ok(pb::SnapshotReply {
        volume: view.get::<Volumes>(&InodeId(volume))?.map_or("/".into(), |row| row.path),
        snapshots: snapshots_of(view, volume)?,
        schedule: view.get::<Schedules>(&volume)?,
        silent: Vec::new(),
        past_bytes: counters.past_bytes,
        history: history_of(view, volume)?.into(),
        trash_bytes: counters.trash_bytes,
        steady_ns: shared.raft.steady_ns(),
        settings: None,
    })
}

pub(super) fn failure(errno: Errno, volume: &[u8], name: &[u8]) -> Failure {
    let [volume, name] = [volume, name].map(String::from_utf8_lossy);
    let (code, text) = match errno {
        Errno::EEXIST => (
            Code::AlreadyExists,
            format!("volume {volume} already has a snapshot {name}: choose another name"),
        ),
        Errno::ENOENT => (
            Code::NotFound,
            format!("volume {volume} has no snapshot {name}: see `mooseng snapshot list`"),
        ),
        Errno::ENOSPC => (
            Code::FailedPrecondition,
            format!(
                "volume {volume} has reached the limit of {SNAPSHOTS_MAX} snapshots: delete some"
            ),
        ),
        Errno::EPERM => (Code::FailedPrecondition, format!("the snapshot {name} is locked")),
        Errno::EBUSY => (
            Code::FailedPrecondition,
            format!(
                "the snapshot {name} cannot be locked, because the leader must be able to delete \
                 it: take a new snapshot and lock that one"
            ),
        ),
        Errno::ESTALE => (Code::NotFound, "the volume was removed in the meantime".to_owned()),
        _ => (
            Code::InvalidArgument,
            format!(
                "`{name}` is not a valid snapshot name: use 1 to 255 bytes without /; . and .. are \
                 not allowed"
            ),
        ),
    };
    Failure::new(code, text)
}
