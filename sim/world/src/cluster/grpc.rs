//! An administrator's machine, which calls the masters' gRPC service over the simulated network.

use super::GRPC_PORT;
use crate::rng::Rng;
use crate::stats;
use crate::world::{Power, Role, World};
use madsim::runtime::{Handle, NodeHandle};
use mooseng_core::pb::{admin_answer::Answer, admin_call::Call};
use mooseng_core::seam::Mutex;
use mooseng_master::admin::AdminClient;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Counts the calls that a master has answered with success.
pub const ANSWERED: &str = "gRPC calls answered";
/// How long the administrator waits for a connection and an answer.
const DEADLINE: Duration = Duration::from_secs(8);

/// The machine. No fault strikes it, but the masters die, freeze and lose their leader under its
/// calls.
pub struct Console {
    world: Arc<World>,
    machine: NodeHandle,
    rng: Mutex<Rng>,
}

impl Console {
    /// Adds the machine to the simulation. The masters serve gRPC only after `Cluster::serve_grpc`.
    pub fn new(world: &Arc<World>) -> Console {
        let address = Ipv4Addr::new(10, 0, 9, 1);
        let machine = Handle::current().create_node().name("console").ip(address.into()).build();
        Console { world: world.clone(), machine, rng: Mutex::new(world.rng("console")) }
    }

    /// Makes a call at any master that is up; a follower passes it on. After an error the call may
    /// have taken effect.
    pub async fn ask(&self, call: Call) -> Result<Answer, String> {
        let mut masters = self.world.names(Role::Master);
        masters.retain(|name| self.world.power(name) == Power::Up);
        if masters.is_empty() {
            return Err("no master is up".to_owned());
        }
        let master = self.rng.lock().pick(&masters).clone();
        let master = self.world.address(&master);
        let calling = async move {
            let endpoint = Endpoint::from_shared(format!("http://{master}:{GRPC_PORT}"));
            let channel = endpoint.expect("a valid address").connect().await;
            let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
            send(AdminClient::new(channel), call).await
        };
        let answer = self.machine.spawn(async { tokio::time::timeout(DEADLINE, calling).await });
        match answer.await.expect("the machine never goes down") {
            Ok(Ok(answer)) => {
                stats::count(ANSWERED);
                Ok(answer)
            }
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("the master is silent".to_owned()),
        }
    }
}

/// Calls the method that stands for `call`.
async fn send(mut client: AdminClient<Channel>, call: Call) -> Result<Answer, Status> {
    macro_rules! methods {
        ($($call:ident => $method:ident -> $answer:ident,)*) => {
            match call {
                $(Call::$call(request) => Answer::$answer(client.$method(request).await?.into_inner()),)*
                Call::Enrol(_) | Call::Verdict(_) => unreachable!("this call comes only as a frame"),
            }
        };
    }
    Ok(methods! {
        Access => access -> Access,
        AddMaster => add_master -> Done,
        Backup => backup -> Piece,
        ChangeDisk => change_disk -> Done,
        CreateClass => create_class -> Done,
        DrainDisk => drain_disk -> Done,
        DrainServer => drain_server -> Done,
        Evict => evict -> Done,
        Feed => feed -> Feed,
        FileInfo => file_info -> File,
        FinishRestore => finish_restore -> Finished,
        LimitRegion => limit_region -> Done,
        ListAtRisk => list_at_risk -> Lost,
        ListClasses => list_classes -> Classes,
        ListEvents => list_events -> Events,
        ListLocks => list_locks -> Locks,
        ListSamples => list_samples -> Samples,
        ListServerSamples => list_server_samples -> Samples,
        ListUnreadable => list_unreadable -> Lost,
        LoseRegion => lose_region -> Lost,
        Maintain => maintain -> Done,
        OrderRegions => order_regions -> Done,
        Quota => quota -> Quota,
        RemoveClass => remove_class -> Done,
        RemoveMaster => remove_master -> Done,
        RemoveServer => remove_server -> Done,
        Scrub => scrub -> Scrubbed,
        Masters => masters -> Masters,
        SetClass => set_class -> Done,
        SetUpkeep => set_upkeep -> Done,
        Snapshot => snapshot -> Snapshots,
        Status => status -> Status,
        Volume => volume -> Volumes,
    })
}
