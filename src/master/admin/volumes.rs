//! The administrator's call about whole volumes: it makes, clones, describes, lists and removes
//! them.

mod removed;

use super::failure::Failure;
use super::{access, classes, exports, files, linearizable_view, vet_rules};
use crate::Shared;
use crate::access::authority;
use crate::jobs::{new_quotas, volumes};
use crate::leadership::is_restoring;
use crate::mounts::space;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::admin_call::Call;
use mooseng_core::pb::{self, VolumeReply, VolumeRow, VolumeStage, op::Op, volume_request::Kind};
use mooseng_core::posix::Feature;
use mooseng_core::seam;
use mooseng_namespace::Covers;
use mooseng_namespace::tables::{Counters, Exports, Inodes, Sessions, Snapshots, Volumes};
use mooseng_namespace::{account, snapshots_of};
use mooseng_tables::{Read, TableError, View};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// Longest wait for the leader's work, and how often the call looks meanwhile.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(10);
const CHECKED_EVERY: Duration = Duration::from_millis(10);
/// Longest name of a claim, and longest recipe; bytes. Kubernetes allows 63 for a namespace and 253
/// for a name.
const CLAIM_BYTES_MAX: usize = 320;

pub(super) fn text(path: &[u8]) -> String {
    format!("/{}", String::from_utf8_lossy(path).trim_start_matches('/'))
}

/// What the call does, for the list of events.
pub(super) fn describe(request: &pb::VolumeRequest) -> Option<String> {
    match request.kind.as_ref()? {
        Kind::Create(_) => Some(format!("created volume {}", text(&request.path))),
        Kind::Remove(_) => Some(format!("removed volume {} and its files", text(&request.path))),
        Kind::List(_) => None,
    }
}

/// Replaces [`describe`] if the call removes the volume of a claim. Kubernetes forgets which volume
/// a deleted claim had, and `mooseng volume restore` needs its whole path.
pub(super) async fn describe_claim(shared: &Shared, call: &Call) -> Option<String> {
    let Call::Volume(request @ pb::VolumeRequest { kind: Some(Kind::Remove(_)), .. }) = call else {
        return None;
    };
    let row = find(shared, (request.base, &request.path)).await.ok()?;
    (!row.claim.is_empty())
        .then(|| format!("removed volume {} (claim {}) and its files", text(&row.path), row.claim))
}

pub(super) async fn carry_out(
    shared: &Arc<Shared>,
    request: pb::VolumeRequest,
) -> Result<VolumeReply, Failure> {
    let place = (request.base, &request.path[..]);
    let broken = shared.stops();
    let until = seam::now() + WAIT_MAX.min(Duration::from_millis(request.wait_ms.into()));
    if describe(&request).is_some() {
        vet_rules(shared, Feature::WholeVolumes)?;
        if is_restoring(shared) {
            return Err(Failure::not_now(
                "the cluster is being restored: run `mooseng restore finish` first",
            ));
        }
    }
    let volume = match request.kind {
        None => find(shared, place).await?.volume,
        Some(Kind::Create(new)) => create(shared, place, new).await?,
        Some(Kind::Remove(_)) => remove(shared, find(shared, place).await?).await?,
        Some(Kind::List(page)) => return list(shared, &page, &request.snapshot).await,
    };
    loop {
        let view = shared.raft.view();
        let Some(row) = view.get::<Volumes>(&InodeId(volume)).map_err(broken)? else {
            return Ok(VolumeReply::default());
        };
        let is_stuck = row.filling.is_some_and(|it| it.errno != 0);
        if seam::now() >= until || is_stuck || !volumes::has_work(&view, &row).map_err(broken)? {
            let exports = exports_within(&view, volume).map_err(broken)?;
            let info = pb::VolumeInfo {
                idle_exports: without_session(&view, exports.clone()).map_err(broken)?,
                exports,
                ..info(&view, row).map_err(broken)?
            };
            return Ok(VolumeReply { volumes: vec![info], ..Default::default() });
        }
        drop(view);
        tokio::time::sleep(CHECKED_EVERY).await;
    }
}

/// The volume whose root has this path.
async fn find(shared: &Shared, (base, path): (u64, &[u8])) -> Result<VolumeRow, Failure> {
    let (view, attr) = files::resolve(shared, base, path).await?;
    let row = view.get::<Volumes>(&InodeId(attr.inode)).map_err(shared.stops())?;
    row.ok_or_else(|| {
        Failure::not_found(format!("{} is not a volume: see `mooseng volume list`", text(path)))
    })
}

fn info(view: &View, row: VolumeRow) -> Result<pb::VolumeInfo, TableError> {
    let pb::AccountRow { used, limit, .. } = account(view, row.volume)?;
    let snapshots = snapshots_of(view, row.volume)?;
    Ok(pb::VolumeInfo { row: Some(row), used, limit, snapshots, ..Default::default() })
}

/// The names of the exports of this volume and of those inside it.
fn exports_within(view: &View, volume: u64) -> Result<Vec<String>, TableError> {
    let whole = pb::Grant { volume, ..Default::default() };
    let mut names = Vec::new();
    for row in view.range::<Exports>(&Vec::new(), None) {
        let (_, export) = row?;
        names.extend(
            whole.covers(view, export.grant.unwrap_or_default().volume)?.then_some(export.name),
        );
    }
    Ok(names)
}

/// Those of these exports through which no client has a session.
fn without_session(view: &View, mut exports: Vec<String>) -> Result<Vec<String>, TableError> {
    let mut sessions = view.range::<Sessions>(&Default::default(), None);
    while !exports.is_empty()
        && let Some((_, session)) = sessions.next().transpose()?
    {
        exports.retain(|name| session.ended || *name != session.export);
    }
    Ok(exports)
}

async fn list(shared: &Shared, page: &pb::Page, snapshot: &[u8]) -> Result<VolumeReply, Failure> {
    let view = linearizable_view(shared).await?;
    let whole = pb::Grant { volume: page.within, ..Default::default() };
    let shown = |row: VolumeRow| {
        let is_inside = row.volume != page.within && whole.covers(&view, row.volume)?;
        is_inside.then(|| info(&view, exports::located(shared, &view, row))).transpose()
    };
    let (volumes, next) = match snapshot {
        [] => access::page::<Volumes, _>(shared, &view, page, shown)?,
        _ => access::page::<Snapshots, _>(shared, &view, page, |one| {
            if one.name == snapshot {
                view.get::<Volumes>(&InodeId(one.volume))?.map_or(Ok(None), shown)
            } else {
                Ok(None)
            }
        })?,
    };
    let within = view
        .get::<Volumes>(&InodeId(page.within))
        .map_err(shared.stops())?
        .unwrap_or_default()
        .path;
    Ok(VolumeReply { volumes, next, within })
}

/// Refuses a volume whose files are not all there.
pub(super) fn vet_ready(row: &VolumeRow) -> Result<(), Failure> {
    let why = match row.stage() {
        VolumeStage::Ready => return Ok(()),
        VolumeStage::Filling => "is still being cloned: see `mooseng volume show`",
        VolumeStage::Removing => {
            "was removed; its directory remains until its files and snapshots have been deleted"
        }
        VolumeStage::View => "is only a view of a snapshot: use the snapshot instead",
    };
    Err(Failure::not_now(format!("volume {} {why}", text(&row.path))))
}

async fn create(
    shared: &Arc<Shared>,
    place: (u64, &[u8]),
    new: pb::NewVolume,
) -> Result<u64, Failure> {
    let row = match find(shared, place).await {
        Err(Failure { code: Code::NotFound, .. }) => {
            match (make(shared, place, &new).await, find(shared, place).await) {
                // Another call may have made it first.
                (Err(failure), Err(_)) => return Err(failure),
                (_, found) => found?,
            }
        }
        found => found?,
    };
    let named = |source: &Option<pb::Descent>| source.clone().map(|it| (text(&it.path), it.name));
    if row.stage() == VolumeStage::Removing {
        vet_ready(&row)?;
    } else if named(&row.descent) != named(&new.source)
        || new.is_view != (row.stage() == VolumeStage::View)
    {
        let line = format!(
            "volume {} already exists with a different source: choose another name",
            text(place.1)
        );
        return Err(Failure::new(Code::AlreadyExists, line));
    } else if !row.recipe.is_empty() && !new.recipe.is_empty() && row.recipe != new.recipe {
        let line = format!("volume {} already exists with different parameters", text(place.1));
        return Err(Failure::new(Code::AlreadyExists, line));
    } else if row.stage() == VolumeStage::Filling {
        if let Some(old) = row.filling.filter(|it| it.errno != 0) {
            // The caller may have removed the obstacle, and is to hear of the next attempt.
            let _ = volumes::set_stage(
                shared,
                row.volume,
                row.stage(),
                Some(pb::Filling { errno: 0, ..old }),
            )
            .await;
        }
        volumes::hurry(shared, row.volume).map_err(shared.stops())?;
    }
    if account(&shared.raft.view(), row.volume).map_err(shared.stops())?.lenient {
        new_quotas::enforce(shared, row.volume).await?;
    }
    Ok(row.volume)
}

/// Makes the directory and its volume in one command.
async fn make(
    shared: &Shared,
    (base, path): (u64, &[u8]),
    new: &pb::NewVolume,
) -> Result<(), Failure> {
    let names = Vec::from_iter(path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()));
    let (name, above) = names
        .split_last()
        .ok_or_else(|| Failure::invalid("a new volume needs a name that is not in use"))?;
    let like = like(shared, new).await?;
    let (view, parent) = files::resolve(shared, base, &above.join(&b'/')).await?;
    let broken = shared.stops();
    let refused = |why| Err(Failure::not_now(why));
    vet_ready(&view.get::<Volumes>(&InodeId(parent.volume)).map_err(broken)?.unwrap_or_default())?;
    if !authority::is_enforced(shared, &view)? {
        return refused("older clients ignore volumes: run `mooseng ca enforce` first");
    } else if !view.get::<Counters>(&0).map_err(broken)?.unwrap_or_default().counted {
        return refused(
            "the leader is still counting the files that predate the upgrade: try again in \
             a minute",
        );
    } else if space::vet_growth(shared).is_err() {
        return refused("the leader's disk is nearly full: free up space on it");
    }
    let class = match &like.descent {
        _ if !new.class.is_empty() => classes::usable(shared, &view, &new.class)?,
        Some(source) => {
            let root = view.get::<Inodes>(&InodeId(source.volume)).map_err(broken)?;
            root.and_then(|it| it.attr)
                .ok_or_else(|| Failure::not_found("the source was removed"))?
                .class
        }
        None => parent.class,
    };
    let whole =
        [exports::path_of(&view, InodeId(base)).map_err(broken)?, names.join(&b'/')].join(&b'/');
    let pb::Owner { uid, gid } = new.owner.unwrap_or_default();
    let kind = pb::FileKind::Directory.into();
    let mode = Some(new.mode.unwrap_or(0o755) & 0o7777);
    let removed = like.descent.as_ref().and_then(|it| it.removed.as_ref());
    let limit = new.limit.or(removed.map(|it| pb::Amount::new(it.bytes_max, it.inodes_max)));
    let limit = limit.filter(|it| *it != pb::Amount::ZERO);
    let like = Some(Box::new(like));
    let ops = |inode| {
        vec![
            Op::Create(pb::CreateOp {
                parent: parent.inode,
                name: name.to_vec().into(),
                inode,
                kind,
                uid,
                ..Default::default()
            }),
            Op::Setattr(pb::SetattrOp {
                inode,
                mode,
                gid: Some(gid),
                class: Some(class),
                ..Default::default()
            }),
            Op::MakeVolume(pb::MakeVolumeOp { inode, path: whole.into(), like, limit }),
        ]
    };
    files::operations(shared, &text(path), ops).await
}

/// The history, the stage and the source of a new volume.
async fn like(shared: &Shared, new: &pb::NewVolume) -> Result<VolumeRow, Failure> {
    if new.claim.len().max(new.recipe.len()) > CLAIM_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "a claim name is limited to {CLAIM_BYTES_MAX} bytes"
        )));
    }
    let mut row = VolumeRow {
        history: new.history().into(),
        claim: new.claim.clone(),
        recipe: new.recipe.clone(),
        ..Default::default()
    };
    let is_snapshot = |it: &pb::Descent| !it.name.is_empty() && it.removed.is_none();
    if new.is_view && !new.source.as_ref().is_some_and(is_snapshot) {
        return Err(Failure::invalid("a view needs a snapshot as its source"));
    }
    let Some(named) = &new.source else { return Ok(row) };
    if named.removed.is_some() {
        return removed::like(shared, new.source_base, named).await;
    }
    let source = find(shared, (new.source_base, &named.path)).await?;
    let view = shared.raft.view();
    let (snapshot, bytes) = if named.name.is_empty() {
        vet_ready(&source)?;
        (0, account(&view, source.volume).map_err(shared.stops())?.used.unwrap_or_default().bytes)
    } else {
        let all = snapshots_of(&view, source.volume).map_err(shared.stops())?;
        let missing = || {
            super::snapshots::failure(mooseng_core::errno::Errno::ENOENT, &source.path, &named.name)
        };
        all.iter()
            .find(|one| one.name == named.name)
            .map(|one| (one.id, one.used_bytes))
            .ok_or_else(missing)?
    };
    if (1..bytes).contains(&new.limit.unwrap_or_default().bytes) {
        return Err(Failure::new(
            Code::OutOfRange,
            format!("the source holds {bytes} bytes: the new volume must be at least that large"),
        ));
    }
    row.set_stage(if new.is_view { VolumeStage::View } else { VolumeStage::Filling });
    let descent = Some(pb::Descent { volume: source.volume, ..named.clone() });
    Ok(VolumeRow { descent, filling: Some(pb::Filling { snapshot, ..Default::default() }), ..row })
}

async fn remove(shared: &Arc<Shared>, row: VolumeRow) -> Result<u64, Failure> {
    if row.stage() != VolumeStage::Removing {
        let view = shared.raft.view();
        let broken = shared.stops();
        mooseng_namespace::locked_within(&view, row.volume, shared.raft.steady_ns())
            .map_err(broken)?
            .map_or(Ok(()), |locked| super::snapshots::vet_unlocked(shared, &locked))?;
        for name in exports_within(&view, row.volume).map_err(broken)? {
            // The mounts of its snapshots need such an export.
            if !view
                .get::<Exports>(&name.clone().into())
                .map_err(broken)?
                .unwrap_or_default()
                .grant
                .unwrap_or_default()
                .read_only
            {
                return Err(Failure::not_now(format!(
                    "volume {} is exported: run `mooseng export remove {name}` first",
                    text(&row.path)
                )));
            }
        }
        volumes::set_stage(shared, row.volume, VolumeStage::Removing, None)
            .await
            .map_err(|stop| Failure::of(&text(&row.path), stop))?;
    }
    volumes::hurry(shared, row.volume).map_err(shared.stops())?;
    Ok(row.volume)
}
