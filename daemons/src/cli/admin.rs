//! `mooseng master` and `mooseng chunkserver`.

use super::{Common, status};
use clap::Subcommand;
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
        /// Master ID, as shown by `master list`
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
        /// Chunkserver ID, as shown by `chunkserver list`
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
        /// Chunkserver ID, as shown by `chunkserver list`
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
        /// Chunkserver ID, as shown by `chunkserver list`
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
        /// Chunkserver IDs such as s3, or labels such as rack=r1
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
        /// Chunkserver ID, as shown by `chunkserver list`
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
        /// Chunkserver ID, as shown by `chunkserver list`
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
            let node = number(&node, 'm')?;
            let masters = common.connect()?;
            let removed = masters.remove_master(node).await?;
            masters.update_credential().await;
            let text = format!(
                "removed m{node} from the cluster; you can now stop it. All join tokens were \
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
            let masters = common.connect()?;
            let server = number(&server, 's')?;
            let changed = masters.add_disk(server, &dir, kind.unwrap_or_default()).await?;
            let disk = masters.disk(server, &dir).await.ok();
            if disk.as_ref().is_some_and(|disk| disk.is_on_root) {
                eprintln!(
                    "warning: {dir} is on the root filesystem of s{server}. If its disk is not \
                     mounted, run `mooseng chunkserver drain s{server} --disk {dir}` and \
                     `remove-disk`, then mount it"
                );
            }
            let kind = disk.and_then(|disk| disk.kind);
            let kind =
                kind.map(|kind| format!(
                    " (device class {})",
                    out::plain(&kind)
                )).unwrap_or_default();
            common.print(&changed, &format!("s{server} now uses disk {dir}{kind}"));
        }
        ChunkserverCommand::RemoveDisk { server, disk, force } => {
            let changed =
                common.connect()?.remove_disk(number(&server, 's')?, &disk, force).await?;
            common.print(&changed, &format!("removed disk {disk} from s{}", changed.server));
        }
        ChunkserverCommand::Scrub { server, disk } => {
            let begun =
                common.connect()?.scrub_disks(number(&server, 's')?, disk.as_deref()).await?;
            common.print(
                &begun,
                "started the scrub: `mooseng chunkserver disks` shows its progress",
            );
        }
        ChunkserverCommand::Drain { server, disk: Some(disk), cancel, force } => {
            let changed =
                common.connect()?.drain_disk(number(&server, 's')?, &disk, (cancel, force)).await?;
            let what = if cancel {
                "accepts new replicas again"
            } else {
                "is draining: `mooseng status` shows when it can be removed"
            };
            common.print(&changed, &format!("disk {disk} of s{} {what}", changed.server));
        }
        ChunkserverCommand::Drain { server, disk: None, cancel, force } => {
            let server = number(&server, 's')?;
            let changed = common.connect()?.drain_server(server, (cancel, force)).await?;
            let text = if cancel {
                format!("s{server} accepts new replicas again")
            } else {
                format!("s{server} is draining: stop it when `chunkserver list` shows 0 replicas")
            };
            common.print(&changed, &text);
        }
        ChunkserverCommand::Remove { server } => {
            let server = number(&server, 's')?;
            let removed = common.connect()?.remove_server(server).await?;
            let text = format!(
                "removed s{server}; wipe its disks before reusing them, except for any that \
                 another chunkserver has adopted"
            );
            common.print(&removed, &text);
        }
    }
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
    let servers = masters.status().await?.select(words)?;
    let names = servers.iter().map(|server| format!("s{server}")).collect::<Vec<_>>().join(", ");
    let done = masters.maintain(servers, for_ms).await?;
    let text = match for_ms {
        0 => format!("no longer in maintenance: {names}"),
        _ => format!(
            "in maintenance for {}: {names}; `mooseng file at-risk --without {}` lists the files \
             that are unreadable while they are offline",
            mooseng_master::admin::span(for_ms),
            words.join(",")
        ),
    };
    common.print(&done, &text);
    Ok(())
}

/// The number of a server or mount, typed as `m3` or `3`.
pub(super) fn number(text: &str, prefix: char) -> Result<u64, Fail> {
    let digits = text.strip_prefix([prefix, prefix.to_ascii_uppercase()]).unwrap_or(text);
    digits.parse().map_err(|_| Fail::usage(format!(
        "`{text}` is not a valid ID: use one such as {prefix}1"
    )))
}
