//! `mooseng s3`.

use super::Common;
use clap::{Args, Subcommand};
use mooseng_admin::access_keys::{KeyWish, Limit};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use std::io::{BufRead, Read};

#[derive(Subcommand)]
pub(super) enum S3Command {
    /// Run a gateway: each directory in the root of an export is a bucket, and each file an object
    Serve(mooseng_s3::ServeArgs),
    /// Make, show and revoke the keys with which clients sign their requests
    #[command(subcommand)]
    Key(KeyCommand),
}

#[derive(Subcommand)]
pub(super) enum KeyCommand {
    /// Make a key with the rights of an export or a part of them, and print it this once
    Create(CreateArgs),
    /// Show all keys, without their secrets
    List,
    /// End a key, and the URLs that it has signed
    Revoke {
        /// Id of the key
        id: String,
    },
}

#[derive(Args)]
pub(super) struct CreateArgs {
    /// Name of the export
    export: String,
    /// Limit the key to the objects of one bucket, or with BUCKET/DIR to those below a directory
    #[arg(long, value_name = "BUCKET[/DIR]")]
    bucket: Option<String>,
    /// The key may only read and list
    #[arg(long, alias = "read-only")]
    ro: bool,
    /// The id of the key, for example the one that it had in another store [default: a random one]
    #[arg(long)]
    id: Option<String>,
    /// The secret of the key; - reads it from the standard input [default: a random one]
    #[arg(long, allow_hyphen_values = true)]
    secret: Option<String>,
}

/// A bucket and a prefix as people write them. A prefix is a directory unless it ends with a star,
/// so that a key for `home/ann` cannot use `home/anna`.
fn place(typed: &str) -> Result<(String, String), Fail> {
    let path = typed.strip_prefix("s3://").unwrap_or(typed).trim_start_matches('/');
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let start = prefix.trim_end_matches('*');
    let is_whole = start != prefix || start.is_empty() || start.ends_with('/');
    let prefix = if is_whole { start.to_owned() } else { format!("{start}/") };
    let is_odd = |name: &str| ["/", "./", "../"].contains(&name) || name.contains('*');
    if !mooseng_objects::is_bucket_name(bucket) || prefix.split_inclusive('/').any(is_odd) {
        return Err(Fail::usage(format!(
            "--bucket {typed:?}: name a bucket such as photos, or a directory in it such as photos/ann"
        )));
    }
    Ok((bucket.to_owned(), prefix))
}

impl CreateArgs {
    fn wish(&self) -> Result<KeyWish, Fail> {
        let (bucket, prefix) = self.bucket.as_deref().map(place).transpose()?.unzip();
        let mut secret = self.secret.clone();
        if secret.as_deref() == Some("-") {
            let mut line = String::new();
            std::io::stdin().lock().take(1024).read_line(&mut line).map_err(|why| {
                Fail::usage(format!("--secret -: cannot read the standard input: {why}"))
            })?;
            secret = Some(line.trim_end_matches(['\r', '\n']).to_owned());
        }
        let limit = Limit { bucket, prefix: prefix.unwrap_or_default(), read_only: self.ro };
        Ok(KeyWish { id: self.id.clone(), secret, limit })
    }
}

/// What a key may do, in words.
fn rights(Limit { bucket, prefix, read_only }: &Limit) -> String {
    let verbs = if *read_only { "read" } else { "read and write" };
    match bucket {
        Some(bucket) => format!("{verbs} {bucket}/{}*", out::plain(prefix)),
        None if *read_only => "read all buckets".to_owned(),
        None => "all".to_owned(),
    }
}

/// A word for a shell.
fn quoted(text: &str) -> String {
    match text.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

pub(super) fn run(common: &Common, command: S3Command) -> Result<(), Fail> {
    match command {
        S3Command::Serve(args) => mooseng_s3::run(common.config.as_deref(), &args),
        S3Command::Key(command) => super::wait(key(common, command)),
    }
}

async fn key(common: &Common, command: KeyCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    match command {
        KeyCommand::Create(args) => {
            let key = masters.create_access_key(&args.export, args.wish()?).await?;
            let mut text =
                format!("# The key has the rights of user {} in export {}", key.user, key.export);
            if key.limit != Limit::default() {
                text += &format!(", and may only {}", rights(&key.limit));
            }
            let lines =
                key.variables().map(|(name, value)| format!("export {name}={}", quoted(value)));
            common.print(&key, &format!("{text}.\n{}", lines.join("\n")));
        }
        KeyCommand::List if common.json => out::json(&masters.list_access_keys().await?),
        KeyCommand::List => {
            let rows = masters
                .list_access_keys()
                .await?
                .into_iter()
                .map(|it| vec![it.access_key_id, it.export, it.created, rights(&it.limit)]);
            out::table(&["KEY", "EXPORT", "CREATED", "RIGHTS"], rows);
        }
        KeyCommand::Revoke { id } => {
            common.print(&masters.revoke_access_key(&id).await?, &format!("key {id} is revoked"))
        }
    }
    Ok(())
}
