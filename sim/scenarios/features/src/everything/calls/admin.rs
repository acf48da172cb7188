//! A second administrator gives drawn commands, one or two at a time, and repeats none. O28 demands
//! that a refused command has changed nothing, that an accepted one has its effect, and that all
//! that the commands have made can be removed in the end.

use super::{DRAWN, Feature, JUDGED, Stage, commands, machines, targets};
use futures_util::future::join_all;
use mooseng_core::ids::InodeId;
use mooseng_core::pb::{self, VolumeStage, access_request::Kind as Access, admin_call::Call};
use mooseng_core::pb::{snapshot_cmd::Kind as History, volume_request::Kind as Volume};
use mooseng_namespace::tables::{AccessKeys, Authority, Classes, Exports, Parties, Volumes};
use mooseng_namespace::{account, snapshots_of};
use mooseng_raft::RaftNode;
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_world::failure::{Oracle, stuck, violation};
use mooseng_sim_world::oracles::truth::ROOT;
use mooseng_sim_world::{plan, stats, trace};
use mooseng_tables::{Read, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// The counter of refused commands after which nothing had changed.
pub const REFUSALS: &str = "O28 refusals judged";
/// So many steps follow the faults, when few outcomes are unknown.
const CALM_STEPS: u32 = 40;
/// How often the administrator tries to remove everything, once a second.
const ROUNDS: u32 = 60;

/// A thing that the commands make, in the order in which things can be removed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Thing {
    Export(String),
    /// The path of its volume, and its name.
    Snapshot(String, String),
    Volume(String),
    Directory(String),
    Class(String),
    /// An S3 access key by its id.
    AccessKey(String),
    /// A volume that the leader fills or removes in the background.
    Busy(String),
}

/// The things with their settings.
type Picture = BTreeMap<Thing, String>;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The master that gets the commands. A deposed leader may still take itself for one.
fn leader(stage: &Stage) -> Option<Arc<RaftNode>> {
    let (name, _) = stage.cluster.admin(&stage.world)?;
    let has_rival = stage.cluster.leader_name(&stage.world).is_some_and(|first| first != name);
    mooseng_core::maybe!(has_rival, "command is judged beside a deposed leader");
    stage.cluster.get(&name)
}

/// What the leader's tables have now.
fn picture(stage: &Stage) -> Option<Picture> {
    let view = leader(stage)?.view();
    let mut all = Picture::new();
    let paths = stage.truth.model().now.tree.paths(ROOT);
    for (path, ino) in paths.into_iter().filter(|(path, _)| path.starts_with(commands::TOP)) {
        let Some(row) = view.get::<Volumes>(&InodeId(ino)).ok()? else {
            all.insert(Thing::Directory(path), String::new());
            continue;
        };
        for snapshot in snapshots_of(&view, ino).ok()? {
            if snapshot.name.starts_with(DRAWN.as_bytes()) {
                all.insert(Thing::Snapshot(path.clone(), text(&snapshot.name)), String::new());
            }
        }
        if matches!(row.stage(), VolumeStage::Filling | VolumeStage::Removing) {
            all.insert(Thing::Busy(path.clone()), format!("{:?}", row.filling));
        }
        let limit = account(&view, ino).ok()?.limit.unwrap_or_default();
        all.insert(
            Thing::Volume(path),
            format!("{:?}, {:?}, {:?}, {limit:?}", row.stage(), row.history(), row.acls()),
        );
    }
    let exports = view.range::<Exports>(&Vec::new(), None).flatten().map(|(_, it)| it);
    all.extend(
        exports
            .filter(|it| it.name.starts_with(DRAWN))
            .map(|it| (Thing::Export(it.name), format!("{:?}", it.grant))),
    );
    let keys = view.range::<AccessKeys>(&Vec::new(), None).flatten().map(|(_, it)| it);
    all.extend(keys.map(|it| (Thing::AccessKey(it.id), format!("{} {:?}", it.export, it.limit))));
    vet_admissions(&view);
    let classes = view.range::<Classes>(&0, None).flatten().map(|(_, it)| it);
    all.extend(
        classes
            .filter(|it| it.name.starts_with(DRAWN))
            .map(|it| (Thing::Class(it.name), format!("{:?}", it.layout))),
    );
    Some(all)
}

/// Nothing that admits a client outlasts its export, or it would open a later one of the same name.
fn vet_admissions(view: &View) {
    let access_keys = view.range::<AccessKeys>(&Vec::new(), None).flatten();
    let parties = view.range::<Parties>(&Vec::new(), None).flatten();
    let invitations = view.get::<Authority>(&0).ok().flatten().unwrap_or_default().invitations;
    let all = (access_keys.map(|(_, it)| ("an access key", it.export)))
        .chain(parties.map(|(_, it)| ("a credential", it.export)))
        .chain(invitations.into_iter().map(|it| ("an invitation", it.export)));

    for (what, export) in all.filter(|(_, export)| !export.is_empty()) {
        if matches!(view.contains::<Exports>(&export.clone().into_bytes()), Ok(false)) {
            violation(Oracle::ApiModel, format!("{what} outlasts its export {export}"));
        }
    }
}

/// The thing that an accepted command makes or removes, and whether it exists afterwards.
fn effect(call: &Call) -> Option<(Thing, bool)> {
    Some(match call {
        Call::CreateClass(it) => (Thing::Class(it.name.clone()), true),
        Call::RemoveClass(it) => (Thing::Class(it.name.clone()), false),
        Call::Volume(pb::VolumeRequest { path, kind: Some(Volume::Create(_)), .. }) => {
            (Thing::Volume(text(path)), true)
        }
        Call::Access(request) => match request.kind.as_ref()? {
            Access::CreateVolume(it) => (Thing::Volume(text(&it.path)), true),
            Access::RemoveVolume(it) => (Thing::Volume(text(&it.path)), false),
            Access::CreateExport(it) => (Thing::Export(it.export.clone()?.name), true),
            Access::RemoveExport(it) => (Thing::Export(it.name.clone()), false),
            Access::AddAccessKey(it) | Access::AddLimitedKey(it) => {
                (Thing::AccessKey(it.id.clone()), true)
            }
            Access::RevokeAccessKey(id) => (Thing::AccessKey(id.clone()), false),
            _ => return None,
        },
        _ => return None,
    })
}

/// Gives the leader a command. `None` if it is not known whether the command takes effect.
async fn give(stage: &Stage, call: Call) -> Option<Result<(), Status>> {
    let (name, admin) = stage.cluster.admin(&stage.world)?;
    // The leader's own task has the deadline, so that no step of the command follows it.
    let answer = async move { timeout(Duration::from_secs(20), admin.answer(call)).await };
    match stage.world.run_on(&name, answer).await?.ok()? {
        Err(status) if matches!(status.code(), Code::Unknown | Code::Unavailable) => None,
        answer => Some(answer.map(drop)),
    }
}

/// Commits an entry that changes nothing. No proposal of an earlier command can follow it.
async fn settle(stage: &Stage) {
    let layout = Some(pb::Layout { data: 1, parity: 1 });
    let name = "barrier".to_owned();
    stage
        .insist(Call::CreateClass(pb::CreateClassRequest { name, layout, ..Default::default() }))
        .await;
}

/// Makes the volume for the commands. Must be called before a quota can refuse it.
pub async fn set_up(stage: &Stage) {
    stage.truth.model().removes_empty_volumes = true;
    let kind = Some(Volume::Create(Default::default()));
    stage
        .insist(Call::Volume(pb::VolumeRequest {
            path: commands::TOP.into(),
            kind,
            ..Default::default()
        }))
        .await;
}

/// Gives commands until a while after the faults.
pub async fn command(stage: Arc<Stage>) {
    let mut calm_steps = 0;
    for number in 0.. {
        let mut rng = stage.world.rng(&format!("drawn command {number}"));
        calm_steps += u32::from(stage.world.frames.is_quiet());
        if calm_steps > CALM_STEPS {
            return machines::end_drains(&stage).await;
        }
        sleep(Duration::from_millis(*rng.pick(&[1, 1, 30, 300]))).await;
        let mut calls = vec![commands::draw(&mut rng)];
        targets::aim(&stage, &mut calls[0], &mut rng);
        match rng.below(4) {
            0 => calls.push(calls[0].clone()),
            1 => calls.push(commands::draw(&mut rng)),
            _ => {}
        }
        if !plan::skips("administrator") && step(&stage, &calls).await.is_none() {
            settle(&stage).await;
        }
    }
}

/// `None` if an outcome is not known.
async fn step(stage: &Stage, calls: &[Call]) -> Option<()> {
    let term = || leader(stage).map(|leader| leader.term());
    let first_term = term();
    let before = picture(stage)?;
    let began_ns = trace::now_ns();
    doom_snapshots(stage);
    let answers = join_all(calls.iter().map(|call| give(stage, call.clone()))).await;
    let story = format!("{calls:?} give {answers:?}");
    trace::operation("-", began_ns, &story);
    let answers: Vec<_> = answers.into_iter().collect::<Option<_>>()?;
    for (call, answer) in calls.iter().zip(&answers) {
        stats::add(&format!("accepted: {}", commands::kind(call)), answer.is_ok().into());
    }
    let after = picture(stage).filter(|_| term() == first_term)?;
    let is_busy = before.keys().any(|it| matches!(it, Thing::Busy(_)));
    if answers.iter().any(Result::is_ok) {
        let effect = effect(&calls[0]).filter(|_| calls.iter().all(|it| *it == calls[0]));
        if let Some((thing, _)) =
            effect.filter(|(thing, exists)| !is_busy && after.contains_key(thing) != *exists)
        {
            violation(
                Oracle::ApiModel,
                format!("an accepted command has no effect on {thing:?}: {story}"),
            );
        }
    } else if before == after {
        stats::count(REFUSALS);
    } else if !is_busy {
        violation(
            Oracle::ApiModel,
            format!(
                "a refused command has changed something: {story}\n  before: {before:?}\n  after: {after:?}"
            ),
        );
    }
    stats::count(JUDGED);
    Feature::AdminCalls.took_effect();
    Some(())
}

/// Tells the model that the commands' snapshots may be deleted.
fn doom_snapshots(stage: &Stage) {
    stage.truth.model().now.history.doomed.extend(commands::NAMES.map(str::to_owned));
}

/// Which volumes [`clear_up`] removes.
#[derive(Clone, Copy, PartialEq)]
pub enum Extent {
    /// Views, and volumes that the leader fills or removes. The others stay for the audit.
    Unfinished,
    All,
}

/// Removes the exports, snapshots and volumes that the commands have made.
pub async fn clear_up(stage: &Stage, extent: Extent) {
    if !stage.features.has(Feature::AdminCalls) {
        return;
    }
    let mut answers = Vec::new();
    for _ in 0..ROUNDS {
        settle(stage).await;
        let Some(left) = picture(stage) else { continue };
        answers.clear();
        for (thing, settings) in left {
            let call = match thing.clone() {
                Thing::Export(name) => {
                    let kind =
                        Some(Access::RemoveExport(pb::RemoveExportRequest { name, now: false }));
                    Call::Access(pb::AccessRequest { kind })
                }
                Thing::Snapshot(path, name) => about_history(&path, History::Delete(name.into())),
                Thing::Volume(path) if extent == Extent::Unfinished && is_ready(stage, &path) => {
                    continue;
                }
                Thing::Volume(path) => {
                    let kind = Some(Volume::Remove(Default::default()));
                    Call::Volume(pb::VolumeRequest {
                        path: path.into(),
                        kind,
                        ..Default::default()
                    })
                }
                Thing::Directory(_) | Thing::Class(_) | Thing::AccessKey(_) | Thing::Busy(_) => {
                    continue;
                }
            };
            doom_snapshots(stage);
            answers.push(format!("{thing:?} ({settings}): {:?}", stage.ask(call).await.map(drop)));
        }
        if answers.is_empty() {
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
    stuck(Oracle::ApiModel, format!("these cannot be removed:\n  {}", answers.join("\n  ")));
}

fn is_ready(stage: &Stage, path: &str) -> bool {
    let now = &stage.truth.model().now;
    now.tree.find(ROOT, path).is_some_and(|volume| !now.unready.contains_key(&volume))
}
