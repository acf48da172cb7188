//! Two drivers with a manager's credential make, clone and remove volumes through all faults, as
//! those for Kubernetes do. Their pods change the files, each with an export of its own volume. The
//! mover compacts the shared chunks in some runs.
//!
//! Checked: that a clone equals its snapshot, and stays right when its source changes or goes; that
//! snapshots outlive their volume, and that a removed volume comes back as it was (O23); that neither a manager nor a clone's export reaches
//! another volume (O17); that the leader's work ends, and leaves nothing (O6, O7); O5, O10, O13 and
//! O22. Not checked: owners, modes and times of clones, and the controller's calls of CSI, which
//! tests with real mounts have.

mod driver;
mod kubelet;
mod mutants;
mod node;
mod pod;
mod set_back;
mod slow_clones;

pub(crate) use driver::clone_of;

use mooseng_core::errno::Errno;
use mooseng_core::pb::{
    self, Credential, VolumeStage, access_request, admin_call::Call, snapshot_cmd,
    volume_request::Kind,
};
use mooseng_core::seam::{self, Mutex};
use mooseng_namespace::tables::{Loans, Refs, Unready};
use mooseng_sim_servers::chaos::damage_chaos;
use mooseng_sim_support::admin_calls::about_history;
use mooseng_sim_support::calm_day::CalmDay;
use mooseng_sim_support::strikes::masters_know_rules;
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::cluster::{full::Cluster, mounts};
use mooseng_sim_world::failure::{Oracle, stuck};
use mooseng_sim_world::oracles::liveness::{CONVERGED, within};
use mooseng_sim_world::oracles::log::Log;
use mooseng_sim_world::oracles::truth::{CLONED, Moment, REMOVED, RETURNED, ROOT, Truth};
use mooseng_sim_world::rng::{Ratio, Rng};
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::scenario::Subject;
use mooseng_sim_world::world::damage::damage;
use mooseng_sim_world::world::inject::{Budget, chaos};
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::world::{Options, World};
use mooseng_sim_world::{plan, trace};
use mooseng_tables::Read;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const SCENARIO: Scenario = Scenario {
    name: "claims",
    about: "a manager clones and removes whole volumes through all faults, and their rights stay apart",
    seeds: 16,
    limit: Duration::from_secs(600),
    must_count: &[
        CLONED,
        REMOVED,
        RETURNED,
        "files of pods compared",
        "blocks refused to a clone",
        "calls refused to a manager",
    ],
    run: |seed| Box::pin(run(seed)),
};

/// The scenarios and planted bugs of this folder.
pub static SUBJECT: Subject = Subject {
    scenarios: &[
        SCENARIO,
        kubelet::SCENARIO,
        set_back::SCENARIO,
        slow_clones::VOLUME_IN_CLONE,
        slow_clones::ABANDONED_CLONE,
    ],
    planted: mutants::ALL,
    shares: &[],
};

/// The manager's volume, and one beside it.
const TOP: &str = "/claims";
const FOREIGN: &str = "/foreign";

/// What the drivers share.
pub struct Claims {
    world: Arc<World>,
    cluster: Cluster,
    truth: Truth,
    manager: OnceLock<Credential>,
    /// Until this time a call that has got no answer may still take effect, nanoseconds.
    unsure_until_ns: AtomicU64,
    /// The drivers are to stop, and these have.
    pub stops: AtomicBool,
    pub stopped: Mutex<BTreeSet<String>>,
}

/// A volume of the manager, as the log has it.
#[derive(Clone, Debug)]
struct Claim {
    path: String,
    volume: u64,
    row: pb::VolumeRow,
    /// Those that a driver has taken.
    snapshots: Vec<String>,
}

fn claims(now: &Moment) -> Vec<Claim> {
    let all = now.tree.find(ROOT, TOP).into_iter().flat_map(|top| &now.tree.node(top).entries);
    let claim = |(name, &volume): (&String, &u64)| {
        let own = now
            .history
            .snapshots
            .values()
            .filter(|it| it.volume == volume && it.name.starts_with("by-"));
        let row = now.unready.get(&volume).cloned().unwrap_or_default();
        Claim {
            path: format!("{TOP}/{name}"),
            volume,
            row,
            snapshots: own.map(|it| it.name.clone()).collect(),
        }
    };
    all.map(claim).collect()
}

pub(crate) fn about_volume(path: &str, kind: Kind) -> Call {
    Call::Volume(pb::VolumeRequest {
        path: path.to_owned().into(),
        kind: Some(kind),
        ..Default::default()
    })
}

fn access(kind: access_request::Kind) -> Call {
    Call::Access(pb::AccessRequest { kind: Some(kind) })
}

/// Makes an export that has the name of its volume.
fn export(path: &str, new: &Credential) -> Call {
    let export = Some(pb::ExportRow {
        name: path[1..].replace('/', "-"),
        manages: path == TOP,
        ..Default::default()
    });
    access(access_request::Kind::CreateExport(pb::CreateExportRequest {
        export,
        path: path.to_owned().into(),
        base: 0,
        public_key: new.public_key(),
    }))
}

impl Claim {
    fn end_export(&self) -> Call {
        access(access_request::Kind::RemoveExport(pb::RemoveExportRequest {
            name: self.path[1..].replace('/', "-"),
            now: false,
        }))
    }

    fn removal(&self) -> Vec<Call> {
        vec![self.end_export(), about_volume(&self.path, Kind::Remove(pb::EmptyRow {}))]
    }
}

impl Claims {
    pub fn new(world: &Arc<World>, cluster: &Cluster, truth: &Truth) -> Arc<Claims> {
        let (manager, stops, stopped) = Default::default();
        Arc::new(Claims {
            world: world.clone(),
            cluster: cluster.clone(),
            truth: truth.clone(),
            manager,
            unsure_until_ns: AtomicU64::new(0),
            stops,
            stopped,
        })
    }

    /// Makes the manager. The cluster must have an identity.
    pub async fn set_up(&self) {
        let manager = self.manager.get_or_init(|| Credential::draw(pb::NodeRole::Client));
        let create = |path| about_volume(path, Kind::Create(Default::default()));
        for call in [create(TOP), create(FOREIGN), export(TOP, manager)] {
            self.insist(call).await;
        }
    }

    async fn insist(&self, call: Call) {
        while let Err(why) = self.cluster.ask(&self.world, call.clone()).await {
            trace::line("world", &format!("the administrator tries again: {why}"));
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Adds the machine of a driver.
    pub fn add(self: &Arc<Claims>, number: u32) {
        let claims = self.clone();
        mounts::mount(&self.world, number, move |context, config| {
            Box::pin(driver::run(claims.clone(), context, config))
        });
    }

    fn all(&self) -> Vec<Claim> {
        claims(&self.truth.model().now)
    }

    fn deletion(&self, claim: &Claim, snapshot: &str) -> Call {
        self.truth.model().now.history.doomed.insert(snapshot.to_owned());
        about_history(&claim.path, snapshot_cmd::Kind::Delete(snapshot.to_owned().into()))
    }

    /// O7: soon `calls` gives `None` for all claims. Until then the administrator makes the calls.
    async fn until_done(&self, calls: impl Fn(&Claim) -> Option<Vec<Call>>) {
        let until = seam::now() + CONVERGED;
        while let left @ [(first, _), ..] =
            &Vec::from_iter(self.all().into_iter().filter_map(|it| Some((it.clone(), calls(&it)?))))
                [..]
        {
            if seam::now() > until {
                stuck(Oracle::Availability, format!("the leader's work on {first:?} does not end"));
            }
            for call in left.iter().flat_map(|it| &it.1) {
                let _ = self.cluster.ask(&self.world, call.clone()).await;
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }

    /// Waits for the end of all clones and removals. A clone whose source has gone, or that a quota
    /// refuses, is removed.
    pub async fn come_to_rest(&self) {
        if let Some(left_ns) = self.unsure_until_ns.load(Relaxed).checked_sub(trace::now_ns()) {
            tokio::time::sleep(Duration::from_nanos(left_ns)).await;
        }
        self.until_done(|claim| {
            let now = &self.truth.model().now;
            let filling = claim.row.filling.unwrap_or_default();
            let is_gone = |source: &pb::Descent| match filling.snapshot {
                0 => {
                    now.unready.contains_key(&source.volume)
                        || !now.tree.volumes.contains_key(&source.volume)
                }
                id => !now.history.snapshots.contains_key(&id),
            };
            let is_lost = filling.errno == Errno::EDQUOT.get()
                || filling.errno != 0 && claim.row.descent.as_ref().is_some_and(is_gone);
            let is_kept =
                !claim.snapshots.is_empty() && now.tree.node(claim.volume).entries.is_empty();
            match claim.row.stage() {
                VolumeStage::Filling if is_lost => Some(claim.removal()),
                VolumeStage::Removing if is_kept => None,
                stage => (stage != VolumeStage::Ready).then(Vec::new),
            }
        })
        .await;
    }

    /// Removes all claims with their snapshots.
    pub async fn remove_all(&self) {
        let deletions =
            |claim: &Claim| claim.snapshots.iter().map(|name| self.deletion(claim, name)).collect();
        self.until_done(|claim| Some([claim.removal(), deletions(claim)].concat())).await;
    }
}

async fn run(seed: u64) {
    let drawn = damage_chaos::options(seed);
    let mut rng = Rng::new(seed).fork("claims");
    let trash_s = *rng.pick(&[0, 600]);
    let chaos_ms = rng.range(4_000, 9_000);
    let deadline_s = Options::draw(seed).deadline_s;
    let day = CalmDay::of(Options { clients: 2, trash_s, chaos_ms, deadline_s, ..drawn }).prepare();
    let world = &day.world;
    let cluster = &day.cluster;
    let truth = Truth::new(world.limits().trash_time);
    let log = Log::watch(world, cluster);
    world.frames.watch(truth.clone());
    cluster.appliers.add(Arc::new(truth.clone()));
    Administrator::of(world, cluster, Identified::FromTheStart);
    rng.chance(1, 2).then(plan::shrink_sizes);
    rng.chance(1, 3).then(|| cluster.start_movers());
    rng.chance(1, 3)
        .then(|| plan::choose_point("master: clone of a volume interrupted", Ratio::one_in(4)));
    day.form().await;
    masters_know_rules(&day).await;
    seam::spawn(world.clone().supervise());
    let claims = Claims::new(world, cluster, &truth);
    let time = Duration::from_millis(chaos_ms);
    claims.set_up().await;
    (1..=2).for_each(|number| claims.add(number));
    // The faults are to meet volumes that have files.
    tokio::time::sleep(Duration::from_secs(1)).await;
    seam::spawn(damage(world.clone(), Arc::new(log.operator(world, cluster)), time));
    chaos(world.clone(), Budget::of(world), time).await;
    world.heal().await.is_led(|| cluster.leader(world).is_some()).await;
    claims.stops.store(true, Relaxed);
    within("ms until the programs had stopped", CONVERGED, trace::now_ns(), || {
        match claims.stopped.lock().len() {
            2 => Ok(()),
            count => Err(format!("only {count} of two drivers are served")),
        }
    })
    .await;
    claims.come_to_rest().await;
    let shared = claims.clone();
    mounts::errand(world, 100, move |context, config| {
        driver::audit(shared.clone(), context, config)
    })
    .ends(CONVERGED * 4, "the audit does not end")
    .await;
    cluster.check_tables(world);
    claims.remove_all().await;
    while cluster.ask(world, about_history("", snapshot_cmd::Kind::EmptyTrash(true))).await.is_err()
    {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    within("ms until nothing was left", CONVERGED * 2, trace::now_ns(), || {
        let view = cluster.leader_view(world)?;
        let refs = view.range::<Refs>(&Default::default(), None).count();
        match (
            refs,
            view.range::<Loans>(&Default::default(), None).count(),
            view.range::<Unready>(&Default::default(), None).count(),
        ) {
            (0, 0, 0) => Ok(()),
            left => Err(format!("references, loans and unready volumes are left: {left:?}")),
        }
    })
    .await;
    cluster.check_tables(world);
    world.count_disk_faults();
}
