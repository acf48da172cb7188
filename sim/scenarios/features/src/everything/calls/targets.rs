//! Aims drawn commands at what the run's programs use: their files, volumes, snapshots and sessions.
//! Otherwise no command would meet a file with an ACL or a hole, or a mount with dirty bytes.

use super::{Feature, Stage, commands, machines};
use mooseng_core::pb::{self, admin_call::Call};
use mooseng_core::pb::{access_request::Kind as Access, volume_request::Kind as Volume};
use mooseng_core::posix::trash;
use mooseng_namespace::tables::Exports;
use mooseng_sim_world::oracles::truth::{Model, ROOT};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::world::regions::REGIONS;
use mooseng_tables::Read;

/// Replaces the target of a drawn command with a live one, most of the time.
pub fn aim(stage: &Stage, call: &mut Call, rng: &mut Rng) {
    if rng.chance(1, 4) {
        return;
    }

    let model = stage.truth.model();
    match call {
        Call::Volume(pb::VolumeRequest { kind: Some(Volume::Create(new)), .. }) => {
            new.source = source(stage, &model, rng).or(new.source.take());
        }
        Call::FileInfo(pb::FileInfoRequest { path, .. })
        | Call::ListLocks(pb::FileInfoRequest { path, .. })
        | Call::Scrub(pb::ScrubRequest { path, .. }) => {
            if let Some(file) = file(&model, rng) {
                *path = file.into();
            }
        }
        Call::Evict(request) if stage.has_faults() => {
            request.session = session(stage, &model, rng).unwrap_or(request.session);
        }
        Call::Access(pb::AccessRequest { kind: Some(Access::SetExport(change)) }) => {
            if let Some(old) = export(stage, change.old.as_ref().map_or("", |it| &it.name)) {
                let grant = old.grant.map(|it| pb::Grant { read_only: !it.read_only, ..it });
                change.export = Some(pb::ExportRow { grant, ..old.clone() });
                change.old = Some(old);
            }
        }
        Call::LimitRegion(limit) if stage.features.has(Feature::Regions) => {
            limit.region = (*rng.pick(&REGIONS)).to_owned();
        }
        Call::OrderRegions(order) if stage.features.has(Feature::Regions) => {
            order.regions = vec![(*rng.pick(&REGIONS)).to_owned()];
        }
        _ => machines::aim(stage, call, rng),
    }
}

/// The leader's row of an export.
fn export(stage: &Stage, name: &str) -> Option<pb::ExportRow> {
    stage.cluster.leader_view(&stage.world).ok()?.get::<Exports>(&name.into()).ok()?
}

/// A volume, one of its snapshots, or a volume in the trash.
fn source(stage: &Stage, model: &Model, rng: &mut Rng) -> Option<pb::Descent> {
    let now = &model.now;
    let descent = |path: &str, name: &str| pb::Descent {
        path: path.to_owned().into(),
        name: name.to_owned().into(),
        ..Default::default()
    };
    let is_drawn = |path: &str| path.strip_prefix(commands::TOP).is_some_and(|it| !it.is_empty());

    let removed = now.removed.values().filter(|it| is_drawn(&it.path));
    let removed = Vec::from_iter(removed.map(|it| pb::Descent {
        removed: Some(Default::default()),
        ..descent(&it.path, trash::NAME)
    }));
    if !removed.is_empty() && rng.chance(1, 2) {
        return rng.pick_any(&removed);
    }

    let mut sources = Vec::new();
    for (path, ino) in now.tree.paths(ROOT) {
        let is_volume = now.tree.volumes.contains_key(&ino);
        if is_volume && (is_drawn(&path) || stage.volumes().contains(&path.as_str())) {
            let snapshots = now.history.snapshots.values().filter(|it| it.volume == ino);
            sources.extend(snapshots.map(|it| descent(&path, &it.name)));
            sources.push(descent(&path, ""));
        }
    }
    rng.pick_any(&sources)
}

/// The path of a file, preferably of one that has just changed.
fn file(model: &Model, rng: &mut Rng) -> Option<String> {
    let mut files = model.now.tree.paths(ROOT);
    files.retain(|(_, ino)| !model.now.tree.node(*ino).is_dir);
    model.prefer_recent(&mut files, |(_, ino)| *ino, rng);
    Some(rng.pick_any(&files)?.0)
}

/// The session of a tenant.
fn session(stage: &Stage, model: &Model, rng: &mut Rng) -> Option<u64> {
    let machine = format!("c{}-", rng.range(1, u64::from(stage.world.options.clients) + 1));
    model.live_sessions().find(|(_, host)| host.starts_with(&machine)).map(|(session, _)| session)
}
