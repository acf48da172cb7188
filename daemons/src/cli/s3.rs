//! `mooseng s3`.

use super::{Common, out};
use crate::fail::Fail;
use clap::Subcommand;

#[derive(Subcommand)]
pub(super) enum S3Command {
    /// Run a gateway: each directory in the root of an export is a bucket, and each file an object
    Serve(crate::s3::ServeArgs),
    /// Make, show and revoke the keys with which clients sign their requests
    #[command(subcommand)]
    Key(KeyCommand),
}

#[derive(Subcommand)]
pub(super) enum KeyCommand {
    /// Make a key with the rights of an export, and print it this once
    Create {
        /// Name of the export
        export: String,
    },
    /// Show all keys, without their secrets
    List,
    /// End a key, and the URLs that it has signed
    Revoke {
        /// Id of the key
        id: String,
    },
}

pub(super) fn run(common: &Common, command: S3Command) -> Result<(), Fail> {
    match command {
        S3Command::Serve(args) => crate::s3::run(common.config.as_deref(), &args),
        S3Command::Key(command) => super::wait(key(common, command)),
    }
}

async fn key(common: &Common, command: KeyCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    match command {
        KeyCommand::Create { export } => {
            let key = masters.create_access_key(&export).await?;
            let lines =
                key.variables().map(|(name, value)| format!("export {name}={value}")).join("\n");
            common.print(
                &key,
                &format!(
                    "# The key has the rights of user {} in export {export}.\n{lines}",
                    key.user
                ),
            );
        }
        KeyCommand::List if common.json => out::json(&masters.list_access_keys().await?),
        KeyCommand::List => {
            let rows = masters
                .list_access_keys()
                .await?
                .into_iter()
                .map(|it| vec![it.access_key_id, it.export, it.created]);
            out::table(&["KEY", "EXPORT", "CREATED"], rows);
        }
        KeyCommand::Revoke { id } => {
            common.print(&masters.revoke_access_key(&id).await?, &format!("key {id} is revoked"))
        }
    }
    Ok(())
}
