//! Three regions, with a round trip and a bandwidth between each two. Distance is no fault: it
//! stays when faults end. Machines 1, 4, 7, … of each role stand in the first region, 2, 5, 8, … in
//! the second, and the others in the third.

use super::World;
use crate::cluster::client_ip;
use crate::rng::Rng;
use crate::trace;
use mooseng_core::seam::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The names of the regions.
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// The links eu–us, eu–ap and us–ap.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Distances {
    /// The round trip of each link, milliseconds.
    pub round_trip_ms: [u64; 3],
    /// What each link carries in each direction.
    pub bytes_per_second: [u64; 3],
    /// Whether master 3, the only one of its region among up to five, is an observer.
    #[serde(default)]
    pub observer: bool,
}

impl Distances {
    /// Links of 1 Gbit/s with these round trips.
    pub fn of(round_trip_ms: [u64; 3]) -> Distances {
        Distances { round_trip_ms, bytes_per_second: [125_000_000; 3], observer: false }
    }
}

/// The region of a machine, as an index of [`REGIONS`].
pub fn region_of(machine: &str) -> usize {
    of_number(machine[1..].parse().unwrap_or(1))
}

fn of_number(number: usize) -> usize {
    (number + REGIONS.len() - 1) % REGIONS.len()
}

/// The links between the regions.
#[derive(Default)]
pub(super) struct Links {
    /// Until when each link is busy, nanoseconds, by the regions from and to which it leads.
    busy: Mutex<BTreeMap<(usize, usize), u64>>,
    /// The region of each client's machine that has left its own.
    moved: Mutex<BTreeMap<String, usize>>,
}

impl Links {
    fn place(&self, machine: &str) -> usize {
        self.moved.lock().get(machine).copied().unwrap_or_else(|| region_of(machine))
    }

    /// How long bytes that are sent now take to the machine `to`; `None` within a region.
    /// Connections share a link, so a short packet passes the long ones of others.
    pub fn carry(
        &self,
        distances: &Distances,
        from: IpAddr,
        to: &str,
        bytes: usize,
    ) -> Option<Duration> {
        let IpAddr::V4(from) = from else { return None };
        let number = from.octets()[3];
        let is_client = from == client_ip(number.into());
        let from =
            if is_client { self.place(&format!("c{number}")) } else { of_number(number.into()) };
        let to = self.place(to);
        let link = (from != to).then(|| from + to - 1)?;
        let now = trace::now_ns();
        let mut links = self.busy.lock();
        let busy = links.entry((from, to)).or_default();
        *busy = now.max(*busy) + bytes as u64 * 1_000_000_000 / distances.bytes_per_second[link];
        let queued = if bytes > 1500 { *busy - now } else { 0 };
        Some(Duration::from_nanos(queued + distances.round_trip_ms[link] * 500_000))
    }
}

impl World {
    /// The machines of a region, and all others.
    pub fn region(&self, region: usize) -> (Vec<String>, Vec<String>) {
        self.all_names().into_iter().partition(|name| self.frames.links.place(name) == region)
    }

    /// Carries a client's machine into another region. It keeps its address and its connections.
    pub fn carry_to(&self, client: &str, region: usize) {
        trace::line("world", &format!("{client} moves to {}", REGIONS[region]));
        self.frames.links.moved.lock().insert(client.to_owned(), region);
    }
}

impl super::Options {
    /// Whether the master of this machine is an observer.
    pub fn is_observer(&self, machine: &str) -> bool {
        machine == "m3" && self.net.regions.is_some_and(|regions| regions.observer)
    }

    /// The same run in three regions at drawn distances. In half of the runs the third has an
    /// observer only.
    pub fn in_regions(mut self, rng: &mut Rng) -> super::Options {
        let distances = Distances::of([(); 3].map(|()| *rng.pick(&[10, 30, 30, 80])));
        let observer = rng.chance(1, 2);
        self.masters = if observer { 4 } else { self.masters.max(3) };
        self.chaos_ms *= 2;
        self.net.regions = Some(Distances { observer, ..distances });
        self
    }

    /// The labels of a machine: its region and a chunkserver's rack, if the run has any.
    pub fn labels(&self, machine: &str) -> Vec<String> {
        let region = self.net.regions.map(|_| format!("region={}", REGIONS[region_of(machine)]));
        let number = machine.strip_prefix('s').and_then(|number| number.parse::<u32>().ok());
        let rack = number.and_then(|number| number.checked_rem(self.racks));
        region.into_iter().chain(rack.map(|rack| format!("rack={rack}"))).collect()
    }
}
