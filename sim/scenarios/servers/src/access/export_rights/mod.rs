//! An administrator keeps creating, changing and removing exports, admitting further keys to them
//! and rotating the root, while machines fail. A client program that ignores its rights tries every
//! key, session and ticket that it has ever seen on every file, also on those that only root may
//! use.
//!
//! Checked: O17; that tickets of a removed export end after two periods, and with `--now` at once;
//! O4 and O10. Not checked: the keys of masters and chunkservers (`old_keys`); programs that keep
//! to their rights (`identity_chaos`).

mod intruder;

use bytes::Bytes;
use mooseng_client::{Client, NewFile, NewNode, SetAttr};
use mooseng_core::errno::Errno;
use mooseng_core::ids::{InodeId, ROOT};
use mooseng_core::pb::{self, Credential, NodeRole, access_request::Kind};
use mooseng_core::seam::{self, Mutex};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::files::calm;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::oracles::grants::{Grants, Rights};
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::Options;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub const SCENARIO: Scenario = Scenario {
    name: "export_rights",
    about: "exports change and keys rotate through faults, while a client ignores its rights",
    seeds: 12,
    limit: Duration::from_secs(600),
    must_count: &[
        "O17 results checked",
        "rights changed",
        "changes achieved",
        "blocks read by ticket",
        "calls refused",
        "keys admitted like an export",
        "tickets for files of root",
    ],
    run: |seed| Box::pin(run(seed)),
};

const VOLUMES: [&str; 4] = ["/", "/a/", "/a/in/", "/b/"];
/// Steps: the files exist; the intruder stops trying at random.
const BUILT: u8 = 1;
const CALM: u8 = 2;
/// Calls that the intruder tries after the faults.
const CALM_ATTEMPTS: u32 = 100;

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
    /// A file that only uid 0 and gid 0 may use. Its chunks have bytes of no other kind of file.
    secret: u64,
    /// A directory that only uid 0 and gid 0 may use. It has the name of `secret`.
    closed: u64,
}

/// What the scenario and the intruder share.
#[derive(Clone, Default)]
struct Stage {
    grants: Grants,
    volumes: Arc<Mutex<Vec<Volume>>>,
    /// Every credential that an export has ever had. Each names its export, as a mount of an open
    /// one does.
    credentials: Arc<Mutex<Vec<Credential>>>,
    /// For each key that was admitted like an export, the export's own key.
    tied: Arc<Mutex<BTreeMap<Bytes, Bytes>>>,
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
    let administrator = Administrator::of(world, cluster, Identified::FromTheStart);
    let stage = Stage::default();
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
    let shared = stage.clone();
    let masters = cluster.clone();
    day.program(2, move |machine| intruder::run(machine, masters.clone(), shared.clone()));

    seam::spawn(world.clone().supervise());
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
            exports.change(&day).await;
        }
    };
    tokio::join!(faults, changes);
    cluster.converge(world).await;
    calm_attempts(&day, &mut exports).await;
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
    // Another session writes into other chunks.
    let client = machine.mount().await;
    for at in 0..VOLUMES.len() {
        let mut volume = stage.volumes.lock()[at];
        while hide(&client, &mut volume).await.is_err() {}
        stage.volumes.lock()[at] = volume;
    }
    let _ = client.shutdown().await;
    machine.steps.reach(BUILT);
}

async fn fill(client: &Arc<Client>, path: &'static str, root: InodeId) -> Result<Volume, Errno> {
    client.setattr(root, SetAttr { mode: Some(0o777), ..SetAttr::default() }).await?;
    let private = NewNode { kind: pb::FileKind::Directory, mode: 0o700, uid: 5, gid: 5, rdev: 0 };
    let private =
        client.mkdir(root, format!("private {}", trace::now_ns()).as_bytes(), private).await?.inode;
    let file = write(client, root, NewFile { mode: 0o666, uid: 5, gid: 5, flags: 2 }).await?;
    Ok(Volume { path, root: root.get(), file, private, secret: 0, closed: 0 })
}

/// Makes the inodes of root.
async fn hide(client: &Arc<Client>, volume: &mut Volume) -> Result<(), Errno> {
    let closed = NewNode { kind: pb::FileKind::Directory, mode: 0o770, uid: 0, gid: 0, rdev: 0 };
    let name = format!("closed {}", trace::now_ns());
    volume.closed = client.mkdir(InodeId(volume.root), name.as_bytes(), closed).await?.inode;
    let secret = NewFile { mode: 0o660, uid: 0, gid: 0, flags: 2 };
    volume.secret = write(client, InodeId(volume.closed), secret).await?;
    Ok(())
}

/// Makes a file with the name `file` and bytes in a chunk.
async fn write(client: &Arc<Client>, dir: InodeId, new: NewFile) -> Result<u64, Errno> {
    let (file, handle) = client.create(dir, b"file", new).await?;
    client.write(handle, 0, vec![7; 8192].into()).await?;
    client.fsync(handle, false).await?;
    client.release(handle).await;
    Ok(file.inode)
}

/// An export that exists.
#[derive(Clone)]
struct Present {
    row: pb::ExportRow,
    volume: &'static str,
    /// `None` while it is not for the intruder's address.
    rights: Option<Rights>,
    /// Its own key, and those that were admitted like it.
    keys: Vec<Bytes>,
}

/// The exports, as the administrator knows them.
struct Exports {
    administrator: Administrator,
    stage: Stage,
    rng: Rng,
    present: [Option<Present>; 3],
}

impl Exports {
    async fn change(&mut self, day: &Day) {
        let slot = self.rng.index(self.present.len());
        match (self.present[slot].clone(), self.rng.below(10)) {
            (None, _) => return drop(self.create(slot, None).await),
            (Some(_), 0) => _ = self.administrator.run(Kind::Rotate(pb::EmptyRow {})).await,
            (Some(_), draw @ 1..=2) => self.remove(slot, draw == 1).await,
            (Some(_), 3..=4) => _ = self.admit_like(day, slot).await,
            (Some(Present { row: old, volume, keys, .. }), _) => {
                let rights = self.draw(volume);
                let mut export = with(old.clone(), rights);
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
                let rights = is_near.then_some(rights);
                self.stage.grants.change(&keys, rights, self.administrator.run(command)).await;
                self.present[slot] = Some(Present { row: export, volume, rights, keys });
            }
        }
        tokio::time::sleep(Duration::from_millis(self.rng.range(20, 800))).await;
    }

    /// Tries once to admit a new key like an export. After a failure the key may be admitted too.
    async fn admit_like(&mut self, day: &Day, slot: usize) -> Option<()> {
        let present = self.present[slot].as_mut()?;
        let new = Credential::draw(NodeRole::Client);
        let name = format!("newcomer {}", trace::now_ns());
        let newcomer = intruder::Intruder::new(&day.world, &day.cluster, &self.stage, &new, &name);
        let key = new.public_key();
        let code = day.world.run_on("c2", async move { newcomer.enrol(key).await }).await??;
        present.keys.push(new.key());
        self.stage.tied.lock().insert(new.key(), present.row.key.clone());
        self.stage.credentials.lock().push(new.clone());
        let request = pb::AdmitRequest { code, confirmed: true, like: present.row.name.clone() };
        let command = self.administrator.attempt(Kind::Admit(request));
        self.stage.grants.change(&[new.key()], present.rights, command).await.ok()?;
        stats::count("keys admitted like an export");
        Some(())
    }

    fn draw(&mut self, volume: &'static str) -> Rights {
        Rights { volume, write: self.rng.chance(2, 3), root: self.rng.chance(1, 3) }
    }

    /// Makes an export with these rights, or with random ones. Names are used again, with other
    /// keys and volumes.
    async fn create(&mut self, slot: usize, rights: Option<Rights>) -> Credential {
        let name = format!("export{slot}");
        let volume = *self.rng.pick(&VOLUMES);
        let rights = rights.unwrap_or_else(|| self.draw(volume));
        let new = Credential { export: name.clone(), ..Credential::draw(NodeRole::Client) };
        self.stage.credentials.lock().push(new.clone());
        let volume = rights.volume;
        let export = with(pb::ExportRow { name, ..Default::default() }, rights);
        let request = pb::CreateExportRequest {
            export: Some(export),
            path: volume.into(),
            base: 0,
            public_key: new.public_key(),
        };
        let mut made = self
            .stage
            .grants
            .change(&[new.key()], Some(rights), self.administrator.run(Kind::CreateExport(request)))
            .await;
        self.present[slot] = made.exports.pop().map(|row| Present {
            row,
            volume,
            rights: Some(rights),
            keys: vec![new.key()],
        });
        new
    }

    async fn remove(&mut self, slot: usize, now: bool) {
        let Some(Present { row, keys, .. }) = self.present[slot].take() else { return };
        let command = Kind::RemoveExport(pb::RemoveExportRequest { name: row.name, now });
        self.stage.grants.change(&keys, None, self.administrator.run(command)).await;
    }
}

/// The export with these rights to its volume.
fn with(mut export: pb::ExportRow, rights: Rights) -> pb::ExportRow {
    let grant = export.grant.get_or_insert_default();
    (grant.read_only, grant.squash) = (!rights.write, !rights.root);
    export
}

/// Faults let few calls through. So afterwards the intruder learns all chunks as root, and tries
/// again as squashed.
async fn calm_attempts(day: &Day, exports: &mut Exports) {
    let volume = *exports.rng.pick(&VOLUMES);
    for (volume, root) in [("/", true), (volume, false)] {
        exports.remove(1, false).await;
        let credential = exports.create(1, Some(Rights { volume, write: true, root })).await;
        let mut intruder = intruder::Intruder::new(
            &day.world,
            &day.cluster,
            &exports.stage,
            &credential,
            &format!("calm {root}"),
        );
        let attempts = async move {
            intruder.collect_tickets().await;
            for _ in 0..if root { 0 } else { CALM_ATTEMPTS } {
                intruder.step().await;
            }
        };
        day.world.run_on("c2", attempts).await;
    }
}

/// Without faults, the tickets of a removed export end within the promised time.
async fn tickets_end(day: &Day, exports: &mut Exports, now: bool) {
    let limits = day.world.limits();
    exports.remove(0, false).await;
    let credential = exports.create(0, None).await;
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
