//! Shows regions, orders them, limits the copies into them, and gives them up.

use super::Masters;
use super::status::Status;
use mooseng_core::pb::{self, region_of};
use mooseng_process::fail::Fail;
use serde::Serialize;
use std::collections::BTreeMap;

/// The masters, chunkservers and copies of one region.
#[derive(Default, Serialize)]
pub struct Region {
    pub masters: Vec<u64>,
    pub observers: Vec<u64>,
    pub servers: usize,
    pub alive: usize,
    pub round_trip_us: u64,
    /// The longest log of its masters that answer.
    pub last_index: u64,
    /// Its place in the order, from 1; 0 if it has none.
    pub order: usize,
    pub behind_bytes: u64,
    pub behind_seconds: u64,
    pub limit_bytes_per_second: u64,
}

/// The regions that lead if they can, the best first.
#[derive(Serialize)]
pub struct Order {
    pub order: Vec<String>,
}

/// How fast chunks are copied or rebuilt into a region; 0 is no limit.
#[derive(Serialize)]
pub struct Limit {
    pub region: String,
    pub bytes_per_second: u64,
}

/// The files that have lost bytes.
#[derive(Serialize)]
pub struct Unreadable {
    /// Their paths.
    pub unreadable: Vec<String>,
    /// False if there may be more.
    pub complete: bool,
}

impl From<pb::LoseRegionReply> for Unreadable {
    fn from(reply: pb::LoseRegionReply) -> Unreadable {
        let paths = reply.unreadable.iter().map(|path| String::from_utf8_lossy(path).into_owned());
        Unreadable { unreadable: paths.collect(), complete: reply.complete }
    }
}

impl Status {
    /// The same facts by the name of the region. The name is empty for the nodes that have none.
    pub fn regions(&self) -> BTreeMap<&str, Region> {
        let mut regions: BTreeMap<&str, Region> = BTreeMap::new();
        for master in &self.masters {
            let region = regions.entry(&master.region).or_default();
            region.masters.push(master.node);
            region.observers.extend(master.observer.then_some(master.node));
            region.round_trip_us = region.round_trip_us.max(master.round_trip_us);
            region.last_index = region.last_index.max(master.last_index);
        }
        for server in &self.servers {
            let region = regions.entry(region_of(&server.labels)).or_default();
            region.servers += 1;
            region.alive += usize::from(server.alive);
        }
        for (place, name) in (1..).zip(&self.region_order) {
            regions.entry(name).or_default().order = place;
        }
        for (name, copies) in &self.copies_behind {
            let region = regions.entry(name).or_default();
            region.behind_bytes = copies.bytes;
            region.behind_seconds = copies.seconds;
            region.limit_bytes_per_second = copies.limit_bytes_per_second;
        }
        regions
    }
}

impl Masters {
    /// Chooses which regions lead if they can. Without any, every master may lead.
    pub async fn order_regions(&self, order: Vec<String>) -> Result<Order, Fail> {
        let request = pb::RegionOrder { regions: order.clone() };
        self.call(request, method!(order_regions)).await?;
        Ok(Order { order })
    }

    /// Limits how fast chunks are copied or rebuilt into a region from others.
    pub async fn limit_region(&self, region: &str, bytes_per_second: u64) -> Result<Limit, Fail> {
        let request = pb::RegionLimit { region: region.to_owned(), bytes_per_second };
        self.call(request, method!(limit_region)).await?;
        Ok(Limit { region: region.to_owned(), bytes_per_second })
    }

    /// Lists the files that have lost bytes.
    pub async fn list_unreadable(&self) -> Result<Unreadable, Fail> {
        let request = pb::EmptyRow {};
        let reply = self.call(request, method!(list_unreadable)).await?;
        Ok(reply.into())
    }

    /// Declares the chunkservers of a silent region dead. The classes that were at home there move
    /// to `home`.
    pub async fn lose_region(
        &self,
        region: &str,
        home: Option<String>,
    ) -> Result<Unreadable, Fail> {
        let request =
            pb::LoseRegionRequest { region: region.to_owned(), home: home.unwrap_or_default() };
        let reply = self.call(request, method!(lose_region)).await?;
        Ok(reply.into())
    }
}
