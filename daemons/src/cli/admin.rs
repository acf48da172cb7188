//! `mooseng master` and `mooseng chunkserver`.

use super::connect::Client;
use super::{Common, out, status};
use crate::address;
use crate::cli::out::say;
use crate::fail::Fail;
use clap::Subcommand;
use mooseng::pb;
use serde_json::json;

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
            let request = pb::AddMasterRequest { address: address.clone() };
            let ask = |mut client: Client| {
                let request = request.clone();
                async move { client.add_master(request).await }
            };
            let masters = common.connect()?;
            let node = masters.call(ask).await?.id;
            masters.update_credential().await;
            done(common, "node", node, format!("m{node} at {address} is a voter"));
        }
        MasterCommand::Remove { node } => {
            let node = number(&node, 'm')?;
            let ask = |mut client: Client| async move {
                client.remove_master(pb::RemoveMasterRequest { node }).await
            };
            let masters = common.connect()?;
            masters.call(ask).await?;
            masters.update_credential().await;
            done(common, "node", node, format!("m{node} is removed from the group: stop it"));
        }
        MasterCommand::List => {
            let status = status::fetch(common).await?;
            if common.json {
                out::json(&status::masters_json(&status));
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
            let status = status::fetch(common).await?;
            if common.json {
                out::json(&status::servers_json(&status));
            } else {
                status::servers_table(&status);
            }
        }
        ChunkserverCommand::Drain { server, cancel } => {
            let server = number(&server, 's')?;
            let ask = |mut client: Client| async move {
                client.drain_server(pb::DrainServerRequest { server, cancel }).await
            };
            common.connect()?.call(ask).await?;
            let text = if cancel {
                format!("s{server} gets new replicas again")
            } else {
                format!("s{server} is draining: stop it when `chunkserver list` shows 0 replicas")
            };
            done(common, "server", server, text);
        }
        ChunkserverCommand::Remove { server } => {
            let server = number(&server, 's')?;
            let ask = |mut client: Client| async move {
                client.remove_server(pb::RemoveServerRequest { server }).await
            };
            common.connect()?.call(ask).await?;
            let text = format!(
                "s{server} is removed: a disk of it that no other chunkserver has adopted must be \
                 emptied before you use it again"
            );
            done(common, "server", server, text);
        }
    }
    Ok(())
}

/// Prints that a change is done: `text` for people, or the id under `key` as JSON.
fn done(common: &Common, key: &str, id: u64, text: String) {
    if common.json {
        out::json(&json!({ key: id }));
    } else {
        say!("{text}");
    }
}

/// The number of a server, typed as `m3` or `3`.
fn number(text: &str, prefix: char) -> Result<u64, Fail> {
    let digits = text.strip_prefix(prefix).unwrap_or(text);
    digits.parse().map_err(|_| Fail::usage(format!("`{text}` is not a number such as {prefix}1")))
}
