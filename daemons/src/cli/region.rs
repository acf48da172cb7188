//! `mooseng region`.

use super::connect::Client;
use super::out::{self, say};
use super::{Common, status};
use crate::fail::Fail;
use clap::Subcommand;
use mooseng::pb::{self, region_of};
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Subcommand)]
pub(super) enum RegionCommand {
    /// Show the masters and chunkservers of each region, and its round trip from the leader
    List,
    /// Count the chunkservers of a silent region as dead, and list the files that cannot be read until they return
    Lost {
        /// The region
        region: String,
        /// The new home of the classes that were at home there
        #[arg(long, value_name = "REGION")]
        home: Option<String>,
    },
}

#[derive(Default, serde::Serialize)]
struct Region {
    masters: Vec<u64>,
    servers: usize,
    alive: usize,
    round_trip_us: u64,
}

pub(super) async fn run(common: &Common, command: RegionCommand) -> Result<(), Fail> {
    match command {
        RegionCommand::List => list(common).await,
        RegionCommand::Lost { region, home } => {
            lost(common, pb::LoseRegionRequest { region, home: home.unwrap_or_default() }).await
        }
    }
}

async fn list(common: &Common) -> Result<(), Fail> {
    let status = status::fetch(common).await?;
    let mut regions: BTreeMap<&str, Region> = BTreeMap::new();
    for master in &status.masters {
        let region = regions.entry(&master.region).or_default();
        region.masters.push(master.node);
        region.round_trip_us = region.round_trip_us.max(master.round_trip_us);
    }
    for server in &status.servers {
        let region = regions.entry(region_of(&server.labels)).or_default();
        region.servers += 1;
        region.alive += usize::from(server.alive);
    }
    if common.json {
        out::json(&json!(regions));
        return Ok(());
    }
    let rows = regions.into_iter().map(|(name, region)| {
        let masters: Vec<String> = region.masters.iter().map(|node| format!("m{node}")).collect();
        let trip = if masters.is_empty() {
            String::new()
        } else {
            format!("{} ms", region.round_trip_us / 1000)
        };
        let name = if name.is_empty() { "(unknown)" } else { name };
        vec![
            name.to_owned(),
            masters.join(","),
            format!("{} of {}", region.alive, region.servers),
            trip,
        ]
    });
    out::table(&["REGION", "MASTERS", "SERVERS ALIVE", "ROUND TRIP"], rows);
    Ok(())
}

async fn lost(common: &Common, request: pb::LoseRegionRequest) -> Result<(), Fail> {
    let ask = |mut client: Client| {
        let request = request.clone();
        async move { client.lose_region(request).await }
    };
    let reply = common.connect()?.call(ask).await?;
    let paths: Vec<_> = reply.unreadable.iter().map(|path| String::from_utf8_lossy(path)).collect();
    if common.json {
        out::json(&json!({ "unreadable": paths, "complete": reply.complete }));
        return Ok(());
    }
    paths.iter().for_each(|path| say!("{}", path.replace(char::is_control, "?")));
    let more = if reply.complete { "" } else { "more than these " };
    eprintln!(
        "the chunkservers of {} count as dead; {more}{} files cannot be read",
        request.region,
        paths.len()
    );
    Ok(())
}
