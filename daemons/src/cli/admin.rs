//! `mooseng master` and `mooseng chunkserver`.

use super::{Common, out, status};
use crate::config::address;
use crate::fail::Fail;
use clap::Subcommand;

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
    /// Show the chunkservers, their disks and how many replicas they hold
    List,
    /// Copy all replicas of a chunkserver to others, so that it can be stopped
    Drain {
        /// Number of the chunkserver, as `chunkserver list` shows it
        server: String,
        /// End the drain: the chunkserver keeps its replicas and gets new ones again
        #[arg(long)]
        cancel: bool,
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
            out::result(common.json, &added, &format!("m{} at {address} is a voter", added.node));
        }
        MasterCommand::Remove { node } => {
            let node = number(&node, 'm')?;
            let masters = common.connect()?;
            let removed = masters.remove_master(node).await?;
            masters.update_credential().await;
            let text = format!("m{node} is removed from the group: stop it");
            out::result(common.json, &removed, &text);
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
        ChunkserverCommand::List => {
            let status = common.connect()?.status().await?;
            if common.json {
                out::json(&status.servers);
            } else {
                status::servers_table(&status);
            }
        }
        ChunkserverCommand::Drain { server, cancel } => {
            let server = number(&server, 's')?;
            let changed = common.connect()?.drain_server(server, cancel).await?;
            let text = if cancel {
                format!("s{server} gets new replicas again")
            } else {
                format!("s{server} is draining: stop it when `chunkserver list` shows 0 replicas")
            };
            out::result(common.json, &changed, &text);
        }
        ChunkserverCommand::Remove { server } => {
            let server = number(&server, 's')?;
            let removed = common.connect()?.remove_server(server).await?;
            let text = format!(
                "s{server} is removed: a disk of it that no other chunkserver has adopted must be \
                 emptied before you use it again"
            );
            out::result(common.json, &removed, &text);
        }
    }
    Ok(())
}

/// The number of a server, typed as `m3` or `3`.
fn number(text: &str, prefix: char) -> Result<u64, Fail> {
    let digits = text.strip_prefix(prefix).unwrap_or(text);
    digits.parse().map_err(|_| Fail::usage(format!("`{text}` is not a number such as {prefix}1")))
}
