//! The addresses at which a daemon listens, and those that it advertises.

use super::transport;
use mooseng_core::seam::{self, Mono};
use mooseng_core::trust::Trust;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

#[cfg(feature = "sim")]
pub use super::transport::INTERFACE;

/// As the host of a listen address: all addresses if the cluster refuses strangers, otherwise
/// loopback.
pub const DEFAULT_HOST: &str = "*";
/// Most addresses that one daemon advertises.
pub const ADDRESSES_MAX: usize = 8;
/// Longest address, bytes.
pub const ADDRESS_BYTES_MAX: usize = 255;

/// Addresses for documentation (RFC 5737 and 3849). The routes to them are the default routes.
const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];
/// Addresses that countless machines have at once, and at which no other machine reaches them: the NAT
/// of QEMU and VirtualBox, and the bridges of Docker, Podman and libvirt.
const HOST_LOCAL: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15)),
    IpAddr::V4(Ipv4Addr::new(172, 17, 0, 1)),
    IpAddr::V4(Ipv4Addr::new(10, 88, 0, 1)),
    IpAddr::V4(Ipv4Addr::new(192, 168, 122, 1)),
];
/// For how long the addresses of the peers' host names are kept while the machine's own addresses
/// stay the same.
const NAMES_KEPT: Duration = Duration::from_secs(10);
/// Longest wait for the address of a host name. A chunkserver's next heartbeat waits meanwhile.
const NAME_DEADLINE: Duration = Duration::from_millis(300);

/// The address to bind for the setting `listen`.
pub fn to_bind(listen: &str, trust: &Trust) -> String {
    let Some(port) = listen.strip_prefix(DEFAULT_HOST) else { return listen.to_owned() };
    let host = if trust.is_enforced() { transport::all_addresses() } else { "127.0.0.1" };
    format!("{host}{port}")
}

/// The IP address of a peer that has connected from `address`; `None` for a host name.
pub fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
}

/// Whether a daemon may advertise these addresses.
pub fn are_bounded(addresses: &[String]) -> bool {
    addresses.len() <= ADDRESSES_MAX
        && addresses.iter().all(|address| address.len() <= ADDRESS_BYTES_MAX)
}

/// Finds the addresses at which others reach this daemon. They change with those of the machine,
/// unless the configuration names them.
pub struct Own {
    /// The addresses of `--advertise`, or the one address that is bound. Empty if all addresses are
    /// bound.
    fixed: Vec<String>,
    local: SocketAddr,
    /// The machine's addresses at the last look.
    found: Found,
    /// The addresses of those peers that are known by a host name, and until when they are kept.
    named: (Vec<SocketAddr>, Mono),
}

impl Own {
    /// For a daemon that has bound `local`. `advertise` is empty, or has addresses separated by
    /// commas.
    pub fn new(advertise: &str, local: SocketAddr) -> Own {
        let given = advertise.split(',').filter(|address| !address.is_empty());
        let mut fixed: Vec<String> = given.map(str::to_owned).collect();
        if fixed.is_empty() && !local.ip().is_unspecified() {
            fixed.push(local.to_string());
        }
        Own { fixed, local, found: Found::default(), named: Default::default() }
    }

    /// Whether the configuration names the addresses.
    pub fn is_fixed(&self) -> bool {
        !self.fixed.is_empty()
    }

    /// The addresses now. The first is `kept` while the machine has that address, and otherwise the
    /// one from which the machine reaches one of `peers`, or else other networks. The list is empty
    /// while the machine has no network.
    pub async fn look(&mut self, peers: &[String], kept: Option<IpAddr>) -> Vec<String> {
        if self.is_fixed() {
            return self.fixed.clone();
        }
        // A process without descriptors cannot ask. It must not drop its connections as if the
        // machine had lost its network, because it could not make new ones.
        match self.ask_kernel(peers).await {
            Ok(found) => self.found = found,
            Err(error) => tracing::debug!(%error, "the machine's addresses count as unchanged"),
        }
        let ips = self.found.in_order(kept, self.local.is_ipv6());
        ips.into_iter().map(|ip| SocketAddr::new(ip, self.local.port()).to_string()).collect()
    }

    async fn ask_kernel(&mut self, peers: &[String]) -> io::Result<Found> {
        let interfaces = transport::interfaces()?;
        if interfaces != self.found.interfaces || seam::now() >= self.named.1 {
            self.named = (resolve(peers).await, seam::now() + NAMES_KEPT);
        }
        let numeric = peers.iter().filter_map(|peer| peer.parse().ok());
        let mut to_peers: Vec<SocketAddr> = numeric.chain(self.named.0.iter().copied()).collect();
        // The way to an own address tells nothing, and another machine may have the same one.
        to_peers.sort_by_key(|peer| interfaces.contains(&peer.ip()));
        let elsewhere = ELSEWHERE.into_iter().map(|ip| SocketAddr::new(ip, 9));
        let source = |target| transport::source_towards(target).transpose();
        Ok(Found {
            to_peers: to_peers.into_iter().filter_map(source).collect::<io::Result<_>>()?,
            by_default: elsewhere.filter_map(source).collect::<io::Result<_>>()?,
            interfaces,
        })
    }

    /// The address of a daemon whose machine has no network.
    pub fn loopback(&self) -> String {
        SocketAddr::new(Ipv4Addr::LOCALHOST.into(), self.local.port()).to_string()
    }
}

async fn resolve(peers: &[String]) -> Vec<SocketAddr> {
    let names = peers.iter().filter(|peer| ip_of(peer).is_none());
    let found = names.map(|name| async move {
        let found = tokio::time::timeout(NAME_DEADLINE, tokio::net::lookup_host(name)).await;
        found.into_iter().flatten().flatten().collect::<Vec<_>>()
    });
    futures_util::future::join_all(found.collect::<Vec<_>>()).await.concat()
}

/// The addresses of a machine, by the way in which they were found.
#[derive(Default)]
struct Found {
    to_peers: Vec<IpAddr>,
    by_default: Vec<IpAddr>,
    interfaces: Vec<IpAddr>,
}

impl Found {
    /// The addresses that others can dial, best first. Loopback is among them only as the first
    /// one: for a daemon that has had it, or whose peers are all on loopback.
    fn in_order(&self, kept: Option<IpAddr>, takes_v6: bool) -> Vec<IpAddr> {
        // A link-local address of IPv6 needs the number of an interface, which differs from machine
        // to machine.
        let is_usable = |ip: &IpAddr| match ip {
            IpAddr::V4(_) => true,
            IpAddr::V6(ip) => takes_v6 && !ip.is_unicast_link_local(),
        };
        let all = [&self.to_peers, &self.by_default, &self.interfaces].into_iter().flatten();
        let mut all: Vec<IpAddr> =
            all.copied().filter(|ip| is_usable(ip) && !ip.is_loopback()).collect();
        all.sort_by_key(|ip| HOST_LOCAL.contains(ip));
        let is_local = self.to_peers.iter().all(IpAddr::is_loopback);
        let local = self.to_peers.iter().copied().find(|ip| is_local && is_usable(ip));
        let first = kept.filter(|ip| ip.is_loopback() || all.contains(ip)).or(local);
        let mut ordered = Vec::new();
        for ip in first.into_iter().chain(all) {
            if !ordered.contains(&ip) && ordered.len() < ADDRESSES_MAX {
                ordered.push(ip);
            }
        }
        ordered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ips(text: &str) -> Vec<IpAddr> {
        text.split_whitespace().map(|ip| ip.parse().unwrap()).collect()
    }

    #[test]
    fn a_daemon_advertises_addresses_that_others_can_dial() {
        // Sources towards peers, sources of default routes, interfaces, the kept address, and the
        // result.
        for [to_peers, by_default, interfaces, kept, meant] in [
            ["", "", "127.0.0.1 ::1 fe80::1", "", ""],
            ["", "", "::1 fe80::1 fd00::7", "", "fd00::7"],
            ["fe80::1", "", "fe80::1 fd00::7", "", "fd00::7"],
            ["10.0.1.1", "10.0.2.1", "10.0.3.1 10.0.1.1", "", "10.0.1.1 10.0.2.1 10.0.3.1"],
            ["127.0.0.1 10.0.1.1", "", "10.0.1.1", "", "10.0.1.1"],
            ["127.0.0.1", "", "10.0.1.1", "", "127.0.0.1 10.0.1.1"],
            ["10.0.1.1", "", "10.0.1.1 10.0.2.1", "10.0.2.1", "10.0.2.1 10.0.1.1"],
            ["10.0.1.1", "", "10.0.1.1", "10.0.2.1", "10.0.1.1"],
            ["", "10.0.2.15", "172.17.0.1 10.0.0.1", "", "10.0.0.1 10.0.2.15 172.17.0.1"],
        ] {
            let [to_peers, by_default, interfaces] = [to_peers, by_default, interfaces].map(ips);
            let found = Found { to_peers, by_default, interfaces };
            assert_eq!(found.in_order(kept.parse().ok(), true), ips(meant));
        }
        let both = Found { interfaces: ips("fd00::7 10.0.1.1"), ..Found::default() };
        assert_eq!(both.in_order(None, false), ips("10.0.1.1"), "0.0.0.0 takes no IPv6");
    }
}
