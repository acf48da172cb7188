//! Shared by the tests of this module: temporary data directories, and masters that listen on
//! loopback.

use super::admin::AdminServer;
use super::{Master, MasterConfig, format};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::seam::real::RealDisk;
use mooseng_core::seam::{self, Disk};
use std::path::PathBuf;
use std::sync::Arc;

/// Loopback with any free port.
pub(super) const ANY: &str = "127.0.0.1:0";

/// A temporary directory, removed when dropped.
pub(super) struct Dir(PathBuf);

#[allow(clippy::disallowed_methods)]
impl Dir {
    pub(super) fn new(name: &str) -> Dir {
        let name = format!("mooseng-master-{name}-{:x}", seam::rng::random_u64());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Dir(path)
    }

    /// Creates a data directory of this name in it.
    pub(super) fn disk(&self, name: &str) -> Arc<RealDisk> {
        RealDisk::create(self.0.join(name)).unwrap()
    }
}

#[allow(clippy::disallowed_methods)]
impl Drop for Dir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The configuration of a master that panics when it can not go on.
pub(super) fn config(listen: &str, join: Vec<String>, limits: Limits) -> MasterConfig {
    MasterConfig {
        listen: listen.to_owned(),
        labels: Vec::new(),
        observer: false,
        advertise: None,
        cluster: None,
        join,
        limits: Arc::new(limits),
        fatal: Arc::new(|why| panic!("{why}")),
        observe: None,
        admission: None,
    }
}

/// Makes `disk` the data directory of the first master of a new cluster, whose default class is
/// 1+1.
pub(super) fn format_first(disk: &Arc<dyn Disk>) {
    let layout = Layout::new(1, 1).unwrap();
    format(disk, Uuid([5; 16]), layout, &Limits::production()).unwrap();
}

/// Starts a master and its gRPC services.
pub(super) async fn start(
    disk: Arc<dyn Disk>,
    listen: &str,
    join: Vec<String>,
) -> (Master, AdminServer) {
    let config = config(listen, join, Limits::production());
    let master = Master::start(config, disk).await.unwrap();
    let grpc = AdminServer::start(master.admin(), ANY).await.unwrap();
    (master, grpc)
}
