//! The administrator's calls about volumes and exports.

use super::failure::Failure;
use super::files::{self, Walk};
use super::{access, admission};
use crate::Shared;
use crate::access::authority;
use crate::chunks::seals;
use crate::chunkservers;
use crate::mounts::sessions;
use bytes::Bytes;
use ipnet::IpNet;
use mooseng_core::errno::Errno;
use mooseng_core::guard;
use mooseng_core::ids::{ChunkId, InodeId, ROOT, SessionId};
use mooseng_core::pb::{self, AccessReply, access_cmd::Kind, op::Op};
use mooseng_core::posix::Feature;
use mooseng_core::trust::fingerprint;
use mooseng_namespace::tables::{Dentries, Exports, Inodes, Volumes};
use mooseng_tables::{Read, TableError, View};
use std::net::IpAddr;
use std::sync::Arc;
use tonic::Code;

/// Longest name of an export or a reader.
const NAME_BYTES_MAX: usize = 64;
/// Most networks of an export.
const NETWORKS_MAX: usize = 64;

/// Makes a volume of an empty directory, which is created if it is missing.
pub(super) async fn create_volume(
    shared: &Shared,
    request: pb::CreateVolumeRequest,
) -> Result<AccessReply, Failure> {
    let names: Vec<&[u8]> =
        request.path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()).collect();
    let what = String::from_utf8_lossy(&request.path);
    let found = files::resolve(shared, request.base, &request.path).await;
    if let (Err(Failure { code: Code::NotFound, .. }), Some((name, above))) =
        (found, names.split_last())
    {
        let (view, dir) = files::resolve(shared, request.base, &above.join(&b'/')).await?;
        vet_surroundings(shared, &view, &dir)?;
        let parent = dir.inode;
        let name = Bytes::copy_from_slice(name);
        let kind = pb::FileKind::Directory.into();
        files::one_operation(
            shared,
            Op::Create(pb::CreateOp { parent, name, kind, mode: 0o755, ..Default::default() }),
            &what,
        )
        .await?;
    }
    let (view, dir) = files::resolve(shared, request.base, &request.path).await?;
    vet_surroundings(shared, &view, &dir)?;
    let inode = dir.inode;
    let above = path_of(&view, InodeId(request.base)).map_err(shared.stops())?;
    let path = Bytes::from([&above[..], &names.join(&b'/')].join(&b'/'));
    let made = files::one_operation(
        shared,
        Op::MakeVolume(pb::MakeVolumeOp { inode, path: path.clone(), ..Default::default() }),
        &what,
    )
    .await;
    made.map_err(|failure| Failure {
        message: format!(
            "{}; only a new or empty directory can become a volume, and it can be nested in at \
             most 15 other volumes",
            failure.message
        ),
        ..failure
    })?;
    if let Some(pb::Owner { uid, gid }) = request.owner {
        let chown = pb::SetattrOp { inode, uid: Some(uid), gid: Some(gid), ..Default::default() };
        files::one_operation(shared, Op::Setattr(chown), &what).await?;
    }
    Ok(AccessReply {
        volumes: vec![pb::VolumeRow { volume: inode, path, ..Default::default() }],
        ..Default::default()
    })
}

/// Refuses a directory in a volume that the leader fills or removes.
fn vet_surroundings(shared: &Shared, view: &View, dir: &pb::Attr) -> Result<(), Failure> {
    let row = view.get::<Volumes>(&InodeId(dir.volume)).map_err(shared.stops())?;
    match row {
        Some(row) if guard!(VOLUME_MADE_IN_UNFINISHED_CLONE, true) => {
            super::volumes::vet_ready(&row)
        }
        _ => Ok(()),
    }
}

/// Allows ACLs in a volume and those inside it.
pub(super) async fn allow_acls(
    shared: &Shared,
    request: pb::CreateVolumeRequest,
) -> Result<AccessReply, Failure> {
    super::vet_rules(shared, Feature::Acls)?;
    let (_, attr) = files::resolve(shared, request.base, &request.path).await?;
    if attr.inode != attr.volume && attr.inode != ROOT.get() {
        let what = String::from_utf8_lossy(&request.path);
        return Err(Failure::invalid(format!(
            "/{what} is not a volume: specify / or a volume from `mooseng volume list`"
        )));
    }
    let (_, _, outcome) = shared.propose(pb::proposal::Kind::AllowAcls(attr.volume)).await?;
    if outcome.errno != 0 {
        return Err(Failure::not_found("the volume was removed in the meantime"));
    }
    Ok(AccessReply::default())
}

/// The path of a directory at which a mount begins. With `subdir=` that is no volume.
pub(super) fn path_of(view: &View, mut dir: InodeId) -> Result<Vec<u8>, TableError> {
    let mut below = Vec::new();
    while dir > ROOT {
        if let Some(volume) = view.get::<Volumes>(&dir)? {
            return Ok([&volume.path[..], &below].concat());
        }
        let parent = InodeId(view.get::<Inodes>(&dir)?.unwrap_or_default().parent);
        let from = (parent, Vec::new());
        let to = (InodeId(parent.get() + 1), Vec::new());
        for row in view.range::<Dentries>(&from, Some(&to)) {
            let ((_, name), row) = row?;
            if row.inode == dir.get() {
                below = [b"/", &name[..], &below].concat();
                break;
            }
        }
        dir = parent;
    }
    Ok(below)
}

/// Removes an empty volume that has no export, with its directory.
pub(super) async fn remove_volume(
    shared: &Shared,
    request: pb::CreateVolumeRequest,
) -> Result<AccessReply, Failure> {
    let (view, attr) = files::resolve(shared, request.base, &request.path).await?;
    let what = String::from_utf8_lossy(&request.path);
    let broken = shared.stops();
    let refused = |text| Err(Failure::not_now(text));
    let name = request.path.split(|byte| *byte == b'/').rfind(|name| !name.is_empty());
    let (Some(volume), Some(name)) =
        (view.get::<Volumes>(&InodeId(attr.inode)).map_err(broken)?, name)
    else {
        return refused(format!(
            "/{what} is not a volume that can be removed from here: see `mooseng volume list`"
        ));
    };
    let exports = access::rows::<Exports>(shared, &view, &Vec::new())?;
    if let Some(export) =
        exports.iter().find(|export| export.grant.unwrap_or_default().volume == attr.inode)
    {
        return refused(format!(
            "volume /{what} is exported: run `mooseng export remove {}` first",
            export.name
        ));
    }
    let row = view.get::<Inodes>(&InodeId(attr.inode)).map_err(broken)?.unwrap_or_default();
    if row.entries > 0 {
        return refused(format!(
            "volume /{what} is not empty: remove its files first, or add --recursive"
        ));
    }
    if !mooseng_namespace::snapshots_of(&view, attr.inode).map_err(broken)?.is_empty() {
        return refused(format!("volume /{what} has snapshots: delete them first"));
    }
    let rmdir = pb::RmdirOp { parent: row.parent, name: Bytes::copy_from_slice(name), writer: 0 };
    files::one_operation(shared, Op::Rmdir(rmdir), &what).await?;
    Ok(AccessReply { volumes: vec![volume], ..Default::default() })
}

/// Admits one more key for an export. The earlier ones stay valid.
pub(super) async fn add_credential(
    shared: &Shared,
    view: &View,
    request: pb::CreateExportRequest,
) -> Result<AccessReply, Failure> {
    super::vet_rules(shared, Feature::Guards)?;
    let name = request.export.unwrap_or_default().name;
    let found = view.get::<Exports>(&name.clone().into_bytes());
    let Some(export) = found.map_err(shared.stops())? else {
        return Err(Failure::not_found(format!(
            "there is no export {name}: see `mooseng export list`"
        )));
    };
    let role = pb::NodeRole::Client;
    let key = fingerprint(&request.public_key);
    let reply = admission::signed(shared, &request.public_key, role)?;
    let party = pb::PartyRow { key, role: role.into(), export: name, ..Default::default() };
    admission::admit(shared, party.clone()).await?;
    Ok(AccessReply { exports: vec![export], parties: vec![party], ..reply })
}

/// The row for a list. The path of a volume that has moved since it was made says so.
pub(super) fn located(shared: &Shared, view: &View, mut row: pb::VolumeRow) -> pb::VolumeRow {
    if !matches!(files::walk(shared, view, 0, &row.path, false), Ok(Walk::End(attr)) if attr.inode == row.volume)
    {
        row.path = [b"moved from ", &row.path[..]].concat().into();
    }
    row
}

/// Refuses a name that could not stand in the name of a credential's file.
pub(super) fn vet_name(of: &str, name: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_alphanumeric() || "._-:".contains(c);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err(Failure::invalid(format!(
            "the name of {of} must be 1 to {NAME_BYTES_MAX} characters long, using only letters, \
             digits and . _ - :"
        )));
    }
    Ok(())
}

/// The export with its networks in one spelling.
fn checked(export: Option<pb::ExportRow>) -> Result<pb::ExportRow, Failure> {
    let mut export = export.unwrap_or_default();
    vet_name("an export", &export.name)?;
    if export.from.len() > NETWORKS_MAX {
        return Err(Failure::invalid(format!(
            "an export can allow at most {NETWORKS_MAX} networks: merge some of them"
        )));
    }
    for text in &mut export.from {
        let net = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        *text = net
            .map_err(|_| {
                Failure::invalid(format!(
                    "{text:?} is neither an address nor a network such as 10.0.0.0/24"
                ))
            })?
            .trunc()
            .to_string();
    }
    if let Some(pb::Grant { all_as: Some(user), squash, .. }) = export.grant
        && (!squash || user.uid == 0 || user.gid == 0)
    {
        return Err(Failure::invalid(
            "--all-as needs a non-zero user and group, and cannot be combined \
             with --root"
                .to_owned(),
        ));
    }
    let is_limited =
        export.grant.is_some_and(|it| it.squash || it.read_only) || !export.from.is_empty();
    if export.manages && is_limited {
        return Err(Failure::invalid(
            "an export with --manage can create other exports, so it cannot be restricted with \
             --ro, --no-root, --all-as or --from",
        ));
    }
    if export.sends && export.grant.is_none_or(|it| it.squash || !it.read_only) {
        return Err(Failure::invalid(
            "an export with --send has read-only access to all files, so it cannot be combined \
             with --rw, --no-root or --all-as",
        ));
    }
    Ok(export)
}

pub(super) async fn create(
    shared: &Arc<Shared>,
    request: pb::CreateExportRequest,
) -> Result<AccessReply, Failure> {
    let mut export = checked(request.export)?;
    if export.manages {
        super::vet_rules(shared, Feature::WholeVolumes)?;
    }
    if export.sends {
        super::vet_rules(shared, Feature::Sending)?;
    }
    let (view, attr) = files::resolve(shared, request.base, &request.path).await?;
    if attr.volume != attr.inode && attr.inode != ROOT.get() {
        let text = format!(
            "{} is not a volume: see `mooseng volume create`",
            String::from_utf8_lossy(&request.path)
        );
        return Err(Failure::not_now(text));
    }
    let grant = export.grant.get_or_insert_default();
    grant.volume = attr.volume;
    let row = view.get::<Volumes>(&InodeId(attr.volume)).map_err(shared.stops())?;
    let shows_snapshots =
        |row: &pb::VolumeRow| grant.read_only && row.stage() == pb::VolumeStage::Removing;
    row.iter().filter(|row| !shows_snapshots(row)).try_for_each(super::volumes::vet_ready)?;
    let volumes = Vec::from_iter(row.map(|row| located(shared, &view, row)));
    let mut reply = AccessReply { roster: authority::read(shared)?.roster, ..Default::default() };
    export.key.clear();
    if !request.public_key.is_empty() {
        reply = admission::signed(shared, &request.public_key, pb::NodeRole::Client)?;
        export.key = fingerprint(&request.public_key);
    }
    change(
        shared,
        &export.name,
        Kind::PutExport(pb::PutExportCmd { export: Some(export.clone()), old: None }),
    )
    .await?;
    Ok(AccessReply { exports: vec![export], volumes, ..reply })
}

/// The copies that share the fate of this export: those with exactly its rights. See
/// [`pb::ExportRow::is_copy`].
fn copies(shared: &Shared, view: &View, name: &str) -> Result<Vec<pb::ExportRow>, Failure> {
    let mut all = access::rows::<Exports>(shared, view, &Vec::new())?;
    let original = all.iter().find(|export| export.name == name && !export.is_copy()).cloned();
    let is_like = |copy: &pb::ExportRow| {
        original.as_ref().is_some_and(|it| (it.grant, &it.from) == (copy.grant, &copy.from))
    };
    all.retain(|export| export.is_copy() && is_like(export));
    Ok(all)
}

/// Changes an export. The reply lists the copies that have changed with it.
pub(super) async fn set(
    shared: &Arc<Shared>,
    view: &View,
    command: pb::PutExportCmd,
) -> Result<AccessReply, Failure> {
    let new = checked(command.export)?;
    let old = command.old.unwrap_or_default();
    // A mount's root, and whether its kernel checks permissions, are fixed when it is mounted.
    let fixed = |export: &pb::ExportRow| {
        export.grant.map_or((0, false), |grant| (grant.volume, grant.all_as.is_some()))
    };
    if fixed(&new) != fixed(&old) || (new.manages, new.sends) != (old.manages, old.sends) {
        return Err(Failure::invalid(
            "you cannot change an export's volume, or add or remove --all-as, --manage or --send: \
             create a new export"
                .to_owned(),
        ));
    }
    // The copies come first, so that a call that is repeated after a failure still finds the
    // remaining ones.
    let mut exports = copies(shared, view, &new.name)?;
    exports.retain(|copy| (copy.grant, &copy.from) == (old.grant, &old.from));
    let put = |new, old| Kind::PutExport(pb::PutExportCmd { export: Some(new), old: Some(old) });
    for copy in &exports {
        let changed = pb::ExportRow { grant: new.grant, from: new.from.clone(), ..copy.clone() };
        change(shared, &copy.name, put(changed, copy.clone())).await?;
    }
    change(shared, &new.name.clone(), put(new, old)).await?;
    Ok(AccessReply { exports, ..Default::default() })
}

/// Removes an export. The reply lists the copies that were removed with it.
pub(super) async fn remove(
    shared: &Arc<Shared>,
    view: &View,
    request: pb::RemoveExportRequest,
) -> Result<AccessReply, Failure> {
    let exports = copies(shared, view, &request.name)?;
    for copy in &exports {
        change(shared, &copy.name, Kind::RemoveExport(copy.name.clone())).await?;
    }
    let removed = change(shared, &request.name, Kind::RemoveExport(request.name.clone())).await;
    // An earlier call may have removed the export and left the tickets.
    if request.now && matches!(removed, Ok(()) | Err(Failure { code: Code::NotFound, .. })) {
        authority::commit(
            shared,
            Kind::TicketKey(pb::TicketKeyCmd { secret: authority::ticket_secret(), alone: true }),
        )
        .await?;
        chunkservers::await_servers(shared).await?;
    }
    removed.map(|()| AccessReply { exports, ..Default::default() })
}

/// Commits a change of an export, and tells the mounts and chunkservers of the sessions that it has
/// ended.
async fn change(shared: &Arc<Shared>, name: &str, command: Kind) -> Result<(), Failure> {
    let outcome = authority::propose(shared, command).await?;
    let known: Vec<SessionId> = shared.leader_state().sessions.ids().collect();
    for session in known {
        if !sessions::is_live(shared, session)? {
            sessions::ended(shared, session);
        }
    }
    seals::send_seals(shared, &outcome.sealed.into_iter().map(ChunkId).collect::<Vec<_>>());
    Errno::check(outcome.errno).map_err(|errno| match errno {
        Errno::EEXIST => Failure::new(
            Code::AlreadyExists,
            format!("export {name} already exists: choose another name, or remove it"),
        ),
        Errno::ENOENT => {
            Failure::not_found(format!("there is no export {name}: see `mooseng export list`"))
        }
        _ => Failure::not_now(format!(
            "export {name} was changed concurrently: run the command again"
        )),
    })
}
