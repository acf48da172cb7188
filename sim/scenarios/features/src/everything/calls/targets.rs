//! Aims drawn commands at what the run's programs use: their files, volumes, snapshots and sessions.
//! Otherwise no command would meet a file with an ACL or a hole, or a mount with dirty bytes.

use super::{Stage, commands, machines};
use mooseng_core::pb::{self, admin_call::Call, volume_request::Kind as Volume};
use mooseng_core::posix::trash;
use mooseng_sim_world::oracles::truth::{Model, ROOT};
use mooseng_sim_world::rng::Rng;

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
        _ => machines::aim(stage, call, rng),
    }
}

fn pick<T: Clone>(all: &[T], rng: &mut Rng) -> Option<T> {
    (!all.is_empty()).then(|| rng.pick(all).clone())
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
        return pick(&removed, rng);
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
    pick(&sources, rng)
}

/// The path of a file, preferably of one that has just changed.
fn file(model: &Model, rng: &mut Rng) -> Option<String> {
    let mut files = model.now.tree.paths(ROOT);
    files.retain(|(_, ino)| !model.now.tree.node(*ino).is_dir);
    model.prefer_recent(&mut files, |(_, ino)| *ino, rng);
    Some(pick(&files, rng)?.0)
}

/// The session of a tenant.
fn session(stage: &Stage, model: &Model, rng: &mut Rng) -> Option<u64> {
    let machine = format!("c{}-", rng.range(1, u64::from(stage.world.options.clients) + 1));
    model.live_sessions().find(|(_, host)| host.starts_with(&machine)).map(|(session, _)| session)
}
