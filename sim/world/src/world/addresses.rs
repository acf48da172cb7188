//! Machines that get another address, or have none for a while.

use super::World;
use crate::trace::{self, Kind};
use madsim::net::NetSim;
use madsim::task::NodeId;
use mooseng_core::seam::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// The address that the network interface of each machine shows to its process.
static SHOWN: Mutex<BTreeMap<NodeId, Ipv4Addr>> = Mutex::new(BTreeMap::new());

/// From now on the process of this machine finds this address on its network interface.
pub(super) fn show(machine: NodeId, ip: Ipv4Addr) {
    mooseng_wire::address::INTERFACE.get_or_init(|| of_running_task);
    SHOWN.lock().insert(machine, ip);
}

fn of_running_task() -> Option<IpAddr> {
    SHOWN.lock().get(&madsim::plugin::node()).map(|ip| IpAddr::V4(*ip))
}

impl World {
    /// The machine's address.
    pub fn address(&self, name: &str) -> Ipv4Addr {
        self.node(name).ip()
    }

    /// The machine gets an address that no other one has. Its open connections stop without a
    /// notice to either end.
    pub fn set_address(&self, name: &str, ip: Ipv4Addr) {
        trace::say(Kind::Mended, name, &format!("has the address {ip}"));
        let node = self.node(name);
        let net = NetSim::current();
        node.set_ip(ip);
        net.set_ip(node.id(), ip.into());
        net.unclog_node(node.id());
        show(node.id(), ip);
    }

    /// The machine has no network until [`World::set_address`].
    pub fn unplug(&self, name: &str) {
        trace::say(Kind::Cut, name, "has no address");
        let machine = self.node(name).id();
        NetSim::current().clog_node(machine);
        SHOWN.lock().remove(&machine);
    }

    /// The reason for which the machine's process has ended by itself; `None` if it has not since
    /// the last call. For runs without [`World::supervise`].
    pub fn take_exit(&self, name: &str) -> Option<String> {
        self.node(name).take_exit()
    }
}
