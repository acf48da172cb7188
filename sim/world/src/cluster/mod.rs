//! The library's servers and mounts on simulated machines.

pub mod administrator;
pub mod full;
pub mod grpc;
pub mod hands;
pub mod mounts;
pub mod old_mount;
pub mod power;
pub mod raft_only;
pub mod regional;
pub mod roaming;
mod roles;
pub mod rows;
pub mod servers;
pub mod survivors;

use mooseng_core::ids::Uuid;
use std::net::Ipv4Addr;

/// The id of every simulated cluster.
pub const CLUSTER: Uuid = Uuid(*b"simulatedcluster");
/// Port of masters.
pub const MASTER_PORT: u16 = 9420;
/// Port of the masters' gRPC service.
pub const GRPC_PORT: u16 = 9421;

/// Address of a master. Numbers begin at 1.
pub fn master_ip(number: u32) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 1, number as u8)
}

/// Address of a chunkserver. Numbers begin at 1.
pub fn chunkserver_ip(number: u32) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 2, number as u8)
}

/// Whether this host:port is that of chunkserver `number`.
pub fn is_chunkserver(address: &str, number: u32) -> bool {
    address.starts_with(&format!("{}:", chunkserver_ip(number)))
}

/// Address of a client. Numbers begin at 1.
pub fn client_ip(number: u32) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 3, number as u8)
}

/// host:port of the masters 1 to `count`.
pub fn master_addresses(count: u32) -> Vec<String> {
    (1..=count).map(|number| format!("{}:{MASTER_PORT}", master_ip(number))).collect()
}
