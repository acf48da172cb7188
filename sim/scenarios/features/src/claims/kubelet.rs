//! The kubelets of two nodes start and end pods with the driver's real decisions. The driver is
//! killed at any step, leaders fail, nodes freeze until their sessions have ended, and a node may
//! be switched off as soon as a pod has gone.
//!
//! Checked (O27): a pod that has gone has lost no closed file without an error; pods of two nodes
//! never take turns at a ReadWriteOnce volume; each pod gets the access that it asks for; a node
//! gives no pod a mount that has lost its export; in the end each node can use each volume. Not
//! checked: gRPC, Linux's mount table, and crashes or takeovers of the mounts' processes.

use super::node::{KILLED, Node};
use super::{Claims, TOP, about_volume};
use crate::everything::Mount;
use mooseng_client::Client;
use mooseng_core::errno::Errno;
use mooseng_core::pb::volume_request::Kind;
use mooseng_core::seam::{self, Mutex};
use mooseng_sim_support::calm_day::{CalmDay, Day, Machine};
use mooseng_sim_support::strikes::{masters_know_rules, strike_leaders};
use mooseng_sim_world::cluster::administrator::Administrator;
use mooseng_sim_world::failure::{Oracle, violation};
use mooseng_sim_world::kernel::{O_CREAT, O_RDONLY, O_WRONLY};
use mooseng_sim_world::oracles::liveness::CONVERGED;
use mooseng_sim_world::oracles::truth::Truth;
use mooseng_sim_world::rng::Rng;
use mooseng_sim_world::scenario::Scenario;
use mooseng_sim_world::world::newcomers::Identified;
use mooseng_sim_world::{stats, trace};
use mooseng_staging::{Host, Staging, asks_read_only, publish, unpublish};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

pub const SCENARIO: Scenario = Scenario {
    name: "drained_nodes",
    about: "nodes of Kubernetes are drained, freeze and share claims, and their driver is killed",
    seeds: 12,
    limit: Duration::from_secs(900),
    must_count: &[KILLED, SWITCHED_OFF, FOUND],
    run: |seed| Box::pin(run(seed)),
};

const SWITCHED_OFF: &str = "nodes switched off after a pod";
const FOUND: &str = "files of former pods found";
/// The volume that is ReadWriteOnce.
const ONCE: &str = "once";
const VOLUMES: [&str; 2] = [ONCE, "many"];
const CONTENT: &[u8] = &[7; 9_000];

/// What the nodes have in common.
struct Shared {
    claims: Arc<Claims>,
    /// The paths that must exist.
    promised: Mutex<Vec<String>>,
    /// The synced writes to [`ONCE`], with their nodes and their times in nanoseconds.
    turns: Mutex<Vec<(String, Range<u64>)>>,
    /// Takes the names of the nodes to switch off.
    switch: mpsc::Sender<String>,
}

struct Pod {
    volume: &'static str,
    /// Also the path of its mount, and its directory in the volume.
    name: String,
    options: Vec<String>,
    /// Its mount, once it has started.
    client: Option<Arc<Client>>,
    closed: Vec<String>,
    /// The node's count of reported losses at the pod's beginning.
    losses: u64,
    /// When its first synced write ended, nanoseconds.
    synced_ns: Option<u64>,
}

struct Kubelet {
    shared: Arc<Shared>,
    machine: Machine,
    node: Node,
}

async fn run(seed: u64) {
    let day =
        CalmDay::new(seed).masters(if seed.is_multiple_of(3) { 3 } else { 1 }).clients(2).prepare();
    let Day { world, cluster, .. } = &day;
    Administrator::of(world, cluster, Identified::FromTheStart);
    day.form().await;
    masters_know_rules(&day).await;
    let claims = Claims::new(world, cluster, &Truth::new(Duration::ZERO));
    claims.set_up().await;
    for volume in VOLUMES {
        claims
            .insist(about_volume(&format!("{TOP}/{volume}"), Kind::Create(Default::default())))
            .await;
    }
    let (switch, mut switched) = mpsc::channel::<String>(2);
    let shared =
        Arc::new(Shared { claims, promised: Mutex::default(), turns: Mutex::default(), switch });
    let machines = world.clone();
    seam::spawn(async move {
        while let Some(name) = switched.recv().await {
            stats::count(SWITCHED_OFF);
            machines.kill(&name);
            machines.restart(&name).await;
        }
    });
    let kubelets = [1, 2].map(|number| {
        let shared = shared.clone();
        day.program(number, move |machine| {
            let node = Node::new(shared.claims.clone(), machine.config.clone());
            Kubelet { shared: shared.clone(), machine, node }.run()
        })
    });
    let mut rng = world.rng("faults");
    for _ in 0..2 {
        strike_leaders(&day, rng.below(2), &mut rng, |_| {}).await;
        sleep(Duration::from_millis(rng.range(1_000, 4_000))).await;
        let name = *rng.pick(&["c1", "c2"]);
        world.pause(name);
        sleep(world.limits().session_ttl + Duration::from_millis(rng.range(1_000, 6_000))).await;
        world.resume(name);
    }
    sleep(Duration::from_secs(3)).await;
    shared.claims.stops.store(true, Relaxed);
    for kubelet in kubelets {
        kubelet.ends(CONVERGED * 2, "a node does not end its pods and use each volume").await;
    }
    day.program(100, move |machine| audit(machine, shared.clone()))
        .ends(CONVERGED, "the audit does not end")
        .await;
}

async fn audit(machine: Machine, shared: Arc<Shared>) {
    let mut mount = Mount::new(machine.mount().await, "");
    let mut read = async |path: &str| {
        let file = mount.open(path, O_RDONLY).await?;
        let bytes = mount.read(file).await;
        mount.close(file).await.and(bytes)
    };
    let promised = shared.promised.lock().clone();
    for path in promised {
        match read(&path).await {
            Ok(bytes) if bytes == CONTENT => stats::count(FOUND),
            other => {
                let size = other.map(|it| it.len());
                violation(
                    Oracle::KubernetesVolumes,
                    format!("a pod has closed {path}, and a read gives {size:?} other bytes"),
                )
            }
        }
    }
}

impl Kubelet {
    async fn run(self) {
        let context = &self.machine.context;
        let boot = format!("{}-{}", context.name, context.incarnation);
        let mut rng = self.machine.rng(&boot);
        let mut pods = Vec::new();
        for step in (0..).take_while(|_| !self.shared.claims.stops.load(Relaxed)) {
            sleep(Duration::from_millis(*rng.pick(&[1, 50, 500]))).await;
            self.node.memory.lock().steps_left = rng.chance(1, 5).then(|| rng.below(14));
            if pods.is_empty() || pods.len() < 3 && rng.chance(1, 4) {
                let options = *rng.pick(&["rw", "rw", "rw", "ro"]);
                pods.push(self.pod(VOLUMES[rng.index(2)], format!("{boot}-{step}"), options));
            }
            let pod = pods.swap_remove(rng.index(pods.len()));
            pods.extend(self.step(pod, &mut rng).await);
        }
        self.node.memory.lock().steps_left = None;
        let mut insist = async |outcome: Result<(), String>| {
            context.say(&format!("at the end: {outcome:?}"));
            sleep(Duration::from_millis(rng.below(500))).await;
            outcome.is_err()
        };
        for pod in &mut pods {
            while insist(self.end(pod).await).await {}
        }
        for volume in VOLUMES {
            let mut pod = self.pod(volume, format!("{boot}-last"), "rw");
            while insist(self.start(&mut pod).await).await {}
            if let Err(errno) = self.write(&mut pod, true).await {
                violation(
                    Oracle::KubernetesVolumes,
                    format!("after the faults a new pod gets {errno:?} in {volume}"),
                );
            }
            while insist(self.end(&mut pod).await).await {}
            while insist(self.staging(volume).unstage().await).await {}
        }
    }

    fn pod(&self, volume: &'static str, name: String, option: &str) -> Pod {
        let losses = self.node.memory.lock().losses;
        let options = vec![option.to_owned()];
        Pod { volume, name, options, client: None, closed: Vec::new(), losses, synced_ns: None }
    }

    fn staging(&self, volume: &'static str) -> Staging<'_, Node> {
        Staging { host: &self.node, node: &self.machine.context.name, volume, path: volume }
    }

    /// Returns the pod unless it has gone.
    async fn step(&self, mut pod: Pod, rng: &mut Rng) -> Option<Pod> {
        let context = &self.machine.context;
        let about = format!("pod {} on {}", pod.name, pod.volume);
        if pod.client.is_none() {
            context.say(&format!("{about} starts: {:?}", self.start(&mut pod).await));
        }
        if pod.client.is_some() && !asks_read_only(&pod.options) {
            context.say(&format!(
                "{about} writes: {:?}",
                self.write(&mut pod, rng.chance(1, 3)).await
            ));
        }
        if rng.chance(2, 3) {
            return Some(pod);
        }
        let ended = self.end(&mut pod).await;
        context.say(&format!("{about} ends: {ended:?}"));
        if ended.is_err() {
            return Some(pod);
        }
        match rng.below(8) {
            0 => {
                self.shared.switch.send(context.name.clone()).await.expect("the switch stays");
                std::future::pending().await
            }
            1..5 => {
                context.say(&format!("unstage: {:?}", self.staging(pod.volume).unstage().await))
            }
            _ => {}
        }
        None
    }

    async fn start(&self, pod: &mut Pod) -> Result<(), String> {
        let before = self.node.at(pod.volume.as_ref()).map(|it| it.0);
        let exports = self.node.volume(pod.volume).await?.exports;
        let evicted = before.filter(|it| !exports.contains(&it.source));
        let staged = self.staging(pod.volume).stage(&pod.options, pod.volume == ONCE).await?;
        let is_read_only = asks_read_only(&pod.options);
        publish(&self.node, pod.volume, &staged, &pod.name, is_read_only)?;
        let (mount, client) = self.node.at(pod.name.as_ref()).expect("the pod has a mount");
        if mount.is_read_only != is_read_only {
            violation(
                Oracle::KubernetesVolumes,
                format!("a pod with the options {:?} gets {mount:?}", pod.options),
            );
        } else if evicted.is_some_and(|it| it.device == mount.device) {
            violation(
                Oracle::KubernetesVolumes,
                format!("a new pod gets {mount:?}, whose export has gone"),
            );
        }
        pod.client = Some(client);
        Ok(())
    }

    async fn write(&self, pod: &mut Pod, syncs: bool) -> Result<(), Errno> {
        let began_ns = trace::now_ns();
        let path = format!("/{}/{began_ns}", pod.name);
        let mut mount = Mount::new(pod.client.clone().expect("the pod runs"), "");
        // A mount answers early in a directory that it has made. This one may exist already.
        _ = mount.mkdir(&format!("/{}", pod.name)).await;
        let file = mount.open(&path, O_WRONLY | O_CREAT).await?;
        let mut written = mount.write(file, 0, &CONTENT.into()).await;
        if syncs {
            written = written.and(mount.fsync(file).await);
        }
        written.and(mount.close(file).await)?;
        pod.closed.push(format!("{TOP}/{}{path}", pod.volume));
        if syncs && pod.volume == ONCE {
            let own = &self.machine.context.name;
            let since_ns = *pod.synced_ns.get_or_insert(trace::now_ns());
            let mut turns = self.shared.turns.lock();
            let is_between = |time: &Range<u64>| since_ns < time.start && time.end < began_ns;
            if let Some((other, _)) = turns.iter().find(|it| it.0 != *own && is_between(&it.1)) {
                violation(
                    Oracle::KubernetesVolumes,
                    format!("{other} has written between two writes of pod {}", pod.name),
                );
            }
            turns.push((own.clone(), began_ns..trace::now_ns()));
        }
        Ok(())
    }

    async fn end(&self, pod: &mut Pod) -> Result<(), String> {
        pod.client = None;
        pod.synced_ns = None;
        unpublish(&self.node, pod.volume, &pod.name).await?;
        if self.node.memory.lock().losses == pod.losses {
            self.shared.promised.lock().append(&mut pod.closed);
        }
        Ok(())
    }
}
