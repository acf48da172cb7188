//! Calls to the masters' gRPC services.

use crate::fail::Fail;
use crate::{address, config};
use mooseng::limits::Limits;
use mooseng::pb;
use mooseng::pb::admin_client::AdminClient;
use mooseng::wire::{Identity, Pool, Role};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

/// Longest wait for the connection to one master.
const CONNECT: Duration = Duration::from_secs(2);
/// Longest wait for the answer to one call.
const CALL: Duration = Duration::from_secs(30);
/// How often a call is tried at all masters.
const ROUNDS: usize = 5;
/// Pause between two rounds. An election takes less time than all pauses together.
const PAUSE: Duration = Duration::from_millis(400);
/// Remedy for a wrong port.
const USUAL_PORT: &str = "masters have port 9420 unless they are started with another one";

/// A connection to one master's gRPC service.
pub(crate) type Client = AdminClient<Channel>;

/// The gRPC services of a cluster's masters. Each of them can carry out every call.
pub(crate) struct Masters {
    services: Vec<Service>,
}

/// A master's gRPC service.
struct Service {
    /// The master's own address, if the user named that instead of the service's address.
    master: Option<String>,
    /// The service's address.
    grpc: String,
}

/// Why a master did not carry out a call.
struct Failure {
    line: String,
    /// A master answered with an error, so its address is right.
    answered: bool,
}

impl Masters {
    /// Uses the gRPC addresses in `services`. If there are none, uses the services of `masters`, and if there are no
    /// `masters` either, that of a master at the default address on this machine.
    pub(crate) fn new(services: &[String], masters: &[String]) -> Result<Masters, Fail> {
        if !services.is_empty() {
            let named = |grpc: &String| Service { master: None, grpc: grpc.clone() };
            return Ok(Masters { services: services.iter().map(named).collect() });
        }
        let here = [config::MASTER_LISTEN.to_owned()];
        let masters = if masters.is_empty() { &here } else { masters };
        let of_master = |master: &String| -> Result<Service, Fail> {
            Ok(Service { master: Some(master.clone()), grpc: address::grpc_of(master)? })
        };
        Ok(Masters { services: masters.iter().map(of_master).collect::<Result<_, _>>()? })
    }

    /// Sends a request to one master after the other until one carries it out.
    pub(crate) async fn call<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, Fail>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut last = Failure { line: String::new(), answered: true };
        for round in 0..ROUNDS {
            if round > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            for Service { grpc, .. } in &self.services {
                let failed = |reason: &str, answered| {
                    let line = format!("the last one tried was {grpc}: {reason}");
                    Failure { line, answered }
                };
                let client = match connect(grpc).await {
                    Ok(client) => client,
                    Err(reason) => {
                        last = failed(&reason, false);
                        continue;
                    }
                };
                match request(client).await {
                    Ok(response) => return Ok(response.into_inner()),
                    // An error of the connection has a source. An error that the master returned has none.
                    Err(status) if status.source().is_some() => {
                        last = failed(&root_cause(&status), false);
                    }
                    Err(status) if may_succeed_later(status.code()) => {
                        last = failed(status.message(), true);
                    }
                    Err(status) => return Err(Fail::new(status.message())),
                }
            }
        }
        if last.answered {
            return Err(Fail::new(format!("no master could carry this out; {}", last.line)));
        }
        let wrong_port = self.wrong_port().await;
        Err(Fail::new(format!("no master answered; {}", wrong_port.unwrap_or(last.line))))
    }

    /// Finds out whether the user named the port of another service of the cluster. That is a frequent mistake, and the
    /// error of the HTTP/2 client does not help to correct it.
    async fn wrong_port(&self) -> Option<String> {
        let me = Identity { cluster: None, role: Role::Tool, node: 0, incarnation: 0 };
        let pool = Pool::new(me, Arc::new(Limits::production()));
        let mut found = None;
        for Service { master, grpc } in &self.services {
            let named = master.as_ref().unwrap_or(grpc);
            if let Ok(peer) = pool.identify(named, CONNECT).await {
                found = wrong_service(named, master.is_some(), peer.identity.role);
            } else if master.is_some() && is_grpc(named).await {
                found = Some(format!("{named} is a master's gRPC service: name it with --grpc"));
            } else if master.is_some() && pool.identify(grpc, CONNECT).await.is_ok() {
                // Where the gRPC service was expected, a master or chunkserver has its own port.
                found = Some(format!("no master has its own port at {named}: {USUAL_PORT}"));
            }
            if found.is_some() {
                break;
            }
        }
        pool.close();
        found
    }
}

/// Whether a master's gRPC service answers at this address.
async fn is_grpc(address: &str) -> bool {
    let Ok(mut client) = connect(address).await else { return false };
    client.health(pb::HealthRequest {}).await.is_ok()
}

/// The remedy if a node of this role answers at `named`, an address that the user gave with --masters (`as_master`) or
/// with --grpc.
fn wrong_service(named: &str, as_master: bool, role: Role) -> Option<String> {
    let grpc = address::grpc_of(named).unwrap_or_default();
    match role {
        Role::Chunkserver => {
            Some(format!("{named} is a chunkserver's port, not a master's: {USUAL_PORT}"))
        }
        Role::Master if as_master => Some(format!(
            "a master answers at {named}, but no gRPC service at {grpc}: name the service with --grpc"
        )),
        Role::Master => Some(format!(
            "{named} is a master's own port: name it with --masters, or its gRPC service, {grpc}, with --grpc"
        )),
        Role::Client | Role::Tool => None,
    }
}

/// Whether the call may succeed at another master, or at this one a little later.
fn may_succeed_later(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}

async fn connect(address: &str) -> Result<Client, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|e| e.to_string())?;
    match endpoint.connect_timeout(CONNECT).timeout(CALL).connect().await {
        Ok(channel) => Ok(Client::new(channel)),
        Err(error) => Err(root_cause(&error)),
    }
}

/// The innermost reason of an error. The outermost one only says "transport error".
fn root_cause(error: &dyn Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
