//! A real cluster in this process: a master and chunkservers with files in a temporary directory,
//! and connections over loopback.

use mooseng_chunkserver::{Chunkserver, ChunkserverConfig};
use mooseng_client::{Client, ClientConfig};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::seam::real::RealDisk;
use mooseng_core::seam::{Disk, Mutex};
use mooseng_master::{Master, MasterConfig};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const CLUSTER: Uuid = Uuid([9; 16]);

/// Tiny sizes, so that little data already reaches every limit. The timeouts are those of
/// production, because the cluster runs in real time. `attr_ttl` is the time to live of cached
/// names and attributes.
pub fn limits(attr_ttl: Duration) -> Limits {
    let production = Limits::production();
    Limits {
        session_ttl: production.session_ttl,
        keepalive: production.keepalive,
        server_dead: production.server_dead,
        attr_ttl,
        ..Limits::tiny()
    }
}

/// A cluster in this process. Its directory is removed when it is dropped.
pub struct Cluster {
    pub path: PathBuf,
    limits: Arc<Limits>,
    master: Option<Master>,
    master_address: String,
    /// Why masters have stopped by themselves.
    pub failures: Arc<Mutex<Vec<String>>>,
    /// The chunkservers with their addresses.
    pub servers: Vec<(Option<Chunkserver>, String)>,
}

impl Cluster {
    pub async fn start(name: &str, layout: Layout, servers: usize, limits: Limits) -> Cluster {
        let path = std::env::temp_dir().join(format!("mooseng-{name}-{}", std::process::id()));
        remove(&path);
        let limits = Arc::new(limits);
        let disk = RealDisk::create(path.join("master")).expect("a directory");
        mooseng_master::format(&(disk as Arc<dyn Disk>), CLUSTER, layout, &limits).expect("format");
        let mut cluster = Cluster {
            path,
            limits,
            master: None,
            master_address: "127.0.0.1:0".to_owned(),
            failures: Arc::default(),
            servers: Vec::new(),
        };
        cluster.start_master().await;
        for at in 0..servers {
            cluster.servers.push((None, "127.0.0.1:0".to_owned()));
            cluster.start_server(at).await;
        }
        cluster
    }

    async fn start_master(&mut self) {
        let disk = RealDisk::open(self.path.join("master")).expect("the directory");
        let failures = self.failures.clone();
        let config = MasterConfig {
            listen: self.master_address.clone(),
            labels: Vec::new(),
            observer: false,
            advertise: None,
            cluster: Some(CLUSTER),
            join: Vec::new(),
            limits: self.limits.clone(),
            fatal: Arc::new(move |why: &str| failures.lock().push(why.to_owned())),
            observe: None,
            admission: None,
        };
        let master = Master::start(config, disk).await.expect("a master");
        self.master_address = master.address();
        self.master = Some(master);
    }

    async fn start_server(&mut self, at: usize) {
        let disk = RealDisk::create(self.path.join(format!("chunks{at}"))).expect("a directory");
        let config = ChunkserverConfig {
            listen: self.servers[at].1.clone(),
            masters: vec![self.master_address.clone()],
            limits: self.limits.clone(),
            cluster: Some(CLUSTER),
            ..ChunkserverConfig::default()
        };
        let server = Chunkserver::start(config, vec![disk]).await.expect("a chunkserver");
        self.servers[at].1 = server.local_addr().to_string();
        self.servers[at].0 = Some(server);
    }

    pub async fn restart_master(&mut self) {
        self.master.take().expect("a master").stop().await;
        self.start_master().await;
    }

    pub async fn restart_server(&mut self, at: usize) {
        self.servers[at].0.take().expect("a chunkserver").stop().await;
        self.start_server(at).await;
    }

    pub async fn client(&self) -> Arc<Client> {
        let config = ClientConfig {
            masters: vec![self.master_address.clone()],
            cluster: Some(CLUSTER),
            host: "test".to_owned(),
            limits: self.limits.clone(),
        };
        Client::connect(config).await.expect("a client")
    }

    pub async fn stop(mut self) {
        for (server, _) in &mut self.servers {
            if let Some(server) = server.take() {
                server.stop().await;
            }
        }
        if let Some(master) = self.master.take() {
            master.stop().await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

#[expect(clippy::disallowed_methods, reason = "the test removes its own directory")]
fn remove(path: &PathBuf) {
    let _ = std::fs::remove_dir_all(path);
}

/// The seeds to run: `count` of them, or as many as `MOOSENG_SEEDS` says.
pub fn seeds(first: u64, count: u64) -> std::ops::Range<u64> {
    let wanted = std::env::var("MOOSENG_SEEDS").ok().and_then(|text| text.parse().ok());
    first..first + wanted.unwrap_or(count)
}

/// The limits of a client that holds what it uses, and answers most operations before the masters
/// have applied them.
pub fn holding() -> Limits {
    Limits { inodes_held_max: 1000, inode_range: 64, ..limits(Limits::production().attr_ttl) }
}
