//! `mooseng master` and `mooseng chunkserver`.

use super::{Common, status};
use clap::Subcommand;
use mooseng_process::config::address;
use mooseng_process::fail::Fail;
use mooseng_process::out;

#[derive(Subcommand)]
pub(super) enum MasterCommand {
    /// Make a master that was started with --join a voting member of the group
    Add {
        /// Address of the master, HOST or HOST:PORT
        address: String,
    },
    /// Remove a master from the group
    Remove {
        /// Number of the master, as `master list` shows it
        node: String,
    },
    /// Show the members of the group
    List,
}

#[derive(Subcommand)]
pub(super) enum ChunkserverCommand {
    /// Show the chunkservers, their space and how many replicas they hold
    List,
    /// Show each disk with its path, kind, space, errors and scrub
    Disks,
    /// Give a running chunkserver a disk, which it remembers at later starts; it gets its share of
    /// the stored data
    AddDisk {
        /// Number of the chunkserver, as `chunkserver list` shows it
        server: String,
        /// Absolute path of an empty directory on the chunkserver's machine, or of a disk that was
        /// removed from it
        dir: String,
        /// Its kind, such as ssd; this also changes that of a disk in use [default: ssd or hdd, as
        /// Linux reports it]
        #[arg(long)]
        kind: Option<String>,
    },
    /// Take a drained, failed or missing disk away from a running chunkserver, so that it can be
    /// unmounted
    RemoveDisk {
        /// Number of the chunkserver, as `chunkserver list` shows it
        server: String,
        /// The disk, as `chunkserver disks` shows it
        #[arg(value_name = "PATH|ID")]
        disk: String,
        /// Remove it although it has replicas; they count as lost until `add-disk` brings it back
        #[arg(long)]
        force: bool,
    },
    /// Begin a new scrub of a chunkserver's disks now
    Scrub {
        /// Number of the chunkserver, as `chunkserver list` shows it
        server: String,
        /// Only this disk, as `chunkserver disks` shows it
        #[arg(long, value_name = "PATH|ID")]
        disk: Option<String>,
    },
    /// Let chunkservers be off for a time, without their chunks being rebuilt elsewhere
    Maintain {
        /// Numbers such as s3, or labels such as rack=r1
        #[arg(required = true, value_delimiter = ',', value_name = "SERVER|LABEL")]
        servers: Vec<String>,
        /// For how long, such as 30m or 2h; 7 days at most
        #[arg(long = "for", value_name = "TIME", required_unless_present = "end")]
        time: Option<String>,
        /// End their maintenance now
        #[arg(long, conflicts_with = "time")]
        end: bool,
    },
    /// Copy all replicas of a chunkserver to others, so that it can be stopped
    Drain {
        /// Number of the chunkserver, as `chunkserver list` shows it
        server: String,
        /// Drain only this disk, named by its path or id as `chunkserver disks` shows them
        #[arg(long, value_name = "PATH|ID")]
        disk: Option<String>,
        /// End the drain: the chunkserver keeps its replicas and gets new ones again
        #[arg(long)]
        cancel: bool,
        /// Begin although the replicas do not fit elsewhere; the drain moves what fits, and waits
        /// for room
        #[arg(long, conflicts_with = "cancel")]
        force: bool,
    },
    /// Remove a chunkserver that will never come back
    Remove {
        /// Number of the chunkserver, as `chunkserver list` shows it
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
            common.print(&added, &format!("m{} at {address} is a voter", added.node));
        }
        MasterCommand::Remove { node } => {
            let node = number(&node, 'm')?;
            let masters = common.connect()?;
            let removed = masters.remove_master(node).await?;
            masters.update_credential().await;
            let text = format!(
                "m{node} is removed from the group: stop it. All tokens have ended; `mooseng invite` and `mooseng token` print new ones"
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
                    "warning: {dir} lies on the root filesystem of s{server}. If its disk is not mounted, run \
                     `mooseng chunkserver drain s{server} --disk {dir}` and `remove-disk`, and then mount it"
                );
            }
            let kind = disk.and_then(|disk| disk.kind);
            let kind =
                kind.map(|kind| format!(", of the kind {}", out::plain(&kind))).unwrap_or_default();
            common.print(&changed, &format!("s{server} uses the disk {dir}{kind}"));
        }
        ChunkserverCommand::RemoveDisk { server, disk, force } => {
            let changed =
                common.connect()?.remove_disk(number(&server, 's')?, &disk, force).await?;
            common.print(&changed, &format!("disk {disk} is removed from s{}", changed.server));
        }
        ChunkserverCommand::Scrub { server, disk } => {
            let begun =
                common.connect()?.scrub_disks(number(&server, 's')?, disk.as_deref()).await?;
            common.print(
                &begun,
                "the scrub has begun: `mooseng chunkserver disks` shows its progress",
            );
        }
        ChunkserverCommand::Drain { server, disk: Some(disk), cancel, force } => {
            let changed =
                common.connect()?.drain_disk(number(&server, 's')?, &disk, (cancel, force)).await?;
            let what = if cancel {
                "gets new replicas again"
            } else {
                "is draining: `mooseng status` says when it can be removed"
            };
            common.print(&changed, &format!("disk {disk} of s{} {what}", changed.server));
        }
        ChunkserverCommand::Drain { server, disk: None, cancel, force } => {
            let server = number(&server, 's')?;
            let changed = common.connect()?.drain_server(server, (cancel, force)).await?;
            let text = if cancel {
                format!("s{server} gets new replicas again")
            } else {
                format!("s{server} is draining: stop it when `chunkserver list` shows 0 replicas")
            };
            common.print(&changed, &text);
        }
        ChunkserverCommand::Remove { server } => {
            let server = number(&server, 's')?;
            let removed = common.connect()?.remove_server(server).await?;
            let text = format!(
                "s{server} is removed: a disk of it that no other chunkserver has adopted must be \
                 emptied before you use it again"
            );
            common.print(&removed, &text);
        }
    }
    Ok(())
}

async fn maintain(common: &Common, words: &[String], time: &str) -> Result<(), Fail> {
    let bad = || {
        Fail::usage(format!("--for `{time}` is no time: name one with a unit, such as 30m or 2h"))
    };
    let for_ms = mooseng_process::units::time_ms(time).ok_or_else(bad)?;
    let masters = common.connect()?;
    let servers = masters.status().await?.select(words)?;
    let names = servers.iter().map(|server| format!("s{server}")).collect::<Vec<_>>().join(", ");
    let done = masters.maintain(servers, for_ms).await?;
    let text = match for_ms {
        0 => format!("not in maintenance any more: {names}"),
        _ => format!(
            "in maintenance for {}: {names}; `mooseng file at-risk --without {}` shows what cannot be read while they are off",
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
    digits.parse().map_err(|_| Fail::usage(format!("`{text}` is not a number such as {prefix}1")))
}
