//! The network port of each machine. It carries a limited number of bytes per second in each
//! direction, which all connections of the machine share. With a wrong MTU it drops large packets
//! and passes small ones.

use super::absence::Why;
use super::{Options, Role, World};
use crate::plan::{self, FaultClass};
use crate::rng::Rng;
use crate::trace::Kind;
use crate::{stats, trace};
use mooseng_core::seam::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Speeds of slow ports, Mbit/s.
pub const SLOW_MBITS: [u64; 3] = [50, 10, 2];
/// Counters of the faults.
pub const NARROWED: &str = "fault: slow port";
pub const DROPS_LARGE: &str = "fault: port drops large packets";
/// Bytes that fit into a packet of the usual MTU, and bytes that the headers of Ethernet, IP and
/// TCP add to each.
const PACKET_BYTES: usize = 1448;
const HEADER_BYTES: usize = 66;

/// The ports of a run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PortOptions {
    /// The usual speed of every port, Mbit/s. It stays when faults end.
    pub mbits: u64,
    /// Whether ports become slow or drop large packets at random, until faults end.
    pub fail: bool,
}

impl PortOptions {
    /// Ports of 1 Gbit/s that only the scenario changes.
    pub const GIGABIT: PortOptions = PortOptions { mbits: 1000, fail: false };
}

#[derive(Default)]
struct Port {
    /// Its speed, if that is not the usual one.
    mbits: Option<u64>,
    drops_large: bool,
    /// Outwards and inwards: until when it is busy, nanoseconds, and the bytes that it has carried.
    busy: [u64; 2],
    carried: [u64; 2],
}

/// All ports, by the addresses of their machines.
#[derive(Default)]
pub(super) struct Ports(Mutex<BTreeMap<IpAddr, Port>>);

impl Ports {
    /// How long bytes that are sent now take through the ports of both machines; `None` if one
    /// drops them.
    pub fn pass(&self, usual: &PortOptions, ends: [IpAddr; 2], bytes: usize) -> Option<Duration> {
        let now = trace::now_ns();
        let mut ports = self.0.lock();
        if ends[0] == ends[1] {
            return Some(Duration::ZERO);
        }
        let drops = |end| ports.get(end).is_some_and(|port| port.drops_large);
        if bytes > PACKET_BYTES && ends.iter().any(drops) {
            return None;
        }
        let bytes = (bytes + bytes.div_ceil(PACKET_BYTES) * HEADER_BYTES) as u64;
        let mut waits = 0;
        for (way, end) in ends.into_iter().enumerate() {
            let port = ports.entry(end).or_default();
            let mbits = port.mbits.unwrap_or(usual.mbits);
            port.busy[way] = now.max(port.busy[way]) + bytes * 8_000 / mbits;
            port.carried[way] += bytes;
            waits = waits.max(port.busy[way] - now);
        }
        // madsim rounds each sleep up to a millisecond, which would make every call on a fast link
        // slow.
        Some(Duration::from_nanos(if waits < 500_000 { 0 } else { waits }))
    }

    /// All ports work as usual again.
    pub fn mend(&self) {
        self.0.lock().values_mut().for_each(|port| (port.mbits, port.drops_large) = (None, false));
    }
}

impl World {
    fn port<T>(&self, name: &str, change: impl FnOnce(&mut Port) -> T) -> T {
        assert!(self.options.net.ports.is_some(), "the options of this run have no ports");
        let ip = self.node(name).ip().into();
        change(self.frames.ports.0.lock().entry(ip).or_default())
    }

    /// Sets the speed of a machine's port, Mbit/s; `None` is the usual one.
    pub fn narrow(&self, name: &str, mbits: Option<u64>) {
        let speed = mbits.map_or("its usual speed".to_owned(), |mbits| format!("{mbits} Mbit/s"));
        trace::say(Kind::Lag, "net", &format!("the port of {name} has {speed}"));
        stats::add(NARROWED, mbits.is_some().into());
        self.port(name, |port| port.mbits = mbits);
    }

    /// Sets whether a machine's port drops large packets, in both directions.
    pub fn drop_large(&self, name: &str, drops: bool) {
        let what = if drops { "drops" } else { "passes" };
        trace::say(Kind::Lag, "net", &format!("the port of {name} {what} large packets"));
        stats::add(DROPS_LARGE, drops.into());
        self.port(name, |port| port.drops_large = drops);
        // Heartbeats may wait behind a large packet.
        self.record_absences(&[name.to_owned()], &self.all_names(), Why::Hole, drops);
    }

    /// The bytes that a machine has sent and received so far, with the headers of their packets.
    pub fn carried(&self, name: &str) -> [u64; 2] {
        self.port(name, |port| port.carried)
    }
}

impl Options {
    /// In half of the runs machines have ports, which fail.
    pub fn with_ports(mut self) -> Options {
        let mut rng = Rng::new(self.seed).fork("ports");
        let ports = PortOptions { mbits: *rng.pick(&[100, 1_000, 10_000]), fail: true };
        self.net.ports = rng.chance(1, 2).then_some(ports);
        self
    }
}

/// Lets one port after another fail for a while, until faults end.
pub(super) async fn disturb(world: Arc<World>) {
    let mut rng = world.rng("ports");
    loop {
        sleep(Duration::from_millis(rng.range(100, 2_000))).await;
        if world.frames.is_quiet() {
            return;
        }
        // The first client comes when the cluster has formed.
        if world.names(Role::Client).is_empty() {
            continue;
        }
        let name = rng.pick(&world.all_names()).clone();
        let mbits = *rng.pick(&SLOW_MBITS);
        let is_slow = rng.chance(3, 4);
        let lasts = Duration::from_millis(rng.range(500, 10_000));
        if is_slow && plan::strikes(FaultClass::SlowLink) {
            world.narrow(&name, Some(mbits));
            sleep(lasts).await;
            world.narrow(&name, None);
        } else if !is_slow && plan::strikes(FaultClass::BlackHole) {
            world.drop_large(&name, true);
            sleep(lasts).await;
            world.drop_large(&name, false);
        }
    }
}
