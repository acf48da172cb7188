//! An administrator keeps creating, changing and removing exports and rotating the root, while machines fail. A client
//! program that ignores its rights tries every key, session and ticket that it has ever seen on every file.
//!
//! Checked: O17; that tickets of a removed export end after two periods, and with `--now` at once; O4 and O10.
//! Not checked: the keys of masters and chunkservers (`old_keys`); programs that keep to their rights
//! (`identity_chaos`).

mod intruder;

use super::calm_day::{CalmDay, Day, Machine};
use super::files::calm;
use crate::cluster::administrator::Administrator;
use crate::harness::Scenario;
use crate::oracles::grants::{Grants, Rights};
use crate::rng::Rng;
use crate::trace;
use crate::world::Options;
use crate::world::inject::{Budget, chaos};
use crate::world::newcomers::Identified;
use mooseng::client::{NewFile, NewNode, SetAttr};
use mooseng::ids::{InodeId, ROOT};
use mooseng::pb::{self, Credential, NodeRole, access_request::Kind};
use mooseng::seam::Mutex;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "rights",
    about: "exports change and keys rotate through faults, while a client ignores its rights",
    seeds: 12,
    limit: Duration::from_secs(600),
    must_count: &[
        "O17 results checked",
        "rights changed",
        "changes achieved",
        "blocks read by ticket",
        "calls refused",
    ],
    run: |seed| Box::pin(run(seed)),
};

const VOLUMES: [&str; 4] = ["/", "/a/", "/a/in/", "/b/"];
/// Steps: the files exist; the intruder stops trying at random.
const BUILT: u8 = 1;
const CALM: u8 = 2;

/// The inodes of a volume.
#[derive(Clone, Copy)]
struct Volume {
    path: &'static str,
    /// Every user may change it.
    root: u64,
    /// A file in it with bytes in a chunk, which every user may change.
    file: u64,
    /// A directory in it that only its owner may use.
    private: u64,
}

/// What the scenario and the intruder share.
#[derive(Clone, Default)]
struct Stage {
    grants: Grants,
    volumes: Arc<Mutex<Vec<Volume>>>,
    /// Every credential that an export has ever had. Each names its export, as a mount of an open one does.
    credentials: Arc<Mutex<Vec<Credential>>>,
    loot: Arc<Mutex<intruder::Loot>>,
}

async fn run(seed: u64) {
    let drawn = Options::draw(seed);
    let day = CalmDay::of(Options {
        masters: drawn.masters.min(3),
        chunkservers: 2,
        data: 1,
        parity: 1,
        tiny: true,
        ..drawn
    })
    .prepare();
    let Day { world, cluster, steps } = &day;
    let (administrator, stage) =
        (Administrator::of(world, cluster, Identified::FromTheStart), Stage::default());
    day.form().await;
    for path in &VOLUMES[1..] {
        administrator
            .run(Kind::CreateVolume(pb::CreateVolumeRequest {
                path: (*path).into(),
                ..Default::default()
            }))
            .await;
    }
    let shared = stage.clone();
    day.program(1, move |machine| build(machine, shared.clone()));
    steps.wait_for(BUILT).await;
    let (shared, masters) = (stage.clone(), cluster.clone());
    day.program(2, move |machine| intruder::run(machine, masters.clone(), shared.clone()));

    tokio::spawn(world.clone().supervise());
    let mut exports =
        Exports { administrator, stage, rng: world.rng("exports"), present: Default::default() };
    let faults = async {
        chaos(world.clone(), Budget::of(world), Duration::from_millis(world.options.chaos_ms))
            .await;
        world.heal().await;
        steps.reach(CALM);
    };
    let changes = async {
        while !steps.is_reached(CALM) {
            exports.change().await;
        }
    };
    tokio::join!(faults, changes);
    cluster.converge(world).await;
    tickets_end(&day, &mut exports, !seed.is_multiple_of(4)).await;
}

/// Makes the inodes of all volumes, unless an earlier process of this machine has.
async fn build(machine: Machine, stage: Stage) {
    if machine.steps.is_reached(BUILT) {
        return;
    }
    let client = machine.mount().await;
    for path in VOLUMES {
        let mut root = ROOT;
        for name in path.split('/').filter(|name| !name.is_empty()) {
            root = InodeId(calm(client.lookup(root, name.as_bytes()).await).inode);
        }
        // Frames get lost from the start, and with them perhaps a session.
        let volume = loop {
            if let Ok(volume) = fill(&client, path, root).await {
                break volume;
            }
        };
        stage.volumes.lock().push(volume);
    }
    let _ = client.shutdown().await;
    machine.steps.reach(BUILT);
}

async fn fill(
    client: &Arc<mooseng::client::Client>,
    path: &'static str,
    root: InodeId,
) -> Result<Volume, mooseng::errno::Errno> {
    client.setattr(root, SetAttr { mode: Some(0o777), ..SetAttr::default() }).await?;
    let private = NewNode { kind: pb::FileKind::Directory, mode: 0o700, uid: 5, gid: 5, rdev: 0 };
    let private =
        client.mkdir(root, format!("private {}", trace::now_ns()).as_bytes(), private).await?.inode;
    let (file, handle) =
        client.create(root, b"file", NewFile { mode: 0o666, uid: 5, gid: 5, flags: 2 }).await?;
    client.write(handle, 0, vec![7; 8192].into()).await?;
    client.fsync(handle, false).await?;
    client.release(handle).await;
    Ok(Volume { path, root: root.get(), file: file.inode, private })
}

/// The exports, as the administrator knows them.
struct Exports {
    administrator: Administrator,
    stage: Stage,
    rng: Rng,
    present: [Option<(pb::ExportRow, &'static str)>; 3],
}

impl Exports {
    async fn change(&mut self) {
        let slot = self.rng.index(self.present.len());
        match (self.present[slot].clone(), self.rng.below(8)) {
            (None, _) => return drop(self.create(slot).await),
            (Some(_), 0) => _ = self.administrator.run(Kind::Rotate(pb::EmptyRow {})).await,
            (Some(_), draw @ 1..=2) => self.remove(slot, draw == 1).await,
            (Some((old, volume)), _) => {
                let (mut export, rights) = self.draw(old.clone(), volume);
                let (from, is_near) = *self.rng.pick(&[
                    ("10.0.3.0/24", true),
                    ("0.0.0.0/0", true),
                    ("10.0.4.0/24", false),
                ]);
                export.from = vec![from.to_owned()];
                let command = Kind::SetExport(pb::PutExportCmd {
                    export: Some(export.clone()),
                    old: Some(old),
                });
                self.stage
                    .grants
                    .change(&export.key, is_near.then_some(rights), self.administrator.run(command))
                    .await;
                self.present[slot] = Some((export, volume));
            }
        }
        tokio::time::sleep(Duration::from_millis(self.rng.range(20, 800))).await;
    }

    fn draw(&mut self, mut export: pb::ExportRow, volume: &'static str) -> (pb::ExportRow, Rights) {
        let rights = Rights { volume, write: self.rng.chance(2, 3), root: self.rng.chance(1, 3) };
        let grant = export.grant.get_or_insert_default();
        (grant.read_only, grant.squash) = (!rights.write, !rights.root);
        (export, rights)
    }

    /// Names are used again, with other keys and volumes.
    async fn create(&mut self, slot: usize) -> Credential {
        let (name, volume) = (format!("export{slot}"), *self.rng.pick(&VOLUMES));
        let new = Credential { export: name.clone(), ..Credential::draw(NodeRole::Client) };
        self.stage.credentials.lock().push(new.clone());
        let (export, rights) = self.draw(pb::ExportRow { name, ..Default::default() }, volume);
        let request = pb::CreateExportRequest {
            export: Some(export),
            path: volume.into(),
            base: 0,
            public_key: new.public_key(),
        };
        let mut made = self
            .stage
            .grants
            .change(&new.key(), Some(rights), self.administrator.run(Kind::CreateExport(request)))
            .await;
        self.present[slot] = made.exports.pop().map(|export| (export, volume));
        new
    }

    async fn remove(&mut self, slot: usize, now: bool) {
        let Some((export, _)) = self.present[slot].take() else { return };
        let command = Kind::RemoveExport(pb::RemoveExportRequest { name: export.name, now });
        self.stage.grants.change(&export.key, None, self.administrator.run(command)).await;
    }
}

/// Without faults, the tickets of a removed export end within the promised time.
async fn tickets_end(day: &Day, exports: &mut Exports, now: bool) {
    let limits = day.world.limits();
    exports.remove(0, false).await;
    let credential = exports.create(0).await;
    // From then on tickets are made with the newest key, which lasts longest.
    tokio::time::sleep(limits.ticket_delay()).await;
    let intruder =
        intruder::Intruder::new(&day.world, &day.cluster, &exports.stage, &credential, "last");
    let collects = async move {
        intruder.collect_tickets().await;
        intruder
    };
    let intruder = day.world.run_on("c2", collects).await.expect("the faults are over");
    exports.remove(0, now).await;
    let bound = if now {
        limits.server_heartbeat
    } else {
        limits.ticket_period * 2 + limits.server_suspect
    };
    tokio::time::sleep(bound).await;
    day.world.run_on("c2", async move { intruder.read_all(trace::now_ns()).await }).await;
}
