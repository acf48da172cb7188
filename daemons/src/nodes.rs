//! Starts masters and chunkservers in this process, for the two daemons and `mooseng dev`.

use mooseng_chunkserver::{Chunkserver, ChunkserverConfig, Opener};
use mooseng_core::erasure::Layout;
use mooseng_core::ids::Uuid;
use mooseng_core::limits::Limits;
use mooseng_core::seam::Disk;
use mooseng_core::seam::real::RealDisk;
use mooseng_master::admin::AdminServer;
use mooseng_master::{Master, MasterConfig};
use mooseng_process::config::{Config, address};
use mooseng_process::fail::Fail;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Makes the data directory of the first master of a new cluster.
///
/// `layout` is the cluster's default storage class. Returns the path of the administrator's
/// credential, if the cluster has an identity and this user has a place for that.
pub fn format_master(
    dir: &Path,
    cluster: Uuid,
    layout: Layout,
    limits: &Limits,
    has_identity: bool,
) -> Result<Option<String>, Fail> {
    let disk = create(dir)?;
    if !has_identity {
        return mooseng_master::format(&disk, cluster, layout, limits)
            .map_err(Fail::new)
            .map(|()| None);
    }
    let administrator = mooseng_master::found(&disk, cluster, layout, limits).map_err(Fail::new)?;
    let warn = |why: &Fail| {
        eprintln!(
            "note: the administrator's credential was not saved ({why}); on a master's machine, \
             root and the master's user do not need one"
        )
    };
    Ok(mooseng_process::credentials::leave(&administrator).inspect_err(warn).ok())
}

fn unusable(dir: &Path, error: &io::Error) -> Fail {
    let remedy = match error.kind() {
        io::ErrorKind::NotFound => "mount its disk, or create the directory for a new server",
        io::ErrorKind::PermissionDenied => {
            "change its owner to the user who runs this program, or run the program as its owner"
        }
        io::ErrorKind::NotADirectory => "specify a directory",
        _ => "check the disk",
    };
    Fail::new(format!("data directory {}: {error}; {remedy}", dir.display()))
}

/// What a master needs to start.
pub struct MasterPlan {
    /// Its data directory.
    pub dir: PathBuf,
    /// Where its gRPC service listens.
    pub grpc: String,
    /// The master's own settings.
    pub config: MasterConfig,
}

/// A master and its gRPC service.
pub struct RunningMaster {
    master: Master,
    admin: AdminServer,
    mover: MoverThread,
}

/// The thread of a master's mover, which ends when `stop` is dropped.
struct MoverThread {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl MoverThread {
    fn start(link: mooseng_master::MoverLink) -> io::Result<MoverThread> {
        let (stop, stopped) = oneshot::channel();
        let (alive, ended) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("mover".to_owned()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    () = mooseng_mover::run(link) => {}
                }
            });
            drop((runtime, alive));
        })?;
        Ok(MoverThread { stop, ended })
    }
}

impl RunningMaster {
    /// Starts on the current runtime. If the master joins a cluster and its directory is missing,
    /// it is created.
    pub async fn start(plan: MasterPlan) -> Result<RunningMaster, Fail> {
        let disk = if plan.config.join.is_empty() { open(&plan.dir)? } else { create(&plan.dir)? };
        let master = Master::start(plan.config, disk).await.map_err(Fail::new)?;
        let grpc = mooseng_wire::address::to_bind(&plan.grpc, master.trust());
        let admin = AdminServer::start(master.admin(), &grpc).await;
        let admin = admin.map_err(|e| {
            Fail::new(format!("{e}; choose a different address with --grpc-listen"))
        })?;
        let mover = MoverThread::start(master.mover_link()).map_err(Fail::runtime)?;
        Ok(RunningMaster { master, admin, mover })
    }

    /// The master itself.
    pub fn master(&self) -> &Master {
        &self.master
    }

    /// Ends the gRPC service and the master cleanly.
    pub async fn stop(self) {
        drop(self.mover.stop);
        let _ = self.mover.ended.await;
        self.admin.stop().await;
        self.master.stop().await;
    }
}

/// Opens a data directory, and creates it if it is missing.
pub fn create(dir: &Path) -> Result<Arc<dyn Disk>, Fail> {
    RealDisk::create(dir).map_err(|e| unusable(dir, &e))?;
    open(dir)
}

/// Opens a data directory that exists.
pub fn open(dir: &std::path::Path) -> Result<Arc<dyn Disk>, Fail> {
    open_disk(dir, false)
}

fn open_disk(dir: &Path, is_compressed: bool) -> Result<Arc<dyn Disk>, Fail> {
    let disk = RealDisk::open(dir).and_then(|it| it.for_its_owner(is_compressed));
    let disk = disk.map_err(|e| unusable(dir, &e))?;
    // A locked directory can be opened and listed, but it has none of its names.
    if disk.device().encryption == mooseng_core::pb::Encryption::Fscrypt
        && let Err(error) = tempfile::tempfile_in(dir)
        && error.raw_os_error() == Some(rustix::io::Errno::NOKEY.raw_os_error())
    {
        let why = "is locked: unlock it with `fscrypt unlock`";
        return Err(Fail::new(format!("data directory {} {why}", dir.display())));
    }
    Ok(disk)
}

/// Starts a chunkserver on the current runtime. A missing directory is not created: an unmounted
/// disk must not look like an empty one. The disks at or below `compressed` may be compressed.
pub async fn start_chunkserver(
    config: ChunkserverConfig,
    dirs: &[PathBuf],
    compressed: Vec<PathBuf>,
) -> Result<Chunkserver, Fail> {
    let opener = Some(Opener(Arc::new(move |dir| {
        let whole = |path: &Path| std::path::absolute(path).unwrap_or_default();
        let is_compressed = compressed.iter().any(|top| whole(dir).starts_with(whole(top)));
        open_disk(dir, is_compressed).map_err(|fail| fail.to_string())
    })));
    let dirs = dirs.to_vec();
    let machine = mooseng_core::seam::real::boot_id();
    Chunkserver::start(
        ChunkserverConfig { dirs, opener, unfit: Some(unfit), machine, ..config },
        Vec::new(),
    )
    .await
    .map_err(Fail::new)
}

/// Why this directory cannot be a new disk, with the remedy.
fn unfit(dir: &Path) -> Option<String> {
    let real = std::fs::canonicalize(dir).ok()?;
    let is_data = |outer: &&Path| ["superblock", "LOCK"].iter().all(|it| outer.join(it).is_file());
    let place = match real.ancestors().skip(1).find(is_data) {
        Some(outer) => format!("inside the data directory {}", outer.display()),
        None if mooseng_fuse::mountinfo::containing(&real).ok()??.kind == mooseng_fuse::KIND => {
            "on a MooseNG mount".to_owned()
        }
        None => return None,
    };
    Some(format!("{} is {place}: specify a directory on a dedicated disk", dir.display()))
}

/// The address to listen at, from the flag or the configuration. By default it is this port of all
/// addresses, or of loopback while the cluster does not refuse strangers.
pub fn listen_address(flag: Option<String>, config: &Config, port: u16) -> Result<String, Fail> {
    let default = || Ok(format!("{}:{port}", mooseng_wire::address::DEFAULT_HOST));
    flag.or(config.node.listen.clone()).map_or_else(default, |typed| address::parse(&typed, port))
}

/// The addresses by which others reach this node, from the flag or the configuration, separated by
/// commas; `None` if those are the ones at which it listens. An address without a port gets the
/// port of `listen`.
pub fn advertised(
    flag: Option<String>,
    config: &Config,
    listen: &str,
) -> Result<Option<String>, Fail> {
    let typed = flag.or(config.node.advertise.clone()).filter(|typed| !typed.trim().is_empty());
    typed.map(|typed| address::advertised(&typed, address::port_of(listen))).transpose()
}

/// The production limits with the changes of the configuration.
pub fn limits(config: &Config) -> Result<Arc<Limits>, Fail> {
    Ok(Arc::new(config.limits.limits()?))
}
