//! The addresses that a daemon takes if its configuration names none.

use crate::trust::Trust;
use std::net::{IpAddr, SocketAddr};

/// As the host of a listen address: all addresses if the cluster refuses strangers, otherwise loopback.
pub const DEFAULT_HOST: &str = "*";

/// The address to bind for the setting `listen`.
pub fn to_bind(listen: &str, trust: &Trust) -> String {
    let Some(port) = listen.strip_prefix(DEFAULT_HOST) else { return listen.to_owned() };
    let host = if trust.is_enforced() { super::transport::all_addresses() } else { "127.0.0.1" };
    format!("{host}{port}")
}

/// The address at which others reach a daemon that has bound `local`. If that stands for all addresses, it is the one
/// from which this machine reaches one of `peers`, or else other networks.
pub fn to_advertise(local: SocketAddr, peers: &[String]) -> String {
    if !local.ip().is_unspecified() {
        return local.to_string();
    }
    let ip = super::transport::own_address(peers).unwrap_or(IpAddr::from([127, 0, 0, 1]));
    SocketAddr::new(ip, local.port()).to_string()
}

/// The IP address of a peer that has connected from `address`.
pub fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical())
}
