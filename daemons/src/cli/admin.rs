//! `mooseng master` and `mooseng chunkserver`.

use super::{Common, status};
use clap::Subcommand;
use mooseng_admin::Masters;
use mooseng_admin::names::{Node, Role};
use mooseng_process::config::address;
use mooseng_process::fail::Fail;
use mooseng_process::out;

#[derive(Subcommand)]
pub(super) enum MasterCommand {
    /// Promote a master that was started with --join to a voter
    Add {
        /// Address of the master, as HOST or HOST:PORT
        address: String,
    },
    /// Remove a master from the cluster
    Remove {
        /// Master ID, host name or address, as shown by `master list`
        #[arg(value_name = "MASTER")]
        node: String,
    },
    /// List the masters
    List,
}

#[derive(Subcommand)]
pub(super) enum ChunkserverCommand {
    /// List chunkservers with their free space and replica counts
    List,
    /// List disks with their device class, space, errors and scrub status
    Disks,
    /// Add a disk to a running chunkserver
    ///
    /// The chunkserver remembers the disk across restarts. Existing data is rebalanced onto it.
    AddDisk {
        /// Chunkserver ID, host name or address, as shown by `chunkserver list`
        server: String,
        /// Absolute path on the chunkserver's machine: an empty directory, or a disk that was
        /// previously removed from this chunkserver
        dir: String,
        /// Device class, such as ssd; also changes the device class of a disk that is already in
        /// use [default: ssd or hdd, as reported by Linux]
        #[arg(long, value_name = "DEVICE_CLASS")]
        kind: Option<String>,
    },
    /// Remove a disk from a running chunkserver
    ///
    /// The disk must be drained, failed or missing. Afterwards you can unmount it.
    RemoveDisk {
        /// Chunkserver ID, host name or address, as shown by `chunkserver list`
        server: String,
        /// Path or ID of the disk, as shown by `chunkserver disks`
        #[arg(value_name = "PATH|ID")]
        disk: String,
        /// Remove the disk even if it still has replicas; they are treated as lost until you add it
        /// again with `add-disk`
        #[arg(long)]
        force: bool,
    },
    /// Start a new scrub of a chunkserver's disks now
    Scrub {
        /// Chunkserver ID, host name or address, as shown by `chunkserver list`
        server: String,
        /// Scrub only the disk with this path or ID, as shown by `chunkserver disks`
        #[arg(long, value_name = "PATH|ID")]
        disk: Option<String>,
    },
    /// Put chunkservers into maintenance mode
    ///
    /// While in maintenance, a chunkserver can be offline without its chunks being rebuilt
    /// elsewhere.
    Maintain {
        /// Chunkserver IDs such as s3, host names, or labels such as rack=r1
        #[arg(required = true, value_delimiter = ',', value_name = "SERVER|LABEL")]
        servers: Vec<String>,
        /// Duration of the maintenance, such as 30m or 2h; at most 7 days
        #[arg(long = "for", value_name = "TIME", required_unless_present = "end")]
        time: Option<String>,
        /// Take the chunkservers out of maintenance mode now
        #[arg(long, conflicts_with = "time")]
        end: bool,
    },
    /// Move all replicas off a chunkserver so that it can be stopped
    Drain {
        /// Chunkserver ID, host name or address, as shown by `chunkserver list`
        server: String,
        /// Drain only the disk with this path or ID, as shown by `chunkserver disks`
        #[arg(long, value_name = "PATH|ID")]
        disk: Option<String>,
        /// Cancel the drain; the chunkserver keeps its replicas and accepts new ones again
        #[arg(long)]
        cancel: bool,
        /// Start even if the replicas do not fit elsewhere; the drain moves as many as fit, then
        /// waits for free space
        #[arg(long, conflicts_with = "cancel")]
        force: bool,
    },
    /// Permanently remove a chunkserver from the cluster
    Remove {
        /// Chunkserver ID, host name or address, as shown by `chunkserver list`
        server: String,
    },
}

pub(super) async fn master(common: &Common, command: MasterCommand) -> Result<(), Fail> {
    match command {
        MasterCommand::Add { address } => {
            let address = address::parse(&address, address::MASTER_PORT)?;
            let masters = common.connect()?;
            let added = masters.add_master(&address).await?;
            masters.update_credential().await;
            common.print(&added, &format!("m{} at {address} is now a voter", added.node));
        }
        MasterCommand::Remove { node } => {
            let masters = common.connect()?;
            let master = masters.status().await?.find(Role::Master, &node)?;
            let removed = masters.remove_master(master.id).await?;
            masters.update_credential().await;
            let text = format!(
                "removed {master} from the cluster; you can now stop it. All join tokens were \
                 revoked; get new ones with `mooseng invite` or `mooseng token`"
            );
            common.print(&removed, &text);
        }
        MasterCommand::List => {
            let status = common.connect()?.status().await?;
            if common.json {
                out::json(&status.masters);
            } else {
                status::masters_table(&status);
            }
        }
    }
    Ok(())
}

pub(super) async fn chunkserver(common: &Common, command: ChunkserverCommand) -> Result<(), Fail> {
    match command {
        ChunkserverCommand::Maintain { servers, time, end: _ } => {
            maintain(common, &servers, time.as_deref().unwrap_or("0")).await?;
        }
        ChunkserverCommand::List | ChunkserverCommand::Disks => {
            let status = common.connect()?.status().await?;
            if common.json {
                out::json(&status.servers);
            } else if matches!(command, ChunkserverCommand::Disks) {
                status::disks_table(&status, |_| true);
            } else {
                status::servers_table(&status);
            }
        }
        ChunkserverCommand::AddDisk { server, dir, kind } => {
            add_disk(common, &server, &dir, kind).await?;
        }
        ChunkserverCommand::RemoveDisk { server, disk, force } => {
            let (masters, server) = find_server(common, &server).await?;
            let changed = masters.remove_disk(server.id, &disk, force).await?;
            common.print(&changed, &format!("removed disk {disk} from {server}"));
        }
        ChunkserverCommand::Scrub { server, disk } => {
            let (masters, server) = find_server(common, &server).await?;
            let begun = masters.scrub_disks(server.id, disk.as_deref()).await?;
            let text = format!(
                "started a scrub on {server}: `mooseng chunkserver disks` shows its progress"
            );
            common.print(&begun, &text);
        }
        ChunkserverCommand::Drain { server, disk: Some(disk), cancel, force } => {
            let (masters, server) = find_server(common, &server).await?;
            let changed = masters.drain_disk(server.id, &disk, (cancel, force)).await?;
            let what = if cancel {
                "accepts new replicas again"
            } else {
                "is draining: `mooseng status` shows when it can be removed"
            };
            common.print(&changed, &format!("disk {disk} of {server} {what}"));
        }
        ChunkserverCommand::Drain { server, disk: None, cancel, force } => {
            let (masters, server) = find_server(common, &server).await?;
            let changed = masters.drain_server(server.id, (cancel, force)).await?;
            let text = if cancel {
                format!("{server} accepts new replicas again")
            } else {
                format!("{server} is draining: stop it when `chunkserver list` shows 0 replicas")
            };
            common.print(&changed, &text);
        }
        ChunkserverCommand::Remove { server } => {
            let (masters, server) = find_server(common, &server).await?;
            let removed = masters.remove_server(server.id).await?;
            let text = format!(
                "removed {server}; wipe its disks before reusing them, except for any that \
                 another chunkserver has adopted"
            );
            common.print(&removed, &text);
        }
    }
    Ok(())
}

/// Connects, and finds the chunkserver with this ID, host name or address.
async fn find_server(common: &Common, name: &str) -> Result<(Masters, Node), Fail> {
    let masters = common.connect()?;
    let server = masters.status().await?.find(Role::Chunkserver, name)?;
    Ok((masters, server))
}

async fn add_disk(
    common: &Common,
    name: &str,
    dir: &str,
    kind: Option<String>,
) -> Result<(), Fail> {
    let (masters, server) = find_server(common, name).await?;
    let changed = masters.add_disk(server.id, dir, kind.unwrap_or_default()).await?;

    let disk = masters.disk(server.id, dir).await.ok();
    if disk.as_ref().is_some_and(|disk| disk.is_on_root) {
        eprintln!(
            "warning: {dir} is on the root filesystem of {server}. If its disk is not mounted, \
             run `mooseng chunkserver drain s{} --disk {dir}` and `remove-disk`, then mount it",
            server.id
        );
    }

    let kind = disk.and_then(|disk| disk.kind);
    let kind = kind.map(|kind| format!(" (device class {})", out::plain(&kind)));
    common.print(&changed, &format!("{server} now uses disk {dir}{}", kind.unwrap_or_default()));
    Ok(())
}

async fn maintain(common: &Common, words: &[String], time: &str) -> Result<(), Fail> {
    let bad = || {
        Fail::usage(format!(
            "--for `{time}` is not a valid duration: include a unit, as in 30m or 2h"
        ))
    };
    let for_ms = mooseng_process::units::time_ms(time).ok_or_else(bad)?;
    let masters = common.connect()?;
    let status = masters.status().await?;
    let servers = status.select(words)?;
    let names = servers.iter().map(|id| status.node(Role::Chunkserver, *id).to_string());
    let names = Vec::from_iter(names).join(", ");
    let done = masters.maintain(servers, for_ms).await?;
    let text = match for_ms {
        0 => format!("no longer in maintenance: {names}"),
        _ => format!(
            "in maintenance for {}: {names}; `mooseng file at-risk --without {}` lists the files \
             that would be unreadable during the downtime",
            mooseng_master::admin::span(for_ms),
            words.join(",")
        ),
    };
    common.print(&done, &text);
    Ok(())
}
