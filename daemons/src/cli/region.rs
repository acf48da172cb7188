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
    /// Show the masters and chunkservers of each region, its round trip from the leader, and what it lacks
    List,
    /// Choose which regions lead if they can, the best first; without any, every master may lead
    Order {
        /// Regions with a master that votes
        #[arg(value_delimiter = ',', value_name = "REGION")]
        regions: Vec<String>,
    },
    /// Limit how fast chunks are copied or rebuilt into a region from others
    Limit {
        /// The region
        region: String,
        /// Bytes per second, such as 25M or 500K; 0 or `none` for no limit
        rate: String,
    },
    /// List the files that have lost bytes
    Unreadable,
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
    observers: Vec<u64>,
    servers: usize,
    alive: usize,
    round_trip_us: u64,
    /// The longest log of its masters that answer.
    last_index: u64,
    /// Its place in the order, from 1; 0 if it has none.
    order: usize,
    behind_bytes: u64,
    behind_seconds: u64,
    limit_bytes_per_second: u64,
}

pub(super) async fn run(common: &Common, command: RegionCommand) -> Result<(), Fail> {
    match command {
        RegionCommand::List => list(common).await,
        RegionCommand::Order { regions } => order(common, pb::RegionOrder { regions }).await,
        RegionCommand::Limit { region, rate } => {
            limit(common, pb::RegionLimit { region, bytes_per_second: parse_rate(&rate)? }).await
        }
        RegionCommand::Unreadable => {
            let ask =
                |mut client: Client| async move { client.list_unreadable(pb::EmptyRow {}).await };
            unreadable(common, &common.connect()?.call(ask).await?, "");
            Ok(())
        }
        RegionCommand::Lost { region, home } => {
            lost(common, pb::LoseRegionRequest { region, home: home.unwrap_or_default() }).await
        }
    }
}

fn gather(status: &pb::StatusReply) -> BTreeMap<&str, Region> {
    let mut regions: BTreeMap<&str, Region> = BTreeMap::new();
    for master in &status.masters {
        let region = regions.entry(&master.region).or_default();
        region.masters.push(master.node);
        region.observers.extend(master.observer.then_some(master.node));
        region.round_trip_us = region.round_trip_us.max(master.round_trip_us);
        region.last_index = region.last_index.max(master.last_index);
    }
    for server in &status.servers {
        let region = regions.entry(region_of(&server.labels)).or_default();
        region.servers += 1;
        region.alive += usize::from(server.alive);
    }
    for (place, name) in (1..).zip(&status.region_order) {
        regions.entry(name).or_default().order = place;
    }
    for copies in &status.regions {
        let region = regions.entry(&copies.name).or_default();
        region.behind_bytes = copies.behind_bytes;
        region.behind_seconds = copies.behind_ms.div_ceil(1000);
        region.limit_bytes_per_second = copies.bytes_per_second;
    }
    regions
}

async fn list(common: &Common) -> Result<(), Fail> {
    let status = status::fetch(common).await?;
    let regions = gather(&status);
    if common.json {
        out::json(&json!(regions));
        return Ok(());
    }
    let unless_zero = |number: u64, text: String| if number == 0 { String::new() } else { text };
    let rows = regions.into_iter().map(|(name, region)| {
        let master = |node| {
            format!("m{node}{}", if region.observers.contains(node) { " (observer)" } else { "" })
        };
        let copies = status.regions.iter().find(|copies| copies.name == name);
        let limit = region.limit_bytes_per_second;
        vec![
            if name.is_empty() { "(unknown)" } else { name }.to_owned(),
            unless_zero(region.order as u64, region.order.to_string()),
            region.masters.iter().map(master).collect::<Vec<_>>().join(", "),
            format!("{} of {}", region.alive, region.servers),
            unless_zero(region.round_trip_us, format!("{} ms", region.round_trip_us / 1000)),
            unless_zero(region.last_index, format!("#{}", region.last_index)),
            copies.map(status::behind).unwrap_or_default(),
            unless_zero(limit, format!("{}/s", out::size(limit))),
        ]
    });
    let header = [
        "REGION",
        "ORDER",
        "MASTERS",
        "SERVERS ALIVE",
        "ROUND TRIP",
        "LOG",
        "COPIES BEHIND",
        "LIMIT",
    ];
    out::table(&header, rows);
    if !status.warning.is_empty() {
        say!("warning: {}", status.warning);
    }
    Ok(())
}

async fn order(common: &Common, request: pb::RegionOrder) -> Result<(), Fail> {
    let ask = |mut client: Client| {
        let request = request.clone();
        async move { client.order_regions(request).await }
    };
    common.connect()?.call(ask).await?;
    let text = match request.regions.first() {
        Some(first) => {
            format!("a master of {first} leads once that region has been steady for a minute")
        }
        None => "any master may lead".to_owned(),
    };
    out::result(common.json, &json!({ "order": request.regions }), &text);
    Ok(())
}

async fn limit(common: &Common, request: pb::RegionLimit) -> Result<(), Fail> {
    let ask = |mut client: Client| {
        let request = request.clone();
        async move { client.limit_region(request).await }
    };
    common.connect()?.call(ask).await?;
    let (region, rate) = (&request.region, request.bytes_per_second);
    let text = match rate {
        0 => format!("copies into {region} have no limit"),
        _ => format!("copies into {region} take at most {}/s", out::size(rate)),
    };
    out::result(common.json, &json!({ "region": region, "bytes_per_second": rate }), &text);
    Ok(())
}

/// Reads bytes per second: `25M`, `1.5 GiB/s`, `500kB`. The units count in powers of 1024.
fn parse_rate(text: &str) -> Result<u64, Fail> {
    let bad = || {
        Fail::usage(format!(
            "`{text}` is no rate: name bytes per second, such as 25M, or 0 for no limit"
        ))
    };
    let word = text.trim().to_lowercase();
    if ["none", "off"].contains(&word.as_str()) {
        return Ok(0);
    }
    let word = word.trim_end_matches("/s");
    let (number, unit) = word.split_at(word.find(char::is_alphabetic).unwrap_or(word.len()));
    let unit = unit.trim_end_matches('b').trim_end_matches('i');
    let power = ["", "k", "m", "g"].iter().position(|known| *known == unit).ok_or_else(bad)?;
    let number: f64 = number.trim().parse().ok().filter(|number| *number >= 0.0).ok_or_else(bad)?;
    Ok((number * f64::from(1 << (10 * power))).ceil() as u64)
}

async fn lost(common: &Common, request: pb::LoseRegionRequest) -> Result<(), Fail> {
    let ask = |mut client: Client| {
        let request = request.clone();
        async move { client.lose_region(request).await }
    };
    let reply = common.connect()?.call(ask).await?;
    unreadable(common, &reply, &format!("the chunkservers of {} count as dead; ", request.region));
    Ok(())
}

/// Prints the paths, and on the standard error their number after the words `before`.
fn unreadable(common: &Common, reply: &pb::LoseRegionReply, before: &str) {
    let paths: Vec<_> = reply.unreadable.iter().map(|path| String::from_utf8_lossy(path)).collect();
    if common.json {
        return out::json(&json!({ "unreadable": paths, "complete": reply.complete }));
    }
    paths.iter().for_each(|path| say!("{}", path.replace(char::is_control, "?")));
    let more = if reply.complete { "" } else { ", and perhaps more" };
    eprintln!("{before}{} files cannot be read{more}", paths.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_as_people_type_them() {
        for text in ["25M", "25m", "25MB", "25 MiB/s", "25600k", "26214400"] {
            assert_eq!(parse_rate(text).unwrap(), 25 << 20, "{text}");
        }
        assert_eq!(["0", "none", "1.5K"].map(|text| parse_rate(text).unwrap()), [0, 0, 1536]);
        for bad in ["", "M", "-1", "25Mbit", "fast", "1e9", "1,5M"] {
            assert_eq!(parse_rate(bad).unwrap_err().code(), 2, "{bad}");
        }
    }
}
