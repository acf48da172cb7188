//! A cluster in this process. Every server has a tokio runtime of its own, so that a test can kill
//! it like a process.

use crate::{Client, ClientConfig};
use mooseng_chunkserver::{Chunkserver, ChunkserverConfig};
use mooseng_core::erasure::Layout;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Disk;
use mooseng_core::seam::real::{RealDisk, WatchedDisk};
use mooseng_core::seam::rng::random_uuid;
use mooseng_core::seam::testing::within;
use mooseng_master::{Master, MasterConfig};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// A directory that is removed after the test.
pub struct TempDir(pub PathBuf);

impl TempDir {
    fn new(name: &str) -> TempDir {
        let unique = mooseng_core::seam::rng::random_u64();
        let path = std::env::temp_dir().join(format!("mooseng-client-{name}-{unique:x}"));
        TempDir(path)
    }
}

impl Drop for TempDir {
    #[allow(clippy::disallowed_methods)]
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

struct Node<T> {
    runtime: Runtime,
    node: T,
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Masters, chunkservers, and the runtime that the clients of the test run on.
pub struct Cluster {
    pub dir: TempDir,
    pub limits: Arc<Limits>,
    pub runtime: Option<Runtime>,
    pub disks: Vec<Arc<WatchedDisk>>,
    addresses: Vec<String>,
    masters: Vec<Option<Node<Master>>>,
    servers: Vec<Option<Node<Chunkserver>>>,
}

impl Cluster {
    pub fn start(name: &str, masters: usize, servers: usize, layout: (u32, u32)) -> Cluster {
        Cluster::with(name, masters, servers, layout, Limits::tiny())
    }

    pub fn with(
        name: &str,
        masters: usize,
        servers: usize,
        layout: (u32, u32),
        limits: Limits,
    ) -> Cluster {
        super::log::start();
        let mut cluster = Cluster {
            dir: TempDir::new(name),
            limits: Arc::new(limits),
            runtime: Some(runtime()),
            disks: Vec::new(),
            addresses: Vec::new(),
            masters: Vec::new(),
            servers: Vec::new(),
        };
        let disk: Arc<dyn Disk> = cluster.disk("m0");
        let layout = Layout::new(layout.0, layout.1).unwrap();
        mooseng_master::format(&disk, random_uuid(), layout, &cluster.limits).unwrap();
        for i in 0..masters {
            cluster.start_master(i);
            cluster.wait_for_masters(i + 1);
        }
        for i in 0..servers {
            let disk = cluster.disk(&format!("c{i}"));
            cluster.disks.push(Arc::new(WatchedDisk::new(disk)));
            cluster.servers.push(None);
            cluster.start_server(i);
        }
        cluster.wait_for_servers(servers);
        cluster
    }

    fn disk(&self, name: &str) -> Arc<RealDisk> {
        RealDisk::create(self.dir.0.join(name)).unwrap()
    }

    fn start_master(&mut self, i: usize) {
        let disk: Arc<dyn Disk> = self.disk(&format!("m{i}"));
        let config = MasterConfig {
            listen: self.addresses.get(i).cloned().unwrap_or_else(|| "127.0.0.1:0".into()),
            labels: Vec::new(),
            observer: false,
            advertise: None,
            cluster: None,
            join: if i == 0 { Vec::new() } else { self.addresses.clone() },
            limits: self.limits.clone(),
            fatal: Arc::new(|why| eprintln!("master failed: {why}")),
            observe: None,
            admission: None,
        };
        let runtime = runtime();
        let node = runtime.block_on(Master::start(config, disk)).unwrap();
        let address = node.address();
        if i >= self.addresses.len() {
            self.addresses.push(address);
            self.masters.push(None);
        }
        self.masters[i] = Some(Node { runtime, node });
    }

    pub fn start_server(&mut self, i: usize) {
        let config = ChunkserverConfig {
            listen: "127.0.0.1:0".into(),
            masters: self.addresses.clone(),
            limits: self.limits.clone(),
            ..ChunkserverConfig::default()
        };
        let runtime = runtime();
        let disks: Vec<Arc<dyn Disk>> = vec![self.disks[i].clone()];
        let node = runtime.block_on(Chunkserver::start(config, disks)).unwrap();
        self.servers[i] = Some(Node { runtime, node });
    }

    /// Waits until the first master has committed the cluster's settings and all masters are
    /// voters.
    fn wait_for_masters(&self, count: usize) {
        let raft = self.masters[0].as_ref().unwrap().node.raft();
        self.block_on(within(30, "all masters are voters", || {
            let founded = mooseng_namespace::cluster(&raft.view()).is_ok_and(|c| c.is_some());
            founded && raft.members().iter().filter(|member| member.voter).count() == count
        }));
    }

    /// Waits until all chunkservers are registered.
    fn wait_for_servers(&self, count: usize) {
        let known = || self.servers.iter().flatten().filter(|s| s.node.server_id().is_some());
        self.block_on(async {
            within(30, "the chunkservers register", || known().count() >= count).await;
            // The servers' first heartbeats tell the leader how much free space they have.
            tokio::time::sleep(self.limits.server_heartbeat * 2).await;
        });
    }

    pub fn kill_server(&mut self, i: usize) {
        if let Some(Node { runtime, node }) = self.servers[i].take() {
            runtime.shutdown_timeout(Duration::from_secs(5));
            drop(node);
        }
    }

    pub fn kill_leader(&mut self) {
        let leader = self
            .masters
            .iter()
            .position(|m| m.as_ref().is_some_and(|m| m.node.raft().is_leader_ready()))
            .expect("there is a leader");
        let Some(Node { runtime, node }) = self.masters[leader].take() else { return };
        runtime.shutdown_timeout(Duration::from_secs(5));
        drop(node);
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.as_ref().unwrap().block_on(future)
    }

    /// Runs this beside the test.
    pub fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.runtime.as_ref().unwrap().spawn(future)
    }

    pub fn mount(&self) -> Arc<Client> {
        let config = ClientConfig {
            masters: self.addresses.clone(),
            cluster: None,
            host: "test".into(),
            limits: self.limits.clone(),
        };
        self.block_on(Client::connect(config)).unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let servers = self.servers.drain(..).flatten().map(|node| node.runtime);
        let masters = self.masters.drain(..).flatten().map(|node| node.runtime);
        for runtime in servers.chain(masters).chain(self.runtime.take()) {
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }
}
