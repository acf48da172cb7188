//! Three regions, with a round trip and a bandwidth between each two. Distance is no fault: it stays when faults end.
//! Machines 1, 4, 7, … of each role stand in the first region, 2, 5, 8, … in the second, and the others in the third.

use super::World;
use crate::trace;
use mooseng::seam::Mutex;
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
}

impl Distances {
    /// Links of 1 Gbit/s with these round trips.
    pub fn of(round_trip_ms: [u64; 3]) -> Distances {
        Distances { round_trip_ms, bytes_per_second: [125_000_000; 3] }
    }
}

/// The region of a machine, as an index of [`REGIONS`].
pub fn region_of(machine: &str) -> usize {
    of_number(machine[1..].parse().unwrap_or(1))
}

fn of_number(number: usize) -> usize {
    (number + REGIONS.len() - 1) % REGIONS.len()
}

/// Until when each link is busy, nanoseconds, by the regions from and to which it leads.
#[derive(Default)]
pub(super) struct Links(Mutex<BTreeMap<(usize, usize), u64>>);

impl Links {
    /// How long bytes that are sent now take to the machine `to`; `None` within a region. Connections share a link, so
    /// a short packet passes the long ones of others.
    pub fn carry(
        &self,
        distances: &Distances,
        from: IpAddr,
        to: &str,
        bytes: usize,
    ) -> Option<Duration> {
        let IpAddr::V4(from) = from else { return None };
        let (from, to) = (of_number(from.octets()[3].into()), region_of(to));
        let link = (from != to).then(|| from + to - 1)?;
        let (now, mut links) = (trace::now_ns(), self.0.lock());
        let busy = links.entry((from, to)).or_default();
        *busy = now.max(*busy) + bytes as u64 * 1_000_000_000 / distances.bytes_per_second[link];
        let queued = if bytes > 1500 { *busy - now } else { 0 };
        Some(Duration::from_nanos(queued + distances.round_trip_ms[link] * 500_000))
    }
}

impl World {
    /// The machines of a region, and all others.
    pub fn region(&self, region: usize) -> (Vec<String>, Vec<String>) {
        self.all_names().into_iter().partition(|name| region_of(name) == region)
    }
}

impl super::Options {
    /// The labels of a machine: its region, if the run has any.
    pub fn labels(&self, machine: &str) -> Vec<String> {
        Vec::from_iter(self.net.regions.map(|_| format!("region={}", REGIONS[region_of(machine)])))
    }
}
