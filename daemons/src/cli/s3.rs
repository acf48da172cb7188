//! `mooseng s3`.

use super::Common;
use clap::{Args, Subcommand};
use mooseng_admin::access_keys::{KeyWish, Limit};
use mooseng_process::fail::Fail;
use mooseng_process::out;
use mooseng_s3::audit::{self, BucketAudit};
use std::io::{BufRead, Read};
use std::path::PathBuf;

#[derive(Subcommand)]
pub(super) enum S3Command {
    /// Run an S3 gateway
    ///
    /// Each top-level directory of an export is served as a bucket, and each file as an object.
    Serve(mooseng_s3::ServeArgs),
    /// Create, list and revoke S3 access keys
    #[command(subcommand)]
    Key(KeyCommand),
    /// List buckets and show what is publicly accessible
    ///
    /// This scans every object.
    Buckets {
        /// Credential file of each export to scan
        #[arg(required = true, value_name = "FILE")]
        exports: Vec<PathBuf>,
        /// Show only buckets with public content
        #[arg(long)]
        public: bool,
    },
    /// Release the public URLs reserved for a bucket name
    ///
    /// Another volume can then publish a bucket with that name.
    Release {
        /// Credential file for an export of the volume that owns the URLs
        #[arg(value_name = "FILE")]
        export: PathBuf,
        /// Name of the bucket, even if it no longer exists
        bucket: String,
    },
}

#[derive(Subcommand)]
pub(super) enum KeyCommand {
    /// Create an access key for an export
    ///
    /// The access key has the export's permissions, or a subset of them. The secret key is shown
    /// only once.
    Create(CreateArgs),
    /// List access keys, without their secret keys
    List,
    /// Revoke an access key and the presigned URLs that use it
    Revoke {
        /// Access key ID
        id: String,
    },
}

#[derive(Args)]
pub(super) struct CreateArgs {
    /// Name of the export
    export: String,
    /// Restrict the access key to one bucket, or with BUCKET/DIR to the objects under one directory
    #[arg(long, value_name = "BUCKET[/DIR]")]
    bucket: Option<String>,
    /// Allow only reading and listing
    #[arg(long)]
    ro: bool,
    /// Access key ID, for example to reuse one from another object store [default: random]
    #[arg(long)]
    id: Option<String>,
    /// Secret key; - reads it from standard input [default: random]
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
            "--bucket {typed:?}: specify a bucket such as photos, or a directory in it such as \
             photos/ann"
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
                Fail::usage(format!("--secret -: cannot read standard input: {why}"))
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
        S3Command::Buckets { exports, public } => buckets(common, &exports, public),
        S3Command::Release { export, bucket } => {
            audit::release(common.config.as_deref(), &export, &bucket)?;
            let text = format!("another volume can now publish a bucket named {bucket}");
            common.print(&serde_json::json!({ "bucket": bucket }), &text);
            Ok(())
        }
    }
}

/// What anonymous clients may read in a bucket, in words.
fn exposure(bucket: &BucketAudit) -> String {
    let objects = match bucket.public_objects {
        None => Some("unknown: some directories cannot be listed".to_owned()),
        Some(0) => None,
        Some(count) => Some(out::counted(count, "object")),
    };
    let settings =
        [bucket.public_acl.then_some("by ACL"), bucket.public_policy.then_some("by policy")];
    let parts = Vec::from_iter(settings.into_iter().flatten().chain(objects.as_deref()));
    if parts.is_empty() { "no".to_owned() } else { parts.join(", ") }
}

fn buckets(common: &Common, exports: &[PathBuf], only_public: bool) -> Result<(), Fail> {
    let mut all = audit::buckets(common.config.as_deref(), exports)?;
    all.retain(|bucket| !only_public || bucket.may_be_public());

    let yes_or_no = |it: bool| if it { "yes" } else { "no" }.to_owned();
    let row = |it: &BucketAudit| {
        let credential = out::plain(&it.credential);
        vec![
            credential,
            it.bucket.clone(),
            yes_or_no(it.lifecycle),
            yes_or_no(it.owns_url),
            exposure(it),
        ]
    };
    if common.json {
        out::json(&all);
    } else {
        out::table(
            &["CREDENTIAL", "BUCKET", "LIFECYCLE", "OWNS URL", "PUBLIC"],
            all.iter().map(row),
        );
    }
    Ok(())
}

async fn key(common: &Common, command: KeyCommand) -> Result<(), Fail> {
    let masters = common.connect()?;
    match command {
        KeyCommand::Create(args) => {
            let key = masters.create_access_key(&args.export, args.wish()?).await?;
            let mut text = format!(
                "# This access key has the permissions of user {} in export {}",
                key.user, key.export
            );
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
            out::table(&["ACCESS KEY", "EXPORT", "CREATED", "PERMISSIONS"], rows);
        }
        KeyCommand::Revoke { id } => common
            .print(&masters.revoke_access_key(&id).await?, &format!("revoked access key {id}")),
    }
    Ok(())
}
