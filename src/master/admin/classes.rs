//! The administrator's calls about storage classes.

use super::failure::Failure;
use super::files::{one_operation, resolve};
use super::{linearizable_view, regions, vet_rules};
use crate::Shared;
use crate::chunkservers;
use crate::jobs::scan::each_row;
use crate::mounts::space;
use mooseng_core::erasure::Layout;
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT, ServerId};
use mooseng_core::limits::NAME_BYTES_MAX;
use mooseng_core::pb::{self, outcome, proposal};
use mooseng_core::posix::Feature;
use mooseng_namespace::tables::{ClassNames, Classes, Inodes};
use mooseng_tables::{Read, View};
use tonic::Code;

pub(super) async fn create_class(
    shared: &Shared,
    request: pb::CreateClassRequest,
) -> Result<u64, Failure> {
    if request.name.is_empty() || request.name.len() > NAME_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "a class name must be 1 to {NAME_BYTES_MAX} bytes long"
        )));
    }
    let layout = request.layout.unwrap_or_default();
    Layout::try_from(&layout).map_err(|error| Failure::invalid(error.to_string()))?;
    // A new layout of the default class applies to new files at once, so the cluster must have
    // enough servers for it now.
    let present = shared.raft.view().get::<Classes>(&0);
    let present = present.map_err(shared.stops())?.unwrap_or_default();
    if request.name == mooseng_namespace::DEFAULT_CLASS && needs_more(present.layout, layout) {
        let name = request.name.clone();
        let layout = request.layout;
        vet_width(shared, &pb::StorageClass { id: 0, name, layout, ..Default::default() }, None)?;
    }
    let later = request.after.filter(|after| after.ms > 0).map(|it| it.layout.unwrap_or_default());
    if let Some(later) = later {
        vet_rules(shared, Feature::Moves)?;
        Layout::try_from(&later).map_err(|error| Failure::invalid(error.to_string()))?;
        let name = request.name.clone();
        let layout = Some(later);
        vet_width(shared, &pb::StorageClass { name, layout, ..Default::default() }, None)?;
    }
    let kept = present.policy.filter(|_| request.name == mooseng_namespace::DEFAULT_CLASS);
    if let Some(policy) = request.policy.as_ref().or(kept.as_ref()) {
        regions::vet_policy(shared, layout, policy)?;
        later.iter().try_for_each(|later| regions::vet_policy(shared, *later, policy))?;
    }
    let tiers = request.tiers.as_ref().map(|it| vet_tiers(shared, it, layout)).transpose()?;
    let what = format!("class {}", request.name);
    space::vet_growth(shared).map_err(|errno| Failure::errno(&what, errno))?;
    let pb::CreateClassRequest { name, policy, after, .. } = request;
    let command = pb::PutClassCmd { name, layout: Some(layout), policy, after, tiers };
    let (_, _, outcome) = shared.propose(proposal::Kind::PutClass(command)).await?;
    match outcome.kind {
        Some(outcome::Kind::Id(id)) if outcome.errno == 0 => Ok(id),
        _ if outcome.errno == Errno::EEXIST.get() => Err(Failure::new(
            Code::AlreadyExists,
            format!(
                "{what} already exists with a different layout, and a class's layout cannot be \
                 changed: choose another name"
            ),
        )),
        _ => Err(Failure::errno(&what, Errno::new(outcome.errno))),
    }
}

/// The kind of disk that a word names.
pub(super) fn vet_kind(word: &str) -> Result<String, Failure> {
    let bad = || {
        Failure::invalid(format!(
            "{:?} is not a valid device class: use up to 32 letters, digits, - and _",
            pb::clip(word, 40)
        ))
    };
    pb::disk_kind(word).ok_or_else(bad)
}

/// Refuses a strict class whose writes would fail at once.
fn vet_tiers(shared: &Shared, tiers: &pb::Tiers, layout: pb::Layout) -> Result<pb::Tiers, Failure> {
    vet_rules(shared, Feature::Disks)?;
    let vet = |word: &String| if word.is_empty() { Ok(String::new()) } else { vet_kind(word) };
    let kind = vet(&tiers.kind)?;
    let later_kind = vet(&tiers.later_kind)?;
    let servers = chunkservers::views(shared).map_err(shared.stops())?;
    let have = servers
        .values()
        .filter(|it| it.counts() && (!it.alive || it.kinds.iter().any(|it| it.kind == kind)))
        .count();
    let width = (layout.data + layout.parity) as usize;
    if tiers.strict && !kind.is_empty() && have < width {
        return Err(Failure::not_now(format!(
            "the class needs {width} chunkservers with a disk of device class {kind}, but the \
             cluster has {have}: see `mooseng chunkserver disks`, or omit --strict"
        )));
    }
    Ok(pb::Tiers { kind, later_kind, strict: tiers.strict })
}

/// Removes a class that no file or directory has.
pub(super) async fn remove_class(shared: &Shared, name: String) -> Result<u64, Failure> {
    vet_rules(shared, Feature::Monitor)?;
    let view = linearizable_view(shared).await?;
    let broken = shared.stops();
    let id = find(shared, &view, &name)?;
    let refused = |text| Err(Failure::not_now(text));
    if id == 0 {
        return refused(
            "the default class cannot be removed: to change it, run `mooseng class create \
             default LAYOUT`"
                .to_owned(),
        );
    }
    let mut users = 0;
    let mut one = 0;
    let count = |inode: InodeId, row: pb::InodeRow| {
        if row.attr.is_some_and(|attr| u64::from(attr.class) == id && attr.nlink > 0) {
            users += 1;
            one = inode.get();
        }
        InodeId(inode.get() + 1)
    };
    each_row::<Inodes>(&view, ROOT, count).await.map_err(broken)?;
    if users > 0 {
        return refused(format!(
            "class {name} is in use by files or directories ({users} in total; `find -inum {one}` \
             finds one): assign them another class with `mooseng class set`"
        ));
    }
    shared.propose(proposal::Kind::RemoveClass(name)).await?;
    Ok(id)
}

/// The id of the class with this name.
fn find(shared: &Shared, view: &View, name: &str) -> Result<u64, Failure> {
    let row = view.get::<ClassNames>(&name.as_bytes().to_vec());
    let missing =
        || Failure::not_found(format!("there is no class {name}: see `mooseng class list`"));
    Ok(row.map_err(shared.stops())?.ok_or_else(missing)?.id)
}

/// Whether a file needs more chunkservers with the new layout than with the present one. k+m with
/// k > 1 needs all of its servers, while copies can be written with fewer (invariant A8).
fn needs_more(present: Option<pb::Layout>, new: pb::Layout) -> bool {
    let present = present.unwrap_or_default();
    let is_wider = new.data + new.parity > present.data + present.parity;
    is_wider || (new.data > 1 && present.data == 1)
}

pub(super) fn list_classes(view: &View, shared: &Shared) -> Result<pb::ListClassesReply, Failure> {
    let rows = view.range::<Classes>(&0, None).map(|row| row.map(|(_, class)| class));
    let mut classes: Vec<pb::StorageClass> =
        rows.collect::<Result<_, _>>().map_err(shared.stops())?;
    classes.retain(|class| !class.name.is_empty());
    let default_class = classes.iter().find(|class| class.id == 0).cloned();
    Ok(pb::ListClassesReply { classes, default_class })
}

pub(super) async fn set_class(
    shared: &Shared,
    request: pb::SetClassRequest,
) -> Result<u64, Failure> {
    let (view, attr) = resolve(shared, request.base, &request.path).await?;
    let class = usable(shared, &view, &request.class)?;
    let setattr = pb::SetattrOp { inode: attr.inode, class: Some(class), ..Default::default() };
    let what = String::from_utf8_lossy(&request.path).into_owned();
    one_operation(shared, pb::op::Op::Setattr(setattr), &what).await?;
    Ok(class.into())
}

/// The id of the class with this name, if the cluster can store it.
pub(super) fn usable(shared: &Shared, view: &View, name: &str) -> Result<u32, Failure> {
    let class = view
        .get::<Classes>(&find(shared, view, name)?)
        .map_err(shared.stops())?
        .unwrap_or_default();
    vet_width(shared, &class, None).map(|()| class.id)
}

/// Refuses a class that needs more chunkservers than the cluster has, or would have without the
/// server `without`.
pub(super) fn vet_width(
    shared: &Shared,
    class: &pb::StorageClass,
    without: Option<ServerId>,
) -> Result<(), Failure> {
    let layout = class.layout.unwrap_or_default();
    let rows = chunkservers::rows(shared).map_err(shared.stops())?;
    let active = rows.iter().filter(|row| row.state() == pb::ServerState::Active);
    let usable = active.filter(|row| Some(ServerId(row.id)) != without).count();
    let width = layout.data as usize + layout.parity as usize;
    if width <= usable {
        return Ok(());
    }
    let remedy = match without {
        None => {
            format!("but the cluster has {usable}: add chunkservers, or choose a narrower layout")
        }
        Some(server) => format!("but without {server} the cluster has {usable}: add one first"),
    };
    let text = format!(
        "class {} ({}+{}) needs {width} chunkservers, {remedy}",
        class.name, layout.data, layout.parity
    );
    Err(Failure::not_now(text))
}
