//! Masters that consist of a Raft node and a server only. They replicate the namespace and answer
//! the calls OpenSession and SubmitBatch, so that Raft can be tested under faults by itself.

use super::{CLUSTER, MASTER_PORT, master_addresses, master_ip};
use crate::disk::SimDisk;
use crate::failure::{Oracle, stuck};
use crate::oracles::{Appliers, Applies};
use crate::trace;
use crate::world::{NodeContext, NodeSpec, Role, World};
use mooseng_core::ids::{NodeId, Uuid};
use mooseng_core::pb;
use mooseng_core::seam::Mutex;
use mooseng_core::seam::{self, Disk, OpenMode};
use mooseng_raft::{ProposeError, RaftConfig, RaftNode};
use mooseng_wire::calls::{OpenSession, SubmitBatch};
use mooseng_wire::{
    Call, Handler, Identity, Incoming, Outgoing, Peer, Pool, Refusal, RefusalCode,
    Role as WireRole, Server,
};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The running Raft nodes by machine. Clones share their state.
#[derive(Clone, Default)]
pub struct Masters {
    running: Arc<Mutex<BTreeMap<String, Arc<RaftNode>>>>,
    /// Oracles that see every entry that the masters apply.
    pub appliers: Appliers,
}

impl Masters {
    /// Adds the machines of the world's masters.
    pub fn add(&self, world: &Arc<World>) {
        for number in 1..=world.options.masters {
            let name = format!("m{number}");
            let disk = SimDisk::new(&name, 256 << 20, world.options.seed);
            let masters = self.clone();
            let count = world.options.masters;
            let limits = world.limits();
            world.add_node(NodeSpec {
                name,
                role: Role::Master,
                ip: master_ip(number),
                disks: vec![disk],
                start: Arc::new(move |context| {
                    let masters = masters.clone();
                    let limits = limits.clone();
                    let config = Config { number, count, limits };
                    Box::pin(async move {
                        if let Err(error) = masters.run(&context, config).await {
                            context.say(&format!("does not run: {error}"));
                        }
                    })
                }),
            });
        }
    }

    /// Waits until every master is a voter.
    pub async fn form(&self, world: &World) {
        let names = world.names(Role::Master);
        for _ in 0..600 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let leader =
                names.iter().filter_map(|name| self.get(name)).find(|node| node.is_leader());
            let Some(leader) = leader else { continue };
            let voters = leader.members().iter().filter(|member| member.voter).count();
            if voters == names.len() {
                trace::line("-", &format!("a group of {voters}"));
                return;
            }
        }
        stuck(Oracle::Availability, "after 60 s not every master votes in one group");
    }

    /// The Raft node of this machine; `None` until it has started.
    pub fn get(&self, name: &str) -> Option<Arc<RaftNode>> {
        self.running.lock().get(name).cloned()
    }

    /// How many voters make a majority, as far as this machine knows.
    pub fn majority(&self, name: &str) -> usize {
        self.get(name).map_or(1, |node| node.quorum())
    }

    /// The main function of a master's machine. Returns only if the master cannot start.
    async fn run(&self, context: &NodeContext, config: Config) -> Result<(), String> {
        let disk = context.disks[0].clone();
        let address = format!("{}:{MASTER_PORT}", context.ip);
        // `known` is the master's number, or 0 if it has none yet.
        let (incarnation, known) = identity(&*disk).map_err(|e| e.to_string())?;
        seam::settle().await;
        let boot = seam::rng::random_u64();
        let me = |node: u64| Identity {
            cluster: Some(CLUSTER),
            role: WireRole::Master,
            node,
            incarnation: boot,
        };
        let founds_cluster = config.number == 1 && known == 0;
        let node = match known {
            0 if founds_cluster => 1,
            0 => join(&disk, &config, me(0), incarnation, &address).await?,
            known => known,
        };
        let pool = Pool::new(me(node), config.limits.clone());
        let aborts = context.aborts();
        let name = context.name.clone();
        let appliers = self.appliers.clone();
        if founds_cluster {
            mooseng_raft::prepare(&disk, &config.limits).map_err(|error| error.to_string())?;
        }
        let started = RaftNode::start(
            RaftConfig {
                node: NodeId(node),
                cluster: CLUSTER,
                incarnation,
                address: address.clone(),
                peers: Vec::new(),
                limits: config.limits.clone(),
                disk: disk.clone(),
                bootstrap: founds_cluster,
                epoch: 0,
                began_epoch: false,
                restore: Vec::new(),
                fatal: Arc::new(move |why: &str| aborts(why.to_owned())),
                observe: Some(Arc::new(move |applied| appliers.applied(&name, applied))),
            },
            pool,
        );
        let raft = started.await.map_err(|error| error.to_string())?;
        if founds_cluster {
            found_cluster(&raft, incarnation, &address).await?;
        }
        if known == 0 {
            save(&*disk, incarnation, node).map_err(|e| e.to_string())?;
        }
        seam::settle().await;
        let shell = Arc::new(Shell(OnceLock::from(raft.clone())));
        let server = Server::start(&address, me(node), config.limits.clone(), shell);
        let _server = server.await.map_err(|error| error.to_string())?;
        self.running.lock().insert(context.name.clone(), raft.clone());
        context.say(&format!("runs as master {node}"));
        super::roles::trace_changes(context, &raft).await;
        Ok(())
    }
}

/// Proposes the first commands of a cluster, which create the root directory and register the first
/// master.
async fn found_cluster(raft: &RaftNode, incarnation: Uuid, address: &str) -> Result<(), String> {
    while !raft.is_leader_ready() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let init = pb::InitClusterCmd {
        history: 0,
        cluster: CLUSTER.bytes(),
        default_layout: Some(pb::Layout { data: 1, parity: 0 }),
        cluster_epoch: 1,
        limits: None,
    };
    let incarnation = incarnation.bytes();
    let address = address.to_owned();
    let register = pb::RegisterMasterCmd { incarnation, address, node: 1, ..Default::default() };
    for kind in
        [pb::proposal::Kind::InitCluster(init), pb::proposal::Kind::RegisterMaster(register)]
    {
        let proposal = pb::Proposal { kind: Some(kind) };
        let proposed = loop {
            match raft.propose(proposal.clone()).await {
                // `Busy` means that the proposal was certainly not carried out. A real master
                // repeats it in its next round.
                Err(ProposeError::Busy) => tokio::time::sleep(Duration::from_millis(5)).await,
                other => break other,
            }
        };
        let (_, _, outcome) = proposed.map_err(|error| error.to_string())?;
        if outcome.errno != 0 {
            return Err(format!("founding the cluster fails: errno {}", outcome.errno));
        }
    }
    Ok(())
}

struct Config {
    /// The number of this master's machine, from 1.
    number: u32,
    /// How many masters there are.
    count: u32,
    limits: Arc<mooseng_core::limits::Limits>,
}

/// Asks the other masters for a number until they answer.
async fn join(
    disk: &Arc<dyn Disk>,
    config: &Config,
    me: Identity,
    incarnation: Uuid,
    address: &str,
) -> Result<u64, String> {
    mooseng_raft::prepare(disk, &config.limits).map_err(|error| error.to_string())?;
    seam::settle().await;
    let pool = Pool::new(me, config.limits.clone());
    let masters = master_addresses(config.count);
    let mut request = pb::JoinRequest {
        cluster: CLUSTER.bytes(),
        incarnation: incarnation.bytes(),
        address: address.to_owned(),
        ..Default::default()
    };
    loop {
        match mooseng_raft::join(&pool, &masters, &mut request, &config.limits).await {
            Ok(joined) => return Ok(joined.node.get()),
            Err(error) => tracing::debug!("cannot join the masters yet: {error}"),
        }
        tokio::time::sleep(config.limits.retry_pause_max).await;
    }
}

/// The file with the data directory's incarnation and the master's number.
const IDENTITY: &str = "identity";

/// The data directory's incarnation and the master's number, 0 if it has none yet.
fn identity(disk: &dyn Disk) -> io::Result<(Uuid, u64)> {
    if disk.exists(IDENTITY)? {
        let bytes = disk.open(IDENTITY, OpenMode::Read)?.map(0, 24)?;
        let node = u64::from_le_bytes(bytes[16..24].try_into().expect("eight bytes"));
        return Ok((Uuid::from_bytes(&bytes[..16]).expect("16 bytes"), node));
    }
    let incarnation = seam::rng::random_uuid();
    save(disk, incarnation, 0)?;
    Ok((incarnation, 0))
}

fn save(disk: &dyn Disk, incarnation: Uuid, node: u64) -> io::Result<()> {
    let file = disk.open("identity.new", OpenMode::Create)?;
    file.write_at(0, &[&incarnation.0[..], &node.to_le_bytes()].concat())?;
    file.sync_data()?;
    disk.rename("identity.new", IDENTITY)?;
    disk.sync_dir("")
}

/// Answers OpenSession and SubmitBatch; the Raft node answers all other calls.
struct Shell(OnceLock<Arc<RaftNode>>);

fn refusal(error: ProposeError) -> Refusal {
    match error {
        ProposeError::NotLeader(leader) => {
            Refusal::new(RefusalCode::NotLeader, leader.unwrap_or_default())
        }
        ProposeError::Busy => Refusal::new(RefusalCode::Busy, ""),
        other => Refusal::new(RefusalCode::Internal, other.to_string()),
    }
}

impl Shell {
    async fn answer(&self, peer: Arc<Peer>, request: Incoming) -> Result<Outgoing, Refusal> {
        let raft = self.0.get().expect("set before the server starts");
        let propose = |kind| async move {
            let proposed = raft.propose(pb::Proposal { kind: Some(kind) }).await;
            proposed.map(|(_, _, outcome)| outcome.kind).map_err(refusal)
        };
        let unexpected = || {
            Refusal::new(RefusalCode::Internal, "the outcome is of another kind than the proposal")
        };
        match request.method {
            OpenSession::METHOD => {
                let asked = request.decode::<OpenSession>()?;
                let kind = pb::proposal::Kind::OpenSession(pb::OpenSessionCmd {
                    client_nonce: asked.client_nonce,
                    host: asked.host,
                    leases: asked.leases,
                    ..Default::default()
                });
                match propose(kind).await? {
                    Some(pb::outcome::Kind::Session(reply)) => {
                        Ok(Outgoing::new::<OpenSession>(&reply))
                    }
                    _ => Err(unexpected()),
                }
            }
            SubmitBatch::METHOD => {
                let batch = request.decode::<SubmitBatch>()?;
                match propose(pb::proposal::Kind::Batch(batch)).await? {
                    Some(pb::outcome::Kind::Batch(reply)) => {
                        Ok(Outgoing::new::<SubmitBatch>(&reply))
                    }
                    _ => Err(unexpected()),
                }
            }
            _ => raft.handle(peer, request).await,
        }
    }
}

impl Handler for Shell {
    fn handle(
        self: Arc<Self>,
        peer: Arc<Peer>,
        request: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Outgoing, Refusal>> + Send>> {
        Box::pin(async move { self.answer(peer, request).await })
    }
}
