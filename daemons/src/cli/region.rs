//! `mooseng region`.

use super::{Common, status};
use clap::Subcommand;
use mooseng_admin::names::Role;
use mooseng_admin::regions::Unreadable;
use mooseng_process::fail::Fail;
use mooseng_process::{out, say};

#[derive(Subcommand)]
pub(super) enum RegionCommand {
    /// List regions with their masters and chunkservers
    ///
    /// Also shows each region's round-trip time from the leader and its replication lag.
    List,
    /// Set the preferred regions for the leader
    ///
    /// If you specify no regions, any master may become the leader.
    Order {
        /// Regions in order of preference; each must have a voter
        #[arg(value_delimiter = ',', value_name = "REGION")]
        regions: Vec<String>,
    },
    /// Limit replication and repair traffic into a region
    Limit {
        /// Name of the region
        region: String,
        /// Bytes per second, such as 25M or 500K; 0 or `none` for no limit
        rate: String,
    },
    /// List files that are unreadable because data is missing
    Unreadable,
    /// Declare the chunkservers of an unreachable region dead
    ///
    /// Also lists the files that are unreadable until those chunkservers return.
    Lost {
        /// Name of the region
        region: String,
        /// New home region for the storage classes whose home was the lost region
        #[arg(long, value_name = "REGION")]
        home: Option<String>,
    },
}

pub(super) async fn run(common: &Common, command: RegionCommand) -> Result<(), Fail> {
    match command {
        RegionCommand::List => list(common).await?,
        RegionCommand::Order { regions } => order(common, regions).await?,
        RegionCommand::Limit { region, rate } => limit(common, &region, parse_rate(&rate)?).await?,
        RegionCommand::Unreadable => {
            unreadable(common, &common.connect()?.list_unreadable().await?, "")
        }
        RegionCommand::Lost { region, home } => {
            let files = common.connect()?.lose_region(&region, home).await?;
            unreadable(common, &files, &format!("declared the chunkservers in {region} dead; "));
        }
    }
    Ok(())
}

async fn list(common: &Common) -> Result<(), Fail> {
    let status = common.connect()?.status().await?;
    let regions = status.regions();
    if common.json {
        out::json(&regions);
        return Ok(());
    }
    let unless_zero = |number: u64, text: String| if number == 0 { String::new() } else { text };
    let rows = regions.into_iter().map(|(name, region)| {
        let master = |node: &u64| {
            let role = if region.observers.contains(node) { " as observer" } else { "" };
            format!("{}{role}", status.node(Role::Master, *node))
        };
        let copies = status.copies_behind.get(name);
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
        "REPLICATION LAG",
        "LIMIT",
    ];
    out::table(&header, rows);
    if !status.warning.is_empty() {
        say!("warning: {}", status.warning);
    }
    Ok(())
}

async fn order(common: &Common, regions: Vec<String>) -> Result<(), Fail> {
    let chosen = common.connect()?.order_regions(regions).await?;
    let text = match chosen.order.first() {
        Some(first) => {
            format!(
                "a master in {first} will become the leader once that region has been stable for a \
                 minute"
            )
        }
        None => "any master may become the leader".to_owned(),
    };
    common.print(&chosen, &text);
    Ok(())
}

async fn limit(common: &Common, region: &str, rate: u64) -> Result<(), Fail> {
    let limit = common.connect()?.limit_region(region, rate).await?;
    let text = match rate {
        0 => format!("replication into {region} is unlimited"),
        _ => format!("replication into {region} is limited to {}/s", out::size(rate)),
    };
    common.print(&limit, &text);
    Ok(())
}

/// Reads bytes per second: `25M`, `1.5 GiB/s`, `500kB`. The units count in powers of 1024.
fn parse_rate(text: &str) -> Result<u64, Fail> {
    let bad = || {
        Fail::usage(format!(
            "`{text}` is not a valid rate: specify bytes per second, such as 25M, or 0 for no limit"
        ))
    };
    let word = text.trim().to_lowercase();
    if ["none", "off"].contains(&word.as_str()) {
        return Ok(0);
    }
    mooseng_process::units::bytes(&word).ok_or_else(bad)
}

/// Prints the paths, and on the standard error their number after the words `before`.
fn unreadable(common: &Common, files: &Unreadable, before: &str) {
    if common.json {
        return out::json(files);
    }
    let paths = &files.unreadable;
    paths.iter().for_each(|path| say!("{}", path.replace(char::is_control, "?")));
    let more = if files.complete { "" } else { ", and there may be more" };
    eprintln!("{before}{} cannot be read{more}", out::counted(paths.len(), "file"));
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
