//! Finds closed ports, a wrong clock and a token that has ended, before the machine is changed.

use futures_util::future::join_all;
use mooseng_admission::{Admission, Keeper, NotAdmitted, Process};
use mooseng_core::limits::Limits;
use mooseng_core::pb::{EnrolReply, JoinToken, NodeRole};
use mooseng_core::seam;
use mooseng_master::admin::span;
use mooseng_process::config::{Config, DEFAULT_FILE, address};
use mooseng_process::fail::Fail;
use mooseng_wire::{Identity, Role};
use std::net::TcpListener;
use std::time::Duration;

/// Longest wait for a connection.
const CONNECT: Duration = Duration::from_secs(3);
/// So long the masters may be without a leader.
const ELECTION: Duration = Duration::from_secs(15);

/// The ports of a daemon, at which this program listens in its place.
#[derive(Default)]
pub struct Ports(Vec<(u16, TcpListener)>);

impl Ports {
    /// Fails if another program has one of the role's ports. Addresses that the configuration chooses
    /// are left to the daemon.
    pub fn take(role: NodeRole, config: &Config) -> Result<Ports, Fail> {
        let ports: &[u16] = match role {
            _ if config.node.listen.is_some() || config.node.grpc.is_some() => &[],
            NodeRole::Master => &[address::MASTER_PORT, address::GRPC_PORT],
            NodeRole::Chunkserver => &[address::CHUNKSERVER_PORT],
            _ => &[],
        };
        let listen = |port: &u16| {
            let listener =
                TcpListener::bind(("::", *port)).or_else(|_| TcpListener::bind(("0.0.0.0", *port)));
            listener.and_then(|it| it.set_nonblocking(true).map(|()| (*port, it))).map_err(
                |error| {
                    Fail::new(format!(
                        "the {} needs TCP port {port}: {error}; find the process that \
                     is using it with `ss -ltnp`, and stop it",
                        role.word()
                    ))
                },
            )
        };
        ports.iter().map(listen).collect::<Result<_, _>>().map(Ports)
    }
}

/// Asks the masters with this token.
pub fn keeper(token: &JoinToken, masters: &[String]) -> Result<Keeper, Fail> {
    let role = Role::from_pb(token.role()).unwrap_or(Role::Tool);
    let identity = Identity { cluster: None, role, node: 0, incarnation: 0 };
    let process = Process::new(identity, masters.to_vec(), Limits::production().into());
    Keeper::load(Admission { token: Some(token.clone()), ..Admission::default() }, process)
        .map_err(Fail::new)
}

/// Checks that this machine can join with the token. Returns the addresses of all masters.
pub async fn check(
    token: &JoinToken,
    masters: &[String],
    ports: Ports,
    config: &Config,
) -> Result<Vec<String>, Fail> {
    // A master whose address in the token is closed may have another one, which the reply tells.
    let mut open = reachable(masters).await;
    open.sort_by_key(|address| masters.iter().position(|it| it == address));
    if open.is_empty() {
        open = reach("master", std::iter::once(masters.to_vec())).await.map_err(|fail| {
            Fail::new(format!("{fail}, or specify a different master with --masters"))
        })?;
    }
    let numbers = Vec::from_iter(ports.0.iter().map(|(port, _)| *port));
    let reply = ask(&keeper(token, masters)?, &open, &numbers).await?;
    let seen = reply.preflight.unwrap_or_default();
    check_clock(seam::wall_ns() / 1_000_000, seen.clock_ms, config.limits.limits()?.clock_off_max)?;
    // Behind NAT the leader has connected to another address than the advertised one.
    let closed =
        ports.0.iter().filter(|(_, it)| config.node.advertise.is_none() && it.accept().is_err());
    let closed = Vec::from_iter(closed.map(|(port, _)| format!("TCP port {port}")));
    if !closed.is_empty() {
        return Err(Fail::new(format!(
            "the masters cannot connect to {} on this machine: allow it in the firewall or, \
             behind NAT, specify --advertise",
            closed.join(" and ")
        )));
    }
    // Masters that have not answered, or have joined after the token was printed.
    let mut later = reply.roster.unwrap_or_default().masters;
    later.retain(|it| !open.contains(&it.address) && !it.others.iter().any(|at| open.contains(at)));
    let later = later.into_iter().map(|it| [vec![it.address], it.others].concat());
    let open = reach("master", open.into_iter().map(|it| vec![it]).chain(later)).await?;
    if token.role() == NodeRole::Chunkserver {
        reach("master", open.iter().map(|it| Vec::from_iter(address::grpc_of(it)))).await?;
    }
    reach("chunkserver", seen.chunkservers.into_iter().map(|it| it.addresses)).await?;
    Ok(open)
}

/// Fails unless one of `hosts` is an address of this machine, or leads to an open port of the daemon, as
/// an address behind NAT does.
pub async fn check_advertised(hosts: &str, role: NodeRole, config: &Config) -> Result<(), Fail> {
    let usual = match role {
        NodeRole::Master => address::MASTER_PORT,
        _ => address::CHUNKSERVER_PORT,
    };
    let port = address::port_of(&crate::nodes::listen_address(None, config, usual)?);
    if address::advertised(hosts, 0)?.split(',').any(is_local)
        || !reachable(&address::list(&[hosts], port)?).await.is_empty()
    {
        return Ok(());
    }

    Err(Fail::usage(format!(
        "--advertise {hosts}: this machine has no such address, and TCP port {port} is not \
         reachable there; correct the address or, behind NAT, set `advertise` in {DEFAULT_FILE} \
         and restart the daemons"
    )))
}

/// Whether the host of this `host:port` is this machine.
pub fn is_local(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, _)| TcpListener::bind(format!("{host}:0")).is_ok())
}

async fn ask(keeper: &Keeper, masters: &[String], ports: &[u16]) -> Result<EnrolReply, Fail> {
    let until = seam::now() + ELECTION;
    loop {
        let mut errors = Vec::new();
        for master in masters {
            match keeper.preflight(master, ports).await {
                Ok(reply) => return Ok(reply),
                Err(error) => errors.push(error),
            }
        }
        if let Some(refusal) = errors.iter().find(|it| matches!(it, NotAdmitted::Refused(_))) {
            return Err(Fail::new(refusal));
        }
        if seam::now() > until {
            let why = errors.pop().map(|it| it.to_string()).unwrap_or_default();
            return Err(Fail::new(format!(
                "the masters cannot admit this machine now ({why}): run `mooseng status` on a master"
            )));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

fn check_clock(own_ms: u64, leader_ms: u64, most: Duration) -> Result<(), Fail> {
    let off_ms = own_ms.abs_diff(leader_ms);
    if u128::from(off_ms) <= most.as_millis() {
        return Ok(());
    }
    let way = if own_ms > leader_ms { "ahead of" } else { "behind" };
    Err(Fail::new(format!(
        "this machine's clock is {} {way} the leader's: enable NTP on both machines, for example \
         with `timedatectl set-ntp true`",
        span(off_ms)
    )))
}

/// An open address of each of these servers. One server may be down, so this only warns unless all
/// are closed.
async fn reach(
    kind: &str,
    servers: impl Iterator<Item = Vec<String>>,
) -> Result<Vec<String>, Fail> {
    let any = async |addresses: Vec<String>| {
        join_all(addresses.into_iter().map(connect)).await.into_iter().min_by_key(Result::is_err)
    };
    let all = Vec::from_iter(join_all(servers.map(any)).await.into_iter().flatten());
    let open = Vec::from_iter(all.iter().flatten().cloned());
    for why in all.into_iter().filter_map(Result::err) {
        let fail = Fail::new(format!("this machine cannot connect to the {kind} at {why}"));
        if open.is_empty() {
            return Err(fail);
        }
        eprintln!("warning: {fail}");
    }
    Ok(open)
}

/// Those of these addresses that accept a connection, each once.
pub async fn reachable(addresses: &[String]) -> Vec<String> {
    let distinct = std::collections::BTreeSet::from_iter(addresses.iter().cloned());
    join_all(distinct.into_iter().map(connect)).await.into_iter().flatten().collect()
}

async fn connect(at: String) -> Result<String, String> {
    let why = match tokio::time::timeout(CONNECT, tokio::net::TcpStream::connect(&at)).await {
        Ok(Ok(_)) => return Ok(at),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "connection timed out".to_owned(),
    };
    let port = address::port_of(&at);
    Err(format!("{at}: {why}; check that it is running, and allow TCP port {port} in the firewall"))
}
