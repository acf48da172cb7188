//! The master: a thin shell around the replicated namespace. It answers clients, chunkservers and administrators, and
//! does the background work while it leads.
//!
//! - Calls: `rpc` hands them to `queries`, `sessions`, `watch`, `recall`, `opening`, `servers` and `admin`.
//! - Identity: `gate` judges each caller, `authority` keeps the cluster's root, roster and ticket keys.
//! - Background work: `leader` runs the rounds of `servers`, `sessions`, `missing`, `repair`, `garbage` and `punch`.
//! - Regions: `policies` finds chunks to move or copy, `transfer` paces their bytes, `regions` spares silent ones,
//!   `order` moves the leadership, `alone` goes on without a majority.
//! - Its own disk: `identity` keeps the superblock, `rejoin` replaces a damaged log or damaged tables, `space` refuses
//!   operations that grow the metadata while the disk is nearly full.

pub mod admin;
mod alone;
mod authority;
mod garbage;
mod gate;
mod identity;
mod leader;
mod locked;
mod missing;
mod opening;
mod order;
mod policies;
mod punch;
mod queries;
mod recall;
mod regions;
mod rejoin;
mod repair;
mod rpc;
mod servers;
mod sessions;
mod soft;
mod space;
mod statfs;
#[cfg(all(test, not(feature = "sim")))]
mod testing;
mod told;
mod transfer;
mod watch;

pub use alone::{AloneError, go_alone};
pub use identity::{IdentityError, format, found};

use crate::admission::{Admission, Keeper, Keeping, Process};
use crate::ids::{NodeId, Uuid};
use crate::limits::Limits;
use crate::namespace::Namespace;
use crate::pb;
use crate::raft::{FatalHook, Observe, RaftConfig, RaftNode};
use crate::seam::{self, Disk};
use crate::seam::{Mutex, MutexGuard};
use crate::tables::TableError;
use crate::trust::credential::Place;
use crate::wire::{Pool, Refusal, RefusalCode, Server, address};
use identity::Superblock;
use locked::Refused;
use soft::Soft;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use told::Told;
use watch::Watches;

/// Configuration of a master.
#[derive(Clone)]
pub struct MasterConfig {
    /// Address to bind, `host:port`; port 0 picks a free one, and the host may be [`address::DEFAULT_HOST`].
    pub listen: String,
    /// Address at which other processes reach this master; the bound one if absent.
    pub advertise: Option<String>,
    /// Id of the cluster that the data directory must belong to; any cluster if absent.
    pub cluster: Option<Uuid>,
    /// Masters to ask for admission when the data directory is empty.
    pub join: Vec<String>,
    /// The master's region, or empty. A mount is in the region of the master that answers fastest.
    pub region: String,
    /// Whether a master that joins never votes. The data directory remembers that.
    pub observer: bool,
    /// How the master gets its credential. Without this it talks in clear and answers every caller.
    pub admission: Option<Admission>,
    /// Bounds and times.
    pub limits: Arc<Limits>,
    /// Called when this master can not go on, because its log or tables failed. The process must then end.
    pub fatal: FatalHook,
    /// Gets every applied command (for simulations).
    pub observe: Option<Observe>,
}

/// Why a master did not start: one line that names the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The master may not use this data directory.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The credential cannot be used, or the cluster does not admit this master.
    #[error("{0}")]
    Credential(String),
    /// The address can not be bound.
    #[error("cannot listen on {address}: {error}; choose another with --listen")]
    Listen {
        /// The address.
        address: String,
        /// The system's reason.
        error: std::io::Error,
    },
    /// The log or the tables can not be opened.
    #[error(transparent)]
    Raft(#[from] crate::raft::StartError),
}

/// A running master.
pub struct Master {
    shared: Arc<Shared>,
    server: Server,
    leading: JoinHandle<()>,
    _keeping: Option<Keeping>,
    _lock: Box<dyn seam::DiskLock>,
}

/// What the master's tasks share.
pub(crate) struct Shared {
    pub(crate) raft: Arc<RaftNode<Namespace>>,
    pub(crate) pool: Arc<Pool>,
    pub(crate) limits: Arc<Limits>,
    pub(crate) cluster: Uuid,
    region: String,
    steady: order::Steady,
    superblock: Arc<Superblock>,
    fatal: FatalHook,
    soft: Mutex<Soft>,
    watches: Arc<Watches>,
    told: Arc<Told>,
    refused_locks: Refused,
}

impl Shared {
    /// Starts Raft as the member that the superblock names.
    async fn start(
        config: &MasterConfig,
        disk: &Arc<dyn Disk>,
        member: &pb::MasterSuperblock,
        server: &Server,
        pool: &Arc<Pool>,
    ) -> Result<Arc<Shared>, StartError> {
        let cluster = Uuid::from_bytes(&member.cluster).ok_or(IdentityError::Corrupt {
            dir: disk.describe(),
            what: "the cluster id is not 16 bytes long".to_owned(),
        })?;
        let incarnation = identity::incarnation(disk, member)?;
        server.set_identity(identity::on_the_wire(member));
        pool.set_identity(identity::on_the_wire(member));
        let superblock = Superblock::new(disk.clone(), member.clone());
        let running = Arc::new(OnceLock::new());
        let fatal = noting_damage(config.fatal.clone(), superblock.clone(), running.clone());
        let watches = Arc::new(Watches::default());
        let told = Arc::new(Told::new(&config.limits));
        let raft_config = RaftConfig {
            fatal: fatal.clone(),
            observe: Some(watches.observing(told.clone(), config.observe.clone())),
            ..raft_config(config, member, cluster, incarnation, disk)
        };
        let raft = RaftNode::start(raft_config, pool.clone()).await?;
        _ = running.set(Arc::downgrade(&raft));
        let (pool, limits) = (pool.clone(), config.limits.clone());
        let soft = Mutex::new(Soft::default());
        Ok(Arc::new(Shared {
            raft,
            pool,
            limits,
            cluster,
            region: config.region.clone(),
            steady: order::Steady::default(),
            superblock,
            fatal,
            soft,
            watches,
            told,
            refused_locks: Refused::default(),
        }))
    }

    pub(crate) fn soft(&self) -> MutexGuard<'_, Soft> {
        self.soft.lock()
    }

    /// Ends this master because its tables could not be read. The error itself is never sent as a reply (rule C2).
    pub(crate) fn broken(&self, error: &TableError) -> Refusal {
        (self.fatal)(&format!("tables: {error}"));
        Refusal::new(RefusalCode::ShuttingDown, "this master's tables failed; it is shutting down")
    }
}

impl Master {
    /// Starts on a data directory that [`format()`] prepared, or on an empty one if there are masters to join. Its
    /// tasks run on the current runtime.
    pub async fn start(config: MasterConfig, disk: Arc<dyn Disk>) -> Result<Master, StartError> {
        let lock = identity::lock(&disk)?;
        let mut member = identity::load(&disk, &config)?;
        if member.set_aside {
            rejoin::start_empty(&disk, &mut member, &config.limits)?;
        }
        let (pool, keeping) = enter(&config, &disk, &member).await?;
        pool.set_region(&config.region);
        let trust = pool.trust();
        // The port is bound first, because the other masters are told the bound address. Calls that arrive before Raft
        // has started are refused as NotLeader.
        let router = Arc::new(rpc::Router::new(trust.clone(), pool.region()));
        let known = identity::on_the_wire(&member);
        let listen = address::to_bind(&config.listen, trust);
        let server = Server::start(&listen, known, config.limits.clone(), router.clone())
            .await
            .map_err(|error| StartError::Listen { address: listen.clone(), error })?;
        let address = config
            .advertise
            .clone()
            .unwrap_or_else(|| advertised(&config, &member, server.local_addr(), trust));
        if member.node == 0 {
            identity::join(&disk, &mut member, &config, &pool, &address).await?;
        }
        if member.address != address {
            member.address = address.clone();
            identity::store(&disk, &member)?;
        }
        // Damage was found while the master last ran. It asks the group once to admit it under a new number. If no
        // master answers, it starts with its own files, which may still be usable. The next start asks again, because
        // the group may have admitted it although the reply was lost.
        if !member.damage.is_empty() {
            let why = member.damage.clone();
            rejoin::rejoin(&disk, &mut member, &config, trust, &why, Duration::ZERO).await?;
        }
        let shared = match Shared::start(&config, &disk, &member, &server, &pool).await {
            Err(StartError::Raft(error)) if error.is_damage() => {
                let why = error.to_string();
                if !rejoin::rejoin(&disk, &mut member, &config, trust, &why, rejoin::PATIENCE)
                    .await?
                {
                    return Err(error.into());
                }
                Shared::start(&config, &disk, &member, &server, &pool).await?
            }
            started => started?,
        };
        // If the tables cannot be read, this master ends by its hook.
        let _ = authority::follow(&shared);
        router.open(shared.clone());
        let leading = seam::spawn(leader::run(shared.clone()));
        Ok(Master { shared, server, leading, _keeping: keeping, _lock: lock })
    }

    /// The address that clients and chunkservers use.
    pub fn address(&self) -> String {
        self.shared.superblock.member().address
    }

    /// What this master believes about its cluster.
    pub fn trust(&self) -> &Arc<crate::trust::Trust> {
        self.shared.pool.trust()
    }

    /// This master's id in the group.
    pub fn node(&self) -> NodeId {
        self.shared.raft.node()
    }

    /// The cluster's id.
    pub fn cluster(&self) -> Uuid {
        self.shared.cluster
    }

    /// The Raft node, for administration and simulations.
    pub fn raft(&self) -> &Arc<RaftNode<Namespace>> {
        &self.shared.raft
    }

    /// On the leader: how far the copies in each region were behind a short while ago.
    pub fn copies_behind(&self) -> Vec<pb::RegionStatus> {
        self.shared.soft().due.lag.0.values().cloned().collect()
    }

    /// The administration of the cluster through this master.
    pub fn admin(&self) -> admin::Admin {
        admin::Admin::new(self.shared.clone())
    }

    /// Stops answering and closes the log. Every acknowledged operation is durable already.
    pub async fn stop(self) {
        self.leading.abort();
        self.shared.watches.stop();
        self.server.stop().await;
        self.shared.raft.shutdown().await;
    }
}

/// Loads the master's credential. A new master waits here until it is admitted. Returns the pool for its calls.
async fn enter(
    config: &MasterConfig,
    disk: &Arc<dyn Disk>,
    member: &pb::MasterSuperblock,
) -> Result<(Arc<Pool>, Option<Keeping>), StartError> {
    let (mut known, limits) = (identity::on_the_wire(member), config.limits.clone());
    let Some(admission) = config.admission.clone() else {
        return Ok((Pool::new(known, limits), None));
    };
    known.cluster = known.cluster.or(config.cluster);
    let mut process = Process::new(known, rejoin::peers(member, config), limits);
    let incarnation = member.incarnation.clone();
    (process.claim, process.places) =
        (Arc::new(move || incarnation.clone()), vec![Place::on(disk)]);
    let mut keeper = Keeper::load(admission, process).map_err(StartError::Credential)?;
    if member.node == 0 {
        let refused =
            |why| StartError::Credential(format!("no master has admitted this one: {why}"));
        keeper.enter(identity::JOIN_DEADLINE).await.map_err(refused)?;
    }
    Ok((keeper.pool().clone(), Some(keeper.spawn())))
}

/// The address for others if the configuration names none. A member of a group keeps the one under which it joined.
fn advertised(
    config: &MasterConfig,
    member: &pb::MasterSuperblock,
    local: std::net::SocketAddr,
    trust: &crate::trust::Trust,
) -> String {
    if local.ip().is_unspecified() && !member.peers.is_empty() {
        return member.address.clone();
    }
    let mut others = trust.credential().roster().addresses();
    others.retain(|address| *address != member.address);
    others.extend(config.join.iter().cloned());
    address::to_advertise(local, &others)
}

/// Makes the hook that is called when this master can not go on. If its log or tables are damaged, the hook first
/// records that in the superblock, so that the next start asks the group to admit this master anew ([`rejoin`]).
/// `running` is the Raft node once it has started.
fn noting_damage(
    fatal: FatalHook,
    superblock: Arc<Superblock>,
    running: Arc<OnceLock<Weak<RaftNode<Namespace>>>>,
) -> FatalHook {
    Arc::new(move |why| {
        let raft = running.get().and_then(Weak::upgrade);
        if let Some(what) = raft.and_then(|raft| raft.corruption()) {
            superblock.note_damage(&what);
        }
        fatal(why);
    })
}

fn raft_config(
    config: &MasterConfig,
    member: &pb::MasterSuperblock,
    cluster: Uuid,
    incarnation: Uuid,
    disk: &Arc<dyn Disk>,
) -> RaftConfig {
    RaftConfig {
        node: NodeId(member.node),
        cluster,
        incarnation,
        address: member.address.clone(),
        limits: config.limits.clone(),
        disk: disk.clone(),
        bootstrap: member.founder,
        epoch: member.epoch,
        began_epoch: member.began_epoch,
        fatal: config.fatal.clone(),
        observe: config.observe.clone(),
    }
}
